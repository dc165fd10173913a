"""The prompt's history: a file that only the user can read, with one JSON string for each entry.

An entry is a whole statement, however many lines it has. The prompt works without the file, and without readline.
"""
import contextlib
import json
import os
from pathlib import Path
from typing import Final

from kudu_storage.fs.files.output_file import open_output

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
