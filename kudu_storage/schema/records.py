"""The forms of a row or a key whose values have names, which are matched with columns by those names. Pure.

- The fields of a dataclass or a pydantic model are always matched by name.
- So are those of a sequence with names, such as a named tuple or a Row, if each names a column. If none does, they are
  matched by position.
- If only some do, the record is refused.
- A key is taken from any record that names all key columns. Otherwise the rules for sequences apply to the key columns.
"""
import datetime
from collections.abc import Hashable, Iterable, Mapping, Sequence
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType
from typing import Any, ClassVar, Final, Protocol

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.origins import is_new_model, origin_of
from kudu_storage.schema.plain_values import is_local_time_utc
lazy from kudu_storage.schema import enum_members, nested_fields, object_rows, write_back
lazy from kudu_storage.schema.row_codec import RowOp


class Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class Model(Protocol):
    @property
    def model_fields_set(self) -> set[str]: ...


type Record = Mapping[Any, Any] | Sequence[Any] | Dataclass | Model | None
_SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes, Decimal, datetime.date, datetime.datetime})


def is_object(record: object) -> bool:
    """Whether it is an instance of a dataclass or of a pydantic model, and no collection."""
    cls = type(record)
    return (hasattr(cls, "__dataclass_fields__") or hasattr(cls, "model_fields_set")) \
        and not isinstance(record, Mapping | Sequence)


def prepared(record: Any, kind: RowOp, schema: ColumnList, table: Hashable, expect: object = None) -> Any:
    """Return the record for a write to this table: its Changes if it is an object that was read, or else itself.

    Raises InvalidArgument for the update of an object whose changes are unknown, unless `expect` has all its fields.
    """
    if type(record) in (dict, tuple, list) or (verb := kind._name_.removesuffix("_IGNORE")) == "DELETE":
        return record
    if (origin := origin_of(record)) is not None and origin.source.table == table and origin.source.is_latest \
            and (changes := _write_back().changes_of(record, origin, kind, schema, expect)) is not None:
        return changes
    if verb == "UPDATE" and (is_object(record) or hasattr(record, "_fields")) and not is_new_model(record) \
            and not _expects_all(record, schema, expect):
        raise InvalidArgument(
            f"the changes of this {type(record).__name__} are unknown, because it is new or a copy, or cannot remember "
            "its row; an update of all its fields would undo the changes of other writers",
            advice="update() with a dict of the key and the changed values, or upsert() to replace the row")
    return record


def _expects_all(record: Any, schema: ColumnList, expect: object) -> bool:
    if not isinstance(expect, Mapping) or not isinstance(row := row_by_name(record, schema), Mapping):
        return False
    guarded = {*range(len(schema.primary_keys())), *(position_of_field(schema, name) for name in expect)}
    return guarded.issuperset(position_of_field(schema, name) for name in row)


def unrecorded_classes(record: Any, kind: RowOp, schema: ColumnList) -> tuple[type, ...]:
    """Return the classes of whose enums the table must record members before this write. Raises InvalidArgument."""
    if type(record) not in (dict, tuple, list) and (is_object(record) or hasattr(type(record), "_field_defaults")):
        classes = () if object_rows.is_recorded(type(record), schema) else (type(record),)
        return () if kind.is_delete else classes
    if isinstance(record, dict | frozendict | tuple | list) and not _SCALARS.issuperset(
            map(type, record if isinstance(record, tuple | list) else record.values())):
        holders = unrecorded_members(_cells_of(record, schema), schema)
        return () if kind.is_delete else holders
    return ()


def unrecorded_members(cells: Iterable[tuple[str, Any]], schema: ColumnList) -> tuple[type, ...]:
    """Like unrecorded_classes(), for values with the names of their columns."""
    holders = dict.fromkeys(enum_members.holder_of(type(value), column) for column, value in cells
                            if isinstance(value, Enum))
    return tuple(cls for cls in holders if not object_rows.is_recorded(cls, schema))


def _cells_of(record: Mapping[Any, Any] | Sequence[Any], schema: ColumnList) -> Iterable[tuple[str, Any]]:
    if isinstance(record, Sequence):
        return zip(_names_of(record) or schema.names, record, strict=False)
    by_position = dict(enumerate(schema.names))
    return ((by_position.get(key, key), value) for key, value in record.items())


@cache
def _write_back() -> Any:
    return write_back


def row_by_name(record: Any, schema: ColumnList, kind: RowOp | None = None) -> Any:
    """Return a row as a dict if it is matched by name, and otherwise as it is. Raises InvalidArgument.

    A delete takes only the key, and an update leaves out the fields that a pydantic model was not given.
    """
    if type(record) is list:
        if record and type(record[0]) not in _SCALARS and _is_row(record[0], schema):
            raise WrongType("a list of rows is not a valid record", advice="insert_many(), upsert_many() or the like")
        return record
    verb = None if kind is None else kind._name_.removesuffix("_IGNORE")
    if verb == "DELETE":
        return key_by_name(record, schema)
    if is_object(record):
        return _field_values(record, schema, None, is_update=verb == "UPDATE")
    if not (names := _names_of(record)):
        return record
    if not set(columns := schema.names).issuperset(names):
        check_positions(record, schema, columns)
        return record
    return _named_values(record, names, schema)


def _is_row(first: object, schema: ColumnList) -> bool:
    """Whether a list's first item is a row. kudu-python takes a time as its text and its format."""
    if isinstance(first, tuple) and schema.columns[0].type.name == "UNIXTIME_MICROS":
        return not (len(first) == 2 and all(isinstance(part, str) for part in first))
    return isinstance(first, dict | frozendict | tuple) or is_object(first)


def key_by_name(key: Any, schema: ColumnList) -> Any:
    """Return a key as a dict of key columns if it is matched by name, and otherwise as it is."""
    if is_object(key):
        return _field_values(key, schema, set())
    if not (names := _names_of(key)):
        return key
    columns = schema.primary_keys()
    if set(columns) <= set(names):
        return {name: value for name, value in _named_values(key, names, schema).items() if name in columns}
    check_positions(key, schema, columns)
    return key


def check_positions(record: Any, schema: ColumnList, columns: list[str]) -> None:
    """Refuse a sequence that would be matched with these columns by position, although it names some."""
    if not set(names := _names_of(record)).isdisjoint(schema.names):
        raise InvalidArgument(f"the fields of {type(record).__name__} ({', '.join(names)}) differ from the columns "
                              f"({', '.join(columns)})",
                              advice="the columns' names, or tuple(record) to match them by position")


def _names_of(record: Any) -> Sequence[str]:
    """Named tuples have `_fields`. Our own rows and those of sqlite3 have keys()."""
    if not issubclass(type(record), Sequence):
        return ()
    return list(record._fields if hasattr(record, "_fields") else record.keys() if hasattr(record, "keys") else ())


def _named_values(record: Any, names: Sequence[str], schema: ColumnList) -> dict[str, Any]:
    if hasattr(type(record), "_field_defaults") and _needs_annotations(record):
        return _field_values(record, schema, None)
    if len(values := dict(zip(names, record, strict=True))) < len(names):
        raise InvalidArgument(f"the record has two fields of the same name: {', '.join(names)}",
                              advice="tuple(record) to match them by position")
    return values


def _needs_annotations(record: tuple[Any, ...]) -> bool:
    """Whether a named tuple has a value that is converted, or one that is refused unless it is declared naive."""
    return not _SCALARS.issuperset(map(type, record)) or (not is_local_time_utc() and any(
        type(value) is datetime.datetime and value.tzinfo is None for value in record))


def _field_values(record: Any, schema: ColumnList, only: set[str] | None, *, is_update: bool = False) -> dict[str, Any]:
    is_partial = is_update and hasattr(record, "model_fields_set")
    row = object_rows.row_of(record, schema, object_rows.given_fields(record) if is_partial else only)
    return nested_fields.with_former_names(type(record), schema, row)
