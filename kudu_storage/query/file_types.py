"""Finds the CSV and JSON files in a query whose result is stored, and gives their readers further options.

By default DuckDB infers types from the first 20,480 rows. If those have only integers, it reads a later 2.60 as 3.
"""
import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, NamedTuple

from kudu_storage.query.sql_text import Reader, SqlStatement, fold, literal, quote, script_of
from kudu_storage.query.syntax import Node, Query, nodes_in

_READERS: Final = frozenset({"read_csv", "read_csv_auto", "read_json", "read_json_auto", "read_ndjson",
                             "read_ndjson_auto"})
# The names that DuckDB takes for such files if it knows no table by them.
_FILE: Final = re.compile(r"(?:^|\.)(?:(?P<read_csv>[ct]sv)|(?P<read_json>json|jsonl|ndjson))(?:\.gz|\.zst)?(?:$|\?)")
# With one of these options, the statement has chosen how types are found, or what happens to a value that lacks them.
_OWN_CHOICES: Final = frozenset({"sample_size", "all_varchar", "columns", "auto_detect", "ignore_errors",
                                 "store_rejects", "rejects_table"})
_SYNONYMS: Final = {"sep": "delim", "separator": "delim", "delimiter": "delim", "date_format": "dateformat",
                    "timestamp_format": "timestampformat", "dtypes": "types", "column_types": "types"}


class FileRead(NamedTuple):
    """A call of a reader, with the SQL of its path and of each option's value."""

    reader: str
    path: str
    options: Mapping[str, str]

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
        if token.word in ("read_csv", "read_csv_auto") and (read := _call(statement.reader().at(place))):
            yield read
        elif token.is_quoted and statement.tokens[place - 1].word in ("from", "join", "pivot", "unpivot") and (
                file := _FILE.search(fold(token.text))) and file.lastgroup == "read_csv":
            yield FileRead("read_csv", literal(token.text), {})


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
