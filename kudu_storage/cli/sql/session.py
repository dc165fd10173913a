"""Runs statements from a script or a prompt, and reports their errors."""
from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import click

from kudu_storage.cli.row_files import RowFile
from kudu_storage.cli.sql.prompt_history import History
from kudu_storage.cli.sql.results import Output
from kudu_storage.cli.sql.statements import split
from kudu_storage.cli.sql.terminal_text import escaped
from kudu_storage.errors import InvalidArgument, KuduStorageError, ReadOnly
from kudu_storage.process.extras import import_duckdb, import_pyarrow
from kudu_storage.query.interrupts import RecordingHandler, interruptible
from kudu_storage.query.lost_effects import refuse_lost_object

if TYPE_CHECKING:
    from kudu_storage.query.connection import SqlConnection

_PROMPT, _CONTINUED = "sql> ", "...> "
_EXITS: Final = frozenset({"exit", "quit", r"\q", ".exit", ".quit"})
_HELP: Final = ("End a statement with a semicolon. SHOW TABLES lists the tables, and DESCRIBE name shows one's "
                "columns.\nCtrl-C cancels a statement, and Ctrl-D exits.")
_PROMPT_ROWS_MAX: Final = 1000
_SCAN_FAILED: Final = "Invalid Input Error: reading the Arrow source failed: "      # DuckDB puts it before our errors


class _Failed(Exception):
    """A statement failed, and its error was printed."""


def run_script(connection: SqlConnection, statements: Iterable[str], output: Output) -> bool:
    """Run statements until one fails, and return whether none did. A file gets the last statement's result."""
    try:
        if output.file.path is None:
            is_full, statement = False, ""
            for statement in statements:
                if _run(connection, statement, output, is_full=is_full) is not None:
                    is_full = output.holds_one_result
            refuse_lost_object(connection, statement)
            return True
        *earlier, last = list(statements) or [""]
        for statement in earlier:
            _run(connection, statement, Output(RowFile(None, "jsonl"), "table"))
        if not last or _run(connection, last, output) is None:
            raise InvalidArgument("the last statement has no result to write", path=str(output.file.path))
    except _Failed:
        return False
    except ReadOnly as error:
        _print_error(f"{type(error).__name__}: {error}")
        return False
    return True


def run_prompt(connection: SqlConnection, output: Output) -> None:
    """Read and run statements until the user exits."""
    click.echo(_HELP)
    history = History()
    while True:
        try:
            entry = _read_entry()
            if entry is None:
                return
            history.add(entry.strip())
            for statement in split(entry)[0]:
                _run_timed(connection, statement, output)
        except KeyboardInterrupt:
            click.echo("\ncancelled")
        except _Failed:
            continue


def _read_entry() -> str | None:
    """Read lines until they hold only complete statements. Returns None to exit."""
    text = ""
    while True:
        try:
            line = input(_CONTINUED if text else _PROMPT)
        except EOFError:
            click.echo()
            return None
        word = "" if text else line.strip().rstrip(";").lower()
        if word in _EXITS:
            return None
        if word in ("help", ".help", r"\?"):
            click.echo(_HELP)
            continue
        text += line + "\n"
        if not split(text)[1]:
            return text


def _run_timed(connection: SqlConnection, statement: str, output: Output) -> None:
    started = time.monotonic()
    rows_max = _PROMPT_ROWS_MAX if output.format == "table" else None
    count = _run(connection, statement, output, rows_max)
    if count is not None:
        rows = f"the first {rows_max} rows" if rows_max and count > rows_max else f"{count} row{'s' * (count != 1)}"
        click.echo(f"({rows}, {time.monotonic() - started:.3f} s)", err=True)


def _run(connection: SqlConnection, statement: str, output: Output, table_rows_max: int | None = None, *,
         is_full: bool = False) -> int | None:
    """Return the number of rows, or None if the statement has no result. Raises _Failed, KeyboardInterrupt.

    `is_full` says that the output can take no further result.
    """
    try:
        statement.encode()
        return _cancelled_by_ctrl_c(connection, lambda: _write(connection, statement, output, table_rows_max, is_full))
    except BrokenPipeError:
        raise
    except UnicodeEncodeError:
        message = "the statement is not UTF-8; save the script in that encoding"
    except KuduStorageError as error:
        message = f"{type(error).__name__}: {error}"
    except (import_duckdb().Error, import_pyarrow().ArrowException, OSError) as error:
        message = str(error).removeprefix(_SCAN_FAILED)
    _print_error(message)
    raise _Failed


def _print_error(message: str) -> None:
    sys.stdout.flush()
    click.echo(escaped(message), err=True)      # it may quote a value


def _write(connection: SqlConnection, statement: str, output: Output, table_rows_max: int | None,
           is_full: bool) -> int | None:
    relation = connection.sql(statement)
    kind = connection.extract_statements(statement)[-1].type.name
    # For SET, CREATE and the like, DuckDB returns a status.
    if relation is None or (kind not in ("SELECT", "EXECUTE") and relation.columns in (["Success"], ["Count"])):
        return None
    if is_full:
        raise InvalidArgument(f"the format {output.format} holds only one result",
                              advice="one query, or --format jsonl")
    return output.write(relation, is_plan=kind == "EXPLAIN", table_rows_max=table_rows_max)


def _cancelled_by_ctrl_c(connection: SqlConnection, run: Callable[[], int | None]) -> int | None:
    """Raise KeyboardInterrupt after Ctrl-C. DuckDB turns it into various errors, depending on where it arrives."""
    if threading.current_thread() is not threading.main_thread() \
            or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return run()
    handler = RecordingHandler()
    signal.signal(signal.SIGINT, handler)
    try:
        return interruptible(run, connection)
    except BaseException:
        if handler.was_called:
            connection.interrupt()      # DuckDB's other threads may still be working
            raise KeyboardInterrupt from None
        raise
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
