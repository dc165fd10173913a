"""`kudu-storage table set_comment`, `column_set_default` and the other commands for one property of a table or column.
"""
from typing import Any, Final
lazy from collections.abc import Callable

import click

from kudu_storage.cli.online.command import OnlineCommand, OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.table_changes import COMPRESSION, ENCODING, change, with_column, with_table
from kudu_storage.cli.table import FORMATS
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.client.admin.alterations import default_of, set_properties
lazy from kudu_storage.client.admin.table_description import COMPRESSIONS, ENCODINGS
lazy from kudu_storage.client.alterer import TableChanges
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo

_INT32_MAX: Final = 2**31 - 1
_INT64_MAX: Final = 2**63 - 1


def _table_command(*parameters: Callable[..., Any], **settings: bool) -> Callable[[Callable[..., None]], click.Command]:
    """Declare a command that takes MASTERS, TABLE and these parameters. `settings` are those of click's context."""
    def declare(function: Callable[..., None]) -> click.Command:
        decorated = with_connection(function)
        for parameter in reversed((with_masters, with_table, *parameters)):
            decorated = parameter(decorated)
        return click.command(function.__name__, cls=OnlineCommand, context_settings=settings)(decorated)

    return declare


def _set(masters: tuple[Address, ...], connection: Connection, table_name: str, **fields: Any) -> None:
    connection.run(masters, lambda cluster: set_properties(cluster, table_name, connection.deadline(), **fields))


# -- of a table --------------------------------------------------------------------------------------------------------
@_table_command(click.argument("factor", type=click.IntRange(1, _INT32_MAX)))
def set_replication_factor(masters: tuple[Address, ...], table_name: str, factor: int, connection: Connection) -> None:
    """Change a TABLE's replication FACTOR.

    The masters then add or remove replicas in the background. `cluster ksck` shows when they have finished.
    """
    _set(masters, connection, table_name, num_replicas=factor)


@_table_command(click.argument("comment"))
def set_comment(masters: tuple[Address, ...], table_name: str, comment: str, connection: Connection) -> None:
    """Set a TABLE's COMMENT."""
    _set(masters, connection, table_name, new_table_comment=comment)


@_table_command()
def clear_comment(masters: tuple[Address, ...], table_name: str, connection: Connection) -> None:
    """Remove a TABLE's comment."""
    _set(masters, connection, table_name, new_table_comment="")


@_table_command(click.argument("name"), click.argument("value"), ignore_unknown_options=True)   # VALUE may be negative
def set_extra_config(masters: tuple[Address, ...], table_name: str, name: str, value: str,
                     connection: Connection) -> None:
    """Set a configuration property of a TABLE. An empty VALUE resets it.

    NAME is kudu.table.history_max_age_sec, kudu.table.maintenance_priority or kudu.table.disable_compaction.
    The masters of this package also add and drop range partitions by the properties kudu_storage.ranges.unit,
    .time_zone, .ahead, .keep and .paused.
    """
    _set(masters, connection, table_name, new_extra_configs={name: value})


@_table_command(
    click.option("--config_names", default="", metavar="NAMES",
                 help="Comma-separated properties to print. Default: all that are set."),
    click.option("--format", "form", type=click.Choice(FORMATS, case_sensitive=False), default="pretty",
                 show_default=True, help="Output format."))
def get_extra_configs(masters: tuple[Address, ...], table_name: str, connection: Connection, config_names: str,
                      form: str) -> None:
    """Print the configuration properties that are set for a TABLE."""
    found = connection.run(masters, lambda cluster: cluster.open_table(table_name, connection.deadline()))
    names = set(config_names.split(",")) - {""}
    rows = [(name, value) for name, value in sorted(found.extra_configs.items()) if not names or name in names]
    ByteExactOutput().write(table_text(("Configuration", "Value"), rows, form))


# -- write limits ------------------------------------------------------------------------------------------------------
def _limit(text: str) -> int:
    if text.lower() == "unlimited":
        return -1
    if not text.isdecimal() or int(text) > _INT64_MAX:
        raise click.BadParameter(f"{text!r} is neither a number from 0 to {_INT64_MAX} nor `unlimited`")
    return int(text)


_with_limit = click.argument("limit", type=_limit)


@_table_command(_with_limit)
def disk_size(masters: tuple[Address, ...], table_name: str, limit: int, connection: Connection) -> None:
    """Limit a TABLE's size on disk. LIMIT is a number of bytes, or `unlimited`."""
    _set(masters, connection, table_name, disk_size_limit=limit)


@_table_command(_with_limit)
def row_count(masters: tuple[Address, ...], table_name: str, limit: int, connection: Connection) -> None:
    """Limit a TABLE's number of rows. LIMIT is a number, or `unlimited`."""
    _set(masters, connection, table_name, row_count_limit=limit)


set_limit = OnlineGroup("set_limit", [disk_size, row_count],
                        help="Set a table's write limits. This needs Kudu's masters with --enable_table_write_limit.")


# -- of a column -------------------------------------------------------------------------------------------------------
@_table_command(with_column, click.argument("default_value", metavar="JSON"))
def column_set_default(masters: tuple[Address, ...], table_name: str, column_name: str, default_value: str,
                       connection: Connection) -> None:
    """Set the default of a COLUMN for future inserts. JSON is an array, such as [1] or ["text"]."""
    def note(table: TableInfo, changes: TableChanges) -> None:
        position = table.schema.find(column_name)
        if position is None:
            raise statuses.cluster_error(statuses.NOT_FOUND, f"Couldn't find column {column_name}",
                                         advice="`kudu-storage table describe` lists the columns")
        changes.alter_column(column_name).default(default_of(table.schema.columns[position], default_value))

    change(masters, connection, table_name, note)


@_table_command(with_column)
def column_remove_default(masters: tuple[Address, ...], table_name: str, column_name: str,
                          connection: Connection) -> None:
    """Remove the default of a COLUMN for future inserts."""
    change(masters, connection, table_name, lambda _, changes: changes.alter_column(column_name).remove_default())


@_table_command(with_column, click.argument("codec", metavar="CODEC", type=COMPRESSION))
def column_set_compression(masters: tuple[Address, ...], table_name: str, column_name: str, codec: str,
                           connection: Connection) -> None:
    """Set the compression codec of a COLUMN. It applies to future flushes and compactions.

    CODEC is DEFAULT_COMPRESSION, NO_COMPRESSION, SNAPPY, LZ4 or ZLIB.
    """
    change(masters, connection, table_name,
           lambda _, changes: changes.alter_column(column_name).compression(COMPRESSIONS[codec]))


@_table_command(with_column, click.argument("encoding", metavar="ENCODING", type=ENCODING))
def column_set_encoding(masters: tuple[Address, ...], table_name: str, column_name: str, encoding: str,
                        connection: Connection) -> None:
    """Set the encoding of a COLUMN. It applies to future flushes and compactions.

    ENCODING is AUTO_ENCODING, PLAIN_ENCODING, PREFIX_ENCODING, RLE, DICT_ENCODING or BIT_SHUFFLE.
    """
    change(masters, connection, table_name,
           lambda _, changes: changes.alter_column(column_name).encoding(ENCODINGS[encoding]))


@_table_command(with_column, click.argument("size_bytes", metavar="BYTES", type=click.IntRange(1, _INT32_MAX)))
def column_set_block_size(masters: tuple[Address, ...], table_name: str, column_name: str, size_bytes: int,
                          connection: Connection) -> None:
    """Set the CFile block size of a COLUMN. It applies to future flushes and compactions."""
    change(masters, connection, table_name, lambda _, changes: changes.alter_column(column_name).block_size(size_bytes))


@_table_command(with_column, click.argument("comment"))
def column_set_comment(masters: tuple[Address, ...], table_name: str, column_name: str, comment: str,
                       connection: Connection) -> None:
    """Set the COMMENT of a COLUMN. An empty one removes it."""
    change(masters, connection, table_name, lambda _, changes: changes.alter_column(column_name).comment(comment))


PROPERTY_COMMANDS: Final = (
    set_replication_factor, set_comment, clear_comment, set_extra_config, get_extra_configs, set_limit,
    column_set_default, column_remove_default, column_set_compression, column_set_encoding, column_set_block_size,
    column_set_comment)
