"""Finds what a statement writes to or describes, at any depth. It reads only the words up to each name. Pure."""
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.sql_text.reader import Reader

ROW_VERBS: Final = ("insert", "upsert", "update", "delete")
_VERBS: Final = frozenset({*ROW_VERBS, "merge", "truncate", "copy", "drop", "alter", "comment", "create"})
_OBJECTS: Final = ("table", "view", "schema", "macro", "function", "sequence", "type")
_DESCRIBING: Final = frozenset({"desc", "describe", "show"})
_LISTS: Final = ("tables", "databases", "schemas", "variables", "all")


class Write(NamedTuple):
    """A statement, or a part of one, that creates, changes or drops something.

    Attributes:
        verb: Its first word, in lower case.
        target: The parts of the dotted name.
        what: The kind of the target, such as "table" or "macro".
        position: The index of the verb's token.
    """

    verb: str
    target: list[str]
    what: str = "table"
    is_temporary: bool = False
    position: int = 0

    @property
    def names_table(self) -> bool:
        """Whether the target is a table or a view."""
        return self.what in ("table", "view")


class DatabaseCopy(NamedTuple):
    """A statement that reads or fills a whole database. A name without parts is the default database."""

    verb: str
    source: list[str] | None
    target: list[str] | None


class Description(NamedTuple):
    """A DESCRIBE or SHOW of a dotted name, and the range of its tokens."""

    name: list[str]
    first: int
    end: int


def writes_in(statement: Reader) -> Iterator[Write]:
    """Yield the writes. One may begin a statement, follow EXPLAIN, PREPARE or WITH, or be inside a WITH clause."""
    start, tokens = without_wrapper(statement.copy()).position, statement.tokens
    for index, token in enumerate(tokens):
        if token.word in _VERBS and (index == start or tokens[index - 1].word in ("(", ")")):
            with suppress(InvalidArgument):     # the word is a name, or DuckDB reports a syntax error
                if (write := _write(statement.at(index), is_first=index == start)) is not None:
                    yield write._replace(position=index)


def without_wrapper(rest: Reader) -> Reader:
    """Remove PREPARE or EXPLAIN from the front of a statement, and all of it if it is only explained."""
    if rest.take("prepare"):
        rest.take_until("as")
        rest.take("as")
    elif rest.take("explain") and not rest.take_any("analyze", "analyse") and rest.word not in ("(", *ROW_VERBS):
        rest.take_until()       # the statement is not run
    return rest


def _write(rest: Reader, *, is_first: bool) -> Write | None:
    what: str | None = "table"
    is_temporary = False
    match verb := rest.next().word:
        case "insert" | "upsert" | "merge":
            rest.take_any("or ignore", "or replace", "ignore")
            rest.expect("into")
            rest.take("table")
        case "delete" if not rest.take("from") and not is_first:
            return None
        case "truncate":
            rest.take("table")
        case "copy":
            target = rest.dotted_name()
            if rest.word == "(":
                rest.take_parentheses()
            return Write(verb, target) if rest.word == "from" else None
        case "drop" | "alter":
            what = rest.take_any("table", "view")
            rest.take("if exists")
        case "comment":
            rest.expect("on")
            if rest.take("column"):
                return Write(verb, (target := rest.dotted_name())[:-1] or target)
            what = rest.take_any("table", "view")
        case "create":
            rest.take("or replace")
            is_temporary = rest.take_any("temp", "temporary") is not None
            rest.take("recursive")
            what = rest.take_any(*_OBJECTS)
            rest.take("if not exists")
    return None if what is None else Write(verb, rest.dotted_name(), what, is_temporary)


def database_copy(statement: Reader) -> DatabaseCopy | None:
    """Return what an EXPORT DATABASE, IMPORT DATABASE or COPY FROM DATABASE reads and fills."""
    rest = without_wrapper(statement.copy())
    with suppress(InvalidArgument):
        if rest.take("export database"):
            return DatabaseCopy("EXPORT DATABASE", rest.dotted_name() if rest.sees_later("to") else [], None)
        if rest.take("copy from database"):
            source, _ = rest.dotted_name(), rest.expect("to")
            return DatabaseCopy("COPY FROM DATABASE", source, rest.dotted_name())
        if rest.take_any("import database", "pragma import_database"):
            return DatabaseCopy("IMPORT DATABASE", None, [])
    return None


def descriptions_in(statement: Reader) -> Iterator[Description]:
    """Yield each DESCRIBE of a name, whether it is the statement or a subquery."""
    tokens = statement.tokens
    for index, token in enumerate(tokens):
        if token.word in _DESCRIBING and (index == 0 or tokens[index - 1].word == "("):
            rest = statement.at(index + 1)
            if not rest.sees(*_LISTS):
                rest.take("table")
                with suppress(InvalidArgument):
                    name = rest.dotted_name()
                    if rest.word in (")", ""):
                        yield Description(name, index, rest.position)
