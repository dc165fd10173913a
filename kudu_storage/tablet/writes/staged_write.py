"""A transaction in the process that has the tablet: one write, which is decided row by row before it is logged.

- From begin() until append() or close(), nothing else is in flight or appended. So transactions are serializable.
- Nothing is logged or applied before append(). The write is then one operation, with one checksum and one timestamp.
"""
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kudu_storage._native.base import not_reentered, uninterrupted
from kudu_storage._native.rows import ColumnBlock
from kudu_storage._native.tablet import PointReader
from kudu_storage.errors import LogBackpressure
from kudu_storage.schema.schema import Schema
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row, row_type
from kudu_storage.table.staged_rows import StagedRows
from kudu_storage.tablet.scans.range_reads import read_range
from kudu_storage.tablet.stores.view import View
from kudu_storage.tablet.writes.pauses import Pause
from kudu_storage.tablet.writes.sole_leader import InFlight, SoleLeader


class StagedWrite(StagedRows):
    """It serves one thread at a time, but any thread may close it. After an error of stage(), it must be closed."""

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
        self._schema = leader.rows.columns.schema
        return self._schema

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

    def _stored_rows(self, keys: WantedRange, predicates: Sequence[Predicate]) -> Iterable[ColumnBlock]:
        rows = self._leader.rows
        snapshot, view = rows.read_point(rows.latest)
        self._leader.require_paused(self._pause)
        return read_range(view, snapshot, keys, predicates)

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
