"""The catalog manager's background tasks on the leader master: processing tablet reports and handling timeouts.

- A replica of a tablet that is not in the catalog is never deleted: its server may belong to another cluster, or this
  master may have been started on the wrong directory.
- Health and sizes are accepted only from the leader of the tablet's latest known term and configuration.
- The cost of a periodic pass depends on the number of servers, unsettled tables and tablets with a former address, and
  that of a heartbeat on the number of replicas in it. Neither depends on the size of the catalog.
- A report is dropped once a newer one has arrived from its server, or that server has registered again. The server has
  given up on that heartbeat, and reports its changes again.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import itertools
import logging
import time
from typing import Final

from kudu_servers.master.leader.adoption import look_for_lost_tablets
from kudu_servers.master.leader.auto_rebalancer import AutoRebalancer
from kudu_servers.master.leader.catalog import Table, Tablet
from kudu_servers.master.leader.ddl import removal, replacement
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules import replication, reports, tables
from kudu_servers.master.rules.entries import TableState, TabletState, is_soft_deleted, with_forgotten_before
from kudu_servers.master.rules.placement import machine_count
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.rules.reports import Known
from kudu_servers.master.state.sys_catalog import Change, Entry
from kudu_servers.master.state.tservers import TServer
from kudu_storage.common.protos import pb

_BATCH_SIZE: Final = 500     # replicas or entries; the event loop runs between two batches
_log = logging.getLogger(__name__)


async def take_report(leader: Leader, server: TServer, report: pb.TabletReportPB) -> None:
    """Process a tablet server's report, and start the tasks that follow from it. Raises MasterRefusal."""
    def is_outdated() -> bool:      # The server has given up on this heartbeat.
        return server.report_number != report.sequence_number or leader.tservers.find(server.instance) is not server

    replicas, strangers = report.updated_tablets, 0
    for first in range(0, len(replicas), _BATCH_SIZE):
        if first:
            await asyncio.sleep(0)
        async with leader.lock:
            if is_outdated():
                return
            part, tablets = replicas[first:first + _BATCH_SIZE], leader.catalog.tablets
            found = {tablet: one for one in part if (tablet := tablets.get(one.tablet_id)) is not None}
            strangers += len(part) - len(found)
            await _take(leader, server, found)
            if len(found) < len(part):
                look_for_lost_tablets(leader, server, part)
    if not report.is_incremental and not is_outdated():
        server.reported_term = leader.term
        if strangers:
            _log.warning("%s reports %d replicas of tablets that are unknown to cluster %s; they are not deleted. "
                         "Check whether its directories, or this master's, belong to another cluster", server,
                         strangers, leader.catalog.cluster_id)


async def _take(leader: Leader, server: TServer, replicas: dict[Tablet, pb.ReportedTabletPB]) -> None:
    changes: list[Change] = []
    accepted = []
    for tablet, report in replicas.items():
        tablet.note_state(server.uuid, report)
        if _has_only_sizes(server, tablet, report):
            _take_sizes(tablet, report.stats)
            continue
        reported = _accepted_state(leader, server, tablet, report)
        if reported is not None:
            accepted.append((tablet, reported, report))
            entry = reports.learned(tablet.entry, tablet.known, reported, report)
            if entry is not None:
                changes.append((Entry.TABLET, tablet.id, entry))
    await leader.commit(changes)
    for tablet, reported, report in accepted:
        table = tablet.table.entry
        # A follower may apply an alteration first. Clients that are told that it is done then scan the leader.
        counts = table.state != TableState.ALTERING or reported.leader == server.uuid
        if counts and report.HasField("schema_version") and report.schema_version <= table.version:
            tablet.version = max(tablet.version, report.schema_version)
        if table.state == TableState.ALTERING:
            leader.due.set()
        leader.tasks.alter(tablet)
        # Only the current leader knows the health and the sizes.
        if reported.leader == server.uuid and reported == tablet.known:
            _take_sizes(tablet, report.stats)
            _take_health(leader, tablet, report.schema_version, report.consensus_state)
        elif tablet.last_healthy_report is not None and _has_neighbor(leader, server, tablet):
            # The leader has reported before this server named its machine, and has no reason to report again.
            version, state = tablet.last_healthy_report
            _take_health(leader, tablet, version, pb.ConsensusStatePB.FromString(state))
        tablet.note_health()


def _has_only_sizes(server: TServer, tablet: Tablet, report: pb.ReportedTabletPB) -> bool:
    """Whether the report repeats the leader's last healthy one except for sizes, as most reports do."""
    return server.uuid == tablet.known.leader and not tablet.failed and not report.HasField("error") and \
        report.HasField("consensus_state") and \
        tablet.last_healthy_report == (tablet.table.entry.version, report.consensus_state.SerializeToString())


def _accepted_state(leader: Leader, server: TServer, tablet: Tablet, report: pb.ReportedTabletPB) -> Known | None:
    """Return the consensus state of a working replica. Handle an evicted or failed one, and return None."""
    uuid, known, state = server.uuid, tablet.known, report.consensus_state
    if tablet.is_gone or reports.is_evicted(known, uuid, report):
        leader.tasks.delete(tablet, uuid, known.config_index)
        return None
    if reports.is_being_added(known, uuid, report):
        leader.tasks.delete_unless_added(tablet, uuid, state.current_term)
    elif reports.is_stray(known, uuid, report):
        leader.tasks.delete_stray(tablet, uuid, state.current_term)
    has_failed = report.HasField("error")
    if has_failed != (uuid in tablet.failed):
        tablet.failed ^= {uuid}
        leader.tasks.rereplicate(tablet)
        if has_failed:
            _log.warning("%s has failed on %s: %.500r", tablet, server, report.error.message)
    if has_failed or not state.committed_config.HasField("opid_index"):
        return None
    reported = Known.of(state)
    if reported != known and not reports.is_credible(known, uuid, state):
        if uuid in known.members:       # others may be tombstones, or copies that an operator has made
            _log.warning("%s: ignoring an inconsistent consensus state from %s: %.500s", tablet, server, reported)
        return None
    return reported


def _take_sizes(tablet: Tablet, stats: pb.ReportedTabletStatsPB) -> None:
    if stats.HasField("on_disk_size"):
        tablet.disk_bytes = stats.on_disk_size
        tablet.row_count = stats.live_row_count if stats.HasField("live_row_count") else None


def _has_neighbor(leader: Leader, server: TServer, tablet: Tablet) -> bool:
    members = tablet.known.members
    return bool(server.machine) and leader.tservers.machines(members).neighbor(server.uuid, members) is not None


def _take_health(leader: Leader, tablet: Tablet, schema_version: int, state: pb.ConsensusStatePB) -> None:
    """Take the consensus state that the tablet's leader has reported."""
    replicas = replication.replicas_of(state.committed_config)
    is_fine = state.HasField("pending_config") or \
        replication.is_fully_replicated(leader.tasks.with_duplicates(tablet, replicas), tablet.table.entry.num_replicas)
    tablet.replicas = [] if is_fine else replicas
    tablet.last_healthy_report = (schema_version, state.SerializeToString()) \
        if is_fine and tablet.version == schema_version and tablet not in tablet.table.creating else None
    leader.tasks.rereplicate(tablet)


async def run_background_tasks(leader: Leader) -> None:
    """Retry re-replication and creation, finish alterations, expire deleted tables and rebalance, until cancelled."""
    seen, rebalancer = None, AutoRebalancer(leader)
    while True:
        leader.due.clear()
        present = (leader.tasks.candidates(), len(leader.tservers.by_uuid), leader.tservers.may_lack_live_servers,
                   dict(leader.flags.given))
        if present != seen:
            seen = present
            leader.tasks.rereplicate_all()
        leader.addresses.update_configs()
        rebalancer.start_if_due()
        for table in [*leader.catalog.unsettled, None]:
            try:
                async with leader.lock:
                    await leader.commit(_forgotten(leader) if table is None else await _overdue(leader, table))
            except MasterRefusal as refusal:
                _log.warning("catalog manager background task for %s failed and will be retried: %s",
                             table or "the catalog", refusal)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(leader.flags["catalog_manager_bg_task_wait_ms"] / 1000):
                await leader.due.wait()


async def _overdue(leader: Leader, table: Table) -> list[Change]:
    entry = table.entry
    if is_soft_deleted(entry) and time.time() >= entry.delete_timestamp + entry.soft_deleted_reserved_seconds + 1:
        _log.info("deleting soft-deleted %s: its reservation has expired", table)
        return removal(table)
    if table.creating:
        return await _retry_creation(leader, table)
    if entry.state == TableState.ALTERING and all(tablet.version >= entry.version for tablet in table.tablets):
        return [(Entry.TABLE, table.id, tables.applied(entry))]
    return []


async def _retry_creation(leader: Leader, table: Table) -> list[Change]:
    """Place tablets that have no servers yet, and replace those that elected no leader. No client knows them."""
    factor = table.entry.num_replicas
    if machine_count(leader.tasks.candidates()) < factor:
        return []
    waiting = [(tablet.id, tablet.entry) for tablet in table.creating if tablet.entry.state == TabletState.PREPARING]
    if waiting:
        return await leader.placed(waiting, table.entry)
    # While other tablets of the table are still starting, these may only be queued.
    timeout_s = leader.flags["tablet_creation_timeout_ms"] / 1000
    if time.monotonic() - table.progress_at < timeout_s:
        return []
    _log.warning("%d tablets of %s have elected no leader after %g s; replacing them", len(table.creating), table,
                 timeout_s)
    return await replacement(leader, list(table.creating), TabletState.REPLACED)


def _forgotten(leader: Leader) -> list[Change]:
    """Return deletions of expired metadata. Tablets go first: Kudu's master loads no tablet without its table."""
    if not leader.flags["enable_metadata_cleanup_for_deleted_tables_and_tablets"]:
        return []
    catalog, before = leader.catalog, time.time() - leader.flags["metadata_for_deleted_table_and_tablet_reserved_secs"]
    parents = {catalog.tablets[key].table.id for kind, key in catalog.deleted if kind is Entry.TABLET}
    expired = list(itertools.islice(((kind, key, when) for (kind, key), when in catalog.deleted.items()
                                     if when < before and key not in parents), _BATCH_SIZE))
    newest: dict[Table, int] = {}
    for kind, key, when in expired:
        if kind is Entry.TABLET and not (table := catalog.tablets[key].table).is_removed:
            newest[table] = max(newest.get(table, 0), when)
    return [*((Entry.TABLE, table.id, with_forgotten_before(table.entry, when + 1)) for table, when in newest.items()),
            *((kind, key, None) for kind, key, _ in expired)]
