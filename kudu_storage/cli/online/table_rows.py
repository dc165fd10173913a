"""`kudu-storage table scan` and `export`: commands that read the rows of a table."""
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from kudu_storage.cli.hybrid_time import HybridTime
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.scan_options import ScanOptions, column_names, with_scan_options
from kudu_storage.cli.row_files import FORMATS, row_file, with_csv_options, with_strings_as_binary
lazy from kudu_storage._native.rows import ColumnBlock
lazy from kudu_storage.cli.online.scan_text import print_scan
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.admin.table_reader import TableReading, read, rows_expected
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster


@click.command(cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.option("--columns", default="", metavar="NAMES",
              help="Comma-separated columns to print, in this order. Default: all columns.")
@click.option("--row_count_only", is_flag=True, help="Print only the row count.")
@click.option("--report_scanner_stats", is_flag=True, help="Print scanner statistics for each tablet.")
@with_scan_options
@with_connection
def scan(masters: tuple[Address, ...], table_name: str, connection: Connection, scan: ScanOptions, columns: str,
         row_count_only: bool, report_scanner_stats: bool) -> None:
    """Print the rows of a TABLE and their count."""
    chosen = () if row_count_only else column_names(columns)
    with connection.open(masters) as found:
        reading = found.run(scan.begin(found.cluster, table_name, connection, chosen))
        print_scan(found, reading, show_values=not row_count_only, show_statistics=report_scanner_stats)


@click.command(cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.option("--format", "form", type=click.Choice(FORMATS),
              help="Output format. Default: inferred from the --out file name, otherwise csv.")
@click.option("--out", type=click.Path(path_type=Path), help="Write to this file instead of standard output.")
@with_csv_options
@with_strings_as_binary
@click.option("--at", type=HybridTime(), metavar="TIMESTAMP",
              help="Export the snapshot at this time. Default: the current time.")
@click.option("--columns", default="", metavar="NAMES",
              help="Comma-separated columns to export, in this order. Default: all columns.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_scan_options
@with_connection
def export(masters: tuple[Address, ...], table_name: str, connection: Connection, scan: ScanOptions, form: str | None,
           out: Path | None, csv_raw: bool, csv_bom: bool, at: int | None, columns: str, quiet: bool,
           strings_as_binary: bool) -> None:
    """Export a snapshot of a TABLE as CSV, JSON lines, Arrow or Parquet.

    The output file gets its final name only when it is complete.
    """
    target = row_file(out, form, "csv", csv_raw=csv_raw, csv_bom=csv_bom, strings_as_binary=strings_as_binary)

    async def begin(cluster: Cluster) -> tuple[TableReading, int | None]:
        reading = await scan.begin(cluster, table_name, connection, column_names(columns), at_snapshot=True,
                                   snapshot=at)
        is_all = not scan.predicates and not scan.tablets
        return reading, await rows_expected(cluster, reading, connection.deadline()) if is_all else None

    with connection.open(masters) as found:
        reading, total = found.run(begin(found.cluster))
        line = RowProgress(table_name, total, quiet=quiet or (target.path is None and sys.stdout.isatty()))
        rows = 0

        def blocks() -> Iterator[ColumnBlock]:
            nonlocal rows
            for item in read(found, reading):
                if isinstance(item, ColumnBlock):
                    rows += len(item)
                    line(rows)
                    yield item

        try:
            target.write(blocks(), reading.spec.columns)
        finally:
            line.close()
    click.echo(f"{rows} rows", err=True)
