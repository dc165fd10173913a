"""A tablet's own writes in several built checkouts, side by side.

    python bench/write_versions.py OLD_CHECKOUT NEW_CHECKOUT... [--rounds 15] [--dir DIR]

Each checkout has a process, and the processes take turns. A turn inserts into a new tablet without syncs or
maintenance, waiting for each write. Prints processor time a write, of all threads, and its ratio to the first
checkout's in the same round. "flush" inserts long rows, and times their flush by the clock instead. Needs pyarrow.
"""
from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# How rows are given, rows a write, writes a turn.
CASES = (("session", 1, 2000), ("session", 100, 200), ("arrow", 100, 400), ("arrow", 10_000, 20),
         ("flush", 10_000, 10))


def turn(folder: Path, way: str, rows: int, writes: int) -> float:
    """Microseconds a write."""
    import pyarrow

    import kudu_storage.client as kudu
    from kudu_storage import Tablet

    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("number", kudu.int64, nullable=False)
    builder.add_column("text", kudu.string)
    batches = [[{"key": key, "number": key % 1000, "text": os.urandom(150).hex() if way == "flush" else f"row {key}"}
                for key in range(first, first + rows)] for first in range(0, rows * (writes + 1), rows)]
    if way != "session":
        batches = [pyarrow.Table.from_pylist(batch) for batch in batches]
    with Tablet.create(folder / "t", builder.build(), durability="os", maintenance="manual") as tablet:
        session = tablet.new_session()

        def by_session(batch: list[dict[str, object]]) -> None:
            for row in batch:
                session.apply(tablet.new_insert(row))
            session.flush()

        write = by_session if way == "session" else tablet.insert_arrow
        write(batches.pop(0))           # the first one begins a term
        began = time.process_time()
        for batch in batches:
            write(batch)
        if way != "flush":
            return (time.process_time() - began) / writes * 1e6
        tablet.log.sync()
        began = time.perf_counter()
        tablet.flush()
        return (time.perf_counter() - began) / writes * 1e6


def serve(place: str) -> None:
    for line in sys.stdin:
        with tempfile.TemporaryDirectory(dir=place) as folder:
            print(turn(Path(folder), *CASES[int(line)]), flush=True)


def ask(process: subprocess.Popen[str], case: int) -> float:
    assert process.stdout is not None
    print(case, file=process.stdin, flush=True)
    return float(process.stdout.readline())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkouts", nargs="*", type=Path)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--dir", default=tempfile.gettempdir())
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        serve(given.dir)
        return
    if len(given.checkouts) < 2:
        parser.error("name two checkouts at least")
    with contextlib.ExitStack() as stack:
        processes = [stack.enter_context(subprocess.Popen(
            [sys.executable, __file__, "--serve", "--dir", given.dir], env={**os.environ, "PYTHONPATH": str(checkout)},
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)) for checkout in given.checkouts]
        for case, (way, rows, _) in enumerate(CASES):
            rounds = [[ask(process, case) for process in processes] for _ in range(given.rounds)]
            print(f"{rows:,} rows a write, by {way}")
            for at, checkout in enumerate(given.checkouts):
                ratios = [times[at] / times[0] for times in rounds]
                print(f"  {statistics.median(times[at] for times in rounds):8.1f} us  {statistics.median(ratios):.2f} "
                      f"({min(ratios):.2f} to {max(ratios):.2f})  {checkout}", flush=True)


if __name__ == "__main__":
    main()
