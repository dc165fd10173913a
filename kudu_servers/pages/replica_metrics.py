"""The metrics of a server's replicas, of their peers, and of the stages of their writes.

Histograms are summed by table unless a request says `stages=tablet`: those of one tablet are 120 series.
"""
import contextlib
import threading
from collections import defaultdict
from collections.abc import Iterator
from weakref import WeakKeyDictionary

from kudu_servers.pages.anchors import held_bytes
from kudu_servers.pages.metrics import Entity
from kudu_servers.pages.replica_view import ReplicaView, stages_of
from kudu_servers.pages.site import Query, Row, paced
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage._native.base import Durations
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.tablet.replica.replicated import BlockCache


class ReplicaMetrics:
    def __init__(self, cache: BlockCache) -> None:
        self._cache = cache
        self._lock = threading.Lock()       # over the two below
        self._counted: WeakKeyDictionary[ReplicatedTablet, defaultdict[str, Durations]] = WeakKeyDictionary()
        self._by_table: dict[str, defaultdict[str, Durations]] = {}

    def entities(self, found: list[ReplicaView], query: Query) -> Iterator[Entity]:
        by = query.get("stages", "table")
        if by not in ("table", "tablet"):
            raise InvalidArgument(f"the query parameter `stages` must be table or tablet, not {by!r:.80}")
        cache = self._cache.stats()
        yield Entity("block_cache", {},
                     {"used_bytes": cache["bytes"], "hits_total": cache["hits"], "misses_total": cache["misses"]})
        if by == "table":
            yield from self._stages_by_table(found)
        yield from _followers(found)
        for seen in found:
            labels = seen.names
            yield Entity("tablet", labels, _values(seen))
            for peer in seen.peers:
                yield Entity("peer", {**labels, "peer": peer["peer"]}, {
                    "healthy": peer["health"] == "HEALTHY",
                    **{name: peer[name] for name in ("lag_ops", "lag_bytes", "lag_seconds", "silent_seconds")}})
            if by == "tablet" and seen.tablet is not None:
                yield from _stage_entities(labels, stages_of(seen.tablet))

    def _stages_by_table(self, found: list[ReplicaView]) -> list[Entity]:
        """Return each table's stage latencies, accumulated across replicas.

        A plain sum would fall when a replica leaves. Prometheus would take that for a counter reset, and rates would
        spike.
        """
        names = {seen.table_id: seen.names["table_name"] for seen in paced(found) if seen.tablet is not None}
        with self._lock:
            self._by_table = {table: self._by_table.get(table) or defaultdict(Durations) for table in names}
            for seen in paced(found):
                if seen.tablet is not None:
                    counted = self._counted.setdefault(seen.tablet, defaultdict(Durations))
                    totals = self._by_table[seen.table_id]
                    for stage, now in stages_of(seen.tablet).items():
                        if now.counts != counted[stage].counts or stage not in totals:
                            totals[stage].add_growth(counted[stage], now)
                            counted[stage] = now
            return [entity for table, name in paced(names.items())
                    for entity in _stage_entities({"table_id": table, "table_name": name}, self._by_table[table])]


def _followers(found: list[ReplicaView]) -> list[Entity]:
    lags_s: defaultdict[tuple[str, str], float] = defaultdict(float)
    for seen in paced(found):
        for peer in seen.peers:
            key = peer["peer"], peer["address"] or "unknown"
            lags_s[key] = max(lags_s[key], peer["lag_seconds"])
    return [Entity("follower", {"peer": uuid, "address": address}, {"lag_seconds": lag_s})
            for (uuid, address), lag_s in lags_s.items()]


def _stage_entities(labels: dict[str, str], stages: dict[str, Durations]) -> list[Entity]:
    return [Entity("stage", {**labels, "stage": stage}, {"seconds": found.copy()}) for stage, found in stages.items()]


def _values(seen: ReplicaView) -> Row:
    tablet, status = seen.tablet, seen.status
    values: Row = {"running": tablet is not None, "failed": seen.state == "FAILED"}
    if tablet is None or status is None:
        return values
    rejections = tablet.memory_rejections()
    values.update(
        leader=seen.leader == tablet.member.name, raft_term=status.term, failed_elections=status.failed_elections,
        uncommitted_ops=status.last.index - status.commit_index,
        unapplied_ops=max(0, status.commit_index - seen.applied_index), on_disk_bytes=seen.sizes[0],
        live_rows=seen.sizes[1], rows_returned_total=tablet.scan_counts.rows,
        writes_rejected_total=rejections.leader + rejections.backlog)
    if (scrub := tablet.scrub_stats()) is not None:
        values.update(scrub_problems=len(scrub["problems"]), scrub_overdue=scrub["is_overdue"],
                      scrub_read_bytes_total=scrub["read_bytes"])
        if scrub["last_pass"] is not None:
            values["scrub_last_pass_time_seconds"] = scrub["last_pass"]
    with contextlib.suppress(KuduStorageError):     # it has stopped meanwhile; the others are still wanted
        rows, log = tablet.rows, tablet.store.log
        with rows.applying:     # in the middle of a schema change they are counted twice
            counts = rows.counts()
        segments, lowest = log.segments(), log.anchors.lowest()
        values.update(
            {f"rows_{name}_total": counts.get(name, 0) for name in ("inserted", "updated", "deleted", "failed")},
            memory_bytes=rows.memory_bytes, rowsets=len(rows.view.flushed),
            log_written_bytes_total=log.writer.state["bytes_written"], log_bytes=sum(one.bytes for one in segments),
            log_anchored_bytes=0 if lowest is None else held_bytes(segments, lowest.index))
        if log._backend.writable().archive is not None and (archive := log.stats().get("archive")) is not None:
            values.update(log_archive_pending_bytes=archive["pending_bytes"],
                          log_archive_failing=archive["last_error"] is not None)
    return values
