"""The `kudu-storage` command. Sub-commands are imported when named, so that `--help` stays fast.

Exit codes: 0 ok, 1 problem found, 2 usage, 3 unreachable. Kudu's flag spelling (`-name=value`) is accepted.
"""
import importlib
import io
import os
import signal
import sys

import click

from kudu_storage.cli.flags import FlagGroup, to_gnu_spelling
from kudu_storage.common.version import __version__
from kudu_storage.process import own_process
lazy from kudu_storage.errors import KuduStorageError

# name -> (module, attribute, one-line help shown without importing the module)
COMMANDS: dict[str, tuple[str, str, str]] = {
    "archive": ("kudu_storage.cli.archive", "archive", "Back up, check, expire and restore embedded data."),
    "backup": ("kudu_storage.cli.backup", "backup", "Back up an embedded log or tablets while they are written."),
    "cluster": ("kudu_storage.cli.online.cluster", "cluster", "Check, repair, rebalance and restart a cluster."),
    "fs": ("kudu_storage.cli.fs", "fs", "Format, check and inspect a server's file system."),
    "info": ("kudu_storage.cli.info", "info", "Print version, build, CPU features and engines in use."),
    "local_replica": ("kudu_storage.cli.local_replica", "local_replica",
                      "Inspect, copy and repair a stopped server's replicas."),
    "master": ("kudu_storage.cli.online.servers", "master", "Run a master; list, inspect and configure masters."),
    "monitoring": ("kudu_storage.cli.monitoring", "monitoring", "Print a Grafana dashboard and Prometheus alerts."),
    "node": ("kudu_storage.cli.node", "node", "Run, inspect, grow and recover a group of nodes."),
    "pbc": ("kudu_storage.cli.pbc", "pbc", "Inspect protobuf container files."),
    "perf": ("kudu_storage.cli.online.perf", "perf", "Measure a cluster's write and scan performance."),
    "privileges": ("kudu_storage.cli.online.privileges", "privileges",
                   "Check users' privileges, and validate a policy file."),
    "raft": ("kudu_storage.cli.raft", "raft", "Inspect the Raft replicas of a state machine."),
    "remote_replica": ("kudu_storage.cli.online.remote_replica", "remote_replica",
                       "Inspect, copy and repair a running server's replicas."),
    "repair": ("kudu_storage.cli.repair", "repair", "Repair a stopped embedded log or tablet in place."),
    "replay": ("kudu_storage.cli.replay", "replay", "Rebuild a tablet's rows from its WAL segments."),
    "sql": ("kudu_storage.cli.sql.command", "sql", "Query a cluster or its directories with SQL."),
    "table": ("kudu_storage.cli.online.table", "table", "Create, alter, drop, scan, import and export tables."),
    "tablet": ("kudu_storage.cli.online.tablet", "tablet", "Move tablet replicas and transfer leadership."),
    "tserver": ("kudu_storage.cli.online.servers", "tserver", "Run a tablet server; list, inspect and configure them."),
    "wal": ("kudu_storage.cli.wal", "wal", "Inspect write-ahead log (WAL) segments."),
}
# name -> one-line help, of commands that come by entry point (plugged.py)
PLUGGED: dict[str, str] = {
    "quickstart": "Run a short demo in which a cluster survives the loss of a leader.",
    "scrub": "Verify all files of a log, of tablets, of a Raft replica or of a server.",
    "test": "Run a cluster for Kudu's test harnesses.",
    "up": "Run a cluster on this machine.",
}


class LazyGroup(FlagGroup):
    """A group that knows its sub-commands' help texts and imports their modules only to run them."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*COMMANDS, *PLUGGED])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        with own_process.importing():
            if cmd_name in PLUGGED:
                from kudu_storage.cli.plugged import plugged_command

                return plugged_command(cmd_name)
            if cmd_name not in COMMANDS:
                return None
            module, attribute, _ = COMMANDS[cmd_name]
            command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, PLUGGED.get(name) or COMMANDS[name][2]) for name in self.list_commands(ctx)])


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
