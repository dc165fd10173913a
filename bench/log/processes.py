"""Several processes append durably to one shared log, against SQLite in WAL mode.

    python bench log.processes [--rounds 7] [--seconds 1] [--processes 4 16] [--dir DIR]

Each process writes one entry of 256 random bytes and waits until it is synced, again and again. SQLite inserts a row in
a transaction of its own, with `synchronous=FULL` and a busy timeout. Each side must hold as many entries afterwards as
its processes have counted. A second table compares one process with and without `shared=True`, and a third gives the
pause of a process when another one is killed, which for a tablet is the owner. For a tablet, a fourth compares a
guest's `get()` with the owner's.
"""
import argparse
import contextlib
import functools
import itertools
import multiprocessing
import os
import random
import signal
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench.shared.rounds import Figures, print_rounds
from kudu_storage import Log, Tablet
from kudu_storage.client import binary, int64, schema_builder

ENTRY = random.Random(1).randbytes(256)
LOOKED_UP_ROWS = 1000
FORK = multiprocessing.get_context("fork")
Write = Callable[[], object]


@contextlib.contextmanager
def log_writer(directory: str, *, shared: bool = True) -> Iterator[tuple[Write, Callable[[], int]]]:
    with Log.open(directory, create=True, shared=shared) as log:
        yield lambda: log.append(ENTRY).wait(), lambda: log.last.index


def open_tablet(directory: str, *, shared: bool = True) -> Tablet:
    builder = schema_builder()
    builder.add_column("id").type(int64).nullable(False).primary_key()
    builder.add_column("entry", binary)
    return Tablet.open(directory, create=builder.build(), shared=shared)


@contextlib.contextmanager
def tablet_writer(directory: str, *, shared: bool = True) -> Iterator[tuple[Write, Callable[[], int]]]:
    with open_tablet(directory, shared=shared) as tablet:
        session = tablet.new_session("sync")
        yield lambda: session.apply(tablet.new_insert((random.getrandbits(63), ENTRY))), tablet.count


@contextlib.contextmanager
def sqlite_writer(directory: str) -> Iterator[tuple[Write, Callable[[], int]]]:
    with contextlib.closing(sqlite3.connect(f"{directory}/log.db", timeout=60, isolation_level=None)) as database:
        database.executescript("pragma journal_mode = wal; pragma synchronous = full;"
                               "create table if not exists log (id integer primary key, entry blob)")
        yield (lambda: database.execute("insert into log (entry) values (?)", (ENTRY,)),
               lambda: database.execute("select count(*) from log").fetchone()[0])


def write_for(seconds: float, writer: Any, barrier: Any, results: Any) -> None:
    with writer() as (write, _):
        barrier.wait()
        times = [began := time.perf_counter()]
        while times[-1] < began + seconds:
            write()
            times.append(time.perf_counter())
        results.put(times)
        barrier.wait()


def run(writer: Any, process_count: int, seconds: float, parent: Path | None) -> Figures:
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        writer = functools.partial(writer, directory)
        with writer():      # This creates the files.
            pass
        barrier, results = FORK.Barrier(process_count), FORK.Queue()
        workers = [FORK.Process(target=write_for, args=(seconds, writer, barrier, results))
                   for _ in range(process_count)]
        for worker in workers:
            worker.start()
        runs = [results.get() for _ in workers]
        for worker in workers:
            worker.join()
        times_us = [(after - before) * 1e6 for times in runs for before, after in itertools.pairwise(times)]
        with writer() as (_, count):
            assert count() == len(times_us)
    return {"writes per second": len(times_us) / (max(times[-1] for times in runs) - min(times[0] for times in runs)),
            "median latency, us": statistics.median(times_us), "longest wait, us": max(times_us)}


def own_until_killed(writer: Any, has_written: Any) -> None:
    with writer() as (write, _):
        while True:
            write()
            has_written.set()


def takeover(writer: Any, seconds: float, parent: Path | None) -> Figures:
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        writer, has_written = functools.partial(writer, directory), FORK.Event()
        owner = FORK.Process(target=own_until_killed, args=(writer, has_written))
        owner.start()
        has_written.wait()
        with writer() as (write, _):
            until = time.perf_counter() + seconds
            while time.perf_counter() < until:
                write()
            began = time.perf_counter()
            os.kill(owner.pid or 0, signal.SIGKILL)
            write()
            write()
            pause_s = time.perf_counter() - began
        owner.join()
    return {"pause, ms": pause_s * 1e3}


def time_lookups(tablet: Tablet, seconds: float) -> Figures:
    count, began = 0, time.perf_counter()
    while time.perf_counter() < began + seconds:
        for key in range(LOOKED_UP_ROWS):
            assert tablet.get(key) is not None
        count += LOOKED_UP_ROWS
    return {"get(), us": (time.perf_counter() - began) / count * 1e6}


def compare_lookups(rounds: int, seconds: float, parent: Path | None) -> None:
    with tempfile.TemporaryDirectory(dir=parent) as directory, open_tablet(directory) as tablet, FORK.Pool(1) as guest:
        with tablet.new_session() as session:
            for key in range(LOOKED_UP_ROWS):
                session.apply(tablet.new_insert((key, ENTRY)))
        found = [(guest.apply(time_lookups, (tablet, seconds)), time_lookups(tablet, seconds)) for _ in range(rounds)]
    print_rounds("tablet, lookups", {"guest": [pair[0] for pair in found], "owner": [pair[1] for pair in found]})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each round")
    parser.add_argument("--processes", type=int, nargs="+", default=[4, 16])
    parser.add_argument("--dir", type=Path, help="on the disk to be measured")
    parser.add_argument("--only", choices=("log", "tablet"))
    given = parser.parse_args()

    def compare(title: str, process_count: int, **sides: Any) -> None:
        rounds = [{side: run(writer, process_count, given.seconds, given.dir) for side, writer in sides.items()}
                  for _ in range(given.rounds)]
        print_rounds(title, {side: [found[side] for found in rounds] for side in sides})

    for name, writer in {"log": log_writer, "tablet": tablet_writer}.items():
        if given.only in (None, name):
            for count in given.processes:
                compare(f"{name}, {count} processes", count, ours=writer, SQLite=sqlite_writer)
            compare(f"{name}, one process", 1, shared=writer, unshared=functools.partial(writer, shared=False))
            print_rounds(f"{name}, the first process is killed",
                         {"ours": [takeover(writer, given.seconds, given.dir) for _ in range(given.rounds)]})
    if given.only != "log":
        compare_lookups(given.rounds, given.seconds, given.dir)


if __name__ == "__main__":
    main()
