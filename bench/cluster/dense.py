"""A table that is much larger than its server's memory limit: our tablet server beside Kudu's, in turn.

    python bench cluster.dense [--seconds 90 | --rows 25] [--limit 512] [--rounds 3] [--table random|ordered|lineitem]
                          [--replicas 1] [--cold] [--skip upserts reads restart] [--engines ours real]
    python bench cluster.dense --growth 250 --engines ours --rounds 1

One client inserts batches of 50,000 rows into eight hash partitions for a fixed time, and waits for each batch. Then
come upserts, scans, reads by key, and a restart after SIGKILL, while the server goes on compacting. --cold evicts the
servers' files from the page cache before each of these. --rows inserts so many million rows instead, so that both
servers read the same table. --growth does too, and also reads the table when it has a tenth of them.
Needs numpy and pyarrow, and tpchgen-cli for lineitem.
"""
from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy
import pyarrow
import pyarrow.compute
import pyarrow.parquet

import kudu_storage.client as kudu
from bench.shared.real_kudu import process_cpu_seconds, programs
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster

BATCH_ROWS = 50_000
TEXT_BYTES = 64
TABLETS = 8
UPSERT_BATCHES = 10
KEY_COUNT = 1000
TIMEOUT_S = 600


class Generated:
    """Rows of an INT64 key, an INT64, a DOUBLE and 64 random characters. The keys are random or ascending."""

    key = ("id",)
    projected = "x"

    def __init__(self, *, ordered: bool) -> None:
        self.rng = numpy.random.default_rng(1)
        self.factor = numpy.uint64(1 if ordered else 0x9E3779B97F4A7C15)
        # A batch takes its text from a random place in here, because to generate it would cost as much as to send it.
        self.text = self.rng.integers(48, 122, 8 * BATCH_ROWS * TEXT_BYTES, dtype=numpy.uint8)
        self.offsets = pyarrow.py_buffer(numpy.arange(BATCH_ROWS + 1, dtype=numpy.int32) * TEXT_BYTES)

    def rows(self, first: int, count: int = BATCH_ROWS) -> pyarrow.Table:
        text = pyarrow.py_buffer(self.text[self.rng.integers(0, len(self.text) - BATCH_ROWS * TEXT_BYTES):])
        return pyarrow.table({
            "id": (numpy.arange(first, first + count, dtype=numpy.uint64) * self.factor).view(numpy.int64),
            "n": self.rng.integers(0, 1000, count), "x": self.rng.random(count),
            "s": pyarrow.StringArray.from_buffers(count, self.offsets, text)})

    def rare(self, table: kudu.Table) -> Any:
        return table["n"] == 7


class LineItems:
    """TPC-H's lineitem at scale 1, again and again with higher order keys."""

    key = ("l_orderkey", "l_linenumber")
    projected = "l_extendedprice"

    def __init__(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            subprocess.run(["tpchgen-cli", "parquet", "-s", "1", "--tables=lineitem"],
                           cwd=directory, check=True, capture_output=True)
            items = pyarrow.parquet.read_table(f"{directory}/lineitem.parquet")
        self.items = items.select(list(dict.fromkeys([*self.key, *items.column_names])))
        self.period = len(items) // BATCH_ROWS * BATCH_ROWS

    def rows(self, first: int, count: int = BATCH_ROWS) -> pyarrow.Table:
        repeat, start = divmod(first, self.period)
        rows = self.items.slice(start, count)
        return rows.set_column(0, rows.field(0), pyarrow.compute.add(rows[0], repeat * 6_000_000))

    def rare(self, table: kudu.Table) -> Any:
        return table["l_suppkey"] <= 10


class Run:
    """One new cluster and its table."""

    def __init__(self, cluster: LocalCluster, client: kudu.Client, source: Generated | LineItems,
                 options: argparse.Namespace) -> None:
        self.cluster, self.source, self.options = cluster, source, options
        self.rng, self.row_count, self.peak_mib = numpy.random.default_rng(2), 0, 0.0
        client.create_table("dense", kudu.schema_builder_from(source.rows(0, 2), list(source.key)).build(),
                            kudu.Partitioning().add_hash_partitions(source.key[0], TABLETS), options.replicas)
        self.table = client.table("dense")

    def insert(self, goes_on: Callable[[float], bool]) -> Figures:
        """Insert while `goes_on(seconds since the start)`."""
        began, cpu, ends = time.monotonic(), self._cpu(), [0.0]
        while goes_on(ends[-1]):
            self.table.insert_arrow(self.source.rows(self.row_count), timeout=TIMEOUT_S)
            self.row_count += BATCH_ROWS
            ends.append(time.monotonic() - began)
        rows, (fifths, _) = (len(ends) - 1) * BATCH_ROWS, numpy.histogram(ends[1:], 5, (0, ends[-1]))
        return {"million rows in the table": self.row_count / 1e6,
                "inserts, thousand rows a second": rows / ends[-1] / 1e3,
                "... in the first fifth of the time": fifths[0] * BATCH_ROWS * 5 / ends[-1] / 1e3,
                "... in the last fifth": fifths[-1] * BATCH_ROWS * 5 / ends[-1] / 1e3,
                "... slowest batch, s": float(max(numpy.diff(ends))),
                "... servers' CPU for a row, us": (self._cpu() - cpu) / rows * 1e6}

    def upsert(self) -> Figures:
        def work() -> None:
            for batch in self.rng.integers(0, self.row_count // BATCH_ROWS, UPSERT_BATCHES):
                self.table.upsert_arrow(self.source.rows(int(batch) * BATCH_ROWS), timeout=TIMEOUT_S)

        return {"upserts, thousand rows a second": UPSERT_BATCHES * BATCH_ROWS / self._time(work) / 1e3}

    def read(self) -> Figures:
        def scan(scanner: kudu.Scanner, least: float, most: float) -> float:
            def work() -> None:
                count = sum(map(len, pyarrow.RecordBatchReader.from_stream(scanner.set_timeout_ms(TIMEOUT_S * 1000))))
                assert least * self.row_count <= count <= most * self.row_count, count

            return self.row_count / self._time(work) / 1e6

        def by_key() -> None:
            for key in keys:
                scanner = table.scanner().add_predicates([table[name] == value for name, value in key.items()])
                assert len(scanner.read_all_tuples()) == 1

        table, source = self.table, self.source
        keys = [source.rows(int(number), 1).select(source.key).to_pylist()[0]
                for number in self.rng.integers(0, self.row_count, KEY_COUNT)]
        rare = table.scanner().add_predicate(source.rare(table)).set_projected_column_names([source.projected])
        return {"full scan, million rows a second": scan(table.scanner(), 1, 1),
                "ordered scan": scan(table.scanner().set_fault_tolerant(), 1, 1),
                "scan with a predicate that 0.1 % pass": scan(rare, 0.0005, 0.002),
                "rows by key, one at a time, a second": KEY_COUNT / self._time(by_key)}

    def restart(self) -> Figures:
        def work() -> None:
            self.cluster.restart(*self.cluster.tservers)
            scanner = self.table.scanner().set_read_mode("snapshot").set_timeout_ms(TIMEOUT_S * 1000)
            assert scanner.count() == self.row_count

        self.usage()
        self.cluster.kill(*self.cluster.tservers)
        return {"restart after SIGKILL and a count, s": self._time(work)}

    def usage(self) -> Figures:
        """The largest figures of any tablet server. The peak includes the servers that were killed."""
        servers = self.cluster.tservers
        for server in servers:
            status = dict(line.split(":", 1) for line in Path(f"/proc/{server.pid}/status").read_text().splitlines())
            self.peak_mib = max(self.peak_mib, int(status["VmHWM"].split()[0]) / 1024)
        return {"peak resident memory over the limit": self.peak_mib / self.options.limit,
                "open files": max(len(os.listdir(f"/proc/{server.pid}/fd")) for server in servers)}

    def _cpu(self) -> float:
        return sum(process_cpu_seconds(server.pid) for server in self.cluster.tservers)

    def _time(self, work: Callable[[], None]) -> float:
        if self.options.cold:
            for server in self.cluster.tservers:
                evict(server.folder)
        began = time.perf_counter()
        work()
        return time.perf_counter() - began


def evict(directory: Path) -> None:
    """Drop the files below `directory` from the page cache."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(Path(parent, name), "rb") as file:
                os.fdatasync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure(engine: str, source: Generated | LineItems, options: argparse.Namespace) -> Figures:
    flags = {"memory_limit_hard_bytes": options.limit << 20, "block_cache_capacity_mb": options.limit // 8}
    os.sync()
    with LocalCluster(options.replicas, engine=engine, tserver_flags=flags, timeout=TIMEOUT_S) as cluster, \
            cluster.connect() as client:
        run, figures = Run(cluster, client, source, options), {}
        if options.growth:
            early = run.insert(lambda _: run.row_count < options.growth * 1e5) | run.read() | run.usage()
            figures = {f"a tenth: {name}": value for name, value in early.items()}
        millions = options.growth or options.rows
        figures |= run.insert(lambda s: run.row_count < millions * 1e6 if millions else s < options.seconds)
        for name, step in ("upserts", run.upsert), ("reads", run.read), ("restart", run.restart):
            if name not in options.skip:
                figures |= step()
        return figures | run.usage()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--seconds", type=float, default=90)
    size.add_argument("--rows", type=float, metavar="MILLION_ROWS")
    size.add_argument("--growth", type=float, metavar="MILLION_ROWS")
    parser.add_argument("--limit", type=int, default=512, metavar="MIB")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--table", choices=["random", "ordered", "lineitem"], default="random")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--cold", action="store_true")
    parser.add_argument("--skip", nargs="+", choices=["upserts", "reads", "restart"], default=[])
    parser.add_argument("--engines", nargs="+", choices=["ours", "real"], default=["ours", "real"])
    options = parser.parse_args()
    if "real" in options.engines:
        os.environ["KUDU_BIN_DIR"] = str(programs().home)
    source = LineItems() if options.table == "lineitem" else Generated(ordered=options.table == "ordered")
    rounds: dict[str, list[Figures]] = {engine: [] for engine in options.engines}
    for number in range(options.rounds):
        for engine in options.engines[::-1 if number % 2 else 1]:
            rounds[engine].append(measure(engine, source, options))
    print_rounds(f"{options.table}, {options.limit} MiB", rounds)


if __name__ == "__main__":
    main()
