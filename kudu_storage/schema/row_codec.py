"""The slow reference codec for the row operations of a write request (RowOperationsPB). Pure.

The native decoder is tested against it, and the inspection tools use it. Source: common/row_operations.cc, and the
comments in common/row_operations.proto.

    rows            one after the other:
                        u8 operation
                        bitmap, a bit for each client column: the client set it
                        bitmap, a bit for each client column: it is NULL     only if a client column is nullable
                        cells of the columns that are set and not NULL (a NULL for a column that the tablet holds as not
                        nullable still has a cell)
    cell            fixed types: little-endian; byte strings: u64 offset in indirect_data, u64 length
    indirect_data   the bytes of all byte strings

A rejected row is a value, not an exception: `RowOperation.failure` gives the reason, as Kudu's COMMIT entries do. An
unreadable request raises BadFormat for malformed bytes, or Contradiction for schemas that do not match.
"""
import struct
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from kudu_storage.errors import BadFormat, Contradiction
from kudu_storage.schema.cell_text import column_text, debug_text, row_text
from kudu_storage.schema.columns import ColumnList, ColumnSchema

# Kudu's --max_cell_size_bytes: a longer cell makes its row fail, and only its row.
CELL_BYTES_DEFAULT_MAX: Final = 64 * 1024
_INT64_MAX: Final = 2**63 - 1
_INDIRECT: Final = struct.Struct("<QQ")


class RowOp(IntEnum):
    """The values of kudu.RowOperationsPB.Type that a write may hold."""

    INSERT = 1
    UPDATE = 2
    DELETE = 3
    UPSERT = 5
    INSERT_IGNORE = 10
    UPDATE_IGNORE = 11
    DELETE_IGNORE = 12
    UPSERT_IGNORE = 13

    @property
    def is_insert(self) -> bool:
        """Whether the operation carries an entire row, as inserts and upserts do."""
        return self in _INSERTS

    @property
    def is_update(self) -> bool:
        return self in (RowOp.UPDATE, RowOp.UPDATE_IGNORE)

    @property
    def is_delete(self) -> bool:
        return self in (RowOp.DELETE, RowOp.DELETE_IGNORE)

    @property
    def is_upsert(self) -> bool:
        return self in (RowOp.UPSERT, RowOp.UPSERT_IGNORE)


_INSERTS: Final = frozenset({RowOp.INSERT, RowOp.INSERT_IGNORE, RowOp.UPSERT, RowOp.UPSERT_IGNORE})
_RANGE_OPS: Final = {0: "UNKNOWN", 4: "SPLIT_ROW", 6: "RANGE_LOWER_BOUND", 7: "RANGE_UPPER_BOUND",
                     8: "EXCLUSIVE_RANGE_LOWER_BOUND", 9: "INCLUSIVE_RANGE_UPPER_BOUND"}


@dataclass(frozen=True, slots=True)
class RowFailure:
    """Why a row was rejected: the name of Kudu's status code, and the message."""

    code: str
    message: str

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


@dataclass(slots=True)
class RowOperation:
    """One decoded row operation, indexed by the tablet's column positions.

    For an insert or upsert, `cells` is the entire row with defaults filled in. For an update it is the key and the
    changed columns, and for a delete the key. None is NULL. `isset` marks the columns that the client set: any column
    for inserts and upserts, and the changed ones for updates. If `failure` is set, the cells may be incomplete.
    """

    op: RowOp
    cells: dict[int, bytes | None] = field(default_factory=dict)
    isset: set[int] = field(default_factory=set)
    failure: RowFailure | None = None
    error_ignored: bool = False     # UPDATE_IGNORE that named an immutable column

    def fail_once(self, code: str, message: str) -> None:
        """Keep the first failure, as Kudu does."""
        if self.failure is None:
            self.failure = RowFailure(code, message)

    def key_cells(self, tablet_schema: ColumnList) -> list[bytes]:
        """Return the key's cells. Raises BadFormat if the key is incomplete."""
        cells = [self.cells.get(i) for i in range(tablet_schema.key_column_count)]
        if any(cell is None for cell in cells):
            raise BadFormat(f"the {self.op.name} operation does not set every key column")
        return [cell for cell in cells if cell is not None]

    def text(self, tablet_schema: ColumnList) -> str:
        """Format the operation as Kudu's tools do (DecodedRowOperation::ToString)."""
        if self.failure is not None:
            return f"row error: {self.failure}"
        if self.op.is_insert:
            return f"{self.op.name.replace('_', ' ')} {row_text(tablet_schema, self.cells)}"
        key = row_text(tablet_schema, self.cells, tablet_schema.key_column_count)
        if self.op.is_delete:
            return f"MUTATE {key} DELETE"
        changes = ", ".join(f"{tablet_schema.columns[i].name}={debug_text(tablet_schema.columns[i], self.cells[i])}"
                            for i in self.cells if i >= tablet_schema.key_column_count)
        return f"MUTATE {key} SET {changes}"


# -- schemas -----------------------------------------------------------------------------------------------------------
def map_columns(client_schema: ColumnList, tablet_schema: ColumnList) -> list[int]:
    """The tablet's position of each client column, found by name.

    Raises Contradiction for an unknown column, one of another type, and a required column that the client lacks.
    """
    mapping = []
    for column in client_schema:
        position = tablet_schema.find(column.name)
        if position is None:
            raise Contradiction(f"Client provided column {column_text(column)} not present in tablet")
        if not same_type(column, tablet_schema.columns[position]):
            _, _, wanted = column_text(tablet_schema.columns[position]).partition(" ")
            _, _, found = column_text(column).partition(" ")
            raise Contradiction(f"The column '{column.name}' must have type {wanted} found {found}")
        mapping.append(position)
    seen = set(mapping)
    for i, column in enumerate(tablet_schema):
        if i not in seen and column.write_default is None and not column.nullable:
            raise Contradiction(f"Client missing required column: {column_text(column)}")
    return mapping


def same_type(a: ColumnSchema, b: ColumnSchema) -> bool:
    if a.type is not b.type or a.nullable != b.nullable:
        return False
    if a.type.is_decimal:
        return (a.precision, a.scale) == (b.precision, b.scale)
    return a.type.name != "VARCHAR" or a.length == b.length


# -- decoding ----------------------------------------------------------------------------------------------------------
def decode_row_operations(rows: bytes, indirect_data: bytes, client_schema: ColumnList, tablet_schema: ColumnList, *,
                          auto_incrementing_counter: int | None = None,
                          cell_bytes_max: int = CELL_BYTES_DEFAULT_MAX) -> list[RowOperation]:
    """Decode all operations of one write request.

    `auto_incrementing_counter` comes from WriteRequestPB.auto_incrementing_column. It is the last value assigned before
    this request, or None if the request has none.
    """
    return _Decoder(rows, indirect_data, client_schema, tablet_schema, auto_incrementing_counter, cell_bytes_max).all()


def given_operations(rows: bytes, indirect_data: bytes,
                     schema: ColumnList) -> list[tuple[RowOp, dict[int, bytes | None]]]:
    """Return the operations as encode_row_operations() takes them: with only the client's cells, and unchecked."""
    return list(_Decoder(rows, indirect_data, schema, schema, None, 0).given())


class _Decoder:
    """The position in one request's bytes, and the state that all its rows share."""

    def __init__(self, rows: bytes, indirect_data: bytes, client_schema: ColumnList, tablet_schema: ColumnList,
                 counter: int | None, cell_bytes_max: int) -> None:
        self.rows = rows
        self.at = 0
        self.indirect_data = indirect_data
        self.client = client_schema
        self.tablet = tablet_schema
        self.mapping = map_columns(client_schema, tablet_schema)
        self.has_nullables = any(c.nullable for c in client_schema)
        self.bitmap_bytes = (len(client_schema) + 7) // 8
        self.cell_bytes_max = cell_bytes_max
        # -1 is below every valid counter: a row that needs a value then fails.
        self.counter = -1 if counter is None else counter
        self.defaults: dict[int, bytes | None] = {
            i: c.write_default for i, c in enumerate(tablet_schema) if c.write_default is not None or c.nullable}

    def all(self) -> list[RowOperation]:
        operations = []
        while self.at < len(self.rows):
            operation = RowOperation(self._op())
            if operation.op.is_insert:
                self._insert(operation)
            else:
                self._mutation(operation)
            operations.append(operation)
        return operations

    def given(self) -> Iterator[tuple[RowOp, dict[int, bytes | None]]]:
        while self.at < len(self.rows):
            op, (isset, null) = self._op(), self._bitmaps()
            yield op, {i: None if column.nullable and _bit(null, i) else self._cell(column)
                       for i, column in enumerate(self.client) if _bit(isset, i)}

    def _op(self) -> RowOp:
        number = self._take(1, "operation type")[0]
        try:
            return RowOp(number)
        except ValueError:
            if number in _RANGE_OPS:
                raise BadFormat(f"Invalid write operation type {_RANGE_OPS[number]}") from None
            raise BadFormat(f"Unknown operation type: {number}") from None

    def _take(self, count: int, what: str) -> bytes:
        taken = self.rows[self.at:self.at + count]
        if len(taken) < count:
            raise BadFormat(f"row operations end inside {what} at offset {self.at}", offset=self.at)
        self.at += count
        return taken

    def _bitmaps(self) -> tuple[bytes, bytes]:
        isset = self._take(self.bitmap_bytes, "the isset bitmap")
        null = self._take(self.bitmap_bytes, "the null bitmap") if self.has_nullables else bytes(self.bitmap_bytes)
        return isset, null

    def _cell(self, column: ColumnSchema) -> bytes:
        """The next cell, as the tablet's column has it."""
        if not column.type.is_binary:
            return self._take(column.type.width_bytes, f"column {column.name!r}")
        offset, length = _INDIRECT.unpack(self._take(_INDIRECT.size, f"column {column.name!r}"))
        if offset + length > len(self.indirect_data):
            raise BadFormat(f"column {column.name!r}: bytes {offset} to {offset + length} are outside the "
                            f"{len(self.indirect_data)} bytes of indirect data")
        return self.indirect_data[offset:offset + length]

    def _checked_cell(self, operation: RowOperation, column: ColumnSchema) -> bytes:
        """The next cell; one that is too long fails the row, and reading goes on."""
        cell = self._cell(column)
        if column.type.is_binary and len(cell) > self.cell_bytes_max:
            operation.fail_once("Invalid argument", f"value too large for column '{column.name}' ({len(cell)} bytes, "
                                                    f"maximum is {self.cell_bytes_max} bytes)")
        return cell

    # -- inserts and upserts
    def _insert(self, operation: RowOperation) -> None:
        isset, null = self._bitmaps()
        operation.cells.update(self.defaults)
        for client_position, position in enumerate(self.mapping):
            column = self.tablet.columns[position]
            if not _bit(isset, client_position):
                self._unset_column(operation, position, column)
                continue
            operation.isset.add(position)
            if not _bit(null, client_position):
                operation.cells[position] = (self._given_auto_increment(operation, column) if column.auto_incrementing
                                             else self._checked_cell(operation, column))
            elif column.nullable:
                operation.cells[position] = None
            else:
                operation.fail_once("Invalid argument",
                                    f"NULL values not allowed for non-nullable column: {column_text(column)}")
                self._cell(column)
        operation.cells = dict(sorted(operation.cells.items()))

    def _unset_column(self, operation: RowOperation, position: int, column: ColumnSchema) -> None:
        if column.auto_incrementing:
            operation.cells[position] = self._next_auto_increment(operation)
            operation.isset.add(position)
        elif not column.nullable and column.write_default is None:
            operation.fail_once("Invalid argument", f"No value provided for required column: {column_text(column)}")

    def _next_auto_increment(self, operation: RowOperation) -> bytes:
        # These end the whole request in Kudu too: no row after it is read.
        if operation.op.is_upsert:
            raise BadFormat("auto-incrementing column should be set for UPSERT/UPSERT_IGNORE operations")
        if self.counter == _INT64_MAX:
            raise BadFormat("max auto-incrementing column value reached")
        if self.counter < 0:
            raise BadFormat("invalid auto-incrementing column value")
        self.counter += 1
        return self.counter.to_bytes(8, "little", signed=True)

    def _given_auto_increment(self, operation: RowOperation, column: ColumnSchema) -> bytes:
        if not operation.op.is_upsert:
            raise BadFormat("auto-incrementing column should not be set for INSERT/INSERT_IGNORE operations")
        cell = self._cell(column)
        value = int.from_bytes(cell, "little", signed=True)
        if value < 0:
            raise BadFormat("auto-incrementing column value must be greater than zero")
        self.counter = max(self.counter, value)
        return cell

    # -- updates and deletes
    def _mutation(self, operation: RowOperation) -> None:
        isset, null = self._bitmaps()
        key_count = self.client.key_column_count
        if self.mapping[:key_count] != list(range(self.tablet.key_column_count)):
            raise Contradiction("the key columns of the request are not the tablet's")
        for position in range(key_count):
            self._key_cell(operation, position, _bit(isset, position), _bit(null, position))
        for client_position in range(key_count, len(self.mapping)):
            if _bit(isset, client_position):
                position = self.mapping[client_position]
                is_null = _bit(null, client_position)
                if operation.op.is_update:
                    self._changed_cell(operation, position, is_null)
                else:
                    self._stray_cell(operation, self.tablet.columns[position], is_null)
        if operation.op.is_update and not operation.isset:
            self._fail_empty_update(operation)

    def _key_cell(self, operation: RowOperation, position: int, is_set: bool, is_null: bool) -> None:
        column = self.tablet.columns[position]
        if not is_set:
            operation.fail_once("Invalid argument", f"No value provided for key column: {column_text(column)}")
        elif is_null:
            operation.fail_once("Invalid argument", f"NULL values not allowed for key column: {column_text(column)}")
            self._cell(column)
        else:
            operation.cells[position] = self._cell(column)

    def _changed_cell(self, operation: RowOperation, position: int, is_null: bool) -> None:
        column = self.tablet.columns[position]
        if column.immutable:
            if operation.op is RowOp.UPDATE:
                operation.fail_once("Immutable", f"UPDATE not allowed for immutable column: {column_text(column)}")
            else:
                operation.error_ignored = True
            if not is_null:
                self._cell(column)
        elif not is_null:
            operation.cells[position] = self._checked_cell(operation, column)
            operation.isset.add(position)
        elif column.nullable:
            operation.cells[position] = None
            operation.isset.add(position)
        else:
            operation.fail_once("Invalid argument",
                                f"NULL value not allowed for non-nullable column: {column_text(column)}")
            self._cell(column)

    def _stray_cell(self, operation: RowOperation, column: ColumnSchema, is_null: bool) -> None:
        operation.fail_once("Invalid argument", f"DELETE should not have a value for column: {column_text(column)}")
        if not is_null or not column.nullable:
            self._cell(column)

    def _fail_empty_update(self, operation: RowOperation) -> None:
        key = row_text(self.tablet, operation.cells, self.tablet.key_column_count)
        operation.fail_once("Invalid argument", f"No fields updated, key is: {key}")


def _bit(bitmap: bytes, index: int) -> bool:
    return bitmap[index >> 3] >> (index & 7) & 1 == 1


# -- encoding ----------------------------------------------------------------------------------------------------------
def encode_row_operations(operations: Iterable[tuple[int, Mapping[int, bytes | None]]],
                          client_schema: ColumnList) -> tuple[bytes, bytes]:
    """`rows` and `indirect_data` as a client writes them.

    Each operation is its number and the cells that the client sets, by the client's column positions; None is NULL.
    A NULL for a column that is not nullable is written as clients do, with a cell of zeros; decoding refuses the row.
    """
    rows = bytearray()
    indirect = bytearray()
    has_nullables = any(c.nullable for c in client_schema)
    for op, cells in operations:
        rows.append(op)
        rows += _bitmap(cells, len(client_schema))
        if has_nullables:
            rows += _bitmap([i for i, cell in cells.items() if cell is None], len(client_schema))
        for i, column in enumerate(client_schema):
            if i in cells and (cells[i] is not None or not column.nullable):
                rows += _encode_cell(column, cells[i], indirect)
    return bytes(rows), bytes(indirect)


def _bitmap(positions: Iterable[int], column_count: int) -> bytes:
    bits = sum(1 << i for i in positions)
    return bits.to_bytes((column_count + 7) // 8, "little")


def _encode_cell(column: ColumnSchema, cell: bytes | None, indirect: bytearray) -> bytes:
    if not column.type.is_binary:
        return bytes(column.type.width_bytes) if cell is None else cell
    offset = len(indirect)
    indirect += cell or b""
    return _INDIRECT.pack(offset, len(cell or b""))
