"""`kudu-storage cluster moves ...`. The work is in client/admin/moves.py."""

import click

from kudu_storage.cli.online.command import OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.table import FORMATS, table_text
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.client.admin.disk_usage import size_of
lazy from kudu_storage.client.admin.health import Report
lazy from kudu_storage.client.admin.moves import cancel_moves, moves_in_flight, unreadable_tablets
lazy from kudu_storage.client.admin.rebalancer import TURN_AUTOMATIC_OFF, inspect, rebalances_automatically
lazy from kudu_storage.client.admin.survey import SurveySettings
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.report_text import counted


@click.group("moves", cls=OnlineGroup)
def moves() -> None:
    """List and cancel the replica moves in flight."""


@moves.command("list")
@with_masters
@click.option("--format", "form", type=click.Choice(FORMATS, case_sensitive=False), default="pretty", show_default=True,
              help="Format of the table.")
@with_connection
def list_moves(masters: tuple[Address, ...], connection: Connection, form: str) -> None:
    """List the replicas that are being moved or re-replicated, with the progress of their tablet copies.

    A move is WAITING for a target, COPYING, or EVICTING its source. A tablet that lacks a replica is REPLICATING. Only
    the first two stages can be cancelled. The exit code is 1 if an unavailable tablet's moves are not known.
    """
    report = connection.run(masters, lambda cluster: inspect(cluster, _survey_settings(connection)))
    servers = report.survey.tablet_servers

    def addresses(uuids: list[str]) -> str:
        return " ".join(servers[uuid].address if uuid in servers else uuid for uuid in uuids)

    def status(tablet_id: str, target: str) -> str:
        if target not in servers or not servers[target].has_listed_replicas:
            return "The target does not respond"
        replica = servers[target].replicas.get(tablet_id)
        return "The tablet copy has not begun" if replica is None else replica.last_status

    ByteExactOutput().write(table_text(("tablet", "table", "source", "target", "bytes", "stage", "status"), [
        (tablet_id, move.tablet.table_name, addresses(move.sources), addresses(move.targets), str(size_of(move.tablet)),
         move.stage.name, "; ".join(status(tablet_id, target) for target in move.targets))
        for tablet_id, move in moves_in_flight(report).items()], form))
    _require_readable(report)


@moves.command()
@with_masters
@click.argument("tablets", nargs=-1, metavar="[TABLET]...")
@click.option("--all", "cancels_all", is_flag=True, help="Cancel the moves of all tablets.")
@with_connection
def cancel(masters: tuple[Address, ...], tablets: tuple[str, ...], connection: Connection, cancels_all: bool) -> None:
    """Cancel the moves of these tablets, so that their replicas stay where they are.

    The command that began a move stops when it is cancelled. Re-replication is never cancelled. The exit code is 1 if a
    move could not be cancelled. An unknown ID cancels nothing. Kudu's servers finish the tablet copy before they delete
    it. Masters that rebalance automatically begin new moves.
    """
    if cancels_all == bool(tablets):
        raise click.UsageError("give either the IDs of tablets or --all")
    settings = _survey_settings(connection, tablets)

    async def run(cluster: Cluster) -> None:
        found = moves_in_flight(report := await inspect(cluster, settings))
        if unknown := set(tablets) - {tablet.id for tablet in report.tablets}:
            _require_readable(report)
            raise _no_move(min(unknown))
        wanted, failed_count = [move for move in found.values() if tablets or move.sources], 0
        async for tablet_id, reason in cancel_moves(cluster, settings, wanted):
            click.echo(f"Tablet {tablet_id} {reason}." if reason else f"Cancelled the move of tablet {tablet_id}.")
            failed_count += bool(reason)
        if await rebalances_automatically(cluster, report, connection.timeout_s):
            click.echo(f"Warning: the masters will begin new moves until you run `{TURN_AUTOMATIC_OFF}`.", err=True)
        _require_readable(report)
        if failed_count:
            raise statuses.cluster_error(statuses.INCOMPLETE, f"{counted(failed_count, 'move')} could not be cancelled")
        if idle := set(tablets) - found.keys():
            raise _no_move(min(idle))
        if not wanted:
            click.echo("No move is in flight.")

    connection.run(masters, run)


def _no_move(tablet_id: str) -> Exception:
    return statuses.cluster_error(statuses.NOT_FOUND, f"no move of tablet {tablet_id} is in flight",
                                  advice="kudu-storage cluster moves list")


def _survey_settings(connection: Connection, tablets: tuple[str, ...] = ()) -> SurveySettings:
    return SurveySettings(connection.timeout_s, categories=(), quiescing=False, with_soft_deleted=True,
                          takes_tablet=lambda tablet_id: not tablets or tablet_id in tablets)


def _require_readable(report: Report) -> None:
    if tablet_ids := unreadable_tablets(report):
        raise statuses.cluster_error(
            statuses.INCOMPLETE, f"the moves of unavailable tablets are not known; there are {len(tablet_ids)}, such "
            f"as {tablet_ids[0]}", advice="kudu-storage cluster doctor")
