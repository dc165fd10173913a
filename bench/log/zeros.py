"""What a synced append gains by the zeros that the log writes ahead of it.

    python bench log.zeros [--rounds 7] [--dir DIR]

Two new logs a round, one with zeros and one without, take one entry a call in turns of 100 calls.
"""
from __future__ import annotations

import argparse
import random
import statistics
import tempfile
import time
from pathlib import Path

from bench.shared.rounds import Figures, print_rounds
from kudu_storage._native.wal.writer import LogWriter

SIDES = {"zeros": True, "without": False}
ENTRY_BYTES = (128, 1024, 8192, 24576)
TURNS, CALLS = 8, 100


def one_round(directory: str, entry: bytes) -> dict[str, Figures]:
    writers = {side: LogWriter(tempfile.mkdtemp(dir=directory), header_before=b"", header_after=b"", zero_ahead=zeros)
               for side, zeros in SIDES.items()}
    times_us: dict[str, list[float]] = {side: [] for side in SIDES}
    for side in [*SIDES] * TURNS:
        for _ in range(CALLS):
            began = time.perf_counter()
            writers[side].append_many([entry]).wait()
            times_us[side].append((time.perf_counter() - began) * 1e6)
    for writer in writers.values():
        writer.close()
    return {side: {"mean, us": statistics.mean(us), "p50, us": statistics.median(us),
                   "p99, us": statistics.quantiles(us, n=100)[-1]} for side, us in times_us.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--dir", type=Path, help="on the disk to be measured")
    given = parser.parse_args()
    for size in ENTRY_BYTES:
        with tempfile.TemporaryDirectory(dir=given.dir) as directory:
            rounds = [one_round(directory, random.randbytes(size)) for _ in range(given.rounds)]
        print_rounds(f"entries of {size} bytes", {side: [found[side] for found in rounds] for side in SIDES})


if __name__ == "__main__":
    main()
