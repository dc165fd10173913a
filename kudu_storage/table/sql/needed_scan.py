"""Scans a source for the rows that a query needs of it."""
from collections.abc import Iterator, Sequence
from typing import Final

from kudu_storage._native.rows import BestRows, BlockFilter, ColumnBlock, repeated_row
from kudu_storage.common.limits import MIB
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking, are_servable
from kudu_storage.table.sql.source import NeededRows, ReadPoint, Source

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
