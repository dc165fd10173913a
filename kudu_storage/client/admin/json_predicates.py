"""Parses `table scan --predicates`, such as `["AND", [">=", "id", 10], ["NOTNULL", "note"]]`. Pure."""
import json
from typing import Any, Final

from kudu_storage.client.admin.json_values import cells_of, read_array, word_of
from kudu_storage.client.cluster import statuses
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate, PredicateKind

_COMPARISONS: Final[dict[str, PredicateKind]] = {"=": "eq", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}
_NULLS: Final[dict[str, PredicateKind]] = {"NULL": "null", "NOTNULL": "not_null"}
_EXAMPLE: Final = '["AND", [">=", "column", 1], ["IN", "other", ["a", "b"]], ["NOTNULL", "third"]]'


def read_predicates(schema: Schema, text: str) -> tuple[Predicate, ...]:
    """Return the predicates, all of which must hold. Raises InvalidArgument or ClusterError."""
    if not text:
        return ()
    parts = read_array(text)
    if parts and (not isinstance(parts[0], str) or parts[0].upper() != "AND"):
        raise _wrong(parts[0], "only 'AND' is supported as predicate operator")
    return tuple(_predicate(schema, part) for part in parts[1:])


def _predicate(schema: Schema, part: Any) -> Predicate:
    if not isinstance(part, list):
        raise _wrong(part, "expected JSON array for predicates")
    if len(part) not in (2, 3):
        raise _wrong(part, "malformed predicate")
    operator, name, *values = part
    if not isinstance(operator, str):
        raise _wrong(operator, "predicate name must be a string")
    if not isinstance(name, str):
        raise _wrong(name, "column name must be a string")
    position = schema.find(name)
    if position is None:
        raise statuses.cluster_error(statuses.NOT_FOUND, f"no such column: {name}",
                                     advice=f"one of {', '.join(schema.names)}")
    column, word = schema.columns[position], operator.upper()
    if word in _NULLS:
        if values:
            raise _wrong(values[0], "unexpected value for NULL/NOT NULL predicate")
        return Predicate(name, _NULLS[word])
    if word != "IN" and word not in _COMPARISONS:
        raise _wrong(operator, "unsupported predicate")
    if not values:
        raise InvalidArgument(f"{_shown(part)}: missing value", advice=_EXAMPLE)
    if word != "IN":
        return Predicate(name, _COMPARISONS[word], tuple(cells_of([column], values)))
    if not isinstance(values[0], list):
        raise _wrong(values[0], f"expecting an array for IN (in-list) predicate values, not {word_of(values[0])}")
    return Predicate(name, "in", tuple(cells_of([column] * len(values[0]), values[0])))


def _wrong(given: Any, why: str) -> InvalidArgument:
    return InvalidArgument(f"{_shown(given)}: {why}", advice=_EXAMPLE)


def _shown(given: Any) -> str:
    return json.dumps(given, default=str, ensure_ascii=False)[:200]
