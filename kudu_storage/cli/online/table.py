"""`kudu-storage table ...`: commands that create, list, describe and delete a cluster's tables."""

import click

from kudu_storage.cli.online.command import OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.table_backup import backup, restore
from kudu_storage.cli.online.table_backups import backups
from kudu_storage.cli.online.table_changes import (
    add_column,
    add_range_partition,
    delete_column,
    drop_range_partition,
    recall,
    rename_column,
    rename_table,
)
from kudu_storage.cli.online.table_copy import compare, copy
from kudu_storage.cli.online.table_import import import_
from kudu_storage.cli.online.table_properties import PROPERTY_COMMANDS
from kudu_storage.cli.online.table_ranges import apply_range_policy
from kudu_storage.cli.online.table_rows import export, scan
from kudu_storage.cli.online.table_stream import changes
from kudu_storage.cli.table import FORMATS
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.cli.online.table_text import (
    avro_schema,
    description,
    entry_json,
    entry_lines,
    listed_rows,
    statistics_text,
)
lazy from kudu_storage.cli.output import ByteExactOutput, json_text
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.client.admin.arguments import cells_of, name_filter, read_array
lazy from kudu_storage.client.admin.placement import tablets_of
lazy from kudu_storage.client.admin.table_description import read_table
lazy from kudu_storage.client.admin.table_list import list_tables
lazy from kudu_storage.client.admin.table_reader import find_row, tablet_of_row
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos import enum_name, pb
lazy from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.schema.cell_text import row_text

with_table_name = click.argument("table_name", metavar="TABLE")
_with_list_format = click.option(
    "--list_table_output_format", "list_format", default="pretty", show_default=True,
    type=click.Choice(["pretty", "json", "json_compact"], case_sensitive=False), help="Output format of the list.")


@click.group("table", cls=OnlineGroup)
def table() -> None:
    """Create, alter, drop, scan, import, export, back up and restore tables.

    MASTERS is a comma-separated list of master addresses (`host:port`), or `@name` for a cluster defined in
    $KUDU_CONFIG/kudurc.
    """


for command in (backup, restore, copy, export, import_, scan, rename_table, recall, add_column, delete_column,
                rename_column, add_range_partition, drop_range_partition, apply_range_policy, backups, changes, compare,
                *PROPERTY_COMMANDS):
    table.add_command(command)


@table.command("list")
@with_masters
@click.option("--tables", default="", metavar="NAMES",
              help="Comma-separated names of the tables to list; * and ? are wildcards.")
@click.option("--soft_deleted_only", is_flag=True, help="List only soft-deleted tables, which can still be recalled.")
@click.option("--show_table_info", is_flag=True, help="Include each table's number of tablets, replicas and live rows.")
@click.option("--list_tablets", is_flag=True,
              help="Include tablets and their replicas (L: leader, V: voter, N: non-voter).")
@click.option("--show_tablet_partition_info", is_flag=True, help="Include each tablet's range partition.")
@click.option("--show_hash_partition_info", is_flag=True, help="Include each tablet's hash partition.")
@_with_list_format
@click.option("--columns", default="", metavar="NAMES",
              help="Print a table of these comma-separated fields instead of the list: id, name, num_tablets, "
                   "num_replicas, live_row_count.")
@click.option("--format", "form", default="pretty", show_default=True,
              help="Output format of the table that --columns prints.",
              type=click.Choice(FORMATS, case_sensitive=False))
@with_connection
def list_(masters: tuple[Address, ...], connection: Connection, tables: str, soft_deleted_only: bool,
          show_table_info: bool, list_tablets: bool, show_tablet_partition_info: bool, show_hash_partition_info: bool,
          list_format: str, columns: str, form: str) -> None:
    """List the tables of a cluster."""
    if show_tablet_partition_info and not list_tablets:
        raise click.UsageError("--show_tablet_partition_info is meaningless when --list_tablets=false")
    if show_hash_partition_info and not show_tablet_partition_info:
        raise click.UsageError("--show_hash_partition_info is meaningless when --show_tablet_partition_info=false")
    names = [name for name in columns.split(",") if name]
    found = connection.run(masters, lambda cluster: list_tables(
        cluster, connection.deadline(), matches=name_filter("" if names else tables), soft_deleted=soft_deleted_only,
        with_tablets=list_tablets and not names, with_partitions=show_tablet_partition_info))
    out = ByteExactOutput()
    if names:
        out.write(table_text(names, listed_rows([entry.table for entry in found], names), form))
    elif list_format == "pretty":
        out.write("".join(f"{line}\n" for entry in found for line in entry_lines(
            entry, with_counts=show_table_info, with_hashes=show_hash_partition_info)))
    else:
        shown = [entry_json(entry, with_counts=show_table_info, with_hashes=show_hash_partition_info)
                 for entry in found]
        out.write(json_text({"tables": shown} if shown else {}, pretty=list_format == "json"))


@table.command("list_in_flight")
@with_masters
@_with_list_format
@with_connection
def list_in_flight(masters: tuple[Address, ...], connection: Connection, list_format: str) -> None:
    """List the tables that have tablets which are still being created."""
    response: pb.ListInFlightTablesResponsePB = connection.run(masters, lambda cluster: cluster.masters.call(
        "ListInFlightTables", pb.ListInFlightTablesRequestPB(), connection.deadline()))
    shown = [{"name": one.name, "num_tablets": one.num_tablets, "num_tablets_in_flight": one.num_tablets_in_flight,
              "state": enum_name("kudu.master.SysTablesEntryPB.State", one.state), "id": one.id.decode()}
             for one in response.tables]
    line = ("id:{id} name:{name}, num_tablets:{num_tablets} num_tablets_in_flight:{num_tablets_in_flight} "
            "state:{state}\n")
    ByteExactOutput().write("".join(map(line.format_map, shown)) if list_format == "pretty" else
                            json_text({"tables": shown} if shown else {}, pretty=list_format == "json"))


@table.command()
@with_masters
@with_table_name
@click.option("--show_attributes", is_flag=True, help="Include each column's encoding, compression and default value.")
@click.option("--show_column_comment", is_flag=True, help="Include column comments.")
@click.option("--show_column_id", is_flag=True, help="Include column IDs.")
@click.option("--show_avro_format_schema", is_flag=True, help="Print only the columns, as an Avro schema.")
@with_connection
def describe(masters: tuple[Address, ...], table_name: str, connection: Connection, show_attributes: bool,
             show_column_comment: bool, show_column_id: bool, show_avro_format_schema: bool) -> None:
    """Print a TABLE's columns, partitions, owner, replication factor and comment."""
    async def fetch(cluster: Cluster) -> str:
        deadline = connection.deadline()
        found = await cluster.open_table(table_name, deadline)
        if show_avro_format_schema:
            leader = await cluster.masters.leader(deadline)
            return json_text(avro_schema(found.name, leader.response.cluster_id, found.schema), pretty=True)
        tablets = await tablets_of(cluster.masters, found.id, deadline)
        return description(found, [tablet.partition for tablet in tablets], attributes=show_attributes,
                           comments=show_column_comment, ids=show_column_id)

    ByteExactOutput().write(connection.run(masters, fetch))


@table.command()
@with_masters
@click.argument("description", metavar="JSON")
@with_connection
def create(masters: tuple[Address, ...], description: str, connection: Connection) -> None:
    """Create a table from a JSON description, and wait until its tablets have leaders.

    \b
    '{"table_name": "metrics",
      "schema": {"columns": [
          {"column_name": "host", "column_type": "STRING"},
          {"column_name": "time", "column_type": "UNIXTIME_MICROS"},
          {"column_name": "value", "column_type": "DOUBLE", "is_nullable": true, "comment": "...",
           "encoding": "BIT_SHUFFLE", "compression": "LZ4"}],
        "key_column_names": ["host", "time"]},
      "partition": {"hash_partitions": [{"columns": ["host"], "num_buckets": 4}],
        "range_partition": {"columns": ["time"], "range_bounds": [
          {"lower_bound": {"bound_type": "inclusive", "bound_values": ["0"]},
           "upper_bound": {"bound_type": "exclusive", "bound_values": ["1800000000000000"]}}]}},
      "num_replicas": 3, "comment": "...", "owner": "...",
      "extra_configs": {"configs": {"kudu.table.history_max_age_sec": "3600"}}}'
    """
    wanted = read_table(description)
    connection.run(masters, lambda cluster: cluster.catalog.create(
        wanted.name, wanted.schema, wanted.partitions, connection.deadline(), num_replicas=wanted.num_replicas,
        owner=wanted.owner, comment=wanted.comment, extra_configs=wanted.extra_configs,
        dimension_label=wanted.dimension_label))


@table.command()
@with_masters
@with_table_name
@click.option("--reserve_seconds", type=Seconds(-1, (1 << 32) - 1), default=-1, metavar="SECONDS",
              help="Seconds for which the soft-deleted table can be recalled. Default: the masters' setting.")
@click.option("--modify_external_catalogs/--nomodify_external_catalogs", default=True,
              help="Also drop the table from external catalogs such as the Hive Metastore.")
@with_connection
def delete(masters: tuple[Address, ...], table_name: str, connection: Connection, reserve_seconds: int,
           modify_external_catalogs: bool) -> None:
    """Drop a TABLE with all its rows."""
    connection.run(masters, lambda cluster: cluster.catalog.delete(
        table_name, connection.deadline(), reserve_s=None if reserve_seconds < 0 else reserve_seconds,
        external_catalogs=modify_external_catalogs))


@table.command()
@with_masters
@with_table_name
@with_connection
def statistics(masters: tuple[Address, ...], table_name: str, connection: Connection) -> None:
    """Print a TABLE's on-disk size, live row count and limits."""
    async def fetch(cluster: Cluster) -> str:
        deadline = connection.deadline()
        found = await cluster.open_table(table_name, deadline)
        return statistics_text(table_name, await cluster.catalog.statistics(found.id, deadline))

    ByteExactOutput().write(connection.run(masters, fetch))


@table.command("locate_row")
@with_masters
@with_table_name
@click.argument("primary_key", metavar="KEY")
@click.option("--check_row_existence", is_flag=True, help="Also print the row, and fail if it does not exist.")
@with_connection
def locate_row(masters: tuple[Address, ...], table_name: str, primary_key: str, connection: Connection,
               check_row_existence: bool) -> None:
    """Print the ID of the tablet that a row belongs to. KEY is a JSON array, such as '[1, "foo"]'."""
    out = ByteExactOutput()

    async def locate(cluster: Cluster) -> None:
        deadline = connection.deadline()
        found = await cluster.open_table(table_name, deadline)
        columns, values = found.schema.key_columns, read_array(primary_key)
        if len(values) != len(columns):
            raise InvalidArgument(f"wrong number of key columns specified: expected {len(columns)} but received "
                                  f"{len(values)}",
                                  advice=f"one value for each of {', '.join(c.name for c in columns)}")
        key = cells_of(columns, values)
        tablet = await tablet_of_row(cluster, found, key, deadline)
        out.write(f"{tablet.id}\n")
        if check_row_existence:
            row = await find_row(cluster, found, tablet, key, connection.timeout_s)
            out.write(row_text(row.schema, dict(enumerate(row.cells(0)))) + "\n")

    connection.run(masters, locate)
