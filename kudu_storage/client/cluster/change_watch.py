"""Asks our tablet servers which tablets have changed, so that a change stream neither polls nor scans the others,
and which have lost operations.

The RPC is described in common/protos/kudu_storage/changes.proto. Each server is first sent a Ping that requires the
feature, and one that declines never sees the RPC.

- A wakeup is only a hint. A tablet is left out of a round only if a replica has said that it is unchanged.
- A failed RPC raises no error. A row of the tablet is scanned, which retries or reports the error, and the server that
  served it is asked again. Only a server that lacks the feature leaves a tablet unchecked.
- Each server has at most one waiting RPC of a stream. It stays in flight during rounds.
Runs on the event loop.
"""
import asyncio
import itertools
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.retry_policy import Next, after_call
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec, TabletScan
from kudu_storage.client.cluster.tablets import Tablet, TabletServer
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, RequestRefused, RpcError
from kudu_storage.rpc.proxy import CallOptions
from kudu_storage.schema.schema import Schema
lazy from kudu_storage.client.cluster.cluster import Cluster

_SERVICE: Final = "kudu_storage.ChangeService"
_WAIT_S: Final = 5.0
# How long a server may take beyond the wait that it was asked for.
_RESPONSE_S: Final = 1.0
# A server's response to the Ping is kept this long, since it may be upgraded. A failure is kept for less.
_KNOWN_S: Final = 60.0
_FAILED_S: Final = 1.0
_TABLETS_PER_RPC: Final = 10_000    # the servers' limit


@dataclass(slots=True)
class Checked:
    """What servers have said about tablets, by ID. The servers of Apache Kudu say nothing.

    Attributes:
        applied: The points to pass to the next check.
        diverged: The tablets that lack operations which the given points cover.
        unchanged: The tablets that certainly have no operation in the given interval.
        new_terms: The tablets that have begun a term since the given points.
        is_encrypted: Whether one of the servers encrypts its files, or None if none has told.
    """

    applied: dict[str, AppliedPoint]
    diverged: set[str] = field(default_factory=set)
    unchanged: set[str] = field(default_factory=set)
    new_terms: set[str] = field(default_factory=set)
    is_encrypted: bool | None = None


class _Support(NamedTuple):
    is_supported: bool | None       # None: the server has failed
    valid_until: float


class _Waiting(NamedTuple):
    tablets: list[Tablet]
    response: "asyncio.Task[pb.WatchTabletsResponsePB | None]"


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

    def forget_woken(self) -> None:
        """Forget the reported changes, which a round is about to read."""
        self._woken.clear()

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
                self._waiting[server] = _Waiting(led, start_task(self._call(server, led, since, None),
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

    async def check(self, tablets: Sequence[Tablet], seen: Mapping[str, AppliedPoint], since: int, until: int,
                    timeout_s: float) -> Checked:
        """Wait until the tablets can be read at `until`, and compare them with the points that were `seen` before.

        Raises ClusterError, as a scan at `until` does.
        """
        checked = Checked({tablet.id: seen[tablet.id] for tablet in tablets if tablet.id in seen})
        left, deadline = {tablet.id: tablet for tablet in tablets}, Deadline(timeout_s)

        async def ask(server: TabletServer, some: list[Tablet]) -> None:
            points = [seen.get(tablet.id, AppliedPoint()) for tablet in some]
            is_supported = (await self._supported([server]))[server]
            response = await self._call(server, some, since, until, points) if is_supported else None
            if is_supported is False or response is not None:
                for tablet_id in _take(checked, some, points, since, response):
                    del left[tablet_id]

        by_server: dict[TabletServer, list[Tablet]] = {}
        for tablet in tablets:
            if (leader := tablet.usable_leader()) is not None:
                by_server.setdefault(leader, []).append(tablet)
        for attempt in itertools.count():
            await asyncio.gather(*(ask(server, some[first:first + _TABLETS_PER_RPC])
                                   for server, some in by_server.items()
                                   for first in range(0, len(some), _TABLETS_PER_RPC)))
            if not left or checked.diverged:
                break
            if attempt:
                await deadline.pause(f"no server confirms that tablet {next(iter(left))} has all its operations",
                                     f"checking the tablets of {self._table.name}")
            by_server = {}
            for tablet in left.values():
                by_server.setdefault(await self._server_at(tablet, until, timeout_s), []).append(tablet)
        return checked

    async def _server_at(self, tablet: Tablet, until: int, timeout_s: float) -> TabletServer:
        """Return a server that has just served a snapshot of the tablet. Raises ClusterError."""
        spec = ScanSpec(Schema(()), read_mode=AT_SNAPSHOT, snapshot=until, limit=1, timeout_s=timeout_s)
        scan = TabletScan(self._cluster, self._table, tablet, spec, Metrics(), set())
        try:
            await scan.open()
        finally:
            await scan.close()
        assert scan.server is not None
        if (known := self._support.get(scan.server)) is not None and known.is_supported is None:
            del self._support[scan.server]      # it has recovered
        return scan.server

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
        found = {server: self._support[server].is_supported for server in servers if server in self._support}

        async def negotiate(server: TabletServer) -> None:
            await self._negotiate(server)
            found[server] = self._support[server].is_supported      # at once: a concurrent call may let it expire

        await asyncio.gather(*(negotiate(server) for server in servers if server not in found))
        return found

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

    async def _call(self, server: TabletServer, tablets: list[Tablet], since: int, until: int | None,
                    seen: Sequence[AppliedPoint] = ()) -> pb.WatchTabletsResponsePB | None:
        """Send the RPC, and return its response, or None if it has failed."""
        cluster, wait_s = self._cluster, _WAIT_S if until is None else _RESPONSE_S
        request = pb.WatchTabletsRequestPB(tablet_ids=[tablet.id.encode() for tablet in tablets], since=since,
                                           until=until, wait_ms=int(wait_s * 1000))
        for point in seen:
            request.seen.add(index=point.op_index, timestamp=point.timestamp)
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


def _take(checked: Checked, tablets: Sequence[Tablet], seen: Sequence[AppliedPoint], since: int,
          response: pb.WatchTabletsResponsePB | None) -> list[str]:
    """Add a server's response, or None from one that lacks the feature. Returns the tablets that are settled."""
    if response is not None:
        checked.unchanged.update(tablet.id for tablet, last in zip(tablets, response.last_changes, strict=False)
                                 if last < since)
        if response.HasField("is_encrypted"):
            checked.is_encrypted = checked.is_encrypted or response.is_encrypted
    if response is None or not response.lineages:
        return [tablet.id for tablet in tablets]
    settled = []
    for tablet, point, lineage in zip(tablets, seen, response.lineages, strict=False):
        if lineage.has_diverged:
            checked.diverged.add(tablet.id)
        elif lineage.HasField("applied"):
            checked.applied[tablet.id] = AppliedPoint(lineage.applied.index, lineage.applied.timestamp)
            if lineage.term_start_time > point.timestamp:
                checked.new_terms.add(tablet.id)
        else:
            continue
        settled.append(tablet.id)
    return settled
