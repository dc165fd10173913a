"""The memory of a server during large scans, and after them."""
from __future__ import annotations

import json

import pyarrow
import pytest
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, tserver_flags={"scanner_memory_limit_mb": 1})], ids=["1 MiB"])
def test_a_scan_does_not_wait_for_the_memory_of_its_own_scanners(cluster, client):
    table = create_table(client, "t", {"id": "int64 key", "text": "string"}, buckets=4)
    table.insert_arrow(pyarrow.table({"id": range(800), "text": [f"{key:20000}" for key in range(800)]}))
    assert len(table.scanner().set_batch_size_bytes(1 << 20).set_timeout_ms(10_000).to_arrow()) == 800


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one server"])
def test_an_idle_server_frees_the_buffers_that_it_kept_for_reuse(cluster, client):
    def pooled_bytes():
        parts = json.loads(cluster.tservers[0].page("memz?format=json"))["parts"]
        return next(part["size_bytes"] for part in parts if part["part"] == "Buffers kept for reuse")

    table = create_table(client, "t", {"id": "int64 key", "text": "string"})
    table.insert_arrow(pyarrow.table({"id": range(200), "text": [f"{key:20000}" for key in range(200)]}))
    assert len(table.scanner().to_arrow()) == 200 and pooled_bytes() > 0
    wait_until(lambda: pooled_bytes() == 0, deadline_s=130)
