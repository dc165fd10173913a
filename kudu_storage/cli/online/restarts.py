"""`kudu-storage cluster ok_to_stop` and `rolling_restart`. The work is in client/admin/restarts."""
import shlex
import sys
from collections.abc import Iterable

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.doctor import escaped
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.online.rebalance_leaders import print_balance
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.cli.online.restart_command import commands_for, run_command
lazy from kudu_storage.client.admin import leader_rebalancer
lazy from kudu_storage.client.admin.advice import listed
lazy from kudu_storage.client.admin.doctor.examination import examine_for_restart
lazy from kudu_storage.client.admin.health import require_complete
lazy from kudu_storage.client.admin.restarts.majorities import Majorities
lazy from kudu_storage.client.admin.restarts.names import servers_named
lazy from kudu_storage.client.admin.restarts.rolling import RestartSettings, RollingRestart
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.report_text import counted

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
                _say(f"Would restart {target} with: {shlex.join(command)}")
            return
        try:
            connected.run(rolling.run(lambda target: run_command(commands[target], wait_secs)))
        finally:
            if rolling.left:
                left = shlex.quote(",".join(str(target.address) for target in rolling.left))
                _say(f"The rolling restart is not complete. To continue it, add --servers={left}")
        _say(f"Restarted {counted(len(commands), 'server')}.")
        if rebalance_leaders:
            print_balance(connected.run(leader_rebalancer.rebalance_leaders(connected.cluster, connection.timeout_s)))


def _split(lists: Iterable[str]) -> list[str]:
    return [name.strip() for names in lists for name in names.split(",")]


def _say(sentence: str) -> None:
    click.echo(escaped(sentence))
