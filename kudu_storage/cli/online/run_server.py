"""`kudu-storage master run` and `tserver run`. Their flags are read as gflags reads them."""
from collections.abc import Callable, Iterable
from typing import Any

import click

from kudu_storage.common.process import own_process
lazy from kudu_servers.base.flags import Flag, help_rows
lazy from kudu_servers.base.process import run_until_signal
lazy from kudu_servers.master.rules import flags as master_flags
lazy from kudu_servers.master.server import Master
lazy from kudu_servers.tserver import flags as tserver_flags
lazy from kudu_servers.tserver.server import TabletServer


class ServerCommand(click.Command):
    """A command that passes its arguments on unparsed, and shows the server's flags as its options."""

    def __init__(self, *arguments: Any, flags: Callable[[], Iterable[Flag]], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._flags = flags

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        wants_help = {"-h", "--help", "--helpfull", "--helpshort"} & set(args)
        return super().parse_args(ctx, ["--help"] if wants_help else ["--", *args])

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        known = self._flags()
        with formatter.section("Flags, with their defaults"):
            formatter.write_dl([("--flagfile=", "File to read more flags from, one per line."), *help_rows(known)])


@click.command("run", cls=ServerCommand, flags=lambda: master_flags.FLAGS, options_metavar="")
@click.argument("arguments", nargs=-1, metavar="--fs_wal_dir=DIR [FLAG...]")
def run_master(arguments: tuple[str, ...]) -> None:
    """Run a master in the foreground, until SIGTERM or Ctrl-C.

    The master accepts the flags of kudu-master. An unknown flag is ignored with a warning. A flag that requires an
    unsupported feature, or looks like a misspelled security flag, is an error.
    """
    with own_process.importing():
        server_class, run = Master, run_until_signal
    master = server_class(*arguments)
    run(master, master.flags, "master")


@click.command("run", cls=ServerCommand, flags=lambda: tserver_flags.FLAGS, options_metavar="")
@click.argument("arguments", nargs=-1, metavar="--fs_wal_dir=DIR [FLAG...]")
def run_tserver(arguments: tuple[str, ...]) -> None:
    """Run a tablet server in the foreground, until SIGTERM or Ctrl-C.

    The server accepts the flags of kudu-tserver. An unknown flag is ignored with a warning. A flag that requires an
    unsupported feature, or looks like a misspelled security flag, is an error. Flags have the spellings of gflags, and
    the last value wins. --fromenv=name reads the variable FLAGS_name.

    A second signal exits at once, which loses no acknowledged write. SIGHUP reopens the file in --log_dir and reloads
    certificates, but not flags. The exit code is 0 after a signal, and 1 if the server cannot start or continue. The
    server raises its limit on open files to the hard limit, and warns if that is below 8,192.
    """
    with own_process.importing():
        server_class, run = TabletServer, run_until_signal
    server = server_class(*arguments)
    run(server, server.flags, "tserver")
