"""One attempt of an RPC to a tablet server. It abandons an unresponsive leader as soon as there is a new one.

A paused process neither responds nor closes its connections, so an RPC to it would last until its deadline. While there
is no response, the caller therefore asks the master periodically who the leader is, and fails over if that has changed.

Kudu's servers handle the requests of one connection concurrently, so a write that has timed out could replace the next
one. The same holds if its caller was interrupted. Its RPC therefore stays open as an overdue one, and the client's next
writes to that replica wait for the response. The server still gets the caller's timeout, by which it orders its queue
and drops expired requests.
"""
import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import MISMATCHED_SCHEMA
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.client.cluster.tablets import Locations, Tablet, TabletServer
from kudu_storage.errors import CallTimeout, ClusterError, RpcError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.connection import Call, Reply
from kudu_storage.rpc.core.framing import Method, Payload

# How long a server may be silent before its caller asks the master who leads. An election takes 1.5 s and more.
PATIENCE_S: Final = 1.0
OVERDUE_S: Final = 300.0        # for which such an RPC stays open after its deadline


class Attempt:
    """An RPC in flight, whose outcome can be awaited repeatedly with a timeout. Raises as Channel.start_call().

    Attributes:
        propagated: The timestamp that the request carries.
        on_outcome: Called in the socket's callback, once `outcome` is set.
    """

    __slots__ = ("_call", "_waiters", "channel", "connection", "on_outcome", "outcome", "propagated", "server")

    def __init__(self, channel: Channel, server: TabletServer, method: Method, message: Payload, timeout_s: float, *,
                 required_flags: Sequence[int] = (), request_id: bytes = b"", propagated: int = 0,
                 is_write: bool = False) -> None:
        self.channel, self.server, self.propagated = channel, server, propagated
        self._waiters: dict[asyncio.Future[None], None] = {}
        self.outcome: Reply | RpcError | None = None
        self.on_outcome: Callable[[Reply | RpcError], None] | None = None
        self._call: Call | None = channel.start_call(method, message, self._take, timeout_s=timeout_s,
                                                     required_flags=required_flags, request_id=request_id)
        self.connection = channel.connection
        if is_write:
            self._call._prolong(OVERDUE_S)

    def _take(self, outcome: Reply | RpcError) -> None:
        notify, self.outcome = self.on_outcome, outcome
        self._call = self.on_outcome = None
        for waiter in self._waiters:
            _wake(waiter)
        if notify is not None:
            notify(outcome)

    async def within(self, wait_s: float | None) -> Reply | RpcError | None:
        """Wait for the outcome, as any number of tasks may. Returns None if there is none after `wait_s`."""
        if self.outcome is None:
            loop = asyncio.get_running_loop()
            self._waiters[waiter := loop.create_future()] = None
            timer = None if wait_s is None else loop.call_later(wait_s, _wake, waiter)
            try:
                await waiter
            finally:
                del self._waiters[waiter]
                if timer is not None:
                    timer.cancel()
        return self.outcome

    def keep_in(self, overdue: dict[Attempt, str], tablet_id: str) -> None:
        """If the request was sent, record it until it has an outcome. Otherwise cancel it."""
        def forget(_: object) -> None:
            overdue.pop(self, None)

        if self._call is not None and self._call.started:
            overdue[self], self.on_outcome = tablet_id, forget
            assert self.connection is not None
            self.connection._mark_overdue(self._call)
        else:
            self.cancel()

    def abort(self) -> None:
        """Like cancel(), but the tasks that wait for the outcome get an error."""
        if self._call is not None:
            self._call.cancel()
            self._take(CallTimeout(f"no response from {self.server.address}, and its connection was given up"))

    def cancel(self) -> None:
        """Stop waiting for the outcome, if there is none yet. The server may still carry out the RPC."""
        if self._call is not None:
            self._call.cancel()
            self._call = self.on_outcome = None


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


async def call_leader(servers: Servers, locations: Locations, tablet: Tablet, server: TabletServer, method: Method,
                      message: Payload, deadline: Deadline, *, required_flags: Sequence[int] = (),
                      request_id: bytes = b"", overdue: dict[Attempt, str] | None = None) -> Reply:
    """Send an RPC, and await it with response_of(). A write passes the overdue RPCs, with their tablets' ids."""
    if overdue:
        await _await_overdue(overdue, locations, tablet, server, method, deadline)
    attempt = Attempt(servers.channel(server.address), server, method, message, deadline.left_s,
                      required_flags=required_flags, request_id=request_id, is_write=overdue is not None)
    return await response_of(attempt, locations, tablet, method, deadline, overdue)


async def _await_overdue(overdue: dict[Attempt, str], locations: Locations, tablet: Tablet, server: TabletServer,
                         method: Method, deadline: Deadline) -> None:
    for earlier, tablet_id in list(overdue.items()):
        if tablet_id != tablet.id or earlier.server.uuid != server.uuid or earlier.server.address != server.address:
            continue
        if earlier.channel.connection is not earlier.connection:
            earlier.abort()
            continue
        try:
            await response_of(earlier, locations, tablet, method, deadline, overdue)
        except RpcError:
            if earlier.outcome is None and earlier.channel.connection is earlier.connection:
                raise
            earlier.abort()
        if deadline.is_over:
            raise deadline.expired(f"waiting for an earlier write to tablet {tablet.id}")


async def response_of(attempt: Attempt, locations: Locations, tablet: Tablet, method: Method,
                      deadline: Deadline, overdue: dict[Attempt, str] | None = None) -> Reply:
    """Return the server's response. Raises its RpcError, or CallTimeout as soon as another server leads the tablet.

    The RPC is also abandoned when its connection was replaced: a retry is quicker than TCP's retransmission.
    """
    server = attempt.server
    try:
        while (found := await attempt.within(PATIENCE_S if overdue is None
                                             else min(PATIENCE_S, deadline.left_s))) is None:
            if overdue is not None and asyncio.get_running_loop().time() >= deadline.at:
                attempt.keep_in(overdue, tablet.id)
                raise CallTimeout(f"{method} on {server.address}: timed out waiting for the response")
            if attempt.channel.connection is not attempt.connection:
                raise CallTimeout(f"{method} on {server.address}: no response, and its connection was replaced")
            if await leads_no_more(locations, tablet, server, deadline) and attempt.outcome is None:
                raise CallTimeout(f"{method} on {server.address}: no response, and {tablet.leader} is now the leader")
    except asyncio.CancelledError:
        if overdue is not None:
            attempt.keep_in(overdue, tablet.id)
        raise
    finally:
        if not overdue or attempt not in overdue:
            attempt.cancel()
    if isinstance(found, RpcError):
        raise found
    return found


async def leads_no_more(locations: Locations, tablet: Tablet, server: TabletServer, deadline: Deadline) -> bool:
    """Return whether the master names another leader, or another address, within a second.

    The server may respond in the meantime.
    """
    try:
        await locations.find_again(tablet, Deadline(min(PATIENCE_S, deadline.left_s)))
    except ClusterError:
        return False
    return tablet.leader is not None and (tablet.leader.uuid, tablet.leader.address) != (server.uuid, server.address)


async def has_missed_alteration(code: int, locations: Locations, tablet: Tablet, server: TabletServer,
                                deadline: Deadline) -> bool:
    """Return whether an error's code comes from a deposed leader, which may not know of that or of a new column."""
    return code == MISMATCHED_SCHEMA and await leads_no_more(locations, tablet, server, deadline)
