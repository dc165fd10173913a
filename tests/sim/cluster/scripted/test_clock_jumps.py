"""The clocks of running tablet servers jump ahead."""
import time

import pytest
from support.servers.ranged_tables import write_keys

from kudu_servers.local.tables import create_table
from kudu_storage.common.hybrid_time import to_micros
from sim.cluster.local_cluster import SimulatedCluster

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("has_master", [True, False])]


@pytest.fixture
def cluster():
    return SimulatedCluster(partitions=True)


def new_table(client):
    table = create_table(client, "t", {"id": "int64 key"}, replicas=3)
    write_keys(table, [0])
    return table


def assert_dated(client, table, key, ahead_s):
    before = time.time()
    write_keys(table, [key])
    assert before - 0.1 <= to_micros(client.cluster.latest_timestamp) / 1e6 - ahead_s <= time.time() + 1


def test_no_write_is_backdated_after_all_machines_were_paused(cluster, client, has_master):
    table = new_table(client)
    if not has_master:
        cluster.partition(cluster.masters)
    for server in cluster.servers:
        server.host.set_clock_error(60)
    assert_dated(client, table, 1, 60)


def test_a_leader_whose_clock_alone_is_wrong_goes_on_and_notices_a_second_jump(cluster, client, has_master):
    table = new_table(client)
    leader = cluster.leader("t")
    if not has_master:
        cluster.partition(cluster.masters)
    leader.host.set_clock_error(3600)
    assert_dated(client, table, 1, 0)
    for server in cluster.servers:
        server.host.set_clock_error(3660 if server is leader else 60)
    assert_dated(client, table, 2, 60)


def test_no_write_is_backdated_after_clocks_that_had_stood_still_are_corrected(cluster, client, has_master):
    table = new_table(client)
    cluster.kill(*cluster.tservers)
    if not has_master:
        cluster.partition(cluster.masters)
    time.sleep(40)
    for server in cluster.tservers:
        server.host.set_clock_error(-40)
    cluster.restart(*cluster.tservers, wait=False)
    time.sleep(6)
    for server in cluster.tservers:
        server.host.set_clock_error(0)
    assert_dated(client, table, 1, 0)
