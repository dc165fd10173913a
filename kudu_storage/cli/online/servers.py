"""`kudu-storage tserver ...` and `master ...`: commands for single servers, and for listing them."""
from collections.abc import Callable, Sequence
from typing import Any
lazy from collections.abc import Awaitable

import click

from kudu_storage.cli.online.command import OnlineGroup, warn
from kudu_storage.cli.online.connection import (
    Connection,
    with_connection,
    with_master,
    with_masters,
    with_tablet_server,
)
from kudu_storage.cli.online.masters import add_master, authz_cache, remove_master
from kudu_storage.cli.online.rebalance import decommission
from kudu_storage.cli.online.run_server import run_master, run_tserver
from kudu_storage.cli.online.server_flags import SET_FLAG_PARAMETERS, set_flag_of_masters, set_flag_of_tablet_servers
from kudu_storage.cli.online.server_states import state_group, unregister_command
from kudu_storage.cli.online.unsafe_rebuild import unsafe_rebuild
from kudu_storage.cli.table import FORMATS
lazy from kudu_storage.cli.online.server_text import (
    MASTER_COLUMNS,
    MEM_TRACKER_COLUMNS,
    TABLET_SERVER_COLUMNS,
    mem_tracker_rows,
    responding,
)
lazy from kudu_storage.cli.output import ByteExactOutput, json_text
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.client.admin.single_server import GENERIC, SingleServer
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos.text import debug_string, plain_dict
lazy from kudu_storage.errors import InvalidArgument


@click.group("tserver", cls=OnlineGroup)
def tserver() -> None:
    """Run, list, inspect and configure tablet servers.

    TSERVER is one server's `host:port`. MASTERS is a comma-separated list of master addresses.
    """


@click.group("master", cls=OnlineGroup)
def master() -> None:
    """Run, list, inspect and configure masters.

    MASTER is one master's `host:port`. MASTERS is a comma-separated list of all master addresses.
    """


for added in (decommission, run_tserver, state_group, unregister_command, set_flag_of_tablet_servers):
    tserver.add_command(added)
for added in (add_master, authz_cache, remove_master, run_master, set_flag_of_masters, unsafe_rebuild):
    master.add_command(added)


def _ask(connection: Connection, server: Address, ask: Callable[[SingleServer], Awaitable[Any]]) -> Any:
    async def fetch(cluster: Cluster) -> Any:
        return await ask(SingleServer(cluster.servers, server, connection.timeout_s))

    return connection.run((server,), fetch)


# -- one server --------------------------------------------------------------------------------------------------------
def status(server: Address, connection: Connection) -> None:
    """Print a server's UUID, addresses and version."""
    ByteExactOutput().write(debug_string(_ask(connection, server, lambda one: one.status())) + "\n")


def timestamp(server: Address, connection: Connection) -> None:
    """Print a server's current hybrid timestamp."""
    click.echo(_ask(connection, server, lambda one: one.timestamp()))


def get_flags(server: Address, connection: Connection, all_flags: bool, flags: str, flag_tags: str, form: str) -> None:
    """Print a server's flags; by default, only those with non-default values."""
    names, tags = ([part for part in given.split(",") if part] for given in (flags, flag_tags))
    response = _ask(connection, server, lambda one: one.flags(all_flags=all_flags, names=names, tags=tags))
    rows = [(flag.name, flag.value, "true" if flag.is_default_value else "false", ",".join(sorted(flag.tags)))
            for flag in sorted(response, key=lambda flag: flag.name)]
    ByteExactOutput().write(table_text(("flag", "value", "default value?", "tags"), rows, form))


def set_flag(server: Address, connection: Connection, flag: str, value: str, force: bool,
             run_consistency_check: bool) -> None:
    """Set a FLAG of a running server to VALUE. The change lasts until the server restarts."""
    warning = _ask(connection, server, lambda one: one.set_flag(flag, value, force=force,
                                                                check_consistency=run_consistency_check))
    if warning:
        warn(warning)


def dump_memtrackers(server: Address, connection: Connection, memtracker_output: str, form: str) -> None:
    """Print how many bytes of memory the parts of a server use."""
    root = _ask(connection, server, lambda one: one.call(GENERIC, "DumpMemTrackers")).root_tracker
    if memtracker_output == "table":
        ByteExactOutput().write(table_text(MEM_TRACKER_COLUMNS, list(mem_tracker_rows(root)), form))
    else:
        ByteExactOutput().write(json_text(plain_dict(root), pretty=memtracker_output == "json"))


_FORMAT = click.option("--format", "form", default="pretty", show_default=True, help="Output format.",
                       type=click.Choice(FORMATS, case_sensitive=False))
_OPTIONS: dict[Callable[..., None], Sequence[Callable[..., Any]]] = {
    status: (), timestamp: (),
    get_flags: (
        click.option("--all_flags", is_flag=True, help="Also list flags that have their default values."),
        click.option("--flags", default="", metavar="NAMES",
                     help="Comma-separated flags to list, even if they have their default values."),
        click.option("--flag_tags", default="", metavar="TAGS",
                     help="List only flags that have one of these comma-separated tags."),
        _FORMAT),
    set_flag: SET_FLAG_PARAMETERS,
    dump_memtrackers: (
        click.option("--memtracker_output", type=click.Choice(["table", "json", "json_compact"], case_sensitive=False),
                     default="table", show_default=True, help="Print a flat table, or the hierarchy as JSON."),
        _FORMAT),
}
for group, with_server in ((tserver, with_tablet_server), (master, with_master)):
    for command, options in _OPTIONS.items():
        decorated = with_connection(command)
        for option in reversed(options):
            decorated = option(decorated)
        # The VALUE of set_flag may be a negative number, which would otherwise be taken for an option.
        settings = {"ignore_unknown_options": command is set_flag}
        group.command(command.__name__, context_settings=settings)(with_server(decorated))


# -- quiescing ---------------------------------------------------------------------------------------------------------
@tserver.group("quiesce", cls=OnlineGroup)
def quiesce() -> None:
    """Move tablet leaders and scans away from a tablet server, for example before it is restarted."""


@quiesce.command("start")
@with_tablet_server
@click.option("--error_if_not_fully_quiesced", is_flag=True,
              help="Exit with 1 if the server still has tablet leaders or active scanners.")
@with_connection
def start_quiescing(server: Address, connection: Connection, error_if_not_fully_quiesced: bool) -> None:
    """Make a tablet server transfer its leaderships and reject new scans. Scans in progress finish."""
    state = _ask(connection, server, lambda one: one.quiescing(change_to=True))
    if error_if_not_fully_quiesced and (state.num_leaders or state.num_active_scanners):
        raise statuses.cluster_error(statuses.INCOMPLETE, f"Tablet server not fully quiesced: {state.num_leaders} "
                                     f"tablet leaders and {state.num_active_scanners} active scanners remain")


@quiesce.command("stop")
@with_tablet_server
@with_connection
def stop_quiescing(server: Address, connection: Connection) -> None:
    """Let a tablet server lead tablets and accept scans again."""
    _ask(connection, server, lambda one: one.quiescing(change_to=False))


@quiesce.command("status")
@with_tablet_server
@_FORMAT
@with_connection
def quiescing_status(server: Address, connection: Connection, form: str) -> None:
    """Print whether a tablet server is quiescing, and how many tablet leaders and active scanners it has."""
    state = _ask(connection, server, lambda one: one.quiescing())
    # Kudu's tool pads these numbers in every format.
    row = ("true" if state.is_quiescing else "false", f"{state.num_leaders:7}", f"{state.num_active_scanners:7}")
    ByteExactOutput().write(table_text(("Quiescing", "Tablet Leaders", "Active Scanners"), [row], form))


# -- lists -------------------------------------------------------------------------------------------------------------
@tserver.command("list")
@with_masters
@click.option("--columns", default="uuid,rpc-addresses", show_default=True, metavar="NAMES",
              help="Comma-separated fields to print: uuid, seqno, rpc-addresses, http-addresses, version, heartbeat, "
                   "start_time, state, location, machine.")
@_FORMAT
@with_connection
def list_tablet_servers(masters: tuple[Address, ...], connection: Connection, columns: str, form: str) -> None:
    """List the tablet servers that are registered with the masters."""
    _print_list(masters, connection, "ListTabletServers", "servers", columns, TABLET_SERVER_COLUMNS, form,
                include_states="state" in columns.lower().split(","))


@master.command("list")
@with_masters
@click.option("--columns", default="uuid,rpc-addresses,role", show_default=True, metavar="NAMES",
              help="Comma-separated fields to print: uuid, cluster_id, seqno, rpc-addresses, http-addresses, version, "
                   "start_time, role, member_type.")
@_FORMAT
@with_connection
def list_masters(masters: tuple[Address, ...], connection: Connection, columns: str, form: str) -> None:
    """List the masters of a cluster. Masters that do not respond are reported on standard error."""
    _print_list(masters, connection, "ListMasters", "masters", columns, MASTER_COLUMNS, form)


def _print_list(masters: tuple[Address, ...], connection: Connection, method: str, field: str, columns: str,
                known: dict[str, Callable[[Any], str]], form: str, **wanted: Any) -> None:
    """wanted: fields of the request; field: of the response, with the servers."""
    names = [name for name in columns.split(",") if name]

    async def fetch(cluster: Cluster) -> Any:
        request = cluster.masters.request(method, **wanted)
        return await cluster.masters.call(method, request, connection.deadline())

    servers = responding(getattr(connection.run(masters, fetch), field), warn)
    for name in names:
        if name.lower().replace("_", "-") not in known:
            raise InvalidArgument(f"unknown column (--columns): {name}", advice=", ".join(known))
    rows = [[known[name.lower().replace("_", "-")](server) for name in names] for server in servers]
    ByteExactOutput().write(table_text(names, rows, form))
