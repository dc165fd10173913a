"""Parses the outline of INSERT, UPSERT, UPDATE and DELETE, in Impala's forms and in DuckDB's. Pure.

Expressions, queries and joins stay text, which DuckDB parses.
"""
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.table.sql.sql_text import Reader, SqlStatement, fold, quote
from kudu_storage.table.sql.sql_text.script import skip_with_clause
from kudu_storage.table.sql.sql_text.tokens import Token

# Returns the Kudu table that a dotted name means, if any.
type TableFinder = Callable[[Sequence[str]], str | None]
# An expression, or None for DEFAULT.
type Value = Reader | None

_QUERY_STARTS: Final = frozenset({"select", "from", "with", "values", "table", "pivot", "unpivot", "("})
_QUERY_CLAUSES: Final = ("group", "having", "qualify", "order", "limit", "offset", "union", "except", "intersect")
_NO_ALIASES: Final = frozenset({
    "set", "from", "where", "using", "on", "join", "inner", "left", "right", "full", "cross", "natural", "semi", "anti",
    "asof", "positional", "returning", "tablesample", *_QUERY_CLAUSES})
_STATEMENT_STARTS: Final = ("insert into", "insert or", "upsert into", "delete from", "create table", "alter table",
                            "drop table")
_HINTS: Final = ("shuffle", "noshuffle", "clustered", "noclustered")


@dataclass(frozen=True, slots=True)
class Insert:
    """An INSERT or an UPSERT.

    Attributes:
        operation: The row operation, as `apply_arrow()` names it.
        rows: A query, or the rows of VALUES.
        columns: The column list, if there is one.
        is_by_name: The query's columns name the table's.
        ctes: The WITH clause before the statement.
        prefixes: The rows of VALUES are written once for each of these, which comes before their placeholders' names.
    """

    table: str
    operation: str
    rows: str | list[list[Value]]
    columns: Sequence[str] = ()
    is_by_name: bool = False
    ctes: str = ""
    prefixes: Sequence[str] = ("",)


@dataclass(frozen=True, slots=True)
class Change:
    """An UPDATE, or a DELETE if it has no assignments. `tables` is a FROM clause in which `alias` names the table.

    `reading` has the tokens of all parts that can read a column.
    """

    table: str
    alias: str
    assignments: Sequence[tuple[str, Value]]
    tables: str
    is_join: bool
    condition: str
    ctes: str
    reading: Sequence[Token]

    @property
    def operation(self) -> str:
        return "update" if self.assignments else "delete"


def parse_dml(statement: SqlStatement, find_table: TableFinder) -> Insert | Change | None:
    """Parse a statement of the kind ROW_WRITE. Returns None unless it writes to a Kudu table.

    Raises InvalidArgument, Unsupported.
    """
    rest = statement.reader()
    rest.require_pairs()
    if (ctes := skip_with_clause(rest)).word not in ("", "with"):
        return None
    verb = rest.next().word
    _refuse_second_statement(rest.copy())
    return (_insert if verb in ("insert", "upsert") else _change)(verb, rest, ctes, find_table)


def _refuse_second_statement(rest: Reader) -> None:
    """Without its semicolon, the first word of a statement could pass for an alias."""
    while rest:
        if rest.sees(*_STATEMENT_STARTS) or (rest.word == "update" and rest.at(rest.position + 2).word == "set"):
            raise rest.error("a semicolon")
        rest.next()
        rest.take_until("insert", "upsert", "update", "delete", "create", "alter", "drop")


def _insert(verb: str, rest: Reader, ctes: Reader, find_table: TableFinder) -> Insert | None:
    operation = verb
    if verb == "insert" and rest.take_any("or ignore", "ignore"):
        operation = "insert_ignore"
    elif verb == "insert" and rest.take("or replace"):
        operation = "upsert"
    _skip_hints(rest)
    if rest.take("overwrite"):
        raise Unsupported("Kudu's tables do not support INSERT OVERWRITE", advice="DELETE and then INSERT, or UPSERT")
    rest.expect("into")
    is_impalas = rest.take("table") or verb == "upsert"
    if (table := find_table(name := rest.dotted_name())) is None:
        if is_impalas:
            raise _no_table(verb, name)
        return None
    _refuse_returning(rest)
    is_by_name = not rest.take("by position") and rest.take("by name")
    columns = []
    if not is_by_name and rest.word == "(" and rest.copy().take_parentheses().word not in _QUERY_STARTS:
        columns = [_column(part) for part in rest.take_parentheses().split(",")]
    if rest.word == "partition":
        raise Unsupported("Kudu's tables take no PARTITION clause: the values of a row decide its partition")
    _skip_hints(rest)
    if rest.sees_later("on conflict do", "on conflict ("):
        raise Unsupported("Kudu's tables do not support ON CONFLICT", advice="UPSERT, or INSERT OR IGNORE")
    if rest.word not in _QUERY_STARTS or (is_by_name and rest.word == "values"):
        raise rest.error("a query" if is_by_name else "VALUES or a query")
    while not is_by_name and rest.words() == ["("]:
        rest = rest.take_parentheses()
    is_list = {"(", ","}.issuperset(rest.words()[1:]) and rest.take("values")
    return Insert(table, operation, _rows(rest) if is_list else rest.sql(), columns, is_by_name, ctes.sql())


def _rows(values: Reader) -> list[list[Value]]:
    rows = []
    for part in values.split(","):
        rows.append(part.take_parentheses().split(","))
        if part:
            raise part.error("','")
    if len(rows) == 1 and all(map(_is_row, rows[0])):       # Impala allows parentheses around all rows
        rows = [row.take_parentheses().split(",") for row in rows[0]]
    return [[_value(cell) for cell in row] for row in rows]


def _is_row(cell: Reader) -> bool:
    if cell.words() != ["("]:
        return False
    inside = cell.copy().take_parentheses()
    return inside.word not in _QUERY_STARTS and "," in inside.words()


def _change(verb: str, rest: Reader, ctes: Reader, find_table: TableFinder) -> Change | None:
    has_from = verb == "delete" and rest.take("from")
    name, alias = rest.dotted_name(), _alias(rest)
    clauses = rest.copy()
    settings = rest.take_until("from", "where") if verb == "update" else None
    reading = [*ctes.tokens, *rest.tokens]
    is_join = rest.take("using" if has_from else "from")
    joined = rest.take_until("where") if is_join else None
    references = [] if joined is None or has_from or alias else list(_references(joined))
    # In Impala's forms the target is one of the joined tables. In DuckDB's it is joined to them.
    listed = [table for table, known_as in references if fold(known_as) == fold(name[-1])
              and (len(name) == 1 or find_table(name) == find_table(table))]
    if listed and not listed[0]:
        raise InvalidArgument(f"{name[-1]!r} is not a table, so its rows cannot be changed")
    if (table := find_table(listed[0] if listed else name)) is None:
        if verb == "delete" and not has_from:
            raise _no_table(verb, listed[0] if listed else name)
        return None
    _refuse_returning(clauses)
    clauses.take_until(*_QUERY_CLAUSES)
    if clauses:
        raise Unsupported(f"{verb.upper()} takes no {clauses.word.upper()} clause", advice="a subquery in WHERE")
    if fold(table) in _cte_names(ctes.copy()):
        raise InvalidArgument(f"the WITH clause hides the table {table!r}", advice="another name for its query")
    if not listed and (any(other and find_table(other) == table for other, _ in references)
                       or (verb == "delete" and is_join and not has_from)):
        raise InvalidArgument(f"the FROM clause has no table that is known as {name[-1]!r}",
                              advice=f"the table's alias after {verb.upper()}; to join a table with itself, give each "
                                     "side an alias of its own")
    alias = alias or name[-1]
    tables = [] if listed else [f"{quote(table)} AS {quote(alias)}"]
    if joined is not None:
        tables.append(joined.required("a table").sql())
    assignments = [] if settings is None else _assignments(settings, alias)
    condition = "true"
    if rest:
        rest.expect("where")
        condition = rest.required("a condition").sql()
    reading[:0] = (token for _, value in assignments if value is not None for token in value.tokens)
    return Change(table, alias, assignments, ", ".join(tables), is_join, condition, ctes.sql(), reading)


def _references(tables: Reader) -> Iterator[tuple[list[str], str]]:
    """Yield each input of a FROM clause: its dotted name if it is a table, and the name by which it is known."""
    pending = tables.split(",", "join")
    while pending:
        part = pending.pop()
        name = part.dotted_name() if _is_at_name(part) else []
        if part.word == "(":
            inside = part.take_parentheses()
            if not name and inside.word not in _QUERY_STARTS - {"("}:
                pending += inside.split(",", "join")
            name = []
        known_as = _alias(part) or "".join(name[-1:])
        yield [] if part.word == "(" else name, known_as     # with renamed columns, its key would be mistaken


def _cte_names(ctes: Reader) -> list[str]:
    if not ctes.take_any("with recursive", "with"):
        return []
    return [fold(part.dotted_name()[0]) for part in ctes.split(",")]


def _alias(rest: Reader) -> str | None:
    is_given = rest.take("as") or (_is_at_name(rest) and rest.word not in _NO_ALIASES)
    return ".".join(rest.dotted_name()) if is_given else None


def _is_at_name(rest: Reader) -> bool:
    return rest.kind in ("word", "name", "string")


def _assignments(settings: Reader, alias: str) -> list[tuple[str, Value]]:
    settings.expect("set")
    assignments = []
    for part in settings.split(","):
        column = _column(part.take_until("="), alias)
        part.expect("=")
        assignments.append((column, _value(part)))
    return assignments


def _column(part: Reader, alias: str = "") -> str:
    *qualifiers, name = part.dotted_name()
    if part:
        raise part.error("'='" if alias else "','")
    if qualifiers and fold(".".join(qualifiers)) != fold(alias):
        raise InvalidArgument(f"{'.'.join([*qualifiers, name])!r} is not a column of the table that is written")
    return name


def _value(part: Reader) -> Value:
    return None if part.words() == ["default"] else part.required("a value")


def _skip_hints(rest: Reader) -> None:
    """Remove Impala's hints in brackets, which are about its own plans."""
    while any(rest.take(f"[ {hint} ]") for hint in _HINTS):
        pass


def _no_table(verb: str, name: Sequence[str]) -> InvalidArgument:
    """Return the error for a form that DuckDB lacks, and would report as a syntax error."""
    return InvalidArgument(f"{verb.upper()} is refused: {'.'.join(name)!r} does not name a Kudu table",
                           advice="SHOW TABLES, and quotes around a name that has dots")


def _refuse_returning(rest: Reader) -> None:
    if "returning" in rest.words():
        raise Unsupported("Kudu's tables do not support RETURNING", advice="a query before or after the statement")
