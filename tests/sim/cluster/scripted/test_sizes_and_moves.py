"""Rebalancing by size, listing, throttling and cancelling moves, and decommissioning several servers."""
import json
import random
import re
import time

import pytest
from support.commands import refusal, run_ours, succeeds
from support.servers.both_engines import create_events, wait_for_ksck
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.client.admin.membership import Membership
from kudu_storage.client.cluster import statuses
from kudu_storage.common.limits import MIB
from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.scripted.test_failed_moves import maintenance, replica_counts, replicas_on
from sim.cluster.scripted.test_shared_machines import add_server, tablets

RATE = "tablet_copy_throttler_bytes_per_sec"
two_servers = pytest.mark.parametrize("cluster", [SimulatedCluster(
    2, flags={"follower_unavailable_considered_failed_sec": 5}, tserver_flags={"update_tablet_stats_interval_ms": 1000})
], ids=["two servers"])


def fill(cluster, client, server, *sizes_mib):
    """Give the server the only replica of a new table for each size."""
    others, rng = [other for other in cluster.tservers if other is not server], random.Random(0)
    maintenance(cluster, "enter", *others)
    for number, size_mib in enumerate(sizes_mib):
        table = create_table(client, f"{server.name}-{number}", {"id": "int64 key", "data": "binary"}, buckets=1,
                             replicas=1)
        session = client.new_session()
        for key in range(16 * size_mib):
            session.apply(table.new_insert({"id": key, "data": rng.randbytes(MIB // 16)}))
        session.flush()
    wait_until(lambda: sum(map(float, re.findall(r"size: (\S+)M", replicas_on(server)))) >= sum(sizes_mib), "the sizes")
    maintenance(cluster, "exit", *others)


def leave_free(server, percent, more_bytes=0):
    [disk] = server.host.disks
    disk.free_bytes = disk.capacity_bytes * percent // 100 + more_bytes


def moves(cluster):
    return json.loads(succeeds("cluster", "moves", "list", cluster.master_addresses, "--format=json"))


def copied_mib(cluster):
    return sum(map(float, re.findall(r"([\d.]+) MiB", str(moves(cluster)))))


def start_rebalancing(cluster, *flags):
    Machines.current.add_host("operator")
    return Machines.current.launch("operator", ["cluster", "rebalance", cluster.master_addresses, *flags])


@pytest.mark.slow
@two_servers
def test_a_skew_of_sizes_is_reported_and_evened_out_for_good(cluster, client):
    fill(cluster, client, cluster.tservers[0], 3, 3)
    fill(cluster, client, cluster.tservers[1], 0, 0)
    rebalance, [master] = ("cluster", "rebalance", cluster.master_addresses), cluster.masters
    for flags in ([], ["--report_only"]):
        assert re.match(r"Warning: the replicas take 6.\d+M on tserver-1", run_ours(*rebalance, *flags).stderr)
    assert "needs --enable_size_rebalancing" in refusal(*rebalance, "--size_imbalance_threshold=1")
    for count in (2, 0):
        assert f"cluster is balanced (moved {count} replicas)" in succeeds(*rebalance, "--enable_size_rebalancing")
    balanced, done = tablets(cluster), run_ours(*rebalance)
    assert done.stdout.endswith("(moved 0 replicas)\n") and done.stderr == ""
    cluster.set_flag(master, "auto_rebalancing_interval_seconds", 1)
    cluster.set_flag(master, "auto_rebalancing_enabled", True)
    assert "the masters rebalance automatically" in refusal(*rebalance, "--enable_size_rebalancing")
    time.sleep(5)
    assert tablets(cluster) == balanced


@pytest.mark.slow
@two_servers
def test_a_nearly_full_server_is_relieved_once_another_has_room(cluster, client):
    full, other = cluster.tservers
    fill(cluster, client, full, 3, 3)
    fill(cluster, client, other, 0, 0)
    rebalance = ("cluster", "rebalance", cluster.master_addresses, "--enable_size_rebalancing")
    leave_free(full, 2)
    leave_free(other, 10, 2 * MIB)
    assert "but sizes are not (moved 0 replicas)" in succeeds(*rebalance)
    leave_free(other, 90)
    assert "cluster is balanced (moved 4 replicas)" in succeeds(*rebalance)
    assert replica_counts(cluster) == [2, 2]


@pytest.mark.slow
@two_servers
@pytest.mark.parametrize("takes_effect", [False, True])
def test_a_swap_is_completed_only_if_its_failed_first_move_has_taken_effect(cluster, client, takes_effect):
    fill(cluster, client, cluster.tservers[0], 3, 3)
    fill(cluster, client, cluster.tservers[1], 0, 0)

    async def fail_once(members, source, target):
        patch.undo()
        if takes_effect:
            await members.begin_move(source, target)
        raise statuses.cluster_error(statuses.NETWORK_ERROR, "connection reset")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Membership, "begin_move", fail_once)
        said = succeeds("cluster", "rebalance", cluster.master_addresses, "--enable_size_rebalancing")
    assert "cluster is balanced (moved 2 replicas)" in said


@pytest.mark.slow
@two_servers
def test_only_the_replicas_that_fit_are_moved(cluster, client):
    masters, (source, target), limit = cluster.master_addresses, cluster.tservers, "--min_free_disk_percent=20"
    fill(cluster, client, source, 2, 2, 2, 2)
    leave_free(target, 20, 3 * MIB)
    assert "have room for 3.0 MiB" in refusal("tserver", "decommission", masters, source.uuid, limit)
    assert "moved 1 replicas, but there is no room for 1 more" in refusal("cluster", "rebalance", masters, limit)
    cluster.set_flag(target, "fs_data_dirs_reserved_bytes", 1 << 62)
    assert "Warning: the replicas to move take" in succeeds("tserver", "decommission", masters, source.uuid,
                                                            "--dry_run")


@pytest.mark.slow
@two_servers
def test_copies_share_one_rate_which_can_be_changed_and_a_slow_move_is_no_stall(cluster, client):
    source, target = cluster.tservers
    fill(cluster, client, source, 2, 2, 2, 2)
    succeeds("tserver", "set_flag_for_all", cluster.master_addresses, RATE, str(MIB // 10))
    command = start_rebalancing(cluster, "--max_staleness_interval_sec=3")
    wait_until(lambda: copied_mib(cluster), "the copies")
    before = copied_mib(cluster)
    time.sleep(25)
    assert len(moves(cluster)) == 2 and copied_mib(cluster) - before == pytest.approx(2.5, abs=0.25)
    cluster.set_flag(target, RATE, 1)
    time.sleep(25)
    assert len(moves(cluster)) == 2
    cluster.set_flag(target, RATE, 0)
    wait_until(lambda: command.status is not None, "the end of the command")
    assert command.status == 0 and replica_counts(cluster) == [2, 2]


@pytest.mark.slow
@two_servers
def test_a_cancelled_move_ends_its_copy_and_its_rebalancer(cluster, client):
    (source, target), cancel = cluster.tservers, ("cluster", "moves", "cancel", cluster.master_addresses)
    fill(cluster, client, source, 1, 1)
    cluster.set_flag(target, RATE, 100)
    command = start_rebalancing(cluster)
    wait_until(lambda: " MiB" in str(moves(cluster)), "the copy")
    [move] = moves(cluster)
    assert (move["source"], move["target"], move["stage"]) == (source.address, target.address, "COPYING")
    assert "--all" in refusal(*cancel) and "no move of tablet nope" in refusal(*cancel, move["tablet"], "nope")
    assert succeeds(*cancel, "--all") == f"Cancelled the move of tablet {move['tablet']}.\n"
    wait_until(lambda: command.status is not None and "TOMBSTONED" in replicas_on(target), "the end of both")
    assert command.status == 1 and "was cancelled" in Machines.current.log("operator")
    assert replica_counts(cluster) == [2, 0] and "copy for" not in source.page("log-anchors")
    cluster.set_flag(target, RATE, 0)
    assert "(moved 1 replicas)" in succeeds("cluster", "rebalance", cluster.master_addresses)


@pytest.mark.slow
@two_servers
def test_a_move_can_be_cancelled_after_the_loss_of_its_target_but_not_after_its_promotion(cluster, client):
    masters, (source, target) = cluster.master_addresses, cluster.tservers
    fill(cluster, client, source, 0)
    [tablet] = tablets(cluster)
    move = ("tablet", "change_config", "move_replica", masters, tablet, source.uuid, target.uuid,
            "--move_copy_timeout_sec=3")
    cluster.set_flag(cluster.masters[0], "master_add_server_when_underreplicated", False)
    cluster.kill(target)
    refusal(*move)
    wait_until(lambda: moves(cluster)[0]["stage"] == "WAITING", "the eviction of the target")
    assert "Cancelled" in succeeds("cluster", "moves", "cancel", masters, tablet) and moves(cluster) == []
    cluster.restart(target)
    cluster.set_flag(cluster.masters[0], "catalog_manager_evict_excess_replicas", False)
    refusal(*move)
    done = run_ours("cluster", "moves", "cancel", masters, tablet)
    assert done.returncode == 1 and "already has its new voter" in done.stdout
    cluster.kill(source, target)
    assert "unavailable tablets" in refusal("cluster", "moves", "list", masters)


@pytest.mark.slow
def test_a_cancellation_outlasts_an_election_but_spares_a_copy_that_the_tablet_needs(cluster, client):
    masters = cluster.master_addresses
    create_table(client, "t", {"id": "int64 key"}, buckets=1, replicas=3)
    [tablet], target = tablets(cluster), add_server(cluster, "")
    cluster.set_flag(target, RATE, 1)
    refusal("tablet", "change_config", "move_replica", masters, tablet, cluster.tservers[0].uuid, target.uuid,
            "--move_copy_timeout_sec=1")
    cluster.kill(cluster.tservers[1])
    assert "1 move could not be cancelled" in refusal("cluster", "moves", "cancel", masters, "--all")
    assert [move["stage"] for move in moves(cluster)] == ["REPLICATING"]
    cluster.restart(cluster.tservers[1], wait=False)
    wait_until(lambda: moves(cluster)[0]["stage"] == "COPYING", "the restart")
    cluster.leader("t")
    succeeds("tablet", "leader_step_down", masters, tablet, "--abrupt")
    assert "Cancelled" in succeeds("cluster", "moves", "cancel", masters, "--all") and moves(cluster) == []


@pytest.mark.slow
@pytest.mark.parametrize("one_is_down", [False, True])
def test_all_servers_of_a_tablet_are_decommissioned_at_once(cluster, one_is_down):
    create_events(cluster)
    old, new = list(cluster.tservers), [add_server(cluster, "") for _ in range(3)]
    decommission = ("tserver", "decommission", cluster.master_addresses, old[0].uuid, *(one.address for one in old))
    listing = ("tserver", "list", cluster.master_addresses, "--columns=state", "--format=csv")
    assert "but 3 are required" in refusal(*decommission, new[0].uuid) and "Not found" in refusal(*decommission, "")
    assert succeeds(*listing).split() == ["NONE"] * 6
    with SteadyWriter(cluster, "events", pause_s=0.5):
        if one_is_down:
            cluster.kill(old[1])
        said = succeeds(*decommission, "--max_staleness_interval_sec=20")
    assert "Moved 12 replicas." in said and said.count("is unregistered") == 3
    assert replica_counts(cluster) == [0, 0, 0, 4, 4, 4] and succeeds(*listing).split() == ["NONE"] * 3
    assert sum(server.log().count("finished tablet copy") for server in cluster.tservers) == 12
    wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.slow
def test_a_tablet_survives_a_failure_after_two_of_its_servers_began_to_leave_separately(cluster, client):
    masters = cluster.master_addresses
    table = create_table(client, "t", {"id": "int64 key"}, buckets=1, replicas=3)
    old, new = list(cluster.tservers), [add_server(cluster, "") for _ in range(3)]
    succeeds("tserver", "set_flag_for_all", masters, RATE, "1")
    Machines.current.add_host("operator")
    for server in old[:2]:
        command = Machines.current.launch("operator", ["tserver", "decommission", masters, server.uuid])
        wait_until(lambda: " MiB" in str(moves(cluster)), "the copy")
        succeeds("cluster", "moves", "cancel", masters, "--all")
        wait_until(lambda command=command: command.status is not None, "the end of the command")
    cluster.kill(old[2])
    assert table.scanner().read_all_tuples() == []
    for server in new:
        cluster.set_flag(server, RATE, 0)
    succeeds("tserver", "decommission", masters, *(server.uuid for server in old), "--max_staleness_interval_sec=20")
    assert replica_counts(cluster) == [0, 0, 0, 1, 1, 1]


@pytest.mark.slow
@two_servers
def test_a_tablet_without_a_move_does_not_prevent_other_cancellations(cluster, client):
    fill(cluster, client, cluster.tservers[0], 0, 0)
    cluster.set_flag(cluster.tservers[1], RATE, 1)
    command = start_rebalancing(cluster)
    wait_until(lambda: " MiB" in str(moves(cluster)), "the copy")
    done = run_ours("cluster", "moves", "cancel", cluster.master_addresses, *tablets(cluster))
    assert done.returncode == 1 and "Cancelled" in done.stdout and "no move of tablet" in done.stderr
    wait_until(lambda: command.status is not None, "the end of the command")
    assert moves(cluster) == []


@pytest.mark.slow
@two_servers
def test_a_skew_that_remains_is_explained_by_the_choice_of_tables(cluster, client):
    fill(cluster, client, cluster.tservers[0], 3, 3)
    fill(cluster, client, cluster.tservers[1], 0, 0)
    done = run_ours("cluster", "rebalance", cluster.master_addresses, "--enable_size_rebalancing", "--tables=*-1-0")
    assert "No swap of two replicas of the --tables" in done.stderr
