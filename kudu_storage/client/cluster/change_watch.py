"""Asks our tablet servers which tablets have changed, so that a change stream neither polls nor scans the others.

The RPC is described in protos/kudu_storage/changes.proto. Each server is first sent a Ping that requires the feature,
and one that declines never sees the RPC.

 H1  A wakeup is only a hint. A tablet is left out of a round only if a replica has said that it is unchanged.
 H2  A failed RPC raises no error. A tablet whose server fails is scanned, and the scan retries or reports the error.
 H3  Each server has at most one waiting RPC of a stream. It stays in flight during rounds.
Runs on the event loop.
"""
from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import Next, after_call
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import Tablet, TabletServer
from kudu_storage.errors import ClusterError, RequestRefused, RpcError
from kudu_storage.protos import pb
from kudu_storage.rpc.proxy import CallOptions

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster

_SERVICE: Final = "kudu_storage.ChangeService"
_WAIT_S: Final = 5.0
# How long a server may take beyond the wait that it was asked for.
_RESPONSE_S: Final = 1.0
# A server's response to the Ping is kept this long, since it may be upgraded. A failure is kept for less.
_KNOWN_S: Final = 60.0
_FAILED_S: Final = 1.0


class _Support(NamedTuple):
    is_supported: bool | None       # None: the server has failed
    valid_until: float


class _Waiting(NamedTuple):
    tablets: list[Tablet]
    response: asyncio.Task[pb.WatchTabletsResponsePB | None]


class ChangeWatch:
    """One stream's RPCs to the servers that lead its tablets."""

    def __init__(self, cluster: Cluster, table: TableInfo) -> None:
        self._cluster, self._table = cluster, table
        self._support: dict[TabletServer, _Support] = {}
        self._waiting: dict[TabletServer, _Waiting] = {}
        self._woken: set[str] = set()

    @property
    def was_woken(self) -> bool:
        """Whether a server has reported a change. The cluster has then observed a later time."""
        return bool(self._woken)

    def take_woken(self) -> set[str]:
        """Return the IDs of the tablets with reported changes, and forget them."""
        woken, self._woken = self._woken, set()
        return woken

    async def covers(self, tablets: Sequence[Tablet]) -> bool:
        """Return whether wait() would notice a change in any of the tablets."""
        return sum(map(len, (await self._by_server(tablets)).values())) == len(tablets)

    async def is_ours(self, tablets: Sequence[Tablet], timeout_s: float = 30.0) -> bool:
        """Return whether no server of the tablets declines the feature. Raises KuduTimedOut if none responds."""
        deadline = Deadline(timeout_s)
        while tablets:
            servers = dict.fromkeys(server for tablet in tablets for server in tablet.replicas)
            if known := set((await self._supported(servers)).values()) - {None}:
                return False not in known
            await deadline.pause("none of them responds", f"asking the tablet servers of {self._table.name}")
        return True

    async def wait(self, tablets: Sequence[Tablet], since: int, timeout_s: float) -> bool:
        """Wait until a server responds or the time is over. Returns whether a tablet has changed from `since` on."""
        for server, led in (await self._by_server(tablets)).items():
            waiting = self._waiting.get(server)
            if waiting is not None and [one.id for one in waiting.tablets] != [one.id for one in led]:
                waiting.response.cancel()
                waiting = None
            if waiting is None:
                self._waiting[server] = _Waiting(led, asyncio.create_task(self._call(server, led, since, None),
                                                                          name="wait for changes"))
        if not self._waiting:
            await asyncio.sleep(timeout_s)
            return False
        await asyncio.wait([one.response for one in self._waiting.values()], timeout=timeout_s,
                           return_when=asyncio.FIRST_COMPLETED)
        for server, (led, response) in list(self._waiting.items()):
            if response.done():
                del self._waiting[server]
                if not response.cancelled() and (reply := response.result()) is not None:
                    # The RPC may have been sent before the last round, which has then delivered the change.
                    self._woken.update(tablet.id for tablet, last in zip(led, reply.last_changes, strict=False)
                                       if last >= since)
        return bool(self._woken)

    async def maybe_changed(self, tablets: Sequence[Tablet], since: int, until: int) -> list[Tablet]:
        """Return the tablets, without those that certainly have no operation from `since` up to `until`."""
        by_server = await self._by_server(tablets)
        responses = await asyncio.gather(*(self._call(server, led, since, until) for server, led in by_server.items()))
        unchanged = {tablet.id for led, response in zip(by_server.values(), responses, strict=True)
                     if response is not None
                     for tablet, last in zip(led, response.last_changes, strict=False) if last < since}
        return [tablet for tablet in tablets if tablet.id not in unchanged]

    def close(self) -> None:
        for waiting in self._waiting.values():
            waiting.response.cancel()
        self._waiting.clear()

    async def _by_server(self, tablets: Sequence[Tablet]) -> dict[TabletServer, list[Tablet]]:
        """Group the tablets by their leaders, leaving out those whose leader is unknown or lacks the feature."""
        led: dict[TabletServer, list[Tablet]] = {}
        for tablet in tablets:
            if (leader := tablet.usable_leader()) is not None:
                led.setdefault(leader, []).append(tablet)
        return {server: led[server] for server, is_supported in (await self._supported(led)).items() if is_supported}

    async def _supported(self, servers: Collection[TabletServer]) -> dict[TabletServer, bool | None]:
        now = asyncio.get_running_loop().time()
        self._support = {server: known for server, known in self._support.items() if now < known.valid_until}
        if unknown := [server for server in servers if server not in self._support]:
            await asyncio.gather(*map(self._negotiate, unknown))
        return {server: self._support[server].is_supported for server in servers}

    async def _negotiate(self, server: TabletServer) -> None:
        options = CallOptions(_RESPONSE_S, required_flags=(pb.WatchTabletsRequestPB.FEATURE,))
        try:
            await self._cluster.servers.proxy(server.address, TABLET_SERVER).call("Ping", None, options)
        except RpcError as error:
            self._note(server, False if isinstance(error, RequestRefused) and error.unsupported_flags else None)
        else:
            self._note(server, True)

    def _note(self, server: TabletServer, is_supported: bool | None) -> None:
        valid_s = _FAILED_S if is_supported is None else _KNOWN_S
        self._support[server] = _Support(is_supported, asyncio.get_running_loop().time() + valid_s)

    async def _call(self, server: TabletServer, tablets: list[Tablet], since: int,
                    until: int | None) -> pb.WatchTabletsResponsePB | None:
        """Send the RPC, and return its response, or None if it has failed (H2)."""
        cluster, wait_s = self._cluster, _WAIT_S if until is None else _RESPONSE_S
        request = pb.WatchTabletsRequestPB(tablet_ids=[tablet.id.encode() for tablet in tablets], since=since,
                                           until=until, wait_ms=int(wait_s * 1000))
        if token := cluster.authz_token(self._table.id):
            request.authz_token.ParseFromString(token)
        try:
            response: pb.WatchTabletsResponsePB = (await cluster.servers.proxy(server.address, _SERVICE).call(
                "WatchTablets", request, CallOptions(wait_s + _RESPONSE_S))).message
        except (RpcError, ClusterError) as error:
            self._note(server, None)
            if isinstance(error, RpcError) and after_call(error) is Next.AUTHORIZE:
                with suppress(ClusterError):
                    await cluster.open_table(self._table.name, Deadline(_RESPONSE_S), table_id=self._table.id)
            return None
        cluster.observe(response.timestamp)
        return response
