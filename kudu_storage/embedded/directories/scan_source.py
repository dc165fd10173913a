"""A table in servers' directories as a Source of the scan interface. Read-only and thread-safe.

- A tablet's log is replayed when a query needs the tablet, unless its files are unchanged since the last time. All
  scans of one query or transaction read the same rows of it. A transaction omits what was written after its start.
- A scan fails before its first row if its predicates do not exclude every missing part of the table.
- Stores are read by column id, so a replica with an older schema version gives the same columns as the others.
"""
import contextlib
import copy
import logging
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from kudu_storage._native.rows import ColumnBlock, Snapshot
from kudu_storage.common import hybrid_time
from kudu_storage.embedded.directories.replicas import (
    OR_ALLOW_MISSING,
    ReplaySettings,
    ReplicaOnDisk,
    open_best,
    replica_stamp,
)
from kudu_storage.embedded.directories.tables import Part, TableLayout
from kudu_storage.errors import KuduStorageError, NotFound, ViewOutdated
from kudu_storage.schema.schema import Schema
from kudu_storage.table.partition_pruner import Pruner
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
from kudu_storage.table.sql.source import Moment, ReadPoint, Source
from kudu_storage.tablet.backends.view import FixedRows
from kudu_storage.tablet.scans.ranked_scan import RankedScan
from kudu_storage.tablet.scans.read_ahead import in_any_order, in_order
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.tablet_scan import limited

_log = logging.getLogger(__name__)
_PARTS_SHOWN: Final = 5
_THREADS_MAX: Final = 8


class LazyTablet:
    """The ready replicas of a tablet, and the rows of the best one once they are needed."""

    def __init__(self, replicas: Sequence[ReplicaOnDisk], settings: ReplaySettings) -> None:
        self.replicas = replicas
        self._settings = settings
        self._lock = threading.Lock()
        self._stamp: object = None
        self._by_query: WeakKeyDictionary[Moment, tuple[FixedRows, int]] = WeakKeyDictionary()
        self.opened: FixedRows | None = None

    def rows(self, at: ReadPoint) -> tuple[FixedRows, int]:
        """Return the rows that a query reads, and its hybrid time in them."""
        with self._lock:
            if self.opened is not None:
                self.opened.require_usable()
            if (moment := at.moment) not in self._by_query:
                stamp = replica_stamp(self.replicas)
                if self.opened is None or stamp != self._stamp:
                    self.opened = None      # its memory goes first
                    self.opened, self._stamp = open_best(self.replicas, self._settings), stamp
                latest, until = self.opened.now(), moment.timestamp
                if until is None and latest <= hybrid_time.now():       # Otherwise the files are from a clock ahead.
                    until = moment.began
                self._by_query[moment] = self.opened, latest if until is None else min(until, latest)
            return self._by_query[moment]

    def close(self) -> None:
        with self._lock:
            for rows in {self.opened, *(rows for rows, _ in self._by_query.values())}:
                if rows is not None:
                    rows.close()


@dataclass(frozen=True, slots=True)
class TableSource:
    """A table, or some of its tablets. `tablets` stands beside `layout.present`.

    `warnings` are logged and removed by the first scan, because listing a table does not call for them.
    """

    name: str
    layout: TableLayout
    tablets: Sequence[LazyTablet]
    allow_missing: bool
    warnings: list[str]

    @property
    def schema(self) -> Schema:
        return self.layout.schema

    @property
    def origin(self) -> object:
        return self.layout

    @property
    def table_id(self) -> str:
        return self.name

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        tablets = [tablet for _, tablet in self._needed(predicates)]
        threads = min(len(os.sched_getaffinity(0)), _THREADS_MAX) if limit is None else 1
        scan = partial(self._scan_tablet, columns, predicates, limit, (), at, max(1, threads // max(1, len(tablets))))
        blocks = (in_order if self.name in at.ordered else in_any_order)(
            [partial(scan, tablet) for tablet in tablets], threads)
        yield from blocks if limit is None else limited(blocks, limit)

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        yield from in_any_order([partial(self._scan_tablet, columns, predicates, None, rankings, at, 1, tablet)
                                 for _, tablet in self._needed(predicates)],
                                min(len(os.sched_getaffinity(0)), _THREADS_MAX))

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return [replace(self, layout=replace(self.layout, present=[part], missing=()), tablets=[tablet])
                for part, tablet in self._needed(predicates)]

    def estimate_rows(self) -> int | None:
        """Add to the flushed rows as many in memory as the replayed tablets have on average."""
        if not self.tablets:
            return 0
        try:
            opened = [rows for tablet in self.tablets if (rows := tablet.opened)] \
                or [self.tablets[0].rows(ReadPoint())[0]]
        except KuduStorageError:
            return None         # a scan that needs the tablet reports it
        in_memory = sum(store.row_count for rows in opened for store in rows.view.memrowsets)
        return in_memory * len(self.tablets) // len(opened) + sum(
            rowset.live_row_count or 0 for tablet in self.tablets for rowset in tablet.replicas[0].superblock.rowsets)

    def _needed(self, predicates: Sequence[Predicate]) -> list[tuple[Part, LazyTablet]]:
        """Return the tablets that may have matching rows. Raises NotFound or InvalidArgument."""
        if self.layout.conflict is not None:
            raise copy.copy(self.layout.conflict)
        pruners = {}
        for part in (*self.layout.present, *self.layout.missing):
            if id(part.partitions) not in pruners:
                pruners[id(part.partitions)] = Pruner(part.partitions, predicates)

        def may_match(part: Part) -> bool:
            return pruners[id(part.partitions)].may_match(part.partition)

        if not self.allow_missing and (missing := list(filter(may_match, self.layout.missing))):
            raise NotFound(missing_text(self.name, missing), advice=_advice(missing))
        with contextlib.suppress(IndexError):
            while True:
                _log.warning("%s", self.warnings.pop())
        return [pair for pair in zip(self.layout.present, self.tablets, strict=True) if may_match(pair[0])]

    def _scan_tablet(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
                     rankings: Sequence[Ranking], at: ReadPoint, threads: int,
                     tablet: LazyTablet) -> Iterator[ColumnBlock]:
        rows, moment = tablet.rows(at)
        snapshot, view = rows.read_point(lambda: Snapshot(moment))
        if view.schema_version > self.layout.schema_version:
            kept = {column.id for column in view.schema}
            used = {*columns, *(predicate.column for predicate in predicates)}
            if dropped := [column.name for column in self.schema if column.name in used and column.id not in kept]:
                raise ViewOutdated(f"column {dropped[0]!r} was dropped from table {self.name!r}")
        try:
            # Stores are read by column id, so an older schema version gives the same columns.
            plan = ScanPlan(view.rowsets, view.memrowsets, self.schema, snapshot, columns, predicates)
            for block in (RankedScan(plan, rankings) if rankings
                          else plan.scan(ordered=self.name in at.ordered, limit=limit, threads=threads)):
                if len(block):
                    yield block
        except KuduStorageError as error:
            rows.require_usable()
            if rows.explained(error) is error:
                raise
            raise ViewOutdated(f"a server rewrote the files of tablet {rows.tablet_id} while they were read",
                               advice="run the query again") from error


@dataclass(frozen=True, slots=True)
class CurrentSource:
    """A table whose tablets are looked up for each scan, because a relation or a lazy frame may be run much later."""

    schema: Schema
    origin: object
    table_id: str
    look_up: Callable[[], TableSource]

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        yield from self._current().scan(columns, predicates, limit, at)

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        yield from self._current().scan_ranked(columns, predicates, rankings, at)

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return self._current().split(predicates)

    def estimate_rows(self) -> int | None:
        return self._current().estimate_rows()

    def _current(self) -> TableSource:
        table = self.look_up()
        if table.schema is not self.schema and table.schema != self.schema:
            raise ViewOutdated(f"the columns of table {table.name!r} have changed", advice="a new query")
        return table


def missing_text(name: str, missing: Sequence[Part]) -> str:
    """Say which parts of a table the directories lack, and whether they are known to exist."""
    known = [part for part in missing if not part.is_uncovered_range]
    if known:
        return f"table {name!r} is incomplete: these directories have no usable replica of {_listed(known)}"
    return (f"table {name!r} may be incomplete: no replica in these directories covers {_listed(missing)}, and only "
            "the masters know whether the table has tablets there")


def _advice(missing: Sequence[Part]) -> str:
    whose = "a master" if all(part.is_uncovered_range for part in missing) else "the other tablet servers"
    return f"add the directories of {whose}, {OR_ALLOW_MISSING}"


def _listed(parts: Sequence[Part]) -> str:
    more = f", and {len(parts) - _PARTS_SHOWN} more" if len(parts) > _PARTS_SHOWN else ""
    return "; ".join(map(str, parts[:_PARTS_SHOWN])) + more
