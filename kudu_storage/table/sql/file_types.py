"""Finds the CSV and JSON files in a query whose result is stored, and gives their readers further options.

By default DuckDB infers types from the first 20,480 rows. If those have only integers, it reads a later 2.60 as 3.
"""
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, Final, NamedTuple

from kudu_storage.table.sql.sql_text import Reader, SqlStatement, fold, literal, quote, script_of
from kudu_storage.table.sql.syntax import Node, Query, call_of, columns_in, nodes_in

_READERS: Final = frozenset({"read_csv", "read_csv_auto", "read_json", "read_json_auto", "read_ndjson",
                             "read_ndjson_auto"})
# The names that DuckDB takes for such files if it knows no table by them.
_FILE: Final = re.compile(r"(?:^|\.)(?:(?P<read_csv>[ct]sv)|(?P<read_json>json|jsonl|ndjson))(?:\.gz|\.zst)?(?:$|\?)")
# With one of these options, the statement has chosen how types are found, or what happens to a value that lacks them.
_OWN_CHOICES: Final = frozenset({"sample_size", "all_varchar", "columns", "auto_detect", "ignore_errors",
                                 "store_rejects", "rejects_table"})
_SYNONYMS: Final = {"sep": "delim", "separator": "delim", "delimiter": "delim", "date_format": "dateformat",
                    "timestamp_format": "timestampformat", "dtypes": "types", "column_types": "types"}
# The arguments of a connection's read_csv() that have other names in SQL, and the options that it fills in itself.
METHOD_ARGUMENTS: Final = {"skip": "skiprows", "quote": "quotechar", "escape": "escapechar", "delim": "delimiter",
                           "new_line": "lineterminator", "dateformat": "date_format",
                           "timestampformat": "timestamp_format", "types": "dtype"}
_DETECTED: Final = frozenset({*METHOD_ARGUMENTS, "comment", "header", "columns", "auto_detect"})


class ColumnNames(NamedTuple):
    """The folded names by which queries take columns from their inputs, and those that they give to columns."""

    taken: frozenset[str] = frozenset()
    given: frozenset[str] = frozenset()

    def joined(self, other: ColumnNames) -> ColumnNames:
        return ColumnNames(self.taken | other.taken, self.given | other.given)


class FileRead(NamedTuple):
    """A call of a reader, with the SQL of its path and of each option's value.

    Attributes:
        names: Those of the views and relations that the file is read through.
        values: Those of its placeholders, if it is from an earlier statement.
        is_method: Whether it is a call of the connection's read_csv().
    """

    reader: str
    path: str
    options: Mapping[str, str]
    names: ColumnNames = ColumnNames()
    values: Mapping[str, object] | None = None
    is_method: bool = False

    def sql(self) -> str:
        return f"{self.reader}({', '.join([self.path, *map(' := '.join, self.options.items())])})"

    def of_all_rows(self) -> FileRead:
        """Return a call that infers the types from all rows, unless this one has chosen how."""
        return self if _OWN_CHOICES & self.options.keys() else self._replace(
            options={**self.options, "sample_size": "-1"})


def may_read_text_file(statement: SqlStatement) -> bool:
    """Whether with_changed_reads() could change a query that was made of this statement."""
    return not _READERS.isdisjoint(statement.calls) or any(map(_FILE.search, statement.words))


def csv_reads_in(statement: SqlStatement) -> Iterator[FileRead]:
    """Yield the CSV files that the tokens show, for a statement that has no syntax tree."""
    for place, token in enumerate(statement.tokens[1:], 1):
        if token.kind != "string" and fold(token.text) in ("read_csv", "read_csv_auto") and (
                read := _call(statement.reader().at(place))):
            yield read
        elif token.is_quoted and statement.tokens[place - 1].word in ("from", "join", "pivot", "unpivot") and (
                file := _FILE.search(fold(token.text))) and file.lastgroup == "read_csv":
            yield FileRead("read_csv", literal(token.text), {})


def as_asked_for(read: FileRead, arguments: Mapping[str, Any]) -> FileRead:
    """Return the call that a connection's read_csv() got. Its relation has DuckDB's guesses as if they were given."""
    given = {_SYNONYMS.get(name, name) for name, value in arguments.items() if value is not None}
    if arguments.get("auto_detect") is False:
        return read
    options = {name: value for name, value in read.options.items() if name not in _DETECTED
               or (name != "auto_detect" and not given.isdisjoint((name, METHOD_ARGUMENTS.get(name))))}
    if isinstance(types := arguments.get("dtype"), Mapping):
        options["types"] = struct_of(types)
    elif types:
        options["types"] = list_of(types)
    if names := arguments.get("names"):
        options["names"] = list_of(names)
    return read._replace(options=options, is_method=True)


def struct_of(types: Mapping[str, object]) -> str:
    return "{" + ", ".join(f"{literal(name)}: {literal(str(kind))}" for name, kind in types.items()) + "}"


def list_of(texts: Iterable[object]) -> str:
    return f"[{', '.join(literal(str(text)) for text in texts)}]"


def with_changed_reads(text: str, root: Node, tables: Collection[str], change: Callable[[FileRead], FileRead]) -> str:
    """Return the query with another call for each file. `tables` has the folded names that mean no file."""
    encoded = text.encode()
    inputs = [node for node in nodes_in(root) if node.get("type") in ("BASE_TABLE", "TABLE_FUNCTION")
              and node.get("query_location", len(encoded)) < len(encoded)]
    for node in sorted(inputs, key=lambda one: -one["query_location"]):
        start = node["query_location"]
        written = encoded[start:start + node["query_location_length"]].decode(errors="ignore")
        rest, alias = script_of(written).statements[0].reader(), ""
        if node["type"] == "TABLE_FUNCTION":
            rest.take("lateral")
            read = _call(rest)
        elif read := _named(node["qualified_name"]["path"], tables):
            stem = next(filter(None, os.path.basename(".".join(rest.dotted_name())).split(".")))
            alias = "" if node.get("alias") else f"AS {quote(stem)}"
        if read:
            changed = f" {change(read).sql()} {alias} {rest.sql()} "
            encoded = encoded[:start] + changed.encode() + encoded[start + len(written.encode()):]
    return encoded.decode()


def _call(rest: Reader) -> FileRead | None:
    if (reader := fold(rest.dotted_name()[-1])) not in _READERS or rest.word != "(" or not (
            arguments := rest.take_parentheses()):
        return None
    path, *others = filter(None, arguments.split(","))
    options = {}
    for option in others:
        name = fold(option.next().text)
        option.expect(":=", "=>", ": =", "=")
        options[_SYNONYMS.get(name, name)] = option.sql()
    return FileRead(reader, path.sql(), options)


def _named(parts: list[str], known: Collection[str]) -> FileRead | None:
    path = ".".join(parts)
    if (file := _FILE.search(fold(path))) is None or "." not in path or fold(path) in known or (
            len(parts) > 1 and not os.path.exists(path)):
        return None
    return FileRead(str(file.lastgroup), literal(path), {})


def names_in(text: str, root: Node | None, tables: Mapping[str, Collection[str]]) -> ColumnNames:
    """Return the names in a query, but take none that may be from `tables`, which has the columns of Kudu's tables."""
    if root is None:        # a PIVOT
        tokens = [token for statement in script_of(text) for token in statement.tokens]
        return ColumnNames(frozenset(fold(name.text) for before, name in pairwise(tokens)
                                     if before.word in ("on", "by")))
    options = {id(one) for node in nodes_in(root) if node.get("type") == "TABLE_FUNCTION"
               and fold(node["function"].get("function_name", "")) in _READERS for one in nodes_in(node["function"])}
    nodes = [node for node in nodes_in(root) if id(node) not in options]
    read = [node for node in nodes if node.get("type") == "BASE_TABLE" and fold(node["table_name"]) in tables]
    qualifiers = {fold(node.get("alias") or node["table_name"]) for node in read}
    columns = {name for node in read for name in tables[fold(node["table_name"])]}
    taken: set[str] = set()
    given: set[str] = set()
    for node in nodes:
        path = [*map(fold, node.get("column_names", ()))]
        if path and (qualifiers.isdisjoint(path[:-1]) if path[1:] else path[0] not in columns):
            taken.add(path[-1])
        taken.update(map(fold, (*node.get("using_columns", ()), *node.get("exclude_list", ()),
                                *(entry["key"] for entry in node.get("replace_list", ())),
                                *(entry["key"]["column"] for entry in node.get("rename_list", ())))))
        given.update(map(fold, (*node.get("column_name_alias", ()), *node.get("aliases", ()))))
        # In `trim(name) AS name`, the name is still that of an input's column.
        if "class" in node and "alias" in node and not any(
                fold(column["column_names"][-1]) == fold(node["alias"]) for column in columns_in(node)):
            given.add(fold(node["alias"]))
    return ColumnNames(frozenset(taken), frozenset(given))


def printed_names(root: Node) -> set[str]:
    """Return the folded names of the columns that a query turns into text."""
    operands = []
    for node in nodes_in(root):
        if fold(node.get("type_expr", {}).get("type_name", "")) in ("varchar", "text", "string"):
            operands.append(node.get("child", {}))
        elif (call := call_of(node))[0] in ("||", "concat", "concat_ws"):
            operands += call[1]
    return {fold(node["column_names"][-1]) for node in operands if "column_names" in node}


def names_compared_with(root: Node, columns: Collection[str]) -> set[str]:
    """Return the folded names of the columns that a query compares directly with one of these."""
    names = set()
    for node in nodes_in(root):
        names |= {fold(name) for name in node.get("using_columns", ()) if fold(name) in columns}
        sides = [node["left"], node["right"]] if node.get("class") == "COMPARISON" else \
            [node["child"], *node["subquery"]["node"].get("select_list", ())] if node.get("subquery_type") == "ANY" \
            else []
        pair = [fold(side["column_names"][-1]) for side in sides if "column_names" in side]
        if len(pair) == len(sides) == 2 and any(name in columns for name in pair):
            names.update(pair)
    return names


def computed_names(root: Node) -> set[str] | None:
    """Return the folded names of the columns that a query does more with than return. None means that any may be."""
    nodes = list(nodes_in(root))
    returned: set[int] = set()
    pending = [root, *(entry["value"].get("query_node", {}) for entry in Query(root).ctes.values())]
    while pending:
        node = pending.pop()
        returned.update(map(id, node.get("select_list", ())))
        pending += [node[key] for key in ("from_table", "left", "right", "subquery", "node") if key in node]
    names: set[str] = set()
    aliases: set[str] = set()
    for node in nodes:
        if _uses_unnamed_columns(node) or (node.get("class") in ("STAR", "POSITIONAL_REFERENCE")
                                           and id(node) not in returned):
            return None
        own = [fold(name) for name in node.get("column_names", ())[-1:]]
        names.update(() if id(node) in returned else own, map(fold, node.get("using_columns", ())))
        if node.get("class") in (None, "COLUMN_REF", "POSITIONAL_REFERENCE"):
            others = [node.get("alias", ""), *node.get("column_name_alias", ()), *node.get("aliases", ())]
            aliases |= {*map(fold, others)} - {*own}
    return names if names.isdisjoint(aliases) else None


def _uses_unnamed_columns(node: Node) -> bool:
    keys = [*node.get("group_expressions", ()), *node.get("distinct_on_targets", ()),
            *(order["expression"] for order in node.get("orders", ()))]
    return (node.get("type") == "PIVOT" or node.get("ref_type") == "NATURAL" or "rename_list" in node
            or (node.get("type") == "DISTINCT_MODIFIER" and not keys) or any(key["class"] == "CONSTANT" for key in keys)
            or node.get("aggregate_handling", "STANDARD_HANDLING") != "STANDARD_HANDLING")
