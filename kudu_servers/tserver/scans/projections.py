"""Validates a request's projection, and matches its columns with the tablet's by name. Pure.

Clients send the same projection again and again, and checking it takes longer than reading a row by its key. So both
steps cache their results. The rules are those of Kudu's common/wire_protocol.cc and common/schema.cc.
"""
from collections.abc import Sequence
from typing import Any, Final

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tserver.scans.refusals import invalid
from kudu_storage.common.limits import COLUMN_COUNT_MAX, COLUMN_ID_MAX, KIB
from kudu_storage.common.protos import pb
from kudu_storage.schema import types
from kudu_storage.schema.schema import AUTO_INCREMENTING_NAME, ColumnSchema, Schema
from kudu_storage.tablet.scans.served_scan import DELETED, ScanColumns
from kudu_storage.tablet.stores.schema_caches import schema_cache

IS_DELETED: Final = 18      # kudu.DataType of the virtual column
_BOOL: Final = types.BY_NAME["BOOL"]
_REMEMBERED_COUNT_MAX: Final = 1024
_REMEMBERED_BYTES_MAX: Final = 8 * KIB      # of the columns of one request


class AskedColumns:
    """A request's columns, which form a valid schema. Created by asked_columns(), and compared by identity."""

    def __init__(self, serialized: Sequence[bytes]) -> None:
        self.messages: list[pb.ColumnSchemaPB] = [pb.ColumnSchemaPB.FromString(one) for one in serialized]
        self._is_small = _is_small(serialized)
        for column in self.messages:
            check_defaults(column, TabletError.INVALID_SCHEMA)
        if (flaw := _flaw_of(self.messages)) is not None:
            raise invalid(TabletError.INVALID_SCHEMA, flaw)
        kinds = [types.BY_NUMBER.get(column.type, _BOOL) for column in self.messages]
        self.string_count = sum(kind.is_binary for kind in kinds)
        self.fixed_bytes = sum(kind.width_bytes for kind in kinds)      # of a row

    def projection(self, layout: Any, *, ordered: bool, is_diff: bool) -> ScanColumns:
        """Match the columns with the layout of the tablet's view. Raises TabletRefusal: MISMATCHED_SCHEMA."""
        return (_remembered_projection if self._is_small else _projection)(self, layout, ordered, is_diff)


def asked_columns(messages: Sequence[pb.ColumnSchemaPB]) -> AskedColumns:
    """Validate a request's columns. Raises TabletRefusal: INVALID_SCHEMA."""
    if len(messages) > COLUMN_COUNT_MAX:
        raise invalid(TabletError.INVALID_SCHEMA,
                      f"the projection has {len(messages)} columns, the limit is {COLUMN_COUNT_MAX}")
    serialized = tuple([column.SerializeToString() for column in messages[:]])
    return _remembered_columns(serialized) if _is_small(serialized) else AskedColumns(serialized)


def _is_small(serialized: Sequence[bytes]) -> bool:
    return sum(map(len, serialized)) <= _REMEMBERED_BYTES_MAX


def check_defaults(column: pb.ColumnSchemaPB, code: TabletError) -> None:
    """Raise TabletRefusal with `code` if a default value is shorter than the column's type."""
    kind = types.BY_NUMBER.get(column.type, _BOOL)
    for name in ("read_default_value", "write_default_value"):
        if column.HasField(name) and len(getattr(column, name)) < kind.width_bytes:
            raise TabletRefusal(code, AppStatus.CORRUPTION,
                                f"column {column.name!r:.300}: its {name} has fewer than {kind.width_bytes} bytes")


def _flaw_of(columns: Sequence[pb.ColumnSchemaPB]) -> str | None:
    names: set[str] = set()
    for place, column in enumerate(columns):
        flaw = None
        if column.HasField("id"):
            flaw = "must not have a column ID in a request"
        elif column.is_key and (column.is_nullable or (place and not columns[place - 1].is_key)):
            flaw = "is a key column, so it must come before the others and not be nullable"
        elif not column.name or column.name in names:
            flaw = "must have a unique, non-empty name"
        elif column.name == AUTO_INCREMENTING_NAME and columns[0].is_key and not column.is_auto_incrementing:
            flaw = "has a reserved name"
        elif column.type == IS_DELETED and (column.is_nullable or not column.HasField("read_default_value")):
            flaw = "is virtual, so it must have a read default and not be nullable"
        if flaw is not None:
            return f"column {column.name!r:.300} {flaw}"
        names.add(column.name)
    return None


def matching_column(schema: Schema, asked: pb.ColumnSchemaPB) -> ColumnSchema:
    """The tablet's column of this name and type. Raises TabletRefusal: MISMATCHED_SCHEMA."""
    place = schema.find(asked.name)
    if place is None:
        # Applications look for these words to tell that a column was dropped under them.
        raise invalid(TabletError.MISMATCHED_SCHEMA,
                      f"Some columns are not present in the current schema: {asked.name!s:.300}")
    column, attributes = schema.columns[place], asked.type_attributes
    wanted: tuple[int, ...] = ()
    given: tuple[int, ...] = ()
    if column.type.is_decimal:
        wanted, given = (column.precision, column.scale), (attributes.precision, attributes.scale)
    elif column.type.name == "VARCHAR":
        wanted, given = (column.length,), (attributes.length,)
    if (asked.type, asked.is_nullable, given) != (column.type.number, column.nullable, wanted):
        sizes = f"({', '.join(map(str, wanted))})" if wanted else ""
        raise invalid(TabletError.MISMATCHED_SCHEMA, f"column {column.name!r} must have type {column.type.name}{sizes} "
                                                     f"{'NULLABLE' if column.nullable else 'NOT NULL'}")
    return column


def _projection(asked: AskedColumns, layout: Any, ordered: bool, is_diff: bool) -> ScanColumns:
    schema: Schema = layout.schema
    shown: list[str] = []
    constants: list[ColumnSchema] = []
    lacks_deleted = is_diff
    for column in asked.messages:
        if column.type != IS_DELETED:
            shown.append(matching_column(schema, column).name)
        elif lacks_deleted:
            shown.append(DELETED)
            lacks_deleted = False
        else:
            constants.append(_constant_column(len(constants), column.read_default_value[0] != 0))
            shown.append(constants[-1].name)
    if lacks_deleted:
        raise invalid(TabletError.MISMATCHED_SCHEMA, "a diff scan needs a column of type IS_DELETED")
    if len(schema) + len(constants) >= COLUMN_COUNT_MAX:
        raise invalid(TabletError.INVALID_SCHEMA,
                      f"including virtual columns, the scan has {COLUMN_COUNT_MAX} columns or more, which is too many")
    keys = schema.primary_keys() if ordered else []
    names = tuple(name for name in dict.fromkeys([*shown, *keys]) if name != DELETED)
    places = {name: place for place, name in enumerate([*names, DELETED])}
    return ScanColumns(Schema((*schema, *constants)) if constants else schema, names,
                      [places[name] for name in shown], [places[name] for name in keys])


def _constant_column(number: int, value: bool) -> ColumnSchema:
    """Return a virtual column with a constant value. No store has its id, so each row shows its read default."""
    return ColumnSchema(f"{DELETED} {number}", _BOOL, id=COLUMN_ID_MAX - number, read_default=bytes([value]))


_remembered_columns = schema_cache(_REMEMBERED_COUNT_MAX // 4)(AskedColumns)
_remembered_projection = schema_cache(_REMEMBERED_COUNT_MAX)(_projection)
