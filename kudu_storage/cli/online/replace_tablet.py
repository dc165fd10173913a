"""`kudu-storage tablet unsafe_replace_tablet`: gives up a tablet's rows, so that the rest of its table can be used."""
from typing import Final

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_storage.client.admin.survey import SurveySettings, survey_tablet
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.errors import ClusterError, KuduNotFound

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
