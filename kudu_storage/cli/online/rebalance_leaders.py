"""`kudu-storage cluster rebalance_leaders`. The work is in client/admin/leader_rebalancer.py."""

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
lazy from kudu_storage.client.admin.leader_rebalancer import LeaderBalance, rebalance_leaders
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.report_text import counted


@click.command("rebalance_leaders", cls=OnlineCommand)
@with_masters
@click.option("--dry_run", is_flag=True, help="Print the result without transferring any leadership.")
@with_connection
def rebalance_leaders_command(masters: tuple[Address, ...], connection: Connection, dry_run: bool) -> None:
    """Spread the leaders of each table evenly over the tablet servers that have its replicas. No data is copied.

    Servers that are down, quiescing or in maintenance mode get no leaders. Tablets that have no leader or are adding a
    replica are skipped.
    """
    print_balance(connection.run(masters, lambda cluster: rebalance_leaders(
        cluster, connection.timeout_s, dry_run=dry_run)), dry_run=dry_run)


def print_balance(balance: LeaderBalance, *, dry_run: bool = False) -> None:
    click.echo(f"{'Would transfer' if dry_run else 'Transferred'} {counted(balance.transfer_count, 'leadership')}.")
    for address, count in sorted(balance.leader_counts.items()):
        click.echo(f"  {address} {'would lead' if dry_run else 'leads'} {counted(count, 'tablet')}.")
    if balance.skipped_count:
        click.echo(f"Skipped {counted(balance.skipped_count, 'tablet')} with no leader or a replica being added.")
