"""Opens a scan of rows that are in this process: it checks the request, and fixes the view and the snapshot."""
from collections.abc import Callable
from typing import Final

from kudu_storage._native.rows import Snapshot
from kudu_storage.common import hybrid_time
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.scans.open_scan import OpenScan
from kudu_storage.tablet.scans.scanner import ScanRequest
from kudu_storage.tablet.stores.ports import ReadClock
from kudu_storage.tablet.stores.rows import TabletRows

CLOCKS_DIFFER: Final = hybrid_time.from_micros(1_000_000)


class LocalOpener:
    """Implements ScanOpener. `current` returns the rows, which a read-only tablet may replace before the scan opens."""

    def __init__(self, current: Callable[[], tuple[TabletRows, ReadClock]], table_id: str) -> None:
        self._current, self._table_id = current, table_id
        self._rows, self._clock = current()

    @property
    def schema(self) -> Schema:
        return self._rows.schema

    def position_secret(self) -> str:
        """The tablet's ID alone may have been chosen by the program, and errors show it."""
        return self._table_id + self._rows.tablet_id

    def open_scan(self, request: ScanRequest) -> OpenScan:
        self._rows, self._clock = self._current()
        self._rows.require_usable()
        self._check_resumed(request)
        if request.wanted.is_descending and request.since is not None:
            raise InvalidArgument("a diff scan cannot be descending", advice="ordered() without `descending`")
        rows, resumed = self._rows, request.resumed
        op_index = rows.applied_index      # before the snapshot is taken: then the snapshot has it
        snapshot, view = rows.read_point(rows.latest if request.mode == "latest" else lambda: self._at_time(request))
        moment = snapshot.all_before
        if resumed is not None:
            if rows.applied_index < resumed.op_index:
                raise InvalidArgument(f"this replica has applied operations up to {rows.applied_index}, but the scan "
                                      f"position's snapshot needs those up to {resumed.op_index}",
                                      advice="a replica that has caught up")
            op_index, moment = resumed.op_index, resumed.snapshot
        elif request.mode != "latest":
            if rows.applied_timestamp >= moment:
                op_index = 0                # some of what is applied is behind the snapshot
        elif request.wanted.ordered:
            moment = self.later_moment(moment)
        since = None if request.since is None else self._beginning(request.since, snapshot)
        scan = OpenScan(rows, view, snapshot, request.wanted, since=since, moment=moment, op_index=op_index)
        rows.scans.add(scan)
        return scan

    def later_moment(self, latest: int) -> int:
        """`latest` is just above the last operation. If that is old, the next one may move the history mark past it.

        The result is then a little before now, to allow for replicas whose clocks are slightly behind.
        """
        kept_from = self._rows.coming_history_mark
        if 2 * (latest - kept_from) >= hybrid_time.now() - kept_from:
            return latest
        try:
            now = self._clock.now()
        except KuduStorageError:        # it cannot be promised, on a full disk for one
            return latest
        came_between = not self._clock.is_idle or self._rows.applied_timestamp >= latest
        return latest if came_between else max(latest, now - CLOCKS_DIFFER)

    @staticmethod
    def _check_resumed(request: ScanRequest) -> None:
        """Raise InvalidArgument if a resumed scan asks for a different snapshot than its position has."""
        if (resumed := request.resumed) is not None:
            resumed.require_same_scan(is_descending=request.wanted.is_descending, has_same_snapshot=(
                request.mode == "snapshot" and request.at in (None, resumed.snapshot)
                and request.since == resumed.since))

    def _at_time(self, request: ScanRequest) -> Snapshot:
        clock = self._clock
        if request.resumed is not None:
            latest, at = self._rows.latest(), request.resumed.snapshot
            return latest if latest.all_before == at else clock.snapshot_at(at, request.timeout)
        at = clock.now() if request.at is None or request.mode == "read_your_writes" else request.at
        if request.since is not None and request.at is None:
            at = max(at, request.since)       # nothing has changed since, or the clock refuses a time to come
        return clock.snapshot_at(at, request.timeout)

    def _beginning(self, since: int, end: Snapshot) -> Snapshot:
        beginning = self._rows.read_point(lambda: Snapshot(since))[0]      # not below the history mark
        if beginning.all_before > end.all_before:
            raise InvalidArgument(f"the diff scan starts at {beginning.all_before}, which is after its end at "
                                  f"{end.all_before}")
        return beginning
