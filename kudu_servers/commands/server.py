"""The command that runs a server. It imports the server's modules only when they are needed."""
from importlib import import_module
from typing import Any

import click

lazy from kudu_servers.base.flags import help_rows


class ServerCommand(click.Command):
    """A command that passes its arguments on unparsed, and shows the FLAGS of `flags_module` as its options."""

    def __init__(self, *arguments: Any, flags_module: str, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._flags_module = flags_module

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        wants_help = {"-h", "--help", "--helpfull", "--helpshort"} & set(args)
        return super().parse_args(ctx, ["--help"] if wants_help else ["--", *args])

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        known = import_module(self._flags_module).FLAGS
        with formatter.section("Flags, with their defaults"):
            formatter.write_dl([("--flagfile=", "File to read more flags from, one per line."), *help_rows(known)])
