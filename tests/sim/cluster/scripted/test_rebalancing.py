"""`cluster rebalance`. tests/local/test_rebalancing.py has many more cases, also on real Kudu."""
import pytest
from support.commands import succeeds
from support.servers.both_engines import create_events, wait_for_ksck
from support.servers.steady_writer import SteadyWriter


@pytest.mark.slow
def test_a_new_server_gets_its_share_while_a_writer_goes_on(cluster):
    masters = cluster.master_addresses
    create_events(cluster)
    cluster.servers.append(cluster.new_server("tserver-4"))
    cluster.start()
    with SteadyWriter(cluster, "events", pause_s=0.5):
        assert "cluster is balanced (moved 3 replicas)\n" in succeeds("cluster", "rebalance", masters)
    wait_for_ksck(cluster, "--checksum_scan")
    listed = succeeds("table", "list", masters, "--list_tablets")
    assert [listed.count(server.uuid) for server in cluster.tservers] == [3] * 4
    assert succeeds("cluster", "rebalance", masters).endswith("balanced (moved 0 replicas)\n")
