"""The doctor's findings about a catalog that is lost, old or incomplete. ksck checks only what the catalog has. Pure.

No command is printed: only the operator knows whether the tablet servers or the catalog are right.
"""
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Step, listed
from kudu_storage.client.admin.doctor.findings import Evidence, Finding, tables_named
from kudu_storage.client.admin.health import SurveyedServer, SurveyedTable, members_of
from kudu_storage.client.admin.remote_replicas import lacks_metadata
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.common.report_text import counted
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.coverage import missing_partitions
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema

_RIGHT_DIRECTORIES: Final = Step(
    "If the masters have started on empty, wrong or restored directories, stop them, and start them with the right "
    "ones. That loses nothing but the tables that were created or altered meanwhile.")
_REBUILD: Final = Step(
    "If those directories are lost for good, stop the masters, and run `kudu-storage master unsafe_rebuild "
    "--fs_wal_dir=DIR TSERVER...` with all tablet servers. Tables then lose their owners, comments and settings.")
_DELETE: Final = Step(
    "If those tablets were dropped or belong to another cluster, delete each replica with `kudu-storage "
    "remote_replica delete TSERVER TABLET REASON`. Their rows are lost.")


def missing_tablet_count(table: SurveyedTable) -> int:
    """Count the hash buckets that have no tablet, in the ranges that have one."""
    if table.partition_schema is None or table.unstarted_count:
        return 0
    try:
        partitioning = PartitionSchema.from_pb(table.partition_schema,
                                               Schema.from_pb(pb.SchemaPB(columns=table.columns)))
    except KuduStorageError:        # a column's type is not supported
        return 0
    return len(missing_partitions(partitioning, (tablet.partition for tablet in table.tablets)))


def catalog_findings(evidence: Evidence) -> Iterator[Finding]:
    survey = evidence.report.survey
    if survey.stopped_by is None and not survey.tablet_servers and not evidence.report.tablets:
        yield Finding("No tablet server has registered with the leader master, and its catalog has no tablets.", [
            Step("Start the tablet servers with these masters in --tserver_master_addrs. If they are running, their "
                 "logs say why their heartbeats fail."), _RIGHT_DIRECTORIES])
    yield from _unknown_tablets(evidence)
    yield from _unstarted_tablets(evidence)
    if evidence.outdated_tables:
        yield Finding(f"The masters' catalog is out of date: tablet servers have a newer schema of "
                      f"{tables_named(evidence.outdated_tables)}.", [_RIGHT_DIRECTORIES, _REBUILD])
    if counts := evidence.missing_tablet_counts:
        yield Finding(f"The masters' catalog lacks {counted(sum(counts.values()), 'tablet')} of "
                      f"{tables_named(counts)}, so the rows of some hash buckets can be neither read nor written.", [
            Step("If the catalog was rebuilt without some tablet servers, rebuild it again with all of them."),
            Step("If those tablets are lost for good, restore the tables from a backup.")])


def _unstarted_tablets(evidence: Evidence) -> Iterator[Finding]:
    if tables := [table for table in evidence.tables.values() if table.unstarted_count]:
        yield Finding(f"Clients cannot use {tables_named([table.name for table in tables])}, because "
                      f"{counted(sum(table.unstarted_count for table in tables), 'new tablet')} could not start.", [
            Step("Start or add tablet servers, end their maintenance mode, or free disk space. A new tablet starts by "
                 "itself once there is a live server outside of maintenance mode for each replica, and most of them "
                 "have space."),
            Step("If a table or a range partition has just been created, you can drop it again.")])


def _unknown_tablets(evidence: Evidence) -> Iterator[Finding]:
    """A minority of a tablet's replicas is what a server keeps that was down until the masters forgot a drop."""
    holders: dict[str, list[SurveyedServer]] = defaultdict(list)
    for server in evidence.report.survey.tablet_servers.values():
        unknown = evidence.unknown_tablets.intersection(server.replicas)
        if unreadable := {tablet_id for tablet_id in unknown if lacks_metadata(server.replicas[tablet_id])}:
            yield Finding(f"{evidence.named(server.uuid)} cannot read the metadata of "
                          f"{counted(len(unreadable), 'tablet')} that the masters' catalog does not have: "
                          f"{listed(unreadable)}. If the catalog was rebuilt, a table may lack their rows.", [
                Step("The server's log names the files. Make them readable, and restart it."), _DELETE])
        for tablet_id in unknown - unreadable:
            holders[tablet_id].append(server)
    if not holders:
        return
    voter_counts = {tablet_id: min((len(members_of(one.consensus[tablet_id]).voters) for one in servers
                                    if tablet_id in one.consensus), default=1)
                    for tablet_id, servers in holders.items()}
    is_lost = not evidence.report.tablets or any(is_majority(len(holders[tablet_id]), count)
                                                 for tablet_id, count in voter_counts.items())
    tables = tables_named({servers[0].replicas[tablet_id].table_name for tablet_id, servers in holders.items()})
    what = (f"{counted(len(holders), 'tablet')} of {tables}: {listed(holders)}. Their replicas are on "
            f"{listed(server.address for servers in holders.values() for server in servers)}")
    yield Finding(f"The masters' catalog is lost or out of date, so clients cannot find {what}.",
                  [_RIGHT_DIRECTORIES, _REBUILD, _DELETE]) if is_lost else \
        Finding(f"The masters' catalog does not have {what}.", [_DELETE], is_warning=True)
