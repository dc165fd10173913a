"""Completes a rebuilt table with the tablets of servers that were absent during `master unsafe_rebuild`.

- Only a rebuilt table adopts tablets. Any other table has never lost one, so an unknown tablet is a dropped one.
- A tablet is adopted as the rebuild would have taken it: it has the table's ID and a leader. Kudu's servers do not
  report table IDs, so their tablets are never adopted.
- It may replace a placeholder, but overlap no other tablet that the table has or has had since the rebuild.
- A tablet that the rebuild has left out is never adopted (rules/rebuilding.py).
May not touch: files. Runs on the event loop.
"""
import logging
import time
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from kudu_servers.master.leader.catalog import Catalog, Table
from kudu_servers.master.leader.term import Leader, new_id
from kudu_servers.master.rules.entries import TabletState, copy_of, ended, forgotten_before
from kudu_servers.master.rules.partitions import rules_message
from kudu_servers.master.rules.rebuilding import BEFORE_REBUILD, PLACEHOLDER, found_tablet, marker_id, placeholder
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.state.sys_catalog import Change, Entry
from kudu_servers.master.state.tservers import TServer
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import CallRefused
from kudu_storage.schema.coverage import missing_partitions, overlap, ranges_overlap
from kudu_storage.schema.partition import Partition, PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import Schema

_SERVICE: Final = "kudu.tserver.TabletServerService"
_log = logging.getLogger(__name__)


def look_for_lost_tablets(leader: Leader, server: TServer, replicas: Iterable[pb.ReportedTabletPB]) -> None:
    """Start to examine the unknown tablets that this server reports to lead. A report does not name their tables."""
    catalog = leader.catalog
    # A catalog that forgets its dropped tablets cannot tell whether this one overlaps one of them.
    if not catalog.rebuilt or leader.flags["enable_metadata_cleanup_for_deleted_tables_and_tablets"]:
        return
    if any(one.tablet_id not in catalog.tablets and one.tablet_id not in catalog.examined
           and one.consensus_state.leader_uuid == server.uuid.decode() for one in replicas):
        leader.retrying.start(f"listing the unknown tablets of {server}", partial(_examine, leader, server.uuid))


async def _examine(leader: Leader, uuid: bytes) -> None:
    if not leader.retrying.can_reach(uuid):
        return
    catalog = leader.catalog
    response: pb.ListTabletsResponsePB = await leader.retrying.call(uuid, _SERVICE, "ListTablets",
                                                                    need_schema_info=True)
    for listed in response.status_and_schema:
        tablet_id = listed.tablet_status.tablet_id.encode()
        if tablet_id in catalog.tablets or tablet_id in catalog.examined or listed.role != pb.RaftPeerPB.LEADER:
            continue
        async with leader.lock:
            table = catalog.tables.get(listed.tablet_status.table_id.encode())
            if table is not None and table.id in catalog.rebuilt and not table.is_removed and \
                    (changes := _adoption(catalog, table, listed)):
                try:
                    await leader.commit(changes)
                except MasterRefusal as refusal:
                    raise CallRefused(str(refusal)) from None
                _log.warning("%s was missing from the rebuilt catalog and has been added", catalog.tablets[tablet_id])
                if (server := leader.tservers.by_uuid.get(uuid)) is not None:
                    server.reported_term = 0        # its next full report names the members
            catalog.examined.add(tablet_id)


def _adoption(catalog: Catalog, table: Table, listed: pb.ListTabletsResponsePB.StatusAndSchemaPB) -> list[Change]:
    """Return the changes that add the tablet to the table, or none if it does not fit."""
    status = listed.tablet_status
    if marker_id(status.tablet_id.encode()) in catalog.tablets:
        _log.info("tablet %s stays out of the catalog: the rebuild of %s has left it out", status.tablet_id, table)
        return []
    if forgotten_before(table.entry):
        return []
    partition = Partition.from_pb(status.partition)
    rivals = [tablet for bounds, tablets in table.by_range.items()
              if ranges_overlap(bounds, partition.range_bounds) for tablet in tablets
              if overlap(tablet.partition, partition) and not tablet.entry.state_msg.endswith(BEFORE_REBUILD)]
    if any(tablet.entry.state_msg != PLACEHOLDER or tablet.partition.range_bounds != partition.range_bounds
           for tablet in rivals):
        return []
    changes: list[Change] = [(Entry.TABLET, status.tablet_id.encode(), found_tablet(table.id, status.partition))]
    if rivals:
        why, now = f"Replaced by {status.tablet_id}", int(time.time())
        return changes + [(Entry.TABLET, one.id, ended(one.entry, TabletState.DELETED, why, now)) for one in rivals]
    # The whole range was missing. It may have a hash schema of its own, and its other buckets may never return.
    rules = PartitionSchema.from_pb(table.entry.partition_schema, Schema.from_pb(table.entry.schema))
    dimensions = PartitionSchema.from_pb(listed.partition_schema, Schema.from_pb(listed.schema)).dimensions_at(
        partition.range_start)
    if dimensions != rules.dimensions_at(partition.range_start):
        ranges = (*rules.range_hash_schemas, RangeHashSchema(*partition.range_bounds, dimensions))
        rules = replace(rules, range_hash_schemas=tuple(sorted(ranges, key=lambda one: one.lower)))
        entry = copy_of(table.entry)
        entry.partition_schema.CopyFrom(rules_message(rules))
        changes.insert(0, (Entry.TABLE, table.id, entry))
    return changes + [(Entry.TABLET, new_id(), placeholder(table.id, one))
                      for one in missing_partitions(rules, [partition])]
