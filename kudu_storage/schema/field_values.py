"""Converts between the fields of objects and the values of columns, by the fields' annotations. Pure.

An enum is stored as its value, and a collection or a nested object as JSON text. A value that its annotation would not
bring back from JSON, such as a datetime in a plain `dict`, is refused. The column's own rules apply afterwards.
"""
from __future__ import annotations

import datetime
import enum
import inspect
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache, partial
from itertools import repeat
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar
from uuid import UUID

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.field_types import ANY, Field, FieldType, fields_of, is_model
from kudu_storage.schema.plain_values import plain_value

if TYPE_CHECKING:
    from kudu_storage.schema.schema import Schema

_Object = TypeVar("_Object")
_MISFITS: Final = (ValueError, TypeError, ArithmeticError, RecursionError)
_COLUMN_VALUES: Final = (str, bytes, int, float, Decimal, datetime.date, UUID)


def column_of(field: Field, schema: Schema) -> str:
    """Return the field's name, or an alias if the table has only that."""
    for alias in field.aliases:
        if schema.find(field.name) is None and schema.find(alias) is not None:
            return alias
    return field.name


def require_resolved(name: str, kind: FieldType) -> None:
    if kind.form == "unresolved":
        raise InvalidArgument(f"the annotation {kind.cls!r} of field {name!r} cannot be evaluated",
                              advice="define or import its classes at the top level of the module")


# -- writing -----------------------------------------------------------------------------------------------------------
def stored_value(field: Field, value: Any, is_lenient: bool = False) -> Any:
    """Return a field's value as its column takes it. Raises InvalidArgument.

    With `is_lenient`, as for any tuple, a value that a column can hold need not match the annotation.
    """
    kind = field.type
    if value is None or (is_lenient and isinstance(value, _COLUMN_VALUES)):
        return value
    try:
        if kind.is_json:
            return json_text(to_json(kind, value))
        if kind.form == "enum" or (kind.cls is UUID and isinstance(value, str)):
            value = kind.cls(value)
        if isinstance(value, enum.Enum):
            return value.value
        if isinstance(value, dict | list) and not is_lenient:
            require_resolved(field.name, kind)
            raise ValueError("it would be read back as text, because the field is not annotated as a dict or a list")
        if kind.form == "text" and not issubclass(kind.cls, _COLUMN_VALUES):
            return to_json(kind, value)
    except _MISFITS as error:
        raise InvalidArgument(f"field {field.name!r} cannot be stored: {error}") from None
    return value


def to_json(kind: FieldType, value: Any) -> Any:
    if value is None:
        return None
    match kind.form:
        case "plain":
            return _plain(kind, value)
        case "enum":
            return to_json(ANY, kind.cls(value).value)
        case "text" if isinstance(value, datetime.date | datetime.time) and isinstance(value, kind.cls):
            if kind.cls is not datetime.date or not isinstance(value, datetime.datetime):
                return value.isoformat()
        case "text" if isinstance(value, kind.cls) or kind.cls(str(value)) == value:
            return str(value)
        case "list" if isinstance(value, list | tuple | set | frozenset):
            found = [to_json(kind.parts[0], item) for item in value]
            return sorted(found, key=repr) if isinstance(value, set | frozenset) else found
        case "tuple" if isinstance(value, list | tuple):
            return [to_json(part, item) for part, item in zip(kind.parts, value, strict=True)]
        case "dict" if isinstance(value, Mapping):
            return {_key_text(kind.parts[0], key): to_json(kind.parts[1], item) for key, item in value.items()}
        case "object" if type(value) is kind.cls:
            fields = {field.name: to_json(field.type, getattr(value, field.name)) for field in fields_of(kind.cls)}
            if getattr(value, "__pydantic_root_model__", False):
                return fields["root"]
            return to_json(ANY, getattr(value, "model_extra", None) or {}) | fields
        case "union":
            for member in kind.parts:
                with suppress(*_MISFITS):
                    if _from_json(kind, data := to_json(member, value)) == value:
                        return data
        case "any":
            with suppress(*_MISFITS):
                if json.loads(json.dumps(value)) == value:
                    return value
    raise ValueError(f"its annotation would not restore {value!r:.80} from JSON")


def _plain(kind: FieldType, value: Any) -> Any:
    if not isinstance(value, int | float if issubclass(kind.cls, float) else int if issubclass(kind.cls, int) else str):
        raise ValueError(f"{value!r:.80} is not of type {kind.cls.__name__}")
    return value


def _key_text(kind: FieldType, key: Any) -> str:
    data = to_json(kind, key)
    if _key_of(kind, text := data if isinstance(data, str) else json.dumps(data)) != key:
        raise ValueError(f"its annotation would not restore the key {key!r:.80} from JSON")
    return text


# -- reading -----------------------------------------------------------------------------------------------------------
def objects_of(cls: type[_Object], names: Sequence[str], rows: Sequence[tuple[Any, ...]]) -> list[_Object]:
    """Return an object for each row. Only fields that need a conversion run Python code of this package for each row.

    Raises InvalidArgument, and whatever the class raises for its arguments.
    """
    columns: dict[str, Iterable[Any]] = {}
    unused = list(names)
    for field in fields_of(cls):
        if (name := next((one for one in (field.name, *field.aliases) if one in names), None)) is not None:
            require_resolved(field.name, field.type)
            cells = map(itemgetter(names.index(name)), rows)
            convert = _model_reader(field.type) if is_model(cls) else reader_of(field.type)
            columns[field.name] = cells if convert is None else map(partial(_converted, name, convert), cells)
            unused = [one for one in unused if one != name]
        elif field.is_required:
            raise InvalidArgument(f"field {field.name!r} of {cls.__name__} has no default, and the rows have no such "
                                  "column", advice=f"a class whose required fields are among {', '.join(names)}")
    if getattr(cls, "model_config", {}).get("extra") == "allow":
        columns.update((name, map(itemgetter(names.index(name)), rows)) for name in unused)
    if not columns:
        raise InvalidArgument(f"no field of {cls.__name__} is among the columns {', '.join(names)}")
    key: Any = cls
    if list(columns) == _positional_fields(key):
        return list(map(cls, *columns.values()))
    return list(map(_constructor(key), map(dict, map(zip, repeat(list(columns)), zip(*columns.values(), strict=True)))))


def _converted(column: str, convert: Callable[[Any], Any], cell: Any) -> Any:
    try:
        return None if cell is None else convert(cell)
    except _MISFITS as error:
        raise InvalidArgument(f"column {column!r} has {cell!r:.80}, which does not fit its field: {error}") from error


def _model_reader(kind: FieldType) -> Callable[[Any], Any] | None:
    """A model converts all values by itself, but parses JSON text only for a field of pydantic's type Json."""
    if kind.form == "enum":         # A Literal of an enum's members takes only those.
        return reader_of(kind)
    return json.loads if kind.is_json and all(type(one).__name__ != "Json" for one in kind.constraints) else None


def reader_of(kind: FieldType) -> Callable[[Any], Any] | None:
    if kind.is_json:
        return lambda text: _from_json(kind, json.loads(text))
    if kind.cls is UUID:
        return lambda cell: UUID(bytes=cell) if isinstance(cell, bytes) else UUID(str(cell))
    if kind.form == "enum" or (kind.form == "text" and not issubclass(kind.cls, _COLUMN_VALUES)):
        return partial(_from_json, kind)
    return None


def _from_json(kind: FieldType, data: Any) -> Any:
    if data is None or kind.form == "any":
        return data
    match kind.form:
        case "plain":
            return _plain(kind, data)
        case "enum":
            return kind.cls(data)
        case "text" if isinstance(data, str):
            return getattr(kind.cls, "fromisoformat", kind.cls)(data)
        case "list" if isinstance(data, list):
            return kind.cls([_from_json(kind.parts[0], item) for item in data])
        case "tuple" if isinstance(data, list):
            return tuple(_from_json(part, item) for part, item in zip(kind.parts, data, strict=True))
        case "dict" if isinstance(data, dict):
            return kind.cls({_key_of(kind.parts[0], key): _from_json(kind.parts[1], one) for key, one in data.items()})
        case "object" if is_model(kind.cls):
            return _constructor(kind.cls)(data)
        case "object" if isinstance(data, dict):
            return _constructor(kind.cls)({field.name: _from_json(field.type, data[field.name])
                                           for field in fields_of(kind.cls) if field.name in data})
        case "union":
            for member in sorted(kind.parts, key=partial(_distance, data)) if isinstance(data, dict) else kind.parts:
                with suppress(*_MISFITS):
                    return _from_json(member, data)
    raise ValueError(f"{data!r:.80} does not match the annotation")


def _distance(data: dict[str, Any], member: FieldType) -> tuple[bool, int]:
    """Rank a union's member: whether one of its Literals rules it out, and how many values it has no field for."""
    if member.form != "object":
        return False, 0
    fields = fields_of(member.cls)
    return (any(one.type.choices and one.name in data and data[one.name] is not None
                and data[one.name] not in map(plain_value, one.type.choices) for one in fields),
            len(data.keys() - {one.name for one in fields}))


def _key_of(kind: FieldType, text: str) -> Any:
    return _from_json(kind, json.loads(text) if issubclass(kind.cls or str, int | float) else text)


@lru_cache(maxsize=512)
def _positional_fields(cls: Any) -> list[str]:
    parameters = () if is_model(cls) else inspect.signature(cls).parameters.values()
    return [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD]


@lru_cache(maxsize=512)
def _constructor(cls: Any) -> Callable[[Any], Any]:
    """Return a function that makes an object from a dict by field name."""
    if is_model(cls):
        if "by_name" not in inspect.signature(cls.model_validate).parameters:
            raise Unsupported(f"{cls.__name__}.model_validate() cannot take fields by name",
                              advice="a model of pydantic 2.11 or newer")
        return partial(cls.model_validate, strict=False, by_name=True, by_alias=False)
    later = [field.name for field in fields_of(cls) if not field.is_argument]

    def construct(values: dict[str, Any]) -> Any:
        assigned = {name: values.pop(name) for name in later if name in values}
        made = cls(**values)
        for name, value in assigned.items():
            object.__setattr__(made, name, value)
        return made

    return construct
