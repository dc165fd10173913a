"""A healthy cluster hides the loss of one tablet server, and a change of the leader. During the faults, any timeout has
an excuse, and so have most stale reads.
"""
import time

from sim.cluster.admin import command, flag_of, healing_time_s
from sim.cluster.checks.data import new_user
from sim.cluster.checks.healing import cluster_heals, healed_census
from sim.cluster.registry import check
from sim.cluster.replication import Census
from sim.cluster.run import Run
from sim.cluster.workloads.reading import look_up_written, scan_some
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

_SHARE_OF_SEEDS = 0.3
_ELECTION_HEARTBEATS = 12       # for a leader to be missed, and for a split vote
_SCAN_COUNT = 8
_BULKY_WRITE_COUNT = 12


@check(order=44)
def readers_follow_a_new_leader(run: Run) -> None:
    with new_user(run) as writer, new_user(run) as reader:
        tables = [table for table in run.model.live_tables()
                  if not table.has_ids and writer.open(table).num_replicas >= 3]
        if not tables or writer.rng.random() < 1 - _SHARE_OF_SEEDS:
            return
        table = writer.rng.choice(tables)
        placements = reader.tablets(reader.open(table))
        for tablet, _ in placements:
            command(run, "tablet", "leader_step_down", "MASTERS", tablet.id)
        time.sleep(_ELECTION_HEARTBEATS * run.plan.settings.heartbeat_s)
        for _ in range(_SCAN_COUNT):
            keys = list(write_some(writer, table, writer.open(table)))
            look_up_written(reader, table, reader.open(table), keys)


@check(order=45)
def calls_succeed_while_one_tserver_is_cut_off(run: Run) -> None:
    """It is cut off from the other servers. Half of the time the client still reaches it."""
    with new_user(run) as user:
        rng, tables = user.rng, [table for table in run.model.live_tables() if not table.has_ids]
        tables = [table for table in tables if user.open(table).num_replicas >= 3]
        if not tables or rng.random() > _SHARE_OF_SEEDS:
            return
        table = rng.choice(tables)
        replica = rng.choice(rng.choice(user.tablets(user.open(table))).tablet.replicas)
        lost = next(server.host for server in run.cluster.tservers if server.host.name == replica.address.host)
        scan_some(user, table, user.open(table))        # the client has connections and locations from before
        others = [server.host for server in run.cluster.servers if server.host is not lost]
        others += [user.host] * rng.randrange(2)
        links = [link for other in others for link in ((lost, other), (other, lost))]
        note(f"cut {lost.name} off from {', '.join(other.name for other in others)}")
        for link in links:
            run.world.cut(*link)
        time.sleep(_ELECTION_HEARTBEATS * run.plan.settings.heartbeat_s)
        write_some(user, table, user.open(table))
        for _ in range(_SCAN_COUNT):
            scan_some(user, table, user.open(table))
        for link in links:
            run.world.restore(*link)


@check(order=46)
def two_of_three_tservers_serve_although_one_was_away(run: Run) -> None:
    """It may have fallen behind log GC. No master can help, since an eviction needs a majority too."""
    def stuck() -> list[str]:
        census = Census(run.cluster)
        pair = {census.uuid_of(stayed), census.uuid_of(returned)}
        return [tablet_id for tablet_id in tablet_ids if not any(
            peer.peer_id in pair and peer.match_index == replica.raft.commit_index == replica.raft.last.index
            for uuid in pair if (replica := census.replica(uuid, tablet_id)) and replica.raft
            for peer in replica.raft.peers)]

    if len(run.cluster.tservers) != 3 or flag_of(run, "tserver", "log_max_segments_to_retain") > 2:
        return
    with new_user(run) as user:
        if not (tables := [table for table in run.model.live_tables()
                           if not table.has_ids and user.open(table).num_replicas == 3]):
            return
        known = healed_census(run).tablets      # A replica of a tablet that the masters have forgotten has no peers.
        table, (stayed, returned, down) = user.rng.choice(tables), user.rng.sample(run.cluster.tservers, 3)
        note(f"{returned} is away, and then {down}")
        returned.kill()
        for _ in range(_BULKY_WRITE_COUNT):
            write_some(user, table, user.open(table), is_bulky=True)
            time.sleep(2 * run.plan.settings.heartbeat_s)
    down.kill()
    # Until the leaders have missed that server, a master may evict the other one, which then could not help.
    time.sleep(_ELECTION_HEARTBEATS * run.plan.settings.heartbeat_s)
    tablet_ids = [tablet_id for tablet_id, replica in Census(run.cluster).states[stayed].replicas.items()
                  if tablet_id in known and (raft := replica.raft) and not raft.pending_config
                  and len(raft.committed_config.voters) == 3]
    returned.start()
    run.eventually("two of three tablet servers do not become a working majority", stuck, 2 * healing_time_s(run))
    down.start()
    cluster_heals(run)
