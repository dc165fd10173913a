"""`tserver state ...` and `tserver unregister`: what the masters record about a tablet server."""

import click

from kudu_storage.cli.online.command import OnlineCommand, OnlineGroup
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
lazy from kudu_storage.client.admin.server_states import set_maintenance_mode, unregister
lazy from kudu_storage.client.cluster.addresses import Address

_with_uuid = click.argument("uuid", metavar="UUID")


@click.group("state", cls=OnlineGroup)
def state_group() -> None:
    """Put a tablet server into maintenance mode, or take it out."""


@state_group.command("enter_maintenance")
@with_masters
@_with_uuid
@click.option("--allow_missing_tserver", is_flag=True, help="Accept a UUID that has not registered with the master.")
@with_connection
def enter_maintenance(masters: tuple[Address, ...], uuid: str, connection: Connection,
                      allow_missing_tserver: bool) -> None:
    """Keep new replicas off a tablet server, and do not re-replicate its replicas while it is down."""
    connection.run(masters, lambda cluster: set_maintenance_mode(cluster, uuid, True, connection.timeout_s,
                                                                 allow_missing=allow_missing_tserver))


@state_group.command("exit_maintenance")
@with_masters
@_with_uuid
@click.option("--allow_missing_tserver", is_flag=True, expose_value=False, hidden=True)
@with_connection
def exit_maintenance(masters: tuple[Address, ...], uuid: str, connection: Connection) -> None:
    """End a tablet server's maintenance mode. If it is down, its replicas are re-replicated."""
    connection.run(masters, lambda cluster: set_maintenance_mode(cluster, uuid, False, connection.timeout_s))


@click.command("unregister", cls=OnlineCommand)
@with_masters
@_with_uuid
@click.option("--force_unregister_live_tserver", is_flag=True,
              help="Unregister the server even if the masters do not presume it dead yet. Stop it first.")
@click.option("--remove_tserver_state/--noremove_tserver_state", default=True,
              help="Also end the server's maintenance mode.")
@with_connection
def unregister_command(masters: tuple[Address, ...], uuid: str, connection: Connection,
                       force_unregister_live_tserver: bool, remove_tserver_state: bool) -> None:
    """Make the masters forget a tablet server that was stopped for good, so that ksck does not report it."""
    connection.run(masters, lambda cluster: unregister(
        cluster, uuid, connection.timeout_s, force=force_unregister_live_tserver, remove_state=remove_tserver_state))
