"""Ingest and scans with encryption at rest, against the same server without it and against encrypted Kudu.

    python bench cluster.encryption [--rows 2000000] [--rounds 5]

In each round, each side gets a new tablet server, and the same client loads and scans a table of four tablets. The
server flushes meanwhile. Scans begin when all rows are flushed, and its block cache is too small to spare it the
decryption. The order of the sides alternates.
"""
import argparse
import tempfile
from pathlib import Path

import duckdb
import pyarrow
from support.real_kudu import oracle
from support.waiting import wait_until

import kudu_storage.client as kudu
from bench.shared.real_kudu import FLUSH, clocked, process_cpu_seconds, programs
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local.tables import create_table
from kudu_storage.fs.files.layout import superblocks_in
from kudu_storage.fs.superblock import read_superblock

COLUMNS = {"id": "int64 key", "count": "int64", "price": "double", "name": "string"}
# Whether the server is ours, and whether it encrypts.
SIDES = {"encrypted": (True, True), "plain": (True, False), "encrypted Kudu": (False, True)}
SCAN_COUNT = 5


def flushed_rows(root: Path) -> int:
    return sum(rowset.live_row_count or 0 for path in superblocks_in(root) for rowset in read_superblock(path).rowsets)


def measure(rows: pyarrow.Table, is_ours: bool, encrypts: bool) -> Figures:
    flags = [*FLUSH, "--log_force_fsync_all=false", "--block_cache_capacity_mb=1",
             f"--encrypt_data_at_rest={str(encrypts).lower()}", "--encryption_key_provider=default"]
    with tempfile.TemporaryDirectory() as directory, \
            oracle.MiniCluster(programs(), Path(directory), int(not is_ours), ours=int(is_ours),
                               tserver_flags=flags) as cluster, kudu.Client(cluster.master_address) as client:
        create_table(client, "loaded", COLUMNS, buckets=4, replicas=1)
        table, server = client.table("loaded"), cluster.tservers[0]

        def scan() -> None:
            assert pyarrow.table(table.scanner()).num_rows == len(rows)

        cpu_before = process_cpu_seconds(server.pid)
        ingest_s = clocked(lambda: table.insert_arrow(rows)).real_s
        wait_until(lambda: flushed_rows(server.root) == len(rows), "all rows to be flushed")
        cpu_s = process_cpu_seconds(server.pid) - cpu_before
        return {"ingest, rows/s": len(rows) / ingest_s, "ingest and flush, rows per CPU second": len(rows) / cpu_s,
                "scan, rows/s": len(rows) / min(clocked(scan).real_s for _ in range(SCAN_COUNT))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    rows = duckdb.sql("SELECT range AS id, (random() * 1e6)::BIGINT AS count, random() AS price, "
                      f"'n' || range % 1024 AS name FROM range({options.rows})").to_arrow_table()
    rounds: dict[str, list[Figures]] = {side: [] for side in SIDES}
    for number in range(options.rounds):
        for side in sorted(SIDES, reverse=number % 2 == 1):
            rounds[side].append(measure(rows, *SIDES[side]))
    for other in ("plain", "encrypted Kudu"):
        print_rounds(f"{options.rows:,} rows", {side: rounds[side] for side in ("encrypted", other)})


if __name__ == "__main__":
    main()
