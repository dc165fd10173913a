"""INSERT ... SELECT from a Parquet file against insert_arrow(), and its peak memory for N and 10 N rows.

    python bench cluster.sql_insert [--rows 2000000] [--rounds 5] [--only speed|memory]

Each load is a new process that fills a new table on one tablet server. insert_arrow() gets pyarrow's batches of the
same file. Imports and the start of DuckDB are not timed. Memory is the peak resident size of the loading process.
"""
import argparse
import json
import subprocess
import tempfile
import time
from pathlib import Path

import duckdb
import pyarrow
import pyarrow.parquet

import kudu_storage.client as kudu
from bench import command_of
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table

COLUMNS = {"id": "int64 key", "count": "int64", "price": "double", "name": "string"}


def parquet_file(directory: str, row_count: int) -> str:
    path = f"{directory}/{row_count}.parquet"
    duckdb.sql("SELECT range AS id, (random() * 1e6)::BIGINT AS count, random() AS price, 'n' || range % 1024 AS name "
               f"FROM range({row_count})").write_parquet(path)
    return path


def load(masters: str, method: str, path: str) -> Figures:
    with kudu.Client(masters) as client:
        table, file = client.table("loaded"), pyarrow.parquet.ParquetFile(path)
        client.sql("FROM loaded").to_arrow_table()
        began, cpu_before = time.perf_counter(), time.process_time()
        if method == "SQL":
            client.sql("INSERT INTO loaded SELECT * FROM read_parquet(?)", params=[path], writable=True)
        else:
            table.insert_arrow(pyarrow.RecordBatchReader.from_batches(file.schema_arrow, file.iter_batches()))
        seconds, cpu_seconds = time.perf_counter() - began, time.process_time() - cpu_before
        peak_kib = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
        assert table.count() == file.metadata.num_rows
    return {"rows/s": file.metadata.num_rows / seconds, "client's CPU time, s": cpu_seconds,
            "peak memory, MiB": peak_kib / 1024}


def measure(cluster: LocalCluster, method: str, path: str) -> Figures:
    with cluster.connect() as client:
        create_table(client, "loaded", COLUMNS, buckets=4)
        figures: Figures = json.loads(subprocess.check_output(
            [*command_of("cluster.sql_insert"), "--load", cluster.master_addresses, method, path]))
        client.delete_table("loaded")
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=2_000_000, help="N")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=("speed", "memory"))
    parser.add_argument("--load", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.load:
        print(json.dumps(load(*options.load)))
        return
    with tempfile.TemporaryDirectory() as directory, LocalCluster(1) as cluster:
        if options.only != "memory":
            path = parquet_file(directory, options.rows)
            rounds: dict[str, list[Figures]] = {"SQL": [], "insert_arrow()": []}
            for number in range(options.rounds):
                for method in sorted(rounds, reverse=number % 2 == 1):
                    rounds[method].append(measure(cluster, method, path))
            print_rounds(f"{options.rows:,} rows", rounds)
        if options.only != "speed":
            print_rounds("INSERT ... SELECT", {f"{count:,}": [measure(cluster, "SQL", parquet_file(directory, count))]
                                               for count in (10 * options.rows, options.rows)})


if __name__ == "__main__":
    main()
