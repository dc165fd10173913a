"""A running cluster as workloads and faults see it: its servers, its tablets, and calls to one chosen replica."""
import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from support.real_kudu.oracle import MiniCluster, Server
from support.waiting import until_result

import kudu_storage.client as kudu
from kudu_storage._native.rows import RowBatch, decode_rowwise
from kudu_storage.client import aio
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.statuses import error_of
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT
from kudu_storage.client.cluster.writer import Refused
from kudu_storage.common.protos import enum_name, message_class
from kudu_storage.errors import ClusterError, RpcError
from kudu_storage.rpc.proxy import Answer, CallOptions
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET
from kudu_storage.schema.schema import Schema
from soak.harness import Broken

CALL_SECONDS = 10.0
RETRY_SECONDS = 0.1
NO_RESPONSE = (ClusterError, RpcError)      # what a call to a single server may end with while faults go on


class NotYet(Exception):
    """What Stage.until() waits for has not happened; the text says what is missing."""


class Group(NamedTuple):
    """The replicas of a tablet."""

    tablet_id: str
    leader: Server
    followers: list[Server]

    @property
    def members(self) -> list[Server]:
        return [self.leader, *self.followers]


class Stage:
    """Args:
        patience_s: how long anything may take that must happen.
        exact_reads: snapshots are judged during faults too. A real leader that was deposed without knowing it serves
            snapshots that lack its successor's writes, so clusters with real servers are read only after the faults.
    """

    def __init__(self, cluster: MiniCluster, client: aio.Client, counts: Counter[str], *, replicas: int,
                 patience_s: float, exact_reads: bool) -> None:
        self.cluster, self.client, self.counts = cluster, client, counts
        self.replicas, self.patience_s, self.exact_reads = replicas, patience_s, exact_reads
        self.tablets: dict[str, list[str]] = {}     # by the table's name
        self.groups: dict[str, Group] = {}          # by tablet, as settle() found them last

    async def until[Value](self, what: str, attempt: Callable[[], Awaitable[Value]]) -> Value:
        """Try again after NotYet and after calls that fail. Fails when patience ends or a server has died."""
        async def outcome() -> Value | Exception:
            for server in self.cluster.servers:
                server.raise_if_ended()
            try:
                return await attempt()
            except (NotYet, *NO_RESPONSE) as error:
                await asyncio.sleep(RETRY_SECONDS)      # an attempt may be many RPCs
                return error

        return await until_result(outcome, lambda found: not isinstance(found, Exception), what, self.patience_s)

    # -- tables --------------------------------------------------------------------------------------------------------
    async def create_table(self, name: str, columns: Mapping[str, Any], tablets: int = 1) -> aio.Table:
        """With an int64 `key` before the columns."""
        builder = kudu.schema_builder()
        builder.add_column("key", kudu.int64, nullable=False)
        for column, kind in columns.items():
            builder.add_column(column, kind)
        builder.set_primary_keys(["key"])
        partitioning = kudu.Partitioning().set_range_partition_columns([])
        if tablets > 1:
            partitioning.add_hash_partitions("key", tablets)
        table = await self.client.create_table(name, builder.build(), partitioning, n_replicas=self.replicas)
        found = await self.client.cluster.locations.map_of(table.info, Deadline(self.patience_s))
        self.tablets[name] = [tablet.id for tablet in found.tablets]
        return table

    async def write(self, table: aio.Table, operations: Sequence[tuple[RowOp, Mapping[str, Any]]]) -> list[Refused]:
        """Through the client, which tries until it knows the outcome. The rows that were refused."""
        batch = RowBatch(table.info.client_schema)
        for kind, row in operations:
            batch.add(kind, [row.get(name, UNSET) for name in batch.client_schema.names])
        written = await self.client.cluster.writer.write(table.info, batch, Deadline(self.patience_s))
        if written.lost:
            raise Broken(f"a write to {table.name} failed: {written.lost[0].error}")
        return written.refused

    # -- single servers ------------------------------------------------------------------------------------------------
    def admin(self, server: Server) -> SingleServer:
        return SingleServer(self.client.cluster.servers, parse_addresses(server.address)[0], CALL_SECONDS)

    async def call(self, server: Server, method: str, request: Any, request_id: bytes = b"") -> Answer:
        """One attempt. Raises one of UNANSWERED."""
        proxy = self.client.cluster.servers.proxy(self.admin(server).address, TABLET_SERVER)
        response = await proxy.call(method, request, CallOptions(CALL_SECONDS, request_id=request_id))
        if response.message.HasField("error"):
            raise error_of(response.message.error.status)
        return response

    async def read(self, server: Server, tablet_id: str, columns: Schema,
                   at: int | None = None) -> tuple[int, list[tuple[Any, ...]]]:
        """A snapshot's time and its sorted rows from this very replica; the server chooses a time that is not given."""
        scan = message_class("kudu.tserver.ScanRequestPB")
        request = scan(call_seq_id=0, new_scan_request={
            "tablet_id": tablet_id.encode(), "read_mode": AT_SNAPSHOT, "snap_timestamp": at,
            "propagated_timestamp": self.client.cluster.latest_timestamp or None})
        for column in columns:
            replace(column, id=None, is_key=False).to_pb(request.new_scan_request.projected_columns.add())
        first = response = await self.call(server, "Scan", request)
        rows = []
        while True:
            if (data := response.message.data).num_rows:
                rows += decode_rowwise(columns, data.num_rows, response.sidecars[data.rows_sidecar], None).to_tuples()
            if not response.message.has_more_results:
                self.client.cluster.observe(first.message.snap_timestamp)
                return first.message.snap_timestamp, sorted(rows, key=lambda row: row[0])
            request = scan(scanner_id=first.message.scanner_id, call_seq_id=request.call_seq_id + 1)
            response = await self.call(server, "Scan", request)

    async def must_read(self, server: Server, tablet_id: str, columns: Schema,
                        at: int | None = None) -> list[tuple[Any, ...]]:
        _, rows = await self.until(f"a scan of {tablet_id} on {name_of(server)}",
                                   lambda: self.read(server, tablet_id, columns, at))
        return rows

    async def start(self, *servers: Server) -> None:
        masters = f"--tserver_master_addrs={self.cluster.master_address}"
        for server in servers:
            server.start(*([] if server is self.cluster.master else [masters]), wait_ready=False)
        for server in servers:
            await asyncio.to_thread(server.wait_ready)

    # -- groups --------------------------------------------------------------------------------------------------------
    async def settle(self) -> None:
        """Wait until each tablet has as many running voters as it should, and they agree on their leader."""
        self.groups = await self.until("whole groups", self._whole_groups)

    async def _whole_groups(self) -> dict[str, Group]:
        states: dict[str, dict[Server, Any]] = {tablet: {} for tablets in self.tablets.values() for tablet in tablets}
        for server in self.cluster.tservers:
            admin = self.admin(server)
            running = set()
            for replica in await admin.replicas():
                state = enum_name("kudu.tablet.TabletStatePB", replica.state)
                if state == "FAILED" and server in self.cluster.ours:
                    raise Broken(f"{replica.tablet_id} has failed on {name_of(server)}: {replica.last_status}")
                if state == "RUNNING":
                    running.add(replica.tablet_id)
            for reported in (await admin.consensus(server.uuid)).tablets:
                if (tablet := reported.tablet_id.decode()) in running:
                    with contextlib.suppress(KeyError):     # a master replaces a new tablet that is slow to start
                        states[tablet][server] = reported.cstate
        return {tablet: self._whole_group(tablet, by_server) for tablet, by_server in states.items()}

    def _whole_group(self, tablet_id: str, states: Mapping[Server, Any]) -> Group:
        views = {name_of(server): (state.current_term, state.leader_uuid, state.committed_config.opid_index)
                 for server, state in states.items()}
        leader = next((server for server, state in states.items() if state.leader_uuid == server.uuid), None)
        if leader is None or len(states) != self.replicas or len(set(views.values())) > 1:
            raise NotYet(f"terms, leaders and configurations of the running replicas of {tablet_id}: {views}")
        peers = states[leader].committed_config.peers
        if states[leader].HasField("pending_config") or len(peers) != self.replicas \
                or any(peer.member_type != peer.VOTER for peer in peers):
            raise NotYet(f"the members of {tablet_id} are changing: {states[leader]}")
        return Group(tablet_id, leader, [server for server in states if server is not leader])


def name_of(server: Server) -> str:
    return server.folder.name
