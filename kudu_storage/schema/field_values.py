"""Converts the fields of objects to the values of columns, by the fields' annotations. Pure.

An enum is stored as its value, and a collection or a nested object as JSON text, with each field under its own name. A
value that its annotation would not bring back from JSON, such as a datetime in a plain `dict`, is refused. The column's
own rules apply afterwards.

That text is the same for all kinds of classes and in all releases, because defaults and conditions compare it. A
model's serializers often mask or round values for an API, so they get only the values that have no form here.
"""
import datetime
import enum
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID

lazy import pydantic_core

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.field_types import ANY, Field, FieldType, fields_of, is_validated
from kudu_storage.schema.field_types import require_resolved as require_resolved
from kudu_storage.schema.object_reading import COLUMN_VALUES, MISFITS, from_json, key_of, name_among, plain_json


def column_of(field: Field, schema: ColumnList) -> str:
    """Return the field's name, or an alias if the table has only that."""
    return (field.aliases and name_among(field, schema.names)) or field.name


def stored_value(field: Field, value: Any, owner: Any = None) -> Any:
    """Return a field's value as its column takes it. Raises InvalidArgument.

    `owner` is the object that has it. In any tuple, a value that a column can hold need not match the annotation.
    """
    kind, is_lenient = field.type, isinstance(owner, tuple)
    if isinstance(value, datetime.datetime) and value.tzinfo is None and kind.is_naive:
        return value.replace(tzinfo=datetime.UTC)
    if value is None or (is_lenient and isinstance(value, COLUMN_VALUES)):
        return value
    try:
        if kind.form == "serialized":
            data = serialized(field, value, owner)
            return json_text(data) if kind.is_json else data
        if kind.is_json:
            return json_text(_field_json(field, value, owner))
        if kind.form == "secret":
            return stored_value(field._replace(type=kind.parts[0]), _revealed(value))
        if kind.form == "enum" or (kind.cls is UUID and isinstance(value, str)):
            value = kind.cls(value)
        if isinstance(value, enum.Enum):
            return value.value
        if isinstance(value, dict | frozendict | list) and not is_lenient:
            require_resolved(field.name, kind)
            raise ValueError("it would be read back as text, because the field is not annotated as a dict or a list")
        if kind.form == "text" and not issubclass(kind.cls, COLUMN_VALUES):
            return to_json(kind, value)
    except MISFITS as error:
        raise InvalidArgument(f"field {field.name!r} cannot be stored: {error}") from None
    return value


def serialized(field: Field, value: Any, owner: Any, mode: str = "json") -> Any:
    """Return what pydantic makes of a field's value, with the serializers of its owner if any. Raises ValueError."""
    options: dict[str, Any] = {"by_alias": False, "round_trip": True}
    try:
        fields = None if owner is None else type(owner).__pydantic_serializer__.to_python(
            owner, mode=mode, include={field.name}, warnings=False, **options)
        if isinstance(fields, dict) and field.name in fields:
            return fields[field.name]
        return pydantic_core.to_jsonable_python(value, **options) if mode == "json" else value
    except pydantic_core.PydanticSerializationError as error:
        raise ValueError(error) from None


def _field_json(field: Field, value: Any, owner: Any) -> Any:
    try:
        return to_json(field.type, value)
    except MISFITS:
        if not is_validated(type(owner)):
            raise
        return serialized(field, value, owner)


def _revealed(value: Any) -> Any:
    """pydantic's serializers would store asterisks. It does not validate a default, which may thus be plain."""
    return value.get_secret_value() if hasattr(value, "get_secret_value") else value


def to_json(kind: FieldType, value: Any) -> Any:
    if value is None:
        return None
    match kind.form:
        case "plain":
            return plain_json(kind, value)
        case "enum":
            return to_json(ANY, kind.cls(value).value)
        case "secret":
            return to_json(kind.parts[0], _revealed(value))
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
            fields = {one.name: _field_json(one, getattr(value, one.name), value) for one in fields_of(kind.cls)}
            if getattr(value, "__pydantic_root_model__", False):
                return fields["root"]
            return to_json(ANY, getattr(value, "model_extra", None) or {}) | fields
        case "union":
            for member in kind.parts:
                with suppress(*MISFITS):
                    if from_json(kind, data := to_json(member, value)) == value:
                        return data
        case "any":
            with suppress(*MISFITS):
                if json.loads(json.dumps(value)) == value:
                    return value
    raise ValueError(f"its annotation would not restore {value!r:.80} from JSON")


def _key_text(kind: FieldType, key: Any) -> str:
    data = to_json(kind, key)
    if key_of(kind, text := data if isinstance(data, str) else json.dumps(data)) != key:
        raise ValueError(f"its annotation would not restore the key {key!r:.80} from JSON")
    return text
