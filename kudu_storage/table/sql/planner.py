"""Works out, just before a query runs, which rows its scans can leave out (needed_rows.py, join_keys.py).

- A need belongs to one use of a table in the query's text. So a query gets none if it names a view, a macro or anything
  else that may read tables or replace a built-in function. snapshots.py guards against others, by counting binds.
- Needs assume DuckDB's own dialect, sort order and collation. A query gets none while its connection has others.
- A scan compares strings by their bytes. So the keys of a join are used only if their bound type has no collation.
- A key query that fails must leave no trace. It would abort a transaction, so none runs within one.
"""
import datetime
import functools
import json
import math
import re
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice, pairwise
from typing import Any, Final
from weakref import WeakKeyDictionary

from kudu_storage.common.limits import KIB
from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import KuduStorageError
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.sql.conditions import And, Condition, Test, is_real, push_down
from kudu_storage.table.sql.dml.placeholders import values_by_name
from kudu_storage.table.sql.duckdb_protocol import may_have_collation
from kudu_storage.table.sql.estimates import filtered_tables
from kudu_storage.table.sql.file_types import ColumnNames, FileRead, csv_reads_in, may_read_text_file, names_in
from kudu_storage.table.sql.join_keys import JOIN_KEYS_MAX, JoinKeys, KeyQuery
from kudu_storage.table.sql.needed_rows import needed_rows
from kudu_storage.table.sql.snapshots import Snapshots
from kudu_storage.table.sql.source import NeededRows, Source
from kudu_storage.table.sql.sql_text import Kind, SqlStatement, fold
from kudu_storage.table.sql.syntax import Node, Parameters, Query, placeholders_in

# Getting a query's tree takes as long as running a small query, so it is done only if the text has one of these.
_PROMISING: Final = re.compile(r"\b(?:limit|fetch|min|max|like|like_escape|starts_with|prefix|join|any|exists)\b"
                               r"|~~|\^@|\bin\s*(?:\(\s*)+(?:select|from|with|values)\b")
_SERIALIZE: Final = "SELECT system.main.json_serialize_sql(?, skip_null := true, skip_empty := true)"
_TEXT_LENGTH_MAX: Final = 32 * KIB
_DESERIALIZE: Final = "SELECT system.main.json_deserialize_sql(?)"
_QUERIES_KEPT: Final = 128
_KEY_QUERIES_MAX: Final = 8
# Costs, as the number of rows that a plain scan gives to DuckDB in the same time: of a key query, and of each key that
# it fetches from one of Kudu's tables.
_KEY_QUERY_ROWS = 50_000
_FETCHED_KEY_ROWS = 50
# Of each key in an IN list. A short list is always pushed down, and a long one of strings only on the primary key: its
# binary search takes longer than reading the row.
_LISTED_KEY_ROWS: Final = 1000
_SHORT_LIST_MAX = 8
# A range that most rows pass costs a tenth more than none. It is likely to be narrow if it has few values for each key.
_RANGE_VALUES_PER_KEY_MAX: Final = 16
# How long a key query on Kudu's tables is not run again after it gave no predicate.
_FRUITLESS_S = 60.0
_KEY_TYPES: Final = re.compile("U?(?:TINYINT|SMALLINT|INTEGER|BIGINT)|VARCHAR|BLOB|DATE")
_FILTERING_OPERATORS: Final = frozenset({"FILTER", "COLUMN_DATA_SCAN", "CHUNK_GET"})     # a long IN list becomes a join
# The settings that change what a query's tree means, with the values that needs assume.
_ASSUMED_SETTINGS: Final[dict[str, object]] = {
    "default_collation": "", "default_order": "ASCENDING", "default_null_order": "NULLS_LAST", "current_dialect": None,
    "dialect_compatibility_mode": "NONE", "active_grammar_extensions": [], "allow_parser_override_extension": "DEFAULT",
    "scalar_subquery_error_on_multiple_rows": True}
_READ_SETTINGS: Final = "SELECT " + ", ".join(f"system.main.current_setting('{name}')" for name in _ASSUMED_SETTINGS)
_READ_EXPLAIN_OUTPUT: Final = "SELECT system.main.current_setting('explain_output')"
# Reading the settings takes as long as a small query, so it is left out until such a statement has run.
_MAY_SET: Final = (Kind.SETTING, Kind.CALL, Kind.OTHER)
_FILE: Final = re.compile(r"(?:^|\.)(?:[ct]sv|parquet|arrows?|xlsx|avro)(?:\.gz|\.zst)?(?:$|\?)|\.(?:nd)?jsonl?\b")


def reads_outside(statement: SqlStatement, outside_names: Collection[str]) -> bool:
    """Whether a statement may read a file, or a table, a view or a macro that has one of these folded names."""
    return (any(name.startswith("read_") or name.endswith("_scan") for name in statement.calls)
            or any(word in outside_names or word.startswith("__duckdb_source") or _FILE.search(word)
                   for word in statement.words))


class Definitions:
    """What the statements on one database have defined, and the trees of its recent queries. It is thread-safe."""

    def __init__(self, root: Any) -> None:
        self.opaque_names = {"query", "query_table"}        # They may read tables. A name stays after DROP.
        self.may_have_settings = False    # Another dialect, order or collation rules out push-down.
        self.outside_names: set[str] = set()        # of those that may have values of frames, files or parameters
        self.csv_reads: dict[str, list[FileRead]] = {}      # the files of views, macros and DuckDB's tables, by name
        self.relation_reads: WeakKeyDictionary[Any, list[FileRead]] = WeakKeyDictionary()    # and of relations
        self._fruitless: dict[int, float] = {}              # by the hash of a key query: when it may run again
        self.text_of = functools.lru_cache(_QUERIES_KEPT)(functools.partial(_text_of, root))
        self.tree_of = functools.partial(_tree_of, root)
        self.query_of = functools.lru_cache(_QUERIES_KEPT)(functools.partial(_parsed, root))

    def was_fruitless(self, key_query: int) -> bool:
        return time.monotonic() < self._fruitless.get(key_query, -math.inf)

    def note_fruitless(self, key_query: int) -> None:
        if len(self._fruitless) >= _QUERIES_KEPT * _KEY_QUERIES_MAX:
            self._fruitless.clear()
        self._fruitless[key_query] = time.monotonic() + _FRUITLESS_S

    def note(self, statement: SqlStatement, values: object = None) -> None:
        """Take note of a statement that is about to run."""
        if statement.kind in _MAY_SET:
            self.may_have_settings = True
        self.opaque_names.update(fold(write.target[-1]) for write in statement.writes
                                 if write.verb == "create" and write.what in ("view", "macro", "function"))
        if statement.tokens[0].word == "alter" and "rename" in statement.words:
            self.opaque_names.add(fold(statement.tokens[-1].text))
        for write in statement.writes:
            name = fold(write.target[-1])
            if write.verb == "copy" or statement.placeholders or reads_outside(statement, self.outside_names):
                self.outside_names.add(name)
            if write.verb in ("create", "drop"):
                self.csv_reads.pop(name, None)
            if write.verb == "create" and (reads := self.csv_reads_in(statement, values)):
                query = statement.reader()
                (listed := query.take_until("as")).take_until("(")
                query.take_any("as table", "as")
                self.note_csv_reads(name, query.sql(), reads, frozenset(fold(token.text) for token in listed.tokens))

    def note_csv_reads(self, name: str, query: str, reads: Iterable[FileRead],
                       given: frozenset[str] = frozenset()) -> None:
        """Take note of the files behind a folded name, which stands for a query, perhaps with given column names."""
        names = names_in(query, self.tree_of(query), {}).joined(ColumnNames(given=given))
        self.csv_reads[name] = [read._replace(names=read.names.joined(names)) for read in reads]

    def csv_reads_in(self, statement: SqlStatement, values: object) -> list[FileRead]:
        """Return the CSV files that a statement reads, also through views, with the values of its placeholders."""
        reads = self.csv_reads_of(fold(token.text) for before, token in pairwise(statement.tokens)
                                  if before.word in ("from", "join")) if self.csv_reads else []
        if may_read_text_file(statement):
            with suppress(KuduStorageError):        # DuckDB reports wrong parameters.
                named = values_by_name(statement.placeholders, copied_values(values))
                reads += [read._replace(values=named) for read in csv_reads_in(statement)]
        return reads

    def csv_reads_of(self, names: Iterable[str]) -> list[FileRead]:
        """Return the CSV files behind the views, macros and tables of DuckDB that have these folded names."""
        return [read for name in names for read in self.csv_reads.get(name, ())]


def _parsed(root: Any, text: str) -> Query | None:
    """Return the tree of a text that is one query, or None."""
    folded = fold(text)
    lists_tables = "," in folded.partition("from")[2].rpartition("where")[0]
    if not lists_tables and not _PROMISING.search(folded):
        return None
    return None if (tree := _tree_of(root, text)) is None else Query(tree)


def _tree_of(root: Any, text: str) -> Node | None:
    try:
        with root.cursor() as cursor:
            [(tree,)] = cursor.execute(_SERIALIZE, [text]).fetchall()
    except (import_duckdb().CatalogException, UnicodeError):     # a build without JSON; the query reports the other
        return None
    statements = json.loads(tree).get("statements", ())
    return statements[0]["node"] if len(statements) == 1 else None


def _text_of(root: Any, select_json: str) -> str | None:
    """Return the text of a query's tree, or None if this version of DuckDB has other nodes."""
    duckdb = import_duckdb()
    with root.cursor() as cursor:
        try:
            [(text,)] = cursor.execute(_DESERIALIZE, [f'{{"statements": [{{"node": {select_json}}}]}}']).fetchall()
        except (duckdb.ProgrammingError, duckdb.SerializationException):
            return None
    return str(text)


def copied_values(values: object) -> Any:
    """Return the values of placeholders as they are now, which is how a relation keeps them."""
    if type(values) is dict:
        return {key: copied_values(value) for key, value in values.items()}
    return type(values)(map(copied_values, values)) if type(values) is list or type(values) is tuple else values


class Planner:
    """Plans for one of DuckDB's connections. `local_names` has its temporary and registered tables, folded."""

    def __init__(self, connection: Any, definitions: Definitions, snapshots: Snapshots,
                 local_names: Collection[str]) -> None:
        self._connection, self._definitions, self._snapshots = connection, definitions, snapshots
        self._local_names = local_names

    def prepare(self, text: str, values: object, tables: Mapping[str, Source]) -> None:
        """Tell the scans of the query that runs next what it needs. `tables` is by folded name."""
        with suppress(RecursionError, LookupError):     # a tree that is too deep, or lacks a field
            if (query := self._query(text, tables)) is not None:
                self._snapshots.expect(self._needs(query, text, values, tables), filtered_tables(query, tables))
                return
        self._snapshots.expect({})

    def unoptimized_plan(self, tree: Node, parameters: Parameters, tables: Mapping[str, Source]) -> str:
        """Return a query's plan with the casts that DuckDB adds. It is empty if the query cannot be bound twice."""
        query, run = Query(tree), self._connection.execute
        if not self._may_be_bound_again(query, tables) or not (text := self._definitions.text_of(json.dumps(tree))):
            return ""
        [(before,)] = run(_READ_EXPLAIN_OUTPUT).fetchall()
        try:
            run("SET SESSION explain_output = 'all'")
        except import_duckdb().InvalidInputException:       # The configuration is locked.
            return ""
        try:
            values = {name: parameters[name] for name in query.placeholders}
            return " ".join(row[-1] for row in self._result(f"EXPLAIN (FORMAT JSON) {text}", values, {})[1][:1])
        finally:
            run("RESET SESSION explain_output")
            if run(_READ_EXPLAIN_OUTPUT).fetchall() != [(before,)]:
                run("SET SESSION explain_output = ?", [before])

    def _query(self, text: str, tables: Mapping[str, Source]) -> Query | None:
        """Return the query's tree, if its text shows all that it does."""
        definitions = self._definitions
        if not tables or len(text) > _TEXT_LENGTH_MAX:
            return None
        query = definitions.query_of(text)
        if (query is None or query.has_twin_ctes
                or not definitions.opaque_names.isdisjoint([*query.references, *query.functions])
                or any(name in tables or name in self._local_names for name in query.ctes)):
            return None
        return query

    def _needs(self, query: Query, text: str, values: object, tables: Mapping[str, Source]) -> dict[str, NeededRows]:
        parameters = _by_name(values)
        needs = needed_rows(query, tables, parameters)
        key_queries = [] if self._snapshots.is_in_transaction else list(islice(
            filter(_is_worthwhile, JoinKeys(query, tables, self._local_names)), _KEY_QUERIES_MAX))
        if not (needs or key_queries) or not self._has_assumed_settings():
            return {}
        if any(need.unproven for need in needs.values()) and not (
                query.placeholders == parameters.keys() and self._may_be_bound_again(query, tables)
                and self._applies_no_filter(text, values)):
            needs = _proven(needs)
        for keys in key_queries:
            if predicates := self._listed(keys, tables, parameters):
                needs.setdefault(keys.table.table_id, NeededRows()).predicates += predicates
        return needs

    def _has_assumed_settings(self) -> bool:
        """Whether dialect, order and collation are DuckDB's own. A version that lacks a setting returns no row."""
        return (not self._definitions.may_have_settings
                or self._result(_READ_SETTINGS, None, {})[1] == [tuple(_ASSUMED_SETTINGS.values())])

    def _listed(self, keys: KeyQuery, tables: Mapping[str, Source], parameters: Parameters) -> tuple[Predicate, ...]:
        """Run a key query. Returns the predicates that are worth pushing down."""
        placeholders, text = placeholders_in(keys.select), self._definitions.text_of(json.dumps(keys.select))
        if text is None or not placeholders <= parameters.keys():
            return ()
        values = {name: parameters[name] for name in sorted(placeholders)}
        identity = hash((keys.table.table_id, keys.column, text, repr(values))) if keys.reads else None
        if identity is not None and self._definitions.was_fruitless(identity):
            return ()
        needs = _proven(needed_rows(Query(keys.select), tables, parameters)) if keys.reads else {}
        found = _keys(*self._result(text, values, needs))
        condition = None if found is None else _condition_of(keys, found)
        if condition is None and identity is not None:
            self._definitions.note_fruitless(identity)
        return push_down(keys.table.schema, condition, nan_is_greatest=True).predicates

    def _may_be_bound_again(self, query: Query, tables: Mapping[str, Source]) -> bool:
        """Whether the query reads only tables. A bind reads from a file to find its columns, and would drain a pipe."""
        return not query.has_table_functions and all(
            name in tables or name in self._local_names or name in query.ctes for name in query.references)

    def _applies_no_filter(self, text: str, values: object) -> bool:
        """Whether DuckDB's plan leaves all filters to the scans."""
        _, plans = self._result(f"EXPLAIN (FORMAT JSON) {text}", values, {})
        operators = re.findall(r'"name": "(\w+)"', " ".join(str(row[-1]) for row in plans))
        return bool(operators) and _FILTERING_OPERATORS.isdisjoint(operators)

    def _result(self, text: str, values: object, needs: dict[str, NeededRows]) -> tuple[list[Any], list[Any]]:
        """Return the types and rows of a statement of our own, or none. The query reports a mistake if it shares it."""
        duckdb = import_duckdb()
        self._snapshots.expect({})
        try:
            relation = self._connection.sql(text, params=values)
            self._snapshots.expect(needs)
            return relation.types, relation.fetchall()
        except (duckdb.BinderException, duckdb.CatalogException, duckdb.ParserException, duckdb.DataError):
            return [], []


def _keys(types: Sequence[Any], rows: Sequence[Any]) -> list[Any] | None:
    """Return the distinct keys in the result of a key query, unless there are too many or of another type."""
    if (len(types) != 1 or not _KEY_TYPES.fullmatch(kind := str(types[0])) or len(rows) > JOIN_KEYS_MAX
            or (kind == "VARCHAR" and may_have_collation(types[0]))):
        return None
    keys = [key for key, in set(rows) if key is not None]
    # DuckDB returns a date as a string if Python's dates cannot hold it.
    return None if kind == "DATE" and any(isinstance(key, str) for key in keys) else keys


def _proven(needs: Mapping[str, NeededRows]) -> dict[str, NeededRows]:
    return {table_id: NeededRows(need.predicates) if need.unproven else need for table_id, need in needs.items()}


def _is_worthwhile(keys: KeyQuery) -> bool:
    """Whether a key query is likely to save more than it costs. An estimate of 0 may be that of a new table."""
    row_count, schema = keys.table.estimate_rows(), keys.table.schema
    read_counts = [table.estimate_rows() for table in keys.reads]
    if is_real(schema, keys.column) or None in read_counts:
        return False
    read_count = sum(filter(None, read_counts))
    if keys.is_whole_table and (read_count > JOIN_KEYS_MAX or keys.column not in schema.primary_keys()):
        return False        # most likely every row has a match
    if not row_count:
        return not keys.reads
    return 2 * (_KEY_QUERY_ROWS + read_count + _FETCHED_KEY_ROWS * min(read_count, JOIN_KEYS_MAX)) < row_count


def _condition_of(keys: KeyQuery, values: Sequence[Any]) -> Condition:
    """Return the list of the keys, or else their range, if testing it is likely to cost less than it saves."""
    key_columns, listed_max = keys.table.schema.primary_keys(), _SHORT_LIST_MAX
    is_prefix = keys.column == key_columns[0]
    if key_columns == [keys.column] or not any(isinstance(value, str | bytes) for value in values[:1]):
        listed_max = max(listed_max, (keys.table.estimate_rows() or 0) // _LISTED_KEY_ROWS)
    if len(values) <= listed_max:
        return Test(keys.column, "eq" if len(values) == 1 else "in", values)
    least, greatest = min(values), max(values)
    if is_prefix or _distance(least, greatest) < _RANGE_VALUES_PER_KEY_MAX * len(values):
        return And([Test(keys.column, "ge", [least]), Test(keys.column, "le", [greatest])])
    return None


def _distance(least: Any, greatest: Any) -> float:
    if isinstance(least, datetime.date):
        return float((greatest - least).days)
    return greatest - least if isinstance(least, int) else math.inf


def _by_name(values: object) -> Parameters:
    if type(values) is dict:
        return {fold(str(name)): value for name, value in values.items()}
    if type(values) is list or type(values) is tuple:
        return {str(number): value for number, value in enumerate(values, 1)}
    return {}
