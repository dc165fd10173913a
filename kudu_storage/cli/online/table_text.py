"""Formats a cluster's tables as text and JSON, as the real tool prints them. Pure."""
from collections.abc import Iterable, Sequence
from typing import Any, Final

from kudu_storage.common.protos import enum_name
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_text import column_text, debug_text, schema_text
from kudu_storage.schema.partition import Partition
from kudu_storage.schema.schema import ColumnSchema, Schema
lazy from kudu_storage.client.admin.placement import PlacedReplica, PlacedTablet
lazy from kudu_storage.client.admin.table_list import TableEntry
lazy from kudu_storage.client.cluster.catalog import ListedTable
lazy from kudu_storage.client.cluster.tables import TableInfo

_AVRO: Final = {"INT8": "int", "INT16": "int", "INT32": "int", "INT64": "long", "STRING": "string", "VARCHAR": "string",
                "BOOL": "bool", "FLOAT": "float", "DOUBLE": "double", "BINARY": "bytes"}
_AVRO_LOGICAL: Final = {"UNIXTIME_MICROS": ("long", "time-micros"), "DATE": ("int", "date")}


# -- lists -------------------------------------------------------------------------------------------------------------
def counts_of(table: ListedTable) -> dict[str, int]:
    """Return the master's counts for a table, with 0 for those that it lacks."""
    return {"num_tablets": table.tablet_count or 0, "num_replicas": table.num_replicas or 0,
            "live_row_count": table.live_row_count or 0}


def listed_rows(tables: Iterable[ListedTable], columns: Sequence[str]) -> list[tuple[str, ...]]:
    """Return a row for each table. Raises InvalidArgument."""
    known = {"id", "name", "num_tablets", "num_replicas", "live_row_count"}
    for column in columns:
        if column.lower() not in known:
            raise InvalidArgument(f"Invalid column name: {column}", advice=", ".join(sorted(known)))
    return [tuple(str(({"id": table.id, "name": table.name} | counts_of(table))[column.lower()]) for column in columns)
            for table in tables]


def entry_lines(entry: TableEntry, *, with_counts: bool, with_hashes: bool) -> Iterable[str]:
    """Format a table with its tablets and their replicas."""
    yield entry.table.name + ("".join(f" {name}:{count}" for name, count in counts_of(entry.table).items())
                              if with_counts else "")
    for tablet in entry.tablets:
        partition = f" : {partition_text(entry, tablet, with_hashes)}" if entry.partition_schema else ""
        yield f"  T {tablet.id}{partition}"
        for replica in tablet.replicas:
            yield f"    {replica.letter} {replica.uuid} {replica.address}"


def entry_json(entry: TableEntry, *, with_counts: bool, with_hashes: bool) -> dict[str, Any]:
    """Like entry_lines(), as a JSON object."""
    found: dict[str, Any] = {"name": entry.table.name}
    if with_counts:
        found |= counts_of(entry.table)
    if entry.tablets:
        found["tablet_with_partition"] = [
            {"tablet_id": tablet.id, "partition_info": partition_text(entry, tablet, with_hashes),
             "replica_info": [_replica_json(replica) for replica in tablet.replicas]} for tablet in entry.tablets]
    return found


def _replica_json(replica: PlacedReplica) -> dict[str, str]:
    return {"role": replica.letter, "uuid": replica.uuid, "host_port": str(replica.address)}


def partition_text(entry: TableEntry, tablet: PlacedTablet, with_hashes: bool) -> str:
    """Describe a tablet's partition, or return "" if partitions were not requested."""
    schema = entry.partition_schema
    return "" if schema is None else schema.describe(tablet.partition, with_hashes=with_hashes)


# -- one table ---------------------------------------------------------------------------------------------------------
def description(table: TableInfo, partitions: Iterable[Partition], *, attributes: bool, comments: bool,
                ids: bool) -> str:
    """Describe a table: its columns, partitions, owner, replicas and comment."""
    def text_of(column: ColumnSchema) -> str:
        return column_text(column) + (f" {_attributes(column)}" if attributes else "") \
            + (f" {column.comment}" if comments and column.comment else "")

    return (f"TABLE {table.name} {schema_text(table.schema if ids else table.client_schema, text_of)}\n"
            f"{table.partition_schema.describe_all(partitions)}\n"
            f"OWNER {table.owner}\nREPLICAS {table.num_replicas}\nCOMMENT {table.comment}\n")


def _attributes(column: ColumnSchema) -> str:
    block = f" {column.cfile_block_size}" if column.cfile_block_size else ""
    defaults = ["-" if cell is None else debug_text(column, cell)
                for cell in (column.read_default, column.write_default)]
    return (f"{enum_name('kudu.EncodingType', column.encoding)} {enum_name('kudu.CompressionType', column.compression)}"
            f"{block} {' '.join(defaults)}")


def avro_schema(name: str, cluster_id: str, schema: Schema) -> dict[str, Any]:
    """The columns as an Avro schema."""
    return {"type": "table", "name": name, "namespace": f"kudu.cluster.{cluster_id}",
            "fields": [_avro_field(column) for column in schema]}


def _avro_field(column: ColumnSchema) -> dict[str, Any]:
    kind: Any = _AVRO.get(column.type.name)
    if kind is None:
        stored, logical = _AVRO_LOGICAL.get(column.type.name, ("bytes", "decimal"))
        kind = [{"type": stored, "logicalType": logical}]
    elif column.nullable:
        kind = ["null", kind]
    default = {} if column.read_default is None else {"default": debug_text(column, column.read_default)}
    return {"name": column.name, "type": kind} | default


def statistics_text(name: str, response: Any) -> str:
    """Format a kudu.master.GetTableStatisticsResponsePB."""
    def value(field: str) -> str:
        return str(getattr(response, field)) if response.HasField(field) else "N/A"

    return (f"TABLE {name}\non disk size: {value('on_disk_size')}\nlive row count: {value('live_row_count')}\n"
            f"on disk size limit: {value('disk_size_limit')}\nlive row count limit: {value('row_count_limit')}\n\n")
