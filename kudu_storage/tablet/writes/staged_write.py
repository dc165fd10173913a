"""A transaction in the process that has the tablet: one write, which is decided row by row before it is logged.

- From begin() until append() or close(), nothing else is in flight or appended. So transactions are serializable.
- Nothing is logged or applied before append(). The write is then one operation, with one checksum and one timestamp.
"""
from collections.abc import Callable, Sequence
from typing import Any, Final

from kudu_storage._native.base import not_reentered, uninterrupted
from kudu_storage._native.rows import BlockFilter, BlockMerge, ColumnBlock, RowBatch, encoded_keys, rows_except
from kudu_storage._native.tablet import Decision, PointReader, cell_value
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, LogBackpressure
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Condition, values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.result import Row, ScanResult, row_type
from kudu_storage.tablet.scans.open_scan import Wanted
from kudu_storage.tablet.scans.scanner import BATCH_ROWS
from kudu_storage.tablet.scans.tablet_scan import TabletScan, limited
from kudu_storage.tablet.stores.view import View
from kudu_storage.tablet.writes.pauses import Pause
from kudu_storage.tablet.writes.sole_leader import InFlight, SoleLeader

# The operation must also fit into an RPC, if the tablet is replicated later.
TRANSACTION_BYTES_MAX: Final = 16 * MIB


class StagedWrite:
    """It serves one thread at a time, but any thread may close it. After an error of stage(), it must be closed."""

    _decision: Decision
    _batch: RowBatch

    def __init__(self, leader: SoleLeader, reader_of: Callable[[View], PointReader],
                 process: int | None = None) -> None:
        """`process` runs the transaction, if that is not this one."""
        self._leader = leader
        self._reader_of = reader_of
        self._pause = Pause(None, process)

    def begin(self, timeout: float | None) -> Schema:
        """Wait for other writers, and return the schema."""
        leader = self._leader
        leader.wait_for_room(timeout)
        with not_reentered:     # It is cheaper than `uninterrupted`, and the caller closes after an interrupt.
            leader.pause(self._pause, timeout)
        self._batch = leader.new_batch()
        self._decision = leader.resolver.begin(leader.version_column_id)
        return leader.rows.columns.schema

    def stage(self, kind: int, values: Sequence[Any] | RowBatch, condition: Condition | None) -> dict[str, Any] | None:
        """Add an operation, or raise its RowError. Returns the sums of an increment."""
        decision = self._decision
        if decision.stage(self._batch, kind, values, condition) > TRANSACTION_BYTES_MAX:
            raise InvalidArgument(f"a transaction can write at most {TRANSACTION_BYTES_MAX // MIB} MiB",
                                  intact="nothing was written", advice="several smaller transactions")
        if condition is None and not decision.failures:
            return None
        schema = self._leader.rows.schema
        if decision.failures:
            raise row_errors(schema, decision.failures, kind, decision.values)[0]
        return values_of(schema, decision.values.pop(0, ()))

    def get(self, key: Any) -> Row | None:
        rows = self._leader.rows
        snapshot, view = rows.read_point(rows.latest)
        self._leader.require_paused(self._pause)
        reader, changed = self._reader_of(view), self._decision.changed
        if changed and (encoded := reader.keys.encode(key)) in changed:
            values = self._changed_row(encoded)
            return None if values is None else row_type(view.schema)(values)
        row: Row | None = reader.get(view.keyed, snapshot, key)
        return row

    def scan(self, wanted: Wanted) -> ScanResult:
        """Merge the stored rows that are unchanged with the changed ones, in key order."""
        rows, (lower, upper) = self._leader.rows, wanted.bounds
        changed = {key for key in self._decision.changed if (lower or b"") <= key and (upper is None or key < upper)}
        snapshot, view = rows.read_point(rows.latest)
        self._leader.require_paused(self._pause)
        schema, place = view.schema, view.schema.names.index
        for predicate in wanted.predicates:
            predicate.require_same_type(schema)
        shown = schema.names if wanted.names is None else wanted.names
        names = [*shown, *(name for name in schema.primary_keys() if name not in shown)]
        keys = [names.index(name) for name in schema.primary_keys()]
        stored = TabletScan(view.rowsets, view.memrowsets, schema, snapshot, columns=names, ordered=True,
                            predicates=wanted.predicates, lower=lower, upper=upper,
                            limit=None if wanted.limit is None else wanted.limit + len(changed))
        unchanged = (rows_except(block, encoded_keys(block, keys), changed) if changed else block for block in stored)
        own = BlockFilter(schema, stored.schema, [(place(p.column), p.kind, p.cells) for p in wanted.predicates],
                          [place(name) for name in names]).apply(
            ColumnBlock.from_tuples(schema, filter(None, map(self._changed_row, sorted(changed)))))
        merged = BlockMerge([filter(len, unchanged), filter(len, [own])], stored.schema, keys, BATCH_ROWS,
                            columns=len(shown))
        return ScanResult(merged.schema, list(merged if wanted.limit is None else limited(merged, wanted.limit)))

    def _changed_row(self, key: bytes) -> list[Any] | None:
        cells = self._decision.cells_of(key)
        return None if cells is None else list(map(cell_value, self._leader.rows.schema.columns, cells, strict=True))

    def append(self, announce: Callable[[int, int, int], object] | None = None) -> InFlight | None:
        """Queue the write in the log, unless it changes nothing, and let other writers continue."""
        leader, operation = self._leader, None
        if not self._decision.changed:
            leader.require_paused(self._pause)
        while operation is None and self._decision.changed:
            try:
                operation = leader.append(self._batch, announce=announce, decided_in=self._pause)
            except LogBackpressure:
                leader.sync_log()
        leader.resume(self._pause)
        return operation

    def commit(self) -> None:
        """Log and apply the write. A signal handler's exception is raised afterwards, so the outcome can be read."""
        with uninterrupted:
            if (operation := self.append()) is not None:
                self._leader.wait(operation)

    def close(self) -> None:
        """Drop what was not appended. Idempotent."""
        if not self._pause.is_over and self._leader.rows.is_of_this_process:
            with uninterrupted:
                self._leader.resume(self._pause)
