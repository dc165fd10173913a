"""`kudu-storage master run`: plugged into the command by entry point."""
import click

from kudu_servers.commands.server import ServerCommand
from kudu_storage.process import own_process


@click.command("run", cls=ServerCommand, flags_module="kudu_servers.master.rules.flags", options_metavar="")
@click.argument("arguments", nargs=-1, metavar="--fs_wal_dir=DIR [FLAG...]")
def run(arguments: tuple[str, ...]) -> None:
    """Run a master in the foreground, until SIGTERM or Ctrl-C.

    The master accepts the flags of kudu-master. An unknown flag is ignored with a warning. A flag that requires an
    unsupported feature, or looks like a misspelled security flag, is an error.
    """
    with own_process.importing():
        from kudu_servers.base.process import run_until_signal
        from kudu_servers.master.server import Master

    master = Master(*arguments)
    run_until_signal(master, master.flags, "master")
