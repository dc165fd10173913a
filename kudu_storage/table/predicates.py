"""Columns and predicates, as in kudu-python: `t["id"] >= 1`, `t["name"].in_list([...])`, `t["note"].is_null()`. Pure.

- A row must satisfy all predicates of a scan.
- The predicates that key_range() omits from `rest` hold for exactly the rows in its range.
- Columns and predicates have no truth value, because `and`, `or`, `not` and `1 < x < 5` would drop a condition.
"""
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, NoReturn

from kudu_storage.common.arguments import values_in
from kudu_storage.errors import BadFormat, InvalidArgument, WrongType
from kudu_storage.schema.bounds import cell_below
from kudu_storage.schema.cell_text import type_name
from kudu_storage.schema.keys import decode_key, encode_key_cell, prefix_end
from kudu_storage.schema.plain_values import is_missing
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema, Schema

PredicateKind = Literal["eq", "lt", "le", "gt", "ge", "in", "null", "not_null", "bloom"]
_NO_TRUTH = "(a >= 1) & (a < 5), a.between(1, 5), or one add_predicate() for each"
_NO_CHOICE = "in_list() for several values of one column; otherwise one scan for each condition, or filter the results"
# The negation of each comparison. A comparison and its negation both exclude NULL.
_OPPOSITES = {"lt": ">=", "le": ">", "gt": "<=", "ge": "<", "null": "is_not_null()", "not_null": "is_null()"}
_BETWEEN: dict[str, tuple[PredicateKind, PredicateKind]] = {
    "both": ("ge", "le"), "left": ("ge", "lt"), "right": ("gt", "le"), "neither": ("gt", "lt")}


class _Condition:
    """The base of single and combined predicates. Only `&` joins them."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Predicate]:
        raise NotImplementedError

    def __and__(self, other: Predicates) -> AllOf:
        """Return a condition that requires both."""
        return AllOf((*self, *predicates_in(other)))

    __rand__ = __and__

    def __bool__(self) -> NoReturn:
        raise InvalidArgument("a predicate has no truth value, so it cannot be used with `and`, `or`, `not`, `in` or "
                              "`1 < column < 5`",
                              advice=_NO_TRUTH)

    def __or__(self, other: object) -> NoReturn:
        raise InvalidArgument("Kudu's predicates do not support 'or'", advice=_NO_CHOICE)

    __ror__ = __xor__ = __rxor__ = __or__

    def __invert__(self) -> NoReturn:
        raise InvalidArgument("Kudu's predicates do not support 'not'", advice=self._opposite())

    def _opposite(self) -> str:
        return "the opposite comparison, or filter the results"


@dataclass(frozen=True, slots=True)
class Predicate(_Condition):
    """A condition on one column, created by comparing a Column with a value. Combine predicates with `&`.

    `cells` holds the encoded values, and `built_for` the column that they were encoded for, if known.
    """

    column: str
    kind: PredicateKind
    cells: tuple[bytes, ...] = ()
    built_for: ColumnSchema | None = field(default=None, compare=False, repr=False)

    def __iter__(self) -> Iterator[Predicate]:
        yield self

    def on(self, column: str) -> Predicate:
        """Return the same condition on the column of this name."""
        return self if column == self.column else Predicate(column, self.kind, self.cells, self.built_for)

    def require_same_type(self, schema: Schema) -> None:
        """Raise InvalidArgument if the schema's column of this name would read the cells as other values."""
        position = schema.find(self.column)
        if self.built_for is not None and position is not None:
            require_same_cells(self.built_for, schema.columns[position])

    def _opposite(self) -> str:
        opposite = _OPPOSITES.get(self.kind)
        return _Condition._opposite(self) if opposite is None else f"{opposite} instead"


def require_same_cells(built_for: ColumnSchema, current: ColumnSchema) -> None:
    """Raise InvalidArgument unless a predicate's raw cells mean the same values in both columns."""
    if built_for.type.is_binary and current.type.is_binary:
        return
    if (built_for.type, built_for.scale) != (current.type, current.scale):
        raise InvalidArgument(f"the predicate on column {current.name!r} was built for type {type_name(built_for)}, "
                              f"but the column now has type {type_name(current)}",
                              advice="open the altered table again and build the predicate from it")


@dataclass(frozen=True, slots=True)
class AllOf(_Condition):
    """Predicates that must all hold."""

    predicates: tuple[Predicate, ...]

    def __iter__(self) -> Iterator[Predicate]:
        return iter(self.predicates)


# The forms of predicates that scanners accept.
type Predicates = Predicate | AllOf | Iterable[Predicates]


def predicates_in(given: object) -> Iterator[Predicate]:
    """Yield the predicates in a predicate, in several joined by &, or in a list of either. Raises WrongType."""
    if isinstance(given, Column):
        given._alone()
    if not isinstance(given, _Condition) and (isinstance(given, str | bytes | dict) or not isinstance(given, Iterable)):
        raise WrongType(f"{given!r:.80} is not a predicate", advice="a comparison such as t['column'] >= value")
    if isinstance(given, _Condition):
        yield from given
        return
    for one in given:
        yield from predicates_in(one)


class Column:
    """A column of a table. Comparing it with a value (`==`, `<`, `<=`, `>`, `>=`) creates a Predicate.

    `!=` works only on a bool column, with `""`, or with the minimum or maximum of an integer type. NULL and NaN match
    no comparison. `and`, `or`, `not` and chained comparisons raise an error, because Python would drop a condition.
    """

    __hash__ = None     # type: ignore[assignment]      # == makes a predicate

    def __init__(self, spec: ColumnSchema) -> None:
        self.spec = spec
        """The column's name, type and attributes."""

    @property
    def name(self) -> str:
        """The column's name."""
        return self.spec.name

    def _compare(self, kind: PredicateKind, value: Any) -> Predicate:
        if is_missing(value):
            raise WrongType(f"column {self.name!r} cannot be compared with None", advice="is_null(), is_not_null()")
        if isinstance(value, list):
            raise WrongType(f"column {self.name!r} cannot be compared with a list",
                            advice="in_list(), or the text of a JSON array")
        if isinstance(value, Column | _Condition):
            raise WrongType(f"column {self.name!r} can only be compared with a constant value",
                            advice="filter the results")
        try:
            return Predicate(self.name, kind, (self._cell(value),), self.spec)
        except InvalidArgument:
            if kind == "eq" or (below := cell_below(self.spec, value)) is None:
                raise
        return Predicate(self.name, "le" if kind in ("lt", "le") else "gt", (below,), self.spec)

    def _cell(self, value: Any) -> bytes:
        return cell_of(self.spec, value)

    def __eq__(self, value: object) -> Predicate:       # type: ignore[override]
        return self._compare("eq", value)

    def __lt__(self, value: Any) -> Predicate:
        return self._compare("lt", value)

    def __le__(self, value: Any) -> Predicate:
        return self._compare("le", value)

    def __gt__(self, value: Any) -> Predicate:
        return self._compare("gt", value)

    def __ge__(self, value: Any) -> Predicate:
        return self._compare("ge", value)

    def __ne__(self, value: object) -> Predicate:       # type: ignore[override]
        """Kudu has no "not equal", so this works only for a bool column, and for the smallest or largest value of a
        type.
        """
        equal = self._compare("eq", value)
        kind, cell = self.spec.type, equal.cells[0]
        if kind.name == "BOOL":
            return Predicate(self.name, "eq", (bytes([not cell[0]]),), self.spec)
        if kind.is_binary and not cell:
            return Predicate(self.name, "gt", (cell,), self.spec)
        if kind.name in ("INT8", "INT16", "INT32", "INT64"):
            greatest = 2**(8 * kind.width_bytes - 1) - 1
            if (number := int.from_bytes(cell, "little", signed=True)) in (greatest, -greatest - 1):
                return Predicate(self.name, "lt" if number == greatest else "gt", (cell,), self.spec)
        raise InvalidArgument(f"column {self.name!r}: Kudu has no predicate for 'is not equal'",
                              advice="two scans, with < and >; or filter the results")

    def between(self, lower: Any, upper: Any, inclusive: Literal["both", "left", "right", "neither"] = "both") -> AllOf:
        """Match values from `lower` to `upper`. `inclusive` says which of the bounds are included."""
        if not isinstance(inclusive, str) or inclusive not in _BETWEEN:
            raise InvalidArgument(f"invalid value for inclusive: {inclusive!r}", advice=", ".join(map(repr, _BETWEEN)))
        first, last = _BETWEEN[inclusive]
        return AllOf((self._compare(first, lower), self._compare(last, upper)))

    def in_list(self, values: Iterable[Any]) -> Predicate:
        """Match any of the values. None is not allowed among them; use is_null() instead."""
        found = values_in(values, f"column {self.name!r}, in_list()", "in_list([value])", [self.name])
        return Predicate(self.name, "in", tuple(self._compare("eq", value).cells[0] for value in found), self.spec)

    def is_null(self) -> Predicate:
        """Match rows in which the column is NULL."""
        return Predicate(self.name, "null")

    def is_not_null(self) -> Predicate:
        """Match rows in which the column is not NULL."""
        return Predicate(self.name, "not_null")

    is_in = isin = in_list
    """The names of in_list() in polars and in pandas."""
    isnull = is_null
    """The name of is_null() in pandas."""
    notnull = is_not_null
    """The name of is_not_null() in pandas."""

    def __bool__(self) -> NoReturn:
        raise InvalidArgument(f"column {self.name!r} has no truth value, so it cannot be used with `and`, `or` or "
                              "`not`",
                              advice=f"t[{self.name!r}] == True; {_NO_TRUTH}")

    def _alone(self, *_: object) -> NoReturn:
        raise WrongType(f"column {self.name!r} alone is not a predicate",
                        advice=f"t[{self.name!r}] == value, in parentheses beside &")

    __and__ = __rand__ = __or__ = __ror__ = __invert__ = _alone

    def __contains__(self, value: object) -> NoReturn:
        raise InvalidArgument(f"column {self.name!r} does not support Python's `in` operator",
                              advice=f"t[{self.name!r}] == {value!r:.80}")

    def __repr__(self) -> str:
        return f"<Column {self.name!r} {self.spec.type.name}>"


# -- what predicates say about keys ------------------------------------------------------------------------------------
class KeyBounds(NamedTuple):
    """Only encoded keys in [lower, upper) can match; None leaves a bound open. `rest` has the remaining predicates."""

    lower: bytes | None
    upper: bytes | None
    rest: tuple[Predicate, ...]

    def within(self, lower: bytes | None, upper: bytes | None) -> tuple[bytes | None, bytes | None]:
        """Return the bounds of the keys that are also in [lower, upper)."""
        return (self.lower if lower is None else lower if self.lower is None else max(lower, self.lower),
                self.upper if upper is None else upper if self.upper is None else min(upper, self.upper))


def key_range(schema: Schema, predicates: Sequence[Predicate]) -> KeyBounds:
    """Turn equalities on a key prefix, and a range on the next key column, into a key range that replaces those
    predicates.
    """
    prefix = b""
    rest = list(predicates)
    last = schema.key_column_count - 1
    for i, column in enumerate(schema.key_columns):
        mine = [p for p in predicates if p.column == column.name]
        equal = next((p for p in mine if p.kind == "eq"), None)
        if equal is None:
            return _range_of(prefix, column, mine, rest, is_last=i == last)
        prefix += encode_key_cell(column, equal.cells[0], is_last=i == last)
        rest = [p for p in rest if p is not equal]
    return KeyBounds(prefix, prefix + b"\0", tuple(rest)) if last >= 0 else KeyBounds(None, None, tuple(rest))


def _range_of(prefix: bytes, column: ColumnSchema, mine: Sequence[Predicate], rest: Sequence[Predicate], *,
              is_last: bool) -> KeyBounds:
    lowers = [prefix] if prefix else []
    uppers = [prefix_end(prefix)]
    said = set()
    for predicate in mine:
        if not predicate.cells or predicate.kind == "bloom":
            continue
        encoded = [encode_key_cell(column, cell, is_last=is_last) for cell in predicate.cells]
        bounds = prefix + min(encoded), prefix + max(encoded)
        # The first key behind those whose column has a value: at the end of a key nothing follows a byte string.
        behind = [bound + b"\0" if is_last else prefix_end(bound) for bound in bounds]
        if predicate.kind in ("ge", "gt"):
            bound = bounds[0] if predicate.kind == "ge" else behind[0]
            if bound is None:
                continue
            lowers.append(bound)
        elif predicate.kind in ("le", "lt"):
            uppers.append(bounds[0] if predicate.kind == "lt" else behind[0])
        elif predicate.kind == "in":
            lowers.append(bounds[0])
            uppers.append(behind[-1])
            continue
        else:
            continue
        said.add(id(predicate))
    ends = [upper for upper in uppers if upper is not None]
    return KeyBounds(max(lowers, default=None), min(ends, default=None), tuple(p for p in rest if id(p) not in said))


def only_key(schema: Schema, lower: bytes | None, upper: bytes | None) -> bytes | None:
    """Return the only encoded key in [lower, upper), as clients request a row by key, or None if there may be others.
    """
    if lower is None or upper is None:
        return None
    if upper != lower + b"\0":
        if len(upper) != len(lower) or int.from_bytes(upper) != int.from_bytes(lower) + 1:
            return None
        if schema.key_columns[-1].type.is_binary:
            return None
    try:
        decode_key(schema, lower)       # a part of a key stands for many
    except BadFormat:
        return None
    return lower


def key_points(schema: Schema, predicates: Sequence[Predicate], most: int) -> list[bytes] | None:
    """Return the sorted encoded keys of an in-list on a single-column key, if it has at most `most`; otherwise None."""
    if schema.key_column_count != 1:
        return None
    [column] = schema.key_columns
    lists = [p for p in predicates if p.column == column.name and p.kind == "in" and len(p.cells) <= most]
    if not lists:
        return None
    shortest = min(lists, key=lambda p: len(p.cells))
    return sorted({encode_key_cell(column, cell, is_last=True) for cell in shortest.cells})
