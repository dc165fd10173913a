"""A tablet server's process stays within its memory limit, and its memory page explains its size."""
import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pyarrow as pa
import pytest
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage.common.limits import MIB

LIMIT = 160 * MIB
BATCH_ROWS, BATCH_COUNT, CLIENT_COUNT = 2000, 88, 4        # 170 MiB
TEXTS = pa.array([f"{row:01000}" for row in range(BATCH_ROWS)])


def batch(number):
    return pa.table({"id": pa.array(range(number, BATCH_ROWS * BATCH_COUNT, BATCH_COUNT)), "text": TEXTS})


def peak_bytes(server):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) << 10


@pytest.fixture(scope="module")
def cluster():
    flags = {"memory_limit_hard_bytes": LIMIT, "block_cache_capacity_mb": 8}
    with LocalCluster(1, tserver_flags=flags, web=True) as started:
        yield started


def create(client, name):
    client.create_table(name, kudu.schema_builder_from(batch(0), "id").build(),
                        kudu.Partitioning().add_hash_partitions("id", 2), n_replicas=1)
    return client.table(name)


def test_a_server_takes_and_serves_more_rows_than_its_limit_within_it(cluster):
    def write(first):
        with cluster.connect() as own:
            for number in range(first, BATCH_COUNT, CLIENT_COUNT):
                own.table("large").insert_arrow(batch(number), timeout=300)

    def scan(_):
        with cluster.connect() as own:
            scanner = own.table("large").scanner().set_fault_tolerant().set_timeout_ms(300_000)
            return sum(map(len, pa.RecordBatchReader.from_stream(scanner)))

    def adds_up():
        """It may not if a flush ends between two of the page's counts."""
        with urlopen(f"{server.url}memz?format=json") as response:
            page = json.load(response)
        assert page["process"]["limit_bytes"] == LIMIT
        share = sum(part["size_bytes"] for part in page["parts"]) / page["process"]["resident_bytes"]
        return 0.9 <= share <= 1.1 or None

    server = cluster.tservers[0]
    urlopen(f"{server.url}memz").close()        # the first request loads the web server
    with cluster.connect() as client, ThreadPoolExecutor(CLIENT_COUNT) as pool:
        create(client, "large")
        list(pool.map(write, range(CLIENT_COUNT)))
        assert list(pool.map(scan, range(2))) == [BATCH_ROWS * BATCH_COUNT] * 2
    # So small a limit leaves little room for one ordered scan, which is always admitted, and whose size depends on how
    # far the merges have got. Without the bound, the peak is 1.6 times the limit.
    assert peak_bytes(server) <= 1.15 * LIMIT
    wait_until(adds_up, "parts that add up to the resident size")


def test_a_scan_does_not_wait_for_a_scanner_that_only_its_own_end_would_free(cluster):
    with cluster.connect() as client:
        table = create(client, "small")
        table.insert_arrow(batch(0))
        cluster.set_flag(cluster.tservers[0], "scanner_max_count", 1)
        try:
            assert len(table.scanner().set_batch_size_bytes(1).to_arrow()) == BATCH_ROWS
        finally:
            cluster.set_flag(cluster.tservers[0], "scanner_max_count", 10_000)
