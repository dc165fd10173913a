"""Makes DuckDB infer the types of a CSV or JSON file from all of its rows, in a query whose result is stored.

By default it looks at the first 20,480 rows. If those have only integers, it reads a later 2.60 as 3 without an error.
"""
from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from kudu_storage.query.sql_text import SqlStatement, fold, literal, quote, script_of
from kudu_storage.query.syntax import Node, Query, nodes_in

_READERS: Final = frozenset({"read_csv", "read_csv_auto", "read_json", "read_json_auto", "read_ndjson",
                             "read_ndjson_auto"})
# The names that DuckDB takes for such files if it knows no table by them.
_FILE: Final = re.compile(r"(?:^|\.)(?:(?P<read_csv>[ct]sv)|(?P<read_json>json|jsonl|ndjson))(?:\.gz|\.zst)?(?:$|\?)")
# With one of these options, the statement has chosen how types are found, or what happens to a value that lacks them.
_OWN_CHOICES: Final = frozenset({"sample_size", "all_varchar", "columns", "auto_detect", "ignore_errors",
                                 "store_rejects", "rejects_table"})
_ALL_ROWS: Final = "sample_size = -1"


class CsvRead(NamedTuple):
    """A CSV file in a query: the SQL of its path and of all arguments of read_csv(), and the names of the options."""

    path: str
    arguments: str
    options: Collection[str] = ()


def may_read_text_file(statement: SqlStatement) -> bool:
    """Whether with_types_of_all_rows() could change a query that was made of this statement."""
    return not _READERS.isdisjoint(statement.calls) or any(map(_FILE.search, statement.words))


def with_types_of_all_rows(text: str, tree_of: Callable[[str], Node | None],
                           tables: Collection[str]) -> tuple[str, list[CsvRead]]:
    """Return the query with a `sample_size` for each file, and its CSV files.

    `tables` has the folded names that mean no file.
    """
    reads: list[CsvRead] = []
    if (root := tree_of(text)) is None:
        return text, reads
    known, encoded = {*tables, *Query(root).ctes}, text.encode()
    inputs = [node for node in nodes_in(root) if node.get("type") in ("BASE_TABLE", "TABLE_FUNCTION")
              and node.get("query_location", len(encoded)) < len(encoded)]
    for node in sorted(inputs, key=lambda one: -one["query_location"]):
        before, rest = encoded[:node["query_location"]], encoded[node["query_location"]:]
        written = rest[:node["query_location_length"]].decode(errors="ignore")
        changed = _of_function(written, reads) if node["type"] == "TABLE_FUNCTION" \
            else _of_name(written, node, known, reads)
        encoded = before + changed.encode() + rest[len(written.encode()):]
    return encoded.decode(), reads


def _of_function(written: str, reads: list[CsvRead]) -> str:
    call = script_of(written).statements[0].reader()
    call.take("lateral")
    if (reader := fold(call.dotted_name()[-1])) not in _READERS or not (arguments := call.take_parentheses()):
        return written
    path, *others = filter(None, arguments.split(","))
    options = {fold(one.tokens[0].text) for one in others}
    if "csv" in reader:
        reads.append(CsvRead(path.sql(), ", ".join(one.sql() for one in (path, *others)), options))
    if options & _OWN_CHOICES:
        return written
    last = arguments.tokens[-1]
    end = last.start + len(last.written)
    return f"{written[:end]}{'' if last.word == ',' else ','} {_ALL_ROWS}{written[end:]}"


def _of_name(written: str, node: Node, known: Collection[str], reads: list[CsvRead]) -> str:
    parts = node["qualified_name"]["path"]
    path = ".".join(parts)
    if (file := _FILE.search(fold(path))) is None or "." not in path or fold(path) in known or (
            len(parts) > 1 and not os.path.exists(path)):
        return written
    if file.lastgroup == "read_csv":
        reads.append(CsvRead(literal(path), literal(path)))
    rest = script_of(written).statements[0].reader()
    rest.dotted_name()
    alias = "" if node.get("alias") else f" AS {quote(next(filter(None, os.path.basename(path).split('.'))))}"
    return f"{file.lastgroup}({literal(path)}, {_ALL_ROWS}){alias} {rest.sql()} "
