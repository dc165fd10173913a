"""The change stream of an embedded tablet. Its rules are in table/changes/rounds.py.

A round reads one view, which also gives its schema, so a schema change cannot race with it. A waiting stream polls the
tablet's last applied timestamp, which costs writers nothing.
"""
import time
import weakref
from collections.abc import Callable, Iterator
from typing import Final

from kudu_storage._native.base import uninterrupted
from kudu_storage._native.rows import ColumnBlock, Snapshot
from kudu_storage.common.background.threads import sleep
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.table.changes.iterator import IDLE_CHECKPOINT_S, ChangeStream, positive_seconds
from kudu_storage.table.changes.rounds import Layout, Round, Rounds, diff_schema
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores.ports import ReadClock
from kudu_storage.tablet.stores.rows import TabletRows

_POLL_S: Final = 0.01


class TabletChangeStream(ChangeStream):
    """`source` returns the tablet's current rows and clock, which refresh() replaces in a read-only tablet.

    `has_lost` returns whether the tablet lacks operations that a point covers.
    """

    def __init__(self, source: Callable[[], tuple[TabletRows, ReadClock]], has_lost: Callable[[AppliedPoint], bool],
                 table_name: str, since: str | None, follow: bool, timeout: Duration) -> None:
        super().__init__(Rounds(source()[0].tablet_id, table_name, since, follow=follow, now=source()[1].now))
        self._source, self._table_name, self._timeout_s = source, table_name, positive_seconds(timeout, "timeout")
        self._has_lost = has_lost
        self._checked: weakref.ref[TabletRows] | None = None    # open rows lose nothing, so one check is enough
        self._reading: tuple[TabletRows, Round, Iterator[ColumnBlock]] | None = None
        self._due_at = 0.0      # when a round begins even without changes, by time.monotonic()

    def _step(self) -> None:
        reading, self._reading = self._reading, None        # a step that is interrupted repeats its round
        if reading is None:
            if self._wait():
                self._reading = self._begin()
            return
        rows, round_, blocks = reading
        rows.require_usable()
        try:
            block = next(blocks, None)
        except KuduStorageError as error:
            rows.require_usable()
            raise rows.explained(error)     # noqa: B904     # as a rule the same error
        with uninterrupted:
            if block is None:
                self._rounds.finish(round_)
                if self._rounds.follows:
                    self._due_at = time.monotonic() + IDLE_CHECKPOINT_S
            else:
                self._rounds.add_rows(block)
                self._reading = reading

    def _wait(self) -> bool:
        """Wait for at most a second, and return whether a round is due."""
        give_up_at = time.monotonic() + 1
        while not self._is_closed and (now := time.monotonic()) < give_up_at:
            rows = self._source()[0]
            rows.require_usable()
            if now >= self._due_at or rows.applied_timestamp >= self._rounds.position.timestamp:
                self._due_at = 0.0
                return True
            sleep(_POLL_S)
        return False

    def _begin(self) -> tuple[TabletRows, Round, Iterator[ColumnBlock]]:
        (rows, clock), rounds = self._source(), self._rounds
        position = rounds.position
        seen = position.applied.get(rows.tablet_id, AppliedPoint())
        if self._checked is None or self._checked() is not rows:
            if seen.op_index and self._has_lost(seen):
                raise rounds.diverged(rows.tablet_id)
            self._checked = weakref.ref(rows)
        until = rounds.end_of(0 if rounds.is_pinned else clock.now())
        # No operation is below a checkpoint but missing here, unless these files are older than the checkpoint.
        snapshot = Snapshot(until) if until == position.timestamp else clock.snapshot_at(until, self._timeout_s)
        since = None if position.schema is None else Snapshot(position.timestamp)
        try:
            _, view = rows.read_point(lambda: since or snapshot)
        except InvalidArgument as error:
            raise rounds.expired(error.detail) from None
        layout = Layout(self._table_name, PartitionSchema(view.schema, (), ()), {rows.tablet_id: (b"", b"")})
        with uninterrupted:
            round_ = rounds.begin(until, layout, {rows.tablet_id: max(seen, rows.applied_point)})
        if not (is_diff := bool(round_.by_diff)) and not round_.in_full:
            return rows, round_, iter(())
        return rows, round_, iter(TabletScan(
            view.rowsets, view.memrowsets, view.schema, snapshot, ordered=is_diff, since=since if is_diff else None,
            deleted_column=diff_schema(view.schema).names[-1] if is_diff else None))

    def _release(self) -> None:
        self._reading = None
