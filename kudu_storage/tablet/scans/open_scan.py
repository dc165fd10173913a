"""A scan with a fixed view and snapshot. It can be read from the start repeatedly, and returns the same rows.

The view and snapshot are held until close(), and by each ScanReading until it ends, so their files are not deleted.
"""
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from kudu_storage._native.rows import ColumnBlock, Snapshot
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.schema.keys import encode_key
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
from kudu_storage.tablet.scans.descending_scan import DescendingScan
from kudu_storage.tablet.scans.range_reads import ShortScan
from kudu_storage.tablet.scans.ranked_scan import RankedScan
from kudu_storage.tablet.scans.scan_cursor import ScanReading
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.short_range import short_selection
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores.view import View

DELETED_COLUMN = "is_deleted"


@dataclass(slots=True)
class Wanted:
    """What a scan returns: the rows in [lower, upper) and after `after`, and the columns in `names` (None means all).

    The keys are encoded. In a descending scan, the rows after a key are those below it.
    """

    predicates: list[Predicate] = field(default_factory=list)
    names: list[str] | None = None
    limit: int | None = None
    batch_rows: int | None = None
    threads: int = 1
    ordered: bool = False
    lower: bytes = b""
    upper: bytes | None = None
    after: bytes | None = None
    is_descending: bool = False

    @classmethod
    def of_range(cls, keys: WantedRange) -> Wanted:
        """Return the scan that gives the rows of get_range()."""
        return cls(names=None if keys.names is None else list(keys.names), limit=keys.limit, ordered=True,
                   lower=keys.lower, upper=keys.upper, is_descending=keys.is_descending)

    def copy(self) -> Wanted:
        """Return a copy that a scanner's later settings leave alone. replace() takes several times as long."""
        return Wanted(list(self.predicates), self.names, self.limit, self.batch_rows, self.threads, self.ordered,
                      self.lower, self.upper, self.after, self.is_descending)

    @property
    def bounds(self) -> tuple[bytes | None, bytes | None]:
        """The range of keys that is left, given `after`."""
        lower, upper = self.lower, self.upper
        if self.after is not None and self.is_descending:
            upper = self.after if upper is None else min(upper, self.after)
        elif self.after is not None:
            lower = max(lower, self.after + b"\0")
        return lower or None, upper


class ScannedRows(Protocol):
    def require_usable(self) -> None: ...
    def explained(self, error: KuduStorageError) -> KuduStorageError: ...


class OpenScan:
    """An opened scan.

    Args:
        since: The start of a diff scan.
        moment: A hybrid time that identifies the snapshot, now and later.
        op_index: The index that a replica must have applied to serve the snapshot, or 0 if `moment` suffices.
    """

    def __init__(self, rows: ScannedRows, view: View, snapshot: Snapshot, wanted: Wanted, *,
                 since: Snapshot | None, moment: int, op_index: int) -> None:
        for predicate in wanted.predicates:
            predicate.require_same_type(view.schema)
        self._rows = rows
        self._view: View | None = view
        self._since = since
        self._wanted = wanted.copy()
        self._snapshot = snapshot
        self.moment = moment
        self.op_index = op_index
        self.columns = view.schema
        planned = self._new_scan(self._wanted)
        self.schema = planned.schema
        self._planned: Iterable[ColumnBlock] | None = planned       # for every pass over all rows
        self._known: tuple[int, bytes | None] = 0, wanted.after     # so many rows, and the last one's key

    @property
    def is_closed(self) -> bool:
        return self._view is None

    def _open_view(self) -> View:
        if (view := self._view) is None:
            self._rows.require_usable()     # Closing the tablet closes its scans.
            raise InvalidArgument("the scanner is closed", advice="a new scanner()")
        return view

    def _scan(self, wanted: Wanted) -> Iterable[ColumnBlock]:
        planned = self._planned
        return planned if planned is not None and wanted is self._wanted else self._new_scan(wanted)

    def _plan(self, wanted: Wanted) -> ScanPlan:
        view = self._open_view()
        return ScanPlan(view.rowsets, view.memrowsets, self.columns, self._snapshot, wanted.names, wanted.predicates,
                        *wanted.bounds)

    def _new_scan(self, wanted: Wanted) -> ShortScan | TabletScan | DescendingScan:
        if wanted.is_descending:
            return DescendingScan(self._plan(wanted), limit=wanted.limit, batch_rows=wanted.batch_rows)
        view, (lower, upper) = self._open_view(), wanted.bounds
        if self._since is None and wanted.batch_rows is None and (
                short := short_selection(self.columns, wanted.predicates, lower, upper, wanted.limit)):
            return ShortScan(view, self._snapshot, short, wanted.names, wanted.ordered, wanted.threads)
        return TabletScan(view.rowsets, view.memrowsets, self.columns, self._snapshot, columns=wanted.names,
                          predicates=wanted.predicates, ordered=wanted.ordered, threads=wanted.threads,
                          limit=wanted.limit, batch_rows=wanted.batch_rows, since=self._since, lower=lower, upper=upper,
                          deleted_column=None if self._since is None else DELETED_COLUMN)

    def reading(self, *, outlives_close: bool = False) -> ScanReading:
        """Start a pass over all rows."""
        return ScanReading(self._blocks(self._scan(self._wanted), outlives_close))

    def ranked(self, rankings: Sequence[Ranking]) -> Iterator[ColumnBlock]:
        """Yield the rows of the rankings, and perhaps others. The scan must have no limit."""
        return self._blocks(RankedScan(self._plan(self._wanted), rankings), False)

    def _blocks(self, scan: Iterable[ColumnBlock], outlives_close: bool) -> Iterator[ColumnBlock]:
        blocks = iter(scan)
        while True:
            try:
                block = next(blocks, None)
                if block is not None:
                    self._rows.require_usable()
            except KuduStorageError as error:
                del scan, blocks                        # The error's traceback must not hold the stores.
                self._rows.require_usable()             # what a closed tablet's files say is of no use
                raise self._rows.explained(error)       # noqa: B904     # as a rule the same error
            if block is None:
                return
            if self.is_closed and not outlives_close:
                raise InvalidArgument("the scanner was closed while its rows were read", advice="a new scanner()")
            if len(block):
                yield block

    def count(self) -> int:
        """Return the number of rows."""
        few = replace(self._wanted, names=self.columns.names[:1], ordered=self._since is not None)
        return sum(len(block) for block in self._blocks(self._scan(few), False))

    # -- places in it, of ordered scans --------------------------------------------------------------------------------
    def last_key(self, reading: ScanReading | None) -> bytes | None:
        """Return the encoded key of the last row that a ScanReading returned."""
        last = None if reading is None else reading.last_row
        if reading is None or last is None:
            return self._wanted.after
        block, row = last
        places = self._key_places(self.schema.names)
        return self._key_number(reading.count) if places is None else self._key_at(block, row, places)

    def _key_places(self, names: Sequence[str]) -> list[int] | None:
        """Return the positions of the key columns in `names`, or None if any is missing."""
        keys = [column.name for column in self.columns.key_columns]
        return [names.index(key) for key in keys] if set(keys) <= set(names) else None

    def _key_at(self, block: ColumnBlock, row: int, places: Sequence[int]) -> bytes:
        cells = block.cells(row)
        return encode_key(self.columns, [cells[place] or b"" for place in places], bytes_max=None)

    def _key_number(self, number: int) -> bytes | None:
        """Return the encoded key of the scan's `number`th row. Continues from the previous call's row if possible."""
        passed, after = self._known if self._known[0] <= number else (0, self._wanted.after)
        keys = [column.name for column in self.columns.key_columns]
        left = number - passed
        if left:
            after = self._last_key_of(replace(self._wanted, names=keys, after=after, limit=left))
        self._known = number, after
        return after

    def _last_key_of(self, keys: Wanted) -> bytes | None:
        """Return the encoded key of the last row of a scan of the key columns."""
        last = keys.after
        for block in self._blocks(self._scan(keys), True):
            last = self._key_at(block, len(block) - 1, range(len(self.columns.key_columns)))
        return last

    def close(self) -> None:
        """Release the stores. A Reading that outlives this keeps them until it ends."""
        self._view = self._planned = None
