"""Formats a cluster's health as the JSON of the real tool's `cluster ksck`, with the same names. Pure."""
from collections.abc import Iterable, Sequence
from typing import Any

from kudu_storage.cli.online.health_text import SECTIONS, tablet_status
from kudu_storage.client.admin.checksums import TableChecksums
from kudu_storage.client.admin.health import (
    Members,
    ReplicaReport,
    Report,
    SurveyedServer,
    TableReport,
    TabletHealth,
    TabletReport,
)
from kudu_storage.common.protos import enum_name
from kudu_storage.common.protos.text import plain_dict


def health_json(report: Report, checksums: TableChecksums | None = None,
                sections: Iterable[str] = SECTIONS) -> dict[str, Any]:
    """Return the report as a JSON object, omitting empty parts."""
    wanted, survey = set(sections), report.survey
    found: dict[str, Any] = {"errors": [str(error) for error in report.errors]}
    if "MASTER_SUMMARIES" in wanted:
        found["master_summaries"] = [_server(master) for master in survey.masters]
    if "TSERVER_SUMMARIES" in wanted:
        found["tserver_summaries"] = [_server(server) for server in survey.tablet_servers.values()]
    if "MASTER_SUMMARIES" in wanted:
        found["master_uuids"] = report.compared_masters
        found["master_consensus_conflict"] = report.masters_disagree
        found["master_consensus_states"] = [_members(members) for members in report.master_members.values()]
    if "TABLET_SUMMARIES" in wanted:
        found["tablet_summaries"] = [_tablet(tablet) for tablet in report.tablets]
    if "TABLE_SUMMARIES" in wanted:
        found["table_summaries"] = [_table(table) for table in report.tables]
    if "CHECKSUM_RESULTS" in wanted and checksums is not None and checksums.tables:
        found["checksum_results"] = _checksums(checksums)
    if "VERSION_SUMMARIES" in wanted:
        found["version_summaries"] = [{"version": version, "servers": servers}
                                      for version, servers in report.versions.items()]
    if "TOTAL_COUNT" in wanted:
        found["count_summaries"] = [{
            "masters": len(survey.masters), "tservers": len(survey.tablet_servers), "tables": len(report.tables),
            "tablets": len(report.tablets), "replicas": sum(len(tablet.replicas) for tablet in report.tablets)}]
    if "SYSTEM_TABLE_SUMMARIES" in wanted:
        found["system_table_summaries"] = [_table(table) for table in report.system_tables]
    return {name: value for name, value in found.items() if value != []}


def _without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _server(server: SurveyedServer) -> dict[str, Any]:
    return _without_none(uuid=server.uuid, address=server.address, health=server.health.name,
                         status="OK" if server.trouble is None else str(server.trouble), version=server.version,
                         location=server.location or None)


def _members(members: Members) -> dict[str, Any]:
    return _without_none(type=members.source, term=members.term, opid_index=members.opid_index,
                         leader_uuid=members.leader, voter_uuids=_sorted(members.voters),
                         non_voter_uuids=_sorted(members.others))


def _sorted(uuids: Iterable[str]) -> list[str] | None:
    return sorted(uuids) or None


def _tablet(tablet: TabletReport) -> dict[str, Any]:
    return _without_none(
        id=tablet.id, table_id=tablet.table_id, table_name=tablet.table_name, health=tablet.health.name,
        status=tablet_status(tablet), master_cstate=_members(tablet.master_members),
        replicas=[_replica(replica) for replica in tablet.replicas] or None, range_key_begin=_hex(tablet.range_start))


def _hex(key: bytes) -> str:
    """Hex-encode a key as Kudu's tool does: it sign-extends bytes above 7f, which so get the prefix `ff`."""
    return "".join(f"ff{byte:02x}" if byte > 0x7f else f"{byte:02x}" for byte in key)


def _replica(replica: ReplicaReport) -> dict[str, Any]:
    return _without_none(
        ts_uuid=replica.uuid, ts_address=replica.address, ts_healthy=replica.is_server_healthy,
        is_leader=replica.is_leader, is_voter=replica.is_voter,
        state=enum_name("kudu.tablet.TabletStatePB", replica.state),
        status_pb=None if replica.status is None else plain_dict(replica.status),
        consensus_state=None if replica.members is None else _members(replica.members))


def _table(table: TableReport) -> dict[str, Any]:
    counts = table.counts
    return {"id": table.id, "name": table.name, "health": table.health.name, "replication_factor": table.num_replicas,
            "total_tablets": table.tablet_count, "healthy_tablets": counts[TabletHealth.HEALTHY],
            "recovering_tablets": counts[TabletHealth.RECOVERING],
            "underreplicated_tablets": counts[TabletHealth.UNDER_REPLICATED],
            "unavailable_tablets": counts[TabletHealth.UNAVAILABLE],
            "consensus_mismatch_tablets": counts[TabletHealth.CONSENSUS_MISMATCH]}


def _checksums(found: TableChecksums) -> dict[str, Any]:
    tables: Sequence[dict[str, Any]] = [{"name": name, "tablets": [
        {"tablet_id": tablet_id, "mismatch": tablet.has_mismatch, "replica_checksums": [
            {"ts_address": replica.address, "ts_uuid": uuid,
             "status": "OK" if replica.trouble is None else str(replica.trouble), "checksum": replica.checksum}
            for uuid, replica in tablet.replicas.items()]} for tablet_id, tablet in tablets.items()]}
        for name, tablets in found.tables.items()]
    return _without_none(snapshot_timestamp=found.snapshot, tables=tables)
