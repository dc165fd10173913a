"""Kudu's `tablet` entities: one for each replica of a server."""
import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from consensus.raft.effects import Role
from consensus.raft.status import Status
from kudu_servers.base.generic import printable
from kudu_servers.pages.kudu_metrics.definitions import MAINTENANCE
from kudu_servers.pages.kudu_metrics.entities import KuduEntity, Mean, Value
from kudu_servers.pages.replica_view import ReplicaView, stages_of
from kudu_servers.pages.schemas import partition_text
from kudu_servers.pages.site import paced
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage._native.base import Durations
from kudu_storage.errors import KuduStorageError
from kudu_storage.tablet.maintenance.delta_policy import DeltaFileFacts
from kudu_storage.tablet.maintenance.rowset_layout import average_height


class _Stored(NamedTuple):
    """What takes long to find out about a replica. It holds for as long as the metadata in `key` is the same."""

    key: tuple[Any, ...]
    partition: str
    rowset_bytes: int
    column_bytes: int
    height: Mean
    undos: tuple[DeltaFileFacts, ...]


class TabletEntities:
    """Measures replicas. Any thread may call it."""

    def __init__(self) -> None:
        self._stored: WeakKeyDictionary[ReplicatedTablet, _Stored] = WeakKeyDictionary()

    def of(self, found: list[ReplicaView], open_scanners: Mapping[str, int]) -> Iterator[KuduEntity]:
        """Yield the entities. A replica that does not run has only its state, and a tombstone has no entity."""
        for seen in found:
            if seen.state == "STOPPED":
                continue
            values: dict[str, Value] = {"state": seen.state}
            partition = None
            if seen.tablet is not None and seen.status is not None:
                values |= _raft_values(seen, seen.status) | _counted_values(seen.tablet)
                values["tablet_active_scanners"] = open_scanners.get(seen.tablet_id, 0)
                with contextlib.suppress(KuduStorageError):     # it has stopped, or a compaction has deleted a block
                    values |= _memory_values(seen.tablet)
                    stored = self._stored_of(seen.tablet)
                    partition = stored.partition
                    values |= _disk_values(seen.tablet, stored)
            names = seen.names
            yield KuduEntity("tablet", names["tablet_id"], {
                "table_id": seen.table_id, "table_name": names["table_name"],
                "partition": _partition(seen.superblock) if partition is None else partition}, values)

    def _stored_of(self, tablet: ReplicatedTablet) -> _Stored:
        view, maintenance = tablet.rows.view, tablet.store.maintenance
        key = (tablet.superblock, *(flushed.disk.message for flushed in view.flushed))
        stored = self._stored.get(tablet)
        if stored is None or stored.key != key:
            facts = [maintenance.sizes.facts(flushed) for flushed in paced(view.flushed)]
            deltas = [maintenance.deltas_of(flushed) for flushed in paced(view.flushed)]
            weight = sum(rowset.data_bytes for rowset in facts)
            stored = self._stored[tablet] = _Stored(
                key, _partition(key[0]), sum(rowset.disk_bytes for rowset in facts),
                sum(sum(rowset.column_bytes.values()) for rowset in deltas),
                Mean(average_height(facts) * weight, weight), tuple(file for rowset in deltas for file in rowset.undos))
        return stored


def _partition(superblock: Any) -> str:
    return printable(partition_text(superblock) or "")


def _disk_values(tablet: ReplicatedTablet, stored: _Stored) -> dict[str, Value]:
    store, mark = tablet.store, tablet.rows.coming_history_mark
    return {"on_disk_size": stored.rowset_bytes + store.log.bytes_from([0])[0],
            "on_disk_data_size": stored.column_bytes, "average_diskrowset_height": stored.height,
            "bytes_flushed": store.maintenance.written_rowset_bytes,
            "undo_delta_block_gc_bytes_deleted": store.maintenance.dropped_undo_bytes,
            "undo_delta_block_estimated_retained_bytes":
                sum(file.file_bytes for file in stored.undos if file.max_timestamp < mark)}


def _raft_values(seen: ReplicaView, status: Status) -> dict[str, Value]:
    leads = status.role is Role.LEADER
    return {"raft_term": status.term, "failed_elections_since_stable_leader": status.failed_elections,
            "ops_behind_leader": 0 if leads else max(0, status.leader_commit_index - status.last.index),
            "in_progress_ops": status.last.index - status.commit_index,
            "majority_done_ops": max(0, status.commit_index - status.all_replicated_index) if leads else 0,
            **dict.fromkeys(("all_transactions_inflight", "write_transactions_inflight"),
                            max(0, status.last.index - seen.applied_index))}


def _counted_values(tablet: ReplicatedTablet) -> dict[str, Value]:
    scans, rejections = tablet.scan_counts, tablet.memory_rejections()
    values: dict[str, Value] = {
        "scans_started": scans.started, "scanner_rows_returned": scans.rows, "scanner_cells_returned": scans.cells,
        "scanner_bytes_returned": scans.returned_bytes, "scanner_bytes_scanned_from_disk": scans.read_bytes,
        "leader_memory_pressure_rejections": rejections.leader,
        "follower_memory_pressure_rejections": rejections.follower,
        "transaction_memory_pressure_rejections": rejections.backlog}
    running, durations = tablet.maintenance_counts()
    for kind, operation in MAINTENANCE.items():
        values[operation.running] = running.get(kind, 0)
        values[operation.duration] = durations.get(kind) or Durations()
    return values


def _memory_values(tablet: ReplicatedTablet) -> dict[str, Value]:
    rows, stages, log = tablet.rows, stages_of(tablet), tablet.store.log.writer.state
    with rows.applying:     # in the middle of a schema change they are counted twice
        rows.require_usable()
        operations, view = rows.operation_counts(), rows.view
    return {**operations, "live_row_count": tablet.store.live_row_count(),
            "memrowset_size": view.memory[-1].rows.memory_bytes, "num_rowsets_on_disk": len(view.flushed),
            "log_bytes_logged": log["bytes_written"], "log_cache_size": log["cache_bytes"],
            "op_prepare_queue_time": stages["queue"], "replication_duration": stages["replicate"],
            "log_append_latency": stages["append"], "log_sync_latency": stages["sync"]}
