"""How a read finds its tablet's current leader. Any replica serves a scan, so a former leader gives no sign by itself.

- The request requires the leader after a read barrier (kudu_storage/leader_reads.proto), and any other replica refuses
  it. The read then tries the other replicas, which needs no master, and then the one that the master names.
- Servers of Kudu and of kudu-storage 0.6 cannot check that, and say so by refusing the feature flag. Such a server is
  read if the master has named it as the leader within a second, or has just failed to respond. A strict read refuses
  it.
- A local read requires the leader without a barrier, and settles for any replica if none that responds leads.
Runs on the event loop.
"""
import asyncio
from collections.abc import Awaitable, Callable
from enum import IntEnum
from functools import partial
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.attempts import PATIENCE_S
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.servers import CLOCK, TABLET_SERVER, Servers
from kudu_storage.client.cluster.tablets import ELECTION_PAUSE_S, Locations, Tablet, TabletServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import CallTimeout, ClusterError, KuduNotFound, KuduTimedOut, RemoteError, RpcError
from kudu_storage.rpc.connection import ClientConnection
from kudu_storage.rpc.proxy import Answer, CallOptions

LEADER_READS: Final = pb.LeaderReadPB.LEADER_READS
# Serialized parts of a NewScanRequestPB.
REQUIRES_LEADER: Final = pb.LeaderReadPB(requirement=pb.LeaderReadPB.LEADER).SerializeToString()
REQUIRES_BARRIER: Final = pb.LeaderReadPB(requirement=pb.LeaderReadPB.LINEARIZABLE).SerializeToString()
# A server that was silent gets no further question for so long, if a read can do without its response.
_SILENT_S: Final = 10.0
_PING_S: Final = 0.5


class LeaderChecks:
    """What a client knows of the servers that it can ask who leads.

    Attributes:
        lacking: By UUID, the connections on which servers have refused the feature flag. An upgrade ends them.
    """

    def __init__(self, servers: Servers) -> None:
        self.lacking: dict[str, ClientConnection | None] = {}
        self._servers, self._time = servers, asyncio.get_running_loop().time
        self._silent_until: dict[str, float] = {}       # by UUID
        self._masters_silent_until = float("-inf")

    def note_lacking(self, server: TabletServer) -> None:
        self.lacking[server.uuid] = self._servers.channel(server.address).connection

    def is_lacking(self, server: TabletServer) -> bool:
        """Whether the server is known to be unable to check that it leads."""
        if server.uuid not in self.lacking:
            return False
        channel = self._servers.open_channel(server.address)
        return channel is not None and channel.connection is self.lacking[server.uuid]

    @property
    def are_masters_silent(self) -> bool:
        return self._time() < self._masters_silent_until

    async def ask_masters(self, ask: Callable[[Deadline], Awaitable[object]], deadline: Deadline) -> None:
        """Refresh locations without which the read can go on. Most of its time is left to it."""
        if self.are_masters_silent:
            return
        try:
            await ask(Deadline(min(PATIENCE_S, deadline.left_s / 2)))
        except KuduNotFound:        # The table was dropped, which its servers will say too.
            pass
        except ClusterError:
            self._masters_silent_until = self._time() + _SILENT_S

    async def responds(self, server: TabletServer, deadline: Deadline) -> bool:
        """Whether the server responds to a ping at once. A scan would take seconds to notice that it hangs."""
        return isinstance(await self._ask_briefly(server, TABLET_SERVER, "Ping", deadline), Answer | RemoteError)

    async def clock_of(self, server: TabletServer, deadline: Deadline) -> int:
        """Return the server's hybrid time, or 0 unless it responds at once."""
        response = await self._ask_briefly(server, CLOCK, "ServerClock", deadline)
        return response.message.timestamp if isinstance(response, Answer) else 0

    async def _ask_briefly(self, server: TabletServer, service: str, method: str,
                           deadline: Deadline) -> Answer | RpcError | None:
        if self._time() < self._silent_until.get(server.uuid, float("-inf")):
            return None
        try:
            return await self._servers.proxy(server.address, service).call(
                method, None, CallOptions(min(_PING_S, deadline.left_s / 4)))
        except RpcError as error:
            if isinstance(error, CallTimeout):
                self._silent_until[server.uuid] = self._time() + _SILENT_S
            return error


class _Found(IntEnum):
    """What a round has found out about a replica. A read that settles for a follower prefers the least."""

    FOLLOWS_ANOTHER = 1
    NOTHING = 2
    KNOWS_NO_LEADER = 3
    MISSED_PING = 4
    FAILED = 5


class LeaderSearch:
    """One read's search for the leader of one tablet.

    A round tries the cached leader, the other replicas, the leader that the master names, and a substitute.

    Attributes:
        has_missed_leader: A replica has refused the read or failed to respond.
    """

    def __init__(self, checks: LeaderChecks, locations: Locations, tablet: Tablet, level: ReadLevel) -> None:
        self._checks, self._locations, self._tablet = checks, locations, tablet
        self._level, self.has_missed_leader = level, False
        self._may_be_outdated = tablet.is_from_token        # The master may have named its leader long ago.
        self._master_patience_s = PATIENCE_S
        self._substitute: TabletServer | None = None        # the server that was chosen last, if it need not lead
        self.begin_round()

    def begin_round(self) -> None:
        self._found: dict[str, _Found] = {}         # by UUID
        self._has_asked_master = self._has_heard_master = False

    def requirement(self, server: TabletServer) -> bytes:
        """Return what a request to this server must add to its NewScanRequestPB, which may be nothing."""
        if server == self._substitute or (self._level is not ReadLevel.STRICT and self._checks.is_lacking(server)):
            return b""
        return REQUIRES_LEADER if self._level is ReadLevel.LOCAL else REQUIRES_BARRIER

    def candidate(self) -> TabletServer | None:
        """Return the cached leader, if it can be read without asking anyone."""
        leader = self._tablet.usable_leader()
        if leader is None or self._found_of(leader) not in (_Found.NOTHING, _Found.MISSED_PING):
            return None
        needs_check = self._may_be_outdated or self._level is ReadLevel.STRICT
        return None if needs_check and self._checks.is_lacking(leader) else leader

    async def next_server(self, deadline: Deadline, what: str) -> TabletServer | None:
        """Return the server to read, or None if the tablet no longer exists. Raises ClusterError."""
        tablet, self._substitute = self._tablet, None
        while (server := self.candidate()) is None:
            if self._may_be_outdated and (leader := tablet.leader) is not None and self._checks.is_lacking(leader):
                self._may_be_outdated = False
                await self._checks.ask_masters(partial(self._locations.find_again, tablet), deadline)
            elif (guess := await self._guess(deadline)) is not None:
                return guess
            elif not self._has_asked_master:
                if not await self._ask_master(deadline):
                    return None
            elif (substitute := self._best_substitute(what)) is not None:
                self._substitute = substitute
                return substitute
            else:
                await deadline.pause(deadline.last_trouble or "the tablet has no leader", what,
                                     at_most_s=ELECTION_PAUSE_S)
                self.begin_round()
        return server

    def _found_of(self, server: TabletServer) -> _Found:
        return self._found.get(server.uuid, _Found.NOTHING)

    async def _guess(self, deadline: Deadline) -> TabletServer | None:
        """Return a replica that has not been tried, and that would say so if it is not the leader."""
        for server in self._tablet.replicas:
            if self._found_of(server) is _Found.NOTHING and not self._checks.is_lacking(server):
                if await self._checks.responds(server, deadline):
                    return server
                self._found[server.uuid] = _Found.MISSED_PING
        return None

    async def _ask_master(self, deadline: Deadline) -> bool:
        """Returns False if the tablet no longer exists. It gives up early, so that the replicas are tried again."""
        self._has_asked_master = True
        if self._level is ReadLevel.LOCAL:
            await self._checks.ask_masters(partial(self._locations.find_again, self._tablet), deadline)
            return not self._tablet.is_gone
        try:
            exists = await self._locations.find_again(
                self._tablet, Deadline(min(self._master_patience_s, deadline.left_s / 2)))
        except KuduTimedOut as error:
            deadline.last_trouble = error
            self._master_patience_s *= 2        # The masters may only be slow.
            return True
        self._has_heard_master, self._may_be_outdated = True, False
        return exists

    def _best_substitute(self, what: str) -> TabletServer | None:
        """Return the replica to read after a round without a leader, or None. Raises KuduNotSupported."""
        tablet, leader = self._tablet, self._tablet.leader
        if self._level is ReadLevel.LOCAL:
            return min((server for server in tablet.replicas if self._found_of(server) is not _Found.FAILED),
                       key=self._found_of, default=None)
        if self._level is ReadLevel.STRICT and self._has_heard_master and leader and self._checks.is_lacking(leader):
            raise statuses.cluster_error(
                statuses.NOT_SUPPORTED, f"{what}: its leader {leader.address} cannot serve a linearizable lookup",
                advice="tablet servers of kudu-storage 0.7 or newer, or a lookup without linearizable=True")
        return None

    # -- the outcomes of attempts --------------------------------------------------------------------------------------
    def served_by(self, server: TabletServer) -> None:
        """Remember a server that has met the requirement as the leader, which the master may not know yet."""
        if self._tablet.usable_leader() != server and self.requirement(server):
            self._tablet.leader = server
            self._tablet.avoided.discard(server.uuid)

    def refused_by(self, server: TabletServer, *, knows_leader: bool) -> None:
        """The server has responded that it does not lead."""
        self._missed(server, _Found.FOLLOWS_ANOTHER if knows_leader else _Found.KNOWS_NO_LEADER)

    def unsupported_by(self, server: TabletServer) -> None:
        """The server has refused the feature flag, so only the master can say whether it leads."""
        self._checks.note_lacking(server)
        self._may_be_outdated = True

    def failed_at(self, server: TabletServer) -> None:
        """The server cannot be reached, or has no running replica."""
        self._missed(server, _Found.FAILED)

    def _missed(self, server: TabletServer, found: _Found) -> None:
        self._found[server.uuid], self.has_missed_leader = found, True
        self._tablet.avoid(server)
