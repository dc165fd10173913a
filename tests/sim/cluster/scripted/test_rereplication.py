"""Re-replication when no spare server is available at the time of the failure."""
from __future__ import annotations

import shutil
import time

import pytest
from support.commands import succeeds
from support.servers.both_engines import wait_for_ksck
from support.servers.counters import create_counter
from support.waiting import wait_until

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
