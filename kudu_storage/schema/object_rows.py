"""The rows that stand for dataclasses, named tuples and pydantic models, in a read and in a write. Pure."""
from collections.abc import Sequence, Set
from contextlib import suppress
from functools import partial
from typing import Any

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.enum_members import check_members, fields_with_enums
from kudu_storage.schema.field_types import ANY, Field, fields_of, is_model, is_validated, types_within
from kudu_storage.schema.field_values import column_of, serialized, stored_value
from kudu_storage.schema.nested_fields import remember_other_fields, with_other_fields
from kudu_storage.schema.object_reading import MISFITS, RowLayout, layout_of, name_among, unread_columns
from kudu_storage.schema.origins import CLASSES_WITH_JSON, Source, remember
from kudu_storage.schema.round_trips import (
    Written,
    check_cells,
    check_round_trip,
    check_unchanged_default,
)


def objects_of[Object](cls: type[Object], names: Sequence[str], rows: Sequence[tuple[Any, ...]],
                       source: Source) -> list[Object]:
    """Return an object for each row, which it remembers. Raises as `RowLayout.objects()` does."""
    fields_of(cls)      # It refuses what is no class.
    _check_source(cls, tuple(names), source)
    layout = layout_of(cls, names)
    objects = layout.objects(rows, source.key)
    remember(objects, rows, layout, source, partial(_derived_values, layout))
    for name, field in layout.nested.items():
        for made, row in zip(objects, rows, strict=True):
            remember_other_fields(field.type, getattr(made, name, None), row[layout.positions[name]])
    return objects


def _check_source(cls: Any, names: tuple[str, ...], source: Source) -> None:
    stored = source.names if source.is_complete else (*names, *(
        field.name for field in fields_of(cls) if name_among(field, names) is None))
    if names != stored and (unread := unread_columns(cls, names, stored)):
        raise InvalidArgument(f"the rows lack {', '.join(map(repr, unread))}, so a {cls.__name__} would have values "
                              "that are not the stored ones",
                              advice="read those columns too, or use a class without those fields, or dicts")
    for field in fields_with_enums(cls):
        if (name := name_among(field, source.names)) is not None:
            check_members(cls, field.name, name, source.comments[source.names.index(name)])


def _derived_values(layout: RowLayout, record: Any) -> dict[str, Any]:
    values = dict.fromkeys(layout.derived)
    for name, field in layout.derived.items():
        with suppress(InvalidArgument):     # Only a write refuses such a value.
            values[name] = stored_value(field, getattr(record, name, None), record)
    return values


def row_of(record: Any, schema: ColumnList, only: Set[str] | None) -> dict[str, Any]:
    """Return an object's values by column name. With `only`, it has just these fields and the key."""
    written: Written = []
    values = {name: stored_value(Field(name, ANY, False, None), value)
              for name, value in (getattr(record, "model_extra", None) or {}).items()
              if only is None or name in only or name in schema.primary_keys()}
    for field in fields_of(type(record)):
        name = column_of(field, schema)
        column = None if (position := schema.find(name)) is None else schema.columns[position]
        if only is None or field.name in only or (column is not None and column.is_key):
            if name in values:
                raise InvalidArgument(f"two fields of {type(record).__name__} belong to column {name!r}")
            value = stored_value(field, getattr(record, field.name), record)
            if value is not None or column is None or not column.auto_incrementing:
                values[name] = value
                if column is not None:
                    written.append((field, column, value))
    cls: Any = type(record)
    for field in fields_with_enums(cls):
        if (name := column_of(field, schema)) in values and (position := schema.find(name)) is not None:
            check_members(cls, field.name, name, schema.columns[position].comment)
    if only is not None and not only:
        return values
    try:
        _check(record, schema, values, written)
    except InvalidArgument as error:
        if not is_validated(type(record)):
            raise
        try:        # Its validators may expect what its serializers make, as those of Base64Str do.
            written = [(field, column, value if column.is_key else _serialized(record, field, value))
                       for field, column, value in written]
            values.update((column.name, value) for _, column, value in written)
            _check(record, schema, values, written)
        except MISFITS:
            raise error from error.__cause__
    if CLASSES_WITH_JSON:
        _add_other_fields(record, schema, values, written)
    return values


def is_recorded(cls: Any, schema: ColumnList) -> bool:
    """Whether the table records all members of the class's enums. Raises InvalidArgument if they disagree."""
    return all(check_members(cls, field.name, name, schema.columns[position].comment)
               for field in fields_with_enums(cls)
               if (position := schema.find(name := column_of(field, schema))) is not None)


def _add_other_fields(record: Any, schema: ColumnList, values: dict[str, Any], written: Written) -> None:
    """Add what other releases have stored in nested objects, unless the class would then read other values."""
    for place, (field, column, text) in enumerate(written):
        if field.type.is_json and (merged := with_other_fields(field.type, getattr(record, field.name), text)) != text:
            check_cells({column.name: merged}, schema)
            with suppress(InvalidArgument):
                check_round_trip(record, [*written[:place], (field, column, merged), *written[place + 1:]])
                values[column.name] = merged


def _check(record: Any, schema: ColumnList, values: dict[str, Any], written: Written) -> None:
    if not isinstance(record, tuple):
        check_cells(values, schema)
    check_round_trip(record, written)


def _serialized(record: Any, field: Field, stored: Any) -> Any:
    if field.type.form == "serialized" or any(kind.form == "secret" for kind in types_within([field.type])):
        return stored
    given = getattr(record, field.name)
    value = serialized(field, given, record, "json" if field.type.is_json else "python")
    if field.type.is_json and value is not None:
        return value if any(type(one).__name__ == "Json" for one in field.type.constraints) else json_text(value)
    return stored if value is given else value


def given_fields(model: Any) -> set[str]:
    """pydantic does not notice when a default is changed in place, as by `model.tags.append()`."""
    given = set(model.model_fields_set)
    for field in fields_of(type(model)):
        if field.type.is_json and field.name not in given:
            value: Any = getattr(model, field.name, None)
            if is_model(nested := type(value)) and field.factory is nested:
                if (assigned := given_fields(value)) and assigned - given_fields(nested()):     # Validators assign too.
                    given.add(field.name)
            elif field.default is not None and value != field.default:
                given.add(field.name)
            elif field.factory is not None:
                check_unchanged_default(model, field)
    return given
