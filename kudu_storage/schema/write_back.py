"""Which fields a write takes from an object that was read. Pure.

B1  An update of the row that the object came from takes the fields that have changed, and those that it expects. Any
    other write takes all fields that were read.
B2  A field has changed if it is seen to have been assigned, or if its value is not that of its cell, also through a
    validator. A field that was sent has changed until that write is confirmed, so a retry takes it.
    A field with nested classes is compared with what was made of its cell, since releases differ in their fields.
B3  A field that was not read has only its default. Unless the program has set it, no update takes it, and no upsert
    replaces a value of the object's own row with it.
"""
from __future__ import annotations

import json
from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kudu_storage.common.caller_warnings import warn_caller
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.field_types import ANY, Field, fields_of, is_model
from kudu_storage.schema.field_values import column_of, stored_value
from kudu_storage.schema.nested_fields import is_as_stored, with_former_names
from kudu_storage.schema.object_reading import MISFITS, reader_of
from kudu_storage.schema.object_rows import given_fields, row_of
from kudu_storage.schema.origins import UNREAD_FIELDS, Changes, Origin, Receipt
from kudu_storage.schema.plain_values import is_nan
from kudu_storage.schema.round_trips import check_unchanged_default

if TYPE_CHECKING:
    from kudu_storage.schema.row_codec import RowOp
    from kudu_storage.schema.schema import Schema


def changes_of(record: Any, origin: Origin, kind: RowOp, schema: Schema, table: Hashable, expect: object) -> Changes:
    """Return the values for one write of an object, and note them in its origin as sent. Raises InvalidArgument."""
    layout, source = origin.layout, origin.source
    extra = getattr(record, "model_extra", None) or ()
    fields = layout.fields | {name: Field(name, ANY, False, None) for name in extra}
    key = [fields.get(name) for name, position in layout.positions.items() if layout.names[position] in source.key]
    is_own_row = table == source.table and len(key) == len(source.key) and all(
        field is not None and _is_cell(field, stored_value(field, getattr(record, field.name), record),
                                       origin.row[layout.positions[field.name]]) for field in key)
    is_tracked, is_update = is_own_row and source.is_latest, kind.name.startswith("UPDATE")

    taken = given_fields(record) if is_update and not is_tracked and is_model(layout.cls) else set(fields)
    if is_update or (is_own_row and kind.is_upsert):
        taken -= {name for name in layout.unread if _is_left_out(record, origin, fields[name], schema, is_update)}
    changes = Changes(row_of(record, schema, taken))
    columns = {name: column for name in taken if (column := column_of(fields[name], schema)) in changes}
    if is_tracked:
        changed = {name: (_held(fields[name], record), changes[column]) for name, column in columns.items()
                   if column not in source.key and _has_changed(record, origin, fields[name], changes[column])}
        receipt = Receipt(changed)
        origin.receipts.update(dict.fromkeys(changed, receipt))
        if kind.name != "INSERT_IGNORE":     # It also succeeds if it writes nothing.
            changes.receipt = receipt
        if is_update and (changed or expect):
            expected = {position_of_field(schema, name) for name in expect} if isinstance(expect, Mapping) else set()
            for name, column in columns.items():
                if name not in changed and column not in source.key and schema.find(column) not in expected:
                    del changes[column]
        elif is_update:
            changes.unchanged = {column: _last_known(origin, name)[1] for name, column in columns.items()}
    with_former_names(layout.cls, schema, changes)
    return changes


# -- what has changed (B2) ---------------------------------------------------------------------------------------------
def _has_changed(record: Any, origin: Origin, field: Field, value: Any) -> bool:
    receipt = origin.receipts.get(field.name)
    if not (field.name in origin.layout.positions if receipt is None else receipt.is_confirmed):
        return True
    held, cell = _last_known(origin, field.name)
    if not origin.layout.notes_assignments and not _holds(field, record, held):
        return True
    if field.name not in origin.layout.nested:
        return not _is_cell(field, value, cell)
    if receipt is not None:
        return bool(value != cell)
    return bool(stored_value(field, getattr(record, field.name), record) != origin.json_as_read(field.name))


def _last_known(origin: Origin, name: str) -> tuple[Any, Any]:
    """Return what a field held when it was last read or sent, and its cell."""
    if (receipt := origin.receipts.get(name)) is not None:
        return receipt.fields[name]
    return origin.held(name), origin.row[origin.layout.positions[name]]


def _held(field: Field, record: Any) -> Any:
    """Return what `remember()` keeps of a field."""
    value = getattr(record, field.name, None)
    return id(value) if field.type.is_json else value


def _holds(field: Field, record: Any, held: Any) -> bool:
    return bool(_held(field, record) == held) if field.type.is_json else _held(field, record) is held


def _is_cell(field: Field, value: Any, cell: Any) -> bool:
    """Whether a value to store is the cell's, perhaps in another form. This runs no validator."""
    if value is None or cell is None:
        return value is cell
    with suppress(*MISFITS):
        if value == cell or (is_nan(value) and is_nan(cell)):
            return True
        if field.type.is_json:
            return is_as_stored(field.type, json.loads(value), json.loads(cell))
        return (read := reader_of(field.type)) is not None and bool(value == stored_value(field, read(cell)))
    return False


# -- fields that were not read (B3) ------------------------------------------------------------------------------------
def _is_left_out(record: Any, origin: Origin, field: Field, schema: Schema, is_update: bool) -> bool:
    """Raises InvalidArgument if the field can be neither written nor left out."""
    if _is_set(record, origin, field):
        return False
    if (position := schema.find(column_of(field, schema))) is None:
        return is_update
    if field.factory is not None and field.type.is_json:
        check_unchanged_default(record, field)
    if not is_update and not (column := schema.columns[position]).nullable and column.write_default is None:
        raise InvalidArgument(f"field {field.name!r} of this {type(record).__name__} was not read, so an upsert would "
                              "replace its stored value with a default",
                              advice="update(), or a scan that includes its column")
    return True


def _is_set(record: Any, origin: Origin, field: Field) -> bool:
    if (name := field.name) in origin.receipts or not _holds(field, record, origin.held(name)):
        return True
    value = getattr(record, name, None)
    if field.type.is_json and field.factory is None and value != field.default:     # It was changed in place.
        return True
    if is_model(cls := type(record)):
        return value is field.default and name in record.model_fields_set and not origin.layout.notes_assignments
    return name in getattr(record, "__dict__", ()) and value is getattr(cls, name, ...)


def warn_of_unread_fields(record: Any, verb: str, table: Hashable) -> None:
    """Warn if an object without an origin may have come from a scan of some columns."""
    cls: Any = type(record)
    if verb == "UPSERT" and cls.__weakrefoffset__ and not cls.__dataclass_params__.frozen:
        return      # Its class is changed in place and has origins, so this object is most likely new.
    unread = UNREAD_FIELDS[table, cls]
    if names := [field.name for field in fields_of(cls) if field.name in unread
                 and (field.factory is not None or (getattr(record, field.name) == field.default) is True)]:
        warn_caller(f"this write stores {', '.join(names)}, which a scan of some columns has left at the default in "
                    f"other {cls.__name__} objects; if this one stems from them, write a dict of its changes instead")
