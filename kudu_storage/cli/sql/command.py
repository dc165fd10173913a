"""`kudu-storage sql`: parses the options and opens the source. DuckDB is imported only when the command runs."""
import contextlib
import logging
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import BinaryIO, Final

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.hybrid_time import HybridTime
from kudu_storage.cli.keys import given_provider, with_keys
from kudu_storage.cli.online.connection import Connection, Masters, with_connection
from kudu_storage.cli.roots import with_history_age
from kudu_storage.cli.row_files import row_file, with_csv_options
lazy from kudu_storage.cli.sql.prompt import run_prompt
lazy from kudu_storage.cli.sql.results import Output
lazy from kudu_storage.cli.sql.script_text import lines_of, read_lines
lazy from kudu_storage.cli.sql.session import Session
lazy from kudu_storage.cli.sql.statements import statements_in
lazy from kudu_storage.cli.sql.terminal_text import escaped
lazy from kudu_storage.common.process.extras import import_duckdb
lazy from kudu_storage.directories import Directories
lazy from kudu_storage.table.sql.connection import SqlConnection

_FORMATS: Final = ("table", "vertical", "csv", "json", "jsonl", "arrow", "parquet")
_COMMENTED: Final = re.compile(r"--.*[\r\n]")


class _SqlCommand(FlagCommand):
    """A command whose query may begin with a comment, which would look like an option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, [" " + argument if _COMMENTED.match(argument) else argument
                                        for argument in args])


@click.command(cls=_SqlCommand)
@click.argument("source", metavar="SOURCE")
@click.argument("query", required=False)
@click.option("-f", "--file", "scripts", type=click.File("rb"), metavar="FILE", multiple=True,
              help="Run the statements in this file, which is in UTF-8 or UTF-16. - is standard input.")
@click.option("--writable", is_flag=True,
              help="Allow statements that write rows, or create, alter or drop a cluster's tables. Writes are not "
                   "atomic.")
@click.option("--dry-run", "--dry_run", is_flag=True,
              help="With --writable, compute, check and count the rows of each write, but write none.")
@click.option("--check-first", "--check_first", is_flag=True,
              help="With --writable, check all rows of a statement before the first is written.")
@click.option("--format", "result_format", type=click.Choice(_FORMATS),
              help="Format of the result. vertical has a line for each value, json is one array, and jsonl has an "
                   "object on each line. Default: inferred from the --out file name, or else table.")
@click.option("--out", type=click.Path(path_type=Path),
              help="Write the result of the last statement to this file instead of standard output.")
@with_csv_options
@click.option("--strings-as-binary", "--strings_as_binary", is_flag=True,
              help="Read STRING and VARCHAR columns as BLOB, so that they need not be UTF-8.")
@click.option("--at", type=HybridTime(), metavar="TIMESTAMP",
              help="Read the tables as they were at this time, such as 2026-11-23T14:59:24Z, or hybrid time.")
@click.option("--allow_missing", "--allow-missing", is_flag=True,
              help="With directories, read what is there instead of failing if tablets or their latest writes may be "
                   "missing.")
@with_history_age
@with_keys
@with_connection
def sql(source: str, query: str | None, scripts: Sequence[BinaryIO], writable: bool, dry_run: bool, check_first: bool,
        result_format: str | None, out: Path | None, csv_raw: bool, csv_bom: bool, strings_as_binary: bool,
        at: int | None, allow_missing: bool, history_seconds: int | None, connection: Connection) -> None:
    """Query the tables of a cluster, or of servers' directories, with DuckDB's SQL.

    SOURCE is a comma-separated list of masters, or of directories. Directories are only read, and their servers may be
    stopped or running. Name the WAL and data directories of the tablet servers and of a master, or a directory that
    holds them.

    Without QUERY or -f, statements are read from standard input, or at a prompt if that is a terminal. The exit code is
    1 if a statement fails or has row errors, 2 for wrong arguments, and 3 if the masters cannot be reached. Row counts
    and the first ten row errors go to standard error.
    """
    if len(scripts) + (query is not None) > 1:
        raise click.UsageError("specify either a QUERY or one -f FILE")
    is_prompt = query is None and not scripts and sys.stdin.isatty()
    if is_prompt and out is not None:
        raise click.UsageError("--out requires a QUERY, -f FILE, or statements on standard input")
    if (dry_run or check_first) and not writable:
        raise click.UsageError("--dry-run and --check-first apply to statements that write, so they require --writable")
    if writable and at is not None:
        raise click.UsageError("--writable cannot be combined with --at, because the past cannot be changed")
    if writable and _directories_in(source):
        raise click.UsageError("--writable requires the addresses of masters, because directories are only read")
    output = _output(out, result_format, csv_raw, csv_bom)
    writing = {"writable": writable, "dry_run": dry_run, "check_first": check_first}
    with _warnings_shown(), _connected(source, at, strings_as_binary, writing, allow_missing, history_seconds,
                                       connection) as (connected, tables):
        if is_prompt:
            run_prompt(Session(connected, tables, output, None), writable=writable)
            return
        if query is None:
            script = scripts[0] if scripts else sys.stdin.buffer
            name, lines = getattr(script, "name", "<stdin>"), read_lines(script)
        else:
            name, lines = "<query>" if "\n" in query.strip() else None, iter(lines_of(query))
        succeeded = Session(connected, tables, output, name).run_script(statements_in(lines))
    sys.exit(0 if succeeded else 1)


def _output(out: Path | None, form: str | None, csv_raw: bool, csv_bom: bool) -> Output:
    if form is None and out is not None and out.suffix.lower() == ".json":
        form = "json"
    file = row_file(out, "jsonl" if form == "json" else form, "table", csv_raw=csv_raw, csv_bom=csv_bom)
    if file.format in ("arrow", "parquet") and file.path is None and sys.stdout.isatty():
        raise click.UsageError(f"{file.format} is not text: specify --out FILE")
    return Output(file, form or file.format)


def _directories_in(source: str) -> list[str]:
    """Return the directories that SOURCE names, or none if it names masters."""
    if os.path.exists(source):
        return [source]
    parts = [os.path.expanduser(part) for part in source.split(",") if part]
    return parts if any("/" in part or os.path.isdir(part) for part in parts) else []


@contextlib.contextmanager
def _connected(source: str, at: int | None, strings_as_binary: bool, writing: Mapping[str, bool],
               allow_missing: bool, history_seconds: int | None,
               connection: Connection) -> Iterator[tuple[SqlConnection, Callable[[], Sequence[str]]]]:
    """Yield a connection, and a function that lists Kudu's tables."""
    import_duckdb()
    if paths := _directories_in(source):
        with Directories(*paths, allow_missing=allow_missing, history_seconds=history_seconds) as directories, \
                directories.duckdb(at=at, strings_as_binary=strings_as_binary) as connected:
            yield connected, directories.names
        return
    if allow_missing or history_seconds is not None:
        raise click.UsageError(f"--allow_missing and --tablet_history_max_age_sec require directories, but {source} is "
                               "not one")
    if given_provider() is not None:
        raise click.UsageError(f"the options of encryption at rest require directories, but {source} is not one")
    with connection.client(Masters().convert(source, None, None)) as client, \
            client.duckdb(at=at, strings_as_binary=strings_as_binary, **writing) as connected:
        yield connected, client.list_tables


class _Warnings(logging.Handler):
    """Prints each warning once."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._shown: set[str] = set()

    def emit(self, record: logging.LogRecord) -> None:
        if (text := record.getMessage()) not in self._shown:
            self._shown.add(text)
            click.echo(f"warning: {escaped(text)}", err=True)


@contextlib.contextmanager
def _warnings_shown() -> Iterator[None]:
    logger = logging.getLogger("kudu_storage.embedded.directories")
    logger.addHandler(handler := _Warnings())
    try:
        yield
    finally:
        logger.removeHandler(handler)
