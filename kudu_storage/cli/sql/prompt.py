"""The prompt: reads statements from a terminal, with history and completion, and runs them."""
import contextlib
import json
import os
import time
from pathlib import Path
from typing import Final

import click

from kudu_storage.cli.sql.completion import Completer
from kudu_storage.cli.sql.dot_commands import is_exit
from kudu_storage.cli.sql.script_text import lines_of
from kudu_storage.cli.sql.session import Failed, Session
from kudu_storage.cli.sql.statements import Statement, is_command, split, statements_in
from kudu_storage.common.report_text import counted
from kudu_storage.fs.files.output_file import open_output

# -- history -----------------------------------------------------------------------------------------------------------
# The prompt's history: a file that only the user can read, with one JSON string for each entry. An entry is a whole
# statement, however many lines it has. The prompt works without the file, and without readline.
_ENTRIES_KEPT: Final = 1000


class History:
    """Turns on line editing, and gives it the entries of earlier prompts."""

    def __init__(self) -> None:
        state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
        self._path = Path(state, "kudu-storage", "sql_history")
        self._last = ""
        with contextlib.suppress(ImportError):
            import readline

            readline.set_auto_history(False)
        with contextlib.suppress(OSError):
            self._load()

    def add(self, entry: str) -> None:
        """Record an entry at once, so that concurrent and killed prompts lose none."""
        if self._remember(entry):
            with contextlib.suppress(OSError):
                self._path.parent.mkdir(parents=True, exist_ok=True)
                with open(self._path, "a", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                    file.write(json.dumps(entry) + "\n")

    def _load(self) -> None:
        lines = self._path.read_bytes().splitlines(keepends=True)
        for line in lines[-_ENTRIES_KEPT:]:
            with contextlib.suppress(ValueError):
                self._remember(str(json.loads(line)))
        if len(lines) > 2 * _ENTRIES_KEPT:
            with open_output(self._path) as file:
                file.writelines(lines[-_ENTRIES_KEPT:])

    def _remember(self, entry: str) -> bool:
        if not entry or entry == self._last:
            return False
        self._last = entry
        with contextlib.suppress(ImportError, ValueError):
            import readline

            readline.add_history(entry)
        return True


# -- the prompt --------------------------------------------------------------------------------------------------------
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
