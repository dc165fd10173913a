"""Selective queries on a table of metrics: a tablet server beside DuckDB's own file, in alternating rounds.

    pip install duckdb pyarrow
    python bench cluster.selective [--rows 20000000] [--rounds 5] [--engines ours real] [--only queries calls]
                                   [--dir DIR]

    queries    six queries through client.sql(), each of which needs few of the rows
    calls      get() and upserts of single flushed rows. They come last, because they change the table.

The key is (host, time), and rows arrive in order of time. Each engine has one tablet server and four tablets, and is
measured once its flushes and compactions have ended. DuckDB's table is sorted by the key. With --dir, the tables are
kept for the next run of the queries. Exits with 1 if a result differs from DuckDB's.

The floor is the same query without any RPC: the client remembers the table, and the rows that each scan returned.
"""
import argparse
import contextlib
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import duckdb

import kudu_storage.client as kudu
from bench.cluster.tpch import Run, wait_until_at_rest
from bench.shared.real_kudu import process_cpu_seconds, programs
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_storage.client.scan_source import TableSource
from kudu_storage.table.sql.connection import Database
from kudu_storage.table.sql.lost_effects import run_alone

HOSTS, TABLETS = 100, 4
FRAME_ROWS = 100_000
OUTLIER_INTERVAL = 2_000_003
REPEATS = 5         # of a query in a round, of which the median counts
CALL_COUNT = 2000
FLUSH_SOON = {"log_force_fsync_all": False, "flush_threshold_secs": 1, "flush_threshold_mb": 32}
DUCKDB = "DuckDB"


def queries(row_count: int) -> dict[str, str]:
    ticks, middle = row_count // HOSTS, row_count // 2
    return {
        "the newest 0.1 % by time": f"SELECT count(*), sum(load) FROM m WHERE time >= {ticks - ticks // 1000}",
        "0.1 % by a column that grows with time":
            f"SELECT count(*), sum(load) FROM m WHERE sequence BETWEEN {middle} AND {middle + row_count // 1000}",
        "outliers": "SELECT count(*), sum(time) FROM m WHERE load > 5000",
        "min and max": "SELECT min(time), max(time), max(load) FROM m",
        "the latest ten rows of one host": "SELECT time, load FROM m WHERE host = 7 ORDER BY time DESC LIMIT 10",
        "a join with two hosts": "SELECT count(*), sum(load) FROM m JOIN (SELECT unnest([3, 4]) AS host) USING (host)",
    }


def rows_query(first: int, end: int) -> str:
    """Return the query that makes these rows of the table, the same ones each time."""
    return (f"SELECT (number % {HOSTS})::INTEGER AS host, number // {HOSTS} AS time, number AS sequence, "
            f"if(number % {OUTLIER_INTERVAL} = 17, 9999, hash(number) % 1000)::BIGINT AS load "
            f"FROM range({first}, {end}) AS numbers(number)")


def on_duckdb(connection: duckdb.DuckDBPyConnection, row_count: int) -> Run:
    connection.execute(f"CREATE TABLE IF NOT EXISTS m AS {rows_query(0, row_count)} ORDER BY host, time; CHECKPOINT")
    return lambda text: connection.sql(text).fetchall()


def without_rpcs(client: kudu.Client) -> Run:
    source, blocks = TableSource(client.table("m")), {}
    scan = source._scan

    def remembered(*arguments: Any) -> Iterator[Any]:
        if (key := repr(arguments[:-1])) not in blocks:     # The last one is the snapshot.
            blocks[key] = list(scan(*arguments))
        yield from blocks[key]

    source._scan = remembered
    database, catalog = Database(), SimpleNamespace(names=lambda: ["m"], open=lambda _: source)
    return lambda text: run_alone(database, catalog, text, None, None, False).fetchall()


class Side:
    """One cluster with the table. A load that was interrupted goes on."""

    def __init__(self, cluster: LocalCluster, client: kudu.Client, row_count: int) -> None:
        self.client, self.pid, self.row_count = client, cluster.tservers[0].pid, row_count
        if not client.table_exists("m"):
            columns = duckdb.sql(rows_query(0, 0)).to_arrow_table()
            client.create_table("m", kudu.schema_builder_from(columns, ["host", "time"]).build(),
                                kudu.Partitioning().add_hash_partitions("host", TABLETS), n_replicas=1)
        self.table = client.table("m")
        [(loaded_count,)] = self.run("SELECT count(*) FROM m")
        for first in range(max(0, loaded_count // FRAME_ROWS - 1) * FRAME_ROWS, row_count, FRAME_ROWS):
            frame = duckdb.sql(rows_query(first, min(row_count, first + FRAME_ROWS))).to_arrow_table()
            self.table.apply_arrow(frame, "insert_ignore", timeout=300)
        wait_until_at_rest(self.pid)

    def run(self, text: str) -> list[Any]:
        return self.client.sql(text).fetchall()

    def calls(self) -> Figures:
        table, session, rng = self.table, self.client.new_session("sync"), random.Random(2)
        keys = [(rng.randrange(HOSTS), rng.randrange(min(100, self.row_count // HOSTS))) for _ in range(CALL_COUNT)]

        def upsert(key: tuple[int, int]) -> None:
            session.apply(table.new_upsert({"host": key[0], "time": key[1], "load": 1}))

        return self._cost("get()", table.get, keys) | self._cost("an upsert", upsert, keys)

    def _cost(self, name: str, call: Callable[[tuple[int, int]], object], keys: list[tuple[int, int]]) -> Figures:
        def clocks() -> dict[str, float]:
            return {f"{name}, us": time.perf_counter(), f"{name}, the client's CPU": time.process_time(),
                    f"{name}, the server's CPU": process_cpu_seconds(self.pid)}

        before = clocks()
        for key in keys:
            call(key)
        return {figure: (now - before[figure]) * 1e6 / len(keys) for figure, now in clocks().items()}


def measure_queries(sides: Mapping[str, Run], texts: Mapping[str, str],
                    round_count: int) -> tuple[dict[str, list[Figures]], list[str]]:
    """Return the milliseconds of each side and round, after one that warms up, and the results that differ."""
    rounds: dict[str, list[Figures]] = {side: [] for side in sides}
    expected, different = {name: sides[DUCKDB](text) for name, text in texts.items()}, set()
    for number in range(round_count + 1):
        for side in reversed(list(sides)) if number % 2 else sides:
            figures = {}
            for name, text in texts.items():
                times = []
                for _ in range(REPEATS):
                    began = time.perf_counter()
                    rows = sides[side](text)
                    times.append(1000 * (time.perf_counter() - began))
                    if rows != expected[name]:
                        different.add(f"{name} ({side})")
                figures[f"{name}, ms"] = statistics.median(times)
            rounds[side].append(figures | {"geometric mean, ms": statistics.geometric_mean(figures.values())})
    return {side: figures[1:] for side, figures in rounds.items()}, sorted(different)


def measure_calls(sides: Mapping[str, Side], round_count: int) -> dict[str, list[Figures]]:
    rounds: dict[str, list[Figures]] = {engine: [] for engine in sides}
    for number in range(round_count + 1):
        for engine in reversed(list(sides)) if number % 2 else sides:
            rounds[engine].append(sides[engine].calls())
    return {engine: figures[1:] for engine, figures in rounds.items()}      # the first warms up


def main() -> int:
    parts = ("queries", "calls")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=20_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--engines", nargs="+", choices=("ours", "real"), default=("ours", "real"))
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--dir", type=Path)
    options = parser.parse_args()
    if options.dir and "calls" in options.only:
        parser.error("--dir needs --only queries, because the calls change the table")
    if "real" in options.engines:
        os.environ["KUDU_BIN_DIR"] = str(programs().home)
    different: list[str] = []
    with contextlib.ExitStack() as running:
        directory = (options.dir or Path(running.enter_context(tempfile.TemporaryDirectory()))) / str(options.rows)
        directory.mkdir(parents=True, exist_ok=True)
        sides = {}
        for engine in options.engines:
            cluster = running.enter_context(LocalCluster(1, engine=engine, folder=directory / engine,
                                                         tserver_flags=FLUSH_SOON, timeout=600))
            sides[engine] = Side(cluster, running.enter_context(cluster.connect()), options.rows)
        if "queries" in options.only:
            runs: dict[str, Run] = {engine: side.run for engine, side in sides.items()}
            if "ours" in sides:
                runs["floor"] = without_rpcs(sides["ours"].client)
            runs[DUCKDB] = on_duckdb(running.enter_context(duckdb.connect(directory / "m.duckdb")), options.rows)
            rounds, different = measure_queries(runs, queries(options.rows), options.rounds)
            for engine in list(runs)[:-1]:
                print_rounds(f"{options.rows:,} rows", {engine: rounds[engine], DUCKDB: rounds[DUCKDB]})
            print(f"results that differ from DuckDB's: {', '.join(different) or 'none'}")
        if "calls" in options.only:
            print_rounds("single rows", measure_calls(sides, options.rounds))
    return bool(different)


if __name__ == "__main__":
    sys.exit(main())
