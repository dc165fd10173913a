"""A tablet server's process stays within its memory limit, and its memory page explains its size."""
from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pyarrow as pa

import kudu_storage.client as kudu
from consensus.local import LocalCluster
from kudu_storage.common.limits import MIB

LIMIT = 128 * MIB
BATCH_ROWS, BATCH_COUNT, CLIENT_COUNT = 2000, 72, 4        # 140 MiB
TEXTS = pa.array([f"{row:01000}" for row in range(BATCH_ROWS)])


def batch(number):
    return pa.table({"id": pa.array(range(number, BATCH_ROWS * BATCH_COUNT, BATCH_COUNT)), "text": TEXTS})


def peak_bytes(server):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) << 10


def test_a_server_takes_and_serves_more_rows_than_its_limit_within_it():
    def write(first):
        with cluster.connect() as own:
            for number in range(first, BATCH_COUNT, CLIENT_COUNT):
                own.table("t").insert_arrow(batch(number), timeout=300)

    def scan(_):
        with cluster.connect() as own:
            scanner = own.table("t").scanner().set_fault_tolerant().set_timeout_ms(300_000)
            return sum(map(len, pa.RecordBatchReader.from_stream(scanner)))

    flags = {"memory_limit_hard_bytes": LIMIT, "block_cache_capacity_mb": 8}
    with LocalCluster(1, tserver_flags=flags, web=True) as cluster, cluster.connect() as client, \
            ThreadPoolExecutor(CLIENT_COUNT) as pool:
        server = cluster.tservers[0]
        urlopen(f"{server.url}memz").close()        # the first request loads the web server
        client.create_table("t", kudu.schema_builder_from(batch(0), "id").build(),
                            kudu.Partitioning().add_hash_partitions("id", 2), n_replicas=1)
        list(pool.map(write, range(CLIENT_COUNT)))
        with urlopen(f"{server.url}memz?format=json") as response:
            page = json.load(response)
        assert list(pool.map(scan, range(2))) == [BATCH_ROWS * BATCH_COUNT] * 2
        assert peak_bytes(server) <= 1.05 * LIMIT
    assert page["process"]["limit_bytes"] == LIMIT
    assert 0.9 <= sum(part["size_bytes"] for part in page["parts"]) / page["process"]["resident_bytes"] <= 1.1
