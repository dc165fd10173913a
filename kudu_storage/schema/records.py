"""The forms of a row or a key whose values have names, which are matched with columns by those names. Pure.

 N1  The fields of a dataclass or a pydantic model are always matched by name.
 N2  So are those of a sequence with names, such as a named tuple or a Row, if each names a column. If none does, they
     are matched by position.
 N3  If only some do, they are matched by position with a warning, unless that would put one of them into another column
     than the one it names. Then the record is refused.
 N4  A key is taken from any record that names all key columns. Otherwise N2 and N3 apply to the key columns.
"""
from __future__ import annotations

import datetime
from collections.abc import Mapping, Sequence
from decimal import Decimal
from types import NoneType
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, TypeAlias

from kudu_storage.common.caller_warnings import warn_caller
from kudu_storage.errors import InvalidArgument, WrongType

if TYPE_CHECKING:
    from kudu_storage.schema.row_codec import RowOp
    from kudu_storage.schema.schema import Schema


class Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class Model(Protocol):
    @property
    def model_fields_set(self) -> set[str]: ...


Record: TypeAlias = Mapping[Any, Any] | Sequence[Any] | Dataclass | Model | None
_SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes, Decimal, datetime.date, datetime.datetime})


def is_object(record: object) -> bool:
    """Whether it is an instance of a dataclass or of a pydantic model, and no collection."""
    cls = type(record)
    return (hasattr(cls, "__dataclass_fields__") or hasattr(cls, "model_fields_set")) \
        and not isinstance(record, Mapping | Sequence)


def row_by_name(record: Any, schema: Schema, kind: RowOp | None = None) -> Any:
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
        is_partial = verb == "UPDATE" and hasattr(record, "model_fields_set")
        return _field_values(record, schema, _given_fields(record) if is_partial else None)
    if not (names := _names_of(record)):
        return record
    if not set(columns := schema.names).issuperset(names):
        check_positions(record, schema, columns)
        return record
    return _named_values(record, names, schema)


def _is_row(first: object, schema: Schema) -> bool:
    """Whether a list's first item is a row. kudu-python takes a time as its text and its format."""
    if isinstance(first, tuple) and schema.columns[0].type.name == "UNIXTIME_MICROS":
        return not (len(first) == 2 and all(isinstance(part, str) for part in first))
    return isinstance(first, dict | tuple) or is_object(first)


def key_by_name(key: Any, schema: Schema) -> Any:
    """Return a key as a dict of key columns if it is matched by name, and otherwise as it is (N4)."""
    if is_object(key):
        return _field_values(key, schema, set())
    if not (names := _names_of(key)):
        return key
    columns = schema.primary_keys()
    if set(columns) <= set(names):
        return {name: value for name, value in _named_values(key, names, schema).items() if name in columns}
    check_positions(key, schema, columns)
    return key


def check_positions(record: Any, schema: Schema, columns: list[str]) -> None:
    """Warn of or refuse a sequence that is to be matched with these columns by position, as N3 says."""
    names = _names_of(record)
    if set(names).isdisjoint(schema.names):
        return
    problem = (f"the fields of {type(record).__name__} ({', '.join(names)}) differ from the columns "
               f"({', '.join(columns)})")
    if any(name in columns and columns.index(name) != position for position, name in enumerate(names)):
        raise InvalidArgument(f"{problem}, and come in another order",
                              advice="the columns' names, or tuple(record) to match them by position")
    warn_caller(f"{problem}, so they are matched by position; pass tuple(record) if that is intended")


def _names_of(record: Any) -> Sequence[str]:
    """Named tuples have `_fields`. Our own rows and those of sqlite3 have keys()."""
    if not issubclass(type(record), Sequence):
        return ()
    return list(record._fields if hasattr(record, "_fields") else record.keys() if hasattr(record, "keys") else ())


def _named_values(record: Any, names: Sequence[str], schema: Schema) -> dict[str, Any]:
    if hasattr(type(record), "_field_defaults") and not _SCALARS.issuperset(map(type, record)):
        return _field_values(record, schema, None)
    if len(values := dict(zip(names, record, strict=True))) < len(names):
        raise InvalidArgument(f"the record has two fields of the same name: {', '.join(names)}",
                              advice="tuple(record) to match them by position")
    return values


def _given_fields(model: Model) -> set[str]:
    """pydantic does not notice when a default is changed in place, as by `model.tags.append()`."""
    from kudu_storage.schema.field_types import fields_of, is_model
    from kudu_storage.schema.round_trips import check_unchanged_default

    cls: Any = type(model)
    given = set(model.model_fields_set)
    for field in fields_of(cls):
        if field.type.is_json and field.name not in given:
            value: Any = getattr(model, field.name, None)
            if is_model(nested := type(value)) and cls.model_fields[field.name].default_factory is nested:
                if (assigned := _given_fields(value)) and assigned - _given_fields(nested()):   # Validators assign too.
                    given.add(field.name)
            elif field.default is not None and value != field.default:
                given.add(field.name)
            elif field.default is None and cls.model_fields[field.name].default_factory is not None:
                check_unchanged_default(model, field)
    return given


def _field_values(record: Any, schema: Schema, only: set[str] | None) -> dict[str, Any]:
    """Return an object's values by column name. With `only`, it has just these fields and the key."""
    from kudu_storage.schema import field_types, field_values, round_trips  # Programs without objects start faster.

    written = []
    values = {name: field_values.stored_value(field_types.Field(name, field_types.ANY, False, None), value)
              for name, value in (getattr(record, "model_extra", None) or {}).items()
              if only is None or name in only or name in schema.primary_keys()}
    for field in field_types.fields_of(type(record)):
        name = field_values.column_of(field, schema) if field.aliases else field.name
        column = None if (position := schema.find(name)) is None else schema.columns[position]
        if only is None or field.name in only or (column is not None and column.is_key):
            if name in values:
                raise InvalidArgument(f"two fields of {type(record).__name__} belong to column {name!r}")
            value = field_values.stored_value(field, getattr(record, field.name), record)
            if value is not None or column is None or not column.auto_incrementing:
                values[name] = value
                if column is not None:
                    written.append((field, column, value))
    if only != set():
        if not isinstance(record, tuple):
            round_trips.check_cells(values, schema)
        round_trips.check_round_trip(record, written)
    return values
