"""The requests that write a list of rows, and their outcome. Pure."""
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from kudu_storage.common.limits import MIB
from kudu_storage.errors import KuduStorageError, RowError, RowErrors, WrongType
from kudu_storage.schema.records import is_object
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.result import Row
from kudu_storage.table.row_writes import Outcomes, RowRequest, TableBase, key_as_record

# A tablet keeps only the first 100,000 errors of a request, and each row needs its outcome.
_REQUEST_ROWS_MAX: Final = 10_000
_REQUEST_BYTES_MAX: Final = 4 * MIB


class RowList:
    """One call of `insert_many()` or its like. All rows are encoded before the first request is sent."""

    def __init__(self, table: TableBase[Any, Any, Any], kind: RowOp, records: Iterable[Any]) -> None:
        if hasattr(type(records), "columns") and hasattr(type(records), "__arrow_c_stream__"):
            raise WrongType(f"a {type(records).__name__} is not a list of rows", advice="apply_arrow()")
        if not isinstance(records, Iterable) or isinstance(records, Mapping | str | bytes) or is_object(records) or (
                isinstance(records, tuple) and type(records) is not tuple):
            raise WrongType(f"{records!r:.80} is not a list of rows", advice=f"{kind.name.lower()}() for one row")
        self._table, self.kind = table, kind
        # An iterator may yield one dict again and again, so it is not read ahead.
        self.records = records if isinstance(records, Iterator) else list(records)
        self.requests: list[RowRequest] = []
        self._unchanged: list[WriteOperation] = []      # the updates of objects that are as they were read
        self._is_alone = self.is_encoded = False
        self._row_count = self.written_count = 0
        self._errors: list[RowError] = []

    @classmethod
    def of_unchanged(cls, table: TableBase[Any, Any, Any], operation: WriteOperation) -> RowList:
        """Return the list for a call of `update()`, which raises its row's own error."""
        rows = cls(table, RowOp(operation.kind), [])
        rows._unchanged, rows._is_alone = [operation], True
        return rows

    def encoding(self) -> Iterator[None]:
        """Add the records to the requests, in short steps. Raises what a write of a row alone would raise for its
        values.
        """
        table, kind, requests = self._table, int(self.kind), self.requests
        records = map(key_as_record, self.records) if self.kind is RowOp.DELETE else iter(self.records)
        may_alter = isinstance(self.records, Iterator)      # Its code may change the schema between two rows.
        following = iter(()) if may_alter else records
        for record in records:
            try:
                last = requests[-1] if requests and table._takes_plain_rows else None
                if last is None or (may_alter and table._write_schema is not last.schema):
                    self._add_record(record)
                else:
                    for left in last.batch.add_plain(kind, record, following, last.schema, last.kinds,
                                                     _REQUEST_ROWS_MAX, _REQUEST_BYTES_MAX):
                        self._add_record(left)
            except Exception as error:
                error.add_note(f"This concerns the row at index {self._count_encoded()}. No row was written.")
                raise
            yield
        self._row_count, self.is_encoded = self._count_encoded(), True

    def _count_encoded(self) -> int:
        return len(self._unchanged) + sum(len(request.kinds) for request in self.requests)

    def _add_record(self, record: Any) -> None:
        if (operation := self._table._checked_operation(self.kind, record))._is_needless:
            self._unchanged.append(operation)
        else:
            self._add(operation)

    def _add(self, operation: WriteOperation) -> None:
        last, schema = self.requests[-1] if self.requests else None, operation.schema
        if last is None or last.schema is not schema \
                or len(last.kinds) >= _REQUEST_ROWS_MAX or last.batch.size_bytes >= _REQUEST_BYTES_MAX:
            self.requests.append(last := RowRequest(self._table._new_batch(schema), schema))
        last.add(operation)

    def unchanged_keys(self) -> list[tuple[Any, ...]]:
        """Return the keys of the unchanged objects. Look them up, and pass the result to `skip_unchanged()`."""
        return [operation._key() for operation in self._unchanged]

    def skip_unchanged(self, rows: Iterable[Row | None]) -> None:
        """An unchanged object needs no write. It is sent only to fail if its row is missing."""
        for operation, row in zip(self._unchanged, rows, strict=True):
            if row is None:
                self._add(operation)
            else:
                self.written_count += 1

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Surround the writes of all requests. Raises RowErrors at the end if rows were rejected."""
        try:
            yield
        except KuduStorageError as error:
            if self.written_count:
                error.intact = f"at least {self.written_count} of {self._row_count} rows were written"
            raise
        if self._errors:
            raise RowErrors(self._errors, len(self._errors))

    def count(self, request: RowRequest, outcomes: Outcomes) -> None:
        """Record a request's outcomes. Raises the error of a row whose outcome is unknown."""
        self.written_count += len(request.kinds) - len(outcomes)
        for _, outcome in sorted(outcomes.items()):
            if isinstance(outcome, RowError) and not self._is_alone:
                self._errors.append(outcome)
            elif isinstance(outcome, Exception):
                raise outcome
