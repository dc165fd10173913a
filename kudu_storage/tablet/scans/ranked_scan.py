"""Scans a tablet for the rows of some rankings (table/rankings.py), and leaves out most others.

- A ranking in key order is an ordered scan with a limit, in either direction.
- Any other reads store by store and drops each row that enough earlier ones precede. The last of those becomes a
  predicate for the rest of the scan, so that stores need not return, or even read, what cannot precede it.
- No predicate selects NaN, so a floating-point column that descends gets one only in rowsets that cannot hold NaN.
- Many columns grow with time and with the key. So a descending ranking begins with the last rows of the newest store,
  and an ascending one with the first rows of the oldest.
- A rowset's extreme is the bound of its zone map, unless a delta may set the column. No row of it precedes that, so it
  is not planned once enough rows do. Rowsets with the better extreme are read first.
- `min` and `max` first look for one row that has the best extreme. If there is one, no row of its rowset precedes it,
  so that is not read again. If not, as after a delete, nothing was returned.

Does blocking I/O. May not touch: the log, or files except through rowsets.
"""
import math
import operator
import struct
from collections.abc import Iterator, Sequence
from typing import Any, Final

from kudu_storage._native.rows import BestRows, ColumnBlock, Snapshot
from kudu_storage._native.stores import extreme_cell, may_have_nan
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.predicates import Predicate, PredicateKind, key_points, key_range
from kudu_storage.table.rankings import Ranking, key_direction
from kudu_storage.tablet.scans.descending_scan import DescendingScan
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.tablet_scan import POINTS_MAX, may_hold
from kudu_storage.tablet.stores.disk_rowset import PULSE, DiskRowSet
from kudu_storage.tablet.stores.pruning import ZONE_ROWS

# A store's scan is planned again, with a stricter predicate, after it has returned so many rows or blocks.
_REPLAN_ROWS = 2048
_REPLAN_BLOCKS: Final = 2
_REAL_LAYOUTS: Final = {"FLOAT": "<f", "DOUBLE": "<d"}
_COMPARISONS: Final = {"lt": operator.lt, "le": operator.le, "gt": operator.gt, "ge": operator.ge}


class RankedScan:
    """The rows of rankings whose columns the plan returns, in any order. Each use starts at the beginning."""

    def __init__(self, plan: ScanPlan, rankings: Sequence[Ranking]) -> None:
        lower, upper = key_range(plan.schema, plan.predicates).within(plan.lower, plan.upper)
        # The files of other rowsets must not be used, because open_files() leaves them closed.
        points = key_points(plan.schema, plan.predicates, POINTS_MAX)
        plan = plan._replace(rowsets=[one for one in plan.rowsets if may_hold(one, lower, upper, points)])
        self._plan, self._rankings = plan, rankings
        self.schema = plan.shown
        self._keyed = plan._replace(columns=list(dict.fromkeys([*self.schema.names, *plan.schema.primary_keys()])))
        self._keyed_schema = self._keyed.shown

    def open_files(self) -> None:
        """Open all the scan's files now, so that it can continue after their blocks are deleted."""
        self._keyed.scan().open_files()

    def blocks(self) -> Iterator[ColumnBlock]:
        plan = self._plan
        for ranking in self._rankings:
            # A ranking in key order is an ordered scan with a limit.
            match key_direction(plan.schema, plan.predicates, ranking):
                case "ascending":
                    yield from plan.scan(ordered=True, limit=ranking.limit)
                case "descending":
                    yield from DescendingScan(plan, limit=ranking.limit)
                case None:
                    yield from self._best(ranking)

    __iter__ = blocks

    def _best(self, ranking: Ranking) -> Iterator[ColumnBlock]:
        first, plan, read = ranking.order[0], self._plan, self.schema
        column = plan.schema.columns[plan.schema.names.index(first.name)]
        is_nan_first = first.descending and column.type.name in _REAL_LAYOUTS
        # No predicate selects NaN, so a rowset that may hold it is read without a bound.
        bounded_ids = {one.id for one in plan.rowsets
                       if not (is_nan_first and _may_hold_nan(one, column, plan.snapshot))}
        if bounded_ids or not is_nan_first:
            plan, read = self._keyed, self._keyed_schema
        best = BestRows(read, self.schema, [(read.names.index(name), down) for name, down in ranking.order],
                        ranking.limit)
        extremes = _extremes(plan, column, first.descending)
        if extremes and ranking.limit == len(ranking.order) == 1:
            yield from _with_extreme(plan, column, *next(iter(extremes.items())), best)
        stores = _stores(plan, list(extremes), first.descending)
        while stores:
            store, work = stores.pop(), 0
            is_bounded = store.rowsets[0].id in bounded_ids if store.rowsets else not is_nan_first
            bound = _bound(column, ranking, best) if is_bounded else ()
            # Enough rows precede the best that this rowset can have.
            if store.rowsets and _rules_out(bound, column, extremes.get(store.rowsets[0])):
                continue
            is_filling = is_bounded and best.last_cells() is None
            is_from_end = is_filling and first.descending       # Many columns grow with the key.
            bounded = store._replace(predicates=(*plan.predicates, *bound))
            for block in (DescendingScan(bounded) if is_from_end
                          else bounded.scan(ordered=True, batch_rows=_REPLAN_ROWS if is_filling else None)):
                found = best.add(block) if len(block) else PULSE
                if plan.holdings is not None:
                    plan.holdings[id(self)] = (best.held_rows,)
                if len(found) or plan.pulses:
                    yield found
                if not len(block) or not is_bounded:
                    continue
                work += max(len(block), _REPLAN_ROWS // _REPLAN_BLOCKS)
                if (best.last_cells() is not None if is_filling
                        else work >= _REPLAN_ROWS and _bound(column, ranking, best) != bound):
                    key = _last_key(plan.schema, block)
                    stores.append(store._replace(upper=key) if is_from_end else store._replace(lower=key + b"\0"))
                    break
            if plan.holdings is not None:
                plan.holdings.clear()


def _extremes(plan: ScanPlan, column: ColumnSchema, descending: bool) -> dict[DiskRowSet, bytes]:
    """Return the extremes of those rowsets that have one, the best first."""
    cells = {}
    for rowset in plan.rowsets if column.type.name != "BOOL" else ():       # the bounds of BOOL need not be values
        if (file := rowset.column(column.id)) is not None and not _may_be_set(rowset, column, plan.snapshot):
            cell = extreme_cell(file.metadata, column.type.width_bytes, descending)
            if cell is not None and _is_finite(column, cell):
                cells[rowset] = cell
    return dict(sorted(cells.items(), key=lambda item: _comparable(column, item[1]), reverse=descending))


def _with_extreme(plan: ScanPlan, column: ColumnSchema, rowset: DiskRowSet, extreme: bytes,
                  best: BestRows) -> Iterator[ColumnBlock]:
    """Yield one row that has the rowset's extreme, if any is left, which spares reading the others."""
    store = plan._replace(rowsets=[rowset], memory=(),
                          predicates=(*plan.predicates, Predicate(column.name, "eq", (extreme,))))
    for block in store.scan(limit=1, batch_rows=None if plan.predicates else ZONE_ROWS):
        yield best.add(block) if len(block) else PULSE
    if plan.holdings is not None:
        plan.holdings.clear()


def _stores(plan: ScanPlan, by_extreme: Sequence[DiskRowSet], descending: bool) -> list[ScanPlan]:
    """Return a plan for each store, with the one to read first at the end."""
    known, ranked = set(by_extreme), reversed(by_extreme)
    by_age = sorted(plan.rowsets, key=lambda one: one.id, reverse=not descending)
    flushed = [plan._replace(rowsets=[next(ranked) if one in known else one], memory=()) for one in by_age]
    memory = [plan._replace(rowsets=(), memory=[one]) for one in plan.memory if one.row_count]
    return flushed + memory if descending else memory[::-1] + flushed


def _rules_out(bound: Sequence[Predicate], column: ColumnSchema, extreme: bytes | None) -> bool:
    """Whether not even a rowset's extreme satisfies the result of _bound()."""
    if extreme is None or not bound or not bound[0].cells:
        return False
    return not _COMPARISONS[bound[0].kind](_comparable(column, extreme), _comparable(column, bound[0].cells[0]))


def _comparable(column: ColumnSchema, cell: bytes) -> Any:
    if layout := _REAL_LAYOUTS.get(column.type.name):
        return struct.unpack(layout, cell)[0]
    return cell if column.type.is_binary else int.from_bytes(cell, "little", signed=True)


def _is_finite(column: ColumnSchema, cell: bytes) -> bool:
    return column.type.name not in _REAL_LAYOUTS or math.isfinite(_comparable(column, cell))


def _may_hold_nan(rowset: DiskRowSet, column: ColumnSchema, snapshot: Snapshot) -> bool:
    """False only if the column's zone map has no NaN, and no delta may set the column."""
    file = rowset.column(column.id)
    return file is None or may_have_nan(file.metadata, column.type.width_bytes) or _may_be_set(rowset, column, snapshot)


def _may_be_set(rowset: DiskRowSet, column: ColumnSchema, snapshot: Snapshot) -> bool:
    """Whether a delta may give a cell of the column another value than the base data has."""
    return not column.is_key and (
        any(store is not None and store.change_count for store in (rowset.memory, rowset.flushing))
        or any(one.matters(snapshot) and one.may_set(column.id) for one in (*rowset.undo_files, *rowset.redo_files)))


def _last_key(schema: Schema, block: ColumnBlock) -> bytes:
    cells = dict(zip(block.schema.names, block.cells(len(block) - 1), strict=True))
    return encode_key(schema, [cells[name] or b"" for name in schema.primary_keys()], bytes_max=None)


def _bound(column: ColumnSchema, ranking: Ranking, best: BestRows) -> tuple[Predicate, ...]:
    """Return a predicate on the first sort column that holds for each row that may yet be among the first."""
    if (cells := best.last_cells()) is None:
        return ()
    cell, may_tie = cells[0], len(ranking.order) > 1
    if cell is None:
        return () if may_tie else (Predicate(column.name, "not_null"),)
    if not _is_finite(column, cell):
        return ()
    kinds: tuple[PredicateKind, PredicateKind] = ("gt", "ge") if ranking.order[0].descending else ("lt", "le")
    return (Predicate(column.name, kinds[may_tie], (cell,)),)
