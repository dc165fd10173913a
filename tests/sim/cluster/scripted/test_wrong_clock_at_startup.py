"""A tablet server starts while no master runs, so that nothing confirms its clock."""
import time

import pytest
from support.commands import run_ours
from support.servers.both_engines import wait_for_ksck
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.waiting import wait_until

from consensus.transport.identity import GENERIC
from kudu_servers.base.generic import CLOCK_SERVICE
from kudu_servers.base.lifecycle import Server
from kudu_servers.local.tables import create_table
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.services import only_for
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.probes import probe


@pytest.fixture
def cluster():
    return SimulatedCluster(1, partitions=True)


@pytest.mark.slow
@pytest.mark.parametrize("is_corrected_first", [False, True])
def test_its_writes_get_no_timestamps_of_the_future(cluster, client, is_corrected_first):
    master, server = cluster.servers
    table = create_ranged(client, "t", [(0, 10)], replicas=1)
    write_keys(table, [1])
    cluster.kill(master, server)
    server.host.set_clock_error(3600)
    cluster.restart(server)
    with pytest.raises(KuduStorageError, match="has confirmed its clock"):
        table.insert({table.schema.names[0]: 2}, timeout=5)
    if is_corrected_first:
        server.host.set_clock_error(0)
        cluster.restart(server)
    cluster.restart(master)
    write_keys(table, [2, 3])
    assert abs(to_micros(client.cluster.latest_timestamp) / 1e6 - time.time()) < 1
    server.host.set_clock_error(0)
    wait_for_ksck(cluster)
    assert keys_of(table) == [1, 2, 3] and table.count() == 3


@pytest.mark.slow
def test_its_clock_is_held_back_without_a_single_replica_tablet_too(cluster, client):
    master, server = cluster.servers
    write_keys(create_ranged(client, "t", [(0, 10)], replicas=1), [1])
    client.delete_table("t")
    wait_until(lambda: "Tablet id" not in run_ours("remote_replica", "list", server.address).stdout)
    cluster.kill(master, server)
    server.host.set_clock_error(3600)
    cluster.restart(server)
    assert to_micros(int(run_ours("tserver", "timestamp", server.address).stdout)) / 1e6 < time.time() + 10


def restart_without_masters(cluster, client):
    table = create_table(client, "t", {"id": "int64 key"}, replicas=len(cluster.tservers))
    write_keys(table, [1])
    cluster.kill(*cluster.tservers)
    cluster.partition(cluster.masters)
    time.sleep(40)
    cluster.restart(*cluster.tservers, wait=False)
    time.sleep(6)
    return table


@pytest.mark.parametrize("cluster", [SimulatedCluster(3, partitions=True)], ids=["three tablet servers"])
def test_peers_that_agree_confirm_the_clock_so_that_no_write_is_backdated(cluster, client):
    table = restart_without_masters(cluster, client)
    before = time.time()
    write_keys(table, [2])
    assert to_micros(client.cluster.latest_timestamp) / 1e6 >= before


@pytest.mark.slow
def test_it_chooses_no_snapshot_of_the_past_but_serves_its_latest_rows(cluster, client):
    table = restart_without_masters(cluster, client)
    assert table.scanner().set_read_mode("latest").count() == 1
    with pytest.raises(KuduStorageError, match="has confirmed its clock"):
        table.scanner().set_read_mode("snapshot").set_timeout_ms(3000).count()


def stop_telling_the_time(master):
    """Respond as a Kudu master does whose access lists name only people."""
    registry = master._base.endpoint.registry
    registry.remove(CLOCK_SERVICE)
    methods = registry.find(GENERIC).methods
    methods["ServerClock"] = only_for(["alice"], methods["ServerClock"])


def test_a_server_whose_master_does_not_tell_it_the_time_trusts_its_own_clock(cluster, client):
    master, server = cluster.servers
    table = create_ranged(client, "t", [(0, 10)], replicas=1)
    write_keys(table, [1])
    cluster.kill(server)
    probe(master, stop_telling_the_time)
    time.sleep(10)
    cluster.restart(server)
    table.insert({table.schema.names[0]: 2}, timeout=5)
    assert "trusts its own clock" in server.log() and probe(server, Server.why_not_ready) is None


@pytest.mark.slow
def test_a_server_is_not_ready_while_its_clock_is_unconfirmed(cluster, client):
    master, server = cluster.servers
    write_keys(create_ranged(client, "t", [(0, 10)], replicas=1), [1])
    cluster.kill(master)
    server.host.set_clock_error(3600)
    assert "confirmed its clock" in probe(server, Server.why_not_ready)
    cluster.restart(master)
    wait_until(lambda: probe(server, Server.why_not_ready) is None)
