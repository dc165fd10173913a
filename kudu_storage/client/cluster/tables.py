"""The metadata of an open table, as the master described it."""
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Final, NamedTuple

from kudu_storage._native.rows import RowBatch
from kudu_storage.common.protos import pb
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import VERSION_COLUMN
from kudu_storage.table.marks import mark_field, mark_of

# SQL opens its tables for each query, and converting their schemas takes longer than the RPC. So many are kept.
_SCHEMAS_KEPT: Final = 64
_without_column_ids = lru_cache(_SCHEMAS_KEPT)(without_column_ids)


class Binding(NamedTuple):
    """What ties a program's table to the name by which it was opened (following.py)."""

    name: str
    follow: weakref.WeakMethod[Callable[[TableInfo], None]] | None = None       # of a table that follows alterations


@dataclass(frozen=True)
class TableInfo:
    """A table as it was when it was opened; it may have been altered since."""

    id: str
    name: str
    schema: Schema                  # columns with their ids
    partition_schema: PartitionSchema
    num_replicas: int
    owner: str = ""
    comment: str = ""
    extra_configs: dict[str, str] = field(default_factory=dict)
    partitions_bytes: bytes = b""       # the master's serialized PartitionSchemaPB, for scan tokens
    binding: Binding | None = field(default=None, compare=False, repr=False)

    def bound(self, binding: Binding | None) -> TableInfo:
        return replace(self, binding=binding)

    @cached_property
    def unbound(self) -> TableInfo:
        """The table for requests that need no mark."""
        return self.bound(None)

    @cached_property
    def mark(self) -> bytes:
        """What its requests carry, so that a tablet notices an alteration that concerns them. It may be empty."""
        binding = self.binding
        return b"" if binding is None else mark_of(binding.name, None if binding.follow is None else self.schema)

    @cached_property
    def client_schema(self) -> Schema:
        """The schema without column ids, as write requests carry it."""
        return _without_column_ids(self.schema)

    @cached_property
    def client_schema_bytes(self) -> bytes:
        """The client schema as a serialized SchemaPB, with the mark."""
        message = pb.SchemaPB()
        self.client_schema.to_pb(message)
        for column in message.columns:      # of no use for reading rows, and a server compares no more than it must
            column.ClearField("comment")
        return bytes(message.SerializeToString()) + mark_field(self.mark)

    @cached_property
    def version_column(self) -> str | None:
        """The name of the table's version column, if it has one."""
        return self.extra_configs.get(VERSION_COLUMN)

    @cached_property
    def empty_batch(self) -> RowBatch:
        """A batch for the client schema, which stays empty: its empty_copy() is quicker than making another."""
        return RowBatch(self.client_schema)

    @cached_property
    def given_key_count(self) -> int:
        """The number of key columns that each write sets. The server assigns an auto-incrementing one."""
        return sum(not column.auto_incrementing for column in self.schema.key_columns)


def table_info(response: pb.GetTableSchemaResponsePB) -> TableInfo:
    """Convert the master's response. Raises Unsupported for a column type that this version does not know."""
    partitions_bytes = response.partition_schema.SerializeToString()
    schema, partition_schema = _schemas(response.schema.SerializeToString(), partitions_bytes)
    return TableInfo(
        id=response.table_id.decode(), name=response.table_name, schema=schema, partition_schema=partition_schema,
        num_replicas=response.num_replicas, owner=response.owner, comment=response.comment,
        extra_configs=dict(response.extra_configs), partitions_bytes=partitions_bytes)


@lru_cache(_SCHEMAS_KEPT)
def _schemas(schema_bytes: bytes, partitions_bytes: bytes) -> tuple[Schema, PartitionSchema]:
    schema = Schema.from_pb(pb.SchemaPB.FromString(schema_bytes))
    return schema, PartitionSchema.from_pb(pb.PartitionSchemaPB.FromString(partitions_bytes), schema)


def table_info_of_token(response: pb.TableMetadataPB) -> TableInfo:
    """Convert the table metadata of a scan token."""
    schema = Schema.from_pb(response.schema)
    return TableInfo(
        id=response.table_id, name=response.table_name, schema=schema,
        partition_schema=PartitionSchema.from_pb(response.partition_schema, schema), num_replicas=response.num_replicas,
        owner=response.owner, comment=response.comment, extra_configs=dict(response.extra_configs),
        partitions_bytes=response.partition_schema.SerializeToString())


def partitions_message(table: TableInfo) -> pb.PartitionSchemaPB:
    """Return the table's partition schema as the master sent it."""
    return pb.PartitionSchemaPB.FromString(table.partitions_bytes)
