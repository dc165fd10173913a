"""`kudu-storage perf ...`: commands that measure how fast a cluster writes and reads."""
from typing import Any

import click

from kudu_storage.cli.online.command import OnlineGroup, status_text
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.online.scan_options import ScanOptions, column_names, with_scan_options
from kudu_storage.cli.units import Bytes
lazy from kudu_storage._native.rows import ColumnBlock
lazy from kudu_storage.cli.online.connection import Connected
lazy from kudu_storage.cli.online.scan_text import print_scan
lazy from kudu_storage.client.admin.advice import Command, Step
lazy from kudu_storage.client.admin.load import Load, Loaded, make_load_table, write_load
lazy from kudu_storage.client.admin.table_reader import Wanted, read, reading_of
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.tablet_scan import YOUR_WRITES

# Flags of Kudu's tool, which sends rows differently. They are accepted and ignored, so that scripts run.
_NO_USE = ("buffer_flush_watermark_pct", "buffer_size_bytes", "buffers_num", "error_buffer_size_bytes",
           "flush_per_n_rows")


@click.group("perf", cls=OnlineGroup)
def perf() -> None:
    """Measure a cluster's write and scan performance."""


@perf.command("table_scan")
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.option("--columns", default="", metavar="NAMES", help="Comma-separated columns to scan. Default: all columns.")
@click.option("--row_count_only", is_flag=True, help="Count the rows without reading any column.")
@click.option("--report_scanner_stats", is_flag=True, help="Print scanner statistics for each tablet.")
@with_scan_options
@with_connection
def table_scan(masters: tuple[Address, ...], table_name: str, connection: Connection, scan: ScanOptions, columns: str,
               row_count_only: bool, report_scanner_stats: bool) -> None:
    """Scan a TABLE and print its row count and the time taken."""
    chosen = () if row_count_only else column_names(columns)
    with connection.open(masters) as found:
        reading = found.run(scan.begin(found.cluster, table_name, connection, chosen))
        print_scan(found, reading, show_values=False, show_statistics=report_scanner_stats)


@perf.command()
@with_masters
@click.option("--table_name", default="", metavar="NAME",
              help="Existing table to write to, with any schema. Default: create a table and drop it at the end.")
@click.option("--num_threads", type=click.IntRange(1), default=2, show_default=True, metavar="NUMBER",
              help="Number of concurrent writer threads.")
@click.option("--num_rows_per_thread", type=click.IntRange(-1), default=1000, show_default=True, metavar="NUMBER",
              help="Number of rows that each thread writes; -1 writes until interrupted.")
@click.option("--seq_start", type=click.IntRange(0, 2**64 - 1), default=0, show_default=True, metavar="NUMBER",
              help="First number of the sequence that values are generated from. Use a different start to write to a "
                   "table that holds the rows of an earlier run.")
@click.option("--use_random", is_flag=True, help="Generate random instead of sequential values for all columns.")
@click.option("--use_random_pk", is_flag=True, help="Generate random values for the primary key columns.")
@click.option("--use_random_non_pk", is_flag=True, help="Generate random values for the non-key columns.")
@click.option("--string_len", type=Bytes(0), default=32, show_default=True, metavar="BYTES",
              help="Length of the generated strings, in bytes.")
@click.option("--string_fixed", default="", metavar="TEXT",
              help="Write this fixed string instead of generated strings.")
@click.option("--use_upsert", is_flag=True, help="Use UPSERT instead of INSERT.")
@click.option("--run_scan", is_flag=True, help="Scan the table afterwards and check the row count.")
@click.option("--run_cleanup", is_flag=True, help="Delete the written rows afterwards.")
@click.option("--keep_auto_table", is_flag=True, help="Do not drop the auto-created table.")
@click.option("--auto_database", default="default", show_default=True, metavar="NAME",
              help="Database name to use as the prefix of the auto-created table's name.")
@click.option("--table_num_hash_partitions", type=click.IntRange(1), default=8, show_default=True, metavar="NUMBER",
              help="Number of hash buckets of the auto-created table.")
@click.option("--table_num_range_partitions", type=click.IntRange(1), default=1, show_default=True, metavar="NUMBER",
              help="Number of range partitions of the auto-created table.")
@click.option("--table_num_replicas", type=click.IntRange(0), default=1, show_default=True, metavar="NUMBER",
              help="Replication factor of the auto-created table; 0 uses the masters' default.")
@click.option("--show_first_n_errors", type=click.IntRange(0), default=0, metavar="NUMBER",
              help="Number of row errors to print for each thread.")
@with_connection
def loadgen(masters: tuple[Address, ...], connection: Connection, table_name: str, auto_database: str,
            table_num_hash_partitions: int, table_num_range_partitions: int, table_num_replicas: int,
            keep_auto_table: bool, run_scan: bool, run_cleanup: bool, use_upsert: bool, show_first_n_errors: int,
            **how: Any) -> None:
    """Write generated rows as fast as the cluster accepts them, and print the time taken."""
    load = _load(**how)
    with reporting_changes(masters) as undo_log, connection.open(masters) as found:
        name = table_name or found.run(make_load_table(
            found, load, auto_database, table_num_hash_partitions, table_num_range_partitions, table_num_replicas,
            connection.timeout_s))
        if not table_name:
            undo_log.record(name, "table", Step("The auto-created table stays. To drop it:",
                                                [Command("table delete", [undo_log.masters, name])]))

        async def open_table() -> TableInfo:
            return await found.cluster.open_table(name, connection.deadline())

        async def drop_table() -> None:
            await found.cluster.catalog.delete(name, connection.deadline())

        table = found.run(open_table())
        click.echo(f"Using {'' if table_name else 'auto-created '}table '{name}'")
        done = _write(found, table, load, "upsert" if use_upsert else "insert", connection, show_first_n_errors)
        if run_scan:
            _count(found, table, done.rows, connection)
        if run_cleanup:
            _write(found, table, load, "delete", connection, show_first_n_errors)
        if not table_name and not keep_auto_table:
            click.echo(f"Dropping auto-created table '{name}'")
            found.run(drop_table())
    if done.is_interrupted:
        raise click.Abort


def _load(*, num_threads: int, num_rows_per_thread: int, seq_start: int, use_random: bool, use_random_pk: bool,
          use_random_non_pk: bool, string_len: int, string_fixed: str) -> Load:
    both = use_random and not (use_random_pk or use_random_non_pk)
    return Load(num_threads, None if num_rows_per_thread < 0 else num_rows_per_thread, seq_start, use_random_pk or both,
                use_random_non_pk or both, string_len, string_fixed.encode("utf-8", "surrogateescape"))


def _write(found: Connected, table: TableInfo, load: Load, kind: str, connection: Connection,
           errors_max: int) -> Loaded:
    """Raises ClusterError, after the report."""
    done = write_load(found, table, load, kind, connection.timeout_s, errors_max)
    click.echo(_report(done, kind), nl=False)
    for thread, errors in done.errors():
        click.echo("\n".join([f"Error from generator {thread:>4}:", *(f"  {error}" for error in errors), ""]), err=True)
    failures = [status_text(error) for error in done.failures[:1]]
    if done.refused:
        failures.append(f"Encountered {done.refused} write operation errors")
    if failures:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, "; ".join(failures), advice=(
            "--seq_start to generate unused keys, or --show_first_n_errors to see the "
            "errors" if done.refused else None))
    return done


def _report(done: Loaded, kind: str) -> str:
    milliseconds = 1000 * done.seconds
    lines = ["", f"{kind.upper()} report", f"    rows total: {done.rows}", f"    time total: {milliseconds:g} ms"]
    if done.rows and not done.refused:
        lines.append(f"  time per row: {milliseconds / done.rows:g} ms")
    return "".join(f"{line}\n" for line in lines)


def _count(found: Connected, table: TableInfo, expected: int, connection: Connection) -> None:
    """Raises ClusterError: the table has another number of rows."""
    reading = found.run(reading_of(found.cluster, table, Wanted((), read_mode=YOUR_WRITES), connection.timeout_s))
    actual = sum(len(item) for item in read(found, reading) if isinstance(item, ColumnBlock))
    click.echo(f"\nScanner report\n  expected rows: {expected}\n  actual rows  : {actual}")
    if actual != expected:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR,
                                     f"Row count mismatch: expected {expected}, actual {actual}",
                                     advice="an empty table, because --run_scan counts all rows of the table")


for name in _NO_USE:
    loadgen.params.append(click.Option([f"--{name}"], hidden=True, expose_value=False))
loadgen.params.append(click.Option(["--use_client_per_thread/--nouse_client_per_thread"], hidden=True,
                                   expose_value=False))
