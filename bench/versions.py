"""The log, a tablet, a replay and a group in several built checkouts, side by side.

    python bench versions OLD_CHECKOUT NEW_CHECKOUT... [--rounds 15] [--dir DIR] [--only log,writes,rows,group]

Each checkout has a process, and the processes take turns. Nothing is synced, and no maintenance runs by itself. Prints
CPU time of all threads, and its ratio to the first checkout's in the same round. Uses only what 0.7.0 has.
Needs pyarrow.
"""
import argparse
import asyncio
import contextlib
import functools
import json
import logging
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench import command_of
from bench.shared.rounds import Figures, print_rounds

ROW_COUNT = 200_000
# How rows are given, rows a write, writes a turn.
WRITES = (("a session", 1, 2000), ("a session", 100, 200), ("Arrow", 100, 400), ("Arrow", 10_000, 20))


@contextlib.contextmanager
def timed(figures: Figures, name: str, count: int) -> Iterator[None]:
    began = time.process_time()
    yield
    figures[f"{name}, ns"] = (time.process_time() - began) / count * 1e9


def create_tablet(directory: Path) -> Any:
    import kudu_storage.client as kudu
    from kudu_storage import Tablet

    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("number", kudu.int64, nullable=False)
    builder.add_column("text", kudu.string)
    builder.add_column("flag", kudu.bool)
    builder.add_column("real", kudu.double)
    return Tablet.create(directory, builder.build(), durability="os", maintenance="manual")


def row_of(key: int) -> dict[str, object]:
    return {"key": key, "number": key * 7919 % 1000, "text": f"row {key}", "flag": key % 3 == 0,
            "real": key / 7 if key % 5 else None}


@functools.cache
def shuffled_rows(seed: int) -> Any:
    import pyarrow

    return pyarrow.Table.from_pylist([row_of(key) for key in random.Random(seed).sample(range(ROW_COUNT), ROW_COUNT)])


def log_turn(directory: Path) -> Figures:
    from kudu_storage import Log

    figures: Figures = {}
    payloads = [random.Random(seed).randbytes(128) for seed in range(128)]
    with Log.open(directory / "log", create=True, durability="os", cache_size=0) as log:
        with timed(figures, "append of 128 bytes, waited for", 20_000):
            for _ in range(20_000):
                log.append(payloads[0]).wait()
        with timed(figures, "append in batches of 128, an entry", 2000 * 128):
            for _ in range(2000):
                log.append_many(payloads).wait()
        count = 20_000 + 2000 * 128
        with timed(figures, "read, an entry", count):
            assert sum(1 for _ in log.read(from_index=1)) == count
        indexes = random.Random(1).sample(range(1, 20_000), 10_000)
        with timed(figures, "get", len(indexes)):
            for index in indexes:
                log.get(index)
    return figures


def writes_turn(directory: Path) -> Figures:
    import pyarrow

    figures: Figures = {}
    for way, rows, writes in WRITES:
        batches = [list(map(row_of, range(first, first + rows))) for first in range(0, rows * (writes + 1), rows)]
        with create_tablet(directory / f"{way} {rows}") as tablet:
            if way == "Arrow":
                write, batches = tablet.insert_arrow, [pyarrow.Table.from_pylist(batch) for batch in batches]
            else:
                write = functools.partial(write_by_session, tablet, tablet.new_session())
            write(batches.pop(0))           # the first one begins a term
            with timed(figures, f"write of {rows:,} by {way}", writes):
                for batch in batches:
                    write(batch)
    return figures


def write_by_session(tablet: Any, session: Any, batch: list[dict[str, object]]) -> None:
    for row in batch:
        session.apply(tablet.new_insert(row))
    session.flush()


def rows_turn(directory: Path) -> Figures:
    """The life of a table's rows. Figures are for one row."""
    from kudu_storage import Tablet
    from kudu_storage.replay import replay

    figures: Figures = {}
    first, second = shuffled_rows(1), shuffled_rows(2)
    step = functools.partial(timed, figures, count=ROW_COUNT)

    def scans(name: str, times: int, *predicates: Any) -> None:
        with timed(figures, name, ROW_COUNT * times):
            for _ in range(times):
                tablet.scanner().add_predicates(predicates).to_arrow()

    with create_tablet(directory / "t") as tablet, step("insert in random order"):
        tablet.insert_arrow(first)
    with step("replay"):
        replay(directory / "t")
    with step("opening"):
        tablet = Tablet.open(directory / "t", durability="os", maintenance="manual")
    with tablet:
        scans("scan in memory", 2)
        with step("flush"):
            tablet.flush()
        scans("scan of files", 10)
        scans("scan of files for 1 %", 10, tablet["number"] < 10)
        with timed(figures, "read by key", 20_000):
            for key in range(0, ROW_COUNT, ROW_COUNT // 20_000):
                tablet.get(key)
        with step("upsert of flushed rows"):
            tablet.upsert_arrow(second)
        tablet.flush()
        scans("scan of changed rows", 2)
        with step("compaction"):
            tablet.compact()
    return figures


def group_turn(directory: Path) -> Figures:
    return asyncio.run(_group_turn(directory))


async def _group_turn(directory: Path) -> Figures:
    """Three replicas in this process, over the loopback."""
    from consensus import RaftReplica, StateMachine

    class Nothing(StateMachine):
        def apply(self, op: Any) -> None:
            pass

    async def propose(count: int) -> None:
        for _ in range(count):
            await leader.propose(bytes(128), timeout=30)

    figures: Figures = {}
    with contextlib.ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
    peers = {f"r{port}": f"127.0.0.1:{port}" for port in ports}
    replicas = [RaftReplica(directory / name, me=name, peers=peers, sm=Nothing(), durability="os") for name in peers]
    await asyncio.gather(*(replica.start() for replica in replicas))
    try:
        while (leader := next((replica for replica in replicas if replica.is_leader), None)) is None:
            await asyncio.sleep(0.01)
        await propose(10)
        for in_flight, each in ((1, 500), (64, 100)):
            with timed(figures, f"proposal, {in_flight} in flight", in_flight * each):
                await asyncio.gather(*(propose(each) for _ in range(in_flight)))
    finally:
        await asyncio.gather(*(replica.close() for replica in replicas))
    return figures


TURNS = {"log": log_turn, "writes": writes_turn, "rows": rows_turn, "group": group_turn}


def serve(place: str) -> None:
    logging.disable(logging.WARNING)        # replicas that start one after the other miss their peers at first
    for line in sys.stdin:
        with tempfile.TemporaryDirectory(dir=place) as directory:
            print(json.dumps(TURNS[line.strip()](Path(directory))), flush=True)


def ask(process: subprocess.Popen[str], part: str) -> Figures:
    assert process.stdout is not None
    print(part, file=process.stdin, flush=True)
    figures: Figures = json.loads(process.stdout.readline())
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkouts", nargs="*", type=Path)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--dir", default=tempfile.gettempdir())
    parser.add_argument("--only", default=",".join(TURNS))
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        serve(given.dir)
        return
    if len(set(given.checkouts)) < 2:
        parser.error("name two checkouts at least")
    for checkout in given.checkouts:        # else its process would measure the installed package
        if not any(checkout.glob("kudu_storage/**/*.so")):
            parser.error(f"{checkout} is not built: python setup.py build_ext --inplace build_descriptors --inplace")
    with contextlib.ExitStack() as stack:
        processes = {str(checkout): stack.enter_context(subprocess.Popen(
            [*command_of("versions"), "--serve", "--dir", given.dir], env={**os.environ, "PYTHONPATH": str(checkout)},
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)) for checkout in given.checkouts}
        for part in given.only.split(","):
            rounds: dict[str, list[Figures]] = {checkout: [] for checkout in processes}
            for number in range(given.rounds + 1):      # the first round imports and fills caches, and does not count
                for checkout in list(processes)[::-1 if number % 2 else 1]:
                    rounds[checkout].append(ask(processes[checkout], part))
            old, *others = rounds
            for new in others:
                print_rounds(part, {new: rounds[new][1:], old: rounds[old][1:]})


if __name__ == "__main__":
    main()
