"""Splits SQL text into statements, and finds out what each of them does. Pure."""
import enum
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.sql_text.reader import Reader
from kudu_storage.table.sql.sql_text.targets import (
    ROW_VERBS,
    DatabaseCopy,
    Description,
    Write,
    database_copy,
    descriptions_in,
    writes_in,
)
from kudu_storage.table.sql.sql_text.tokens import Token, by_statement, fold, tokens_of

# The statements of so many short texts are kept. Finding them takes a tenth of the time of a small query.
_TEXTS_KEPT: Final = 128
_KEPT_LENGTH_MAX: Final = 4096


class Kind(enum.Enum):
    """What a statement is, by its leading words."""

    QUERY = enum.auto()
    ROW_WRITE = enum.auto()         # INSERT, UPSERT, UPDATE or DELETE, perhaps after WITH
    DEFINITION = enum.auto()        # CREATE, ALTER, DROP or COMMENT
    SHOW_DEFINITION = enum.auto()   # Impala's statements that show a table's definition, which DuckDB lacks
    INSPECTION = enum.auto()        # DuckDB's DESCRIBE and SHOW
    COPY = enum.auto()
    SETTING = enum.auto()           # SET or RESET
    CALL = enum.auto()              # CALL or PRAGMA, which may be a query or change settings
    USE = enum.auto()
    BEGIN = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()
    OTHER = enum.auto()


_KINDS: Final = {
    "select": Kind.QUERY, "from": Kind.QUERY, **dict.fromkeys(ROW_VERBS, Kind.ROW_WRITE),
    **dict.fromkeys(("create", "alter", "drop", "comment"), Kind.DEFINITION),
    **dict.fromkeys(("desc", "describe", "show"), Kind.INSPECTION), "copy": Kind.COPY, "set": Kind.SETTING,
    "reset": Kind.SETTING, "call": Kind.CALL, "pragma": Kind.CALL, "use": Kind.USE, "begin": Kind.BEGIN,
    "start": Kind.BEGIN, "commit": Kind.COMMIT, "end": Kind.COMMIT, "rollback": Kind.ROLLBACK, "abort": Kind.ROLLBACK}
TRANSACTION_KINDS: Final = frozenset({Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK})
# Impala's statements that show a table's definition, up to its name.
SHOWING_VERBS: Final = ("SHOW CREATE TABLE", "SHOW PARTITIONS", "SHOW RANGE PARTITIONS", "SHOW HASH SCHEMA",
                        "DESCRIBE FORMATTED", "DESCRIBE EXTENDED", "DESC FORMATTED", "DESC EXTENDED")
_BY_POSITION: Final = ("positional join", "row_number ( ) over ( )", "row_number over ( )")


@dataclass(frozen=True, slots=True, eq=False)
class SqlStatement:
    """One statement. The sets include quoted tokens, since a string can name a table too.

    Attributes:
        text: The statement from its first token to before its semicolon.
        names: The texts of its tokens.
        words: The same, folded.
        calls: The folded names that an opening parenthesis follows.
        placeholders: The names or numbers of its placeholders.
        subject: The dotted name after USE, or the setting of a SET, RESET or PRAGMA. It is empty for others.
        is_by_position: Whether it pairs or numbers rows in the order in which they are scanned.
    """

    text: str
    kind: Kind
    tokens: Sequence[Token]
    names: frozenset[str]
    words: frozenset[str]
    calls: frozenset[str]
    placeholders: frozenset[str]
    subject: Sequence[str]
    writes: Sequence[Write]
    database_copy: DatabaseCopy | None
    descriptions: Sequence[Description]
    is_by_position: bool
    _reader: Reader

    def reader(self) -> Reader:
        """Return a new reader at the first token."""
        return self._reader.copy()

    def without_target(self) -> SqlStatement:
        """Return what is left for DuckDB of a statement that writes to Kudu: all but its own write."""
        verb = self.reader()
        if self.kind is Kind.ROW_WRITE:
            skip_with_clause(verb)
        own = [write for write in self.writes if write.position == verb.position]
        unread = {write.target[-1] for write in own if write.verb not in ("update", "delete")
                  and sum(fold(token.text) == fold(write.target[-1]) for token in self.tokens) == 1}
        return replace(self, writes=[write for write in self.writes if write not in own], names=self.names - unread)


@dataclass(frozen=True, slots=True, eq=False)
class Script:
    """The statements of one call. `source` is what DuckDB gets to run them: their text, or a `duckdb.Statement`."""

    source: Any
    statements: Sequence[SqlStatement]

    def __iter__(self) -> Iterator[SqlStatement]:
        return iter(self.statements)

    @classmethod
    def of(cls, statement: SqlStatement) -> Script:
        """Return a script of one statement."""
        return cls(statement.text, (statement,))

    @property
    def words(self) -> frozenset[str]:
        """The words of all statements."""
        return frozenset().union(*(statement.words for statement in self))


def script_of(query: Any) -> Script:
    """Tokenize and classify a text or a `duckdb.Statement`. A Script is returned as it is. It refuses no text."""
    if isinstance(query, Script):
        return query
    text = query if isinstance(query, str) else getattr(query, "query", "")
    return Script(query, (_kept_statements if len(text) <= _KEPT_LENGTH_MAX else _statements)(text))


def _statements(text: str) -> tuple[SqlStatement, ...]:
    return tuple(_statement(text, _numbered(tokens), end) for tokens, end in by_statement(tokens_of(text)))


_kept_statements = lru_cache(_TEXTS_KEPT)(_statements)


def _numbered(tokens: list[Token]) -> list[Token]:
    """Give each `?` the number that it has for DuckDB, so that parts of a statement can be reordered."""
    highest = 0
    for index, token in enumerate(tokens):
        if token.kind == "placeholder":
            tokens[index] = token = token._replace(text=token.text or str(highest + 1))
            highest = max(highest, int(token.text[:20])) if token.text.isdecimal() else highest
    return tokens


def _statement(text: str, tokens: list[Token], end: int | None) -> SqlStatement:
    reader = Reader(text, tokens)
    kind = _kind(reader.copy())
    names = frozenset(token.text for token in tokens if token.kind != "placeholder")
    return SqlStatement(
        text=text[tokens[0].start:end], kind=kind, tokens=tokens, names=names, words=frozenset(map(fold, names)),
        calls=frozenset(fold(token.text) for token, after in pairwise(tokens) if after.word == "("),
        placeholders=frozenset(token.text for token in tokens if token.kind == "placeholder"),
        subject=_subject(reader.copy()), writes=tuple(writes_in(reader)), database_copy=database_copy(reader),
        # In another statement, the description would be stored, and become outdated.
        descriptions=tuple(descriptions_in(reader)) if kind in (Kind.QUERY, Kind.INSPECTION, Kind.COPY) else (),
        is_by_position=any(token.word in ("positional", "row_number") and reader.at(index).sees(*_BY_POSITION)
                           for index, token in enumerate(tokens)),
        _reader=reader)


def _kind(rest: Reader) -> Kind:
    if (verb := rest.take_any(*SHOWING_VERBS)) is not None:      # to DuckDB, the second of two words may be a name
        return Kind.INSPECTION if verb.count(" ") == 1 and rest.word in ("", ".") else Kind.SHOW_DEFINITION
    while rest.take("("):
        pass
    if rest.word == "with":
        skip_with_clause(rest)
        return _KINDS.get(rest.word, Kind.OTHER if rest.word == "merge" else Kind.QUERY)
    return _KINDS.get(rest.word, Kind.OTHER)


def skip_with_clause(rest: Reader) -> Reader:
    """Remove and return all before the verb of a statement."""
    return rest.take_until(*ROW_VERBS, "select", "from", "merge")


def _subject(rest: Reader) -> list[str]:
    if rest.take_any("set", "reset"):
        rest.take_any("global", "session", "local")
        if rest.take("time zone"):
            return ["timezone"]
    elif not rest.take_any("use", "pragma"):
        return []
    with suppress(InvalidArgument):
        return rest.dotted_name()
    return []
