"""`kudu-storage tserver run`: plugged into the command by entry point. Its flags are read as gflags reads them."""
import click

from kudu_servers.commands.server import ServerCommand
from kudu_storage.process import own_process


@click.command("run", cls=ServerCommand, flags_module="kudu_servers.tserver.flags", options_metavar="")
@click.argument("arguments", nargs=-1, metavar="--fs_wal_dir=DIR [FLAG...]")
def run(arguments: tuple[str, ...]) -> None:
    """Run a tablet server in the foreground, until SIGTERM or Ctrl-C.

    The server accepts the flags of kudu-tserver. An unknown flag is ignored with a warning. A flag that requires an
    unsupported feature, or looks like a misspelled security flag, is an error. Flags have the spellings of gflags, and
    the last value wins. --fromenv=name reads the variable FLAGS_name.

    A second signal exits at once, which loses no acknowledged write. SIGHUP reopens the file in --log_dir and reloads
    certificates, but not flags. The exit code is 0 after a signal, and 1 if the server cannot start or continue. The
    server raises its limit on open files to the hard limit, and warns if that is below 8,192.
    """
    with own_process.importing():
        from kudu_servers.base.process import run_until_signal
        from kudu_servers.tserver.server import TabletServer

    server = TabletServer(*arguments)
    run_until_signal(server, server.flags, "tserver")
