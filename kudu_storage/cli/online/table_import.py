"""`kudu-storage table import`: writes row files into a table."""
import sys
from pathlib import Path
from typing import Any, Final

import click

from kudu_storage.cli.file_rows import with_read_options
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
lazy from kudu_storage.cli.file_rows import in_flags, read_options, show_reading
lazy from kudu_storage.cli.online.connection import Connected
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.admin.soft_deletion import warn_if_soft_deleted
lazy from kudu_storage.client.arrow_writes import write_frame
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.dry_run import destination_of
lazy from kudu_storage.errors import RowExists, RowFileError
lazy from kudu_storage.table.operations import KINDS
lazy from kudu_storage.table.outcomes import WriteReport
lazy from kudu_storage.table.row_files.rows import RowsFromFile, open_rows

# Errors of rows that the cluster refused.
_SHOWN_MAX: Final = 10


@click.command("import", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--write_type", type=click.Choice(["insert", "insert_ignore", "upsert", "upsert_ignore"],
                                                case_sensitive=False), default="insert", show_default=True,
              help="What to do with a row whose key already exists: reject it, keep the existing row, or overwrite it.")
@click.option("--dry_run", is_flag=True,
              help="Read the entire file and report errors, but write nothing. Duplicate keys are not detected.")
@with_read_options
@click.option("--errors", type=click.IntRange(min=0), default=0, show_default=True, metavar="NUMBER",
              help="Number of unreadable rows to skip. With 0, the first one ends the import.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_connection
def import_(masters: tuple[Address, ...], table_name: str, file: Path, connection: Connection, write_type: str,
            dry_run: bool, format: Any, errors: int, quiet: bool, **how: object) -> None:
    """Import the rows of a CSV, JSON, Arrow or Parquet FILE into a TABLE.

    FILE may also be a directory of Parquet files, as Spark writes it. The detected format is printed first. The exit
    code is 0 if all rows were written and 1 otherwise; the output says which rows failed.

    With a non-unique primary key, rows get new auto-incrementing ids, as in `table copy`, unless they are upserted. A
    dry run checks values, range partitions and cell sizes; if it may not read a server's limit, it assumes the default.
    """
    options = read_options(how, errors_max=errors)
    with connection.open(masters) as found:
        async def open_table() -> TableInfo:
            return await found.cluster.open_table(table_name, connection.deadline())

        table = found.run(open_table())
        found.run(warn_if_soft_deleted(found.cluster, table, connection.timeout_s))
        if dry_run:
            destination = found.run(destination_of(found.cluster, table, KINDS[write_type], connection.timeout_s))
            is_writable = show_reading(file, table.client_schema, format, options, quiet=quiet, destination=destination)
            if write_type == "insert" and table.given_key_count == table.schema.key_column_count:
                click.echo("not checked: keys that are in the table already, or twice in the file", err=True)
            sys.exit(0 if is_writable else 1)
        try:
            with open_rows(file, table.client_schema, format=format, options=options) as rows:
                click.echo("\n".join(rows.form.lines()))
                if write_type.startswith("insert") and any(column.auto_incrementing for column in rows.schema):
                    click.echo("the servers give inserted rows new auto-incrementing ids; --write_type=upsert keeps "
                               "those of the file")
                report = _write(found, table, rows, write_type, connection, quiet=quiet)
                unreadable = [str(in_flags(error)) for error in rows.errors]
        except RowFileError as error:
            raise in_flags(error) from None
    sys.exit(0 if _print_outcome(report, unreadable) else 1)


def _write(found: Connected, table: TableInfo, rows: RowsFromFile, kind: str, connection: Connection, *,
           quiet: bool) -> WriteReport:
    line = RowProgress(table.name, quiet=quiet)

    def show(sent: int) -> None:
        done = rows.progress
        line(sent, done.read_bytes / done.size_bytes if done.size_bytes else None)

    sys.stdout.flush()
    try:
        return write_frame(found, table, rows, kind, timeout_s=connection.timeout_s, error_limit=_SHOWN_MAX,
                           progress=show)
    finally:
        line.close()


def _print_outcome(report: WriteReport, unreadable: list[str]) -> bool:
    """Whether all rows are written."""
    lines = [*unreadable, *map(str, report.errors)]
    if report.refused > len(report.errors):
        lines.append(f"... and {report.refused - len(report.errors)} more")
    counts = [f"{report.rows} rows are written"]
    if report.refused:
        counts.append(f"{report.refused} were rejected")
    if unreadable:
        counts.append(f"{len(unreadable)} could not be read")
    click.echo("\n".join([*lines, ", ".join(counts)]))
    if any(isinstance(error, RowExists) for error in report.errors):
        click.echo("try: --write_type=upsert to overwrite existing rows, or insert_ignore to keep them", err=True)
    return len(counts) == 1
