"""The marks by which a tablet notices that a request is meant for the table as it was before an alteration. Pure.

A mark only spares the client a question to the master. After a refusal, the master's word counts (client/cluster/
following.py), so a tablet whose mark differs for any other reason only costs time.
"""
from typing import Final
lazy import hashlib

from google.protobuf.message import Message

from kudu_storage._native.base import bytes_field
from kudu_storage.common.protos import unknown_fields
from kudu_storage.schema.schema import Schema

# The text of the refusal, whose code is MISMATCHED_SCHEMA.
ALTERED: Final = "the table was altered or renamed after the client had opened it"
_FIELD: Final = 2020        # of table_mark.proto


def mark_of(table_name: str, schema: Schema | None = None) -> bytes:
    """Return the mark of a table's name, or also of its columns, which have their ids."""
    columns = [(one.id, one.name, one.comment, one.write_default, one.immutable) for one in schema or ()]
    return hashlib.blake2b(ascii((table_name, columns)).encode(), digest_size=8).digest()


def accepted_marks(table_name: str, schema: Schema) -> tuple[bytes, ...]:
    return b"", mark_of(table_name), mark_of(table_name, schema)


def mark_field(mark: bytes) -> bytes:
    """Return the field to append to a serialized SchemaPB or NewScanRequestPB."""
    return mark and bytes_field(_FIELD, mark)


def mark_in(message: Message) -> bytes:
    """Return b"" if it has none."""
    return next((field.data for field in unknown_fields(message)
                 if field.field_number == _FIELD and isinstance(field.data, bytes)), b"")
