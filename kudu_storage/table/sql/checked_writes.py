"""Writes the rows of a SQL statement that reads its own table, as table/row_changes.py says.

- A row is expected to have the cells that it had in the evaluation, in the columns that this has read. Those that the
  query does not return are looked up.
- No retry sees the statement's own writes. Retries come last, because a connection runs one query at a time.
    - If each row depends on no other row of the table, only the changed rows are evaluated again.
    - Otherwise, a statement that has written nothing begins again at a new snapshot.
    - Otherwise it is evaluated at its snapshot, but with the current versions of the changed rows. If that gives the
      written rows as they were written, it is as if the other writers had come first, and the rest is written too.
    - Otherwise it fails. So does one whose input cannot be read again.
- Of an UPSERT's rows with one key, the first is checked, and the others follow it without a condition.
"""
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import RowErrors
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.row_changes import Statement
from kudu_storage.table.sql.dml.row_queries import RowQuery
from kudu_storage.table.sql.evaluation import Evaluation, Key
from kudu_storage.table.sql.row_stream import RowStream, add_outcome
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.source import Target
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.syntax import CLOCK_NAMES, Node, columns_in, is_scalar, nodes_in
from kudu_storage.table.sql.write_checks import Spool, spool

_VOLATILE_FUNCTIONS: Final = ("gen_random_uuid", "get_current_timestamp", "now", "random", "today", "uuid", "uuidv4",
                              "uuidv7")
_COPY_INPUT: Final = "write those rows by their keys; next time, first read the input with CREATE TEMP TABLE ... AS"
_COPY_SUBQUERY: Final = ("write those rows by their keys; next time, first keep what the statement needs of "
                         "other rows with CREATE TEMP TABLE ... AS")


class CheckedQuery(NamedTuple):
    """The query of a statement.

    Attributes:
        run: Runs it again.
        returned_names: Its batches end with these columns, as they were read.
        may_compare_rows: A single use of the table may let a row depend on others, as in a window.
        free_places: Returns the places of the columns that depend on no table, such as `now()`.
    """

    run: Callable[[Evaluation], AbstractContextManager[RowStream]]
    returned_names: Sequence[str]
    has_pipe: bool
    may_compare_rows: bool
    free_places: Callable[[], Collection[int]]


class CheckedWrites(Statement):
    """The writes of a statement, whose first evaluation is `evaluation`. The caller raises `failure`, if any."""

    def __init__(self, connection: StatementRunner, target: Target, operation: str, query: CheckedQuery) -> None:
        schema = target.source.schema
        super().__init__(target.table, schema, KINDS[operation], ())
        self._connection, self._target, self._query = connection, target, query
        self._keys = schema.project(schema.primary_keys())
        self.evaluation = Evaluation(target.source, connection._as_read)
        self.failure: Exception | None = None

    def write(self, rows: RowStream, operation: str) -> WriteReport:
        """It is a Sink."""
        first, is_upsert = self.evaluation, self._op is RowOp.UPSERT
        if is_upsert and not (first.use_count or first.is_scanned):
            return self._target.write(rows, operation)
        self._retries_deleted = is_upsert or first.use_count != 1 or self._query.may_compare_rows
        with spool(rows.schema, may_spill=self._connection._database.may_spill) if self._retries_deleted \
                else nullcontext() as kept:
            self._write(rows if kept is None else kept.passing(rows))
            retries = self._retried_alone() if kept is None else self._retried_together(kept)
            while not rows.has_failed:
                try:
                    batches = next(retries, None)
                except Exception as error:      # Nothing is in flight, so the count is exact.
                    rejected = f", {self._rejected_count} were rejected" if self._rejected_count else ""
                    add_outcome(error, f"{self.row_count} rows are written{rejected}; statements are not atomic")
                    self.failure = error
                    return WriteReport(self.row_count)
                if batches is None:
                    break
                rows.row_count += sum(map(len, batches))
                self._write(batches)
        return self.report()

    # -- retries, each of which yields the batches to write ------------------------------------------------------------
    def _retried_alone(self) -> Iterator[list[Any]]:
        for blocks in self.changed_rows(None):
            changed = {row[:len(self._keys)]: dict(zip(block.schema.names, row, strict=True))
                       for block in blocks for row in block.to_tuples()}
            with self._again(None, changed, is_partial=True) as rows:
                batches = list(rows)
            yield batches

    def _retried_together(self, first: Spool) -> Iterator[list[Any]]:
        settled: dict[Key, int] | None = None       # a digest of the rows with each key
        for blocks in self.changed_rows(None):
            moment, changed, free = None, {}, self._query.free_places()
            if not (self.row_count or self._rejected_count):
                settled = {}
            else:
                if settled is None:
                    settled = {}
                    for batch in first.batches():
                        self._digest(batch, free, settled)
                keys = list(self._keys_in(blocks))
                changed = {key: row for key, row in zip(keys, self._target.table.get_many(keys), strict=True)
                           if row is not None or self._op is RowOp.UPSERT}      # else it stays deleted
                if not changed:
                    continue
                settled = {key: digest for key, digest in settled.items() if key not in changed}
                moment, changed = self.evaluation.moment, {**self.evaluation.changed, **changed}
            found: dict[Key, int] = {}
            with self._again(moment, changed) as rows:
                batches = [batch.filter([key not in settled for key in self._digest(batch, free, found)])
                           for batch in rows if len(batch)]
            if not settled.items() <= found.items():
                raise self._conflict("the rows that it has written depend on them", _COPY_SUBQUERY)
            settled = found
            yield batches

    @contextmanager
    def _again(self, *arguments: Any, is_partial: bool = False) -> Iterator[RowStream]:
        if self._query.has_pipe or self.evaluation.has_read_stream:
            raise self._conflict("its pipe or stream cannot be read again for them", _COPY_INPUT)
        self.evaluation = Evaluation(self._target.source, self._connection._as_read, *arguments, is_partial=is_partial)
        with self._query.run(self.evaluation) as rows:
            yield rows
        if (failure := rows.take_failure()) is not None:
            raise failure

    def _conflict(self, why: str, advice: str) -> RowErrors:
        error = RowErrors([*self._errors, *self.missed], self._rejected_count + self.missed_count)
        error.detail, error.advice = f"{self.describe_missed()}, and {why}", advice
        error.args = (error.detail,)
        return error

    def _digest(self, batch: Any, free: Collection[int], digests: dict[Key, int]) -> list[Key]:
        """Add a batch's rows to the digests of their keys, and return the keys."""
        keys = self._keys_of(batch)
        cells = (_bits(values) for place, values in enumerate(batch.columns) if place not in free)
        for row in zip(keys, *cells, strict=True):
            digests[row[0]] = hash((digests.get(row[0]), row))
        return keys

    # -- writes --------------------------------------------------------------------------------------------------------
    def _write(self, batches: Iterable[Any]) -> None:
        seen: set[Key] = set()
        version = self._target.table.version_column if self._op is RowOp.UPSERT else None
        for batch in filter(len, batches):
            self.expect(filter(None, [*self.evaluation.read_names.copy(), *self._query.returned_names, version]))
            if self._op is RowOp.UPSERT:
                self._upsert(batch, version, seen)
            else:
                self._change(batch)

    def _change(self, batch: Any) -> None:
        first = batch.num_columns - len(self._query.returned_names)
        as_read: Any = _OwnBatch(batch.select([*range(len(self._keys)), *range(first, batch.num_columns)]))
        if len(as_read.schema) < len(self.read):
            found = self._looked_up(self._keys_of(batch))       # A range partition may have been dropped.
            batch = batch.filter([row is not None for row in found])
            as_read = self._stream(self.read, filter(None, found))
        self._send(self._op, batch.select(range(first)), as_read)

    def _upsert(self, batch: Any, version: str | None, seen: set[Key]) -> None:
        keys = self._keys_of(batch)
        versions = batch[version].to_pylist() if version in batch.schema.names else [None] * len(batch)
        updated, inserted, plain = {}, {}, {}
        for place, (key, row) in enumerate(zip(keys, self._looked_up(keys), strict=True)):
            # The leader rejects a row without a version, and ignores a late one.
            is_late = version is not None and (versions[place] is None or (
                row is not None and row[version] is not None and versions[place] <= row[version]))
            if is_late or key in seen or batch.num_columns == len(self._keys):
                plain[place] = key
            elif row is None:
                inserted[place] = key
            else:
                updated[place] = row
            seen.add(key)
        for op, chosen, read in (RowOp.UPDATE, updated, self.read), (RowOp.INSERT, inserted, self._keys):
            if chosen:
                self._send(op, batch.take(list(chosen)), self._stream(read, chosen.values()))
        changed = self._keys_in(self._changed) if plain else set()
        if unchecked := [place for place, key in plain.items() if key not in changed]:
            self.add(self._target.write(_OwnBatch(batch.take(unchecked)), "upsert"))

    def _looked_up(self, keys: Sequence[Key]) -> list[Any]:
        """Return the rows as the evaluation has seen them."""
        changed, at = self.evaluation.changed, self.evaluation.moment.timestamp
        stored = iter(self._target.table.get_many([key for key in keys if key not in changed], at=at))
        return [changed[key] if key in changed else next(stored) for key in keys]

    def _stream(self, schema: Any, rows: Iterable[Any]) -> ArrowStream:
        """Return some columns of rows that were looked up, or the keys of new rows."""
        names = schema.names
        cells = (row if type(row) is tuple else [row[name] for name in names] for row in rows)
        return ArrowStream(schema, [ColumnBlock.from_tuples(schema, cells)], strings_as_binary=True)

    def _send(self, op: RowOp, operations: Any, as_read: Any) -> None:
        for request in self.requests(op, _OwnBatch(operations), as_read):
            self.note(request, self._target.table._write_operations(request, self._target.timeout_s))

    def _keys_of(self, batch: Any) -> list[Key]:
        cells = zip(*(batch.column(batch.schema.names.index(name)).to_pylist() for name in self._keys.names),
                    strict=True)
        return ColumnBlock.from_tuples(self._keys, cells).to_tuples()

    def _keys_in(self, blocks: Iterable[ColumnBlock]) -> set[Key]:
        return {row[:len(self._keys)] for block in blocks for row in block.to_tuples()}


def free_places(query: RowQuery, tree: Node) -> set[int]:
    """Return the places of the columns whose values depend on no table, in a query that calls no macro."""
    items = tree.get("select_list", [])
    if any(node.get("class") == "STAR" or "unnest" in fold(node.get("function_name", "")) for node in nodes_in(items)):
        return set()        # An item may be several columns.
    free = {place for place, item in enumerate(items) if is_scalar(item, *_VOLATILE_FUNCTIONS) and all(
        fold(".".join(column["column_names"])) in CLOCK_NAMES for column in columns_in(item))}
    return free if query.cells is None else {place for place, cells in enumerate(query.cells) if free >= {*cells}}


def _bits(values: Any) -> list[Any]:
    """Return values whose hashes differ if the cells do. Python's are equal for -1 and -2, and differ for NaNs."""
    arrow = import_pyarrow()
    is_raw = arrow.types.is_primitive(values.type) and values.type not in (arrow.bool_(), arrow.null())
    return list((values.view(arrow.binary(values.type.byte_width)) if is_raw or arrow.types.is_decimal(values.type)
                 else values).to_pylist())


class _OwnBatch:
    """Stored cells that Python cannot read pass without a warning only in a stream of one of our classes."""

    def __init__(self, batch: Any) -> None:
        self.schema, self._batch = batch.schema, batch

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._batch.__arrow_c_stream__()
