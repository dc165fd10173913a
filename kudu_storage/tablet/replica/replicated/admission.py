"""Validates a write before it is proposed: its schema against the tablet's, and its rows against the partition.

The rules are those of a Kudu server (write_op.cc, row_operations.cc), because Kudu followers decode each write again.
Does no I/O and is not thread-safe.
"""
from dataclasses import replace
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from kudu_storage._native.rows import Projection, RowLayout
from kudu_storage._native.tablet import AdmissionBase, Proposal, WriteCheck
from kudu_storage.common.limits import KIB, MIB, RPC_FRAME_BYTES_MAX, SEGMENT_HEADER_BYTES_MAX
from kudu_storage.common.protos import missing_fields, pb
from kudu_storage.errors import BadFormat, Contradiction, KuduStorageError
from kudu_storage.schema.cell_text import column_text
from kudu_storage.schema.partition import Partition, PartitionSchema
from kudu_storage.schema.row_codec import map_columns, same_type
from kudu_storage.schema.schema import Schema
from kudu_storage.table.marks import ALTERED, accepted_marks, mark_in

# Maximum rows in one write. Even if all are rejected, the response fits into an RPC frame of the default size.
ROWS_MAX: Final = 1_500_000
# Maximum schema size. A tablet's schema must fit in a WAL segment header; client schemas share the limit.
SCHEMA_BYTES_MAX: Final = SEGMENT_HEADER_BYTES_MAX - KIB
_SCHEMA_BYTES_KEPT: Final = 1 * MIB
_SCHEMAS_KEPT: Final = 16
_TEXTS: Final = {
    "cut_off": "Not enough data: the operations end within row {row}",
    "bad_indirect": "Bad indirect slice in row {row}",
    "unknown_type": "Unknown operation type of row {row}",
    "no_write": "Invalid write operation type of row {row}",
    "number_set": "auto-incrementing column should not be set for INSERT/INSERT_IGNORE operations (row {row})",
    "number_missing": "auto-incrementing column should be set for UPSERT/UPSERT_IGNORE operations, and not below zero "
                      "(row {row})",
    "numbers_used_up": "max auto-incrementing column value reached",
    "immutable_null": "row {row} updates an immutable column that is not nullable to NULL",
    "other_partition": "Row not in tablet partition: row {row} of this write belongs to another tablet",
    "too_many_rows": "a write request may have at most {row} rows",
}


class Unfit(NamedTuple):
    """Why an entire write is rejected. `kind` is a key of _TEXTS, "forbidden", "unparsed", "bad_schema",
    "column_ids", "altered" or "other_columns".
    """

    kind: str
    text: str


class Admission(AdmissionBase):
    """Validates writes for one layout of one tablet. `auto_counter` is the last auto-incrementing value in the log."""

    def __init__(self, superblock: pb.TabletSuperBlockPB, layout: RowLayout, auto_counter: int,
                 frame_bytes_max: int, version_column_id: int | None = None) -> None:
        """Raises BadFormat or Unsupported if the superblock's partition is invalid."""
        self._tablet_id = superblock.tablet_id
        self._layout, self._marks = layout, accepted_marks(superblock.table_name, layout.schema)
        partition = Partition.from_pb(superblock.partition)
        table = PartitionSchema.from_pb(superblock.partition_schema, layout.schema)
        dimensions = table.dimensions_at(partition.range_start)
        if len(dimensions) != len(partition.hash_buckets):
            raise BadFormat(f"the partition has {len(partition.hash_buckets)} hash buckets, but its schema has "
                            f"{len(dimensions)} hash dimensions")
        self._check = WriteCheck(
            layout, [(level.columns, level.bucket_count, level.seed, bucket)
                     for level, bucket in zip(dimensions, partition.hash_buckets, strict=True)],
            table.range_columns, partition.range_start, partition.range_end,
            ROWS_MAX * frame_bytes_max // RPC_FRAME_BYTES_MAX)
        self._check.auto_counter = auto_counter
        self._schemas = {}
        self.version_column_id = version_column_id

    def projection_of(self, write: Proposal) -> Projection:
        """Return the projection of the write that has just passed check()."""
        return self._schemas[write.schema][0]

    def _unfit(self, kind: str, write: Proposal) -> Unfit:
        if kind == "forbidden":
            return Unfit(kind, _missing_privileges(self._check.operation, write.forbidden))
        return Unfit(kind, _TEXTS[kind].format(row=self._check.row))

    def _learn(self, data: bytes) -> Unfit | None:
        client = _parsed(data, self._marks)
        if isinstance(client, Unfit):
            return client
        tablet = self._layout.schema
        difference = _difference(client, tablet)
        if difference is not None:
            return Unfit("other_columns", difference)
        own = {column.name: replace(column, id=None, comment="") for column in tablet}
        head = pb.WriteRequestPB(tablet_id=self._tablet_id)
        Schema(tuple(own[name] for name in client.names)).to_pb(head.schema)
        while len(self._schemas) == _SCHEMAS_KEPT or sum(map(len, self._schemas)) > _SCHEMA_BYTES_KEPT:
            del self._schemas[next(iter(self._schemas))]
        self._schemas[data] = Projection(client, self._layout), head.SerializeToString()
        return None


def _missing_privileges(operation: int, forbidden: int) -> str:
    """The text begins as Kudu's does. Each privilege is named after the operation that needs only that one."""
    types = pb.RowOperationsPB.Type
    verb = types.Name(operation).removesuffix("_IGNORE")
    if verb != "UPSERT":
        return f"not authorized to {verb}: the user lacks the privilege {verb}"
    missing = [name for name in ("INSERT", "UPDATE") if forbidden >> types.Value(name) & 1]
    return (f"not authorized to {missing[0]}: an upsert needs the privileges INSERT and UPDATE, but the user lacks "
            f"{' and '.join(missing)}")


def _parsed(data: bytes, marks: tuple[bytes, ...]) -> Schema | Unfit:
    if len(data) > SCHEMA_BYTES_MAX:
        return Unfit("bad_schema", f"the client's schema has {len(data)} bytes; the limit is {SCHEMA_BYTES_MAX}")
    try:
        message = pb.SchemaPB.FromString(data)
        if not message.IsInitialized():
            return Unfit("unparsed", "missing fields: " + ", ".join(missing_fields(message)[:10]))
        if mark_in(message) not in marks:
            return Unfit("altered", ALTERED)
        client = Schema.from_pb(message)
    except DecodeError:
        return Unfit("unparsed", "the client's schema cannot be parsed")
    except KuduStorageError as error:
        return Unfit("bad_schema", f"Cannot decode client schema: {error.detail}")
    if any(column.id is not None for column in client):
        return Unfit("column_ids", "User requests should not have Column IDs")
    return client


def _difference(client: Schema, tablet: Schema) -> str | None:
    try:
        map_columns(client, tablet)
    except Contradiction as error:
        return error.detail
    if client.primary_keys() != tablet.primary_keys():
        return f"the client's primary key is {client.primary_keys()}, but the tablet's is {tablet.primary_keys()}"
    return None


def why_not_altered(old: Schema, new: Schema) -> str | None:
    """Return why no replica could apply this schema change, or None if it is valid."""
    if not len(new) or new.columns[0].id is None:
        return "Missing Column IDs"
    if [(c.id, c.auto_incrementing) for c in old.key_columns] != [(c.id, c.auto_incrementing) for c in new.key_columns]:
        return "primary key columns can only be renamed"
    before = {column.id: column for column in old}
    for column in new:
        if column.id in before and not same_type(column, before[column.id]):
            return f"column {column_text(before[column.id])} cannot become {column_text(column)}"
        if column.id not in before and not column.nullable and column.read_default is None:
            return f"the new column {column_text(column)} needs a default"
        if column.auto_incrementing and not column.is_key:
            return f"column {column_text(column)} is auto-incrementing but not part of the primary key"
    return why_too_large(new)


def why_too_large(schema: Schema) -> str | None:
    """Return why the schema is too large for a tablet's log, or None if it fits."""
    message = pb.SchemaPB()
    schema.to_pb(message)
    size = message.ByteSize()
    return f"the schema has {size} bytes; the limit is {SCHEMA_BYTES_MAX}" if size > SCHEMA_BYTES_MAX else None
