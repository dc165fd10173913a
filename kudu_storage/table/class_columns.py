"""The columns that hold the fields of a dataclass, a named tuple or a pydantic model. Pure."""
import datetime
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.declarations import NAIVE_TIMES, TIMES, Declaration
from kudu_storage.schema.enum_members import members_within
from kudu_storage.schema.field_types import FieldType, field_infos, fields_of, is_validated, validation_paths
from kudu_storage.schema.field_values import column_of, require_resolved, stored_value
from kudu_storage.schema.nested_fields import shadowed_alias
from kudu_storage.schema.schema import Schema
from kudu_storage.table.evolution import type_text

# A subclass comes before its base.
_TYPES: Final = {bool: "bool", int: "int64", float: "double", str: "string", bytes: "binary",
                 datetime.datetime: "timestamp", datetime.date: "date"}
_DECIMAL_DEFAULTS: Final = {"max_digits": 38, "decimal_places": 9}


def columns_of(cls: type, types: Mapping[str, str]) -> tuple[dict[str, str], dict[str, Any]]:
    """Return the types of the fields, as schema_of() takes them, and their defaults."""
    fields = {field.name: field for field in fields_of(cls)}
    if unknown := types.keys() - fields.keys():
        raise InvalidArgument(f"{cls.__name__} has no field {min(unknown)!r}", advice=f"one of {', '.join(fields)}")
    columns = {}
    for name, field in fields.items():
        require_resolved(name, field.type)
        if (text := types.get(name) or _column_type(field.type)) is None:
            raise InvalidArgument(f"no column type follows from the annotation of {cls.__name__}.{name}",
                                  advice=f'another annotation, or schema_of(..., types={{"{name}": ...}})')
        is_complete = field.type.is_optional or str(text).lower().endswith((" key", " null"))
        columns[name] = text if is_complete else f"{text} not null"
    return columns, {name: stored_value(field, field.default) for name, field in fields.items()}


def stored_types(cls: type, table: Schema) -> dict[str, str]:
    """Return the types of the table's columns that suit their fields, since an annotation fits several."""
    types = {}
    for field in fields_of(cls):
        if (position := table.find(column_of(field, table))) is not None:
            own, stored = _column_type(field.type), type_text(table.columns[position])
            if own is None or _family(own) == _family(stored) or (field.type.cls is UUID and stored == "binary"):
                types[field.name] = stored
    return types


def _family(text: str) -> str:
    name = re.split(r"[\d(]", text)[0]
    return {"float": "double", "varchar": "string", "unixtime_micros": "timestamp"}.get(name, name)


def declarations_of(cls: type) -> dict[str, Declaration]:
    """Return what each field declares beyond the type of its column."""
    infos = field_infos(cls) if is_validated(cls) else {}
    declarations = {}
    for field in fields_of(cls):
        # Unlike the field's aliases, these include the names of other fields.
        choices = [path[0] for path in validation_paths(infos[field.name]) if len(path) == 1] if infos else []
        declarations[field.name] = Declaration(tuple(dict.fromkeys((field.name, *field.aliases, *choices))),
                                               _holds(field.type), members=members_within(field.type),
                                               shadowed_alias=shadowed_alias(field.type))
    return declarations


def _holds(kind: FieldType) -> str | None:
    if kind.is_json:
        return f"JSON {_values_text(kind)}".strip()
    if (column_type := _column_type(kind)) == "timestamp":
        return NAIVE_TIMES if kind.is_naive else TIMES
    return (_values_text(kind) or "text") if column_type == "string" else None


def _values_text(kind: FieldType) -> str:
    """Name a type's values as far as its annotation decides them. A nested class is checked only by reads."""
    if kind.form in ("any", "union", "unresolved") or getattr(kind.cls, "__pydantic_root_model__", False):
        return ""
    if kind.form in ("list", "dict"):
        name = "objects" if kind.form == "dict" else "sets" if kind.cls in (set, frozenset) else "arrays"
        return f"{name} of {items}" if (items := _values_text(kind.parts[-1])) else name
    if kind.form == "secret":
        return _values_text(kind.parts[0])
    if kind.form == "plain":
        return "text" if issubclass(kind.cls, str) else next(_TYPES[cls] for cls in _TYPES if issubclass(kind.cls, cls))
    return {"tuple": "arrays", "object": "objects", "enum": "enum"}.get(kind.form, kind.cls.__name__)


def _column_type(kind: FieldType) -> str | None:
    if kind.is_json:
        return "string"
    if kind.form in ("secret", "serialized"):
        return _column_type(kind.parts[0])
    if kind.form == "union":
        if all(issubclass(part.cls or object, str) for part in kind.parts):
            return "string"
        return "double" if {part.cls for part in kind.parts} == {int, float} else None
    if kind.form == "enum":
        values = {type(member.value) for member in kind.cls}
        return _TYPES.get(values.pop()) if len(values) == 1 else None
    if kind.cls is Decimal:
        given = {name: value for name in _DECIMAL_DEFAULTS if (value := kind.constraint(name)) is not None}
        sizes = _DECIMAL_DEFAULTS | (given if "decimal_places" in given else {})
        return "decimal({max_digits}, {decimal_places})".format(**sizes)
    return next((name for cls, name in _TYPES.items() if issubclass(kind.cls or object, cls)),
                "string" if kind.form == "text" else None)
