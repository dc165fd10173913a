"""`kudu-storage cluster ...`: commands for an entire cluster. The work is in client/administration."""
import sys
import time
from collections.abc import Callable
from typing import Any

import click

from kudu_storage.cli.online.command import OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.doctor import doctor
from kudu_storage.cli.online.moves import moves
from kudu_storage.cli.online.rebalance import rebalance, rebalance_leaders_command
from kudu_storage.cli.online.restarts import ok_to_stop, rolling_restart
from kudu_storage.cli.online.rotate_ca import rotate_ca
from kudu_storage.cli.table import FORMATS
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.cli.online.health_json import health_json
lazy from kudu_storage.cli.online.health_text import SECTIONS, HealthText
lazy from kudu_storage.cli.output import ByteExactOutput, json_text
lazy from kudu_storage.cli.table import human_bytes, human_count
lazy from kudu_storage.client.admin.arguments import name_filter
lazy from kudu_storage.client.admin.checksums import ChecksumSettings, Progress, TableChecksums, checksum_tables
lazy from kudu_storage.client.admin.health import TIME_SOURCE, UNUSUAL, Report, judge
lazy from kudu_storage.client.admin.survey import SurveySettings, survey
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster


@click.group("cluster", cls=OnlineGroup)
def cluster() -> None:
    """Check, repair, rebalance and restart a cluster."""


cluster.add_command(doctor)
cluster.add_command(rebalance)
cluster.add_command(moves)
cluster.add_command(rebalance_leaders_command)
cluster.add_command(ok_to_stop)
cluster.add_command(rolling_restart)
cluster.add_command(rotate_ca)


def _with_checksum_options(command: Callable[..., Any]) -> Callable[..., Any]:
    positive = click.IntRange(1)
    for decorate in (
        click.option("--checksum_idle_timeout_sec", type=Seconds(1), default=600, show_default=True, metavar="SECONDS",
                     help="Fail the checksum scan if it makes no progress for this many seconds."),
        click.option("--checksum_timeout_sec", type=Seconds(1), default=86_400, show_default=True, metavar="SECONDS",
                     help="Fail the checksum scan if it takes longer than this many seconds."),
        click.option("--checksum_scan_concurrency", type=positive, default=4, show_default=True, metavar="NUMBER",
                     help="Number of concurrent checksum scans per tablet server."),
        click.option("--checksum_cache_blocks", is_flag=True,
                     help="Let tablet servers cache the blocks that the checksum scan reads."),
        click.option("--checksum_snapshot_timestamp", type=click.IntRange(0, 2**64 - 1), default=0, metavar="TIMESTAMP",
                     help="Hybrid timestamp of the snapshot to checksum. Default: the current time."),
        click.option("--checksum_snapshot/--nochecksum_snapshot", default=True,
                     help="Checksum a snapshot, so that concurrent writes do not cause false mismatches."),
        click.option("--checksum_scan", is_flag=True,
                     help="Also checksum the rows of every replica and compare the results. Kudu's checksum can miss a "
                          "change that many rows share."),
    ):
        command = decorate(command)
    return command


@cluster.command()
@with_masters
@_with_checksum_options
@click.option("--color", type=click.Choice(["auto", "always", "never"]), default="auto", show_default=True,
              help="When to color the output.")
@click.option("--consensus/--noconsensus", default=True,
              help="Check that the replicas and the master agree on each tablet's Raft configuration.")
@click.option("--fetch_info_concurrency", type=click.IntRange(1), default=20, show_default=True, metavar="NUMBER",
              help="Number of servers and tables to fetch information from concurrently.")
@click.option("--flags_categories_to_check", default="time_source", show_default=True, metavar="NAMES",
              help="Comma-separated categories of flags that should match on all servers: time_source, unusual.")
@click.option("--format", "form", type=click.Choice(FORMATS, case_sensitive=False), default="pretty", show_default=True,
              help="Format of the tables in the report.")
@click.option("--ksck_format", type=click.Choice(["plain_concise", "plain_full", "json_pretty", "json_compact"]),
              default="plain_concise", show_default=True,
              help="Format of the report; plain_full also lists healthy tablets.")
@click.option("--quiescing_info/--noquiescing_info", default=True,
              help="Show each tablet server's quiescing state, tablet leaders and active scanners.")
@click.option("--sections", default="*", metavar="NAMES",
              help="Comma-separated sections of the report to print, such as TABLET_SUMMARIES.")
@click.option("--tables", default="", metavar="NAMES",
              help="Comma-separated names of the tables to check; * and ? are wildcards.")
@click.option("--tablets", default="", metavar="IDS",
              help="Comma-separated IDs of the tablets to check; * and ? are wildcards.")
@click.option("--truncate_server_csv_length", type=click.IntRange(0), default=3, metavar="NUMBER",
              help="Maximum number of servers to list in one cell of the report.")
@with_connection
def ksck(masters: tuple[Address, ...], connection: Connection, checksum_scan: bool, checksum_snapshot: bool,
         checksum_snapshot_timestamp: int, checksum_cache_blocks: bool, checksum_scan_concurrency: int,
         checksum_timeout_sec: int, checksum_idle_timeout_sec: int, color: str, consensus: bool,
         fetch_info_concurrency: int, flags_categories_to_check: str, form: str, ksck_format: str, quiescing_info: bool,
         sections: str, tables: str, tablets: str, truncate_server_csv_length: int) -> None:
    """Check the health of a cluster's servers, tables and tablets, and with --checksum_scan its data.

    The exit code is 0 if the cluster is healthy and 1 otherwise. The tablet servers' clocks must be within 10 s of each
    other.
    """
    categories = [name.lower() for name in flags_categories_to_check.split(",") if name]
    if strange := next((name for name in categories if name not in (TIME_SOURCE, UNUSUAL)), None):
        raise click.UsageError(f"unknown flag category: '{strange}' (expecting {TIME_SOURCE}, {UNUSUAL})")
    wanted = [name.upper() for name in sections.split(",") if name]
    is_json, out = ksck_format.startswith("json"), ByteExactOutput()
    settings = SurveySettings(connection.timeout_s, fetch_info_concurrency, categories, consensus, quiescing_info,
                              name_filter(tables), name_filter(tablets))
    sums = ChecksumSettings(
        checksum_snapshot, checksum_snapshot_timestamp or None, checksum_scan_concurrency, checksum_cache_blocks,
        checksum_timeout_sec, checksum_idle_timeout_sec, connection.timeout_s) if checksum_scan else None
    progress = _ProgressLines(None if is_json else out)
    report, checksums = connection.run(masters, lambda found: _checked(found, settings, sums, progress))
    shown = SECTIONS if "*" in wanted else wanted
    if is_json:
        out.write(json_text(health_json(report, checksums, shown), pretty=ksck_format == "json_pretty"))
    else:
        colored = color == "always" or (color == "auto" and sys.stdout.isatty())
        out.write(HealthText(report, checksums, full=ksck_format == "plain_full", form=form, colored=colored,
                             servers_max=truncate_server_csv_length).text(shown))
    if report.result is not None:
        sys.stdout.flush()
        click.echo(str(report.result), err=True)
        sys.exit(1)


async def _checked(found: Cluster, settings: Any, sums: ChecksumSettings | None,
                   progress: _ProgressLines) -> tuple[Report, TableChecksums | None]:
    surveyed = await survey(found, settings)
    report = judge(surveyed, categories=settings.categories, check_consensus=settings.check_consensus)
    if sums is None or surveyed.stopped_by is not None:
        return report, None
    checksums = await checksum_tables(found, surveyed, sums, progress)
    if checksums.trouble is not None:
        report.errors.append(checksums.trouble.within("checksum scan error"))
    return report, checksums


class _ProgressLines:
    """Prints the progress of checksum scans every few seconds."""

    def __init__(self, out: Any) -> None:
        self._out = out
        self._began = time.monotonic()

    def __call__(self, progress: Progress, is_done: bool) -> None:
        if self._out is None:
            return
        seconds, total = int(time.monotonic() - self._began), progress.replicas_total
        self._out.write(f"Checksum {'finished in' if is_done else 'running for'} {seconds}s: "
                        f"{total - progress.replicas_done}/{total} replicas remaining "
                        f"({human_bytes(progress.bytes_from_disk)} from disk, {human_count(progress.rows)} rows "
                        "summed)\n")
        sys.stdout.flush()
