"""Deletes a tablet's expired rows, as `delete_where()` does. So a row that is refreshed meanwhile stays.

The column is identified by its id. It may be renamed, and no other column takes its place.
"""
import _thread
from collections.abc import Iterator
from typing import Any

from kudu_storage._native.rows import RowBatch
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import KuduStorageError, SchemaMismatch, WaitTimeout
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.row_changes import RowChange
from kudu_storage.tablet.expiry.clock import ExpiryClock
from kudu_storage.tablet.expiry.ttl import older_than
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.writes.requests import write_request
from kudu_storage.tablet.writes.sole_leader import SoleLeader
lazy from kudu_storage.tablet.maintenance.operations import Maintenance


class Expiry:
    """The expiry of one open tablet. Any number of threads may run passes at once."""

    def __init__(self, leader: SoleLeader, maintenance: Maintenance, column_id: int, seconds: float) -> None:
        self.column_id, self.seconds = column_id, seconds
        self._leader = leader
        self._clock = ExpiryClock(maintenance, seconds, to_micros(leader.rows.applied_timestamp) / 1e6)
        self._counting = _thread.RLock()      # Guards changes of the two counts.
        self._row_count = self._pass_count = 0
        self._error: str | None = None

    def stats(self) -> dict[str, Any]:
        column = self._column_in(self._leader.rows.schema)
        return {"column": None if column is None else column.name, "seconds": self.seconds,
                "rows_expired": self._row_count, "passes": self._pass_count, "error": self._error,
                "clock_ahead_seconds": int(self._clock.ahead_s)}

    def run_pass(self, timeout: float | None) -> Iterator[int]:
        """Delete the rows that are expired now. Yields the row count of each batch, once that is durable."""
        rows, schema = self._leader.rows, None
        try:
            rows.require_usable()
            cutoff_s = self._clock.advance() - self.seconds
            while schema is not (schema := rows.schema):        # An alteration makes the pass begin again.
                try:
                    yield from self._delete(cutoff_s, timeout)
                except SchemaMismatch:
                    if rows.schema is schema:
                        raise
        except (KuduStorageError, OSError, MemoryError) as error:
            rows.require_own()
            self._error = str(error) or type(error).__name__
            rows.require_usable()       # The errors of a closed tablet's files would mislead.
            raise
        with self._counting:
            self._error = None
            self._pass_count += 1

    def _column_in(self, schema: Schema) -> ColumnSchema | None:
        return next((column for column in schema.columns if column.id == self.column_id), None)

    def _delete(self, cutoff_s: float, timeout: float | None) -> Iterator[int]:
        snapshot, view = self._leader.rows.read_point(self._leader.rows.latest)
        if (column := self._column_in(view.schema)) is None:
            raise SchemaMismatch("the ttl column was dropped, so no rows expire",
                                 advice="open the tablet with another ttl, or without one")
        change = RowChange(self, view.schema, RowOp.DELETE, older_than(column, cutoff_s), None, timeout)
        with change.running():
            for request in change.write(TabletScan(view.rowsets, view.memrowsets, view.schema, snapshot,
                                                   columns=change.read.names, predicates=change.predicates)):
                # A request names its columns, so a rename ends the pass.
                if self._column_in(self._leader.rows.schema) != column:
                    return
                row_count = change.note(request, write_request(self._leader, request, timeout))
                with self._counting:
                    self._row_count += row_count
                yield row_count

    def _new_batch(self, schema: Schema) -> RowBatch:
        return self._leader.new_batch(schema)

    def _timeout_error(self, text: str) -> Exception:
        return WaitTimeout(text)
