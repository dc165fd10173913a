"""The rows that a chain of backups leaves, as streams of deletes and upserts for the table's last definition.

Columns and tablets are matched by ID, since a name or a range may have been dropped and added again.
"""
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Final

lazy from pyarrow import compute

from kudu_storage.client.backup.chains import StoredBackup
from kudu_storage.client.backup.parts import DELETE, UPSERT, arrow_schema, read_part
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import BadFormat, CorruptionError
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.schema.cell_text import python_value
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.schema import ColumnSchema, Schema

# Each part goes to one tablet, so several are read in turns to keep several servers busy.
_PARTS_AT_ONCE: Final = 4


class Rows:
    """An Arrow stream of batches. Its `error` is what ended it early, of which Arrow passes on only the text."""

    def __init__(self, schema: Schema, batches: Iterable[Sequence[Any]]) -> None:
        self._columns, self._batches = schema, batches
        self._schema = arrow_schema(schema, strings_as_binary=True)
        self.error: BaseException | None = None

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return import_pyarrow().RecordBatchReader.from_batches(self._schema, self._read()).__arrow_c_stream__()

    def pieces(self) -> Iterator[tuple[Rows, int]]:
        """Yield a few batches at a time, as a stream that can be read repeatedly, and its size in bytes."""
        batches = iter(self._batches)
        while piece := list(islice(batches, _PARTS_AT_ONCE)):
            yield Rows(self._columns, piece), sum(values.nbytes for columns in piece for values in columns)

    def _read(self) -> Iterator[Any]:
        try:
            for columns in self._batches:
                yield import_pyarrow().RecordBatch.from_arrays(columns, schema=self._schema)
        except BaseException as error:
            self.error = error
            raise


class Replay:
    """The rows of a chain, with the columns of its last backup or of the table's `later` schema.

    Raises CorruptionError if its backups contradict each other.
    """

    def __init__(self, chain: Sequence[StoredBackup], later: Schema | None = None) -> None:
        self._last = chain[-1].metadata.definition
        # Kudu's job records only a column's current default, so the oldest is the best guess at its first one.
        self._oldest: dict[int | None, ColumnSchema] = {}
        for backup in chain:
            schema = backup.metadata.definition.table.schema
            if [one.id for one in schema.key_columns] != [one.id for one in self._last.table.schema.key_columns] or any(
                    self._oldest.setdefault(column.id, column).type is not column.type for column in schema):
                raise CorruptionError("the backup's columns do not fit those of the other backups of its chain",
                                      path=str(backup.path))
        if later is not None:
            self._last = replace(self._last, table=replace(self._last.table, schema=later))
            self._oldest.update({column.id: column for column in later})

    def deletes(self, backup: StoredBackup) -> Rows:
        """Return the keys that a backup deletes."""
        keys = Schema(self._last.table.schema.key_columns)
        return Rows(keys, (columns[:len(keys)] for columns in self._rows(backup, DELETE)))

    def upserts(self, backup: StoredBackup) -> Rows:
        """Return a backup's other rows. A column that was added later has the value that these rows had in it."""
        pyarrow, schema = import_pyarrow(), self._last.table.schema
        positions = {column.id: position for position, column in enumerate(backup.metadata.definition.table.schema)}
        defaults = {column.id: pyarrow.scalar(_default(self._oldest[column.id]), kind)
                    for column, kind in zip(schema, arrow_schema(schema, strings_as_binary=True).types, strict=True)
                    if column.id not in positions}
        return Rows(schema, ([pyarrow.repeat(defaults[column.id], len(columns[0])) if column.id in defaults
                              else columns[positions[column.id]] for column in schema]
                             for columns in self._rows(backup, UPSERT)))

    def _rows(self, backup: StoredBackup, action: int) -> Iterator[list[Any]]:
        if not backup.is_incremental and action == DELETE:
            return
        waiting = (self._rows_of_part(backup, part, action) for part in backup.parts)
        reading = deque(islice(waiting, _PARTS_AT_ONCE))
        while reading:
            if (columns := next(reading[0], None)) is None:
                reading.popleft()
                reading.extend(islice(waiting, 1))
            else:
                reading.rotate()
                yield columns

    def _rows_of_part(self, backup: StoredBackup, part: Location, action: int) -> Iterator[list[Any]]:
        schema = backup.metadata.definition.table.schema
        for number, columns in enumerate(read_part(part, schema, backup.key, incremental=backup.is_incremental)):
            if number == 0 and not self._is_of_remaining_tablet(backup, columns):
                return
            if backup.is_incremental:
                actions = columns.pop()
                if not set(actions.unique().to_pylist()) <= {UPSERT, DELETE}:
                    raise BadFormat("a row is marked neither as an upsert nor as a delete", path=str(part))
                is_wanted = compute.equal(actions, action)
                columns = [values.filter(is_wanted) for values in columns]
            yield columns

    def _is_of_remaining_tablet(self, backup: StoredBackup, columns: Sequence[Any]) -> bool:
        """Whether the first row, and so its entire part, is of a tablet that the last backup still has."""
        definition = backup.metadata.definition
        if definition.tablets.keys() <= self._last.tablets.keys():
            return True
        rules = definition.table.partition_schema
        key = [_first_cell(column, values) for column, values in zip(rules.schema.key_columns, columns, strict=False)]
        return any(rules.contains(partition, key) for tablet_id, partition in definition.tablets.items()
                   if tablet_id in self._last.tablets)


def _default(column: ColumnSchema) -> object:
    return column.read_default if column.type.is_binary else python_value(column, column.read_default)


def _first_cell(column: ColumnSchema, values: Any) -> bytes:
    if column.type.is_binary:
        return bytes(values[0].as_py())
    if column.type.name in ("UNIXTIME_MICROS", "DATE"):     # as numbers, since Python's years end with 9999
        values = values.view(f"int{8 * column.type.width_bytes}")
    return any_cell_of(column, values[0].as_py())
