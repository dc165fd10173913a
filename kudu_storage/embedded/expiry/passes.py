"""Deletes a tablet's expired rows with ordinary logged operations, one batch at a time in key order.

E1  A batch is read and appended while the tablet is quiesced. So each of its rows is expired at the batch's place in
    the log, whatever other writers do.
E2  Writers wait only for a scan of a bounded key range. One scan per pass finds the ranges, and blocks no one.
E3  The column is identified by its id. It may be renamed, and no other column takes its place.
E4  Ages are measured by a clock that does not follow the wall clock's jumps ahead.
"""
from __future__ import annotations

import _thread
import bisect
import functools
import time
from collections.abc import Iterator
from typing import Any, Final

from kudu_storage._native.base.uninterrupted import uninterrupted
from kudu_storage._native.columns.arrow import ArrowStream
from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.rows.arrow_rows import ArrowRows
from kudu_storage.common.linux import CLOCK_BOOTTIME
from kudu_storage.embedded.expiry.ttl import older_than
from kudu_storage.errors import KuduStorageError, LogBackpressure, RowErrors, SchemaMismatch
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.outcomes import row_errors
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.writes.arrow_writes import BATCH_BYTES
from kudu_storage.tablet.writes.sole_leader import InFlight, SoleLeader

RANGE_ROWS: Final = 8192        # Writers wait while a range is scanned, so its size is bounded (E2).


def wall_s() -> float:
    return time.time()


def elapsed_s() -> float:
    """Read a clock that cannot be set, and that runs while the machine is suspended."""
    return time.clock_gettime(CLOCK_BOOTTIME)


class Expiry:
    """The expiry of one open tablet. Any number of threads may run passes at once."""

    def __init__(self, leader: SoleLeader, column_id: int, seconds: float) -> None:
        self.column_id, self.seconds = column_id, seconds
        self._leader = leader
        self._booted_s = wall_s() - elapsed_s()
        self._counting = _thread.RLock()      # Guards changes of the two counts.
        self._row_count = self._pass_count = 0
        self._error: str | None = None

    def stats(self) -> dict[str, Any]:
        column = self._column_in(self._leader.rows.schema)
        return {"column": None if column is None else column.name, "seconds": self.seconds,
                "rows_expired": self._row_count, "passes": self._pass_count, "error": self._error,
                "clock_ahead_seconds": max(0, int(wall_s() - self._now_s()))}

    def run_pass(self, timeout: float | None) -> Iterator[int]:
        """Delete the rows that are expired now. Yields the row count of each batch, once that is durable."""
        leader, cutoff_s, lower = self._leader, self._now_s() - self.seconds, b""
        try:
            for found in self._keys(b"", None, None, cutoff_s):
                key_at = functools.partial(self._key_at, found)
                while (row := bisect.bisect_left(range(len(found)), lower, key=key_at)) < len(found):
                    row_count, lower = self._delete_from(key_at(row), cutoff_s, timeout)
                    yield row_count
        except (KuduStorageError, OSError, MemoryError) as error:
            leader.rows.require_own()
            self._error = str(error) or type(error).__name__
            leader.rows.require_usable()        # The errors of a closed tablet's files would mislead.
            raise
        with self._counting:
            self._error = None
            self._pass_count += 1

    def _now_s(self) -> float:
        return min(wall_s(), self._booted_s + elapsed_s())      # A jump of the wall clock must not expire rows (E4).

    def _column_in(self, schema: Schema) -> ColumnSchema | None:
        return next((column for column in schema.columns if column.id == self.column_id), None)

    def _keys(self, lower: bytes, upper: bytes | None, limit: int | None,
              cutoff_s: float | None) -> Iterator[ColumnBlock]:
        """Yield the current keys in [lower, upper) in order. With a cutoff, only those of expired rows."""
        rows = self._leader.rows
        rows.require_usable()
        snapshot, view = rows.read_point(rows.latest)
        if (column := self._column_in(view.schema)) is None:
            raise SchemaMismatch("the ttl column was dropped, so no rows expire",
                                 advice="open the tablet with another ttl, or without one")
        yield from filter(len, TabletScan(
            view.rowsets, view.memrowsets, view.schema, snapshot, columns=view.schema.primary_keys(), ordered=True,
            predicates=[] if cutoff_s is None else [older_than(column, cutoff_s)], limit=limit, lower=lower or None,
            upper=upper))

    def _key_at(self, keys: ColumnBlock, row: int) -> bytes:
        return encode_key(self._leader.rows.schema, [cell or b"" for cell in keys.cells(row)], bytes_max=None)

    def _delete_from(self, lower: bytes, cutoff_s: float, timeout: float | None) -> tuple[int, bytes]:
        """Delete one batch. Returns its row count, and the key from which the pass continues."""
        leader, last = self._leader, lower
        for block in self._keys(lower, None, RANGE_ROWS, None):
            last = self._key_at(block, len(block) - 1)
        leader.wait_for_room(timeout)
        try:
            with uninterrupted, leader.quiesced(timeout):
                operation, upper = self._append_deletes(lower, last + b"\0", cutoff_s)
        except LogBackpressure:
            leader.wait_oldest(timeout)
            return 0, lower
        return 0 if operation is None else self._count(leader.wait(operation, timeout)), upper

    def _append_deletes(self, lower: bytes, upper: bytes, cutoff_s: float) -> tuple[InFlight | None, bytes]:
        """Append one batch for a key range (E1). Also returns the key from which the pass continues."""
        batch = self._leader.new_batch()
        for block in self._keys(lower, upper, RANGE_ROWS, cutoff_s):
            keys = ArrowRows(ArrowStream(block.schema, iter([block]), strings_as_binary=True), batch, RowOp.DELETE)
            if keys.fill(batch, BATCH_BYTES) or batch.size_bytes >= BATCH_BYTES or batch.count >= RANGE_ROWS:
                upper = self._key_at(block, keys.rows - 1) + b"\0" if keys.rows else self._key_at(block, 0)
                break
        return self._leader.append(batch, has_quiesced=True) if batch.count else None, upper

    def _count(self, operation: InFlight) -> int:
        assert operation.batch is not None
        row_count = operation.batch.count - operation.failed_count
        with self._counting:
            self._row_count += row_count
        if operation.failed_count:
            raise RowErrors(row_errors(self._leader.rows.schema, operation.failures, RowOp.DELETE),
                            operation.failed_count)
        return row_count
