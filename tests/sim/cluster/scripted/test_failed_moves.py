"""Moves whose target is full, cut off or dead, and replicas that are evicted while they are being copied."""
import time

import pytest
from support.commands import refusal, succeeds
from support.servers.both_engines import wait_for_ksck
from support.servers.ranged_tables import create_ranged
from support.waiting import wait_until

from sim.cluster.local_cluster import SimulatedCluster


def maintenance(cluster, change, *servers):
    for server in servers:
        succeeds("tserver", "state", f"{change}_maintenance", cluster.master_addresses, server.uuid)


def crowd_the_first_server(cluster, client, tablet_count):
    """Create tablets with one replica there, and return their IDs."""
    maintenance(cluster, "enter", *cluster.tservers[1:])
    table = create_ranged(client, "t", [(n, n + 1) for n in range(tablet_count)], replicas=1)
    maintenance(cluster, "exit", *cluster.tservers[1:])
    return [token.tablet().id() for token in table.scan_token_builder().build()]


def replica_counts(cluster):
    listed = succeeds("table", "list", cluster.master_addresses, "--list_tablets")
    return [listed.count(server.uuid) for server in cluster.tservers]


def replicas_on(server):
    return succeeds("remote_replica", "list", server.address)


@pytest.mark.slow
def test_a_rebalance_cancels_the_moves_to_a_dead_server_and_goes_on(cluster, client):
    crowd_the_first_server(cluster, client, 4)
    masters, target = cluster.master_addresses, cluster.tservers[2]
    cluster.partition([cluster.tservers[0]], [target])
    assert f"cannot reach tablet server {target.uuid}" in refusal("cluster", "rebalance", masters,
                                                                  "--max_staleness_interval_sec=0")
    cluster.kill(target)
    assert replica_counts(cluster)[2] == 1
    succeeds("cluster", "rebalance", masters, f"--ignored_tservers={target.uuid}", "--max_staleness_interval_sec=5")
    assert replica_counts(cluster) == [2, 2, 0]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2), SimulatedCluster(3)], ids=["it stalls", "it is diverted"])
def test_a_move_to_a_full_disk_names_its_cause(cluster, client):
    crowd_the_first_server(cluster, client, 3)
    cluster.set_flag(full := cluster.tservers[-1], "fs_data_dirs_reserved_bytes", 1 << 62)
    rebalance = ("cluster", "rebalance", cluster.master_addresses, "--max_staleness_interval_sec=0")
    assert f"({full.address}) is out of disk space" in refusal(*rebalance)
    succeeds(*rebalance[:-1], f"--ignored_tservers={full.uuid}", "--max_staleness_interval_sec=5")
    assert replica_counts(cluster)[-1] == 0


@pytest.mark.slow
def test_the_master_gives_up_a_move_once_its_target_is_presumed_dead(cluster, client):
    [tablet] = crowd_the_first_server(cluster, client, 1)
    source, spare, target = cluster.tservers
    cluster.set_flag(cluster.masters[0], "tserver_unresponsive_timeout_ms", 3000)
    cluster.kill(target)
    began_at = time.monotonic()
    assert f"({target.address}) does not respond" in refusal(
        "tablet", "change_config", "move_replica", cluster.master_addresses, tablet, source.uuid, target.uuid)
    wait_until(lambda: "State: RUNNING" in replicas_on(spare), "another server to get the replica")
    assert time.monotonic() - began_at < 10


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2, flags={"follower_unavailable_considered_failed_sec": 5})],
                         ids=["two tablet servers"])
def test_a_copy_that_begins_after_the_eviction_of_its_replica_is_tombstoned(cluster, client):
    """The command stands for a leader's request that the network has delayed. It brings the newest configuration."""
    [tablet] = crowd_the_first_server(cluster, client, 1)
    source, target = cluster.tservers
    succeeds("remote_replica", "copy", tablet, source.address, target.address)
    cluster.restart(*cluster.masters)
    assert "State: RUNNING" in replicas_on(target)
    wait_until(lambda: "TABLET_DATA_TOMBSTONED" in replicas_on(target), "the tombstone")
    wait_for_ksck(cluster)
