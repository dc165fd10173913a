"""`kudu-storage table apply_range_policy`: adds and drops the ranges of a table whose masters do not."""

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.table_changes import with_table
lazy from kudu_storage.client.admin.policy_run import apply_policy
lazy from kudu_storage.client.admin.ranges.policy import PREFIX, parse_policy
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.errors import InvalidArgument


@click.command("apply_range_policy", cls=OnlineCommand)
@with_masters
@with_table
@click.option("--unit", required=True, metavar="UNIT", help="Period of one range: hour, day, week, month or year.")
@click.option("--time_zone", metavar="NAME",
              help="Time zone in which periods begin, such as Europe/Paris. Default: UTC.")
@click.option("--ahead", metavar="NUMBER", help="Number of periods after the current one that get ranges. Default: 3.")
@click.option("--keep", metavar="NUMBER",
              help="Number of periods before the current one whose ranges are kept. Older ranges are dropped with "
                   "their rows. Default: keep all.")
@click.option("--allow_gaps", is_flag=True,
              help="Drop expired ranges even if a later period has no range, as after a jump of the clocks.")
@click.option("--dry_run", is_flag=True, help="Print the changes without making them.")
@with_connection
def apply_range_policy(masters: tuple[Address, ...], table_name: str, allow_gaps: bool, dry_run: bool,
                       connection: Connection, **given: str | None) -> None:
    """Add a TABLE's upcoming range partitions, and drop the expired ones.

    Run it regularly for a table of a Kudu cluster. The masters of this package do the same by themselves for a table
    with the configuration property kudu_storage.ranges.unit.

    If a kept period or the one before has no range, it drops none and exits with 1. If all clocks jump by no more than
    --ahead periods and one, they leave no such gap, and ranges are dropped that much early. An interrupted run can be
    repeated.
    """
    try:
        policy = parse_policy({PREFIX + name: value for name, value in given.items() if value is not None})
    except InvalidArgument as error:
        raise InvalidArgument(error.detail.replace(PREFIX, "--", 1)) from None
    added, dropped = ("Would add", "Would drop") if dry_run else ("Added", "Dropped")

    def report(is_added: bool, description: str) -> None:
        click.echo(f"{added if is_added else dropped} range {description}")

    connection.run(masters, lambda cluster: apply_policy(cluster, table_name, policy, report, connection.timeout_s,
                                                         dry_run=dry_run, allow_gaps=allow_gaps))
