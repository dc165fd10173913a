"""Which fields a write takes from an object that was read. Pure.

B1  An update of the row that the object came from takes the fields that the program has changed or assigned, and those
    that it expects. Any other write takes all fields that were read.
B2  A field that was not read has only its default. Unless the program has changed it, no update takes it, and no upsert
    replaces a value of the object's own row with it.
B3  A field that was sent counts as changed until that write is confirmed, so a retry takes it again.
B4  JSON that goes back into its row keeps what another release of the class has stored in it.
"""
from __future__ import annotations

import copy
import json
from collections.abc import Hashable, Mapping, Set
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from kudu_storage.common.caller_warnings import warn_caller
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import json_text
from kudu_storage.schema.field_types import ANY, Field, fields_of, is_model
from kudu_storage.schema.field_values import column_of, stored_value
from kudu_storage.schema.nested_fields import has_other_fields, with_former_names, with_other_fields
from kudu_storage.schema.object_rows import given_fields, row_of
from kudu_storage.schema.origins import UNREAD_FIELDS, Origin, Prepared, Receipt, assigned_fields, forget_assignments
from kudu_storage.schema.plain_values import is_nan
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.round_trips import check_unchanged_default

if TYPE_CHECKING:
    from kudu_storage.schema.schema import ColumnSchema, Schema

_UNKNOWN: Final = object()      # It stands for a value that cannot be stored.


class WriteBack(Prepared):
    """One write of an object that has an origin. `verb` is "INSERT", "UPSERT" or "UPDATE"."""

    def __init__(self, record: Any, origin: Origin, verb: str, table: Hashable, expect: object) -> None:
        self._record, self._origin, self._verb = record, origin, verb
        self._expected = set(expect) if expect is not None and isinstance(expect, Mapping) else set()
        layout, source = origin.layout, origin.source
        self._fields = layout.fields
        if extra := getattr(record, "model_extra", None):
            self._fields = self._fields | {name: Field(name, ANY, False, None) for name in extra}
        changed = self._changed = self._changed_values()
        key = {name for name, position in layout.positions.items() if layout.names[position] in source.key}
        self._is_own_row = table == source.table and len(key) == len(source.key) and key.isdisjoint(changed)
        for name in (assigned := assigned_fields(record)) - key:
            if name in self._fields and name not in changed:
                changed[name] = _stored(self._fields[name], record)
        self._unread = [self._fields[name] for name in layout.unread if name not in changed]
        if self._is_own_row:
            self.is_unchanged = verb == "UPDATE" and not changed and not self._expected
            self.receipt = Receipt(changed)
            origin.receipts.update(dict.fromkeys(changed, self.receipt))       # B3
            if assigned:
                forget_assignments(record)

    def __deepcopy__(self, memo: dict[int, Any]) -> WriteBack:
        copied = copy.copy(self)
        copied._record = copy.deepcopy(self._record, memo)
        return copied

    # -- what has changed ----------------------------------------------------------------------------------------------
    def _changed_values(self) -> dict[str, Any]:
        """Return the values to store of the fields that have changed. Most of the others still hold their cells."""
        record, origin, changed = self._record, self._origin, {}
        positions, row, receipts = origin.layout.positions, origin.row, origin.receipts
        for name, field in self._fields.items():
            if name in positions and name not in receipts and getattr(record, name, _UNKNOWN) is row[positions[name]]:
                continue
            if not self._is_as_stored(field, value := _stored(field, record)):
                changed[name] = value
        return changed

    def _is_as_stored(self, field: Field, value: Any) -> bool:
        origin, layout = self._origin, self._origin.layout
        if value is _UNKNOWN:
            return False
        if (receipt := origin.receipts.get(field.name)) is not None:
            return receipt.is_confirmed and _is_same(value, receipt.values[field.name])
        if (position := layout.positions.get(field.name)) is not None:
            # The cell may be another form of the value, such as the JSON of an earlier release.
            return _is_same(value, origin.row[position]) or _is_same(value, self._as_read(field))
        if field.name not in layout.unread:
            return False
        got = origin.row[len(layout.names) + layout.unread.index(field.name)]
        if not _is_same(getattr(self._record, field.name), got):
            return False
        if not field.type.is_json or field.factory is not None or value in (None, "[]", "{}"):
            return True
        # It is the same object, but may have been changed in place.
        return _is_same(value, self._as_read(field))

    def _as_read(self, field: Field) -> Any:
        """Return what a write would have stored for the field right after the read."""
        layout = self._origin.layout
        if layout.is_validated:
            return _stored(field, self._pristine)
        if field.name not in layout.positions:
            return stored_value(field, field.default)
        return self._read_and_stored(field, self._origin.row[layout.positions[field.name]])

    @cached_property
    def _pristine(self) -> Any:
        return self._object_of(self._origin.row)

    def _object_of(self, row: tuple[Any, ...]) -> Any:
        try:
            return self._origin.layout.objects([row])[0]
        except Exception:       # A validator may raise anything, and depend on the time.
            return None

    def _read_and_stored(self, field: Field, cell: Any) -> Any:
        """A plain dataclass is not constructed again, because its `__post_init__()` may have effects."""
        layout, row = self._origin.layout, self._origin.row
        if layout.is_validated:
            position = layout.positions[field.name]
            return _stored(field, self._object_of((*row[:position], cell, *row[position + 1:])))
        try:
            return stored_value(field, layout.readers[field.name](cell) if field.name in layout.readers else cell)
        except InvalidArgument:
            return _UNKNOWN

    def warn_if_different(self, row: Mapping[str, Any]) -> None:
        origin, layout = self._origin, self._origin.layout
        known = {layout.names[position]: origin.row[position] for name, position in layout.positions.items()
                 if name not in origin.receipts}
        known.update((field.name, _stored(field, self._record)) for field in self._unread)
        if any(_differs(value, row[name]) for name, value in known.items() if name in row):
            warn_caller(f"the update writes nothing, because the {layout.cls.__name__} is unchanged since it was read, "
                        "although its row has other values; to store values whatever was read, write a dict of them")

    # -- what is written -----------------------------------------------------------------------------------------------
    def values(self, schema: Schema) -> dict[str, Any]:
        record, is_update = self._record, self._verb == "UPDATE"
        layout, is_partial = self._origin.layout, is_update and self._is_own_row and not self.is_unchanged
        left_out = {field.name for field in self._unread if self._leaves_out(field, schema)}
        only: Set[str] | None = self._fields.keys() - left_out if left_out else None
        if is_update and not self._is_own_row and is_model(layout.cls):
            only = given_fields(record) - left_out
        elif is_partial and not (layout.is_validated or self._expected):        # Validators must see all that was read.
            only = self._changed.keys()
        values = row_of(record, schema, only)
        if is_partial:
            taken = self._expected.union(schema.primary_keys(),
                                         [column_of(self._fields[name], schema) for name in self._changed])
            values = {name: value for name, value in values.items() if name in taken}
        for field in layout.json_fields if self._is_own_row else ():
            if (text := values.get(column := column_of(field, schema))) is not None:
                values[column] = self._with_other_fields(field, text)
        return with_former_names(layout.cls, schema, values)

    def _leaves_out(self, field: Field, schema: Schema) -> bool:
        """Apply B2 to a field that was neither read nor assigned. Raises InvalidArgument."""
        position = schema.find(column_of(field, schema))
        if self._verb == "INSERT" or (column := None if position is None else schema.columns[position]) is None:
            return self._verb == "UPDATE"
        if self._verb == "UPSERT" and not self._is_own_row:
            # The row may be its own if its table is unknown. A new row gets the same value either way.
            return self._origin.source.table is None and _is_default(column, _stored(field, self._record))
        if field.factory is not None and field.type.is_json:
            check_unchanged_default(self._record, field)
        if self._verb == "UPSERT" and not column.nullable and column.write_default is None:
            raise InvalidArgument(f"field {field.name!r} of this {type(self._record).__name__} was not read, so an "
                                  "upsert would replace its stored value with a default",
                                  advice="update(), or a scan that includes its column")
        return True

    def _with_other_fields(self, field: Field, text: str) -> str:
        """Apply B4, unless the class would then read other values than the object has."""
        position = self._origin.layout.positions.get(field.name)
        if position is None or (cell := self._origin.row[position]) in (None, text) \
                or not has_other_fields(field.type, stored := json.loads(cell)):
            return text
        merged = json_text(with_other_fields(field.type, json.loads(text), stored))
        return merged if self._read_and_stored(field, merged) == text else text


def warn_of_unread_fields(record: Any, verb: str, table: Hashable) -> None:
    """Warn if an object without an origin may have come from a scan of some columns, against B2."""
    cls: Any = type(record)
    if verb == "UPSERT" and cls.__weakrefoffset__ and not cls.__dataclass_params__.frozen:
        return      # Its class is changed in place and has origins, so this object is most likely new.
    unread = UNREAD_FIELDS[table, cls]
    if names := [field.name for field in fields_of(cls) if field.name in unread
                 and (field.factory is not None or _is_same(getattr(record, field.name), field.default))]:
        warn_caller(f"this write stores {', '.join(names)}, which a scan of some columns has left at the default in "
                    f"other {cls.__name__} objects; if this one stems from them, write a dict of its changes instead")


def _stored(field: Field, record: Any) -> Any:
    """The write itself reports a value that cannot be stored."""
    try:
        extra = (field.type is ANY and getattr(record, "model_extra", None)) or {}
        return stored_value(field, extra[field.name] if field.name in extra else getattr(record, field.name), record)
    except (InvalidArgument, AttributeError):
        return _UNKNOWN


def _is_same(value: Any, other: Any) -> bool:
    return value is other or (type(value) is type(other) and (value == other) is True)


def _differs(value: Any, cell: Any) -> bool:
    return value != cell and not (is_nan(value) and is_nan(cell))


def _is_default(column: ColumnSchema, value: Any) -> bool:
    if value is None or value is _UNKNOWN:
        return value is None and column.nullable and column.write_default is None
    return column.write_default is not None and any_cell_of(column, value) == column.write_default
