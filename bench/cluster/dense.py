"""A table that is much larger than its server's memory limit: our tablet server beside Kudu's, in turn.

    python bench cluster.dense [--rows 25] [--upserts 0.5] [--limit 512] [--rounds 3] [--table random|ordered|lineitem]
                          [--replicas 1] [--cold] [--skip reads restart] [--engines ours real]
    python bench cluster.dense --growth --rows 250 --engines ours --rounds 1

One client inserts the same rows into eight hash partitions of each server, in batches of 50,000, and waits
for each batch. Then come upserts of existing rows, scans, reads by key, and a restart after SIGKILL, with no pause
between them, so that they meet the deltas and the compactions that the writes have left. --cold evicts the servers'
files from the page cache before each of these. --growth also measures the table when it has a tenth of its rows.
Needs numpy and pyarrow, and tpchgen-cli for lineitem.
"""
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

    def grow_to(self, millions: float) -> Figures:
        """Insert until the table has so many rows, change some, and read it."""
        figures = self.insert(millions * 1e6) | self.upsert()
        return figures if "reads" in self.options.skip else figures | self.read()

    def insert(self, row_count: float) -> Figures:
        began, cpu, ends = time.monotonic(), self._cpu(), [0.0]
        while self.row_count < row_count:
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
            for batch in self.rng.integers(0, self.row_count // BATCH_ROWS, batches):
                self.table.upsert_arrow(self.source.rows(int(batch) * BATCH_ROWS), timeout=TIMEOUT_S)

        batches = round(self.options.upserts * 1e6 / BATCH_ROWS)
        return self._rate("upserts, thousand rows a second", work, batches * BATCH_ROWS, 1e3) if batches else {}

    def read(self) -> Figures:
        def scan(name: str, scanner: kudu.Scanner, least: float, most: float) -> Figures:
            def work() -> None:
                count = sum(map(len, pyarrow.RecordBatchReader.from_stream(scanner.set_timeout_ms(TIMEOUT_S * 1000))))
                assert least * self.row_count <= count <= most * self.row_count, count

            return self._rate(name, work, self.row_count, 1e6)

        def by_key() -> None:
            for key in keys:
                scanner = table.scanner().add_predicates([table[name] == value for name, value in key.items()])
                assert len(scanner.read_all_tuples()) == 1

        table, source = self.table, self.source
        keys = [source.rows(int(number), 1).select(source.key).to_pylist()[0]
                for number in self.rng.integers(0, self.row_count, KEY_COUNT)]
        rare = table.scanner().add_predicate(source.rare(table)).set_projected_column_names([source.projected])
        return (scan("full scan, million rows a second", table.scanner(), 1, 1)
                | scan("ordered scan, million rows a second", table.scanner().set_fault_tolerant(), 1, 1)
                | scan("filter that 0.1 % pass, million rows a second", rare, 0.0005, 0.002)
                | self._rate("reads by key, one at a time, a second", by_key, KEY_COUNT, 1))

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

    def _rate(self, name: str, work: Callable[[], None], row_count: int, unit: float) -> Figures:
        """The rate in units of so many rows, and the CPU time, which includes the maintenance that ran meanwhile."""
        cpu, client_cpu = self._cpu(), time.process_time()
        rate, short_name = row_count / self._time(work) / unit, name.partition(",")[0]
        return {name: rate, f"... {short_name}: servers' CPU, s": self._cpu() - cpu,
                f"... {short_name}: client's CPU, s": time.process_time() - client_cpu}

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
            early = run.grow_to(options.rows / 10) | run.usage()
            figures = {f"a tenth: {name}": value for name, value in early.items()}
        figures |= run.grow_to(options.rows)
        if "restart" not in options.skip:
            figures |= run.restart()
        return figures | run.usage()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=float, default=25, metavar="MILLIONS")
    parser.add_argument("--upserts", type=float, default=0.5, metavar="MILLIONS")
    parser.add_argument("--growth", action="store_true")
    parser.add_argument("--limit", type=int, default=512, metavar="MIB")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--table", choices=["random", "ordered", "lineitem"], default="random")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--cold", action="store_true")
    parser.add_argument("--skip", nargs="+", choices=["reads", "restart"], default=[])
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
