"""Keeps what other releases of a nested class have stored in its JSON. Pure.

They may have fields that this release lacks, or know a field by its former name. A write that left those out would
erase their values. And a release from before a rename looks only for the former name, so it would read a default.

Such values belong to the very object that was read from them, wherever the program moves it. A new object has none.
"""
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.declarations import recorded
from kudu_storage.schema.field_types import (
    Field,
    FieldType,
    field_infos,
    fields_of,
    has_fields,
    is_validated,
    types_within,
    validation_paths,
)
from kudu_storage.schema.field_values import column_of, to_json
from kudu_storage.schema.object_reading import MISFITS, from_json, members_for, nested_name
from kudu_storage.schema.origins import CLASSES_WITH_JSON, json_of, remember_json


def _has_other_fields(kind: FieldType, stored: Any) -> bool:
    """Whether an object within the JSON has a key that is not the name of one of its fields."""
    kind = _kind_for(kind, stored)
    if kind.form == "object" and isinstance(stored, dict):
        types = {field.name: field.type for field in fields_of(kind.cls)}
        return any(name not in types or _has_other_fields(types[name], value) for name, value in stored.items())
    if kind.form == "dict" and isinstance(stored, dict):
        return kind.parts[1].is_json and any(_has_other_fields(kind.parts[1], value) for value in stored.values())
    return kind.form in ("list", "tuple") and isinstance(stored, list) and any(
        _has_other_fields(part, item) for part, item in zip(_item_types(kind, stored), stored, strict=False))


def remember_other_fields(kind: FieldType, value: Any, text: str | None) -> None:
    """Give the objects within a field's value the JSON that they were read from, if it has more than their fields."""
    if text is not None and _has_other_fields(kind, stored := json.loads(text)):
        for nested, data in _objects_with_json(value, stored):
            remember_json(nested, data)


def with_other_fields(kind: FieldType, value: Any, text: Any) -> Any:
    """Return a value's JSON text with what its objects remember, and with renamed fields under their stored names."""
    if text is None or text is value:       # A named tuple may have a column's own value, which need not be JSON.
        return text
    if CLASSES_WITH_JSON.isdisjoint(one.cls for one in types_within([kind])):
        return text
    data = json.loads(text)
    for nested, own in list(_objects_with_json(value, data)):
        if (stored := json_of(nested)) is None:
            continue
        # A model that allows extra fields has those that remain.
        merged = own.copy() if _config(type(nested)).get("extra") == "allow" else stored | own
        for field in fields_of(type(nested)):
            if field.name in own and (names := [name for name in (field.name, *field.former_names) if name in stored]):
                del merged[field.name]
                merged.update(dict.fromkeys(names, own[field.name]))
        own.clear()
        own.update(merged)
    return json_text(data)


def is_as_stored(kind: FieldType, data: Any, stored: Any) -> bool:
    """Whether the JSON of a value has only what the stored JSON has, and defaults for what that lacks."""
    if _kind_for(kind, stored) != (kind := _kind_for(kind, data)):
        return False
    if kind.form == "object" and isinstance(data, dict) and isinstance(stored, dict):
        return all(is_as_stored(field.type, data.get(field.name), stored[name]) if (name := nested_name(field, stored))
                   else field.factory is not None or data.get(field.name) == to_json(field.type, field.default)
                   for field in fields_of(kind.cls))
    if kind.form == "dict" and isinstance(data, dict) and isinstance(stored, dict):
        return data.keys() == stored.keys() and all(is_as_stored(kind.parts[1], data[key], stored[key]) for key in data)
    if kind.form in ("list", "tuple") and isinstance(data, list) and isinstance(stored, list):
        return len(data) == len(stored) and all(map(is_as_stored, _item_types(kind, data), data, stored, strict=False))
    return bool(data == stored) if kind.cls is float else json_text(data) == json_text(stored)


def with_former_names(cls: Any, schema: ColumnList, row: dict[str, Any]) -> dict[str, Any]:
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
    """Return pairs of a former and a present name."""
    infos = field_infos(cls) if is_validated(cls) else {}
    return [(former, field.name) for field in fields_of(cls) for former in field.former_names
            if field.name not in infos or not _is_for_an_api(field.name, infos[field.name])]


def _is_for_an_api(name: str, info: Any) -> bool:
    """Whether a field's alias comes from a generator, or is its only one and spells its name in another style."""
    return info.alias_priority == 1 or (isinstance(alias := info.validation_alias, str)
                                        and re.sub(r"[\W_]", "", alias).lower() == name.replace("_", "").lower())


def _config(cls: Any) -> Mapping[str, Any]:
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})


def _add_copies(kind: FieldType, data: Any) -> None:
    kind = _kind_for(kind, data)
    if kind.form == "object" and isinstance(data, dict):
        for field in fields_of(kind.cls):
            _add_copies(field.type, data.get(field.name))
        # A second name would be an extra field, so a model that allows or forbids those keeps only the first.
        takes_copies = _config(kind.cls).get("extra") not in ("allow", "forbid")
        for former, name in _renames(kind.cls):
            if name in data:
                data.setdefault(former, data[name] if takes_copies else data.pop(name))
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


def _objects_with_json(value: Any, data: Any) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield each object within a value that was just made from the JSON, or the reverse, with its part of that."""
    if getattr(value, "__pydantic_root_model__", False):
        yield from _objects_with_json(value.root, data)
    elif has_fields(type(value)) and isinstance(data, dict):
        for field in fields_of(type(value)):
            if field.type.is_json and (name := nested_name(field, data)) is not None:
                yield from _objects_with_json(getattr(value, field.name, None), data[name])
        yield value, data
    elif isinstance(value, Mapping) and isinstance(data, dict):
        yield from _objects_with_json(list(value.values()), list(data.values()))
    elif isinstance(value, list | tuple | set | frozenset) and isinstance(data, list):
        # A set has no order, and a validator may sort or filter a list. So an object takes the first JSON that fits.
        unused = dict(enumerate(map(_StoredItem, data)))
        for place, item in enumerate(value):
            if has_fields(type(item)):
                place = _place_of(item, unused)
            if place in unused:
                yield from _objects_with_json(item, unused.pop(place).data)


def _place_of(item: Any, candidates: Mapping[int, _StoredItem]) -> int:
    """Return the place of the first candidate from which a read makes this object, or -1."""
    try:
        own = to_json(kind := FieldType("object", type(item)), item)
    except MISFITS:
        return -1
    return next((place for place, candidate in candidates.items() if candidate.is_read_as(kind, own)), -1)


class _StoredItem:
    """The JSON of one item of a collection."""

    def __init__(self, data: Any) -> None:
        self.data = data
        self._made: dict[type, Any] = {}        # by class, the JSON of what that makes of the data

    def is_read_as(self, kind: FieldType, own: Any) -> bool:
        """Whether an object with this JSON stems from the item. Validators run only if the values differ."""
        with suppress(*MISFITS):
            if is_as_stored(kind, own, self.data):
                return True
        if kind.cls not in self._made:
            self._made[kind.cls] = None
            with suppress(Exception):       # A validator may raise anything.
                self._made[kind.cls] = made = to_json(kind, from_json(kind, self.data))
                for field in fields_of(kind.cls):
                    if field.factory is not None and nested_name(field, self.data) is None:
                        del made[field.name]        # Its factory may return another value each time.
        with suppress(*MISFITS):
            return is_as_stored(kind, own, self._made[kind.cls])
        return False
