"""TPC-H through DuckDB: on a tablet server and on its directory, beside the same queries on Parquet files.

    pip install duckdb pyarrow tpchgen-cli
    python bench cluster.tpch [--scale 1] [--rounds 3] [--dir DIR]

With --dir, the Parquet files and the loaded cluster are kept for the next run. Exits with 1 if a result differs.
"""
import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.parquet

import kudu_storage.client as kudu
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_storage.directories import Directories

KEYS = {"lineitem": ["l_orderkey", "l_linenumber"], "orders": ["o_orderkey"], "partsupp": ["ps_partkey", "ps_suppkey"],
        "part": ["p_partkey"], "customer": ["c_custkey"], "supplier": ["s_suppkey"], "nation": ["n_nationkey"],
        "region": ["r_regionkey"]}
SMALL = ("supplier", "nation", "region")
SHORT = {"one order": "SELECT * FROM lineitem WHERE l_orderkey = 20001",
         "count(*)": "SELECT count(*) FROM lineitem"}
FLUSH_SOON = {"log_force_fsync_all": False, "flush_threshold_secs": 1, "flush_threshold_mb": 64}
Run = Callable[[str], list[Any]]


def queries() -> dict[str, str]:
    texts = Path(__file__).with_name("tpch.sql").read_text().split(";")[:-1]
    return {f"query {number}": text for number, text in enumerate(texts, 1)} | SHORT


def on_parquet(files: Path) -> Run:
    connection = duckdb.connect()
    for name, key in KEYS.items():      # with the key first, as in the table
        connection.execute(f"CREATE VIEW {name} AS SELECT {', '.join(key)}, * EXCLUDE ({', '.join(key)}) "
                           f"FROM '{files / name}.parquet'")
    return lambda text: connection.sql(text).fetchall()


def load(client: kudu.Client, files: Path) -> None:
    for name, key in KEYS.items():
        file = pyarrow.parquet.ParquetFile(files / f"{name}.parquet")
        schema = pyarrow.schema(map(file.schema_arrow.field, dict.fromkeys([*key, *file.schema_arrow.names])))
        partitioning = kudu.Partitioning().set_range_partition_columns([])
        if name not in SMALL:
            partitioning.add_hash_partitions(key[0], 4)
        client.create_table(name, kudu.schema_builder_from(schema.empty_table(), key).build(), partitioning, 1)
        client.table(name).insert_arrow(pyarrow.RecordBatchReader.from_batches(file.schema_arrow, file.iter_batches()),
                                        timeout=300)


def wait_until_at_rest(pid: int) -> None:
    """Wait until the server has flushed and compacted, which is when it uses next to no CPU for three seconds."""
    def ticks() -> int:
        return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))

    before = -100
    while (now := ticks()) - before > 15:
        before = now
        time.sleep(3)


def measure(sides: Mapping[str, Run], round_count: int) -> tuple[dict[str, list[Figures]], list[str]]:
    """Return the milliseconds of each side and round, after one that warms up, and the results that differ."""
    rounds: dict[str, list[Figures]] = {side: [{} for _ in range(round_count + 1)] for side in sides}
    different = set()
    for number in range(round_count + 1):
        for name, text in queries().items():
            results = {}
            for side, run in sides.items():
                began = time.perf_counter()
                rows = run(text)
                rounds[side][number][f"{name}, ms"] = 1000 * (time.perf_counter() - began)
                results[side] = sorted(rows)        # rows that tie may come in any order
            different |= {f"{name} {side}" for side, rows in results.items() if rows != results["Parquet"]}
    for figures in (figures for side in rounds.values() for figures in side):
        figures["geometric mean of the 22, ms"] = statistics.geometric_mean(list(figures.values())[:22])
    return {side: figures[1:] for side, figures in rounds.items()}, sorted(different)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", default="1")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", type=Path)
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        directory = options.dir or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        files = directory / "parquet"
        if not files.exists():
            subprocess.run(["tpchgen-cli", "parquet", "-s", options.scale, "--output-dir", files], check=True)
        cluster = stack.enter_context(LocalCluster(1, folder=directory / "cluster", tserver_flags=FLUSH_SOON,
                                                   timeout=600))
        client = stack.enter_context(cluster.connect())
        if not client.list_tables():
            load(client, files)
        wait_until_at_rest(cluster.tservers[0].pid)
        directories = stack.enter_context(Directories(directory / "cluster"))
        rounds, different = measure({"Parquet": on_parquet(files), "server": lambda text: client.sql(text).fetchall(),
                                     "directory": lambda text: directories.sql(text).fetchall()}, options.rounds)
    for side in ("server", "directory"):
        print_rounds(f"TPC-H at scale {options.scale}", {side: rounds[side], "Parquet": rounds["Parquet"]})
    print(f"results that differ from those on Parquet: {', '.join(different) or 'none'}")
    return bool(different)


if __name__ == "__main__":
    sys.exit(main())
