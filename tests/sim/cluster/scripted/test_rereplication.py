"""Re-replication without a spare server, and when further servers fail or restart meanwhile."""
import errno
import random
import shutil
import time

import pytest
from support.commands import run_ours, succeeds
from support.servers.both_engines import wait_for_ksck
from support.servers.counters import create_counter, errors_of
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster

FAILED_AFTER_S = 5
FLAGS = {"follower_unavailable_considered_failed_sec": FAILED_AFTER_S}


def follower_of(cluster, table):
    leader = cluster.leader(table)
    return next(server for server in cluster.tservers if server is not leader)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags=FLAGS)], ids=["four servers"])
def test_a_lost_replica_is_replaced_once_a_spare_server_is_available(cluster, client):
    masters, spare = cluster.master_addresses, cluster.tservers[-1]
    succeeds("tserver", "state", "enter_maintenance", masters, spare.uuid)
    cluster.kill(follower_of(cluster, create_counter(client, replicas=3)))
    time.sleep(4 * FAILED_AFTER_S)      # The leader reports the failure, and the master can do nothing about it.
    succeeds("tserver", "state", "exit_maintenance", masters, spare.uuid)
    wait_until(lambda: spare.uuid in succeeds("table", "list", masters, "--list_tablets"), "a replica on the spare")


@pytest.mark.slow
def test_a_failed_replica_is_copied_again_where_no_server_is_spare(cluster, client):
    follower = follower_of(cluster, create_counter(client, replicas=3))
    wait_for_ksck(cluster, "--checksum_scan")
    cluster.stop(follower)
    [log_directory] = {segment.parent for segment in follower.host.disks[0].path.rglob("wal-*")}
    shutil.rmtree(log_directory)
    cluster.restart(follower, wait=False)
    wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags=FLAGS)], ids=["four servers"])
def test_a_replaced_replica_is_deleted_when_it_returns_to_a_restarted_master(cluster, client):
    def is_member(server):
        return server.uuid in succeeds("table", "list", cluster.master_addresses, "--list_tablets")

    create_counter(client, replicas=3)
    wait_for_ksck(cluster, "--checksum_scan")
    lost = next(filter(is_member, cluster.tservers))
    cluster.kill(lost)
    wait_until(lambda: not is_member(lost), "the eviction")
    cluster.restart(*cluster.masters)
    cluster.restart(lost)
    wait_until(lambda: not any(lost.folder.rglob("wal-*")), "the deletion of the evicted replica's log")


@pytest.mark.slow
def test_a_copy_whose_source_dies_is_repeated_from_the_next_leader(cluster, client):
    table = create_counter(client, replicas=3)
    table.insert({"id": 1, "note": random.Random(0).randbytes(30_000).hex()})
    [token], source, follower = table.scan_token_builder().build(), cluster.leader(table), follower_of(cluster, table)
    cluster.restart(follower, flags={"tablet_copy_throttler_bytes_per_sec": 10_000})
    wait_for_ksck(cluster, "--checksum_scan")
    succeeds("remote_replica", "delete", follower.address, token.tablet().id(), "to be copied")
    wait_until(lambda: "starting a tablet copy" in follower.log(), "the copy")
    cluster.kill(source)
    wait_until(lambda: "finished tablet copy" in follower.log(), "a copy from the next leader", deadline_s=280)
    assert table.increment(0, {"n": 1}) == {"n": 1}


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags=FLAGS)], ids=["four servers"])
def test_rebalancing_resumes_after_the_eviction_of_a_failed_replica_that_is_never_reported_again(cluster, client):
    def has_replicas():
        return server.uuid in succeeds("table", "list", cluster.master_addresses, "--list_tablets")

    server = cluster.tservers[0]
    server.host.disks[0].set_error(errno.EIO)
    create_table(client, "events", {"id": "int64 key"}, buckets=4, replicas=3)
    wait_until(lambda: not has_replicas(), "the evictions")
    cluster.kill(server)
    server.host.disks[0].set_error(0)
    cluster.restart(server)
    cluster.set_flag(cluster.masters[0], "auto_rebalancing_enabled", True)
    wait_until(has_replicas, "a move", 200)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4)], ids=["four servers"])
def test_two_of_three_voters_commit_without_the_replica_that_is_being_added(cluster, client):
    masters, spare = cluster.master_addresses, cluster.tservers[-1]
    succeeds("tserver", "state", "enter_maintenance", masters, spare.uuid)
    table = create_counter(client, replicas=3)
    [token] = table.scan_token_builder().build()
    cluster.kill(follower_of(cluster, table), spare)
    run_ours("tablet", "change_config", "add_replica", masters, token.tablet().id(), spare.uuid, "NON_VOTER")
    assert not errors_of(table, table.new_insert({"id": 1}))
    assert spare.uuid in succeeds("table", "list", masters, "--list_tablets")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags=FLAGS)], ids=["four servers"])
def test_a_failed_non_voter_on_the_only_spare_server_is_copied_again(cluster, client):
    masters, spare = cluster.master_addresses, cluster.tservers[-1]
    succeeds("tserver", "state", "enter_maintenance", masters, spare.uuid)
    table = create_counter(client, replicas=3)
    [token], lost = table.scan_token_builder().build(), follower_of(cluster, table)
    cluster.kill(lost)
    time.sleep(4 * FAILED_AFTER_S)      # Until the leader reports the failure, a non-voter would be evicted as excess.
    succeeds("tablet", "change_config", "add_replica", masters, token.tablet().id(), spare.uuid, "NON_VOTER")
    wait_until(lambda: "finished tablet copy" in spare.log(), "the copy")
    cluster.stop(spare)
    shutil.rmtree(next(spare.folder.rglob("wal-*")).parent)
    cluster.restart(spare, wait=False)
    succeeds("tserver", "state", "exit_maintenance", masters, spare.uuid)
    wait_until(lambda: lost.uuid not in succeeds("table", "list", masters, "--list_tablets"), "the replacement", 200)
