"""Tries on each tablet what clients and its redundancy depend on, with RPCs that Kudu's servers have too.

- Nothing is changed. The write has no columns, so a leader rejects it after the checks that stop real writes, and
  before it is logged.
- Each running voter is scanned at the present time of the leader's server. A follower can serve that snapshot only if
  it has heard from its leader since, and has applied everything before.
- A probe is repeated as a client would, for a limited time. After a few have failed on a server, the others of their
  kind are not tried there, so that the time does not grow with the number of tablets.
Runs on the event loop.
"""
import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from typing import Any, Final

from kudu_storage.client.admin.doctor.findings import FAILED_PROBES_MAX, Evidence, FailedProbe, Probe
from kudu_storage.client.admin.health import SurveyedTable, TabletReport
from kudu_storage.client.admin.single_server import TABLET_SERVER, SingleServer, failure
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import INVALID_AUTHORIZATION_TOKEN
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import ClusterError, RpcError
from kudu_storage.rpc.proxy import CallOptions
lazy from kudu_storage.client.cluster.cluster import Cluster

RETRY_S: Final = 0.5
_AT_ONCE: Final = FAILED_PROBES_MAX     # for each server; a waiting scan takes one of Kudu's 20 service threads
_REJECTED_COLUMNS: Final = ("MISMATCHED_SCHEMA", "INVALID_SCHEMA")
_CHANGED: Final = ("NOT_THE_LEADER", "TABLET_NOT_FOUND", "TABLET_NOT_RUNNING", "TABLET_FAILED")


async def probe_tablets(cluster: Cluster, evidence: Evidence) -> None:
    """Probe the tablets that have a majority and a leader, and record what fails in `evidence`."""
    prober = _Prober(cluster, evidence)
    tables = {table.id: table for table in evidence.report.survey.tables}
    led = [(tablet, leader) for tablet in evidence.report.tablets
           if tablet.table_id in tables and (leader := tablet.confirmed_leader)]
    await asyncio.gather(*map(prober.read_clock, {leader for _, leader in led}))
    await asyncio.gather(*(prober.tablet(tables[tablet.table_id], tablet, leader) for tablet, leader in led))


class _Prober:
    def __init__(self, cluster: Cluster, evidence: Evidence) -> None:
        self._cluster, self._evidence, self._servers = cluster, evidence, evidence.report.survey.tablet_servers
        self._addresses = {uuid: parse_addresses(server.address)[0] for uuid, server in self._servers.items()}
        self._times: dict[str, int] = {}
        self._turns: dict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(_AT_ONCE))
        self._failure_counts: Counter[tuple[str, Probe]] = Counter()

    async def read_clock(self, uuid: str) -> None:
        with suppress(ClusterError):        # each replica then takes its own time, and waits longer
            self._times[uuid] = await SingleServer(self._cluster.servers, self._addresses[uuid],
                                                   self._evidence.patience_s).timestamp()

    async def tablet(self, table: SurveyedTable, tablet: TabletReport, leader: str) -> None:
        may_write, may_scan = _privileges(table.authz_token)
        if not (may_write and may_scan):
            self._evidence.unprobed_tables.add(table.name)
        probes = [(Probe.WRITE, leader)] * may_write
        for replica in tablet.replicas:
            if may_scan and replica.is_voter and replica.is_running and not self._servers[replica.uuid].is_quiescing:
                probes.append((Probe.SCAN if replica.uuid == leader else Probe.FOLLOW, replica.uuid))
        await asyncio.gather(*(self._probe(kind, uuid, table, tablet, leader) for kind, uuid in probes))

    async def _probe(self, kind: Probe, uuid: str, table: SurveyedTable, tablet: TabletReport, leader: str) -> None:
        async with self._turns[uuid]:
            if self._failure_counts[uuid, kind] >= FAILED_PROBES_MAX:
                return
            deadline, at = Deadline(self._evidence.patience_s), self._times.get(leader)
            while True:
                code, error = await self._attempt(kind, uuid, table, tablet.id, at)
                if not code or (kind is Probe.WRITE and code in _REJECTED_COLUMNS):
                    return
                if code in _CHANGED or deadline.left_s <= RETRY_S:
                    break
                if code == "INVALID_SNAPSHOT":      # the table's history is shorter than this examination
                    at = None
                await asyncio.sleep(RETRY_S)
            self._failure_counts[uuid, kind] += code not in _CHANGED
            self._evidence.failed_probes.append(
                FailedProbe(Probe.CHANGED if code in _CHANGED else kind, tablet, uuid, leader, error.rstrip(".")))

    async def _attempt(self, kind: Probe, uuid: str, table: SurveyedTable, tablet_id: str,
                       at: int | None) -> tuple[str, str]:
        """Return the name of the error's TabletServerErrorPB.Code and its text, or two empty strings."""
        proxy = self._cluster.servers.proxy(self._addresses[uuid], TABLET_SERVER)
        options = CallOptions(self._evidence.patience_s)
        fields: dict[str, Any] = {"tablet_id": tablet_id.encode(), "authz_token": table.authz_token}
        try:
            if kind is Probe.WRITE:
                response = (await proxy.call("Write", pb.WriteRequestPB(schema={}, **fields), options)).message
            else:
                new = pb.NewScanRequestPB(read_mode="READ_AT_SNAPSHOT", snap_timestamp=at, propagated_timestamp=at,
                                          limit=1, cache_blocks=False, **fields)
                response = (await proxy.call("Scan", pb.ScanRequestPB(new_scan_request=new), options)).message
                if response.has_more_results:
                    await proxy.call("Scan", pb.ScanRequestPB(scanner_id=response.scanner_id, call_seq_id=1,
                                                              batch_size_bytes=0, close_scanner=True), options)
        except RpcError as error:
            if getattr(error, "code", None) == INVALID_AUTHORIZATION_TOKEN:
                await self._renew_token(table)
            return "UNKNOWN_ERROR", failure(error).detail
        if not response.HasField("error"):
            return "", ""
        status = response.error.status
        return (enum_name("kudu.tserver.TabletServerErrorPB.Code", response.error.code),
                statuses.status_text(status.code, status.message))

    async def _renew_token(self, table: SurveyedTable) -> None:
        request = pb.GetTableSchemaRequestPB(table={"table_id": table.id.encode()})
        with suppress(ClusterError):
            response = await self._cluster.masters.call("GetTableSchema", request, Deadline(self._evidence.patience_s))
            table.authz_token = response.authz_token if response.HasField("authz_token") else None


def _privileges(token: pb.SignedTokenPB | None) -> tuple[bool, bool]:
    """Return whether a token allows writes, and scans. A server closes the connection of a caller that lacks them."""
    if token is None:
        return True, True
    may = pb.TokenPB.FromString(token.token_data).authz.table_privilege
    return may.insert_privilege or may.update_privilege or may.delete_privilege, may.scan_privilege
