"""The options and reports of commands that import a row file, or dry-run an import."""
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from kudu_storage.cli.progress import ProgressLine
lazy from kudu_storage.common.shell import shell_text
lazy from kudu_storage.errors import KuduStorageError, RowFileError
lazy from kudu_storage.schema.schema import Schema
lazy from kudu_storage.table.row_files.options import ReadOptions
lazy from kudu_storage.table.row_files.rows import Progress, open_rows
lazy from kudu_storage.table.row_files.trial import TrialTarget, try_rows

_TAB: Final = "\t"
_SEPARATORS: Final = {"tab": _TAB, "\\t": _TAB, "space": " "}

_OPTIONS: Final = (
    click.option("--format", "format", type=click.Choice(["csv", "tsv", "jsonl", "parquet", "arrow"]),
                 help="Format of the file. Default: detected from its name and content."),
    click.option("--encoding", metavar="NAME",
                 help="Text encoding of the file, such as utf-8, windows-1252 or utf-16."),
    click.option("--separator", metavar="CHARACTER", help="Character that separates fields; use `tab` for a tab."),
    click.option("--header", metavar="LINE|no",
                 help="Number of the line that holds the column names, or `no` if the file has no header."),
    click.option("--column", "columns", multiple=True, metavar="NAME=COLUMN",
                 help="Map NAME in the file to COLUMN of the table; `NAME=` skips it. For a file without a header, "
                      "give just COLUMN, in the order of the fields. May be repeated."),
    click.option("--skip_unknown", "--skip-unknown", is_flag=True,
                 help="Skip columns of the file that the table does not have."),
    click.option("--decimal", type=click.Choice([".", ","]), help="Decimal mark used in numbers."),
    click.option("--dates", type=click.Choice(["dmy", "mdy", "ymd"]), help="Order of day, month and year in dates."),
    click.option("--century", type=int, metavar="YEAR",
                 help="First year of the 100-year range that two-digit years fall in, such as 1950."),
    click.option("--zone", metavar="ZONE",
                 help="Time zone of timestamps that do not specify one, such as Europe/Berlin or +01:00. It is "
                      "required for them, unless this machine is in UTC."),
    click.option("--epoch", type=click.Choice(["s", "ms", "us", "ns"]),
                 help="Unit of numbers in date and timestamp columns, counted from the Unix epoch."),
    click.option("--null", multiple=True, metavar="WORD",
                 help="Text that means NULL, in string columns too. May be repeated; pass '' if no text means NULL in "
                      "string columns."),
    click.option("--empty", type=click.Choice(["null", "text"]),
                 help="Whether an empty field in a string column is NULL or an empty string."),
    click.option("--binary", type=click.Choice(["base64", "hex", "text"]), default="base64", show_default=True,
                 help="Encoding of the values of BINARY columns."),
    click.option("--escape", type=click.Choice(["\\"]), help="Character that escapes quotes inside fields."),
    click.option("--short_rows", "--short-rows", is_flag=True, help="Accept rows whose trailing fields are missing."),
    click.option("--raw_text", "--raw-text", is_flag=True,
                 help="Keep an apostrophe before = + - @ as part of the text, instead of removing it as a spreadsheet "
                      "escape."),
)


def with_read_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that describe a file's format. Pass their values to read_options()."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def read_options(given: dict[str, Any], *, errors_max: int) -> ReadOptions:
    """Convert the values of with_read_options(), except `format`. Raises BadParameter, InvalidArgument."""
    values = dict(given)
    values["separator"] = _SEPARATORS.get(values["separator"], values["separator"])
    if (header := values["header"]) is not None:
        if header != "no" and not header.isdecimal():
            raise click.BadParameter(f"{header!r} is neither a line number nor `no`", param_hint="--header")
        values["header"] = header != "no" and int(header)
    values["columns"] = _columns(values["columns"], has_names=values["header"] is not False)
    values["null"] = None if not values["null"] else [word for word in values["null"] if word]
    return ReadOptions(**values, errors_max=errors_max)


def _columns(given: tuple[str, ...], *, has_names: bool) -> dict[str, str | None] | list[str | None] | None:
    if not given:
        return None
    if not has_names:
        return [name or None for name in given]
    pairs = {}
    for text in given:
        name, equals, column = text.rpartition("=")
        if not equals:
            raise click.BadParameter(f"{text!r} is not NAME=COLUMN", param_hint="--column")
        pairs[name] = column or None
    return pairs


def in_flags(error: KuduStorageError) -> KuduStorageError:
    """Return the error with command-line option names in place of Python's."""
    if isinstance(error, RowFileError) and error.choices:
        error.advice = ", or ".join(f"{_flags(error.option, choice.value)}{choice.meaning and f' if {choice.meaning}'}"
                                   for choice in error.choices)
    return error


def _flags(option: str, value: object) -> str:
    if isinstance(value, dict):
        return " ".join(shell_text("--column", f"{name}={column or ''}") for name, column in value.items())
    if isinstance(value, tuple):
        return " ".join(shell_text("--null", word) for word in value or ("",))
    if isinstance(value, bool):
        return f"--{option}" if value else f"--{option} no"
    return shell_text(f"--{option}", "tab" if value == _TAB else str(value))


def show_reading(path: Path, table: Schema, format: Any, options: ReadOptions, *, quiet: bool,
                 destination: TrialTarget | None = None) -> bool:
    """Print the file's detected format and its unwritable rows, without writing. Returns whether all can be written.

    Raises RowFileError, with the command's option names, if the file cannot be opened for the table.
    """
    line = ProgressLine(path.name, quiet=quiet)

    def show(progress: Progress) -> None:
        line(progress.read_bytes, progress.size_bytes or 0, progress.rows)

    try:
        with open_rows(path, table, format=format, options=options) as rows:
            click.echo("\n".join(rows.form.lines()))
            sys.stdout.flush()
            trial = try_rows(rows, table, show, destination)
    except RowFileError as error:
        raise in_flags(error) from None
    finally:
        line.close()
    for found in trial.errors:
        click.echo(str(in_flags(found)))
    for refusal in trial.refusals:
        click.echo(str(refusal))
    if trial.refused > len(trial.refusals):
        click.echo(f"... and {trial.refused - len(trial.refusals)} more")
    refused = f", {trial.refused} would be rejected" if trial.refused else ""
    rest = "" if trial.is_whole else " before the last of these errors; the rest of the file was not read"
    click.echo(f"{trial.rows} rows can be written{refused}{rest}")
    return not trial.errors and not trial.refused
