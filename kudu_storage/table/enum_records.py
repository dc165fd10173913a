"""What a table must record before it stores the member of an enum whose class has not opened it. Pure.

- No member is written before its table records the members of its enum (schema/enum_members.py).
- An operation names the class that lacks a record, and the table is altered before its request is sent. For a session,
  that happens when the operation is created, or for a cell that is set later, when it is applied.
- A transaction cannot alter its table, and refuses it.
"""
from collections.abc import Sequence

from kudu_storage.errors import CalledWithin, InvalidArgument
from kudu_storage.schema.declarations import recorded
from kudu_storage.schema.enum_members import fields_with_enums, members_within
from kudu_storage.schema.field_values import column_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.evolution import Alterations, commenting, record_with_members, with_record
from kudu_storage.table.open_transactions import require_no_transaction


def enum_records(table: Schema, classes: Sequence[type]) -> Alterations:
    """Return the columns whose records lack members of these classes, with them. Raises InvalidArgument."""
    columns = list(table)
    for field in (field for cls in classes for field in fields_with_enums(cls)):
        if (position := table.find(column_of(field, table))) is not None:
            column = columns[position]
            record = record_with_members(column, recorded(column), members_within(field.type))
            columns[position] = with_record(column, record)
    return Alterations(changed=tuple(column for column in columns if column not in table.columns))


def recording_advice(table: Schema, classes: Sequence[type]) -> str:
    """Return how to make the record without the classes."""
    return commenting(*enum_records(table, classes).changed)


def require_recordable(table_id: str, schema: Schema, classes: Sequence[type]) -> None:
    """Refuse an alteration that would wait for the caller's own transaction."""
    try:
        require_no_transaction(table_id)
    except CalledWithin:
        raise refusal_in_transaction(schema, classes) from None


def refusal_in_transaction(table: Schema, classes: Sequence[type]) -> InvalidArgument:
    name = classes[0].__name__
    return InvalidArgument(
        f"the table has not recorded the enum members of {name}, which it cannot do within a transaction",
        advice=f"write one {name} outside a transaction first, or {recording_advice(table, classes)}")
