"""A change stream on our servers: its latency, its time in a large and a small table, and its cost when idle.

    python bench cluster.changes [--rows 20000000] [--writes 500] [--idle 20] [--rounds 9] [--only latency|size|idle]

Latency runs from a write's acknowledgement to the event with its row, in another client. The cost of an idle stream is
the CPU time with it minus the CPU time without it.
"""
import argparse
import random
import statistics
import threading
import time

import pyarrow
import pyarrow.compute

import kudu_storage.client as kudu
from bench.shared.real_kudu import process_cpu_seconds
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.changes import Checkpoint, Upserted

COLUMNS = {"id": "int64 key", "count": "int64", "price": "double", "name": "string"}
CHANGED_ROWS = 1000
LOAD_ROWS = 500_000


def frame(keys: pyarrow.Array) -> pyarrow.Table:
    numbers = pyarrow.compute.random(len(keys))
    counts = pyarrow.compute.multiply(numbers, 1e6).cast("int64", safe=False)
    names = pyarrow.compute.bit_wise_and(counts, 1023).cast("string")
    return pyarrow.table({"id": keys, "count": counts, "price": numbers, "name": names})


def latency(cluster: LocalCluster, table: kudu.Table, write_count: int) -> Figures:
    acknowledged: dict[int, float] = {}
    received: dict[int, float] = {}

    def write() -> None:
        session = table.client.new_session()
        for key in range(write_count):
            time.sleep(random.expovariate(1 / 0.04))
            session.apply(table.new_upsert({"id": key, "count": 1}))
            session.flush()
            acknowledged[key] = time.perf_counter()

    with cluster.connect().table(table.name).changes() as stream:
        next(event for event in stream if isinstance(event, Checkpoint))
        writer = threading.Thread(target=write)
        writer.start()
        while len(received) < write_count:
            if isinstance(event := next(stream), Upserted):
                received.update(dict.fromkeys((row[0] for row in event.rows.tuples()), time.perf_counter()))
        writer.join()
    cuts = statistics.quantiles([(received[key] - at) * 1000 for key, at in acknowledged.items()], n=100)
    return {"p50, ms": cuts[49], "p99, ms": cuts[98]}


def idle_cost(cluster: LocalCluster, table: kudu.Table, seconds: float) -> Figures:
    def used() -> list[float]:
        return [time.process_time(), *(process_cpu_seconds(server.pid) for server in cluster.servers)]

    def shares() -> list[float]:
        before = used()
        time.sleep(seconds)
        return [100 * (after - first) / seconds for first, after in zip(before, used(), strict=True)]

    without = shares()
    with table.changes() as stream:
        next(event for event in stream if isinstance(event, Checkpoint))
        consumer = threading.Thread(target=list, args=(stream,))
        consumer.start()
        client, master, *tservers = (with_it - base for with_it, base in zip(shares(), without, strict=True))
    consumer.join()
    return {"client, % of a core": client, "master, % of a core": master,
            "busiest tablet server, % of a core": max(tservers), "all tablet servers, % of a core": sum(tservers)}


class Followed:
    """A loaded table, and the checkpoint of its consumer."""

    def __init__(self, client: kudu.Client, row_count: int) -> None:
        self.table = create_table(client, f"rows{row_count}", COLUMNS, buckets=4)
        self.row_count = row_count
        for first in range(0, row_count, LOAD_ROWS):
            self.table.insert_arrow(frame(pyarrow.array(range(first, min(first + LOAD_ROWS, row_count)))), timeout=120)
        for event in self.table.changes(follow=False):
            self.checkpoint = event

    def round(self) -> Figures:
        first = random.randrange(self.row_count - CHANGED_ROWS)
        changes = {"updates of scattered rows, ms": random.sample(range(self.row_count), CHANGED_ROWS),
                   "updates of adjacent rows, ms": range(first, first + CHANGED_ROWS),
                   "inserts, ms": range(self.row_count, self.row_count + CHANGED_ROWS)}
        self.row_count += CHANGED_ROWS
        figures = {}
        for name, keys in changes.items():
            self.table.upsert_arrow(frame(pyarrow.array(keys)))
            began = time.perf_counter()
            *events, self.checkpoint = self.table.changes(self.checkpoint, follow=False)
            figures[name] = (time.perf_counter() - began) * 1000
            assert sum(len(event.rows) for event in events if isinstance(event, Upserted)) == CHANGED_ROWS
        return figures


def compare_sizes(row_count: int, round_count: int) -> None:
    with LocalCluster(1, tserver_flags={"flush_threshold_mb": 16}) as cluster:
        client = cluster.connect()
        tables = {f"{count:,} rows": Followed(client, count) for count in (row_count, row_count // 10)}
        rounds: dict[str, list[Figures]] = {name: [] for name in tables}
        for _ in range(round_count):
            for name, table in tables.items():
                rounds[name].append(table.round())
        print_rounds(f"{CHANGED_ROWS:,} changed rows", rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=20_000_000, help="of the large table")
    parser.add_argument("--writes", type=int, default=500, help="for each latency figure")
    parser.add_argument("--idle", type=float, default=20, help="seconds with and without the idle stream")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--only", choices=("latency", "size", "idle"))
    options = parser.parse_args()
    if options.only in (None, "size"):
        compare_sizes(options.rows, options.rounds)
    if options.only == "size":
        return
    with LocalCluster(3, master_flags={"max_create_tablets_per_ts": 100}) as cluster:
        client = cluster.connect()
        for tablet_count in (6, 100):
            table = create_table(client, f"tablets{tablet_count}", COLUMNS, buckets=tablet_count)
            if options.only != "idle":
                print_rounds(f"Latency, {tablet_count} tablets", {"ours": [latency(cluster, table, options.writes)]})
        if options.only != "latency":
            print_rounds("An idle stream, 100 tablets", {"ours": [idle_cost(cluster, table, options.idle)]})


if __name__ == "__main__":
    main()
