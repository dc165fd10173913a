"""Runs the statements and commands of a script or a prompt, and reports their errors."""
import re
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from typing import Any, Final

import click

from kudu_storage.cli.row_files import RowFile
from kudu_storage.cli.sql import dot_commands
from kudu_storage.cli.sql.completion import Names
from kudu_storage.cli.sql.results import Output
from kudu_storage.cli.sql.script_text import lines_of, located
from kudu_storage.cli.sql.statements import Statement, is_command
from kudu_storage.cli.sql.terminal_text import escaped
from kudu_storage.common.process.extras import import_duckdb, import_pyarrow
from kudu_storage.common.report_text import counted
from kudu_storage.errors import InvalidArgument, KuduStorageError, NotFound, ReadOnly, RowErrors
from kudu_storage.table.sql.interrupts import RecordingHandler, interruptible
from kudu_storage.table.sql.lost_effects import refuse_lost_object
from kudu_storage.table.sql.sql_text import Kind, quote, script_of
lazy from kudu_storage.table.sql.connection import SqlConnection

_SCAN_FAILED: Final = "Invalid Input Error: reading the Arrow source failed: "      # DuckDB puts it before our errors
_ROW_ERRORS_MAX: Final = 10
_QUERIES: Final = (Kind.QUERY, Kind.INSPECTION, Kind.SHOW_DEFINITION)
_NOT_TEXT: Final = re.compile(r"[\x00\ud800-\udfff]")


class Failed(Exception):
    """A statement failed, and its error was printed."""


class Session:
    """A connection, and where its results go. Errors begin with `script_name` and a line number, unless it is None."""

    def __init__(self, connection: SqlConnection, kudu_tables: Callable[[], Sequence[str]], output: Output,
                 script_name: str | None) -> None:
        self.names = Names(connection, kudu_tables)
        self.output = output
        self._connection, self._script_name = connection, script_name
        self._is_format_fixed = output.file.path is not None or output.format not in dot_commands.MODES
        self._is_full = False       # the output can take no further result
        self._has_changed_kudu = False      # with the last statement

    def run_script(self, statements: Iterable[Statement]) -> bool:
        """Run statements until one fails, and return whether none did. A file gets the last statement's result."""
        statements = takewhile(lambda statement: not dot_commands.is_exit(statement.text), statements)
        try:
            if self.output.file.path is None:
                self._run_all(statements)
            else:
                self._run_into_file(list(statements))
        except Failed:
            return False
        return True

    def run(self, statement: Statement, table_rows_max: int | None = None) -> int | None:
        """Return the number of rows, or None if the statement has no result. Raises Failed, KeyboardInterrupt."""
        text = statement.text
        if invalid := _NOT_TEXT.search(text):
            raise self._failed(Statement("", statement.line + len(lines_of(text[:invalid.end()])) - 1),
                               "the statement is not UTF-8 text; save the script in that encoding")
        try:
            return _cancelled_by_ctrl_c(self._connection, lambda: self._run_command(text) if is_command(text)
                                        else self._run_sql(text, table_rows_max))
        except BrokenPipeError:
            raise
        except KeyboardInterrupt as interrupt:
            cause: BaseException = interrupt
            while cause.__cause__ is not None and not _message_of(cause):
                cause = cause.__cause__
            if any(one.writes for one in script_of(text)) and (outcome := _message_of(cause)):
                _report(f"\n{outcome}")
            raise
        except (KuduStorageError, import_duckdb().Error, import_pyarrow().ArrowException, OSError) as error:
            raise self._failed(statement, _message_of(error)) from None

    # -- scripts -------------------------------------------------------------------------------------------------------
    def _run_all(self, statements: Iterable[Statement]) -> None:
        last = Statement("", 1)
        for statement in statements:
            if self.run(statement) is not None:
                self._is_full = self.output.holds_one_result
            last = last if is_command(statement.text) else statement
        try:
            for one in () if self._has_changed_kudu else script_of(last.text):
                refuse_lost_object(self._connection, one)
        except ReadOnly as error:
            raise self._failed(last, _message_of(error)) from None

    def _run_into_file(self, statements: Sequence[Statement]) -> None:
        to_file, self.output = self.output, Output(RowFile(None, "jsonl"), "table")
        for statement in statements[:-1]:
            self.run(statement)
        self.output = to_file
        if not statements or self.run(statements[-1]) is None:
            raise InvalidArgument("the last statement has no result to write", path=str(to_file.file.path))

    # -- statements ----------------------------------------------------------------------------------------------------
    def _run_sql(self, text: str, table_rows_max: int | None = None) -> int | None:
        self._has_changed_kudu = False
        script = script_of(text)
        relation = self._connection.sql(script)
        if relation is None:
            return None
        last = script.statements[-1]
        reader = last.reader()
        if last.kind not in _QUERIES and not reader.sees("execute", "values", "table", "pivot", "unpivot"):
            if relation.columns in (["Success"], ["Count"]):        # DuckDB's status of SET, CREATE and the like
                return None
            if relation.columns in (["row_count"], ["summary"]) and not reader.sees_later("returning"):
                return self._report_change(relation)
        return self._show(relation, is_text=reader.sees("explain", "show create"), table_rows_max=table_rows_max)

    def _report_change(self, relation: Any) -> int | None:
        """Report what a statement did to Kudu. It stays out of the results of queries, which programs read."""
        self._has_changed_kudu = True
        verb = "Would modify" if self._connection._writing.dry_run else "Modified"
        for outcome, in relation.fetchall():
            _report(outcome if isinstance(outcome, str) else f"{verb} {counted(outcome, 'row', grouped=False)}.")
        return None if self.output.file.path is None else self._show(relation)

    def _show(self, relation: Any, *, is_text: bool = False, table_rows_max: int | None = None) -> int:
        if self._is_full:
            raise InvalidArgument(f"the format {self.output.format} holds only one result",
                                  advice="one query, or --format jsonl")
        return self.output.write(relation, is_text=is_text, table_rows_max=table_rows_max)

    def _failed(self, statement: Statement, message: str) -> Failed:
        """Print an error, and return the exception that ends the script or the prompt's entry."""
        if self._script_name is not None:
            line, message = located(message, statement)
            message = f"{self._script_name}:{line}: {message}"
        _report(message)
        return Failed()

    # -- commands ------------------------------------------------------------------------------------------------------
    def _run_command(self, line: str) -> int | None:
        match dot_commands.parse(line):
            case (".tables", pattern) | (".describe", "" as pattern):
                return self._show(self._column("name", dot_commands.matching(pattern, self.names.tables())))
            case ".describe", name:
                return self._show(self._connection.sql(f"DESCRIBE {self._one_table(name)}"))
            case ".schema", pattern:
                return self._show_schemas(pattern)
            case ".mode", "":
                click.echo(self.output.format)
            case ".mode", form:
                self._set_format("vertical" if form.lower() == "line" else form.lower())
            case ".vertical", switch:
                is_on = {"on": True, "off": False, "": self.output.format != "vertical"}.get(switch.lower())
                if is_on is None:
                    raise InvalidArgument(f"{switch!r} is neither on nor off")
                self._set_format("vertical" if is_on else "table")
            case ".help", _:
                click.echo(dot_commands.HELP)
        return None

    def _one_table(self, name: str) -> str:
        if len(tables := dot_commands.matching(name, self.names.tables())) != 1:
            raise NotFound(f"{name} is not the name of a table", advice=".tables")
        return quote(tables[0])

    def _show_schemas(self, pattern: str) -> int:
        tables = dot_commands.matching(pattern, sorted(self.names.kudu_tables()))
        if pattern and not tables:
            raise NotFound(f"no table of Kudu matches {pattern}", advice=".tables, or DESCRIBE for a view")
        texts = [self._connection.sql(f"SHOW CREATE TABLE {quote(table)}").fetchall()[0][-1] + ";" for table in tables]
        return self._show(self._column("statement", texts), is_text=True)

    def _column(self, name: str, values: list[str]) -> Any:
        return self._connection.sql(f"SELECT unnest(?::VARCHAR[]) AS {name}", params=[values])

    def _set_format(self, form: str) -> None:
        if form not in dot_commands.MODES:
            raise InvalidArgument(f"{form!r} is not a format", advice=", ".join(dot_commands.MODES))
        if self._is_format_fixed:
            raise InvalidArgument("the format cannot be changed with --out, or in Arrow or Parquet output")
        self.output = self.output.in_format(form)


def _report(message: str) -> None:
    sys.stdout.flush()
    click.echo(escaped(message), err=True)      # it may quote a value


def _message_of(error: BaseException) -> str:
    """Return an error's text with its notes, which say how many rows a write has left behind."""
    text = str(error).removeprefix(_SCAN_FAILED)
    if isinstance(error, KuduStorageError):
        text = f"{type(error).__name__}: {text}"
    if isinstance(error, RowErrors) and len(shown := error.errors[:_ROW_ERRORS_MAX]) > 1:
        text += "".join(f"\n  {one}" for one in shown)
        text += f"\n  and {error.count - len(shown)} more" * (error.count > len(shown))
    return "\n".join([text, *getattr(error, "__notes__", ())]).strip()


def _cancelled_by_ctrl_c(connection: SqlConnection, run: Callable[[], int | None]) -> int | None:
    """Raise KeyboardInterrupt after Ctrl-C. DuckDB turns it into various errors, depending on where it arrives."""
    if threading.current_thread() is not threading.main_thread() \
            or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return run()
    handler = RecordingHandler()
    signal.signal(signal.SIGINT, handler)
    try:
        return interruptible(run, connection)
    except BaseException as error:
        if handler.was_called:
            connection.interrupt()      # DuckDB's other threads may still be working
            raise KeyboardInterrupt from error
        raise
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
