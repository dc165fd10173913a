"""A guest's transaction. The owner holds its StagedWrite, and drops it when the guest's connection ends."""
from collections.abc import Sequence
from typing import Any

from kudu_storage.common.time_limits import limited
from kudu_storage.embedded.shared.guest_rows import GuestRows
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Condition
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row, ScanResult, row_type


class GuestStaging:
    """It stands in for StagedWrite. Each method is one request."""

    _schema: Schema

    def __init__(self, rows: GuestRows) -> None:
        self._rows = rows
        self._link = rows.link
        self._handle = rows.link.new_handle()

    def begin(self, timeout: float | None) -> Schema:
        with limited(timeout):
            version, known = self._link.call("begin", self._handle.id, timeout), self._rows.description
            self._schema = (known if version == known.version else self._rows.describe()).schema
        return self._schema

    def stage(self, kind: int, values: Sequence[Any], condition: Condition | None) -> dict[str, Any] | None:
        batch = self._rows.new_batch(self._schema)
        batch.add(kind, values)
        sums: dict[str, Any] | None = self._link.call("stage", self._handle.id, int(kind), batch.encoded(), condition)
        return sums

    def get(self, key: Any) -> Row | None:
        row: Row | None = self._link.call("get_staged", self._handle.id, self._rows.plain_key(key))
        return row and row_type(self._schema)(row)

    def scan(self, keys: WantedRange, predicates: Sequence[Predicate]) -> ScanResult:
        result: ScanResult = self._link.call("scan_staged", self._handle.id, tuple(keys), list(predicates))
        return result

    def commit(self) -> None:
        self._link.call("commit", self._handle.id)

    def close(self) -> None:
        self._link.release(self._handle.id)
