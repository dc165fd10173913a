"""What the manifest costs a synced append. With the other durabilities, an append does not touch it.

    python bench log.manifest [--rounds 7] [--dir DIR]

Two new logs a round, one with a manifest and one without, take one entry a call in turns of 20 calls.
"""
import contextlib
import random
import statistics
import tempfile
import time
from pathlib import Path

from bench.shared.entry_sizes import compare_by_size
from bench.shared.rounds import Figures
from kudu_storage import Log
from kudu_storage.wal.manifest import MANIFEST_NAME, read_log_manifest

SIDES = ("manifest", "without")
ENTRY_BYTES = (128, 8192)
TURNS, CALLS = 200, 20


def one_round(directory: str, entry: bytes) -> dict[str, Figures]:
    times_s: dict[str, list[float]] = {side: [] for side in SIDES}
    with contextlib.ExitStack() as stack:
        logs = {side: stack.enter_context(Log.open(tempfile.mkdtemp(dir=directory), create=True))
                for side in random.sample(SIDES, 2)}
        Path(logs["without"].path, MANIFEST_NAME).unlink()
        for side in [*logs] * TURNS:
            for _ in range(CALLS):
                began = time.perf_counter()
                logs[side].append(entry).wait()
                times_s[side].append(time.perf_counter() - began)
        recorded = read_log_manifest(logs["manifest"].path)
        assert recorded is not None and recorded.synced.op_index == TURNS * CALLS
    return {side: {"appends/s": 1 / statistics.mean(times), "p50, us": statistics.median(times) * 1e6}
            for side, times in times_s.items()}


def main() -> None:
    compare_by_size(__doc__, ENTRY_BYTES, one_round)


if __name__ == "__main__":
    main()
