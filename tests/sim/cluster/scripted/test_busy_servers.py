"""Scans of a server that has too little memory for all their scanners."""
import pyarrow
import pytest

from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, tserver_flags={"scanner_memory_limit_mb": 1})], ids=["1 MiB"])
def test_a_scan_does_not_wait_for_the_memory_of_its_own_scanners(cluster, client):
    table = create_table(client, "t", {"id": "int64 key", "text": "string"}, buckets=4)
    table.insert_arrow(pyarrow.table({"id": range(800), "text": [f"{key:20000}" for key in range(800)]}))
    assert len(table.scanner().set_batch_size_bytes(1 << 20).set_timeout_ms(10_000).to_arrow()) == 800
