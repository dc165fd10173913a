"""Tablet servers that share machines, by their --machine_name. Each still has a simulated host of its own."""
import re
import time
from collections import Counter

import pytest
from support.commands import refusal, run_ours, succeeds
from support.servers.both_engines import create_events, wait_for_ksck
from support.servers.ranged_tables import create_ranged
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_storage.errors import KuduInvalidArgument
from sim.cluster.local_cluster import SimulatedCluster

MOVE = ("tablet", "change_config", "move_replica")


def name_machines(cluster, names):
    for server, name in zip(cluster.tservers, names, strict=True):
        cluster.restart(server, flags={"machine_name": name}, wait=False)
    wait_until(lambda: set(machines(cluster).values()) == set(names.lower()), "the registrations")
    cluster.start()


def add_server(cluster, machine):
    cluster.servers.append(server := cluster.new_server(f"tserver-{len(cluster.tservers) + 1}"))
    cluster.restart(server, flags={"machine_name": machine})
    return server


def machines(cluster):
    listed = succeeds("tserver", "list", cluster.master_addresses, "--columns=uuid,machine", "--format=csv")
    return dict(line.split(",") for line in listed.splitlines())


def tablets(cluster):
    """The UUIDs of each tablet's servers, by its ID."""
    listed = succeeds("table", "list", cluster.master_addresses, "--list_tablets")
    return {ids[0]: ids[1:] for part in listed.split("  T ")[1:] if (ids := re.findall(r"[0-9a-f]{32}", part))}


def placements(cluster):
    """The distinct placements of all tablets, each as the sorted names of its replicas' machines."""
    names = machines(cluster)
    return {"".join(sorted(names[uuid] for uuid in uuids)) for uuids in tablets(cluster).values()}


def replica_counts(cluster):
    counts = Counter(uuid for uuids in tablets(cluster).values() for uuid in uuids)
    return [counts[server.uuid] for server in cluster.tservers]


def doctor(cluster):
    return " ".join(run_ours("cluster", "doctor", cluster.master_addresses).stdout.split())


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags={"follower_unavailable_considered_failed_sec": 5})],
                         ids=["four servers"])
def test_replicas_are_created_moved_and_replaced_on_machines_of_their_own(cluster):
    masters = cluster.master_addresses
    name_machines(cluster, "aabc")
    first, second, other, _ = cluster.tservers
    create_events(cluster)
    assert placements(cluster) == {"abc"} and replica_counts(cluster) == [2, 2, 4, 4]
    tablet = next(tablet for tablet, uuids in tablets(cluster).items() if first.uuid in uuids)
    assert "already has a replica on machine a" in refusal(*MOVE, masters, tablet, other.uuid, second.uuid)
    assert "already has a replica on machine a" in refusal(*MOVE[:2], "add_replica", masters, tablet, second.uuid,
                                                           "VOTER")
    assert "too few machines: 2," in refusal("tserver", "decommission", masters, other.uuid)
    succeeds(*MOVE, masters, tablet, first.uuid, second.uuid)
    cluster.kill(second)
    wait_until(lambda: replica_counts(cluster) == [4, 0, 4, 4], "the other server of that machine to take over")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags={"follower_unavailable_considered_failed_sec": 5})],
                         ids=["four servers"])
def test_tablets_stay_under_replicated_until_there_is_another_machine(cluster):
    name_machines(cluster, "aabc")
    create_events(cluster)
    cluster.kill(cluster.tservers[2])
    time.sleep(20)
    assert replica_counts(cluster) == [2, 2, 4, 4] and "Start a tablet server on another machine" in doctor(cluster)
    cluster.servers.append(new := cluster.new_server("tserver-5"))
    cluster.restart(new, flags={"machine_name": "d"}, wait=False)
    wait_until(lambda: replica_counts(cluster) == [2, 2, 0, 4, 4], "the re-replication")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(5)], ids=["five servers"])
def test_too_few_machines_are_named_as_the_cause(cluster, client):
    masters = cluster.master_addresses
    name_machines(cluster, "aabbc")
    table = create_ranged(client, "t", [(0, 1)], replicas=3)
    assert "the 5 servers that can take replicas are on 3 machines" in refusal(
        "table", "set_replication_factor", masters, "t", "5")
    succeeds("tserver", "state", "enter_maintenance", masters, cluster.tservers[4].uuid)
    with pytest.raises(KuduInvalidArgument, match="the 4 servers that can take replicas are on 2 machines"):
        create_ranged(client, "u", [(0, 1)], replicas=3)
    add_range = ("table", "add_range_partition", masters, table.name, "[1]", "[2]")
    assert "are on 2 machines" in refusal(*add_range)
    succeeds("tserver", "state", "exit_maintenance", masters, cluster.tservers[4].uuid)
    succeeds(*add_range)
    assert placements(cluster) == {"abc"}
    for machine in "de":
        add_server(cluster, machine)
    succeeds("table", "set_replication_factor", masters, "t", "5")
    wait_until(lambda: placements(cluster) == {"abcde"}, "the new replicas")
    wait_for_ksck(cluster)


@pytest.mark.slow
def test_the_master_separates_replicas_whose_servers_turn_out_to_share_a_machine(cluster):
    create_events(cluster)
    name_machines(cluster, "aAb")
    wait_for_ksck(cluster)
    said = doctor(cluster)
    assert "more than one voter on the machine a" in said and "Too few machines" in said and "not healthy" in said
    for flags in ([], ["--report_only"]):
        assert "several replicas of 4 of the tablets" in run_ours("cluster", "rebalance", cluster.master_addresses,
                                                                  *flags).stderr
    with SteadyWriter(cluster, "events", pause_s=0.5):
        add_server(cluster, "c")
        wait_until(lambda: placements(cluster) == {"abc"}, "the moves")
    wait_for_ksck(cluster, "--checksum_scan")
    assert doctor(cluster) == "The cluster is healthy."


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4)], ids=["four servers"])
def test_a_follower_that_returns_on_another_machine_is_noticed_without_a_report_of_its_leader(cluster, client):
    name_machines(cluster, "abcd")
    create_ranged(client, "t", [(0, 1)], replicas=3)
    [uuids], leader = tablets(cluster).values(), cluster.leader("t")
    follower = next(one for one in cluster.tservers if one.uuid in uuids and one is not leader)
    time.sleep(20)
    cluster.restart(follower, flags={"machine_name": machines(cluster)[leader.uuid]})
    wait_until(lambda: follower.uuid not in next(iter(tablets(cluster).values())), "the move", deadline_s=10)
    assert [len(set(names)) for names in placements(cluster)] == [3]


@pytest.mark.slow
@pytest.mark.parametrize("is_automatic", [False, True])
def test_rebalancing_and_decommissioning_move_replicas_within_a_machine(cluster, is_automatic):
    masters = cluster.master_addresses
    name_machines(cluster, "abc")
    create_events(cluster)
    with SteadyWriter(cluster, "events", pause_s=0.5):
        for machine in "ab":
            add_server(cluster, machine)
        if is_automatic:
            cluster.set_flag(cluster.masters[0], "auto_rebalancing_interval_seconds", 1)
            cluster.set_flag(cluster.masters[0], "auto_rebalancing_enabled", True)
        else:
            assert "balanced (moved 4 replicas)" in succeeds("cluster", "rebalance", masters)
        wait_until(lambda: replica_counts(cluster) == [2, 2, 4, 2, 2], "the moves")
        time.sleep(5)
        assert placements(cluster) == {"abc"} and replica_counts(cluster) == [2, 2, 4, 2, 2]
        succeeds("tserver", "decommission", masters, cluster.tservers[0].uuid)
    assert replica_counts(cluster) == [0, 2, 4, 4, 2]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags={"follower_unavailable_considered_failed_sec": 5})],
                         ids=["four servers"])
def test_a_new_master_waits_to_learn_the_machine_of_a_member(cluster, client):
    name_machines(cluster, "aabc")
    create_ranged(client, "t", [(0, 1)], replicas=3)
    [(tablet, uuids)], [master] = tablets(cluster).items(), cluster.masters
    unheard, neighbor = sorted(cluster.tservers[:2], key=lambda server: server.uuid not in uuids)
    leader, lost = cluster.tservers[2:]
    if cluster.leader("t") is not leader:
        succeeds("tablet", "leader_step_down", master.address, tablet, f"--new_leader_uuid={leader.uuid}")
        wait_until(lambda: cluster.leader("t") is leader, "the new leader")
    cluster.partition([master], [unheard])
    cluster.kill(lost)
    cluster.restart(master, wait=False)
    time.sleep(20)
    assert set(machines(cluster)) == {leader.uuid, neighbor.uuid} and "re-replicating" not in master.log()


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2)], ids=["two servers"])
def test_the_only_replica_of_a_tablet_is_not_moved_to_a_quiescing_server(cluster, client):
    masters = cluster.master_addresses
    create_ranged(client, "t", [(n, n + 1) for n in range(4)], replicas=1)
    quiescing = add_server(cluster, "a")
    succeeds("tserver", "quiesce", "start", quiescing.address)
    assert "is quiescing, so it cannot take the only replica" in refusal("cluster", "rebalance", masters)
    succeeds("tserver", "decommission", masters, cluster.tservers[0].uuid)
    assert replica_counts(cluster) == [0, len(tablets(cluster)), 0]
    assert "is quiescing" in refusal(*MOVE, masters, min(tablets(cluster)), cluster.tservers[1].uuid, quiescing.uuid,
                                     "--move_copy_timeout_sec=5")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(6)], ids=["six servers"])
def test_a_machine_is_retired(cluster):
    name_machines(cluster, "aabbcd")
    create_events(cluster)
    assert succeeds("tserver", "decommission", cluster.master_addresses, "A").count("is quiescing") == 2
    assert placements(cluster) == {"bcd"}
