"""The superblock of one replica: schema, partition, flushed rowsets and data state. Does blocking I/O."""
import os
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import BadFormat, CorruptionError, Unsupported
from kudu_storage.fs.files.pb_container import as_text, read_single, write_single
from kudu_storage.schema.partition import Partition, PartitionSchema, custom_range_bounds
from kudu_storage.schema.row_codec import encode_row_operations
from kudu_storage.schema.schema import Schema

TYPE: Final = "kudu.tablet.TabletSuperBlockPB"
STATES: Final = "kudu.tablet.TabletDataState"
READY: Final = "TABLET_DATA_READY"
COPYING: Final = "TABLET_DATA_COPYING"
# last_durable_mrs_id while nothing has been flushed, last_durable_dms_id while a rowset has no flushed delta store.
NOTHING_DURABLE: Final = -1


class RowSetMetadata(NamedTuple):
    """What replay needs to know about one flushed rowset."""

    id: int
    last_durable_dms_id: int
    live_row_count: int | None


@dataclass(frozen=True, slots=True)
class Superblock:
    """A replica's metadata. `message` is the entire TabletSuperBlockPB, and must not be modified."""

    tablet_id: str
    table_id: str
    table_name: str
    schema: Schema
    schema_version: int
    partition_schema: PartitionSchema
    partition: Partition
    last_durable_mrs_id: int
    rowsets: tuple[RowSetMetadata, ...]
    tablet_data_state: str              # a name of kudu.tablet.TabletDataState
    orphaned_blocks: tuple[int, ...]    # ids of blocks to delete that may be gone already
    message: "pb.TabletSuperBlockPB" = field(repr=False, compare=False)

    @property
    def is_ready(self) -> bool:
        """Whether the replica's data is usable: it is neither being copied nor deleted."""
        return self.tablet_data_state == READY


def read_superblock(path: str | os.PathLike[str]) -> Superblock:
    """Read the file. Raises as `read_single` does, and Unsupported or BadFormat for a schema that cannot be handled."""
    message = read_single(path, pb.TabletSuperBlockPB)
    return from_message(message, os.fspath(path))


def from_message(message: pb.TabletSuperBlockPB, path: str | None = None) -> Superblock:
    """The metadata in a kudu.tablet.TabletSuperBlockPB. Raises Unsupported or BadFormat."""
    try:
        if any(isinstance(column.name, bytes) for column in message.schema.columns):
            raise BadFormat("a column's name is not UTF-8")
        schema = Schema.from_pb(message.schema)
        partition_schema = PartitionSchema.from_pb(message.partition_schema, schema)
        partition = Partition.from_pb(message.partition)
    except (CorruptionError, Unsupported) as error:
        error.path = error.path or path
        raise
    return Superblock(
        tablet_id=message.tablet_id.decode("latin-1"),
        table_id=message.table_id.decode("latin-1"),
        table_name=as_text(message.table_name),
        schema=schema,
        schema_version=message.schema_version,
        partition_schema=partition_schema,
        partition=partition,
        last_durable_mrs_id=message.last_durable_mrs_id,
        rowsets=tuple(RowSetMetadata(
            id=rowset.id, last_durable_dms_id=rowset.last_durable_dms_id,
            live_row_count=rowset.live_row_count if rowset.HasField("live_row_count") else None,
        ) for rowset in message.rowsets),
        tablet_data_state=enum_name(STATES, message.tablet_data_state),
        orphaned_blocks=tuple(block.id for block in message.orphaned_blocks),
        message=message,
    )


def unpartitioned_superblock(tablet_id: str, table_id: str, table_name: str, schema: Schema,
                             history_seconds: int) -> pb.TabletSuperBlockPB:
    """Return the superblock of a new tablet that covers its entire table, still without data directories."""
    message = pb.TabletSuperBlockPB(
        tablet_id=tablet_id.encode(), table_id=table_id.encode(), table_name=table_name,
        last_durable_mrs_id=NOTHING_DURABLE, schema_version=0, supports_live_row_count=True, tablet_data_state=READY)
    schema.to_pb(message.schema)
    message.extra_config.history_max_age_sec = history_seconds      # it takes precedence over a server's flag
    message.partition.partition_key_start = message.partition.partition_key_end = b""
    message.partition_schema.range_schema.SetInParent()
    return message


def set_schema(message: pb.TabletSuperBlockPB, schema: Schema, version: int) -> None:
    """Replace a superblock's schema, and what is encoded by it: the bounds of ranges with custom hash schemas."""
    ranges = message.partition_schema.custom_hash_schema_ranges
    before = Schema.from_pb(message.schema) if ranges else schema
    for custom in ranges:
        bounds = custom_range_bounds(custom.range_bounds, before)
        rows = [(kind, {i: cell for i, cell in enumerate(cells) if cell is not None}) for kind, cells in bounds]
        custom.range_bounds.rows, custom.range_bounds.indirect_data = encode_row_operations(rows, schema)
    message.schema.Clear()
    schema.to_pb(message.schema)
    message.schema_version = version


def write_superblock(path: str | os.PathLike[str], message: pb.TabletSuperBlockPB, *, disk: Disk | None = None) -> None:
    """Replace the file durably by a kudu.tablet.TabletSuperBlockPB. Raises DiskError or InvalidArgument."""
    write_single(path, message, disk=disk)
