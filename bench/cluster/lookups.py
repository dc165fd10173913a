"""Lookups by key, short scans and single upserts: our tablet server beside Kudu's, through this package's client.

    python bench cluster.lookups [--rows 1000000] [--rounds 5] [--only lookups upserts ...] [--engines ours real]

    lookups    get_many() of 1,000 random keys, against 1,000 get() and against 1,000 scans by key
    ranges     scans of 1 to 100 rows from a random key on, with the table and the requests of YCSB's workload E
    upserts    1,000 upserts of random rows, one at a time
    uncached   get() of random keys, and the same ranges, from a server whose block cache is too small to help

Each side has one tablet server and tables of four tablets. The first three are measured with the rows in MemRowSets,
and again after they were flushed; from then on, the servers flush every second. The sides take turns. The same keys are
used beforehand, so their blocks are cached. Needs pyarrow.
"""
import argparse
import contextlib
import os
import random
import time
from collections.abc import Callable
from functools import partial

import pyarrow

import kudu_storage.client as kudu
from bench.shared.real_kudu import oracle, process_cpu_seconds, programs
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table

KEY_COUNT = 1000
TABLETS = 4
YCSB_FIELDS, YCSB_FIELD_BYTES, YCSB_BLOCK_BYTES = 10, 100, 4096
FLUSH_AT_ONCE = ["--flush_threshold_mb=0", "--flush_threshold_secs=1", "--maintenance_manager_polling_interval_ms=50"]
NEVER_FLUSH = ["--flush_threshold_mb=100000", "--flush_threshold_secs=100000"]


def ycsb_key(number: int) -> str:
    return f"user{number * 0x9E3779B97F4A7C15 % 2**63}"


class Side:
    """One cluster with both tables."""

    def __init__(self, cluster: LocalCluster, client: kudu.Client, row_count: int) -> None:
        self.cluster, self.client, self.row_count = cluster, client, row_count
        self.numbers = create_table(client, "numbers", {"id": "int64 key", "count": "int32", "text": "string"},
                                    buckets=TABLETS)
        ids = range(row_count)
        self.numbers.insert_arrow(pyarrow.table({"id": ids, "count": ids, "text": [f"{i:032}" for i in ids]}))
        builder, names = kudu.schema_builder(), ["key", *(f"field{i}" for i in range(YCSB_FIELDS))]
        for name in names:
            builder.add_column(name, kudu.string, nullable=False).block_size(YCSB_BLOCK_BYTES)
        self.users = create_table(client, "users", builder.set_primary_keys(["key"]).build(), buckets=TABLETS)
        ids, rng = range(row_count // 10), random.Random(1)
        fields = [[rng.randbytes(YCSB_FIELD_BYTES // 2).hex() for _ in ids] for _ in range(YCSB_FIELDS)]
        self.users.insert_arrow(pyarrow.table([list(map(ycsb_key, ids)), *fields], names=names))

    def flush(self, *flags: str) -> None:
        """Restart the server so that it flushes at once, and wait until each tablet is read from files."""
        self.cluster.restart(*self.cluster.tservers, flags=[*FLUSH_AT_ONCE, *flags])
        for table in (self.numbers, self.users):
            for token in table.scan_token_builder().build():
                oracle.wait_for("a flush", partial(reads_files, token), 300)

    def cost(self, work: Callable[[], object], count: int = 1) -> tuple[float, float, float]:
        """Microseconds for each of `count` operations: elapsed, and the CPU time of the client and of the server."""
        def clocks() -> tuple[float, float, float]:
            return time.perf_counter(), time.process_time(), process_cpu_seconds(self.cluster.tservers[0].pid)

        before = clocks()
        work()
        return tuple((after - began) * 1e6 / count for began, after in zip(before, clocks(), strict=True))

    def lookups(self, _: int) -> Figures:
        table, keys = self.numbers, random.Random(2).sample(range(self.row_count), KEY_COUNT)
        assert [row[0] for row in table.get_many(keys)] == keys
        many = self.cost(lambda: [table.get_many(keys) for _ in range(10)], 10 * KEY_COUNT)
        single = self.cost(lambda: [table.get(key) for key in keys], KEY_COUNT)
        scans = self.cost(lambda: [table.scan(table["id"] == key).read_all_tuples() for key in keys], KEY_COUNT)
        return {"get_many(): us a key": many[0], "... the server's CPU": many[2],
                "get(): us a key": single[0], "... the client's CPU for one": single[1],
                "... the server's CPU for one": single[2],
                "a scan by key: us": scans[0], "get_many() over scans: times as fast": scans[0] / many[0],
                "... by the CPU time of client and server": sum(scans[1:]) / sum(many[1:])}

    def ranges(self, _: int) -> Figures:
        table, rng = self.users, random.Random(3)
        scans = [table.scan(table["key"] >= ycsb_key(rng.randrange(self.row_count // 10)), limit=rng.randint(2, 100))
                 for _ in range(KEY_COUNT)]
        took = self.cost(lambda: [scan.to_arrow() for scan in scans], KEY_COUNT)
        return {"a short scan: us": took[0], "... the server's CPU": took[2]}

    def upserts(self, number: int) -> Figures:
        table, session = self.numbers, self.client.new_session("sync")
        keys = random.Random(4).sample(range(self.row_count), KEY_COUNT)
        took = self.cost(lambda: [session.apply(table.new_upsert({"id": key, "count": number})) for key in keys],
                         KEY_COUNT)
        return {"an upsert: us": took[0], "... the client's CPU": took[1], "... the server's CPU": took[2]}

    def uncached(self, number: int) -> Figures:
        keys = random.Random(number).sample(range(self.row_count), KEY_COUNT // 2)
        took = self.cost(lambda: [self.numbers.get(key) for key in keys], len(keys))
        return {"get(): us": took[0], "... the server's CPU for one": took[2], **self.ranges(number)}


def reads_files(token: kudu.ScanToken) -> bool:
    scanner = token.into_kudu_scanner()
    scanner.to_arrow()
    metrics = scanner.get_resource_metrics()
    return bool(metrics["cfile_cache_hit_bytes"] + metrics["cfile_cache_miss_bytes"])


def measure(title: str, method: str, sides: dict[str, Side], round_count: int) -> None:
    rounds: dict[str, list[Figures]] = {engine: [] for engine in sides}
    for number in range(round_count + 1):
        for engine in reversed(sides) if number % 2 else sides:
            rounds[engine].append(getattr(sides[engine], method)(number))
    print_rounds(title, {engine: figures[1:] for engine, figures in rounds.items()})    # the first warms up


def main() -> None:
    parts = ("lookups", "ranges", "upserts", "uncached")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000, help="for lookups; the ranges' table has a tenth")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--engines", nargs="+", choices=("ours", "real"), default=("ours", "real"))
    options = parser.parse_args()
    if "real" in options.engines:
        os.environ["KUDU_BIN_DIR"] = str(programs().home)
    with contextlib.ExitStack() as running:
        sides = {}
        for engine in options.engines:
            cluster = running.enter_context(LocalCluster(1, engine=engine, tserver_flags=NEVER_FLUSH))
            sides[engine] = Side(cluster, running.enter_context(cluster.connect()), options.rows)
        for where in ("in memory", "flushed"):
            for part in parts[:3]:
                if part in options.only:
                    measure(f"{part}, {where}", part, sides, options.rounds)
            for side in sides.values():
                side.flush(*([] if where == "in memory" else ["--block_cache_capacity_mb=1"]))
        if "uncached" in options.only:
            measure("uncached", "uncached", sides, options.rounds)


if __name__ == "__main__":
    main()
