"""A source as DuckDB 2 scans it: with projections, filters and an estimate of the number of rows.

- DuckDB does not apply a filter that was accepted, so only exact ones are.
- DuckDB asks for the schema whenever it binds a table, by which `Snapshots` tells queries apart.
- For count(*), DuckDB reads a table's first column. A connection therefore puts a placeholder there, which its view
  hides and which costs no transfer.
"""
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, cast

from kudu_storage._native.rows import ArrowStream, BestRows, BlockFilter, ColumnBlock, repeated_row, restored
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking, are_servable
from kudu_storage.table.sql.conditions import And, Condition, Micros, Not, Or, PushedDown, Test, TestKind, push_down
from kudu_storage.table.sql.estimates import FILTERED_SHARE
from kudu_storage.table.sql.snapshots import Snapshots
from kudu_storage.table.sql.source import NeededRows, ReadPoint, Source

# -- the rows that a query needs ---------------------------------------------------------------------------------------
_FILLER_ROWS_MAX: Final = 1 << 17
_FILLER_BYTES_MAX: Final = 4 * MIB


def scan_needed(source: Source, columns: Sequence[str], predicates: Sequence[Predicate], need: NeededRows | None,
                at: ReadPoint) -> Iterator[ColumnBlock]:
    """Return at least the needed rows among those that satisfy the predicates, which are the engine's own."""
    if need is None or source.table_id in at.ordered:
        return source.scan(columns, predicates, None, at)
    is_filtered = need.unproven <= {one.column for one in predicates}
    predicates = list(dict.fromkeys([*predicates, *need.predicates]))
    if not is_filtered or not are_servable(need.rankings, columns):
        return source.scan(columns, predicates, need.limit if is_filtered else None, at)
    if need.is_counted:
        return _counted(source, columns, predicates, need.rankings, at)
    return source.scan_ranked(columns, predicates, need.rankings, at)


def _counted(source: Source, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
             at: ReadPoint) -> Iterator[ColumnBlock]:
    """Yield the row of each ranking of one row, and then copies of one, until there are as many as rows match."""
    left = sum(map(len, source.scan((), predicates, None, at)))
    if left <= len(rankings):
        yield from source.scan(columns, predicates, None, at)
        return
    schema = source.schema.project(columns)
    finders = [BestRows(schema, schema, [(columns.index(name), down) for name, down in order], 1)
               for order, _ in rankings]
    rows: dict[BestRows, ColumnBlock] = {}
    for block in source.scan_ranked(columns, predicates, rankings, at):
        rows.update((finder, found) for finder in finders if len(found := finder.add(block)))
    if not rows:        # their range partitions were dropped after they were counted
        return
    yield from rows.values()
    left -= len(rows)
    row = rows[finders[0]]
    filler = repeated_row(row, min(left, _FILLER_ROWS_MAX, 1 + _FILLER_BYTES_MAX // (1 + row.cell_bytes)))
    for first in range(0, left, len(filler)):
        yield BlockFilter(schema, schema, ()).apply(filler, left - first)


# -- DuckDB's protocol -------------------------------------------------------------------------------------------------
_COMPARISONS: Final[dict[str, TestKind]] = {"=": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}
_NULL_TESTS: Final[dict[str, TestKind]] = {"IS NULL": "null", "IS NOT NULL": "not_null"}
_PLACEHOLDER: Final = ColumnSchema("kudu_storage_row_placeholder", BY_NAME["INT8"])


class DuckDbScan:
    """The methods of DuckDB's ArrowScanSource. `source` may be replaced by one with the same `source_schema`."""

    obj = None
    one_shot = pull_under_gil = schema_is_stable = False

    def __init__(self, source: Source, snapshots: Snapshots, *, has_placeholder: bool) -> None:
        self.source, self.source_schema = source, source.schema
        self._snapshots = snapshots
        # For count(*), DuckDB reads the first column, and the placeholder costs no transfer.
        self._declared = Schema((_PLACEHOLDER, *map(_plain, source.schema))) if has_placeholder else source.schema

    def __arrow_c_schema__(self) -> object:
        self._snapshots.bind(self.source.table_id)      # DuckDB asks at each binding, which tells queries apart.
        return ArrowStream(self._declared, (), narrow_decimals=True).__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """DuckDB accepts only objects that have this method, though it calls stream()."""
        return self.stream(None, ())[0]

    def rows(self) -> int | None:
        share = FILTERED_SHARE if self._snapshots.is_filtered(self.source.table_id) else 1
        return math.ceil(share * (self.source.estimate_rows() or 0)) or None

    def accepts(self, predicate: Any) -> bool:
        return self._pushed_down(predicate).is_exact        # DuckDB does not apply an accepted filter again.

    def stream(self, columns: Sequence[int] | None, filters: Sequence[Any]) -> tuple[object, bool]:
        source = self.source
        wanted = self._declared.columns if columns is None else [self._declared.columns[index] for index in columns]
        names = [column.name for column in wanted if column is not _PLACEHOLDER]
        pushed = [self._pushed_down(node) for node in filters]
        if not all(one.is_exact for one in pushed):     # DuckDB relies on us for these filters.
            raise InvalidArgument("the table was altered while the query was planned", advice="run the query again")
        predicates = [predicate for one in pushed for predicate in one.predicates]
        schema = source.schema.project(names)
        at = self._snapshots.current()
        blocks = (at.evaluation and at.evaluation.opened(source, names, predicates, at)) \
            or scan_needed(source, names, predicates, at.needs.get(source.table_id), at)
        if len(names) < len(wanted):
            schema = Schema(tuple(wanted))
            blocks = _with_placeholders(blocks, schema, wanted.index(_PLACEHOLDER))
        return ArrowStream(schema, blocks, narrow_decimals=True).__arrow_c_stream__(), True

    def _pushed_down(self, node: Any) -> PushedDown:
        try:
            return push_down(self.source.schema, _condition(node), nan_is_greatest=True)
        except RecursionError:
            return PushedDown((), False)


class BindWatch:
    """A table without rows that reports each bind, for a source that cannot. It uses only Arrow's protocol."""

    def __init__(self, source: Source, snapshots: Snapshots) -> None:
        self._schema, self.table_id, self._snapshots = source.schema, source.table_id, snapshots

    def __arrow_c_schema__(self) -> object:
        self._snapshots.bind(self.table_id)
        return ArrowStream(self._schema, ()).__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return ArrowStream(self._schema, ()).__arrow_c_stream__()


def _plain(column: ColumnSchema) -> ColumnSchema:
    """Return a column that may follow the placeholder in a schema: one that is no key and has no ID."""
    return replace(column, is_key=False, id=None) if column.is_key or column.id is not None else column


def _condition(node: Any) -> Condition:
    """Translate a node of duckdb._sources.nodes."""
    kind, operator = type(node).__name__, getattr(node, "op", None)
    if kind == "Binary" and operator in ("AND", "OR"):
        parts = [_condition(node.left), _condition(node.right)]
        return And(parts) if operator == "AND" else Or(parts)
    if kind == "Binary" and operator in _COMPARISONS:
        return _test(node.left, _COMPARISONS[operator], [node.right])
    if kind == "Unary" and operator == "NOT":
        return Not(_condition(node.operand))
    if kind == "Postfix" and operator in _NULL_TESTS:
        return _test(node.operand, _NULL_TESTS[operator], [])
    return _test(node.operand, "in", node.values) if kind == "In" else None


def _test(column: Any, kind: TestKind, literals: Sequence[Any]) -> Condition:
    if type(column).__name__ != "Col" or len(column.parts) != 1 or any(type(one).__name__ != "Lit" for one in literals):
        return None
    return Test(column.parts[0], kind, [
        Micros(one.value) if one.type == "TIMESTAMP WITH TIME ZONE" and isinstance(one.value, int) else one.value
        for one in literals])


def _with_placeholders(blocks: Iterator[ColumnBlock], schema: Schema, place: int) -> Iterator[ColumnBlock]:
    for block in blocks:
        _, row_count, columns = cast("tuple[Any, ...]", block.__reduce__())[1]
        yield restored(schema, row_count, [*columns[:place], (None, bytes(row_count), b""), *columns[place:]])
