"""Which fields a write takes from an object that was read. Pure.

- An update of the row that the object came from takes the fields that have changed, and those that it expects. Its
  changes to any other row are unknown, so that update is refused. An insert or an upsert takes all fields.
- A field has changed if its value is not that of its cell, also through a validator, or if a model has noted its
  assignment. A field that was sent has changed until that write is confirmed, so a retry takes it. A derived field is
  compared with its value at the read instead of its cell.
"""
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.field_types import ANY, Field
from kudu_storage.schema.field_values import column_of, stored_value
from kudu_storage.schema.nested_fields import is_as_stored, with_former_names
from kudu_storage.schema.object_reading import MISFITS, reader_of
from kudu_storage.schema.object_rows import row_of
from kudu_storage.schema.origins import Changes, Origin, Receipt
from kudu_storage.schema.plain_values import is_nan
lazy from kudu_storage.schema.row_codec import RowOp


def changes_of(record: Any, origin: Origin, kind: RowOp, schema: ColumnList, expect: object) -> Changes | None:
    """Return the values for one write to the object's own table, and note them in its origin as sent.

    Returns None if the object has another key than its row. Raises InvalidArgument.
    """
    layout, source = origin.layout, origin.source
    extra = getattr(record, "model_extra", None) or ()
    fields = layout.fields | {name: Field(name, ANY, False, None) for name in extra}
    key = [fields.get(name) for name, position in layout.positions.items() if layout.names[position] in source.key]
    if len(key) != len(source.key) or not all(
            field is not None and _is_cell(field, stored_value(field, getattr(record, field.name), record),
                                           origin.row[layout.positions[field.name]]) for field in key):
        return None

    changes = Changes(row_of(record, schema, None))
    columns = {name: column for name, field in fields.items()
               if (column := column_of(field, schema)) in changes and column not in source.key}
    changed = {name: changes[column] for name, column in columns.items()
               if _has_changed(record, origin, fields[name], changes[column])}
    receipt = Receipt(changed)
    origin.receipts.update(dict.fromkeys(changed, receipt))
    if kind.name != "INSERT_IGNORE":     # It also succeeds if it writes nothing.
        changes.receipt = receipt
    if kind.name.startswith("UPDATE"):
        changes.is_needless = not changed and not expect
        expected = {position_of_field(schema, name) for name in expect} if isinstance(expect, Mapping) else set()
        for name, column in columns.items():
            if name not in changed and ((position := schema.find(column)) is None
                                        or not (changes.is_needless or position in expected)):
                del changes[column]
    with_former_names(layout.cls, schema, changes)
    return changes


# -- what has changed --------------------------------------------------------------------------------------------------
def _has_changed(record: Any, origin: Origin, field: Field, value: Any) -> bool:
    name, layout = field.name, origin.layout
    if (receipt := origin.receipts.get(name)) is not None:
        if not receipt.is_confirmed:
            return True
        cell = receipt.cells[name]
    elif name in layout.derived:
        value, cell = stored_value(field, getattr(record, name), record), origin.row[-1][name]
    elif name in layout.positions:
        cell = origin.row[layout.positions[name]]
    else:
        return True
    return bool(value != cell) if name in layout.nested else not _is_cell(field, value, cell)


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
