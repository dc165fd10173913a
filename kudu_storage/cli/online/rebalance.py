"""`cluster rebalance`, `rebalance_leaders` and `tserver decommission`: the commands that move many replicas."""
import math
import sys
from contextlib import closing
lazy import asyncio

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.progress import StatusLine
from kudu_storage.cli.table import FORMATS
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.cli.online.rebalance_text import DistributionText, size_skew, sizes_text
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.client.admin.arguments import name_filter
lazy from kudu_storage.client.admin.decommission import Decommission
lazy from kudu_storage.client.admin.health import Report, ServerHealth
lazy from kudu_storage.client.admin.leader_rebalancer import LeaderBalance, rebalance_leaders
lazy from kudu_storage.client.admin.rebalancer import (
    TURN_AUTOMATIC_OFF,
    Rebalancer,
    RebalanceSettings,
    TargetAdvice,
    check_servers,
    inspect,
    rebalances_automatically,
    tablets_with_duplicates,
)
lazy from kudu_storage.client.admin.rebalancing.replicas import Goals
lazy from kudu_storage.client.admin.survey import SurveySettings
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.report_text import counted

_FREE_PERCENT_MIN = 10
_SIZE_IMBALANCE_THRESHOLD = 0.1

_with_moves_per_server = click.option(
    "--max_moves_per_server", type=click.IntRange(1), default=5, show_default=True, metavar="NUMBER",
    help="Maximum number of concurrent replica moves to or from one tablet server.")
_with_staleness = click.option(
    "--max_staleness_interval_sec", type=Seconds(0), default=300, show_default=True, metavar="SECONDS",
    help="Fail if no replica can be moved for this many seconds, for example because its tablet is unhealthy.")
_with_fetch_concurrency = click.option(
    "--fetch_info_concurrency", type=click.IntRange(1), default=20, show_default=True, metavar="NUMBER",
    help="Number of servers and tables to fetch information from concurrently.")


class _MoveProgress(StatusLine):
    def __call__(self, moved_count: int, left_count: int) -> None:
        if self.is_due():
            left = f", about {self.elapsed_s / moved_count * left_count:.0f} s left" if moved_count else ""
            self.show(f"moved {moved_count} of {moved_count + left_count} replicas{left}")


@click.command(cls=OnlineCommand)
@with_masters
@click.option("--report_only", is_flag=True, help="Print the distribution of replicas, and move none.")
@click.option("--output_replica_distribution_details", is_flag=True,
              help="Also print the replica counts of each server and table.")
@click.option("--tables", default="", metavar="NAMES",
              help="Comma-separated names of the tables to rebalance; * and ? are wildcards. Default: all tables.")
@click.option("--enable_range_rebalancing", is_flag=True, help="Also spread each range partition's replicas evenly.")
@click.option("--enable_size_rebalancing", is_flag=True,
              help="Also swap large replicas for small ones until the tablet servers are equally full.")
@click.option("--size_imbalance_threshold", type=click.FloatRange(0), metavar="FRACTION",
              help="With --enable_size_rebalancing, by which fraction of the mean the fullness of two tablet servers "
                   f"may differ. Default: {_SIZE_IMBALANCE_THRESHOLD}.")
@click.option("--min_free_disk_percent", type=click.IntRange(0, 99), metavar="PERCENT",
              help="Leave this much of each target's disks free. Default: "
                   f"{_FREE_PERCENT_MIN} with --enable_size_rebalancing; otherwise free space is not considered.")
@click.option("--ignored_tservers", default="", metavar="UUIDS",
              help="Comma-separated UUIDs of tablet servers that neither get nor lose replicas. They may be down.")
@click.option("--move_replicas_from_ignored_tservers", is_flag=True,
              help="Move all replicas off the ignored tablet servers that are healthy. They must be in maintenance "
                   "mode.")
@click.option("--force_rebalance_replicas_on_maintenance_tservers", is_flag=True,
              help="Move replicas to and from tablet servers in maintenance mode, unless they are ignored.")
@click.option("--move_single_replicas", type=click.Choice(["auto", "enabled", "disabled"], case_sensitive=False),
              default="auto", show_default=True, help="Whether to move the replicas of tables with one replica.")
@click.option("--disable_policy_fixer", is_flag=True,
              help="Do not move replicas out of a location that has a majority of their tablet, or off a machine that "
                   "has two.")
@click.option("--disable_cross_location_rebalancing", is_flag=True, help="Do not even out the load of the locations.")
@click.option("--disable_intra_location_rebalancing", is_flag=True,
              help="In a cluster with several locations, do not even out the servers within each.")
@click.option("--load_imbalance_threshold", type=click.FloatRange(0), default=1.0, show_default=True, metavar="NUMBER",
              help="By how many replicas of a table per server two locations may differ.")
@click.option("--intra_location_rebalancing_concurrency", type=click.IntRange(0), expose_value=False, metavar="NUMBER",
              help="Accepted for Kudu's scripts. Only --max_moves_per_server limits the concurrency.")
@click.option("--max_run_time_sec", type=Seconds(0), default=0, metavar="SECONDS",
              help="Stop after this many seconds, and exit with 0. Default: no limit.")
@_with_moves_per_server
@_with_staleness
@_with_fetch_concurrency
@click.option("--format", "form", type=click.Choice(FORMATS, case_sensitive=False), default="pretty", show_default=True,
              help="Format of the tables in the report.")
@with_connection
def rebalance(masters: tuple[Address, ...], connection: Connection, report_only: bool,
              output_replica_distribution_details: bool, tables: str, enable_range_rebalancing: bool,
              enable_size_rebalancing: bool, size_imbalance_threshold: float | None, min_free_disk_percent: int | None,
              ignored_tservers: str, move_replicas_from_ignored_tservers: bool,
              force_rebalance_replicas_on_maintenance_tservers: bool, move_single_replicas: str,
              disable_policy_fixer: bool, disable_cross_location_rebalancing: bool,
              disable_intra_location_rebalancing: bool, load_imbalance_threshold: float, max_run_time_sec: int,
              max_moves_per_server: int, max_staleness_interval_sec: int, fetch_info_concurrency: int,
              form: str) -> None:
    """Move replicas until the tablet servers have equally many, of each table and in total.

    A replica is copied before the old one is deleted, so tablets stay available. The command can be interrupted and run
    again.
    """
    if size_imbalance_threshold is not None and (not enable_size_rebalancing or math.isnan(size_imbalance_threshold)):
        raise click.UsageError("--size_imbalance_threshold takes a number, and needs --enable_size_rebalancing")
    if enable_size_rebalancing and size_imbalance_threshold is None:
        size_imbalance_threshold = _SIZE_IMBALANCE_THRESHOLD
    if enable_size_rebalancing and min_free_disk_percent is None:
        min_free_disk_percent = _FREE_PERCENT_MIN
    surveyed = SurveySettings(connection.timeout_s, fetch_info_concurrency, (), takes_table=name_filter(tables),
                              with_soft_deleted=move_replicas_from_ignored_tservers,
                              with_disks=min_free_disk_percent is not None)
    ignored = {uuid for part in ignored_tservers.split(",") if (uuid := part.strip())}
    advice = TargetAdvice(
        if_down="start it, or pass --ignored_tservers={uuid}",
        if_in_maintenance="--ignored_tservers={uuid}, --force_rebalance_replicas_on_maintenance_tservers, or "
                          "tserver state exit_maintenance",
        if_full="free some space, or pass --ignored_tservers={uuid}")

    def settings_for(report: Report) -> RebalanceSettings:
        drained = _healthy_among(report, ignored)
        locations = {server.location for server in report.survey.tablet_servers.values() if server.uuid not in ignored}
        goals = Goals(ignored, drained if move_replicas_from_ignored_tservers else (), not disable_policy_fixer,
                      not disable_cross_location_rebalancing,
                      not disable_intra_location_rebalancing or len(locations) == 1, load_imbalance_threshold)
        return RebalanceSettings(surveyed, goals, advice, max_moves_per_server, move_single_replicas != "disabled",
                                 enable_range_rebalancing, force_rebalance_replicas_on_maintenance_tservers,
                                 max_staleness_interval_sec, min_free_disk_percent, size_imbalance_threshold)

    def show(report: Report, settings: RebalanceSettings) -> None:
        ByteExactOutput().write(
            DistributionText(report, settings, with_details=output_replica_distribution_details, form=form).text()
            + (sizes_text(report, settings, form) if surveyed.with_disks else ""))
        sys.stdout.flush()

    async def run(cluster: Cluster) -> None:
        settings = settings_for(report := await inspect(cluster, surveyed))
        show(report, settings)
        if report_only:
            _warn_of_duplicates(report)
            _warn_of_skew(size_skew(report, settings), has_tried=False)
            return
        _require_maintenance_mode(report, settings)
        if enable_size_rebalancing:
            await _require_manual_rebalancing(cluster, report, connection.timeout_s)
        rebalancer, balanced = Rebalancer(cluster, settings, undo_log, progress), None
        try:
            async with asyncio.timeout(max_run_time_sec or None) as run_time:
                balanced = await rebalancer.run(report)
        except TimeoutError:
            if not run_time.expired():
                raise
        progress.close()
        report = balanced or (await inspect(cluster, surveyed) if rebalancer.moved_count else report)
        skew, outcome = size_skew(report, settings), "cluster is balanced"
        if not balanced:
            outcome = "time is up"
        elif skew and enable_size_rebalancing:
            outcome = "replica counts are even, but sizes are not"
        click.echo(f"\nrebalancing is complete: {outcome} (moved {rebalancer.moved_count} replicas)")
        if rebalancer.moved_count:
            show(report, settings)
        if balanced:
            _warn_of_duplicates(report)
        _warn_of_skew(skew, has_tried=enable_size_rebalancing and balanced is not None, has_table_filter=bool(tables))

    with reporting_changes(masters, "To continue, run the command again.") as undo_log, \
            closing(_MoveProgress()) as progress:
        connection.run(masters, run)


def _warn_of_duplicates(report: Report) -> None:
    if tablet_ids := tablets_with_duplicates(report):
        click.echo(f"Warning: one machine has several replicas of {len(tablet_ids)} of the tablets, such as "
                   f"{tablet_ids[0]}. `kudu-storage cluster doctor` says how to separate them.", err=True)


def _warn_of_skew(skew: str, *, has_tried: bool, has_table_filter: bool = False) -> None:
    if skew:
        replicas = "replicas of the --tables" if has_table_filter else "replicas"
        advice = (f"No swap of two {replicas} improves that within the rules for counts, placement and free space."
                  if has_tried else "A run with --enable_size_rebalancing evens out how full the servers are.")
        click.echo(f"Warning: {skew}. {advice}", err=True)


async def _require_manual_rebalancing(cluster: Cluster, report: Report, timeout_s: float) -> None:
    if await rebalances_automatically(cluster, report, timeout_s):
        raise statuses.cluster_error(
            statuses.ILLEGAL_STATE, "the masters rebalance automatically, and could undo a swap that is half done",
            advice=f"{TURN_AUTOMATIC_OFF}, and turn it on again afterwards; it leaves the result as it is")


def _healthy_among(report: Report, uuids: set[str]) -> set[str]:
    """Raises KuduInvalidArgument for an unknown UUID."""
    servers = report.survey.tablet_servers
    if unknown := uuids - servers.keys():
        raise statuses.cluster_error(
            statuses.INVALID_ARGUMENT, f"ignored tserver {min(unknown)} is not reported among known tservers",
            advice="kudu-storage tserver list")
    return {uuid for uuid in uuids if servers[uuid].health is ServerHealth.HEALTHY}


def _require_maintenance_mode(report: Report, settings: RebalanceSettings) -> None:
    """Otherwise the master would put new replicas on the servers that are being drained."""
    check_servers(report, settings)
    if unmarked := set(settings.goals.drained) - report.survey.states.keys():
        raise statuses.cluster_error(
            statuses.ILLEGAL_STATE, f"You should set maintenance mode for tablet server {min(unmarked)} first",
            advice="kudu-storage tserver state enter_maintenance, or tserver decommission")


@click.command(cls=OnlineCommand)
@with_masters
@click.argument("servers", nargs=-1, required=True, metavar="SERVER...")
@click.option("--dry_run", is_flag=True, help="Check that the servers can be decommissioned, and change nothing.")
@click.option("--min_free_disk_percent", type=click.IntRange(0, 99), metavar="PERCENT",
              help="Leave this much of each target's disks free. By default, a lack of space only causes a warning.")
@_with_moves_per_server
@_with_staleness
@_with_fetch_concurrency
@with_connection
def decommission(masters: tuple[Address, ...], servers: tuple[str, ...], connection: Connection, dry_run: bool,
                 min_free_disk_percent: int | None, max_moves_per_server: int, max_staleness_interval_sec: int,
                 fetch_info_concurrency: int) -> None:
    """Move all leaders and replicas off tablet servers, and unregister them.

    A SERVER is a UUID, an address, or a --machine_name, which stands for all servers that have it. They may be down.
    Stop them when the command has finished. If it fails or is interrupted, they serve again, and it can be repeated.
    """
    surveyed = SurveySettings(connection.timeout_s, fetch_info_concurrency, (), with_soft_deleted=True, with_disks=True)
    # Servers that are down or in maintenance mode at the start are left out, so these are about later changes.
    advice = TargetAdvice(
        if_down="start it, or run this command again, which gives no replicas to a server that is down",
        if_in_maintenance="run this command again, which gives no replicas to a server in maintenance mode; if that "
                          "server is to be decommissioned too, name both in one command",
        if_full="free some space, or keep replicas off that server with `tserver state enter_maintenance`")
    settings = RebalanceSettings(surveyed, Goals(), advice, max_moves_per_server,
                                 staleness_s_max=max_staleness_interval_sec, free_percent_min=min_free_disk_percent)

    def say(sentence: str) -> None:
        progress.close()
        click.echo(sentence)

    with reporting_changes(masters, "To continue, run the command again.") as undo_log, \
            closing(_MoveProgress()) as progress:
        connection.run(masters, lambda cluster: Decommission(cluster, settings, undo_log, say, progress).run(
            [name.strip() for names in servers for name in names.split(",")], dry_run=dry_run))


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
