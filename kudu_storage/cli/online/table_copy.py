"""`kudu-storage table copy` and `compare`: they copy the rows of one table into another, and check that copy."""
import datetime
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Final

import click
from click.core import ParameterSource

from kudu_storage.cli.online.command import OnlineCommand, status_text
from kudu_storage.cli.online.connection import Connection, Masters, with_connection, with_masters
from kudu_storage.cli.online.scan_options import ScanOptions, with_scan_options
from kudu_storage.cli.online.table_backup import with_backup_keys
from kudu_storage.cli.progress import StatusLine
from kudu_storage.cli.units import Age, Bytes
from kudu_storage.client.backup.following import Follower
lazy from kudu_storage._native.rows import ArrowStream, ColumnBlock
lazy from kudu_storage.cli.online.connection import Connected
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.admin.table_copy import CopySettings, table_for_copy, throttled
lazy from kudu_storage.client.admin.table_reader import TableReading, read
lazy from kudu_storage.client.arrow_writes import write_frame
lazy from kudu_storage.client.backup.comparing import compare_tables
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.backup.rows import RowCount
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT
lazy from kudu_storage.common.times import duration_text
lazy from kudu_storage.errors import KuduStorageError, KuduTimedOut, RowExists

# -- --follow ----------------------------------------------------------------------------------------------------------
# The options of `table copy` that would make the target differ from the source, or that only one pass has a use for.
_NOT_WITH_FOLLOW: Final = ("write_type", "strict_column_id", "bytes_a_second", "read_latest", "predicates", "tablets",
                           "scan_batch_size", "num_threads", "fill_cache", "replica_selection")
_LOOK_EVERY_S: Final = 0.2


def follow_table(masters: tuple[Address, ...], table_name: str, target_masters: tuple[Address, ...], target_name: str,
                 settings: CopySettings, connection: Connection, *, from_backup: str | None, keys: Keys,
                 quiet: bool) -> None:
    """Copy changes until the process is interrupted."""
    context = click.get_current_context()
    for option in context.command.params:
        if option.name in _NOT_WITH_FOLLOW and context.get_parameter_source(option.name) is not ParameterSource.DEFAULT:
            raise click.UsageError(f"{option.opts[0]} cannot be used with --follow")
    with connection.client(masters) as source, connection.client(target_masters) as target, \
            closing(StatusLine(quiet=quiet)) as line:
        follower = Follower(source, table_name, target, target_name, settings, connection.timeout_s, from_backup, keys)
        has_ended = threading.Event()
        # The lag matters most while the copy waits for a cluster, so another thread shows it.
        showing = threading.Thread(target=_show, args=(follower, target_name, line, has_ended), daemon=True)
        showing.start()
        try:
            follower.run()
        finally:
            has_ended.set()
            showing.join()


def _show(follower: Follower, name: str, line: StatusLine, has_ended: threading.Event) -> None:
    warned = None
    while not has_ended.wait(_LOOK_EVERY_S):
        if (trouble := follower.trouble) is not None and trouble is not warned:
            line.close()
            click.echo(f"warning: trying again: {status_text(warned := trouble)}", err=True)
        if line.is_due():
            line.show(f"{name}: {lag_text(follower.copied_until, datetime.datetime.now(datetime.UTC))}, "
                      f"{follower.count.rows:,} rows written")


def lag_text(copied_until: datetime.datetime | None, now: datetime.datetime) -> str:
    """Say how far the target is behind."""
    if copied_until is None:
        return "copying the first snapshot"
    return f"lag {max((now - copied_until).total_seconds(), 0):.1f} s, complete until {copied_until:%Y-%m-%dT%H:%M:%SZ}"


# -- one pass ----------------------------------------------------------------------------------------------------------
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


# -- table compare -----------------------------------------------------------------------------------------------------
@click.command("compare", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.argument("target_masters", metavar="TO_MASTERS", type=Masters())
@click.option("--dst_table", default="", metavar="NAME", help="Name of the copy. Default: that of the source table.")
@click.option("--latest", is_flag=True, help="Compare the current rows, even if the copy is a standby.")
@click.option("--max_lag", "lag_max_s", type=Age(),
              help="Also fail if the compared rows of the source are older than this, such as 5min.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_connection
def compare(masters: tuple[Address, ...], table_name: str, target_masters: tuple[Address, ...], dst_table: str,
            latest: bool, lag_max_s: float | None, quiet: bool, connection: Connection) -> None:
    """Compare the columns, ranges and rows of a TABLE with those of a copy, and exit with 1 if they differ.

    A standby of `table copy --follow` is compared with the source as of its checkpoint, so both may be in use. Other
    tables are compared as they are now. The command names the ranges that differ, but not the rows. Hash partitions,
    defaults and the tables' configuration are not compared.
    """
    if latest and lag_max_s is not None:
        raise click.UsageError("--max_lag cannot be used with --latest")
    began_s = time.time()
    with connection.client(masters) as source, connection.client(target_masters) as target, \
            closing(RowProgress(table_name, quiet=quiet)) as line:
        found = compare_tables(source.table(table_name), target.table(dst_table or table_name), connection.timeout_s,
                               RowCount(line), latest=latest)
    lag_s, when = began_s - found.time.timestamp(), f"as of {found.time:%Y-%m-%dT%H:%M:%SZ}"
    if found.is_standby:
        when += f", the standby's checkpoint, which was {duration_text(lag_s)} old"
    if found.differences:
        click.echo("\n".join([f"The tables differ {when}.", *found.differences]))
        sys.exit(1)
    click.echo(f"The tables are equal {when}. Each has {found.rows} rows.")
    if lag_max_s is not None and lag_s > lag_max_s:
        click.echo("The standby is further behind than --max_lag allows.")
        sys.exit(1)
