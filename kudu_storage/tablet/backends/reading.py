"""The reads of a backend whose rows are in this process, which the local and the read-only backend share.

It uses `TabletRows` and a clock, and knows neither the log nor any file.
"""
from collections.abc import Iterable, Mapping
from typing import Any

from kudu_storage._native.rows import RowLayout, Snapshot, checksum
from kudu_storage._native.stores import RowScan
from kudu_storage._native.tablet import PointReader
from kudu_storage.common.arguments import seconds, values_in
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    KuduStorageError,
)
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.schema.comparison import check_version_column
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.methods import At
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.result import Row, row_type
from kudu_storage.tablet.backends.base import TabletBackend
from kudu_storage.tablet.scans.local_opener import LocalOpener
from kudu_storage.tablet.scans.range_reads import read_range
from kudu_storage.tablet.scans.scanner import Scanner, ScanOpener, scan_view
from kudu_storage.tablet.stores.ports import ReadClock
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.view import View
lazy from kudu_storage.table.key_ranges import RangeArguments
lazy from kudu_storage.tablet.backends.change_stream import TabletChangeStream

_BATCH_ROWS = 4096


class InProcessBackend(TabletBackend):
    def __init__(self, roots: ServerRoots, rows: TabletRows, clock: ReadClock, table_id: str) -> None:
        self.roots, self.path, self.tablet_id = roots, str(roots.wal_root), rows.tablet_id
        self._table_id = table_id
        self._use(rows, clock)
        self._points = _point_reader(rows.view.layout)

    def _use(self, rows: TabletRows, clock: ReadClock) -> None:
        self.rows = rows
        self._source = rows, clock      # one reference: a view that is refreshed replaces both at once

    @property
    def schema(self) -> Schema:
        return self.rows.schema

    @property
    def known_schema(self) -> Schema:
        return self.rows.columns.schema

    @property
    def closed(self) -> bool:
        return self.rows.closed

    def require_version_column(self, name: str | None) -> None:
        if name is not None:
            check_version_column(self.version_column, name, self.path)

    def new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        return WriteOperation(kind, self.rows.columns.schema, record, expect, self.identity)

    def scanner(self, timeout: Duration | None) -> Scanner:
        return Scanner(self.scan_opener(), timeout)

    def scan_opener(self) -> ScanOpener:
        source = self._source
        source[0].require_usable()
        return LocalOpener(lambda: source, self._table_id)

    def get(self, key: Any, at: At, timeout: Duration | None) -> Row | None:
        rows, snapshot, view, points = self._read_point(at, timeout)
        try:
            return points.get(view.keyed, snapshot, key)     # type: ignore[no-any-return]
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904     # as a rule the same error

    def get_many(self, keys: Iterable[Any], at: At, timeout: Duration | None) -> list[Row | None]:
        rows, snapshot, view, points = self._read_point(at, timeout)
        wanted = values_in(keys, "keys", "get_many([key])", view.layout.schema.primary_keys())
        try:
            return points.get_many(view.keyed, snapshot, wanted)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904

    def get_range(self, arguments: RangeArguments, at: At, timeout: Duration | None) -> list[Row]:
        rows, snapshot, view, _ = self._read_point(at, timeout)
        ranges = self.key_ranges(view.layout.schema)
        keys = ranges.range_of(arguments)
        try:
            return ranges.rows(keys.names, read_range(view, snapshot, keys), at is None)
        except KuduStorageError as error:
            rows.require_usable()       # The tablet may have been closed during a long read.
            raise rows.explained(error)     # noqa: B904

    def contains(self, key: Any, at: At, timeout: Duration | None) -> bool:
        rows, snapshot, view, points = self._read_point(at, timeout)
        try:
            return points.contains(view.keyed, snapshot, key)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904

    def reader_of(self, view: View) -> PointReader:
        """Return the point reader for the view's columns, creating a new one after a schema change."""
        points = self._points
        if points.layout is not view.layout:
            points = self._points = _point_reader(view.layout)
        return points

    def _read_point(self, at: At, timeout: Duration | None = None) -> tuple[TabletRows, Snapshot, View, PointReader]:
        rows, clock = self._source
        rows.require_usable()
        if timeout is not None:
            timeout = seconds(timeout)
        if at is None:
            snapshot, view = rows.read_point(rows.latest)
        else:
            moment = hybrid_time_of(at)
            snapshot, view = rows.read_point(lambda: clock.snapshot_at(moment, timeout))
        points = self._points
        return rows, snapshot, view, points if points.layout is view.layout else self.reader_of(view)

    def changes(self, since: str | None, follow: bool, timeout: Duration) -> TabletChangeStream:
        self.rows.require_usable()
        return self.keeping(
            TabletChangeStream(lambda: self._source, self._has_lost, self.table_name, since, follow, timeout))

    def _has_lost(self, point: AppliedPoint) -> bool:
        """Return whether the tablet lacks operations that it had applied at this point."""
        rows = self.rows
        assert rows.lineage is not None
        rows.lineage.read_up_to(rows.applied_index)
        return rows.applied_index < point.op_index or rows.lineage.contradicts(point)

    def now(self) -> int:
        return self._source[1].now()

    def checksum(self, at: At) -> int:
        return self._sum(at)[1]

    def count(self, at: At) -> int:
        return self._sum(at)[0]

    def _sum(self, at: At) -> tuple[int, int]:
        rows, snapshot, view, _ = self._read_point(at)
        if not view.flushed:
            return RowScan(view.memrowsets, view.layout, [snapshot] * len(view.memory), _BATCH_ROWS).checksum()
        count = total = 0
        try:
            for block in scan_view(view, view.layout, snapshot):
                count += len(block)
                total += checksum(block)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904
        return count, total % 2**64

    def estimate_rows(self) -> int:
        view = self.rows.view
        return (sum(flushed.store.live.row_count - flushed.store.live.dead_count for flushed in view.flushed)
                + sum(rows.row_count for rows in view.memrowsets))

    def __repr__(self) -> str:
        which = f"{self.tablet_id} of {self.table_name!r} in {self.path!r}"
        if self.rows.closed:
            return f"<Tablet {which}, closed>"
        view = self.rows.view
        return (f"<Tablet {which}: {len(self.schema)} columns, "
                f"{sum(rows.row_count for rows in view.memrowsets)} keys in memory, {len(view.flushed)} rowsets>")


def _point_reader(layout: RowLayout) -> PointReader:
    return PointReader(layout, row_type(layout.schema))
