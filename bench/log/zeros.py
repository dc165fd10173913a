"""What a synced append gains by the zeros that the log writes ahead of it.

    python bench log.zeros [--rounds 7] [--dir DIR]

Two new logs a round, one with zeros and one without, take one entry a call in turns of 100 calls.
"""
import statistics
import tempfile
import time

from bench.shared.entry_sizes import compare_by_size
from bench.shared.rounds import Figures
from kudu_storage._native.wal import LogWriter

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
    compare_by_size(__doc__, ENTRY_BYTES, one_round)


if __name__ == "__main__":
    main()
