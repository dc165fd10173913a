"""An open tablet as a source for query engines."""
import functools
import os
from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
from kudu_storage.table.sql.source import ReadPoint, Source, Target
from kudu_storage.table.trial import TrialTarget
from kudu_storage.tablet.backends.options import TabletSettings
from kudu_storage.tablet.writes.sole_leader import SoleLeader
lazy from kudu_storage.embedded.ports import PublicTablet
lazy from kudu_storage.embedded.shared.guest_writes import GuestLeader
lazy from kudu_storage.embedded.sql_ddl import run_ddl
lazy from kudu_storage.schema.row_codec import RowOp
lazy from kudu_storage.table.sql.ddl import DdlResult, Listing, Statement
lazy from kudu_storage.tablet.scans.scanner import Scanner

_THREADS_MAX: Final = 8


class TabletSource:
    """Implements query.source.Source. The first scan of a query reads all operations applied so far."""

    def __init__(self, tablet: PublicTablet) -> None:
        self._tablet = tablet
        self.schema, self.origin, self.table_id = tablet.schema, tablet, tablet.tablet_id

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        with self._opened(columns, predicates, limit, at) as scanner:
            yield from scanner.blocks()

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        with self._opened(columns, predicates, None, at) as scanner:
            yield from scanner._opened().ranked(rankings)

    def _opened(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
                at: ReadPoint) -> Scanner:
        scanner = self._scanner(columns, predicates, limit, at)
        with at.lock:
            # The latest rows can always be read, even without history or on a full disk. A snapshot may be refused.
            latest = scanner._opened().moment
            if at.timestamp is None:
                at.timestamp = scanner._opener.later_moment(latest)
        if latest > at.timestamp:
            scanner.close()
            scanner = self._scanner(columns, predicates, limit, at).set_snapshot(at.timestamp)
        return scanner

    def _scanner(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
                 at: ReadPoint) -> Scanner:
        scanner = self._tablet.scanner().set_projected_column_names(columns).add_predicates(predicates)
        if limit is None:
            scanner.set_threads(min(len(os.sched_getaffinity(0)), _THREADS_MAX))
        else:
            scanner.set_limit(limit)
        return scanner.set_fault_tolerant(self.table_id in at.ordered)

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return [self]

    def estimate_rows(self) -> int:
        return self._tablet._backend.estimate_rows()


class TabletCatalog:
    """Implements query.source.WritableCatalog, with the tablet as its only table."""

    def __init__(self, tablet: PublicTablet) -> None:
        self._tablet = tablet

    def names(self) -> Sequence[str]:
        return [self._tablet.table_name]

    def open(self, name: str) -> Source:
        return TabletSource(self._tablet)

    def open_for_writing(self, name: str) -> Target:
        tablet = self._tablet
        return Target(tablet, None, self.open(name), functools.partial(tablet.apply_arrow, on_error="collect"),
                      self._trial_target)

    def _trial_target(self, op: RowOp) -> TrialTarget:
        """A guest of a shared tablet goes by its own options, which should be the owner's too."""
        writer = self._tablet._backend.writer()
        limits = writer.rows.limits if isinstance(writer, SoleLeader) else \
            TabletSettings.of(cast("GuestLeader", writer).rows.link.arguments).limits
        return TrialTarget(op, limits.cell_bytes, key_bytes_max=limits.key_bytes,
                           version_column=self._tablet._backend.version_column)

    def run_ddl(self, statement: Statement, time_zone: str, query_schema: Any = None) -> DdlResult | Listing:
        return run_ddl(self._tablet, statement, time_zone)
