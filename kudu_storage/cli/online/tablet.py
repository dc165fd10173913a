"""`kudu-storage tablet ...`: commands for the replicas of a single tablet."""
from typing import Final
lazy from collections.abc import Callable, Coroutine
lazy from typing import Any

import click

from kudu_storage.cli.online.command import OnlineCommand, OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.table import FORMATS
from kudu_storage.cli.units import Seconds
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.client.admin.membership import Membership, MemberType, NoLeader
lazy from kudu_storage.client.admin.survey import SurveySettings, survey_tablet
lazy from kudu_storage.client.admin.table_list import list_tables
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.errors import ClusterError, KuduNotFound

# -- giving up a tablet ------------------------------------------------------------------------------------------------
# The tablet's servers are probably gone, and are asked only for the sake of a warning.
_SURVEY_TIMEOUT_S_MAX: Final = 5.0


@click.command("unsafe_replace_tablet", cls=OnlineCommand)
@with_masters
@click.argument("tablet_id", metavar="TABLET")
@with_dry_run
@with_connection
def unsafe_replace_tablet(masters: tuple[Address, ...], tablet_id: str, connection: Connection, dry_run: bool) -> None:
    """Replace a TABLET with an empty one for the same partition, and print the new ID. All its rows are lost.

    Use it when all replicas of a tablet are lost for good. Restart Kudu's clients before they use the table again.
    """
    async def replace(cluster: Cluster) -> None:
        if announce(*await _losses(cluster, tablet_id, connection), dry_run=dry_run):
            response: pb.ReplaceTabletResponsePB = await cluster.masters.call(
                "ReplaceTablet", pb.ReplaceTabletRequestPB(tablet_id=tablet_id.encode()), connection.deadline())
            click.echo(f"Replaced tablet {tablet_id} with tablet ", err=True, nl=False)
            click.echo(response.replacement_tablet_id.decode())

    connection.run(masters, replace)


async def _losses(cluster: Cluster, tablet_id: str, connection: Connection) -> list[str]:
    """Say what replacing the tablet loses. Raises ClusterError if there is no leader master or no such tablet."""
    await cluster.masters.leader(connection.deadline())
    sentences = [f"Replacing tablet {tablet_id} with an empty one. All its rows are lost for good."]
    settings = SurveySettings(min(connection.timeout_s, _SURVEY_TIMEOUT_S_MAX), quiescing=False)
    try:
        report = await survey_tablet(cluster, tablet_id, settings)
    except KuduNotFound:
        raise
    except ClusterError as error:       # a tablet that never ran has no locations, but can be replaced
        return [*sentences, f"Its replicas could not be checked: {error}"]
    if running := [str(replica.address) for replica in report.replicas if replica.is_running]:
        sentences.append(f"It still has running replicas on {', '.join(running)}, which are deleted too. "
                         "`cluster doctor` shows how to keep their rows.")
    return sentences


# -- the other commands ------------------------------------------------------------------------------------------------
_with_tablet = click.argument("tablet_id", metavar="TABLET")
_with_server = click.argument("ts_uuid", metavar="SERVER")
_with_force = click.option("--force", is_flag=True,
                           help="Make the change even if the tablet's voters could not commit afterwards.")
_with_type = click.argument("replica_type", metavar="TYPE",
                            type=click.Choice(["VOTER", "NON_VOTER"], case_sensitive=False))


@click.group("tablet", cls=OnlineGroup)
def tablet() -> None:
    """Inspect tablets, move their replicas and transfer leadership.

    TABLET is a tablet ID and SERVER a tablet server UUID, as `table list --list_tablets` prints them.
    """


tablet.add_command(unsafe_replace_tablet)


@tablet.command()
@with_masters
@click.argument("tablet_ids", metavar="TABLETS")
@click.option("--format", "form", default="pretty", show_default=True, help="Output format.",
              type=click.Choice(FORMATS, case_sensitive=False))
@with_connection
def info(masters: tuple[Address, ...], tablet_ids: str, connection: Connection, form: str) -> None:
    """Print the table and the replicas of TABLETS, a comma-separated list of IDs.

    Replicas are marked L (leader), V (voter) or N (non-voter).
    """
    wanted = {part.strip() for part in tablet_ids.split(",")}
    found = connection.run(masters, lambda cluster: list_tables(cluster, connection.deadline(), with_tablets=True))
    rows = [(placed.id, entry.table.name, replica.uuid, replica.address.host, str(replica.address.port), replica.letter)
            for entry in found for placed in entry.tablets if placed.id in wanted for replica in placed.replicas]
    ByteExactOutput().write(table_text(
        ("ID", "Table Name", "Tablet Server UUID", "Host", "Port", "Is Leader"), rows, form))


@tablet.command("leader_step_down")
@with_masters
@_with_tablet
@click.option("--abrupt", is_flag=True, help="Step down immediately, and let an election choose the next leader.")
@click.option("--new_leader_uuid", default="", metavar="SERVER",
              help="UUID of the new leader. Default: the first voter that has caught up.")
@click.option("--current_leader_uuid", default="", metavar="SERVER",
              help="UUID of the current leader, which saves looking it up on the master.")
@with_connection
def leader_step_down(masters: tuple[Address, ...], tablet_id: str, connection: Connection, abrupt: bool,
                     new_leader_uuid: str, current_leader_uuid: str) -> None:
    """Make the leader of a TABLET step down and transfer leadership to another replica."""
    if abrupt and new_leader_uuid:
        raise click.UsageError("cannot specify both --new_leader_uuid and --abrupt")

    async def step_down(cluster: Cluster) -> None:
        members = Membership(cluster, tablet_id, connection.timeout_s)
        try:
            leader = await (members.replica(current_leader_uuid) if current_leader_uuid else members.leader())
        except NoLeader as error:
            if new_leader_uuid:
                raise
            click.echo(f"Not found: {error.detail}")        # an election is what was asked for
            return
        if leader.uuid == new_leader_uuid and not current_leader_uuid:
            click.echo(f"Requested new leader {leader.uuid} is already the leader")
            return
        await members.step_down(leader, abruptly=abrupt, successor=new_leader_uuid or None)

    connection.run(masters, step_down)


# -- members -----------------------------------------------------------------------------------------------------------
@tablet.group("change_config", cls=OnlineGroup)
def change_config() -> None:
    """Change a tablet's Raft configuration."""


def _change(masters: tuple[Address, ...], connection: Connection, tablet_id: str,
            change: Callable[[Membership], Coroutine[Any, Any, None]]) -> None:
    with reporting_changes(masters) as undo_log:
        connection.run(masters,
                       lambda cluster: change(Membership(cluster, tablet_id, connection.timeout_s, undo_log.moving)))


@change_config.command("add_replica")
@with_masters
@_with_tablet
@_with_server
@_with_type
@_with_force
@with_connection
def add_replica(masters: tuple[Address, ...], tablet_id: str, ts_uuid: str, replica_type: str,
                connection: Connection, force: bool) -> None:
    """Add a replica on a SERVER. The new replica gets its data by tablet copy."""
    _change(masters, connection, tablet_id, lambda members: members.add(ts_uuid, MemberType[replica_type], force=force))


@change_config.command("change_replica_type")
@with_masters
@_with_tablet
@_with_server
@_with_type
@_with_force
@with_connection
def change_replica_type(masters: tuple[Address, ...], tablet_id: str, ts_uuid: str, replica_type: str,
                        connection: Connection, force: bool) -> None:
    """Change the replica on a SERVER to a voter or a non-voter."""
    _change(masters, connection, tablet_id,
            lambda members: members.change_type(ts_uuid, MemberType[replica_type], force=force))


@change_config.command("remove_replica")
@with_masters
@_with_tablet
@_with_server
@_with_force
@with_connection
def remove_replica(masters: tuple[Address, ...], tablet_id: str, ts_uuid: str, connection: Connection,
                   force: bool) -> None:
    """Remove the replica on a SERVER from the Raft configuration."""
    _change(masters, connection, tablet_id, lambda members: members.remove(ts_uuid, force=force))


@change_config.command("move_replica")
@with_masters
@_with_tablet
@click.argument("from_ts_uuid", metavar="FROM")
@click.argument("to_ts_uuid", metavar="TO")
@click.option("--move_copy_timeout_sec", type=Seconds(1), default=600, show_default=True, metavar="SECONDS",
              help="Seconds to wait for the tablet copy to finish.")
@with_connection
def move_replica(masters: tuple[Address, ...], tablet_id: str, from_ts_uuid: str, to_ts_uuid: str,
                 connection: Connection, move_copy_timeout_sec: int) -> None:
    """Move a replica from the server FROM to the server TO, and wait for the tablet copy to finish.

    The tablet must be healthy. After a timeout or an interrupt the move goes on; `cluster moves list` shows it.
    """
    _change(masters, connection, tablet_id,
            lambda members: members.move(from_ts_uuid, to_ts_uuid, move_copy_timeout_sec))
