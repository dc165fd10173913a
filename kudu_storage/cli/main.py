"""The `kudu-storage` command. Sub-commands are imported when named, so that `--help` stays fast.

Exit codes: 0 ok, 1 problem found, 2 usage, 3 unreachable. Kudu's flag spelling (`-name=value`) is accepted.
"""
import io
import os
import signal
import sys
from collections.abc import Callable
from typing import Any

import click

from kudu_storage.cli.flags import FlagGroup, to_gnu_spelling
from kudu_storage.common.process import own_process
from kudu_storage.common.version import __version__
lazy from kudu_storage.cli.archive import archive
lazy from kudu_storage.cli.backup import backup
lazy from kudu_storage.cli.fs import fs
lazy from kudu_storage.cli.info import info
lazy from kudu_storage.cli.local_cluster import quickstart, test, up
lazy from kudu_storage.cli.local_replica.command import local_replica
lazy from kudu_storage.cli.monitoring import monitoring
lazy from kudu_storage.cli.online.cluster import cluster
lazy from kudu_storage.cli.online.node import node
lazy from kudu_storage.cli.online.perf import perf
lazy from kudu_storage.cli.online.privileges import privileges
lazy from kudu_storage.cli.online.remote_replica import remote_replica
lazy from kudu_storage.cli.online.servers import master, tserver
lazy from kudu_storage.cli.online.table import table
lazy from kudu_storage.cli.online.tablet import tablet
lazy from kudu_storage.cli.pbc import pbc
lazy from kudu_storage.cli.raft.command import raft
lazy from kudu_storage.cli.repair import repair
lazy from kudu_storage.cli.replay import replay
lazy from kudu_storage.cli.scrub import scrub
lazy from kudu_storage.cli.sql.command import sql
lazy from kudu_storage.cli.wal import wal
lazy from kudu_storage.common.process.shadowing import check_consensus_is_ours
lazy from kudu_storage.errors import KuduStorageError

# By name: a function that imports the command, and the line of help that is shown without that import.
COMMANDS: dict[str, tuple[Callable[[], click.Command], str]] = {
    "archive": (lambda: archive, "Back up, check, expire and restore embedded data."),
    "backup": (lambda: backup, "Back up an embedded log or tablets while they are written."),
    "cluster": (lambda: cluster, "Check, repair, rebalance and restart a cluster."),
    "fs": (lambda: fs, "Format, check and inspect a server's file system."),
    "info": (lambda: info, "Print version, build, CPU features and engines in use."),
    "local_replica": (lambda: local_replica, "Inspect, copy and repair a stopped server's replicas."),
    "master": (lambda: master, "Run a master; list, inspect and configure masters."),
    "monitoring": (lambda: monitoring, "Print a Grafana dashboard and Prometheus alerts."),
    "node": (lambda: node, "Run, inspect, grow and recover a group of nodes."),
    "pbc": (lambda: pbc, "Inspect protobuf container files."),
    "perf": (lambda: perf, "Measure a cluster's write and scan performance."),
    "privileges": (lambda: privileges, "Check users' privileges, and validate a policy file."),
    "quickstart": (lambda: quickstart, "Run a short demo in which a cluster survives the loss of a leader."),
    "raft": (lambda: raft, "Inspect the Raft replicas of a state machine."),
    "remote_replica": (lambda: remote_replica, "Inspect, copy and repair a running server's replicas."),
    "repair": (lambda: repair, "Repair a stopped embedded log or tablet in place."),
    "replay": (lambda: replay, "Rebuild a tablet's rows from its WAL segments."),
    "scrub": (lambda: scrub, "Verify all files of a log, of tablets, of a Raft replica or of a server."),
    "sql": (lambda: sql, "Query a cluster or its directories with SQL."),
    "table": (lambda: table, "Create, alter, drop, scan, import and export tables."),
    "tablet": (lambda: tablet, "Move tablet replicas and transfer leadership."),
    "test": (lambda: test, "Run a cluster for Kudu's test harnesses."),
    "tserver": (lambda: tserver, "Run a tablet server; list, inspect and configure them."),
    "up": (lambda: up, "Run a cluster on this machine."),
    "wal": (lambda: wal, "Inspect write-ahead log (WAL) segments."),
}


class LazyGroup(FlagGroup):
    """A group that knows its sub-commands' help texts and imports their modules only to run them."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        with own_process.importing():
            return COMMANDS[cmd_name][0]() if cmd_name in COMMANDS else None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in COMMANDS.items()])

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except (AttributeError, ImportError):
            check_consensus_is_ours()
            raise


def _version_format() -> str:
    """Return the format of --version. Run as `kudu`, it starts with that word, as Kudu's Java test harness requires."""
    is_link = os.path.basename(sys.argv[0]) == "kudu"
    return "kudu %(version)s (%(prog)s)" if is_link else "%(prog)s, version %(version)s"


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120})
@click.version_option(__version__, prog_name="kudu-storage", message=_version_format())
def root() -> None:
    """Run and administer Apache Kudu clusters, and work with Kudu's files offline.

    Offline commands open files read-only, except those that format, add, repair, rewrite, copy or delete.
    """


def main(argv: list[str] | None = None) -> None:
    """The entry point. It never returns, but exits with the codes above. A program that runs a command passes `argv`.
    """
    if argv is None:
        own_process.claim()
        if isinstance(out := sys.stdout, io.TextIOWrapper) and out.encoding != "utf-8" and out.errors == "strict":
            out.reconfigure(errors="backslashreplace")      # A report may have a name that the locale cannot encode.
        if sys.argv[1:3] in (["master", "run"], ["tserver", "run"]):
            signal.signal(signal.SIGHUP, signal.SIG_IGN)        # a reload must not end a server that is still importing
    try:
        _run(to_gnu_spelling(sys.argv[1:] if argv is None else argv))
    except SystemExit as end:
        if argv is None and isinstance(end.code, int):
            own_process.exit_if_delayed(end.code)
        raise


def _run(arguments: list[str]) -> None:
    try:
        root.main(args=arguments, prog_name="kudu-storage")
    except KuduStorageError as error:
        click.echo(f"{type(error).__name__}: {error}", err=True)
        unreachable = error.fault == "peer" and isinstance(error, (ConnectionError, TimeoutError))
        sys.exit(2 if error.fault == "caller" else 3 if unreachable else 1)
    except (OSError, MemoryError) as error:     # of a file that is written: a full disk, a missing directory
        click.echo(f"{type(error).__name__}: {error}", err=True)
        sys.exit(1)


if __name__ == "__main__":
    main()
