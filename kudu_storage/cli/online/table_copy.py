"""`kudu-storage table copy`: copies the rows of one table into another."""
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import click

from kudu_storage.cli.online.command import OnlineCommand, status_text
from kudu_storage.cli.online.connection import Connection, Masters, with_connection, with_masters
from kudu_storage.cli.online.scan_options import ScanOptions, with_scan_options
from kudu_storage.cli.online.table_backup import with_backup_keys
from kudu_storage.cli.units import Bytes
lazy from kudu_storage._native.rows import ArrowStream, ColumnBlock
lazy from kudu_storage.cli.online.connection import Connected
lazy from kudu_storage.cli.online.table_follow import follow_table
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.admin.table_copy import CopySettings, table_for_copy, throttled
lazy from kudu_storage.client.admin.table_reader import TableReading, read
lazy from kudu_storage.client.arrow_writes import write_frame
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT
lazy from kudu_storage.errors import KuduStorageError, KuduTimedOut, RowExists


@click.command("copy", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.argument("dest_master_addresses", metavar="TO_MASTERS", type=Masters())
@click.option("--dst_table", default="", metavar="NAME",
              help="Name of the destination table. Default: the name of the source table.")
@click.option("--write_type", type=click.Choice(["insert", "insert_ignore", "upsert", "upsert_ignore", ""],
                                                case_sensitive=False), default="insert", show_default=True,
              help="Write operation to use; '' creates the destination table and copies no rows.")
@click.option("--create_table/--nocreate_table", default=True,
              help="Create the destination table if it does not exist.")
@click.option("--create_table_hash_bucket_nums", default="", metavar="NUMBERS",
              help="Comma-separated bucket counts of the destination table, one for each hash dimension.")
@click.option("--create_table_replication_factor", type=click.IntRange(-1), default=-1, metavar="NUMBER",
              help="Replication factor of the destination table. Default: that of the source table.")
@click.option("--strict_column_id", is_flag=True, help="Require the two tables to have the same column IDs.")
@click.option("--table_copy_throttler_bytes_per_sec", "bytes_a_second", type=Bytes(0), default=0,
              metavar="BYTES", help="Maximum copy rate, in bytes per second; 0 means no limit.")
@click.option("--table_copy_throttler_burst_factor", type=float, hidden=True, expose_value=False)
@click.option("--read_latest", is_flag=True,
              help="Copy the latest rows instead of a snapshot. This needs no leader, but a follower may lack rows.")
@click.option("--follow", is_flag=True,
              help="Keep copying changes of rows, columns and ranges until interrupted, and show the lag. Running the "
                   "command again resumes the copy.")
@click.option("--from_backup", metavar="DIR",
              help="With --follow, take the first rows from the table's newest backup in DIR, and only later changes "
                   "from the source.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_backup_keys
@with_scan_options
@with_connection
def copy(masters: tuple[Address, ...], table_name: str, dest_master_addresses: tuple[Address, ...], dst_table: str,
         write_type: str, create_table: bool, create_table_hash_bucket_nums: str, create_table_replication_factor: int,
         strict_column_id: bool, bytes_a_second: int, read_latest: bool, follow: bool, from_backup: str | None,
         quiet: bool, keys: Keys, scan: ScanOptions, connection: Connection) -> None:
    """Copy the rows of a TABLE to another table, in the same or another cluster, creating it if necessary."""
    buckets = [part for part in create_table_hash_bucket_nums.split(",") if part]
    if any(not part.isdecimal() for part in buckets):
        raise click.BadParameter(f"{create_table_hash_bucket_nums!r} is not a comma-separated list of integers",
                                 param_hint="--create_table_hash_bucket_nums")
    # A standby has no immutable columns, and insert_ignore copies it back without changing a row.
    settings = CopySettings(create_table, max(create_table_replication_factor, 0) or None,
                            [int(part) for part in buckets], strict_column_id, write_type != "insert_ignore")
    if keys.are_given and from_backup is None:
        raise click.UsageError("a key needs --from_backup")
    if follow:
        follow_table(masters, table_name, dest_master_addresses, dst_table or table_name, settings, connection,
                     from_backup=from_backup, keys=keys, quiet=quiet)
        return
    if from_backup is not None:
        raise click.UsageError("--from_backup needs --follow; `table restore` creates a table from a backup alone")
    with ExitStack() as opened:
        source = opened.enter_context(connection.open(masters))
        target = source if dest_master_addresses == masters else opened.enter_context(
            connection.open(dest_master_addresses, beside=source))

        async def begin() -> tuple[TableReading, TableInfo]:
            table = await source.cluster.open_table(table_name, connection.deadline())
            written = await table_for_copy(source.cluster, table, target.cluster, dst_table or table_name, settings,
                                           connection.timeout_s)
            # Servers number inserted rows themselves, but an upsert must name its row by the whole key.
            given = tuple(column.name for column in table.schema
                          if write_type.startswith("upsert") or not column.auto_incrementing)
            # A follower that lags would serve READ_LATEST without its missing rows; a snapshot always has them.
            return await scan.begin(source.cluster, table_name, connection, given, at_snapshot=not read_latest,
                                    is_local=read_latest), written

        reading, written = source.run(begin())
        if write_type:
            _warn_of_existing_rows(written, write_type)
            _copy_rows(source, reading, target, written, write_type, connection, bytes_a_second, quiet=quiet)


def _warn_of_existing_rows(table: TableInfo, kind: str) -> None:
    if kind == "insert_ignore" and table.given_key_count < table.schema.key_column_count:
        click.echo(f"warning: table {table.name!r} has a non-unique key, so any rows that it has already are inserted "
                   "again", err=True)
    elif kind.startswith("upsert") and table.version_column is not None:
        click.echo(f"warning: table {table.name!r} has the version column {table.version_column!r}, so any rows that "
                   "it has already are replaced only by greater versions", err=True)


def _copy_rows(source: Connected, reading: TableReading, target: Connected, table: TableInfo, kind: str,
               connection: Connection, bytes_a_second: int, *, quiet: bool) -> None:
    """Raises ClusterError, after the count of rows that were read."""
    line, rows, began = RowProgress(reading.table.name, quiet=quiet), 0, time.monotonic()

    def blocks() -> Iterator[ColumnBlock]:
        nonlocal rows
        for item in read(source, reading):
            if isinstance(item, ColumnBlock):
                rows += len(item)
                line(rows)
                yield item

    failure: KuduStorageError | None = None
    taken = throttled(blocks(), bytes_a_second) if bytes_a_second else blocks()
    stream = ArrowStream(reading.spec.columns, taken, strings_as_binary=True)      # text need not be UTF-8
    try:
        report = write_frame(target, table, stream, kind, timeout_s=connection.timeout_s, error_limit=1)
        if report.refused:
            failure = statuses.cluster_error(
                statuses.IO_ERROR, f"{report.refused} rows were rejected; the first: {report.errors[0]}",
                advice="--write_type=upsert or insert_ignore, for rows that already exist"
                if isinstance(report.errors[0], RowExists) else None)
    except KuduStorageError as error:
        failure = stream.error if isinstance(stream.error, KuduStorageError) else error
        if isinstance(stream.error, KuduTimedOut) and reading.spec.read_mode == AT_SNAPSHOT:
            failure.advice = "--read_latest, if a tablet has no leader; rows that its replicas lack are then left out"
    finally:
        line.close()
    click.echo(f"Total count {rows} cost {time.monotonic() - began:g} seconds")
    if failure is not None:
        click.echo(f"Copying failed: {status_text(failure)}")
        sys.stdout.flush()
        raise failure
