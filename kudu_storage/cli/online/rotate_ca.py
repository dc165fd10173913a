"""`kudu-storage cluster rotate_ca`. The work is in client/admin/ca_rotation.py."""

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.doctor import escaped
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.client.admin.ca_rotation import CaRotation
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster


@click.command("rotate_ca", cls=OnlineCommand)
@with_masters
@click.option("--finish", is_flag=True,
              help="Stop trusting the previous CA, once all servers have certificates of the new one.")
@click.option("--wait_secs", type=Seconds(1, 86_400), default=60, show_default=True, metavar="SECONDS",
              help="How long to wait for the servers at each step.")
@with_connection
def rotate_ca(masters: tuple[Address, ...], connection: Connection, finish: bool, wait_secs: int) -> None:
    """Replace the cluster's certificate authority (CA) with one that has a new key.

    Servers get new certificates while they run, and trust both CAs until you run the command with --finish. Either
    step can be interrupted and run again. A CA that merely nears its expiry needs no rotation: the masters renew it.
    """
    async def run(cluster: Cluster) -> None:
        rotation = CaRotation(cluster, connection.timeout_s, wait_secs, undo_log,
                              lambda line: click.echo(escaped(line)))
        await (rotation.finish() if finish else rotation.start())

    with reporting_changes(masters) as undo_log:
        connection.run(masters, run)
