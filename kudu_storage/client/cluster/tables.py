"""The metadata of an open table, as the master described it."""
from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property

from kudu_storage.protos import pb
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema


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

    @cached_property
    def client_schema(self) -> Schema:
        """The schema without column ids, as write requests carry it."""
        return without_column_ids(self.schema)

    @cached_property
    def client_schema_bytes(self) -> bytes:
        """The client schema as a serialized SchemaPB."""
        message = pb.SchemaPB()
        self.client_schema.to_pb(message)
        for column in message.columns:      # of no use for reading rows, and a server compares no more than it must
            column.ClearField("comment")
        return bytes(message.SerializeToString())

    @cached_property
    def given_key_count(self) -> int:
        """The number of key columns that each write sets. The server assigns an auto-incrementing one."""
        return sum(not column.auto_incrementing for column in self.schema.key_columns)


def table_info(response: pb.GetTableSchemaResponsePB) -> TableInfo:
    """Convert the master's response. Raises Unsupported for a column type that this version does not know."""
    schema = Schema.from_pb(response.schema)
    return TableInfo(
        id=response.table_id.decode(), name=response.table_name, schema=schema,
        partition_schema=PartitionSchema.from_pb(response.partition_schema, schema), num_replicas=response.num_replicas,
        owner=response.owner, comment=response.comment, extra_configs=dict(response.extra_configs),
        partitions_bytes=response.partition_schema.SerializeToString())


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
