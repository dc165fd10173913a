"""Columns, partitions and keys for pages. As in Kudu, defaults and keys are row data; partitions' bounds are not."""
from functools import partial
from typing import Any

from kudu_servers.pages.site import Row, Site, paced
from kudu_storage.common.protos import enum_name
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.cell_text import debug_text, row_text, type_name
from kudu_storage.schema.keys import decode_key
from kudu_storage.schema.partition import Partition, PartitionSchema
from kudu_storage.schema.schema import ColumnSchema, Schema


def column_rows(site: Site, schema: Schema) -> list[Row]:
    def default(column: ColumnSchema, cell: bytes | None) -> str | None:
        return None if cell is None else site.row_data(partial(debug_text, column, cell))

    return [{"id": column.id, "name": column.name, "type": type_name(column), "key": column.is_key,
             "nullable": column.nullable, "immutable": column.immutable,
             "encoding": enum_name("kudu.EncodingType", column.encoding),
             "compression": enum_name("kudu.CompressionType", column.compression),
             "read_default": default(column, column.read_default),
             "write_default": default(column, column.write_default), "comment": column.comment}
            for column in paced(schema.columns)]


def key_text(site: Site, schema: Schema, key: bytes) -> str:
    keys = Schema(tuple(schema.key_columns))
    return site.row_data(lambda: row_text(keys, dict(enumerate(decode_key(keys, key)))))


def partition_text(superblock: Any) -> str | None:
    """Describe a replica's partition, or return None if it has no usable superblock."""
    if superblock is None:
        return None
    try:
        keys = Schema(tuple(ColumnSchema.from_pb(column) for column in superblock.schema.columns if column.is_key))
        return PartitionSchema.from_pb(superblock.partition_schema, keys).describe(
            Partition.from_pb(superblock.partition))
    except KuduStorageError:
        return None
