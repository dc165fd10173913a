"""One client's state for a cluster: its masters, servers and tables, and the latest timestamp that it has observed."""
import asyncio
import socket
from collections.abc import Sequence
from typing import Any, Final

from kudu_storage._native.rows import RowBatch
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.leader_search import LeaderChecks
from kudu_storage.client.cluster.masters import Masters, refusal
from kudu_storage.client.cluster.propagation import Propagation
from kudu_storage.client.cluster.request_ids import RequestIds
from kudu_storage.client.cluster.retry_policy import Next, after_call
from kudu_storage.client.cluster.servers import CLOCK, Servers
from kudu_storage.client.cluster.tables import TableInfo, table_info
from kudu_storage.client.cluster.tablets import Locations, Route, Tablet, TabletServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, RpcError
from kudu_storage.rpc.options import ConnectionOptions
from kudu_storage.rpc.proxy import CallOptions

_CLOCK_TIMEOUT_S: Final = 1.0
_PRESUMED_DEAD_MS: Final = 60_000       # the default of the master's --tserver_unresponsive_timeout_ms
_LOCAL_HOSTS: Final = frozenset({"127.0.0.1", "localhost", "::1", socket.gethostname()})


class ClusterState:
    """What all operations of a client share. Writes and the catalog are built on it in cluster.py."""

    def __init__(self, masters: Sequence[Address], options: ConnectionOptions, rpc_timeout_s: float) -> None:
        self.time = asyncio.get_running_loop().time
        self.servers = Servers(options)
        self.masters = Masters(masters, self.servers, rpc_timeout_s)
        self.locations = Locations(self.masters)
        self.leader_checks = LeaderChecks(self.servers)
        self.request_ids = RequestIds()
        self.propagation = Propagation(self.time, self.clock_of)
        self.latest_timestamp = 0           # the greatest hybrid time from any server
        self._authz_tokens: dict[str, bytes] = {}

    def observe(self, timestamp: int) -> None:
        """Record a timestamp from a server, so that this client's later requests are ordered after it."""
        if timestamp > self.latest_timestamp:
            self.latest_timestamp = timestamp

    def direct_route(self, table: TableInfo, batch: RowBatch) -> Route | None:
        """Return where a batch can be sent at once (direct_calls.py), or None. Raises as Router.split()."""
        if (tablets := self.locations.cached_map(table)) is None:
            return None
        parts, uncovered = tablets.router.split(batch)
        if uncovered or len(parts) != 1:
            return None
        tablet = tablets.tablets[parts[0].tablet]
        if (server := tablet.usable_leader()) is None or (channel := self.servers.open_channel(server.address)) is None:
            return None
        return Route(tablets, parts[0], tablet, server, channel)

    async def _now(self, tablets: Sequence[Tablet], deadline: Deadline) -> int:
        """Return the hybrid time of the first server of these tablets that responds. Raises ClusterError."""
        what, timeout_s = "reading a tablet server's clock", _CLOCK_TIMEOUT_S
        while True:
            for server in dict.fromkeys(server for tablet in tablets for server in tablet.replicas):
                try:
                    self.observe(await self.clock_of(server, min(timeout_s, deadline.left_s)))
                except RpcError as error:
                    if after_call(error) is Next.FAIL:
                        raise self.refusal(error) from error
                    deadline.note(error, what)
                else:
                    return self.latest_timestamp
            await deadline.pause(deadline.last_trouble, what)
            await self.locations.find_again(tablets[0], deadline)
            timeout_s *= 2      # the servers may only be slow

    async def leaders_now(self, tablets: Sequence[Tablet], deadline: Deadline) -> int:
        """Return the latest hybrid time of the tablets' leaders, or as _now() if none responds. Raises ClusterError.

        Without tablets, it is the time of the leader master.
        """
        async def read(server: TabletServer) -> bool:
            try:
                self.observe(await self.clock_of(server))
            except RpcError:
                return False
            return True

        if not tablets:
            while not await read(TabletServer("", (master := await self.masters.leader(deadline)).address)):
                self.masters.forget(master)
                await deadline.pause(f"{master.address} does not respond", "reading the leader master's clock")
            return self.latest_timestamp
        leaders = dict.fromkeys(filter(None, (tablet.usable_leader() for tablet in tablets)))
        if any(await asyncio.gather(*map(read, leaders))):
            return self.latest_timestamp
        return await self._now(tablets, deadline)

    async def read_all_clocks(self, deadline: Deadline) -> None:
        """Observe the clocks of the tablet servers that respond at once, before a snapshot of tables not yet known.

        A write has advanced the clocks of a majority of its replicas. Raises ClusterError.
        """
        listed = await self.masters.call("ListTabletServers", pb.ListTabletServersRequestPB(), deadline)
        servers = [TabletServer(one.instance_id.permanent_uuid.decode(), Address(address.host, address.port))
                   for one in listed.servers if one.millis_since_heartbeat < _PRESUMED_DEAD_MS
                   for address in one.registration.rpc_addresses[:1]]
        if len(listed.servers) > 1:
            clocks = await asyncio.gather(*(self.leader_checks.clock_of(server, deadline) for server in servers))
            self.observe(max(clocks, default=0))

    async def clock_of(self, server: TabletServer, timeout_s: float = _CLOCK_TIMEOUT_S) -> int:
        """Return a server's hybrid time. Raises RpcError, or ClusterError if an expired token cannot be replaced."""
        deadline = Deadline(self.masters.rpc_timeout_s)
        while True:
            proxy = self.servers.proxy(server.address, CLOCK)
            try:
                response = await proxy.call("ServerClock", None, CallOptions(timeout_s))
            except RpcError as error:
                if after_call(error) is not Next.AUTHENTICATE:
                    raise
                await self.masters.renew_token(deadline)
                await deadline.pause(error, "ServerClock")
            else:
                return int(response.message.timestamp)

    async def open_table(self, name: str, deadline: Deadline, *, table_id: str | None = None) -> TableInfo:
        """Fetch a table's current metadata, by name or by id. Raises KuduNotFound."""
        request = pb.GetTableSchemaRequestPB()
        if table_id is None:
            request.table.table_name = name
        else:
            request.table.table_id = table_id.encode()
        response: pb.GetTableSchemaResponsePB = await self.masters.call("GetTableSchema", request, deadline)
        info = table_info(response)
        self._authz_tokens[info.id] = response.authz_token.SerializeToString() \
            if response.HasField("authz_token") else b""
        return info

    def authz_token(self, table_id: str) -> bytes:
        """Return this user's serialized authorization token for the table. It is empty if the cluster issued none."""
        return self._authz_tokens.get(table_id, b"")

    def keep_authz_token(self, table_id: str, token: bytes) -> None:
        """Store the authorization token that came with a scan token."""
        self._authz_tokens[table_id] = token

    async def after_failure(self, next_: Next, trouble: object, tablet: Tablet, server: TabletServer, table: TableInfo,
                            deadline: Deadline, what: str) -> None:
        """Prepare the next attempt of an RPC to a tablet. Raises `trouble` if it is final, or KuduTimedOut."""
        if next_ is Next.FAIL:
            raise trouble if isinstance(trouble, ClusterError) else self.refusal(trouble)
        if next_ in (Next.OTHER_LEADER, Next.OTHER_SERVER):
            tablet.avoid(server)
            deadline.note(trouble, what)
            return
        if next_ is Next.AUTHENTICATE:
            await self.masters.renew_token(deadline)
        elif next_ is Next.AUTHORIZE:
            await self.open_table(table.name, deadline, table_id=table.id)
        # Also with a new token: a server whose clock is ahead rejects every one.
        await deadline.pause(trouble, what)

    @staticmethod
    def refusal(trouble: Any) -> ClusterError:
        """Convert an RpcError to the error that Kudu's clients raise."""
        return refusal(trouble)

    def by_distance(self, servers: Sequence[TabletServer]) -> list[TabletServer]:
        """Sort servers: those on this machine first, then those in the client's location."""
        leader = self.masters.known_leader
        location = leader.response.client_location if leader is not None else ""
        return sorted(servers, key=lambda server: (server.address.host not in _LOCAL_HOSTS,
                                                   not location or server.location != location))
