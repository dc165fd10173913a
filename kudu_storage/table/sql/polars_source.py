"""A source as a polars LazyFrame, with projections, limits and filters pushed down.

- A condition is pushed down only if it selects the same rows there. Polars filters the result again, so a condition
  that is not understood costs only time.
- Polars gets at least one frame, because older versions panic without one. If it asks for no columns, the frames still
  have their number of rows; older versions need a column for that.
- For sort().head(), some versions add a "dynamic predicate" that only their engine can evaluate. It is a hint about
  rows that may be skipped, and is ignored.
- Polars scans a frame once for each use in a query, and assumes that all scans return the same rows in one order. It
  plans all uses on one thread before it starts any. So the uses that a thread plans share a snapshot until one starts,
  and a table with several uses is read in key order.
- Before version 2, polars may keep a plan and run it much later. There each use has its own snapshot, in key order.
"""
import inspect
import json
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final
from weakref import WeakValueDictionary

lazy import polars
lazy from polars.exceptions import PolarsError
lazy from polars.io.plugins import register_io_source

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.errors import MissingExtra
from kudu_storage.table.result import ScanResult, polars_frame
from kudu_storage.table.sql.conditions import (
    IN_LIST_VALUES_MAX,
    MIRRORED,
    And,
    Condition,
    Micros,
    Not,
    Or,
    Test,
    TestKind,
    push_down,
)
from kudu_storage.table.sql.source import ReadPoint, Source

_COMPARISONS: Final[dict[str, TestKind]] = {
    "Eq": "eq", "NotEq": "ne", "Lt": "lt", "LtEq": "le", "Gt": "gt", "GtEq": "ge"}
_BETWEEN: Final[dict[str, tuple[TestKind, TestKind]]] = {
    "Both": ("ge", "le"), "Left": ("ge", "lt"), "Right": ("gt", "le"), "None": ("gt", "lt")}


class _Plan:
    """The uses of sources in one query. Polars' plan owns it, so it ends with a plan that is not run."""

    def __init__(self) -> None:
        self.has_started = False
        self._used: set[str] = set()
        self._repeated: set[str] = set()
        self._read_points: dict[object, ReadPoint] = {}     # by origin

    def add_use(self, source: Source) -> ReadPoint:
        (self._repeated if source.table_id in self._used else self._used).add(source.table_id)
        return self._read_points.setdefault(source.origin, ReadPoint(None, self._repeated))


# The last plan of each thread. A threading.local would lose its values between two calls from one of polars' threads.
_plans: WeakValueDictionary[int, _Plan] = WeakValueDictionary()


def lazy_frame(source: Source) -> Any:
    """Return the source as a polars.LazyFrame. Raises MissingExtra."""
    try:
        import polars.io.plugins
    except ImportError as error:
        raise MissingExtra("scan_polars() needs the package polars 1.22 or newer, which cannot be imported",
                           advice="pip install 'kudu-storage[polars]'") from error
    version = tuple(map(int, polars.__version__.split(".")[:2]))
    if version < (1, 22):       # they drop filters that they cannot pass on
        raise MissingExtra(f"scan_polars() needs polars 1.22 or newer, not {polars.__version__}",
                           advice="pip install --upgrade polars, or use to_polars()")
    schema = polars_frame(ScanResult(source.schema, [])).schema
    if version < (2, 0):        # It may keep a plan, and run it much later.
        return _scan(source, schema, lambda: None)
    return polars.LazyFrame(schema=schema).pipe_with_schema(lambda _frame, _schema: _planned_scan(source, schema))


def _planned_scan(source: Source, schema: Any) -> Any:
    """Return the frame for one use in the query that this thread is planning."""
    # Polars keeps the plan of collect_schema() but never runs it. Its uses would slow down the next query.
    if any(frame.f_code.co_name == "collect_schema" for frame, _ in islice(traceback.walk_stack(sys._getframe()), 5)):
        return _scan(source, schema, lambda: None)
    last = _plans.get(threading.get_ident())
    plan = _plans[threading.get_ident()] = _Plan() if last is None or last.has_started else last
    unused = [plan.add_use(source)]

    def start() -> ReadPoint | None:
        plan.has_started = True
        return unused.pop() if unused else None

    return _scan(source, schema, start)


def _scan(source: Source, schema: Any, start: Callable[[], ReadPoint | None]) -> Any:
    """Return a frame. `start` gives each scan its snapshot, or None if the rest of its query is unknown."""
    def read(columns: list[str] | None, condition: Any, row_count: int | None, _: int | None) -> Iterator[Any]:
        return _frames(source, columns, condition, row_count, start() or ReadPoint(None, [source.table_id]))

    return register_io_source(read, schema=schema)


def _frames(source: Source, columns: list[str] | None, condition: Any, row_count: int | None,
            at: ReadPoint) -> Iterator[Any]:
    conditions = [] if condition is None else _conjuncts(condition)
    names = source.schema.names
    if columns is not None:
        if not columns and not _has_frames_without_columns():       # Older versions need a column to count rows.
            columns = names[:1]
        names = list(dict.fromkeys([*columns, *(name for one in conditions for name in one.meta.root_names())]))
    # A limit counts the table's rows, whatever the condition says to them.
    pushed = And([_understood(one) for one in conditions] if row_count is None else [])
    predicates = push_down(source.schema, pushed, nan_is_greatest=True).predicates
    schema = source.schema.project(names)

    def frame_of(blocks: list[ColumnBlock]) -> Any:
        result = ScanResult(schema, blocks)
        frame = polars_frame(result) if result.num_columns else polars.DataFrame(height=result.num_rows)
        if conditions:
            frame = frame.filter(*conditions)
        if columns is None:
            return frame
        return frame.select(columns) if columns else polars.DataFrame(height=frame.height)

    is_empty = True
    for block in source.scan(names, predicates, row_count, at) if row_count != 0 else ():
        is_empty = False
        yield frame_of([block])
    if is_empty:                        # Older versions panic without a frame.
        yield frame_of([])


def _has_frames_without_columns() -> bool:
    """Whether this version of polars can make a frame that has rows and no columns."""
    return "height" in inspect.signature(polars.DataFrame).parameters


def _tree_of(expression: Any) -> dict[str, Any]:
    """The expression as polars serializes it; empty if it cannot."""
    try:
        tree = json.loads(expression.meta.serialize(format="json"))
    except (PolarsError, TypeError, ValueError):
        return {}
    return tree if isinstance(tree, dict) else {}


def _conjuncts(condition: Any) -> list[Any]:
    """The parts of a condition that must all hold, without the optimizer's hints."""
    tree = _tree_of(condition)
    if tree.get("BinaryExpr", {}).get("op") in ("And", "LogicalAnd"):
        return [part for operand in reversed(condition.meta.pop()) for part in _conjuncts(operand)]
    return [] if tree.get("Display", {}).get("fmt_str", "").startswith("dynamic_pred") else [condition]


def _understood(expression: Any) -> Condition:
    """Translate one conjunct, or return None."""
    try:
        return _condition(expression, _tree_of(expression))
    except (TypeError, ValueError, LookupError, OverflowError, AttributeError, RecursionError):
        return None                     # another version of polars, or a constant that Python cannot hold


def _condition(expression: Any, tree: Any) -> Condition:
    operands = expression.meta.pop()[::-1]
    match tree:
        case {"Column": name}:
            return Test(name, "eq", [True])
        case {"BinaryExpr": {"op": "And" | "LogicalAnd" | "Or" | "LogicalOr" as op, "left": left, "right": right}}:
            parts = [_condition(operands[0], left), _condition(operands[1], right)]
            return And(parts) if op.endswith("And") else Or(parts)
        case {"BinaryExpr": {"op": op, "left": {"Column": name}, "right": {"Literal": _}}} if op in _COMPARISONS:
            return _comparison(name, _COMPARISONS[op], operands[1])
        case {"BinaryExpr": {"op": op, "left": {"Literal": _}, "right": {"Column": name}}} if op in _COMPARISONS:
            return _comparison(name, MIRRORED[_COMPARISONS[op]], operands[0])
        case {"Function": {"function": {"Boolean": "Not"}, "input": [operand]}}:
            return Not(_condition(operands[0], operand))
        case {"Function": {"function": function, "input": [{"Column": name}, *others]}} if all(
                "Literal" in other for other in others):
            return _of_function(name, function, operands[1:])
    return None


def _of_function(name: str, function: Any, literals: list[Any]) -> Condition:
    match function:
        case {"Boolean": "IsNull"}:
            return Test(name, "null")
        case {"Boolean": "IsNotNull"}:
            return Test(name, "not_null")
        case {"Boolean": {"IsBetween": {"closed": closed}}}:
            return And([_comparison(name, *bound) for bound in zip(_BETWEEN[closed], literals, strict=True)])
        case {"Boolean": "IsIn" | {"IsIn": _}}:
            return Test(name, "in", _values(literals[0]))
        case {"StringExpr": "StartsWith"} | {"BinaryExpr": "StartsWith"}:
            return _comparison(name, "prefix", literals[0])
    return None


def _comparison(name: str, kind: TestKind, literal: Any) -> Condition:
    values = _values(literal)
    return Test(name, kind, values) if len(values) == 1 else None


def _values(literal: Any) -> list[Any]:
    """Return the values of a literal, or of the list that it holds, in the types that `conditions` expects."""
    series = polars.select(literal).to_series()
    if series.dtype == polars.List:
        series = series.item()
    series = series.head(IN_LIST_VALUES_MAX + 1)        # enough to be refused
    if isinstance(series.dtype, polars.Datetime) and series.dtype.time_zone and series.dtype.time_unit == "us":
        return [value if value is None else Micros(value) for value in series.to_physical()]
    return list(series.to_list())
