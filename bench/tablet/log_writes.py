"""A tablet's writes into its log: encoded in the log's own memory, against a message that is made first and appended.

    python bench tablet.log_writes [--rounds 15] [--compression none] [--wall]

Both ways take turns on one log with durability "os", and each write is waited for. Times are CPU time of the
process, the log's threads too, unless --wall. Ratios are formed within a round: median, smallest and largest.
"""
from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable

from kudu_storage import Log
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.schema import types
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema

SCHEMA = Schema((ColumnSchema("key", types.BY_NAME["INT64"], is_key=True),
                 ColumnSchema("number", types.BY_NAME["INT32"]), ColumnSchema("text", types.BY_NAME["STRING"])))
TABLET, SCHEMA_BYTES = b"0" * 32, bytes(60)
ROWS = (1, 100, 1000, 20_000)
ROUND_BYTES = 32 << 20
Way = Callable[[Log, RowBatch, int], None]


def batch_of(rows: int) -> RowBatch:
    batch = RowBatch(SCHEMA)
    for key in range(rows):
        batch.add(int(RowOp.INSERT), (key, key, f"string value {key}"))
    return batch


def in_place(log: Log, batch: RowBatch, index: int) -> None:
    token = batch.append_to(log.writer, TABLET, SCHEMA_BYTES, 1, index, index)
    assert token is not None
    token.wait()


def by_message(log: Log, batch: RowBatch, index: int) -> None:
    log.append_replicate(batch.replicate(TABLET, SCHEMA_BYTES, 1, index, index)).wait()


def seconds_of(write: Way, log: Log, batch: RowBatch, clock: Callable[[], float]) -> float:
    """Of one write."""
    count = max(1, min(5000, ROUND_BYTES // max(batch.size_bytes, 1)))
    index = log.last.index
    start = clock()
    for i in range(1, count + 1):
        write(log, batch, index + i)
    return (clock() - start) / count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--compression", default="none")
    parser.add_argument("--wall", action="store_true")
    options = parser.parse_args()
    clock = time.perf_counter if options.wall else time.process_time
    for rows in ROWS:
        batch = batch_of(rows)
        found: dict[Way, list[float]] = {in_place: [], by_message: []}
        with tempfile.TemporaryDirectory() as directory:
            log = Log.open(directory, create=True, durability="os", compression=options.compression)
            for turn in range(options.rounds + 1):
                for write in (in_place, by_message) if turn % 2 else (by_message, in_place):
                    found[write].append(seconds_of(write, log, batch, clock))
                log.gc()
            log.close()
        # The first round warms up.
        ratios = [ours / theirs for ours, theirs in zip(found[in_place][1:], found[by_message][1:], strict=True)]
        ours_us, theirs_us = (statistics.median(found[write][1:]) * 1e6 for write in (in_place, by_message))
        print(f"{rows:6} rows, {batch.size_bytes:7} bytes: {ours_us:8.1f} us in place, {theirs_us:8.1f} by a message; "
              f"{statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
