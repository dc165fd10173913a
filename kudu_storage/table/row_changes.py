"""Statements: deletes and updates of the rows that a scan or a query has read. Pure, except for a clock.

- All arguments are checked before the first row is read, so a mistake changes nothing.
- A row is written on the condition that the cells that were read are unchanged. If they have changed, the statement
  evaluates the row again. A row that is deleted meanwhile is no error. Only the rows that were written are counted.
- One request is in flight at a time, so the leader need not decide a request on top of the previous one.
- A retry that finds a row changed again holds the tablet: its leader delays other writes until the next retry, for a
  time that doubles. So a statement gets its turn at a hot row. One whose retries outlast the longest hold asks for
  none. A hold orders writes, and no result depends on it.
"""
import contextlib
import itertools
import math
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Protocol, cast

from kudu_storage._native.rows import ArrowRows, ArrowStream, BlockFilter, ColumnBlock, RowBatch, extended_rows
from kudu_storage._native.tablet import cell_value
from kudu_storage.common.limits import MIB
from kudu_storage.errors import (
    ConditionFailed,
    InvalidArgument,
    KuduStorageError,
    RowError,
    RowErrors,
    RowExists,
    RowNotFound,
    WrongType,
)
from kudu_storage.schema.cell_rules import fitting_value
from kudu_storage.schema.records import unrecorded_classes
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import EVERY_ROW, HOLD_MS_MAX, ExpectedRows, column_position, operations_at
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicates, predicates_in
from kudu_storage.table.row_writes import Outcomes, RowRequest

# Of a request's operations, and of its expected rows. Other writes to a tablet wait while a request is decided.
BATCH_BYTES: Final = MIB // 2
# New values are repeated for each row, so blocks of keys are cut into parts with about so many bytes of them.
_VALUE_BYTES_MAX: Final = MIB
_FIRST_HOLD_MS: Final = 25
_HELD_RETRIES: Final = 10
# Without a timeout, a statement gives up after this time and so many retries. One that is too slow for a hold has few.
_RETRIES_S: Final = 30.0
_RETRIES: Final = 40
_SLOW_RETRIES: Final = 4
_ERRORS_MAX: Final = 1000
_LISTED_KEYS_MAX: Final = 5
_ANY_CELL_BYTES: Final = 2**31 - 1


class ChangedTable(Protocol):
    def _new_batch(self, schema: Schema) -> RowBatch: ...
    def _timeout_error(self, text: str) -> Any: ...


class Statement:
    """The writes of one statement. Write each request that it yields, and `note()` its outcomes before the next.

    A statement of the kind UPSERT updates the rows that it has found, and inserts the others.

    Attributes:
        read: The key columns, and then the others that the statement reads.
        row_count: The rows that were written.
        missed: The errors of the first rows that the last attempt has found changed, which were `missed_count`.
    """

    def __init__(self, table: ChangedTable, schema: Schema, op: RowOp, read_names: Iterable[str]) -> None:
        self._table, self._schema, self._op = table, schema, op
        self.expect(read_names)
        self.row_count = self.missed_count = self._rejected_count = self._hold_ms = 0
        self._holder = int.from_bytes(os.urandom(8))
        self._retries_deleted = False       # whether a deleted row counts as a changed one
        self.missed: list[RowError] = []
        self._errors: list[RowError] = []
        self._changed: list[ColumnBlock] = []

    def expect(self, read_names: Iterable[str]) -> None:
        """Set the columns that later requests expect to be unchanged."""
        schema = self._schema
        self._columns = sorted({column_position(schema, name) for name in read_names}
                               - set(range(schema.key_column_count)))
        self.read = schema.project([*schema.primary_keys(), *(schema.names[place] for place in self._columns)])

    def requests(self, op: RowOp, operations: Any, as_read: Any) -> Iterator[RowRequest]:
        """Yield the requests for two Arrow streams of the same rows: their operations, and their columns of `read`."""
        empty, columns = self._table._new_batch(self._schema), [] if op is RowOp.INSERT else self._columns
        unlimited = RowBatch(empty.client_schema, cell_bytes_max=_ANY_CELL_BYTES)
        rows, expected_rows = ArrowRows(operations, empty, op), ArrowRows(as_read, unlimited, RowOp.UPDATE)
        more = True
        while more:
            more, first = expected_rows.fill(expected := unlimited.empty_copy(), BATCH_BYTES), 0
            while first < expected.count:
                request, failure = RowRequest(batch := empty.empty_copy(), self._schema), None
                try:
                    rows.fill(batch, BATCH_BYTES, expected.count - first)
                except InvalidArgument as error:        # The rows before a value that does not fit are written.
                    failure = error
                if batch.count:
                    cells = expected.encoded()[1:] if batch.count == expected.count \
                        else operations_at(expected, range(first, first + batch.count))
                    request.kinds = [op] * batch.count
                    request.conditions = {EVERY_ROW: ExpectedRows(columns, *cells, self._hold_ms, self._holder)}
                    yield request
                if failure is not None:
                    raise failure
                assert batch.count, "the streams have the same rows"
                first += batch.count

    def note(self, request: RowRequest, outcomes: Outcomes) -> int:
        """Count and return the rows that a request has written. Raises the error of those whose outcome is unknown."""
        self.row_count += (row_count := request.batch.count - len(outcomes))
        missed = ConditionFailed, RowExists if request.kinds[0] is RowOp.INSERT else RowNotFound
        changed: dict[int, dict[str, Any]] = {}     # with their current values
        for position, outcome in sorted(outcomes.items()):
            if isinstance(outcome, missed):
                if isinstance(outcome, ConditionFailed) or self._retries_deleted:
                    changed[position] = getattr(outcome, "current", {})
            elif isinstance(outcome, RowError):
                self.add(WriteReport(0, 1, (outcome,)))
            elif isinstance(outcome, Exception):
                raise outcome
        if changed:
            if not self._changed:
                self.missed, self.missed_count = [], 0
            self.missed += [cast(RowError, outcomes[place]) for place in changed][:_ERRORS_MAX - len(self.missed)]
            self.missed_count += len(changed)
            # A leader reports only so many bytes of current values. The other rows get theirs in a retry.
            rows = request.conditions[EVERY_ROW].at(request.batch, changed).cells(request.batch.client_schema)
            read = self._schema.project([self._schema.names[place] for place in rows[0]])
            self._changed.append(ColumnBlock.from_tuples(read, [
                [current.get(column.name, cell_value(column, cell))
                 for column, cell in zip(read, cells.values(), strict=True)]
                for cells, current in zip(rows, changed.values(), strict=True)]))
        return row_count

    def changed_rows(self, timeout_s: float | None) -> Iterator[list[ColumnBlock]]:
        """Yield the rows that were found changed, as the leader had them, until their requests find no more."""
        began, fastest_ms = time.monotonic(), math.inf
        for retry in itertools.count():
            changed, self._changed, self._hold_ms = self._changed, [], 0
            if not changed:
                return
            now, is_slow = time.monotonic(), retry > 0 and fastest_ms > HOLD_MS_MAX
            if (timeout_s is not None and now > began + timeout_s) or (
                    retry >= _SLOW_RETRIES if is_slow else retry >= _RETRIES and now > began + _RETRIES_S):
                error = self._table._timeout_error(f"{self.describe_missed()}, after each of {retry + 1} evaluations")
                error.advice = ("increment() or a faster statement for these rows; compute the slow part of a SQL "
                                "statement first, with CREATE TEMP TABLE ... AS")
                raise error
            if retry < _HELD_RETRIES and not is_slow:
                self._hold_ms = int(min(max(_FIRST_HOLD_MS << retry, 2 * fastest_ms if retry else 0), HOLD_MS_MAX))
            yield changed
            fastest_ms = min(fastest_ms, 1000 * (time.monotonic() - now))

    def describe_missed(self) -> str:
        keys = ", ".join(str(error.key) for error in self.missed[:_LISTED_KEYS_MAX])
        return (f"other writers have changed {self.missed_count} of the statement's rows, which are not written "
                f"({keys}{', ...' * (self.missed_count > _LISTED_KEYS_MAX)})")

    def add(self, report: WriteReport) -> None:
        self.row_count += report.rows
        self._rejected_count += report.refused
        self._errors += report.errors[:_ERRORS_MAX - len(self._errors)]

    def report(self) -> WriteReport:
        return WriteReport(self.row_count, self._rejected_count, tuple(self._errors))


class RowChange(Statement):
    """A `delete_where()` or `update_where()`. Scan for `read` with the `predicates`, and `write()` the blocks."""

    def __init__(self, table: ChangedTable, schema: Schema, op: RowOp, where: Predicates,
                 values: Mapping[str, Any] | None, timeout_s: float | None) -> None:
        self._values = _new_values(schema, values) if op is RowOp.UPDATE else None
        self.predicates = list(predicates_in(where))
        if not self.predicates:
            raise InvalidArgument("no predicate was given, so all rows would match",
                                  advice=f"table[{schema.names[0]!r}].is_not_null(), if that is intended")
        super().__init__(table, schema, op, [predicate.column for predicate in self.predicates])
        self._timeout_s = timeout_s
        self._unrecorded = unrecorded_classes(dict(values or {}), op, schema)
        keys = schema.primary_keys()
        self._keys = BlockFilter(self.read, self.read.project(keys), [])
        self._written = schema.project([*keys, *(() if self._values is None else self._values.schema.names)])

    def write(self, blocks: Iterable[ColumnBlock]) -> Iterator[RowRequest]:
        """Yield the requests for the matching rows, each followed by its retries."""
        for request in self._attempt(blocks):
            request.unrecorded = self._unrecorded
            yield request
            for changed in self.changed_rows(self._timeout_s):
                matching = BlockFilter(self.read, self.read, [(column_position(self.read, one.column), one.kind,
                                                               one.cells) for one in self.predicates])
                yield from self._attempt(map(matching.apply, changed))

    def _attempt(self, blocks: Iterable[ColumnBlock]) -> Iterator[RowRequest]:
        written, read = itertools.tee(blocks)
        return self.requests(self._op, ArrowStream(self._written, self._operations(written), strings_as_binary=True),
                             ArrowStream(self.read, read, strings_as_binary=True))

    def _operations(self, blocks: Iterable[ColumnBlock]) -> Iterator[ColumnBlock]:
        if (values := self._values) is None:
            yield from map(self._keys.apply, blocks)
            return
        step = 1 + _VALUE_BYTES_MAX // (values.cell_bytes + 4 * len(values.schema))
        for block in map(self._keys.apply, blocks):
            for first in range(0, len(block), step):
                yield extended_rows(block, first, min(step, len(block) - first), values, self._written)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Let the errors within say that the call is not atomic. Its end raises RowErrors for rejected rows."""
        try:
            yield
            if (report := self.report()).refused:
                raise RowErrors(report.errors, report.refused)
        except KuduStorageError as error:
            if not isinstance(error, InvalidArgument) or self.row_count:
                verb = "deleted" if self._values is None else "updated"
                error.intact = f"some of the matching rows may be {verb}, and the call can be repeated for the others"
            raise


def _new_values(schema: Schema, values: object) -> ColumnBlock:
    """Return the values as one row. They are converted and checked as those of a single UPDATE are."""
    if not isinstance(values, Mapping):
        raise WrongType(f"the new values must be a dict by column name, not {values!r:.80}")
    if not values:
        raise InvalidArgument("no column to update was given")
    values = {schema.columns[column_position(schema, name)].name: value for name, value in values.items()}
    for name in values:
        if (column := schema.columns[column_position(schema, name)]).is_key:
            raise InvalidArgument(f"cannot update {name!r}, because it is part of the primary key",
                                  advice="insert the rows under their new keys, and delete the old ones")
        if column.immutable:
            raise InvalidArgument(f"cannot update the immutable column {name!r}")
    RowBatch(schema).add(RowOp.UPDATE, WriteOperation(RowOp.UPDATE, schema, values).values)
    columns = schema.project(list(values))
    return ColumnBlock.from_tuples(columns, [[fitting_value(column, values[column.name]) for column in columns]])
