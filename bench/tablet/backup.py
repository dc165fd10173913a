"""The rate of a tablet's writer during a backup, over its rate without one, and the backup's time and memory.

    python bench tablet.backup [--size 1GiB] [--rounds 3] [--writers small bulk] [--backups thread command] [--dir DIR]

The tablet has `--size` of flushed rows that do not compress, and its flushes and compactions run in the background. One
writer upserts random rows among the last 100,000 without a pause: "small" one row at a time with a sync for each, and
"bulk" 1,000 rows at a time without syncs. Each round has a first backup, to the same disk, and half of its time without
one before and after. The backup runs in a thread of the writer's process, or as `kudu-storage backup`, whose peak
memory includes the interpreter.
"""
import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pyarrow

import kudu_storage.client as kudu
from bench.shared.rounds import Figures, print_rounds, spread
from kudu_storage import Tablet
from kudu_storage.common.limits import MIB
from kudu_storage.common.sizes import parse_bytes

VALUE_BYTES = 200
HOT_ROWS = 100_000
WRITERS = {"small": (1, "fsync"), "bulk": (1000, "os")}
# ru_maxrss would include the memory of the process that forked it.
COMMAND = """
import atexit, re
from kudu_storage.cli.main import main
atexit.register(lambda: print(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]))
main()
"""


def table_of(keys: list[int]) -> Any:
    values = pyarrow.FixedSizeBinaryArray.from_buffers(
        pyarrow.binary(VALUE_BYTES), len(keys), [None, pyarrow.py_buffer(os.urandom(len(keys) * VALUE_BYTES))])
    return pyarrow.table({"key": pyarrow.array(keys, pyarrow.int64()), "value": values.cast(pyarrow.binary())})


def load(path: Path, row_count: int) -> None:
    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("value", kudu.binary, nullable=False).encoding("plain")
    with Tablet.create(path, builder.build(), durability="os", maintenance="manual", history_seconds=1) as tablet:
        for first in range(0, row_count, HOT_ROWS):
            tablet.insert_arrow(table_of(list(range(first, min(first + HOT_ROWS, row_count)))))
            tablet.flush()
            tablet.log.gc()


def in_thread(tablet: Tablet, out: Path) -> float | None:
    tablet.backup(out)
    return None


def by_command(tablet: Tablet, out: Path) -> float | None:
    """Returns the peak memory in MiB."""
    done = subprocess.run([sys.executable, "-c", COMMAND, "backup", "--quiet", tablet.path, str(out)],
                          stdout=subprocess.PIPE, check=True)
    return int(done.stdout) / 1024


BACKUPS = {"thread": in_thread, "command": by_command}


def write_until(tablet: Tablet, batches: list[Any], is_done: Callable[[], bool]) -> tuple[int, float]:
    """Returns the rows written and the seconds that it took."""
    start, count = time.perf_counter(), 0
    while not is_done():
        tablet.upsert_arrow(batches[count % len(batches)])
        count += 1
    return count * len(batches[0]), time.perf_counter() - start


def write_for(tablet: Tablet, batches: list[Any], seconds: float) -> int:
    end = time.perf_counter() + seconds
    return write_until(tablet, batches, lambda: time.perf_counter() >= end)[0]


def measure(tablet: Tablet, batches: list[Any], backup: str, out: Path, round_count: int, title: str) -> None:
    rounds: dict[str, list[Figures]] = {"during a backup": [], "without": []}
    seconds, peaks, half_s = [], [], 2.0
    write_for(tablet, batches, half_s)      # It warms up.
    for _ in range(round_count):
        rows_before, before_s = write_for(tablet, batches, half_s), half_s
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(BACKUPS[backup], tablet, out)
            rows, took_s = write_until(tablet, batches, running.done)
        half_s = took_s / 2
        rows_after = write_for(tablet, batches, half_s)
        rounds["during a backup"].append({"rows per second": rows / took_s})
        rounds["without"].append({"rows per second": (rows_before + rows_after) / (before_s + half_s)})
        seconds.append(took_s)
        if (peak := running.result()) is not None:
            peaks.append(peak)
        shutil.rmtree(out)
        os.sync()
    print_rounds(title, rounds)
    print(f"  {'seconds of the backup':48}", spread(seconds))
    if peaks:
        print(f"  {'peak memory of the backup, MiB':48}", spread(peaks))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=parse_bytes, default="1GiB")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--writers", nargs="+", choices=WRITERS, default=list(WRITERS))
    parser.add_argument("--backups", nargs="+", choices=BACKUPS, default=list(BACKUPS))
    parser.add_argument("--dir", type=Path)
    given = parser.parse_args()
    row_count, rng = given.size // VALUE_BYTES, random.Random(1)
    hot = range(max(row_count - HOT_ROWS, 0), row_count)
    with tempfile.TemporaryDirectory(dir=given.dir) as directory:
        source, out = Path(directory, "tablet"), Path(directory, "backup")
        load(source, row_count)
        with Tablet.open(source, read_only=True) as tablet:
            for name in ("first", "repeated"):
                start = time.perf_counter()
                peak = by_command(tablet, out)
                print(f"{name} backup of {given.size / MIB:,.0f} MiB without a writer: "
                      f"{time.perf_counter() - start:.1f} s, peak memory {peak:.0f} MiB")
        shutil.rmtree(out)
        for writer in given.writers:
            batch_rows, durability = WRITERS[writer]
            batches = [table_of(rng.sample(hot, batch_rows)) for _ in range(200)]
            with Tablet.open(source, durability=durability) as tablet:
                for backup in given.backups:
                    measure(tablet, batches, backup, out, given.rounds, f"{writer} writes, {backup}")


if __name__ == "__main__":
    main()
