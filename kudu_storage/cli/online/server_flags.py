"""`tserver set_flag_for_all` and `master set_flag_for_all`."""
from collections.abc import Callable
from typing import Any, Final
lazy import asyncio

import click

from kudu_storage.cli.online.command import OnlineCommand, status_text, warn
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
lazy from kudu_storage.cli.online.server_text import responding
lazy from kudu_storage.client.admin.single_server import SingleServer
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.errors import ClusterError

_SERVERS_AT_ONCE: Final = 20
SET_FLAG_PARAMETERS: Final = (
    click.argument("flag"), click.argument("value"),
    click.option("--force", is_flag=True, help="Set the flag even if it is not marked as safe to change at runtime."),
    click.option("--run_consistency_check/--norun_consistency_check", default=True,
                 help="Reject a value that is inconsistent with the values of other flags."))


def _command(function: Callable[..., None]) -> click.Command:
    decorated = with_connection(function)
    for parameter in reversed(SET_FLAG_PARAMETERS):
        decorated = parameter(decorated)
    return click.command("set_flag_for_all", cls=OnlineCommand, context_settings={"ignore_unknown_options": True})(
        with_masters(decorated))


@_command
def set_flag_of_tablet_servers(masters: tuple[Address, ...], connection: Connection, **change: Any) -> None:
    """Set a FLAG of all tablet servers to VALUE. On each, the change lasts until it restarts.

    If it fails on some servers, the others keep the new value, and the command exits with 1.
    """
    async def run(cluster: Cluster) -> None:
        listed = await cluster.masters.call("ListTabletServers", cluster.masters.request("ListTabletServers"),
                                            connection.deadline())
        await _set_flag(cluster, connection.timeout_s, listed.servers, "Tablet Servers", **change)

    connection.run(masters, run)


@_command
def set_flag_of_masters(masters: tuple[Address, ...], connection: Connection, **change: Any) -> None:
    """Set a FLAG of all running masters to VALUE. On each, the change lasts until it restarts.

    If it fails on some masters, the others keep the new value, and the command exits with 1.
    """
    async def run(cluster: Cluster) -> None:
        listed = await cluster.masters.call("ListMasters", cluster.masters.request("ListMasters"),
                                            connection.deadline())
        await _set_flag(cluster, connection.timeout_s, responding(listed.masters, warn), "Masters", **change)

    connection.run(masters, run)


async def _set_flag(cluster: Cluster, timeout_s: float, entries: Any, kind: str, *, flag: str, value: str, force: bool,
                    run_consistency_check: bool) -> None:
    """Set the flag on the servers that a master has listed. Raises ClusterError if that fails on any."""
    turns, errors = asyncio.Semaphore(_SERVERS_AT_ONCE), []

    async def set_on(address: Address) -> None:
        try:
            async with turns:
                warning = await SingleServer(cluster.servers, address, timeout_s).set_flag(
                    flag, value, force=force, check_consistency=run_consistency_check)
        except ClusterError as error:
            errors.append(error)
            warning = status_text(error)
        if warning:
            warn(f"{address}: {warning}")

    addresses = [entry.registration.rpc_addresses[0] for entry in entries]
    await asyncio.gather(*(set_on(Address(one.host, one.port)) for one in addresses))
    if errors:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, f"Some {kind} set flag failed! It was set on "
                                     f"{len(addresses) - len(errors)} of {len(addresses)}.", advice=errors[0].advice)
