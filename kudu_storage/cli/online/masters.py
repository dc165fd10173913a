"""`master add`, `remove` and `authz_cache`: the commands that concern all masters of a cluster."""
import ctypes
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

import click

from kudu_storage.cli.online.command import OnlineCommand, OnlineGroup, status_text
from kudu_storage.cli.online.connection import (
    MASTER_ADDRESS,
    Connection,
    Masters,
    with_connection,
    with_master,
    with_masters,
)
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.cli.units import Seconds
from kudu_storage.client.cluster import statuses
from kudu_storage.errors import KuduTimedOut
lazy from kudu_storage.client.admin.advice import Command, Step
lazy from kudu_storage.client.admin.master_group import MasterGroup
lazy from kudu_storage.client.admin.server_states import all_masters
lazy from kudu_storage.client.admin.single_server import SingleServer
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.servers import MASTER
lazy from kudu_storage.errors import ClusterError

# -- the process of a new master ---------------------------------------------------------------------------------------
# The process in which `master add` runs the new master. It never outlives the command.
_PR_SET_PDEATHSIG: Final = 1
_STOP_S: Final = 30.0
_LOG_LINES_SHOWN: Final = 5


class MasterProcess:
    """A context manager that runs `master run` with these flags, by this package or by Kudu's program `kudu`."""

    def __init__(self, kudu: Path | None, flags: Sequence[str]) -> None:
        program = [sys.executable, "-P", "-m", "kudu_storage"] if kudu is None else [str(kudu.absolute())]
        self._command = [*program, "master", "run", *flags]

    def __enter__(self) -> Self:
        prctl, kill = ctypes.CDLL(None).prctl, ctypes.c_ulong(signal.SIGKILL)
        self._log = tempfile.TemporaryFile("a+", errors="backslashreplace")
        self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log,
                                         preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, kill))
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        with self._log:
            if isinstance(error, KuduTimedOut):
                error.advice = ("run the command again with a larger --wait_secs, or `master remove` the new master "
                                f"and start over with empty directories; {self._last_lines()}")
            self._process.terminate()
            try:
                self._process.wait(_STOP_S)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()

    def check(self) -> None:
        """Raise ClusterError with the end of the master's output if it has exited."""
        if (code := self._process.poll()) is not None:
            raise statuses.cluster_error(statuses.RUNTIME_ERROR, "Failed to bring up new master: it exited with "
                                         f"{code}, and {self._last_lines()}")

    def _last_lines(self) -> str:
        self._log.seek(0)
        return "its output ends with:" + "".join(f"\n  {line.rstrip()}" for line in deque(self._log, _LOG_LINES_SHOWN))


# -- commands ----------------------------------------------------------------------------------------------------------
@click.command("add", cls=OnlineCommand, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, metavar="MASTERS NEW --fs_wal_dir=DIR [FLAG...]")
@click.option("--wait_secs", type=Seconds(1), default=64, show_default=True, metavar="SECONDS",
              help="How long to wait for the new master to start and catch up.")
@click.option("--kudu_abs_path", type=click.Path(exists=True, dir_okay=False, executable=True, path_type=Path),
              metavar="FILE", help="Run the new master with this `kudu` program of Apache Kudu, not with this package.")
@with_connection
def add_master(arguments: tuple[str, ...], connection: Connection, wait_secs: int, kudu_abs_path: Path | None) -> None:
    """Add a master at the address NEW. Run this on the new master's machine, as the user that will run it.

    The command runs the new master until it has the catalog and is a voter, and then stops it. Each FLAG is one of
    `master run`; give those that the master will always have. The command can be interrupted and run again.
    """
    flags = list(arguments)
    positional = [argument for argument in flags if not argument.startswith("-")][:2]
    if len(positional) < 2:
        raise click.UsageError("the addresses MASTERS and NEW are required")
    for argument in positional:
        flags.remove(argument)
    masters, new = Masters()(positional[0]), MASTER_ADDRESS(positional[1])
    with reporting_changes(masters, "Run the command again to continue.") as undo_log, \
            connection.open(masters) as connected:
        group = MasterGroup(connected.cluster, connection.timeout_s)
        addresses = connected.run(group.addresses_with(new))
        listed = ",".join(map(str, addresses))
        click.echo(f"Starting master {new}, and waiting until it has caught up.", err=True)
        risk = " If it has become a voter, there is no leader until it runs again." if len(addresses) == 2 else ""
        undo_log.record(str(new), "membership", Step(
            f"Master {new} is stopped, but may have joined the Raft configuration.{risk} To give it up instead of "
            "repeating this command:", [Command("master remove", [undo_log.masters, str(new)])]))
        # A flag's last value wins, so the user may bind another address but not list other masters.
        with MasterProcess(kudu_abs_path, [f"--rpc_bind_addresses={new}", *flags,
                                           f"--master_addresses={listed}"]) as process:
            connected.run(group.wait_until_voter(new, addresses, wait_secs, process.check))
    urgency = " Two masters have no leader while one is stopped." if len(addresses) == 2 else ""
    click.echo(f"Successfully added master {new} to the Raft configuration, and stopped it.{urgency}\n"
               f"Start it now with --master_addresses={listed}\n"
               "Then give that list to the other masters, the tablet servers and the clients.", err=True)


@click.command("remove", cls=OnlineCommand)
@with_masters
@with_master
@click.option("--master_uuid", default="", metavar="UUID",
              help="UUID of the master to remove. It is needed only if several masters have the same address.")
@click.option("--force", is_flag=True, help="Remove the master even if the others could not commit without it.")
@with_connection
def remove_master(masters: tuple[Address, ...], server: Address, connection: Connection, master_uuid: str,
                  force: bool) -> None:
    """Remove a MASTER from the masters' Raft configuration. It may be down.

    The leader cannot be removed, nor, unless forced, a master without which the running ones are no majority.
    """
    connection.run(masters,
                   lambda cluster: MasterGroup(cluster, connection.timeout_s).remove(server, master_uuid, force=force))
    click.echo(f"Successfully removed master {server} from the cluster.\n"
               "Stop it, and remove its address from the flags of the other masters and the tablet servers, and from "
               "the clients.", err=True)


@click.group("authz_cache", cls=OnlineGroup)
def authz_cache() -> None:
    """Manage the masters' authorization policies."""


@authz_cache.command()
@with_masters
@click.option("--force", is_flag=True, help="Proceed even if MASTERS does not name all masters.")
@with_connection
def refresh(masters: tuple[Address, ...], connection: Connection, force: bool) -> None:
    """Make all masters reload their --authz_policy_file now. Kudu's masters fetch Ranger's policies again."""
    async def run(cluster: Cluster) -> None:
        errors = []
        for master in masters if force else await all_masters(cluster, connection.timeout_s):
            try:
                await SingleServer(cluster.servers, master, connection.timeout_s).call(MASTER, "RefreshAuthzCache")
            except ClusterError as error:
                errors.append(f" error from master at {master}: {status_text(error)}")
        if errors:
            raise statuses.cluster_error(statuses.INCOMPLETE, "".join(errors))

    connection.run(masters, run)
