"""The client beside Kudu's own C++ client, on one real cluster, in turn.

    python bench cluster.client --rounds 5 --rows 2000000 --threads 1

What is compared, each within a round, and printed as the median of the rounds' ratios with the least and the greatest:

    write   `kudu perf loadgen` with some threads, and upsert_arrow() of equal rows by as many
    read    `kudu perf table_scan`, and a scan into Arrow columns
    row     `kudu perf loadgen --flush_per_n_rows=1`, and one applied and flushed row after the other: time a row
    tasks   CPU time a row: 1,000 upserts of asyncio at once, and a session that flushes every 100 rows
    killed  the wait of a writer whose leader is killed, less the time until another server led
    hangs   the same with a leader that is stopped (SIGSTOP)

Both sides write into tables of their own with the same schema and partitions. Needs the real Kudu (`.ci/fetch-kudu`)
and polars.
"""
import argparse
import asyncio
import random
import re
import signal
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import polars
from support.real_kudu import oracle

import kudu_storage.client as kudu
from bench.shared.rounds import spread
from kudu_storage.client import aio

BUCKETS = 8
TEXT_BYTES = 32


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--threads", type=int, default=1)
    parser.add_argument("--only", choices=("write", "read", "row", "tasks", "killed", "hangs"))
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, \
            oracle.MiniCluster(oracle.require_kudu(), Path(directory), tservers=3) as cluster:
        for name, run in (("write", write), ("read", read), ("row", row)):
            if arguments.only in (None, name):
                show(name, [run(cluster, arguments, number) for number in range(arguments.rounds)])
        if arguments.only in (None, "tasks"):
            costs = [tasks(cluster, number) for number in range(arguments.rounds)]
            print(f"tasks: {spread([c[0] for c in costs])} us a row in batches, {spread([c[1] for c in costs])} us by "
                  f"asyncio; ratio {spread([task / batch for batch, task in costs])}", flush=True)
        for name, number in (("killed", signal.SIGKILL), ("hangs", signal.SIGSTOP)):
            if arguments.only in (None, name):
                gaps = [failover(cluster, number, f"{name}{i}") for i in range(arguments.rounds)]
                print(f"{name}: a new leader after {spread([g[0] for g in gaps])} s, the writer went on "
                      f"{spread([g[1] - g[0] for g in gaps])} s after that")


def show(name: str, rounds: list[tuple[float, float]]) -> None:
    """(Kudu's, ours) of each round, both as speeds."""
    print(f"{name}: Kudu {spread([k for k, _ in rounds])}, this client {spread([o for _, o in rounds])} rows a second; "
          f"ratio {spread([o / k for k, o in rounds])}", flush=True)


def in_turn(number: int, kudus: Callable[[], float], ours: Callable[[], float]) -> tuple[float, float]:
    """Which goes first changes from round to round."""
    if number % 2:
        mine = ours()
        return kudus(), mine
    return kudus(), ours()


def new_table(client: kudu.Client, name: str, *, replicas: int = 1, buckets: int = BUCKETS) -> kudu.Table:
    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("int_val", kudu.int32)
    builder.add_column("string_val", kudu.string)
    parts = kudu.Partitioning().add_hash_partitions("key", buckets) if buckets > 1 else \
        kudu.Partitioning().set_range_partition_columns("key")
    client.create_table(name, builder.build(), parts, n_replicas=replicas)
    return client.table(name)


def frame_of(rows: int, first: int) -> polars.DataFrame:
    keys = polars.int_range(first, first + rows, eager=True)
    return polars.DataFrame({"key": keys, "int_val": (keys % 1000).cast(polars.Int32),
                             "string_val": keys.cast(polars.String).str.zfill(TEXT_BYTES)})


# -- speed -------------------------------------------------------------------------------------------------------------
def write(cluster: oracle.MiniCluster, arguments: Any, number: int) -> tuple[float, float]:
    each = arguments.rows // arguments.threads

    def kudus() -> float:
        output = cluster.loadgen(f"--num_threads={arguments.threads}", f"--num_rows_per_thread={each}",
                               f"--string_len={TEXT_BYTES}", f"--table_num_hash_partitions={BUCKETS}",
                               "--table_num_replicas=1")
        return arguments.rows / (float(re.search(r"time total: ([\d.]+) ms", output)[1]) / 1000)

    def ours() -> float:
        client = kudu.connect(cluster.master_address)
        table = new_table(client, f"write{number}")
        frames = [frame_of(each, i * each) for i in range(arguments.threads)]
        clients = [kudu.connect(cluster.master_address) for _ in frames]
        threads = [threading.Thread(target=one.table(table.name).upsert_arrow, args=(frame,))
                   for one, frame in zip(clients, frames, strict=True)]
        began = time.perf_counter()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        seconds = time.perf_counter() - began
        client.delete_table(table.name)
        return arguments.rows / seconds

    return in_turn(number, kudus, ours)


def read(cluster: oracle.MiniCluster, arguments: Any, number: int) -> tuple[float, float]:
    client = kudu.connect(cluster.master_address)
    table = new_table(client, f"read{number}")
    table.upsert_arrow(frame_of(arguments.rows, 0))

    def kudus() -> float:
        output = cluster.binaries.run("perf", "table_scan", cluster.master_address, table.name,
                                    f"--num_threads={arguments.threads}", check=True)
        count, seconds = re.search(r"Total count (\d+) cost ([\d.]+) seconds", output.stdout + output.stderr).groups()
        assert int(count) == arguments.rows
        return arguments.rows / float(seconds)

    def ours() -> float:
        began = time.perf_counter()
        count = sum(len(block) for block in table.scanner().blocks())
        seconds = time.perf_counter() - began
        assert count == arguments.rows
        return arguments.rows / seconds

    kudus(), ours()                     # both have the blocks in their servers' caches
    found = in_turn(number, kudus, ours)
    client.delete_table(table.name)
    return found


def row(cluster: oracle.MiniCluster, _: Any, number: int, rows: int = 3000) -> tuple[float, float]:
    def kudus() -> float:
        output = cluster.loadgen("--num_threads=1", f"--num_rows_per_thread={rows}", "--flush_per_n_rows=1",
                               f"--string_len={TEXT_BYTES}", "--table_num_replicas=1")
        return rows / (float(re.search(r"time total: ([\d.]+) ms", output)[1]) / 1000)

    def ours() -> float:
        client = kudu.connect(cluster.master_address)
        table, session = new_table(client, f"row{number}"), client.new_session()
        text = "x" * TEXT_BYTES
        began = time.perf_counter()
        for key in range(rows):
            session.apply(table.new_insert((key, 1, text)))
            session.flush()
        seconds = time.perf_counter() - began
        client.delete_table(table.name)
        return rows / seconds

    return in_turn(number, kudus, ours)


def tasks(cluster: oracle.MiniCluster, number: int, rows: int = 20_000) -> tuple[float, float]:
    """Microseconds of CPU time a row: flushed every 100 rows, and 1,000 upserts of asyncio at once."""
    client, text = kudu.connect(cluster.master_address), "x" * TEXT_BYTES
    table = new_table(client, f"tasks{number}")

    def batches() -> float:
        session = client.new_session()
        began = time.process_time()
        for key in range(rows):
            session.apply(table.new_upsert((key, 1, text)))
            if key % 100 == 99:
                session.flush()
        return (time.process_time() - began) / rows * 1e6

    async def at_once() -> float:
        async with aio.connect(cluster.master_address) as other:
            found = await other.table(table.name)
            began = time.process_time()
            for first in range(0, rows, 1000):
                await asyncio.gather(*(found.upsert((key, 1, text)) for key in range(first, first + 1000)))
            return (time.process_time() - began) / rows * 1e6

    batch, task = in_turn(number, batches, lambda: asyncio.run(at_once()))
    client.delete_table(table.name)
    return batch, task


# -- failures ----------------------------------------------------------------------------------------------------------
def failover(cluster: oracle.MiniCluster, how: signal.Signals, name: str) -> tuple[float, float]:
    """Seconds until another server led, and until the writer's next row stood."""
    client, watcher = kudu.connect(cluster.master_address), kudu.connect(cluster.master_address)
    table = new_table(client, name, replicas=3, buckets=1)
    session = client.new_session(timeout_ms=60_000)
    rows, stop = [time.monotonic()], threading.Event()

    def write_on() -> None:
        while not stop.is_set():
            session.apply(table.new_upsert((random.randrange(1 << 60), 1, "x")))
            session.flush()
            rows.append(time.monotonic())

    def leader() -> str | None:
        replicas = watcher.table(name).scan_token_builder().build()[0].tablet().replicas()
        return next((replica.ts().uuid() for replica in replicas if replica.is_leader()), None)

    writer = threading.Thread(target=write_on)
    writer.start()
    first = oracle.wait_for("rows, and a leader", lambda: leader() if len(rows) > 100 else None)
    victim = next(server for server in cluster.tservers if server.uuid == first)
    assert victim.process is not None
    began = time.monotonic()
    victim.process.send_signal(how)
    oracle.wait_for("another leader", lambda: leader() not in (None, first) or None)
    elected = time.monotonic() - began
    oracle.wait_for("the next row", lambda: rows[-1] > began + elected or None)
    went_on = next(at for at in rows if at > began + 0.05) - began
    stop.set()
    writer.join()
    if how is signal.SIGSTOP:
        victim.process.send_signal(signal.SIGCONT)
    else:
        victim.kill()
        victim.start(f"--tserver_master_addrs={cluster.master_address}")
    client.delete_table(name)
    return elected, went_on


if __name__ == "__main__":
    main()
