"""Completes the word before the cursor when Tab is pressed at the prompt."""
import contextlib
import re
import select
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final
lazy import readline

from kudu_storage.cli.sql.dot_commands import COMMANDS, MODES
from kudu_storage.cli.sql.statements import is_command, split
from kudu_storage.table.sql.sql_text import Token, fold, quote, tokens_of
lazy from kudu_storage.table.sql.connection import SqlConnection

# -- names -------------------------------------------------------------------------------------------------------------
_PLAIN: Final = re.compile(r"[^\W\d]\w*")
_IMPALA_KEYWORDS: Final = ("upsert", "kudu", "hash", "partitions", "tblproperties", "block_size")


class Names:
    """Looks names up when they are needed, because other clients create and alter tables."""

    def __init__(self, connection: SqlConnection, kudu_tables: Callable[[], Sequence[str]]) -> None:
        self._connection = connection
        self.kudu_tables = kudu_tables

    def tables(self) -> list[str]:
        """Return Kudu's tables and the session's own tables and views. Unlike SHOW TABLES, this opens none."""
        visible = "NOT internal AND in_search_path(database_name, schema_name)"
        own = self._connection.sql(f"SELECT table_name FROM duckdb_tables() WHERE {visible}").fetchall()
        own += self._connection.table_function("duckdb_views").filter(visible).project("view_name").fetchall()
        return sorted({*self.kudu_tables(), *(name for name, in own)})

    def columns(self, table: str) -> list[str]:
        return list(self._connection.table(table).columns)

    def functions(self) -> list[str]:
        rows = self._connection.sql("SELECT DISTINCT function_name FROM duckdb_functions()").fetchall()
        return [name for name, in rows if _PLAIN.fullmatch(name)]

    @cached_property
    def keywords(self) -> dict[str, bool]:
        """For each keyword in lower case, whether it needs quotes as a name."""
        rows = self._connection.sql("SELECT keyword_name, keyword_category IN ('reserved', 'type_function') "
                                    "FROM duckdb_keywords() ORDER BY 2").fetchall()
        return dict.fromkeys(_IMPALA_KEYWORDS, False) | dict(rows)

    def spelled(self, name: str) -> str:
        """Return a name with quotes if it needs them."""
        return name if _PLAIN.fullmatch(name) and not self.keywords.get(fold(name)) else quote(name)


# -- completion --------------------------------------------------------------------------------------------------------
_BEFORE_TABLE: Final = frozenset({"from", "join", "into", "update", "table", "describe", "summarize", "exists"})
_DELIMITERS: Final = " \t\n(),;=<>+*/|"
_CURSOR: Final = "_"        # continues the word or the open quote before it, or else is a word by itself


def completions(names: Names, before: str, after: str = "") -> tuple[int, list[str]]:
    """Return where the word at the end of `before` starts, and the texts that may replace it."""
    if is_command(before):
        command, blank, argument = before.lstrip().partition(" ")
        if not blank or command == ".mode":
            word = argument.lstrip() if blank else command
            return len(before) - len(word), _beginning_with(word, MODES if blank else COMMANDS)
    statement = split(before + _CURSOR)[1]
    if not statement:
        return len(before), []
    *earlier, last = tokens_of(statement)
    written, word = statement[last.start:-1], last.text[:-1]
    start, mark = len(before) - len(written), written[:1] if last.is_quoted else ""
    if mark not in ("", '"', "`") or (not mark and written != word):        # in a string or a comment
        return start, []
    previous = fold(earlier[-1].text) if earlier and not earlier[-1].is_quoted else ""
    found = [] if not earlier else names.tables()
    wants_table = previous in _BEFORE_TABLE or is_command(before)
    if earlier and not wants_table:
        closing = mark if after.count(mark) % 2 == 0 else ""
        tokens = [*earlier, *tokens_of(written + _CURSOR + closing + after)[1:]]
        qualifier = earlier[-2].text if previous == "." and len(earlier) > 1 else None
        columns = [column for table in _tables_in(tokens, found, qualifier) for column in names.columns(table)]
        found = columns if qualifier else _beginning_with(word, columns) or found
    # Readline would send a name's control characters to the terminal.
    texts = [mark + name.replace(mark, 2 * mark) + mark * (not after.startswith(mark)) if mark else names.spelled(name)
             for name in _beginning_with(word, found) if name.isprintable()]
    if word and not (texts or mark or previous == "." or is_command(before)):
        texts = _words(names, word, wants_table)
    return start, texts


def _words(names: Names, word: str, wants_table: bool) -> list[str]:
    """Return keywords and functions in the case that the user types."""
    keywords = [] if wants_table else _beginning_with(word, names.keywords)
    found = sorted({*keywords, *_beginning_with(word, names.functions())})
    return [word + (one.upper() if word.isupper() else one)[len(word):] for one in found]


def _beginning_with(word: str, names: Iterable[str]) -> list[str]:
    return sorted({name for name in names if fold(name).startswith(fold(word))})


def _tables_in(tokens: Sequence[Token], tables: Sequence[str], qualifier: str | None) -> list[str]:
    """Return the tables that a statement names, or only that whose name or alias is the qualifier."""
    by_name = {fold(table): table for table in tables} | {table: table for table in tables}
    words = [token.text for token in tokens if token.is_quoted or fold(token.text) != "as"]
    named = [(table, following) for word, following in zip(words, [*words[1:], ""], strict=False)
             if (table := by_name.get(word) or by_name.get(fold(word)))]
    return sorted({table for table, alias in named
                   if qualifier is None or fold(qualifier) in (fold(table), fold(alias))})


class Completer:
    """Readline's completer. Readline discards its exceptions, so a failed lookup only offers nothing.

    Attributes:
        earlier_lines: The lines of the current statement that the user has already entered.
    """

    def __init__(self, names: Names) -> None:
        self.earlier_lines = ""
        self._names = names
        self._matches: list[str] = []

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(ImportError):
                import readline

                stack.callback(readline.set_completer, readline.get_completer())
                readline.set_completer(self._match)
                readline.set_completer_delims(_DELIMITERS)
                is_libedit = "libedit" in (readline.__doc__ or "")
                readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")
            yield

    def _match(self, text: str, index: int) -> str | None:
        if index == 0:
            self._matches = self._replacements(text)
        return self._matches[index] if index < len(self._matches) else None

    def _replacements(self, text: str) -> list[str]:
        """Return what may replace `text`, which is readline's word and may start before or after ours."""
        line, cursor = readline.get_line_buffer(), readline.get_endidx()
        is_pasted = bool(select.select([sys.stdin], [], [], 0)[0])      # more input is already waiting
        if is_pasted or not line[:cursor].strip():
            return [text + "\t"]
        before = self.earlier_lines + line[:cursor]
        start, found = completions(self._names, before, line[cursor:])
        matches = [(before[:start] + one)[len(before) - len(text):] for one in found]
        # Readline replaces the word by the common prefix, which quotes or another case can make shorter than it.
        return [*matches, ""] if len({match[:len(text)] for match in matches}) > 1 else matches
