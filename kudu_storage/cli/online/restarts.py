"""`kudu-storage cluster ok_to_stop` and `rolling_restart`. The work is in client/admin/restarts."""
import asyncio
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from typing import Final

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.doctor import escaped
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.online.rebalance import print_balance
from kudu_storage.cli.units import Seconds
from kudu_storage.client.admin.restarts.rolling import Target
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.process.process_tree import end_process_tree
from kudu_storage.common.shell import shell_command, shell_text
from kudu_storage.errors import InvalidArgument, NotFound
lazy from kudu_storage.client.admin import leader_rebalancer
lazy from kudu_storage.client.admin.advice import listed
lazy from kudu_storage.client.admin.doctor.examination import examine_for_restart
lazy from kudu_storage.client.admin.health import require_complete
lazy from kudu_storage.client.admin.restarts.majorities import Majorities
lazy from kudu_storage.client.admin.restarts.rolling import RestartSettings, RollingRestart, servers_named
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.report_text import counted

# -- the operator's command that restarts one server -------------------------------------------------------------------
_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{(\w+)\}")       # `${name}` belongs to a shell
# A tablet server chooses its own host name and UUID, and ssh hands its arguments to a shell.
_PLAIN: Final = re.compile(r"[\w:\[][\w.:%\[\]-]*", re.ASCII)
_POLL_S: Final = 0.1
_GRACE_S: Final = 3.0


def commands_for(template: Sequence[str], targets: Iterable[Target]) -> dict[Target, tuple[str, ...]]:
    """Fill in the placeholders for each server. Raises InvalidArgument or NotFound."""
    by_command: dict[tuple[str, ...], Target] = {}
    for target in targets:
        command = _filled(template, target)
        if (other := by_command.setdefault(command, target)) != target:
            raise InvalidArgument(f"the command is the same for {other} and {target}: {shell_text(*command)}",
                                  advice="placeholders that tell them apart, such as {host}, {kind} and {port}")
        if shutil.which(command[0]) is None:
            raise NotFound(f"{command[0]!r:.200} is not an executable program",
                           advice="the program and its arguments as separate words after --, or sh -c 'SCRIPT'")
    return {target: command for command, target in by_command.items()}


def _filled(template: Sequence[str], target: Target) -> tuple[str, ...]:
    values = {"kind": target.kind, "host": target.address.host, "port": str(target.address.port),
              "address": str(target.address), "uuid": target.uuid}

    def value_of(found: re.Match[str]) -> str:
        if (value := values.get(found[1])) is None:
            raise InvalidArgument(f"the command has the unknown placeholder {found[0]}",
                                  advice=", ".join(f"{{{name}}}" for name in values))
        if not _PLAIN.fullmatch(value):
            raise InvalidArgument(f"a server's {found[1]} is not safe to use in a command: {value!r:.200}")
        return value

    return tuple(_PLACEHOLDER.sub(value_of, word) for word in template)


async def run_command(command: Sequence[str], timeout_s: float) -> None:
    """Run a command with this process's output. It is ended on a timeout or a cancellation. Raises ClusterError."""
    deadline, what = Deadline(timeout_s), f"the command {shell_command(*command)}"
    try:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    except OSError as error:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, f"{what} could not be run: {error.strerror}") from error
    with process:
        try:
            while (code := process.poll()) is None:
                deadline.note(None, what)
                await asyncio.sleep(_POLL_S)
        finally:
            end_process_tree(process, _GRACE_S)     # If it has become another user's, it is waited for.
    if code:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, f"{what} exited with {code}")


# -- commands ----------------------------------------------------------------------------------------------------------
_with_allow_unreplicated = click.option(
    "--allow_unreplicated", is_flag=True,
    help="Accept that tables with fewer than three replicas, and fewer than three masters, become unavailable.")


@click.command("ok_to_stop", cls=OnlineCommand)
@with_masters
@click.argument("names", metavar="SERVER...", nargs=-1, required=True)
@_with_allow_unreplicated
@with_connection
def ok_to_stop(masters: tuple[Address, ...], names: tuple[str, ...], connection: Connection,
               allow_unreplicated: bool) -> None:
    """Check that all tablets and the masters keep a working majority if these servers are stopped together.

    SERVER is a UUID or an address. A host or a machine name stands for all of its servers. The exit code is 0 if they
    can be stopped, and 1 if not or if that is unknown. This command changes nothing.
    """
    with connection.open(masters) as connected:
        evidence = connected.run(examine_for_restart(connected.cluster, connection.timeout_s))
        require_complete(evidence.report)
        uuids = connected.run(servers_named(_split(names), evidence.servers.values()))
    obstacles = Majorities(evidence).against_stopping(uuids, allow_unreplicated=allow_unreplicated)
    for obstacle in obstacles:
        _say(obstacle)
    _say(f"It is {'not ' if obstacles else ''}safe to stop {listed(evidence.servers[uuid].address for uuid in uuids)}.")
    sys.exit(1 if obstacles else 0)


@click.command("rolling_restart", cls=OnlineCommand)
@with_masters
@click.argument("template", metavar="-- COMMAND...", nargs=-1, required=True)
@click.option("--servers", metavar="SERVER,...", multiple=True,
              help="Restart only the servers with these UUIDs, addresses, hosts or machine names. Default: all.")
@_with_allow_unreplicated
@click.option("--wait_secs", type=Seconds(1), default=1800, show_default=True, metavar="SECONDS",
              help="Fail if a step takes longer: becoming safe to stop, the command, coming back, or catching up.")
@click.option("--quiesce_secs", type=Seconds(0), default=120, show_default=True, metavar="SECONDS",
              help="Restart a tablet server after this time even if it still has leaders or open scanners.")
@click.option("--rebalance_leaders/--norebalance_leaders", default=True, help="Spread the leaders evenly at the end.")
@click.option("--dry_run", is_flag=True, help="Print the commands in their order, and change nothing.")
@with_connection
def rolling_restart(masters: tuple[Address, ...], template: tuple[str, ...], connection: Connection,
                    servers: tuple[str, ...], allow_unreplicated: bool, wait_secs: int, quiesce_secs: int,
                    rebalance_leaders: bool, dry_run: bool) -> None:
    """Restart the servers one at a time with COMMAND, each only when it is safe to stop.

    In COMMAND, {kind} becomes master or tserver, and {host}, {port}, {address} and {uuid} those of the server. The
    exit code is 0 once each server has really restarted and has caught up. The first failure ends the run.

    \b
    kudu-storage cluster rolling_restart m1,m2,m3 -- ssh {host} systemctl restart kudu-storage@{kind}
    """
    settings = RestartSettings(connection.timeout_s, wait_secs, quiesce_secs, allow_unreplicated)
    with reporting_changes(masters, dies_of_signal=False) as undo_log, connection.open(masters) as connected:
        rolling = RollingRestart(connected.cluster, settings, undo_log, _say)
        connected.run(rolling.plan(_split(servers) if servers else None))
        commands = commands_for(template, rolling.left)
        if dry_run:
            for target, command in commands.items():
                _say(f"Would restart {target} with: {shell_text(*command)}")
            return
        try:
            connected.run(rolling.run(lambda target: run_command(commands[target], wait_secs)))
        finally:
            if rolling.left:
                left = shell_text(",".join(str(target.address) for target in rolling.left))
                _say(f"The rolling restart is not complete. To continue it, add --servers={left}")
        _say(f"Restarted {counted(len(commands), 'server')}.")
        if rebalance_leaders:
            print_balance(connected.run(leader_rebalancer.rebalance_leaders(connected.cluster, connection.timeout_s)))


def _split(lists: Iterable[str]) -> list[str]:
    return [name.strip() for names in lists for name in names.split(",")]


def _say(sentence: str) -> None:
    click.echo(escaped(sentence))
