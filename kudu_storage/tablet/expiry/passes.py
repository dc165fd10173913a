"""Finds a tablet's expired rows, and deletes them as `delete_where()` does. A row that is refreshed meanwhile stays."""
import _thread
import contextlib
import datetime
from collections.abc import Callable, Iterator
from typing import Any, Final

from kudu_storage._native.rows import RowBatch
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.limits import CELL_BYTES_MAX
from kudu_storage.errors import InvalidArgument, KuduStorageError, SchemaMismatch, WaitTimeout
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.column_settings import Ttl, ttl_of
from kudu_storage.table.predicates import Column, Predicate
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import RowRequest
from kudu_storage.tablet.expiry.clock import ExpiryClock
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.writes.requests import write_request
from kudu_storage.tablet.writes.sole_leader import SoleLeader
lazy from kudu_storage.tablet.maintenance.operations import Maintenance

INTERVAL_MIN_S: Final = 1.0
INTERVAL_MAX_S: Final = 600.0
RETRY_S: Final = 10.0
_SEARCHES_MAX: Final = 3


def _client_batch(schema: Schema) -> RowBatch:
    return RowBatch(without_column_ids(schema), cell_bytes_max=CELL_BYTES_MAX)


class Expiry:
    """The expiry of one open tablet, for as long as its ttl has this age. Any number of threads may run passes at once.
    """

    def __init__(self, rows: TabletRows, maintenance: Maintenance, seconds: float,
                 new_batch: Callable[[Schema], RowBatch] = _client_batch) -> None:
        self.seconds, self._rows, self._maintenance, self._new_batch = seconds, rows, maintenance, new_batch
        self.clock = ExpiryClock(maintenance, seconds, to_micros(rows.applied_timestamp) / 1e6)
        self._counting = _thread.RLock()      # Guards changes of the counts.
        self._row_count = self._changed_count = self._pass_count = 0
        self.error: str | None = None

    @property
    def interval_s(self) -> float:
        """The time until the next pass: a tenth of the age, within the limits above."""
        return min(max(self.seconds / 10, INTERVAL_MIN_S), INTERVAL_MAX_S if self.error is None else RETRY_S)

    def stats(self) -> dict[str, Any]:
        ttl = self._ttl_in(self._rows.schema)
        return {"column": ttl and ttl.column, "seconds": self.seconds, "rows_expired": self._row_count,
                "passes": self._pass_count, "error": self.error, "clock_ahead_seconds": int(self.clock.ahead_s)}

    def _ttl_in(self, schema: Schema) -> Ttl | None:
        ttl = ttl_of(self._maintenance.extra_config, schema)
        return ttl if ttl is not None and ttl.seconds == self.seconds else None

    def requests(self) -> Iterator[RowRequest]:
        """Yield the deletes of the rows that are expired now. An alteration of the ttl or its column ends them."""
        cutoff_s = self.clock.advance() - self.seconds
        for _ in range(_SEARCHES_MAX):      # A row that has changed since the search may still be expired.
            changed_count = self._changed_count
            yield from self._search(cutoff_s)
            if changed_count == self._changed_count:
                return

    def _search(self, cutoff_s: float) -> Iterator[RowRequest]:
        rows = self._rows
        snapshot, view = rows.read_point(rows.latest)
        if (ttl := self._ttl_in(view.schema)) is None:
            return
        is_expired = older_than(ttl.column_in(view.schema), cutoff_s)
        change = RowChange(self, view.schema, RowOp.DELETE, is_expired, None, None)
        for request in change.write(TabletScan(view.rowsets, view.memrowsets, view.schema, snapshot,
                                               columns=change.read.names, predicates=change.predicates)):
            if self._ttl_in(rows.schema) != ttl:
                return
            yield request

    def count(self, request: RowRequest, rejected_count: int) -> int:
        """Record a request's outcome, and return the number of rows that it has deleted."""
        with self._counting:
            self._row_count += (row_count := request.batch.count - rejected_count)
            self._changed_count += rejected_count
        return row_count

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Surround a pass, to record its outcome."""
        try:
            yield
        except Exception as error:
            self.error = str(error) or type(error).__name__
            raise
        with self._counting:
            self.error = None
            self._pass_count += 1

    def _timeout_error(self, text: str) -> Exception:
        return WaitTimeout(text)


def run_pass(expiry: Expiry, leader: SoleLeader, timeout: float | None) -> Iterator[int]:
    """Delete an embedded tablet's expired rows. Yields the row count of each batch, once that is durable."""
    rows, schema = leader.rows, None
    rows.require_usable()
    try:
        with expiry.running():
            while schema is not (schema := rows.schema):        # An alteration makes the pass begin again.
                try:
                    for request in expiry.requests():
                        yield expiry.count(request, len(write_request(leader, request, timeout)))
                except SchemaMismatch:
                    if rows.schema is schema:
                        raise
    except (KuduStorageError, OSError, MemoryError) as error:
        rows.require_usable()       # The errors of a closed tablet's files would mislead.
        if isinstance(error, KuduStorageError):
            error.intact = "some of the expired rows may be deleted, and the call can be repeated for the others"
        raise


def older_than(column: ColumnSchema, cutoff_s: float) -> Predicate:
    """Match the times, or the entire days in UTC, before `cutoff_s` seconds since 1970. NULL does not match."""
    cutoff = datetime.datetime.fromtimestamp(cutoff_s, datetime.UTC)
    return Column(column) < (cutoff.date() if column.type.name == "DATE" else cutoff)


def no_ttl() -> InvalidArgument:
    return InvalidArgument("the table has no ttl", advice='ttl=("seen", "30d") when it is opened, or set_ttl()')
