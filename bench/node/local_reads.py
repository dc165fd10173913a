"""A node's get(consistency="local") against a `Tablet`'s get(), on the same rows."""
import asyncio
import multiprocessing
import random
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow
from support.waiting import wait_until

from bench.cluster.lookups import reads_files
from bench.shared.rounds import spread
from kudu_servers import Node
from kudu_storage import Tablet, schema_of
from kudu_storage.client import Partitioning

SCHEMA = schema_of({"id": "int64 key", "number": "int32", "text": "string"})
STATES = {"in memory": {"flush_threshold_secs": 100_000}, "flushed": {"flush_threshold_secs": 1}}
READS, RPC_READS = 10_000, 1000


def micros(table: Any, keys: list[int], clock: Callable[[], float] = time.process_time) -> float:
    began = clock()
    for key in keys:
        row = table.get(key)
    took_s = clock() - began
    assert row["id"] == keys[-1]
    return took_s / len(keys) * 1e6


async def awaited_micros(node: Node, keys: list[int]) -> float:
    table = await node.async_table("one", consistency="local")
    await table.get(keys[0])
    began = time.process_time()
    for key in keys:
        row = await table.get(key)
    took_s = time.process_time() - began
    assert row is not None and row["id"] == keys[-1]
    return took_s / len(keys) * 1e6


def guest_micros(directory: Path, keys: list[int]) -> float:
    """Runs in another process, while the first one serves the directory and is idle."""
    with Node.open(directory) as node:
        table = node.table("one", consistency="local")
        micros(table, keys[:100])
        return micros(table, keys[:RPC_READS], time.perf_counter)


def compare(title: str, ways: dict[str, Callable[[list[int]], float]], row_count: int, round_count: int) -> None:
    """Print each way's microseconds, and their ratio to the first way's."""
    took: dict[str, list[float]] = {name: [] for name in ways}
    for number in range(round_count + 1):
        keys = random.choices(range(row_count), k=READS)
        for name in reversed(ways) if number % 2 else ways:
            took[name].append(ways[name](keys))
    print(f"{title}, {round_count} rounds".ljust(50), f"{'us':26}", "over the Tablet's")
    tablet_us = next(iter(took.values()))[1:]       # The first round fills the caches.
    for name, (_, *values) in took.items():
        ratios = [ours / theirs for ours, theirs in zip(values, tablet_us, strict=True)]
        print(f"  {name:48} {spread(values):26} {spread(ratios)}", flush=True)


def run(parent: Path | None, row_count: int, round_count: int) -> None:
    ids = range(row_count)
    rows = pyarrow.table({"id": ids, "number": pyarrow.array(ids, pyarrow.int32()),
                          "text": [f"{key:032}" for key in ids]})
    with tempfile.TemporaryDirectory(dir=parent) as top, \
            Tablet.create(Path(top, "tablet"), SCHEMA, maintenance="manual") as tablet, \
            ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as guest:
        tablet.insert_arrow(rows)
        for state, flags in STATES.items():
            directory = Path(top, state)
            with asyncio.Runner() as runner, Node.open(directory, flags=flags) as node:
                one = node.table("one", create=SCHEMA, consistency="local")
                hashed = node.table("hashed", create=SCHEMA, consistency="local",
                                    partitioning=Partitioning().add_hash_partitions(["id"], 4))
                for table in (one, hashed):
                    table.insert_arrow(rows)
                    for token in table.scan_token_builder().build() if state == "flushed" else ():
                        wait_until(partial(reads_files, token), "a flush")
                if state == "flushed":
                    tablet.flush()
                node.ready()
                compare(f"get(), {state}", {
                    "Tablet": partial(micros, tablet),
                    "Node": partial(micros, one),
                    "Node, awaited": lambda keys, node=node: runner.run(awaited_micros(node, keys)),
                    "Node, four hash partitions": partial(micros, hashed),
                    "a process that does not serve": lambda keys, directory=directory:
                        guest.submit(guest_micros, directory, keys).result()}, row_count, round_count)
                runner.run(node.__aexit__())
