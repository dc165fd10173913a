"""Decides conditional, versioned and atomic writes on a tablet's leader, so that only plain operations are logged.

- A write is decided on the rows as all earlier writes will leave them: the latest snapshot, and an overlay of the
  writes that are not in it. So writes to one row need not wait for each other, and share a sync or a Raft round.
- The caller notes every unapplied write in log order, and logs a decided write directly after them or not at all.
- The caller logs every decision, even one without rows, and reports it once it is applied. So no verdict is reported
  before the writes that it depends on are durable.
- Reading a row walks all of its changes that are not compacted yet. So the rows of the last decided writes are kept,
  and stand in for the stored ones while the snapshot ends with exactly those writes. A hot counter is then not read.
- Expected rows are compared in bulk, and only those that differ or are in the overlay are decided one by one. The
  caller notes such a sparse decision's operations as a plain write.

It takes no lock, and serves one thread at a time. Another thread may apply writes meanwhile.
"""
import functools
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from kudu_storage._native.rows import Projection, RowLayout, Snapshot
from kudu_storage._native.tablet import CellReader, Decision, PendingRow, RowComparer
from kudu_storage.errors import SchemaMismatch
from kudu_storage.table.conditions import Condition, Conditions, expected_rows_in
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.view import View

# Deciding more bytes of operations would delay an event loop for milliseconds.
AT_ONCE_BYTES_MAX: Final = 32 << 10
# The rows of more bytes of writes are not kept, because no memory budget counts them.
KEPT_BYTES_MAX: Final = 8 << 10
_Bytes = bytes | memoryview


class Stamp(Protocol):
    @property
    def timestamp(self) -> int:
        """The write's timestamp, or 0 until it has one."""


class _Plain(NamedTuple):
    stamp: Stamp
    rows: _Bytes
    indirect: _Bytes
    projection: Projection
    auto_counter: int


class KeptRows(NamedTuple):
    """Rows by key, as they are once the write `stamp` is applied."""

    stamp: Stamp
    layout: RowLayout
    rows: dict[bytes, PendingRow]


class Resolver:
    """`kept` may be set to a result of rows_to_keep(), once the writes that were noted before that are logged."""

    def __init__(self, rows: TabletRows, kept: KeptRows | None = None) -> None:
        self.kept = kept
        self._rows = rows
        self._decided_bytes = 0
        self._reader: CellReader | None = None
        self._overlay: dict[bytes, PendingRow] = {}
        self._decided: deque[tuple[Stamp, Decision]] = deque()      # the writes in the overlay
        self._plain: deque[_Plain] = deque()                        # later ones, which no decision has needed yet

    def note(self, stamp: Stamp, rows: _Bytes, indirect: _Bytes, projection: Projection,
             decision: Decision | None = None, auto_counter: int = 0) -> None:
        """Record the next write of the log, with its decision if it has one."""
        if decision is None:
            self.retire()
            self._plain.append(_Plain(stamp, rows, indirect, projection, auto_counter))
        else:
            assert not self._plain, "a decided write must directly follow the noted ones"
            self._add(stamp, decision)

    def decide(self, rows: _Bytes, indirect: _Bytes, projection: Projection, conditions: Conditions | None = None, *,
               version_column_id: int | None = None, atomic: bool = False, waits: bool = True, auto_counter: int = 0,
               at: int | None = None, rejects_oversized: bool = False) -> Decision:
        """Decide a write. That has no effect until it is noted.

        Args:
            at: The timestamp with which the write was logged, to find the same verdicts again.
            rejects_oversized: Do not leave the rows above the size limits to the applier.

        Raises:
            BlockingIOError: Without `waits`, a file has to be read, or there are many rows.
            BadFormat: The operations or conditions are malformed.
            SchemaMismatch: The projection belongs to an earlier schema.
            InvalidArgument: The tablet's history does not reach back to `at`.
        """
        tablet = self._rows
        snapshot, view = tablet.read_point(tablet.latest if at is None else functools.partial(Snapshot, at))
        self._retire_before(snapshot.all_before)
        if projection.layout is not view.layout:
            raise SchemaMismatch("the table's schema was changed before the write was decided")
        if not waits and len(rows) + sum(len(write.rows) for write in self._plain) > AT_ONCE_BYTES_MAX:
            raise BlockingIOError
        read = self._reading(view, snapshot, waits)
        if (kept := self.kept) is not None and not self._decided and kept.layout is view.layout \
                and 0 < kept.stamp.timestamp == snapshot.all_before - 1:
            self._overlay.update(kept.rows)
        self._decided_bytes += len(rows) + len(indirect)
        while at is None and self._plain:
            write = self._plain[0]
            self._decided_bytes += len(write.rows) + len(write.indirect)
            earlier = Decision(write.projection, read, self._overlay, tablet.limits, None, False)
            earlier.resolve(write.rows, write.indirect, None, write.auto_counter)
            self._add(self._plain.popleft().stamp, earlier)
        pending = self._overlay if at is None else {}
        decision = Decision(projection, read, pending, tablet.limits, version_column_id, atomic, rejects_oversized)
        if (expected := expected_rows_in(conditions)) is not None:
            doubtful = RowComparer(projection, expected.columns, waits=waits).doubtful(
                view.keyed, snapshot, expected.rows, expected.indirect, pending)
            conditions, decision.is_sparse = {number: Condition(cells) for number, cells in doubtful.items()}, True
        decision.resolve(rows, indirect, conditions, auto_counter)
        return decision

    def begin(self, version_column_id: int | None) -> Decision:
        """Begin an atomic write that is decided row by row. No other write may be in flight until it is logged."""
        tablet = self._rows
        snapshot, view = tablet.read_point(tablet.latest)
        return Decision(tablet.columns.projection, self._reading(view, snapshot, True), {}, tablet.limits,
                        version_column_id, True)

    def rows_to_keep(self) -> KeptRows | None:
        """Return the rows that the decided writes change, unless those are large."""
        if not self._decided or self._reader is None or self._decided_bytes > KEPT_BYTES_MAX:
            return None
        return KeptRows(self._decided[-1][0], self._reader.layout,
                        {key: row for _, decision in self._decided for key, row in decision.changed.items()})

    def retire(self) -> None:
        """Free the memory of the writes that are applied."""
        self._retire_before(self._rows.applied_timestamp + 1)

    def clear(self) -> None:
        """Forget all writes, because some will not be applied."""
        self._overlay.clear()
        self._decided.clear()
        self._plain.clear()

    def _add(self, stamp: Stamp, decision: Decision) -> None:
        self._overlay.update(decision.changed)
        self._decided.append((stamp, decision))

    def _retire_before(self, timestamp: int) -> None:
        while self._decided and 0 < self._decided[0][0].timestamp < timestamp:
            self._decided.popleft()[1].withdraw()
        while self._plain and 0 < self._plain[0].stamp.timestamp < timestamp:
            self._plain.popleft()
        if not self._decided:
            self._overlay.clear()       # An emptied dict would keep its table.
            self._decided_bytes = 0

    def _reading(self, view: View, snapshot: Snapshot, waits: bool) -> Callable[[bytes, int], list[Any] | None]:
        if self._reader is None or self._reader.layout is not view.layout:
            self._reader = CellReader(view.layout)
        return functools.partial(self._reader.read, view.keyed, snapshot, waits)
