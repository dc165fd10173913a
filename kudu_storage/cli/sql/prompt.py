"""The prompt: reads statements from a terminal, with history and completion, and runs them."""
import time
from typing import Final

import click

from kudu_storage.cli.sql.completion import Completer
from kudu_storage.cli.sql.dot_commands import is_exit
from kudu_storage.cli.sql.prompt_history import History
from kudu_storage.cli.sql.script_text import lines_of
from kudu_storage.cli.sql.session import Failed, Session
from kudu_storage.cli.sql.statements import Statement, is_command, split, statements_in
from kudu_storage.common.report_text import counted

_PROMPT, _CONTINUED = "sql> ", "...> "
_GREETING: Final = "End a statement with a semicolon. .tables lists the tables, .help the commands, and Ctrl-D exits."
_WRITABLE: Final = ("Statements can change Kudu's tables. Writes are not atomic: a statement that fails or is "
                    "cancelled\nkeeps the rows that it has written, and ROLLBACK does not undo them.")
_ROWS_MAX: Final = 1000


def run_prompt(session: Session, *, writable: bool) -> None:
    """Read and run statements until the user exits."""
    click.echo(f"{_GREETING}\n{_WRITABLE}" if writable else _GREETING)
    history, completer = History(), Completer(session.names)
    with completer.installed():
        while True:
            try:
                entry = _read_entry(completer)
                if entry is None:
                    return
                history.add(entry.strip())
                for statement in statements_in(lines_of(entry)):
                    _run_timed(session, statement)
            except KeyboardInterrupt:
                click.echo("\ncancelled")
            except Failed:
                continue


def _read_entry(completer: Completer) -> str | None:
    """Read a command, or lines until they hold only complete statements. Returns None to exit."""
    text = ""
    while True:
        completer.earlier_lines = text
        try:
            line = input(_CONTINUED if text else _PROMPT)
        except EOFError:
            click.echo()
            return None
        if not text:
            word = line.strip().rstrip(";").lower()
            if word in ("exit", "quit") or is_exit(line):
                return None
            if word == "help" or is_command(line):
                return ".help" if word == "help" else line
        text += line + "\n"
        if not split(text)[1]:
            return text


def _run_timed(session: Session, statement: Statement) -> None:
    started = time.monotonic()
    rows_max = _ROWS_MAX if session.output.is_for_people else None
    count = session.run(statement, rows_max)
    if count is not None and not is_command(statement.text):
        is_cut = rows_max and count > rows_max
        rows = f"the first {rows_max} rows" if is_cut else counted(count, "row", grouped=False)
        click.echo(f"({rows}, {time.monotonic() - started:.3f} s)", err=True)
