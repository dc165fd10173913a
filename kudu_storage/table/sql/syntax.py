"""Reads the syntax tree that DuckDB's `json_serialize_sql()` gives for a query. Pure.

The tree is not a stable interface. So each reader lists the kinds of nodes and the fields that it knows, and takes any
other node for one about which nothing is known. A new version of DuckDB can then cost time, but no rows.
"""
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from kudu_storage.table.sql.sql_text import fold

type Node = dict[str, Any]
# The values of placeholders, by their name or number.
type Parameters = Mapping[str, object]

_ALWAYS_KNOWN: Final = frozenset({"class", "type", "alias", "query_location", "query_location_length"})
_FUNCTION_FIELDS: Final = frozenset({"function_name", "qualified_name", "arguments", "order_bys", "distinct",
                                     "is_operator", "export_state", "is_legacy_function_call"})
# Built-in functions that give one value for each row, which depends only on their arguments and on settings. The tree
# does not tell them from aggregates, from random() or from macros that call unnest().
SCALAR_FUNCTIONS: Final = frozenset("""
    + - * / // % ** ^ & | << >> || ~~ !~~ ~~* !~~* ^@ abs array_extract ceil concat concat_ws contains date_diff
    date_part date_trunc day ends_with epoch epoch_ms epoch_us exp floor greatest hash hex hour least left len length
    like_escape list_contains list_value ln log lower lpad ltrim md5 minute month pow prefix regexp_extract
    regexp_full_match regexp_matches regexp_replace replace right round row rpad rtrim second sign split_part sqrt
    starts_with strftime string_split struct_pack substr substring suffix time_bucket timezone to_days to_hours
    to_microseconds to_milliseconds to_minutes to_months to_seconds to_timestamp to_years trim trunc upper year
    """.split())        # noqa: SIM905
SCALAR_CLASSES: Final = frozenset({"BETWEEN", "CASE", "CAST", "COLUMN_REF", "COMPARISON", "CONJUNCTION", "CONSTANT",
                                   "OPERATOR", "PARAMETER", "TYPE"})
# The parser takes these for columns.
CLOCK_NAMES: Final = frozenset({"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"})
_INTEGER: Final = re.compile(r"-?[0-9]{1,19}")


class Query:
    """The tree of one query, and what it has at any depth. Names are folded.

    Attributes:
        references: How often each name is used as a table.
        ctes: The entries of WITH clauses, by name, each after those that it may use.
        has_twin_ctes: Whether two of those have the same name.
        has_table_functions: Whether a FROM clause calls a function, such as `read_csv()`.
    """

    def __init__(self, root: Node) -> None:
        nodes = list(nodes_in(root))
        self.selects = [node for node in nodes if node.get("type") == "SELECT_NODE"]
        self.references = Counter(fold(node["table_name"]) for node in nodes if node.get("type") == "BASE_TABLE")
        self.functions = {fold(node["function_name"]) for node in nodes if "function_name" in node}
        self.has_table_functions = any(node.get("type") == "TABLE_FUNCTION" for node in nodes)
        self.placeholders = placeholders_in(root)
        entries = [entry for node in nodes for entry in node.get("cte_map", {}).get("map", ())]
        self.ctes: dict[str, Node] = {fold(entry["key"]): entry for entry in entries}
        self.has_twin_ctes = len(self.ctes) < len(entries)


def nodes_in(tree: object) -> Iterator[Node]:
    """Yield all nodes of a tree or of a list of trees, each before its children."""
    pending = [tree]
    while pending:
        if isinstance(item := pending.pop(), dict):
            yield item
            pending += reversed(item.values())
        elif isinstance(item, list):
            pending += reversed(item)


def has_only(node: Node, *fields: str) -> bool:
    """Whether a node has no other fields than these."""
    return all(name in fields or name in _ALWAYS_KNOWN for name in node)


def call_of(node: Node) -> tuple[str, list[Node]]:
    """Return the name and the arguments of a function call without qualifier or clauses. Any other node has no name."""
    if (node.get("class") != "FUNCTION" or not has_only(node, *_FUNCTION_FIELDS) or node.get("export_state")
            or "orders" in node.get("order_bys", ()) or len(node["qualified_name"]["path"]) != 1):
        return "", []
    return fold(node["function_name"]), [argument["expression"] for argument in node.get("arguments", ())]


def is_scalar(expression: Node, *further_functions: str) -> bool:
    """Whether an expression gives one value for each row, and looks at no other row."""
    return all(node["class"] in SCALAR_CLASSES or (name := call_of(node)[0]) in SCALAR_FUNCTIONS
               or name in further_functions for node in nodes_in(expression) if "class" in node)


def columns_in(expression: Node) -> list[Node]:
    """Return the references to columns in an expression."""
    return [node for node in nodes_in(expression) if node.get("class") == "COLUMN_REF"]


def placeholders_in(tree: Node) -> set[str]:
    """Return the folded names or numbers of the placeholders in a tree."""
    return {fold(node["identifier"]) for node in nodes_in(tree) if node.get("class") == "PARAMETER"}


def conjuncts_of(expression: Node | None) -> list[Node]:
    """Return the conditions that an expression joins with AND."""
    if expression is None:
        return []
    if expression["type"] != "CONJUNCTION_AND":
        return [expression]
    return [one for child in expression["children"] for one in conjuncts_of(child)]


def constant_of(node: Node, parameters: Parameters) -> object:
    """Return the value of a literal or a placeholder if it is one whose type leaves no doubt, or else None."""
    value: object = None
    if node["class"] == "PARAMETER":
        value = parameters.get(fold(node["identifier"]))
    elif node["class"] == "CONSTANT" and "literal" in node:
        kind, text = node["literal"]["kind"], node["literal"].get("text", "")
        if kind == "INTEGER" and _INTEGER.fullmatch(text):
            value = int(text)
        elif kind == "BOOLEAN":
            value = {"true": True, "false": False}.get(text)
        elif kind == "STRING":
            value = text
    return value if type(value) in (str, bool, float) or (type(value) is int and abs(value) < 2**63) else None
