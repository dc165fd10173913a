"""`kudu-storage table compare`: checks a standby, or another copy, against its source."""
import sys
import time
from contextlib import closing

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, Masters, with_connection, with_masters
from kudu_storage.cli.units import Age
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.backup.comparing import compare_tables
lazy from kudu_storage.client.backup.rows import RowCount
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.times import duration_text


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
