"""Writes the rows of a SQL statement that reads them, as table/row_changes.py says.

H1  The query of an UPDATE or DELETE returns the cells that it reads. An UPSERT looks its rows up at the same snapshot.
H2  The query runs again for the rows that have changed, at a new snapshot. That comes last, because a connection runs
    one query at a time.
H3  Of an UPSERT's rows with one key, the first is checked, and the others follow it without a condition.
"""
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kudu_storage._native.columns.arrow import ArrowStream
from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.process.extras import import_pyarrow
from kudu_storage.query.dml.row_queries import CHANGED_KEYS
from kudu_storage.query.row_stream import RowStream
from kudu_storage.query.source import Target
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.row_changes import Statement
lazy from kudu_storage.query.connection import SqlConnection

type Key = tuple[Any, ...]


class CheckedWrites(Statement):
    """A statement whose batches end with the columns of `read_names`. `again` gives its query's rows to a sink."""

    def __init__(self, connection: SqlConnection, target: Target, operation: str, read_names: Sequence[str],
                 again: Callable[[Callable[[RowStream], None]], None]) -> None:
        schema = target.source.schema
        super().__init__(target.table, schema, KINDS[operation], schema.names if operation == "upsert" else read_names)
        self._connection, self._target, self._read_count, self._again = connection, target, len(read_names), again
        self._keys = schema.project(schema.primary_keys())
        self._wanted: set[Key] | None = None        # in the retry of an UPSERT

    def write(self, rows: RowStream, operation: str) -> WriteReport:
        """It is a Sink."""
        write = self._upsert if self._op is RowOp.UPSERT else self._change
        write(rows)
        for changed in () if rows.has_failed else self.changed_rows(None):
            self._wanted = self._keys_in(changed)
            keys = ArrowStream(self._keys, [ColumnBlock.from_tuples(self._keys, self._wanted)], narrow_decimals=True,
                               strings_as_binary=self._connection._strings_as_binary)
            self._connection.register(CHANGED_KEYS, import_pyarrow().table(keys).rename_columns(
                [f"k{place}" for place in range(len(self._keys))]))
            try:
                self._again(write)
            finally:
                self._connection.unregister(CHANGED_KEYS)
        return self.report()

    def _keys_in(self, blocks: Iterable[ColumnBlock]) -> set[Key]:
        return {row[:len(self._keys)] for block in blocks for row in block.to_tuples()}

    def _send(self, op: RowOp, operations: Any, as_read: Any) -> None:
        for request in self.requests(op, operations, as_read):
            self.note(request, self._target.table._write_operations(request, self._target.timeout_s))

    def _change(self, rows: RowStream) -> None:
        (written, read), first = itertools.tee(rows), len(rows.schema) - self._read_count
        self._send(self._op, _selected(rows.schema, written, range(first)),
                   _selected(rows.schema, read, [*range(len(self._keys)), *range(first, len(rows.schema))]))

    def _upsert(self, rows: RowStream) -> None:
        table, names, seen = self._target.table, self._keys.names, set[Key]()
        version, every_column = table.version_column, range(len(rows.schema))
        for batch in rows:
            keys = ColumnBlock.from_tuples(self._keys, zip(*(batch[name].to_pylist() for name in names), strict=True))
            places = {place: key for place, key in enumerate(keys.to_tuples())
                      if self._wanted is None or key in self._wanted}
            found = table.get_many(list(places.values()), at=self._connection._snapshots.current().timestamp)
            versions = batch[version].to_pylist() if version in batch.schema.names else [None] * len(batch)
            updated, inserted, plain = {}, {}, {}
            for (place, key), row in zip(places.items(), found, strict=True):
                # The leader rejects a row without a version, and ignores a late one.
                is_late = version is not None and (versions[place] is None or (
                    row is not None and row[version] is not None and versions[place] <= row[version]))
                if is_late or key in seen or len(every_column) == len(names):
                    plain[place] = key
                elif row is None:
                    inserted[place] = key
                else:
                    updated[place] = row
                seen.add(key)
            for op, chosen, read in (RowOp.UPDATE, updated, self.read), (RowOp.INSERT, inserted, self._keys):
                if chosen:
                    self._send(op, _selected(rows.schema, [batch.take(list(chosen))], every_column), ArrowStream(
                        read, [ColumnBlock.from_tuples(read, chosen.values())], strings_as_binary=True))
            changed = self._keys_in(self._changed) if plain else set()
            if unchecked := [place for place, key in plain.items() if key not in changed]:
                self.add(self._target.write(_selected(rows.schema, [batch.take(unchecked)], every_column), "upsert"))


def _selected(schema: Any, batches: Iterable[Any], places: Sequence[int]) -> RowStream:
    return RowStream(import_pyarrow().schema([schema.field(place) for place in places]),
                     (batch.select(places) for batch in batches), lambda: None)
