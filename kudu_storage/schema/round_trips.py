"""Refuses to write an object that a read would not bring back. Pure.

A read runs a model's validators again, and chooses among the members of a union. No annotation tells what comes of
that, so a write tries it. One row that a model rejects would otherwise fail every read of the table's objects.
"""
import datetime
from array import array
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from typing import Any, Final
from uuid import UUID

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.cell_rules import NOT_UTF8, PYTHON_TYPES, fitting_value, refusal
from kudu_storage.schema.columns import ColumnList, ColumnSchema
from kudu_storage.schema.field_types import Field, FieldType, field_infos, fields_of, is_validated
from kudu_storage.schema.field_values import stored_value, to_json
from kudu_storage.schema.object_reading import layout_of, reader_of
from kudu_storage.schema.plain_values import is_nan, plain_value

type Written = list[tuple[Field, ColumnSchema, Any]]      # fields with their columns and stored values
_ADVICE: Final = "a dict of the values to store, such as that of model_dump()"


def check_cells(values: Mapping[str, Any], schema: ColumnList) -> None:
    """Refuse the values of an object that a cluster's session would convert, or that are stored with a warning."""
    for column in schema.columns:
        if (value := values.get(column.name)) is None:
            continue
        if column.length or type(value) is not PYTHON_TYPES[column.type.name] or not getattr(value, "tzinfo", True):
            value = fitting_value(column, value)
        if type(value) is str and not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                raise refusal(column, value, ValueError(NOT_UTF8)) from None


def check_unchanged_default(model: Any, field: Field) -> None:
    """Refuse to leave a field out of an update if it differs from what its default_factory returns now.

    Either it was changed in place and must be written, or the factory's results vary and it must not be.
    """
    cls = type(model)
    info = field_infos(cls)[field.name] if is_validated(cls) else None
    if getattr(info, "default_factory_takes_validated_data", False):
        default = field.factory({one.name: getattr(model, one.name, None) for one in fields_of(cls)})
    else:
        default = field.factory()
    if (value := getattr(model, field.name)) != default and stored_value(field, value) != stored_value(field, default):
        raise InvalidArgument(f"field {field.name!r} of this {type(model).__name__} was never assigned, but differs "
                              "from the result of its default_factory",
                              advice="assign the field to write it, or update with a model or a dict that lacks it")


def check_round_trip(record: Any, written: Written) -> None:
    """Raise InvalidArgument unless a read would bring these fields of the object back."""
    cls = type(record)
    if not (validates := is_validated(cls)):
        written = [one for one in written if one[0].type.form not in ("plain", "text", "unresolved")]
    if isinstance(record, tuple):       # As in any tuple, a column's own values need not match their annotations.
        written = [(field, column, value) for field, column, value in written if field.type.form != "any"
                   and (isinstance(value, UUID) or value is not getattr(record, field.name))]
    cells = dict(getattr(record, "model_extra", None) or {})
    cells.update((field.name, _cell(column, value)) for field, column, value in written)
    if not cells or (validates and any(one.is_required and one.name not in cells for one in fields_of(cls))):
        return
    try:
        made = layout_of(cls, list(cells)).objects([tuple(cells.values())])[0] if validates else None
        for field, column, _ in written:
            given, found = getattr(record, field.name), cells[field.name]
            if validates:
                found = getattr(made, field.name)
            elif found is not None and (read := reader_of(field.type)) is not None:
                found = read(found)
            if not _is_same_field(field, column, given, found):
                raise ValueError(f"field {field.name!r} would change from {given!r:.80} to {found!r:.80}")
    except Unsupported:             # This version of pydantic can only be written.
        return
    except Exception as error:      # A validator may raise anything.
        raise InvalidArgument(f"this {cls.__name__} would not be read back: {error}", advice=_ADVICE) from error


def _cell(column: ColumnSchema, value: Any) -> Any:
    """Return what a read gives. Raises InvalidArgument, also for a value that a cluster's session would truncate."""
    cell = fitting_value(column, value)
    if isinstance(cell, datetime.datetime):
        return cell.astimezone(datetime.UTC)
    return array("f", [cell])[0] if cell is not None and column.type.name == "FLOAT" else cell


def _is_same_field(field: Field, column: ColumnSchema, given: Any, found: Any) -> bool:
    if given is found or (is_nan(given) and is_nan(found)):
        return True
    if field.type.is_json:
        return _is_same(field.type, given, found)
    if found is None:
        return field.type.form != "enum" and plain_value(given) is None
    if field.type.form == "serialized" or (
            field.type.form in ("union", "any") and not isinstance(plain_value(given), datetime.datetime | float)
            and type(given).__name__ != "datetime64"):
        return bool(given == found)
    return bool(_cell(column, stored_value(field, given)) == _cell(column, stored_value(field, found)))


def _is_same(kind: FieldType, given: Any, found: Any) -> bool:
    """Compare values within JSON. One may take on its annotation's type, as a tuple that was given for a list does."""
    if given is found or given == found:
        return True
    if given is None or found is None:
        return False
    match kind.form:
        case "object":
            return all(_is_same(one.type, getattr(given, one.name), getattr(found, one.name))
                       for one in fields_of(kind.cls))
        case "list" | "tuple" if isinstance(given, Sequence) and isinstance(found, Sequence):
            parts = kind.parts * len(given) if kind.form == "list" else kind.parts
            return len(given) == len(found) and all(map(_is_same, parts, given, found, strict=False))
        case "list":
            return len(given) == len(found) and set(given) == set(found)
        case "dict" if isinstance(found, Mapping) and kind.cls is not OrderedDict:
            return set(given) == set(found) and all(_is_same(kind.parts[1], given[key], found[key]) for key in given)
        case "enum" | "text":
            return bool(to_json(kind, given) == to_json(kind, found))
    return False
