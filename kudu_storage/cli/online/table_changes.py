"""`kudu-storage table rename_table`, `add_column` and the other commands that alter a table."""
from typing import Any, Final
lazy from collections.abc import Callable

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
lazy from kudu_storage.client.admin.alterations import change_table, default_of, range_bound
lazy from kudu_storage.client.admin.arguments import set_type
lazy from kudu_storage.client.admin.table_description import COMPRESSIONS, ENCODINGS, hash_levels
lazy from kudu_storage.client.alterer import TableChanges
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.partitioning import RangePartition

ENCODING: Final = click.Choice(("AUTO_ENCODING", "PLAIN_ENCODING", "PREFIX_ENCODING", "RLE", "DICT_ENCODING",
                                "BIT_SHUFFLE"), case_sensitive=False)
COMPRESSION: Final = click.Choice(("DEFAULT_COMPRESSION", "NO_COMPRESSION", "SNAPPY", "LZ4", "ZLIB"),
                                  case_sensitive=False)
_BOUNDS: Final = {"INCLUSIVE_BOUND": "inclusive", "EXCLUSIVE_BOUND": "exclusive"}
with_table = click.argument("table_name", metavar="TABLE")
with_column = click.argument("column_name", metavar="COLUMN")
_with_catalogs = click.option("--modify_external_catalogs/--nomodify_external_catalogs", default=True,
                              help="Also apply the change to external catalogs such as the Hive Metastore.")


def change(masters: tuple[Address, ...], connection: Connection, table_name: str,
           note: Callable[[TableInfo, TableChanges], Any], *, external_catalogs: bool = True) -> None:
    """Apply the alterations that `note` records."""
    connection.run(masters, lambda cluster: change_table(cluster, table_name, note, connection.deadline(),
                                                         external_catalogs=external_catalogs))


@click.command("rename_table", cls=OnlineCommand)
@with_masters
@with_table
@click.argument("new_table_name", metavar="NEW")
@_with_catalogs
@with_connection
def rename_table(masters: tuple[Address, ...], table_name: str, new_table_name: str, connection: Connection,
                 modify_external_catalogs: bool) -> None:
    """Rename a TABLE to NEW."""
    change(masters, connection, table_name, lambda _, changes: changes.rename(new_table_name),
           external_catalogs=modify_external_catalogs)


@click.command(cls=OnlineCommand)
@with_masters
@click.argument("table_id", metavar="ID")
@click.option("--new_table_name", metavar="NAME",
              help="New name for the recalled table, in case its old name has been reused.")
@with_connection
def recall(masters: tuple[Address, ...], table_id: str, connection: Connection, new_table_name: str | None) -> None:
    """Recall a soft-deleted table.

    That is one dropped by `table delete --reserve_seconds`. `table list --soft_deleted_only` prints its ID.
    """
    connection.run(masters, lambda cluster: cluster.catalog.recall(table_id, connection.deadline(),
                                                                   new_name=new_table_name or None))


# -- columns -----------------------------------------------------------------------------------------------------------
@click.command("add_column", cls=OnlineCommand)
@with_masters
@with_table
@with_column
@click.argument("data_type", metavar="TYPE")
@click.option("--encoding_type", type=ENCODING, default="AUTO_ENCODING", show_default=True,
              help="Encoding of the column.")
@click.option("--compression_type", type=COMPRESSION, default="DEFAULT_COMPRESSION", show_default=True,
              help="Compression codec of the column.")
@click.option("--default_value", default="", metavar="JSON",
              help='Default value as a JSON array, such as [1] or ["text"]. Existing rows get this value.')
@click.option("--comment", default="", help="Comment on the column.")
@with_connection
def add_column(masters: tuple[Address, ...], table_name: str, column_name: str, data_type: str, connection: Connection,
               encoding_type: str, compression_type: str, default_value: str, comment: str) -> None:
    """Add a nullable column. TYPE is INT64, STRING, DECIMAL(9,2), VARCHAR(20) and so on."""
    def note(_: TableInfo, changes: TableChanges) -> None:
        column = changes.add_column(column_name, encoding=ENCODINGS[encoding_type],
                                    compression=COMPRESSIONS[compression_type])
        set_type(column, data_type)
        if default_value:
            column.default(default_of(column.build(), default_value))
        if comment:
            column.comment(comment)

    change(masters, connection, table_name, note)


@click.command("delete_column", cls=OnlineCommand)
@with_masters
@with_table
@with_column
@with_connection
def delete_column(masters: tuple[Address, ...], table_name: str, column_name: str, connection: Connection) -> None:
    """Drop a COLUMN with its values."""
    change(masters, connection, table_name, lambda _, changes: changes.drop_column(column_name))


@click.command("rename_column", cls=OnlineCommand)
@with_masters
@with_table
@with_column
@click.argument("new_column_name", metavar="NEW")
@with_connection
def rename_column(masters: tuple[Address, ...], table_name: str, column_name: str, new_column_name: str,
                  connection: Connection) -> None:
    """Rename a COLUMN to NEW."""
    change(masters, connection, table_name, lambda _, changes: changes.alter_column(column_name, new_column_name))


# -- ranges ------------------------------------------------------------------------------------------------------------
def _with_bounds(command: Callable[..., Any]) -> Callable[..., Any]:
    included = click.Choice(list(_BOUNDS), case_sensitive=False)
    for decorate in (
        click.option("--upper_bound_type", type=included, default="EXCLUSIVE_BOUND", show_default=True,
                     help="Whether UPPER itself is in the range."),
        click.option("--lower_bound_type", type=included, default="INCLUSIVE_BOUND", show_default=True,
                     help="Whether LOWER itself is in the range."),
        click.argument("table_range_upper_bound", metavar="UPPER"),
        click.argument("table_range_lower_bound", metavar="LOWER"),
    ):
        command = decorate(command)
    return command


def _range(table: TableInfo, *, table_range_lower_bound: str, table_range_upper_bound: str, lower_bound_type: str,
           upper_bound_type: str) -> tuple[dict[str, Any], dict[str, Any], str, str]:
    """Convert the options to the bounds and bound types of a range, as TableChanges takes them."""
    return (range_bound(table, table_range_lower_bound), range_bound(table, table_range_upper_bound),
            _BOUNDS[lower_bound_type], _BOUNDS[upper_bound_type])


@click.command("add_range_partition", cls=OnlineCommand)
@with_masters
@with_table
@_with_bounds
@click.option("--hash_schema", default="", metavar="JSON",
              help='Custom hash schema for this range, such as {"hash_schema": [{"columns": ["id"], "num_buckets": '
                   '5}]}.')
@with_connection
def add_range_partition(masters: tuple[Address, ...], table_name: str, connection: Connection, hash_schema: str,
                        **bounds: str) -> None:
    """Add the range partition from LOWER to UPPER to a TABLE.

    The bounds are JSON arrays such as '["2026-01-01"]'; '[]' means unbounded.
    """
    def note(table: TableInfo, changes: TableChanges) -> None:
        added = RangePartition(*_range(table, **bounds))
        for level in hash_levels(hash_schema) if hash_schema else ():
            added.add_hash_partitions(level.columns, level.buckets, level.seed)
        changes.add_custom_range_partition(added)

    change(masters, connection, table_name, note)


@click.command("drop_range_partition", cls=OnlineCommand)
@with_masters
@with_table
@_with_bounds
@with_connection
def drop_range_partition(masters: tuple[Address, ...], table_name: str, connection: Connection, **bounds: str) -> None:
    """Drop the range partition from LOWER to UPPER with its rows. `table describe` lists the ranges."""
    change(masters, connection, table_name,
           lambda table, changes: changes.drop_range_partition(*_range(table, **bounds)))
