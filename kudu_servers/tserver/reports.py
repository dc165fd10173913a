"""Tablet reports: the state of a tablet server's replicas, for heartbeats to masters and for ListTablets.

A tablet that has not changed costs nothing here, except one comparison whenever sizes are measured. Runs on the event
loop.
"""
import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from consensus.raft.effects import Role
from consensus.transport.codes import AppStatus
from consensus.transport.configs import state_to
from kudu_servers.base.generic import printable
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tablet_manager.replica import ManagedReplica, State
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, NotFound, Unsupported
from kudu_storage.schema.partition import BUCKET_BYTES

_ROLES: Final = {Role.LEADER: pb.RaftPeerPB.LEADER, Role.LEARNER: pb.RaftPeerPB.LEARNER,
                 Role.NON_PARTICIPANT: pb.RaftPeerPB.NON_PARTICIPANT}
_STATUSES: Final = ((CorruptionError, AppStatus.CORRUPTION), (NotFound, AppStatus.NOT_FOUND),
                    (Unsupported, AppStatus.NOT_SUPPORTED), (InvalidArgument, AppStatus.INVALID_ARGUMENT),
                    (OSError, AppStatus.IO_ERROR))


def status_of(error: BaseException) -> AppStatus:
    """Return Kudu's status code for an error."""
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), AppStatus.RUNTIME_ERROR)


class _CountKey(NamedTuple):
    """What live replicas are counted by, for the masters' placement policy."""

    table_id: str
    range_start: bytes
    dimension: str | None


class Reports:
    """Builds the reports of one server. `data_dirs` maps the UUIDs of data directories to their paths."""

    def __init__(self, manager: TabletManager, data_dirs: Mapping[bytes, bytes]) -> None:
        self._replicas, self._host, self._data_dirs = manager.replicas, manager.host, data_dirs
        self._live: dict[str, _CountKey] = {}
        self._by_key: Counter[_CountKey] = Counter()
        # A heartbeat with only the replica counts, or None if they have changed.
        self._counts: pb.TSHeartbeatRequestPB | None = None
        self._measured_at: dict[str, object] = {}
        self._measuring = asyncio.Lock()

    # -- for masters ---------------------------------------------------------------------------------------------------
    def changed(self, tablet_id: str) -> None:
        """Update the counts of live replicas after this one has changed."""
        replica = self._replicas.get(tablet_id)
        if replica is None or replica.state not in (State.BOOTSTRAPPING, State.RUNNING) or replica.superblock is None:
            self._measured_at.pop(tablet_id, None)
            if tablet_id in self._live:
                self._count(self._live.pop(tablet_id), -1)
        elif tablet_id not in self._live:
            self._count(self._live.setdefault(tablet_id, _count_key_of(replica.superblock)), 1)

    def _count(self, place: _CountKey, more: int) -> None:
        self._counts = None
        self._by_key[place] += more
        if not self._by_key[place]:
            del self._by_key[place]

    def fill_heartbeat(self, request: pb.TSHeartbeatRequestPB, tablet_ids: Iterable[str] | None) -> None:
        """Add the replica counts and a report of these tablets, or a full report if `tablet_ids` is None."""
        if self._counts is None:
            self._counts = _counts_of(self._by_key)
        request.MergeFrom(self._counts)
        report = request.tablet_report
        report.is_incremental = tablet_ids is not None
        for tablet_id in self._replicas if tablet_ids is None else tablet_ids:
            replica = self._replicas.get(tablet_id)
            if replica is None:
                report.removed_tablet_ids.append(tablet_id.encode())
            elif replica.stored.is_replica:
                self._report(replica, report.updated_tablets.add(tablet_id=tablet_id.encode(), state=replica.state))

    def _report(self, replica: ManagedReplica, reported: pb.ReportedTabletPB) -> None:
        superblock, status, consensus = replica.superblock, replica.status(), replica.stored.consensus
        if superblock is not None:
            reported.tablet_data_state = superblock.tablet_data_state
        if replica.failure is not None:
            reported.error.code, reported.error.message = status_of(replica.failure), replica.text
        if status is not None:
            reported.schema_version = superblock.schema_version     # a tombstone's would only cause an AlterSchema
            state_to(status, self._host.shared.endpoint.names, reported.consensus_state, health=True)
            if status.role is Role.LEADER:
                reported.stats.on_disk_size, reported.stats.live_row_count = replica.sizes
        elif consensus is not None:
            reported.consensus_state.current_term = consensus.current_term
            reported.consensus_state.committed_config.CopyFrom(consensus.committed_config)

    # -- for ListTablets -----------------------------------------------------------------------------------------------
    def fill_list(self, response: pb.ListTabletsResponsePB, *, with_schemas: bool) -> None:
        """Add each replica's status to a ListTablets response."""
        for replica in self._replicas.values():
            superblock, status = replica.superblock, replica.status()
            if superblock is None and (with_schemas or replica.failure is None):
                continue        # Kudu's tools give up on the whole list at an entry without a schema
            entry = response.status_and_schema.add(
                role="UNKNOWN_ROLE" if status is None else _ROLES.get(status.role, pb.RaftPeerPB.FOLLOWER),
                tablet_status={"tablet_id": replica.tablet_id, "table_name": "", "state": replica.state,
                               "last_status": replica.text, "estimated_on_disk_size": replica.sizes[0]})
            if superblock is not None:
                self._describe(superblock, entry.tablet_status)
            if with_schemas:
                entry.schema.CopyFrom(superblock.schema)
                entry.partition_schema.CopyFrom(superblock.partition_schema)
                entry.schema_version = superblock.schema_version

    def _describe(self, superblock: pb.TabletSuperBlockPB, status: pb.TabletStatusPB) -> None:
        status.table_name, status.table_id = printable(superblock.table_name), printable(superblock.table_id)
        status.tablet_data_state = superblock.tablet_data_state
        status.partition.CopyFrom(superblock.partition)
        status.data_dirs.extend(filter(None, map(self._data_dirs.get, superblock.data_dir_group.uuids)))

    # -- sizes ---------------------------------------------------------------------------------------------------------
    async def measure(self) -> None:
        """Update the replicas' sizes. Changed sizes of leaders are reported to the masters."""
        async with self._measuring:
            marks = {replica.tablet: _mark(replica.tablet) for replica in self._replicas.values()
                     if replica.tablet is not None}
            stale = [tablet for tablet, mark in marks.items() if self._measured_at.get(tablet.tablet_id) != mark]
            for tablet, sizes in (await in_thread(_sizes_of, stale) if stale else {}).items():
                replica = self._replicas.get(tablet.tablet_id)
                if replica is None or replica.tablet is not tablet:
                    continue
                self._measured_at[tablet.tablet_id] = marks[tablet]
                if sizes != replica.sizes and tablet.is_leader:
                    self._host.on_change(tablet.tablet_id)
                replica.sizes = sizes


def _mark(tablet: ReplicatedTablet) -> object:
    """Return a value that changes whenever the tablet's rows or files change."""
    return tablet.rows.applied_index, tablet.superblock


def _sizes_of(tablets: list[ReplicatedTablet]) -> dict[ReplicatedTablet, tuple[int, int]]:
    """Return each tablet's size on disk and live row count. Runs in an executor."""
    found = {}
    for tablet in tablets:
        with contextlib.suppress(KuduStorageError, OSError):    # it was closed meanwhile, or fails and says so itself
            found[tablet] = tablet.sizes()
    return found


def _count_key_of(superblock: pb.TabletSuperBlockPB) -> _CountKey:
    partition = superblock.partition
    return _CountKey(printable(superblock.table_id),
                  partition.partition_key_start[BUCKET_BYTES * len(partition.hash_buckets):],
                  printable(superblock.dimension_label) if superblock.HasField("dimension_label") else None)


def _counts_of(by_place: Counter[_CountKey]) -> pb.TSHeartbeatRequestPB:
    counts = pb.TSHeartbeatRequestPB(num_live_tablets=by_place.total())
    for place, count in by_place.items():
        counts.num_live_tablets_by_range_per_table[place.table_id].num_live_tablets_by_range.add(
            range_start_key=place.range_start, tablets=count)
        if place.dimension is not None:
            counts.num_live_tablets_by_dimension[place.dimension] += count
    return counts
