"""`kudu-storage tserver run`: plugged into the command by entry point. Its flags are read as gflags reads them."""
from __future__ import annotations

import click


class _ServerCommand(click.Command):
    """Hands its arguments on as they are, and shows the server's flags as its options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        wants_help = {"-h", "--help", "--helpfull", "--helpshort"} & set(args)
        return super().parse_args(ctx, ["--help"] if wants_help else ["--", *args])

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        from consensus.server.flags import help_rows
        from consensus.tserver.flags import FLAGS

        with formatter.section("Flags, with their defaults"):
            formatter.write_dl([("--flagfile=", "File with more flags, one a line."), *help_rows(FLAGS)])


@click.command("run", cls=_ServerCommand, options_metavar="")
@click.argument("arguments", nargs=-1, metavar="--fs_wal_dir=DIR [FLAG...]")
def run(arguments: tuple[str, ...]) -> None:
    """Run a tablet server in the foreground, until SIGTERM or Ctrl-C.

    It takes the flags of kudu-tserver. One that it does not know is a warning; one that demands security or a feature
    that it lacks is an error.
    """
    from consensus.server.process import run_until_signal
    from consensus.tserver.server import TabletServer

    server = TabletServer(*arguments)
    run_until_signal(server, server.flags, "tserver")
