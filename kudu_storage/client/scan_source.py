"""A cluster's tables as sources for query engines."""
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.blocking_client import BlockingClient, BlockingOpenTable
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.table_scan import (
    MAP_FRESH_S,
    TableScan,
    leave_no_room,
    matching,
    tablets_with_matches,
)
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec
from kudu_storage.client.scan_pass import ScanPass
from kudu_storage.common.limits import MIB
from kudu_storage.errors import ClusterError, KuduNotFound
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking, key_direction
from kudu_storage.table.sql.source import ReadPoint, Source
lazy from kudu_storage.client.cluster.tablets import Tablet
lazy from kudu_storage.client.settings import ClientSettings

# Four times a scanner's default saves a fifth of the CPU time on both sides.
_BATCH_BYTES: Final = 4 * MIB
# How long a table's row count from the master is used. It only guides the order of joins.
_ESTIMATE_VALID_S: Final = 10.0
_ESTIMATE_TIMEOUT_S: Final = 2.0


class TableSource:
    """Implements query.source.Source for a table, or for one of its tablets. It can be pickled.

    With `is_local`, a scan reads the latest rows of any replica, or a snapshot that those have if it needs one.
    """

    def __init__(self, table: BlockingOpenTable, tablet_id: str | None = None, *, is_local: bool = False) -> None:
        self._table, self._tablet_id = table, tablet_id
        self._level = ReadLevel.LOCAL if is_local else ReadLevel.CONFIRMED
        self.schema, self.origin, self.table_id = table.info.client_schema, table.client, table.id

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self._table.client.settings, self._table.name, self._table.id, self._tablet_id)

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        if self._level is ReadLevel.LOCAL and at.timestamp is None and self.table_id not in at.ordered:
            return self._scan_locally(ScanSpec(self.schema.project(columns), tuple(predicates), limit=limit,
                                               batch_bytes=_BATCH_BYTES, level=self._level))
        return self._scan(columns, predicates, limit, (), at)

    def _scan_locally(self, spec: ScanSpec) -> Iterator[ColumnBlock]:
        yield from self._pass(spec, self._tablets(spec)).blocks()

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        return self._scan(columns, predicates, None, rankings, at)

    def _scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
              rankings: Sequence[Ranking], at: ReadPoint) -> Iterator[ColumnBlock]:
        spec = ScanSpec(self.schema.project(columns), tuple(predicates), read_mode=AT_SNAPSHOT, limit=limit,
                        batch_bytes=_BATCH_BYTES, rankings=rankings, by_key=self.table_id in at.ordered,
                        level=self._level)
        if len(rankings) == 1 and not spec.doubtful(self.schema) \
                and key_direction(self.schema, predicates, rankings[0]) == "ascending":
            # Kudu's servers ignore rankings, but can do this.
            spec = replace(spec, rankings=(), by_key=True, limit=rankings[0].limit, limits_each_tablet=True)
        yield from self._open(spec, at).blocks()

    def _open(self, spec: ScanSpec, at: ReadPoint) -> ScanPass:
        with at.lock:
            first, asked, client = None, [], self._table.client
            if at.timestamp is None and not spec.is_local:      # The query may go on to other tablets.
                client.run(_read_all_clocks(client, spec.timeout_s))
            while at.timestamp is None and (asked := self._cached_tablets(spec) or self._tablets(spec)):
                # The first server chooses the snapshot. Other tablets wait for that, so a long scan gets a probe.
                is_probe = not _may_begin_alone(spec, asked)
                first = self._pass(_probe_for(spec), asked) if is_probe else self._pass(spec, asked)
                try:
                    first.open(is_read_whole=not is_probe)
                    at.timestamp = first.scan.snapshot
                    break
                except KuduNotFound:
                    first.close()
                    if not asked[0].is_gone:    # else its range was dropped, and the cached map is forgotten now
                        raise
            else:
                if at.timestamp is None:
                    return self._pass(spec, [])
        # Only now, so that every range with rows in the snapshot is among them.
        tablets = asked if leave_no_room(asked) else self._tablets(spec)
        if first is not None:
            if not is_probe and [tablet.id for tablet in tablets] == [tablet.id for tablet in asked]:
                return first
            if first.scan.holds_scanners:
                first.close()
        return self._pass(replace(spec, snapshot=at.timestamp), tablets)

    def _pass(self, spec: ScanSpec, tablets: list[Tablet]) -> ScanPass:
        client = self._table.client
        return ScanPass(client, TableScan(client.cluster, self._table.info, spec, tablets=tablets,
                                          interleaved=spec.limits_each_tablet), gathers=True)

    def _tablets(self, spec: ScanSpec) -> list[Tablet]:
        client, spec = self._table.client, replace(spec, needs_all_ranges=True)
        return self._own(client.run(tablets_with_matches(client.cluster, self._table.info, spec)))

    def _cached_tablets(self, spec: ScanSpec) -> list[Tablet]:
        """Return those that a recent map has, which suffice to choose the snapshot."""
        cluster = self._table.client.cluster
        found = cluster.locations.cached_map(self._table.info)
        return self._own(matching(found, spec)) if found and found.made_at > cluster.time() - MAP_FRESH_S else []

    def _own(self, tablets: list[Tablet]) -> list[Tablet]:
        return [tablet for tablet in tablets if self._tablet_id in (None, tablet.id)]

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return [TableSource(self._table, one.id, is_local=self._level is ReadLevel.LOCAL)
                for one in self._tablets(ScanSpec(self.schema, tuple(predicates), level=self._level))]

    def estimate_rows(self) -> int | None:
        if self._level is ReadLevel.LOCAL:
            return None
        client, table_id, now = self._table.client, self._table.id, time.monotonic()
        estimates = client._row_estimates
        valid_until, row_count = estimates.get(table_id, (now, None))
        if valid_until <= now:
            row_count = client.run(_live_row_count(client, table_id))
            if row_count != 0:      # a new table's count may not have reached the master yet
                estimates[table_id] = now + _ESTIMATE_VALID_S, row_count
        return row_count


def _probe_for(spec: ScanSpec) -> ScanSpec:
    """Return a scan of one cell. One without columns would count rows, which needs the privilege to read them all."""
    return ScanSpec(spec.columns.project(spec.columns.names[:1]), read_mode=AT_SNAPSHOT, limit=1, level=spec.level)


def _may_begin_alone(spec: ScanSpec, tablets: Sequence[Tablet]) -> bool:
    """Whether no tablet would be read beside the first, or its response is likely to come as soon as a probe's."""
    if spec.rankings or spec.limits_each_tablet:
        return len(tablets) == 1 or not spec.predicates
    return len(tablets) == 1 or spec.limit is not None or spec.by_key


async def _read_all_clocks(client: BlockingClient, timeout_s: float) -> None:
    await client.cluster.read_all_clocks(Deadline(timeout_s))


async def _live_row_count(client: BlockingClient, table_id: str) -> int | None:
    try:
        statistics = await client.cluster.catalog.statistics(table_id, Deadline(_ESTIMATE_TIMEOUT_S))
    except ClusterError:            # an old master, or a user who may not ask: the query works without it
        return None
    return statistics.live_row_count if statistics.HasField("live_row_count") else None


def _reopened(settings: ClientSettings[BlockingClient], name: str, table_id: str, tablet_id: str | None) -> TableSource:
    return TableSource(settings.shared_client().open_table(name, table_id), tablet_id)
