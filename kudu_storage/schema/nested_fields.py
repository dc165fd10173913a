"""Keeps what other releases of a nested class have stored in its JSON. Pure.

They may have fields that this release lacks, or know a field by its former name. A write that left those out would
erase their values. And a release from before a rename looks only for the former name, so it would read a default.
"""
from __future__ import annotations

import json
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.declarations import recorded
from kudu_storage.schema.field_types import (
    Field,
    FieldType,
    field_infos,
    fields_of,
    is_validated,
    types_within,
    validation_paths,
)
from kudu_storage.schema.field_values import column_of
from kudu_storage.schema.object_reading import members_for

if TYPE_CHECKING:
    from kudu_storage.schema.schema import Schema


def has_other_fields(kind: FieldType, stored: Any) -> bool:
    """Whether an object within the JSON has a key that is not the name of one of its fields."""
    kind = _kind_for(kind, stored)
    if kind.form == "object" and isinstance(stored, dict):
        types = {field.name: field.type for field in fields_of(kind.cls)}
        return any(name not in types or has_other_fields(types[name], value) for name, value in stored.items())
    if kind.form == "dict" and isinstance(stored, dict):
        return kind.parts[1].is_json and any(has_other_fields(kind.parts[1], value) for value in stored.values())
    return kind.form in ("list", "tuple") and isinstance(stored, list) and any(
        has_other_fields(part, item) for part, item in zip(_item_types(kind, stored), stored, strict=False))


def with_other_fields(kind: FieldType, data: Any, stored: Any) -> Any:
    """Return the data with the stored keys that its classes lack, and with renamed fields under their stored names."""
    if type(data) is not type(stored) or _kind_for(kind, stored) != (kind := _kind_for(kind, data)):
        return data
    if kind.form == "object" and isinstance(data, dict):
        return _merged_object(kind.cls, data, stored)
    if kind.form == "dict" and isinstance(data, dict):
        return {key: with_other_fields(kind.parts[1], value, stored.get(key)) for key, value in data.items()}
    if kind.form in ("list", "tuple") and isinstance(data, list):
        former = _former_items(data, stored) if kind.form == "list" else stored
        return list(map(with_other_fields, _item_types(kind, data), data, former))
    return data


def _merged_object(cls: Any, data: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
    keeps_extra = getattr(cls, "model_config", {}).get("extra") == "allow"      # The data has those that remain.
    merged = data.copy() if keeps_extra else stored | data
    for field in fields_of(cls):
        if field.name in data and (names := [name for name in (field.name, *field.former_names) if name in stored]):
            del merged[field.name]
            merged.update((name, with_other_fields(field.type, data[field.name], stored[name])) for name in names)
    return merged


def with_former_names(cls: Any, schema: Schema, row: dict[str, Any]) -> dict[str, Any]:
    """Store the renamed fields of the row's nested objects under their former names too, and return the row.

    Only columns that were opened with `evolve` get these copies, because other programs rely on the text as it is.
    """
    for field in _fields_with_renames(cls):
        position = schema.find(name := column_of(field, schema))
        if position is not None and row.get(name) is not None and recorded(schema.columns[position]).names:
            _add_copies(field.type, data := json.loads(row[name]))
            row[name] = json_text(data)
    return row


def shadowed_alias(kind: FieldType) -> tuple[str, str] | None:
    """Return a nested model's field that prefers its own name to an alias, and that alias, or None.

    It would not see a change that an older release has made under the former name.
    """
    models = [one.cls for one in types_within([kind]) if one.form == "object" and is_validated(one.cls)]
    for cls in models:
        for former, name in reversed(_renames(cls)):
            if validation_paths(field_infos(cls)[name])[:1] == [[name]]:
                return f"{cls.__name__}.{name}", former
    return None


@lru_cache(maxsize=512)
def _fields_with_renames(cls: Any) -> list[Field]:
    return [field for field in fields_of(cls)
            if any(kind.form == "object" and _renames(kind.cls) for kind in types_within([field.type]))]


@lru_cache(maxsize=512)
def _renames(cls: Any) -> list[tuple[str, str]]:
    """Return pairs of a former and a present name. What an alias generator makes is no former name."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    if config.get("extra") in ("allow", "forbid"):      # The copy would be an extra field.
        return []
    infos = field_infos(cls) if is_validated(cls) else {}
    return [(former, field.name) for field in fields_of(cls) for former in field.former_names
            if field.name not in infos or infos[field.name].alias_priority != 1]


def _add_copies(kind: FieldType, data: Any) -> None:
    kind = _kind_for(kind, data)
    if kind.form == "object" and isinstance(data, dict):
        for field in fields_of(kind.cls):
            _add_copies(field.type, data.get(field.name))
        for former, name in _renames(kind.cls):
            if name in data:
                data.setdefault(former, data[name])
    elif kind.form == "dict" and isinstance(data, dict):
        for value in data.values():
            _add_copies(kind.parts[1], value)
    elif kind.form in ("list", "tuple") and isinstance(data, list):
        for part, item in zip(_item_types(kind, data), data, strict=False):
            _add_copies(part, item)


def _kind_for(kind: FieldType, data: Any) -> FieldType:
    if kind.form == "union":
        forms = ("object", "dict") if isinstance(data, dict) else ("list", "tuple")
        return next((_kind_for(member, data) for member in members_for(kind, data) if member.form in forms), kind)
    if kind.form == "object" and getattr(kind.cls, "__pydantic_root_model__", False):
        return _kind_for(fields_of(kind.cls)[0].type, data)
    return kind


def _item_types(kind: FieldType, items: list[Any]) -> tuple[FieldType, ...]:
    return kind.parts * len(items) if kind.form == "list" else kind.parts


def _former_items(items: list[Any], stored: list[Any]) -> list[Any]:
    """Return the stored item of each, or None. An unchanged item may have moved, and a changed one has its place."""
    left = dict(enumerate(stored))
    found = {place: left.pop(place) for place, item in enumerate(items) if place in left and _agrees(item, left[place])}
    for place, item in enumerate(items):
        if place not in found and (former := next((at for at in left if _agrees(item, left[at])), None)) is not None:
            found[place] = left.pop(former)
    return [found.get(place, left.get(place) if len(items) == len(stored) else None) for place in range(len(items))]


def _agrees(data: Any, stored: Any) -> bool:
    """Whether they are equal but for keys that only one of them has."""
    if isinstance(data, dict) and isinstance(stored, dict):
        return all(_agrees(value, stored[key]) for key, value in data.items() if key in stored)
    if isinstance(data, list) and isinstance(stored, list):
        return len(data) == len(stored) and all(map(_agrees, data, stored))
    return bool(data == stored)
