"""What all cluster commands share: exit codes, error output, and Kudu's flexible spelling of names.

An error is printed as the real tool prints it, such as `Not found: ...`. Any advice follows on a second line that
begins with `try: `.
"""
import io
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import click

from kudu_storage.cli.flags import FlagCommand, FlagGroup
lazy from kudu_storage import errors
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.errors import InvalidArgument, KuduStorageError

# A message may quote the address of a store that was given in the place of another argument.
_CREDENTIALS: Final = re.compile(r"\b((?:s3a?|gs|hdfs)://)[^\s/:]*:\S*@", re.IGNORECASE)


class OnlineCommand(FlagCommand):
    """A command whose flags may be written with dashes in place of underscores."""

    def make_context(self, info_name: str | None, args: list[str], parent: click.Context | None = None,
                     **extra: Any) -> click.Context:
        with _ending_as_kudu_does():
            return super().make_context(info_name, args, parent, **extra)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        known = {name for option in self.params for name in (*option.opts, *option.secondary_opts)}
        end = args.index("--") if "--" in args else len(args)
        return super().parse_args(ctx, [_known(argument, known) for argument in args[:end]] + args[end:])

    def invoke(self, ctx: click.Context) -> Any:
        with _ending_as_kudu_does():
            return super().invoke(ctx)


class OnlineGroup(FlagGroup):
    """A group of such commands."""

    command_class = OnlineCommand
    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name.replace("-", "_"))

    def make_context(self, info_name: str | None, args: list[str], parent: click.Context | None = None,
                     **extra: Any) -> click.Context:
        with _ending_as_kudu_does():
            return super().make_context(info_name, args, parent, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        with _ending_as_kudu_does():
            return super().invoke(ctx)


def _known(argument: str, known: set[str]) -> str:
    """The flag's own spelling, where the argument is a flag in another one."""
    name, given, value = argument.partition("=")
    other = "--" + name.lstrip("-").replace("-", "_")
    return other + given + value if name.startswith("-") and name not in known and _is_flag(other, known) else argument


def _is_flag(name: str, known: set[str]) -> bool:
    return name in known or (name.startswith("--no") and "--" + name[4:] in known)


@contextmanager
def _ending_as_kudu_does() -> Iterator[None]:
    try:
        yield
    except click.UsageError as error:
        error.show(shown := io.StringIO())
        click.echo(_without_credentials(shown.getvalue()), err=True, nl=False)
        sys.exit(1)
    except KuduStorageError as error:
        print_error(error)
        sys.exit(1)
    except UnicodeEncodeError as error:         # names are UTF-8 in Kudu; arguments may have any bytes
        print_error(InvalidArgument(f"{error.object!r:.200} is not UTF-8"))
        sys.exit(1)


def _without_credentials(text: str) -> str:
    return _CREDENTIALS.sub(r"\1***@", text)


def print_error(error: Exception) -> None:
    """Print an error and its advice to standard error."""
    out = ByteExactOutput(sys.stderr)
    out.write(f"{status_text(error)}\n")
    if isinstance(error, KuduStorageError) and error.advice:
        out.write(f"try: {error.advice}\n")
    sys.stderr.flush()


def warn(text: str) -> None:
    """Print a warning to standard error."""
    click.echo(f"warning: {text}", err=True)


def status_text(error: Exception) -> str:
    """Format an error as Kudu does, without advice."""
    text, word = _without_credentials(str(error)), status_word(error)
    if isinstance(error, KuduStorageError) and error.advice:
        text = text.removesuffix(f"; try: {error.advice}")
    return text if text.startswith(f"{word}: ") else f"{word}: {text}"


def status_word(error: Exception) -> str:
    """Return Kudu's status name for an error."""
    if isinstance(error, errors.ClusterError):
        return error.status
    words = ((errors.InvalidArgument, "Invalid argument"), (errors.NotFound, "Not found"),
             (errors.Unsupported, "Not implemented"), (errors.CorruptionError, "Corruption"),
             (TimeoutError, "Timed out"), (ConnectionError, "Network error"), (PermissionError, "Not authorized"),
             (OSError, "IO error"))
    return next((word for kind, word in words if isinstance(error, kind)), "Runtime error")
