"""A guest's scans and change streams, which the tablet's owner runs.

A guest's scan is always ordered. So when the owner changes, the next one can open it at the same snapshot and leave out
the rows that were returned.
"""
import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.embedded.shared.guest_rows import GuestRows
from kudu_storage.embedded.shared.link import GuestHandle
from kudu_storage.errors import InvalidArgument, TabletClosed, TabletFailed, ViewOutdated
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.iterator import ChangeStream, positive_seconds
from kudu_storage.table.changes.rounds import Rounds
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.rankings import Ranking, key_direction
from kudu_storage.tablet.backends.local import LocalTabletBackend
from kudu_storage.tablet.scans.open_scan import OpenScan, Wanted
from kudu_storage.tablet.scans.scanner import ScanRequest


class GuestOpener:
    """Implements ScanOpener."""

    def __init__(self, rows: GuestRows, secret: Callable[[], str]) -> None:
        self._rows, self._secret = rows, secret

    def position_secret(self) -> str:
        return self._secret()

    @property
    def schema(self) -> Schema:
        return self._rows.schema

    def open_scan(self, request: ScanRequest) -> OpenScan:
        return _GuestScan(self._rows, request)

    def later_moment(self, latest: int) -> int:
        return latest       # The owner has done that for an ordered scan.


class _GuestScan(OpenScan):
    def __init__(self, rows: GuestRows, request: ScanRequest) -> None:
        rows.require_usable()
        request = request._replace(wanted=replace(request.wanted, ordered=True))
        self._rows, self._link = rows, rows.link
        self._wanted = request.wanted.copy()
        self._timeout = request.timeout
        self._known = 0, request.wanted.after
        self._handle: GuestHandle | None = self._link.new_handle()       # A pass keeps it, so it may outlive close().
        self.columns, self.schema, self.moment, self.op_index = self._call("open_scan", self._handle.id, request)
        self._again = request._replace(wanted=self._wanted, mode="snapshot", at=self.moment, resumed=None)

    @property
    def is_closed(self) -> bool:
        return self._handle is None

    def close(self) -> None:
        self._handle = None

    def count(self) -> int:
        handle = self._open_handle()
        while (count := self._call("count_scan", handle.id)) is None:
            self._open_again(handle)
        return int(count)

    def ranked(self, rankings: Sequence[Ranking]) -> Iterator[ColumnBlock]:
        """Only rankings in key order leave rows out: another owner would leave out others than this one."""
        directions = [key_direction(self.columns, self._wanted.predicates, one) for one in rankings]
        if None in directions:
            yield from self._blocks(self._scan(self._wanted), False)
            return
        for ranking, direction in zip(rankings, directions, strict=True):
            wanted = replace(self._wanted, limit=ranking.limit, is_descending=direction == "descending")
            yield from self._blocks(self._scan(wanted), False)

    def _scan(self, wanted: Wanted) -> Iterable[ColumnBlock]:
        return self._fetch(self._open_handle(), wanted)

    def _fetch(self, handle: GuestHandle, wanted: Wanted) -> Iterator[ColumnBlock]:
        pass_handle = self._link.new_handle()
        returned_count, has_begun, has_ended = 0, False, False
        while not has_ended:
            part = self._call("scan", handle.id, pass_handle.id, None if has_begun else wanted, returned_count)
            has_begun = part is not None
            if part is None:
                self._open_again(handle)
                continue
            blocks, has_ended = part
            returned_count += sum(map(len, blocks))
            yield from blocks

    def _call(self, name: str, *arguments: object) -> Any:
        with limited(self._timeout):
            return self._link.call(name, *arguments)

    def _open_handle(self) -> GuestHandle:
        if self._handle is None:
            raise InvalidArgument("the scanner is closed", advice="a new scanner()")
        return self._handle

    def _open_again(self, handle: GuestHandle) -> None:
        if self._call("open_scan", handle.id, self._again)[0] != self.columns:
            raise ViewOutdated("the scan cannot continue, because both the tablet's owner and its schema have changed",
                               path=self._link.directory, advice="a new scanner()")


def fetch_range(rows: GuestRows, keys: WantedRange, at: int | None,
                timeout_s: float | None) -> tuple[tuple[str, ...], Iterable[tuple[Any, ...]]]:
    """Return the names of the columns and the rows of get_range(). A short range takes one request."""
    if at is None:
        found = rows.link.ask("short_range", *keys) if timeout_s is None else None
        if found is None:
            found = rows.link.call("short_range", *keys)
        if found:
            return found[0], found[1]
    scan = _GuestScan(
        rows, ScanRequest(Wanted.of_range(keys), "latest" if at is None else "snapshot", at, None, None, timeout_s))
    with contextlib.closing(scan):
        return tuple(scan.schema.names), list(scan.reading().tuples())


class GuestChangeStream(ChangeStream):
    """The guest keeps the stream's state, so another owner repeats the round in progress, as after an error."""

    def __init__(self, rows: GuestRows, since: str | None, follow: bool, timeout: Duration) -> None:
        super().__init__(Rounds(rows.tablet_id, rows.description.table_name, since, follow=follow))
        self._link, self._timeout_s = rows.link, positive_seconds(timeout, "timeout")
        self._handle: GuestHandle | None = None

    def _step(self) -> None:
        # If the response is missed, the owner's stream has gone further than `_rounds`, and has to be dropped.
        handle, self._handle = self._handle or self._link.new_handle(), None
        with limited(self._timeout_s):
            self._rounds = self._link.call("step_changes", handle.id, self._rounds, self._timeout_s)
        self._handle = handle

    def _release(self) -> None:
        self._handle = None


class OwnerChangeStream(GuestChangeStream):
    """Reads the owner's tablet directly. Once that has failed and is opened again, it goes on as a guest's stream."""

    def __init__(self, own: LocalTabletBackend, rows: GuestRows, since: str | None, follow: bool,
                 timeout: Duration) -> None:
        super().__init__(rows, since, follow, timeout)
        self._direct: ChangeStream | None = own.changes(since, follow=follow, timeout=timeout)
        self._rounds = self._direct._rounds

    def _step(self) -> None:
        if self._direct is None:
            super()._step()
            return
        try:
            self._direct._step()
        except (TabletClosed, TabletFailed):
            if self._link.is_closed:
                raise
            self._direct = None

    def close(self) -> None:
        self._is_closed = True
        if (direct := self._direct) is not None:
            direct._is_closed = True        # This ends a step that waits.
        super().close()

    def _release(self) -> None:
        super()._release()
        self._direct = None
