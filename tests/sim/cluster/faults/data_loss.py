"""Servers that lose their files, in the seeds with `loses_data`.

Raft tolerates this for a minority, so each loss waits until everything is fully replicated. Where the manual tells an
operator to act after a loss, the fault does so.
"""
import contextlib
import functools
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

from consensus.raft.progress import Health
from consensus.raft.status import Status
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from sim.cluster.admin import command, holding_redundancy, insist
from sim.cluster.checks.healing import cluster_heals
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import names, outage_s, wait_for_a_bad_moment
from sim.cluster.faults.processes import crash, interrupt_startup, start, start_later
from sim.cluster.faults.resources import slowed
from sim.cluster.registry import fault
from sim.cluster.replication import Census
from sim.cluster.run import Run, Violation
from sim.cluster.world import Disk, note


@contextlib.contextmanager
def _when_fully_replicated(run: Run, rng: random.Random, servers: list[Server], *,
                           may_forget: bool = True) -> Iterator[Census | None]:
    """Claims the servers. Yields None if they may not lose data before the plan's end."""
    while run.plan.settings.loses_data and not run.is_calm:
        with run.claim(rng, servers, len(servers)) as claimed, holding_redundancy(run) as is_held:
            if is_held and len(claimed) == len(servers):
                census = Census(run.cluster)
                if not any(census.problems()) and all(server in census.states for server in servers):
                    run.counts["losses of data"] += 1
                    run.damaged_hosts.update(server.host.name for server in servers)
                    run.forgetful.update(census.uuid_of(server) for server in servers if may_forget)
                    yield census
                    return
        run.wait(4 * run.plan.settings.heartbeat_s)
    yield None


def _replace(disks: list[Disk]) -> None:
    note(f"replace {names(disks)} with empty disks")
    for disk in disks:
        disk.replace()


def _wipe(run: Run, rng: random.Random, server: Server, before: Census) -> None:
    """Sometimes the server is first started with only one of its disks replaced."""
    crash(run, rng, [server])
    if len(server.host.disks) > 1 and rng.random() < 0.4:
        _replace([rng.choice(server.host.disks)])
        start(server)
        run.wait(outage_s(run, rng))
        state = Census(run.cluster).states.get(server)
        crash(run, rng, [server])
        if state is not None and state.replicas.keys() - before.states[server].replicas.keys():
            return      # A new tablet may have only one other replica yet.
    _replace(server.host.disks)


def _start_empty(run: Run, rng: random.Random, server: Server) -> None:
    if rng.random() < 0.4:
        interrupt_startup(run, rng, server, cuts_power=rng.random() < 0.5)
    start_later(run, rng, [server])


@fault(weight=1.5, loses_data=True)
def replace_data_disk(run: Run, rng: random.Random) -> None:
    """A server that has no other data directory, or uses the file block manager, must be emptied instead."""
    server = rng.choice(run.cluster.tservers)
    if len(server.data_disks) < 2 or run.plan.settings.flags.get("block_manager") == "file":
        empty_tserver(run, rng)
        return
    with _when_fully_replicated(run, rng, [server]) as census:
        if census:
            crash(run, rng, [server])
            _replace([rng.choice(server.data_disks)])
            _start_empty(run, rng, server)


@fault(weight=1.5, loses_data=True)
def empty_tserver(run: Run, rng: random.Random) -> None:
    """It comes back at its address with a new UUID."""
    server = rng.choice(run.cluster.tservers)
    with _when_fully_replicated(run, rng, [server]) as census:
        if census:
            _wipe(run, rng, server, census)
            _start_empty(run, rng, server)


@fault(weight=4, loses_data=True)
def corrupt_replica(run: Run, rng: random.Random) -> None:
    """Something that bootstrap must read is corrupt or gone. A replica must not start without a part of its log."""
    server = rng.choice(run.cluster.tservers)
    pattern = rng.choice(("tablet-meta/{}", "consensus-meta/{}", "wals/{}/wal-*[0-9]", "wals/{}"))
    with _when_fully_replicated(run, rng, [server], may_forget=not pattern.startswith("wals")) as census:
        hosted = [tablet_id for tablet_id, tablet in sorted(census.tablets.items())
                  if census.uuid_of(server) in tablet.members] if census else []
        for tablet_id in rng.sample(hosted, min(1, len(hosted))):
            crash(run, rng, [server])
            for path in sorted((server.wal_disk.path / "kudu").glob(pattern.format(tablet_id)))[:1]:
                note(f"corrupt {path}")
                with contextlib.suppress(OSError):      # The disk may be full.
                    _corrupt(rng, path)
            server.wal_disk.sync()
            start_later(run, rng, [server])
            if pattern.startswith("tablet-meta"):
                run.epilogues.append(lambda _: _delete_orphaned_blocks(run, server))


def _corrupt(rng: random.Random, path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    elif path.parent.name == "consensus-meta" and rng.random() < 0.5:
        path.unlink()
    else:
        with path.open("r+b", buffering=0) as file:
            file.write(rng.randbytes(16))


@fault(weight=3, loses_data=True, flags={"log_force_fsync_all": True})
def corrupt_synced_log(run: Run, rng: random.Random) -> None:
    """A disk loses a part of one segment. Another server has lagged, and may then form a majority with this one."""
    cluster = run.cluster
    kind = list(cluster.masters if len(cluster.masters) >= 3 and rng.random() < 0.3 else cluster.tservers)
    with _when_fully_replicated(run, rng, kind, may_forget=False) as census:
        groups = [(tablet_id, [census.servers[uuid] for uuid in tablet.members])
                  for tablet_id, tablet in sorted(census.tablets.items())] if census else []
        groups = [(tablet_id, servers) for tablet_id, servers in groups if len(servers) >= 3 and {*servers} <= {*kind}]
        if not groups or not run.plan.settings.flags.get("log_force_fsync_all", True):
            return
        tablet_id, servers = rng.choice(groups)
        lagging, faulty, intact = rng.sample(servers, 3)
        lagging.kill()
        run.wait(rng.uniform(0, 10) * run.plan.settings.heartbeat_s)
        faulty.kill()       # After a power cut, the manifest could be behind.
        run.wait(run.plan.settings.heartbeat_s)
        intact.kill()
        segments = sorted((faulty.wal_disk.path / "kudu").glob(f"wals/{tablet_id}/wal-*[0-9]"))
        for path in rng.sample(segments, min(1, len(segments))):
            with contextlib.suppress(OSError):      # The disk may be full.
                _lose_part(rng, path)
        faulty.wal_disk.sync()
        start(lagging)
        start(faulty)
        start_later(run, rng, [intact])


def _lose_part(rng: random.Random, path: Path) -> None:
    how, size = rng.choice(("zero", "overwrite", "cut", "remove")), len(path.read_bytes().rstrip(b"\0"))
    offset = rng.randint(0, size) // 512 * 512
    note(f"{how} {path} at offset {offset}")
    if how == "remove":
        path.unlink()
        return
    with path.open("r+b", buffering=0) as file:
        file.seek(offset)
        if how == "cut":
            file.truncate()
        else:
            file.write((bytes if how == "zero" else rng.randbytes)(min(512, size - offset)))


def _delete_orphaned_blocks(run: Run, server: Server) -> None:
    """The blocks of an unreadable superblock stay until an operator does this (docs/reference/servers.md)."""
    if server in run.cluster.tservers:
        server.stop()
        status, output = run.cluster.command("fs", "check", "--repair", "--force", *server.directory_flags(),
                                             host=server.host)
        if status:
            raise Violation(f"fs check does not repair a server after a corrupt superblock\n{server}: {output}")
        server.start()
        cluster_heals(run)


@fault(loses_data=True)
def discard_replica(run: Run, rng: random.Random) -> None:
    """An operator who distrusts a replica deletes it, or overwrites it with a copy of the leader's."""
    server = rng.choice(run.cluster.tservers)
    with _when_fully_replicated(run, rng, [server]) as census:
        hosted = [(tablet_id, census.servers[tablet.leader]) for tablet_id, tablet in sorted(census.tablets.items())
                  if census.uuid_of(server) in tablet.members] if census else []
        for tablet_id, leader in rng.sample(hosted, min(1, len(hosted))):
            if leader is server or rng.random() < 0.5:
                command(run, "remote_replica", "delete", server.address, tablet_id, "it is suspect")
            else:
                command(run, "remote_replica", "copy", tablet_id, leader.address, server.address, "--force_copy")


@fault(weight=1.5, loses_data=True, master_count=3)
def empty_master(run: Run, rng: random.Random) -> None:
    """It comes back by itself: with a new UUID, or with its old one if the operator has formatted it so."""
    masters = list(run.cluster.masters)
    with _when_fully_replicated(run, rng, masters) as census:
        if not census or len(masters) < 3 or masters != run.cluster.masters:
            return
        master = rng.choice(masters)
        uuid, keeps_uuid = census.states[master].uuid, rng.random() < 0.4
        _wipe(run, rng, master, census)
        if keeps_uuid:
            _format(run, master, uuid)
        _start_empty(run, rng, master)
        insist(run, "see an emptied master return", lambda: Census(run.cluster).problem_of(MASTERS_TABLET))


def _format(run: Run, master: Server, uuid: str) -> None:
    def status() -> int:
        _replace(master.host.disks)
        return run.cluster.command("fs", "format", *master.directory_flags(), f"--uuid={uuid}", host=master.host).status

    insist(run, "format empty directories", status)


@fault(loses_data=True, master_count=3)
def empty_most_masters(run: Run, rng: random.Random) -> None:
    """They start before the survivor, which is slow. The operator then copies the survivor's catalog to them."""
    masters = list(run.cluster.masters)
    with _when_fully_replicated(run, rng, masters) as census:
        if not census or len(masters) < 2 or masters != run.cluster.masters:
            return
        survivor = census.servers[census.tablets[MASTERS_TABLET].leader]     # it has all that was committed
        lost = [master for master in masters if master is not survivor]
        crash(run, rng, lost)
        run.wait(run.plan.settings.heartbeat_s)
        crash(run, rng, [survivor])
        for master in lost:
            _replace(master.host.disks)
            start(master)
        with slowed(survivor.host.disks, rng.choice((0.01, 0.3, 2))):
            start_later(run, rng, [survivor])
            run.wait(outage_s(run, rng))
        crash(run, rng, lost)
        for master in lost:
            _format(run, master, census.states[master].uuid)
            insist(run, "copy the surviving master's catalog", lambda master=master: run.cluster.command(
                "local_replica", "copy_from_remote", MASTERS_TABLET, survivor.address, *master.directory_flags(),
                host=master.host).status)
            start(master)


@fault(weight=2, loses_data=True, flags={"log_force_fsync_all": False})
def lose_unsynced_log(run: Run, rng: random.Random) -> None:
    """A power cut of a server that does not sync. It stays down until it is needed for no acknowledged write."""
    def lagging_tablets() -> list[str]:
        nonlocal census
        return _lagging_tablets(census := Census(cluster), uuid, run.is_calm)

    cluster = run.cluster
    server = rng.choice(cluster.servers if len(cluster.masters) >= 3 else cluster.tservers)
    with _when_fully_replicated(run, rng, list(cluster.masters) if server.kind == "master" else [server]) as census:
        if not census or (len(census.tablets[MASTERS_TABLET].members) < 3 and server.kind == "master"):
            return
        uuid = census.states[server].uuid
        wait_for_a_bad_moment(run, rng, [server])
        note(f"cut the power of {server}")
        server.cut_power(rng)
        insist(run, "see the survivors of a power loss catch up", lagging_tablets)
        if rng.random() < 0.5:
            interrupt_startup(run, rng, server)
        start(server)
        for tablet_id in sorted(census.tablets.keys() - {MASTERS_TABLET}):
            if survivor := _sole_survivor(census, tablet_id, uuid):
                insist(run, "restore a majority", functools.partial(_restore_majority, run, tablet_id, uuid, survivor))


def _lagging_tablets(census: Census, absent_uuid: str, is_calm: bool) -> list[str]:
    """Those that have the absent server as a member, and another member that lacks committed operations.

    A member that has failed, or was evicted, can be replaced only after the absent server is back, as in Kudu. That is
    safe once no fault can stop the leader. Likewise for a member that has missed the tablet's creation and cannot vote.
    One that has fallen behind log GC must be copied without the absent server.
    """
    def has_caught_up(tablet_id: str, uuids: set[str], leader: str) -> bool:
        if is_calm and len(uuids) == 2 and any(
                uuid in census.servers and not census.replica(uuid, tablet_id) for uuid in uuids):
            return True
        if is_calm and _sole_survivor(census, tablet_id, absent_uuid):
            return True
        rafts = _running_members(census, tablet_id)
        lead = rafts.get(leader)
        if lead is None or lead.leader_id != leader or len(rafts) < len(uuids):
            return False
        return all(raft.last.term == lead.term and raft.last.index >= lead.commit_index for raft in rafts.values())

    return [tablet_id for tablet_id, tablet in census.tablets.items() if absent_uuid in tablet.members
            and not has_caught_up(tablet_id, set(tablet.members) - {absent_uuid}, tablet.leader)] \
        if census.tablets else [MASTERS_TABLET]


def _running_members(census: Census, tablet_id: str) -> dict[str, Status]:
    return {uuid: replica.raft for uuid in census.tablets[tablet_id].members
            if (replica := census.replica(uuid, tablet_id)) and replica.raft}


def _sole_survivor(census: Census, tablet_id: str, absent_uuid: str) -> str | None:
    """Return the only other voter, if another fault has cost the third since the tablet was fully replicated."""
    running = _running_members(census, tablet_id)
    for uuid, raft in running.items():
        lost = {peer.peer_id for peer in raft.peers
                if peer.health is Health.FAILED_UNRECOVERABLE} - {absent_uuid, *running}
        if set((raft.pending_config or raft.committed_config).voters) - lost == {uuid, absent_uuid}:
            return uuid
    return None


def _restore_majority(run: Run, tablet_id: str, returned_uuid: str, survivor: str) -> object:
    """Repair the tablet if the returned server's replica has failed too. Returns something true to be called again."""
    census = Census(run.cluster)
    if not census.tablets or survivor not in census.servers:
        return "a server is down"
    replica = census.replica(returned_uuid, tablet_id)
    if tablet_id not in census.tablets or (replica and replica.raft):
        return None
    if not replica or replica.state != "FAILED":
        return returned_uuid in census.tablets[tablet_id].members
    address = census.servers[survivor].address
    return command(run, "remote_replica", "unsafe_change_config", address, tablet_id, survivor)
