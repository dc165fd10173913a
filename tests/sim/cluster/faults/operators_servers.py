"""Operators who restart, add and retire servers, and change their directories and flags."""
import functools
import random

from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.client.admin.single_server import CONSENSUS
from sim.cluster import admin
from sim.cluster.admin import command, flag_of, holding_redundancy, insist, set_maintenance_mode
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import log_uniform
from sim.cluster.registry import fault
from sim.cluster.replication import Census, registered_tservers, replication_problems
from sim.cluster.run import Run, Violation
from sim.cluster.world import note

_MASTERS_MAX = 4
_TSERVERS_MAX = 6
# No value here changes what the model expects of a client's call. A flag without values is halved or multiplied.
_FLAG_VALUES: dict[str, tuple[object, ...]] = {
    "enable_maintenance_manager": (False,), "enable_rowset_compaction": (False, True), "flush_threshold_mb": (0, 1024),
    "flush_threshold_secs": (0, 1000), "log_target_replay_size_mb": (1,), "log_max_segments_to_retain": (1, 80),
    "follower_unavailable_considered_failed_sec": (2, 1000), "log_inject_latency": (True,),
    "memory_limit_hard_bytes": (1 << 21,), "raft_heartbeat_interval_ms": ()}
_FLAG_VALUES_BY_KIND = {
    "master": {**_FLAG_VALUES, "tserver_unresponsive_timeout_ms": (1000, 600_000),
               "master_add_server_when_underreplicated": (False,), "catalog_manager_evict_excess_replicas": (False,),
               "master_ts_rpc_timeout_ms": (20,), "tablet_creation_timeout_ms": (500,), "table_locations_ttl_ms": (1,),
               "auto_rebalancing_enabled": (False, True), "auto_leader_rebalancing_enabled": (False, True)},
    "tserver": {**_FLAG_VALUES, "heartbeat_interval_ms": (), "heartbeat_rpc_timeout_ms": (5,),
                "tserver_enforce_access_control": (False, True), "scanner_max_batch_size_bytes": (256,),
                "scanner_max_count": (1,), "scanner_inject_latency_on_each_batch_ms": (200,),
                "tablet_copy_idle_timeout_sec": (1,)}}


def _pause(run: Run, rng: random.Random, heartbeat_count_max: float) -> bool:
    return run.wait(rng.uniform(0, heartbeat_count_max) * run.plan.settings.heartbeat_s)


def _restart(server: Server) -> None:
    note(f"restart {server}")
    server.stop()
    server.start()


# -- restarts ----------------------------------------------------------------------------------------------------------
@fault()
def rolling_restart(run: Run, rng: random.Random) -> None:
    """Each tablet server is quiesced first, for as long as the operator's patience lasts. A restart ends quiescing."""
    for candidate in rng.sample(run.cluster.tservers, rng.randint(1, len(run.cluster.tservers))):
        with run.claim(rng, [server for server in run.cluster.tservers if server is candidate]) as servers:
            for server in servers:
                for _ in range(2):
                    if not command(run, "tserver", "quiesce", "start", server.address,
                                   "--error_if_not_fully_quiesced") or not _pause(run, rng, 6):
                        break
                _restart(server)
        if not _pause(run, rng, 10):
            return


@fault()
def quiesce(run: Run, rng: random.Random) -> None:
    """The server gives up its leaders and rejects new scans, until the operator has a change of mind."""
    server = rng.choice(run.cluster.tservers)
    command(run, "tserver", "quiesce", "start", server.address)
    _pause(run, rng, 30)
    insist(run, "stop quiescing",
           lambda: server.is_running and command(run, "tserver", "quiesce", "stop", server.address))


@fault(2)
def maintenance_outage(run: Run, rng: random.Random) -> None:
    with run.claim(rng, run.cluster.tservers) as servers:
        for server in servers:
            if uuid := Census(run.cluster).uuid_of(server):
                set_maintenance_mode(run, uuid, True)
                note(f"stop {server} for maintenance")
                server.stop()
                run.wait(rng.uniform(0.5, 3) * flag_of(run, "tserver", "follower_unavailable_considered_failed_sec"))
                note(f"start {server}")
                server.start()
                _pause(run, rng, 10)
                set_maintenance_mode(run, uuid, False)


# -- tablet servers ----------------------------------------------------------------------------------------------------
@fault(0.5)
def add_tserver(run: Run, rng: random.Random) -> None:
    if len(run.cluster.tservers) < _TSERVERS_MAX:
        server = run.cluster.new_server("tserver")
        note(f"add {server}")
        server.start()
        run.cluster.tservers.append(server)


@fault()
def rebalance(run: Run, rng: random.Random) -> None:
    """Often for a new server. The operator may interrupt the command, and may then run it again."""
    if rng.random() < 0.6:
        _pause(run, rng, 10)
        add_tserver(run, rng)
    for _ in range(rng.randint(1, 3)):
        if _pause(run, rng, 10):
            _move_many(run, rng, "cluster", "rebalance", "MASTERS", *["--enable_range_rebalancing"] * rng.randrange(2))


def _move_many(run: Run, rng: random.Random, *arguments: str) -> int:
    is_patient = run.is_calm or rng.random() < 0.5
    return command(run, *arguments, f"--max_moves_per_server={rng.choice((1, 5))}",
                   f"--max_staleness_interval_sec={round(30 * run.plan.settings.heartbeat_s)}",
                   patience_s=None if is_patient else log_uniform(rng, 0.02, 5))


@fault()
def replace_tserver(run: Run, rng: random.Random) -> None:
    """A server is added, and another is decommissioned. That one may be stopped first. Each machine keeps a server."""
    add_tserver(run, rng)
    with holding_redundancy(run) as is_held, run.claim(rng, run.cluster.tservers) as servers:
        if not is_held or len(run.cluster.tservers) <= run.plan.settings.tserver_count:
            return
        for server in servers:
            if server.machine and [one.machine for one in run.cluster.tservers].count(server.machine) == 1:
                return
            if uuid := Census(run.cluster).uuid_of(server):
                if rng.random() < 0.3:
                    note(f"stop {server}")
                    server.stop()
                insist(run, "decommission a server", functools.partial(_decommission, run, rng, server, uuid))
                note(f"retire {server}")
                run.cluster.tservers.remove(server)
                server.stop()


def _decommission(run: Run, rng: random.Random, server: Server, uuid: str) -> str | None:
    """Returns why the server cannot be retired yet."""
    status = _move_many(run, rng, "tserver", "decommission", "MASTERS", rng.choice((uuid, server.address)))
    census = Census(run.cluster)
    hosted = [tablet_id for tablet_id, tablet in census.tablets.items() if uuid in tablet.members]
    if not status:
        if needed := [tablet_id for tablet_id in hosted if (leader := census.leader_of(tablet_id))
                      and uuid in leader.committed_config.voters]:
            raise Violation(f"a decommissioned server is still a voter\n{server}: {needed}")
        run.counts["servers decommissioned"] += 1
        return None
    if not server.should_run:       # it may have the only replica of a tablet
        server.start()
        return "it was down"
    # The command may have failed only to learn that its last step has succeeded.
    is_gone = census.tablets and not hosted and uuid not in registered_tservers(run.cluster)
    return None if is_gone else f"the command exits with {status}"


# -- masters -----------------------------------------------------------------------------------------------------------
@fault(0.5)
def change_masters(run: Run, rng: random.Random) -> None:
    """A master is added, or one is removed, or both. A cluster that may lose a disk keeps three."""
    with holding_redundancy(run) as is_held:
        masters = run.cluster.masters
        if not is_held or _masters_problem(run):
            return
        if len(masters) < _MASTERS_MAX and (len(masters) == 1 or rng.random() < 0.7):
            _add_master(run, rng)
        if len(masters) > (3 if run.plan.settings.loses_data else 1) and not run.is_calm and rng.random() < 0.7:
            _remove_master(run, rng)


def _masters_problem(run: Run) -> str | None:
    return Census(run.cluster).problem_of(MASTERS_TABLET)


def _add_master(run: Run, rng: random.Random) -> None:
    master = run.cluster.new_server("master")
    note(f"add {master}")
    run.cluster.masters.append(master)
    with run.claim(rng, [master]):
        master.start()
    insist(run, "add a master", lambda: _masters_problem(run))


def _remove_master(run: Run, rng: random.Random) -> None:
    """The first one stays, since every client and tablet server knows it."""
    def remove() -> object:
        census = Census(run.cluster)
        if (catalog := census.tablets.get(MASTERS_TABLET)) and catalog.leader == uuid:
            admin.error_of(admin.call_server, master, CONSENSUS, "LeaderStepDown", dest_uuid=uuid.encode(),
                           tablet_id=MASTERS_TABLET.encode(), mode="GRACEFUL")
        if not catalog or uuid in catalog.members:
            return command(run, "master", "remove", "MASTERS", master.address) or "it was removed just now"
        # A master that still has the old configuration would not start with the new list.
        return [str(other) for other in run.cluster.masters if other is not master and not (
            (replica := census.replica(census.uuid_of(other), MASTERS_TABLET)) and replica.raft
            and replica.raft.committed_config.peer(uuid) is None)]

    with run.claim(rng, run.cluster.masters[1:]) as masters:
        for master in masters:
            if uuid := Census(run.cluster).uuid_of(master):
                note(f"remove {master}")
                insist(run, "remove a master", remove)
                run.cluster.masters.remove(master)
                master.stop()


# -- directories -------------------------------------------------------------------------------------------------------
@fault(0.5)
def add_data_directory(run: Run, rng: random.Random) -> None:
    """With `fs update_dirs`, or by only naming it to the server."""
    if run.plan.settings.flags.get("block_manager") == "file":
        return
    with run.claim(rng, [server for server in run.cluster.servers if server.data_disks]) as servers:
        for server in servers:
            server.stop()
            server.data_disks.append(server.host.add_disk(f"added{len(server.host.disks)}"))
            note(f"add a data directory to {server}")
            if rng.random() < 0.5:
                _update_dirs(run, server)
            server.start()


@fault(0.5)
def remove_data_directory(run: Run, rng: random.Random) -> None:
    """Without --force, the command refuses a directory that tablets use, and the operator then keeps it."""
    if run.plan.settings.flags.get("block_manager") == "file":
        return
    candidates = [server for server in run.cluster.tservers if len(server.data_disks) > 1]
    with holding_redundancy(run) as is_held, run.claim(rng, candidates) as servers:
        for server in servers:
            may_lose_data = is_held and run.plan.settings.loses_data and not replication_problems(run.cluster)
            if may_lose_data:
                run.counts["losses of data"] += 1
                run.damaged_hosts.add(server.host.name)
            server.stop()
            disks = server.data_disks
            server.data_disks = rng.sample(disks, len(disks) - 1)
            note(f"remove a data directory from {server}")
            if _update_dirs(run, server, *["--force"] * may_lose_data) and not may_lose_data:
                server.data_disks = disks
            server.start()


def _update_dirs(run: Run, server: Server, *options: str) -> int:
    return run.cluster.command("fs", "update_dirs", *server.directory_flags(), *options, host=server.host).status


# -- flags -------------------------------------------------------------------------------------------------------------
@fault()
def change_flag(run: Run, rng: random.Random) -> None:
    """One flag of one server, or of all of its kind, has another value for a while."""
    server = rng.choice(run.cluster.servers)
    name, values = rng.choice(sorted(_FLAG_VALUES_BY_KIND[server.kind].items()))

    usual, is_for_all = flag_of(run, server.kind, name), rng.random() < 0.2
    command(run, server.kind, *(("set_flag_for_all", "MASTERS") if is_for_all else ("set_flag", server.address)), name,
            str(rng.choice(values or (usual // 2, usual * 5))), "--force")
    _pause(run, rng, 40)
    for one in [one for one in run.cluster.servers if one.kind == server.kind] if is_for_all else [server]:
        insist(run, "set a flag", lambda one=one: one.is_running and command(
            run, one.kind, "set_flag", one.address, name, str(usual), "--force"))


@fault(0.7, flags={"rpc_encryption": "required", "rpc_authentication": "optional"})
def rotate_ca(run: Run, rng: random.Random) -> None:
    """A rotation may stay unfinished, which must do no harm."""
    rotate = ("cluster", "rotate_ca", "MASTERS", f"--wait_secs={20 * run.plan.settings.heartbeat_s:.0f}")
    if not command(run, *rotate) and run.wait(rng.uniform(0, 10) * run.plan.settings.heartbeat_s):
        command(run, *rotate, "--finish")
