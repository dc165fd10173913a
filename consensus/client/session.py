"""A client's session in one event loop: its connections, its guess of the leader, and its retries.

- Every attempt of a proposal has the same client id and sequence number, so the group applies at most one of them
  (consensus/replica/request_table.pyx). Therefore any failure of an attempt may be retried, on any member.
- `Timeout.maybe_applied` is false only if each attempt is known not to have been applied.
- A query is not begun elsewhere while its member shows that it is alive and has a leader. Otherwise it is, but the
  earlier attempts go on, because a query may block its member. The first result counts.
- A member that has lost its directory may found a second group, if it lists only itself (raft/origin.py). So a client
  that knows other members asks for the group's identity on each new connection, before it sends a request.
"""
import asyncio
import contextlib
import logging
import math
import os
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from consensus.transport.addresses import split_address
from consensus.transport.client_wire import (
    REQUEST_HEADER,
    REQUEST_PREFIX,
    STALE,
    decode_response,
    methods_of,
    result_of,
)
from consensus.transport.peers import default_options
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.backoff import backoff_s, doubled_s
from kudu_storage.common.limits import PENDING_BYTES_MAX
from kudu_storage.common.value_json import encode_value
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    CallTimeout,
    ConnectionClosed,
    InvalidArgument,
    NegotiationFailed,
    NoSuchMethod,
    NotFound,
    NotLeader,
    RemoteError,
    ReplicaClosed,
    ReplicaError,
    RequestDenied,
    RpcBackpressure,
    RpcError,
    Timeout,
)
from kudu_storage.rpc.certificate_files import Tls
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.connection import ClientConnection, Reply
from kudu_storage.rpc.core.framing import Method

_log = logging.getLogger(__name__)
# A member that does not respond is left after this time, by when the others have replaced a hung leader. The time
# doubles, so that an operation that is merely slow completes too.
_ATTEMPT_S: Final = 2.0
_ATTEMPT_S_MAX: Final = 30.0
_MARK_ATTEMPT_S: Final = 86_400.0
_PAYLOAD_BYTES_MAX: Final = PENDING_BYTES_MAX - REQUEST_HEADER.size
_PAUSE_S: Final = 0.002
_PAUSE_S_MAX: Final = 0.1
_MEMBERS_INTERVAL_S: Final = 10.0       # A client that is in use asks for the members this often.


class _Attempts:
    """The attempts of one call so far. Most calls have one, which sets none of the defaults."""

    count = index = 0
    attempt_s = _ATTEMPT_S
    maybe_applied = has_refreshed_tls = False
    cause = "no member was tried"
    # By address, the servers that lack the group or refuse the connection. Waiting does not help with those.
    obstacles: Mapping[str, RpcError] = {}
    queries: dict[str, asyncio.Task[Reply]] | None = None       # the queries in flight, by address

    def __init__(self, timeout: float | None, now: float) -> None:
        self.timeout, self.deadline = timeout, math.inf if timeout is None else now + timeout


class Session:
    """Create and use it in one event loop."""

    def __init__(self, peers: Mapping[str, str], group: str, tablet_id: str, tls: Tls | None = None) -> None:
        self._peers, self._group, self._methods = peers, group, methods_of(tablet_id)
        self._loop = asyncio.get_running_loop()
        self._tls, self._options = tls, default_options() if tls is None else tls.calling(default_options())
        self._refreshing: asyncio.Future[None] | None = None
        self._addresses = list(peers.values())      # and those of the members that the list lacks
        self._asks_for_members_at = self._loop.time() + _MEMBERS_INTERVAL_S
        self._leader = self._addresses[0]
        self._failed_at: dict[str, float] = {}      # by address, until its member responds
        self._channels: dict[str, Channel] = {}
        self._client_id = os.urandom(16)
        self._next_sequence = self._first_incomplete = 0
        self._incomplete: set[int] = set()
        self._known_index = self._group_id = 0
        # by address, the connection on which the group's identity was checked
        self._identified: dict[str, ClientConnection | None] = {}
        self._identifying: dict[str, asyncio.Task[None]] = {}
        self._is_closed = self._has_warned = False

    async def propose(self, payload: bytes, timeout: float | None) -> Any:
        if len(payload) > _PAYLOAD_BYTES_MAX:
            raise InvalidArgument(f"the payload has {len(payload)} bytes; the limit is {_PAYLOAD_BYTES_MAX}")
        sequence = self._next_sequence
        self._next_sequence += 1
        self._incomplete.add(sequence)
        attempts = _Attempts(timeout, self._loop.time())
        try:
            while True:
                header = REQUEST_HEADER.pack(REQUEST_PREFIX, self._client_id, sequence, self._first_incomplete,
                                             self._known_index)
                outcome = await self._call(self._methods.propose, header + payload, attempts)
                if outcome != STALE:
                    return result_of(outcome)
                if attempts.maybe_applied:
                    raise Timeout("the group has served so many other clients since an earlier attempt of this "
                                  "proposal that it cannot tell whether that was applied")
        finally:
            self._incomplete.remove(sequence)
            while self._first_incomplete < self._next_sequence and self._first_incomplete not in self._incomplete:
                self._first_incomplete += 1

    async def query(self, payload: bytes, timeout: float | None, member: str | None) -> Any:
        first = None if member is None else self._peers[member]
        attempts = _Attempts(timeout, self._loop.time())
        attempts.queries = {}
        try:
            return result_of(await self._call(self._methods.query, payload, attempts, first))
        finally:
            for query in attempts.queries.values():
                _abandon(query)

    async def mark(self, leader_address: str, request: bytes) -> int:
        """Replicate a stale request, and return its index. Each attempt takes effect, so a slow one is not repeated."""
        attempts, self._leader = _Attempts(None, self._loop.time()), leader_address
        attempts.attempt_s = _MARK_ATTEMPT_S
        self._addresses = list(dict.fromkeys([*self._addresses, leader_address]))
        await self._call(self._methods.propose, request, attempts)
        return attempts.index

    async def command(self, address: str, timeout: float | None, *command: Any, is_retry: bool = False) -> Any:
        """Send one administrative command to one member, and return its result or raise its error."""
        if self._is_closed:
            raise ReplicaClosed("the client is closed")
        channel = self._channels.get(address) or self._open_channel(address)
        try:
            reply = await channel.call(self._methods.admin, encode_value(list(command)), timeout_s=timeout)
        except NoSuchMethod:
            raise NotFound(f"the server at {address} has no member of the group {self._group!r}") from None
        except AuthenticationRefused:
            if self._tls is None or is_retry:
                raise
            await self._refresh_tls()       # Its files may have been renewed.
            return await self.command(address, timeout, *command, is_retry=True)
        return result_of(decode_response(reply.message)[1])

    async def close(self) -> None:
        self._is_closed = True
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            await channel.close()
        await asyncio.gather(*self._identifying.values(), return_exceptions=True)

    async def _call(self, method: Method, message: bytes, attempts: _Attempts, address: str | None = None) -> bytes:
        """Try the members until one responds with an outcome."""
        while (left_s := attempts.deadline - self._loop.time()) > 0:
            if self._is_closed:
                if attempts.maybe_applied:
                    raise Timeout("the client was closed while the proposal was in flight")
                raise ReplicaClosed("the client is closed")
            address = address or self._leader
            channel = self._channels.get(address) or self._open_channel(address)
            timeout_s = left_s if left_s < attempts.attempt_s else attempts.attempt_s
            try:
                connection = channel.connection
                if connection is None or connection is not self._identified.get(address) or not connection.is_usable:
                    is_sent = False
                    await self._identify(address, channel, timeout_s)
                is_sent = True
                if attempts.queries is not None:
                    if address not in attempts.queries:
                        attempts.queries[address] = start_task(
                            channel.call(method, message, timeout_s=None if left_s == math.inf else left_s), self._loop)
                    reply = await self._reply_to_query(address, attempts.queries, timeout_s)
                else:
                    # Channel.call() does the same in two more coroutines, so it serves only to wait for room.
                    replying: asyncio.Future[Reply] = self._loop.create_future()
                    try:
                        call = channel.start_call(method, message, partial(_settle, replying), timeout_s=timeout_s)
                    except RpcBackpressure:
                        reply = await channel.call(method, message, timeout_s=timeout_s)
                    else:
                        try:
                            reply = await replying
                        except asyncio.CancelledError:
                            call.cancel()
                            raise
                attempts.index, outcome = decode_response(reply.message)
                if attempts.index > self._known_index:
                    self._known_index = attempts.index
                if self._loop.time() >= self._asks_for_members_at:
                    self._ask_for_members(channel)
                return outcome
            except RpcError as error:
                await self._failed(is_sent and method is self._methods.propose, address, error, attempts)
            address = None
            attempts.count += 1
            if attempts.count > 1:
                await asyncio.sleep(min(backoff_s(_PAUSE_S, attempts.count - 2, _PAUSE_S_MAX), left_s))
        raise Timeout(f"the group did not complete the request within {attempts.timeout:g} s; {attempts.cause}",
                      maybe_applied=attempts.maybe_applied)

    async def _identify(self, address: str, channel: Channel, timeout_s: float) -> None:
        """Wait for the check of a connection, which concurrent calls share. Raises RpcError."""
        if len(self._addresses) == 1:
            self._identified[address] = channel.connection
            return
        if (task := self._identifying.get(address)) is None or task.done():
            task = self._identifying[address] = start_task(self._check_identity(address, channel), self._loop)
            task.add_done_callback(_abandon)
        if not (await asyncio.wait([task], timeout=timeout_s))[0]:
            raise CallTimeout(f"the member has not identified its group within {timeout_s:.3g} s")
        task.result()

    async def _check_identity(self, address: str, channel: Channel) -> None:
        view = await self._status_of(channel, _ATTEMPT_S_MAX)
        connection = channel.connection
        if view and view["group_id"] not in (0, self._group_id):
            if _is_lone_founder(view):
                others = await asyncio.gather(*map(self._status_at, self._addresses))
                if self._group_id or any(other and other["group_id"] not in (0, view["group_id"])
                                         and view["name"] in other["members"] for other in others):
                    raise ConnectionClosed(f"member {view['name']} has founded another group with the same name")
                self.warn_of_founder(view, dict(zip(self._addresses, others, strict=False)))
            self._group_id = view["group_id"]
        self._identified[address] = connection

    def warn_of_founder(self, view: Any, others: Mapping[str, Any]) -> None:
        """While the other members are silent, an emptied founder looks like one whose group is yet to grow."""
        silent = [name for name, other in others.items() if not isinstance(other, dict)]
        if silent and view and _is_lone_founder(view) and not self._has_warned:
            self._has_warned = True
            _log.warning("%s has founded the group %r alone, and there is no response from %s; if they were members, "
                         "it has lost its files, and must be started with all members in peers",
                         view["name"], self._group, " and ".join(silent))

    async def _status_at(self, address: str) -> Any:
        """It has a channel of its own, because a member that has not started yet would make the usual one back off."""
        channel = Channel(*split_address(address), self._options)
        try:
            return await self._status_of(channel, _ATTEMPT_S / 2)
        except RpcError:
            return None
        finally:
            await channel.close()

    async def _status_of(self, channel: Channel, timeout_s: float) -> Any:
        """Returns None for a server without the group. Raises RpcError."""
        try:
            reply = await channel.call(self._methods.admin, encode_value(["status"]), timeout_s=timeout_s)
            return result_of(decode_response(reply.message)[1])
        except NoSuchMethod:
            return None
        except ReplicaError as error:
            raise ConnectionClosed(error.detail) from error

    async def _reply_to_query(self, address: str, queries: dict[str, asyncio.Task[Reply]], silent_s: float) -> Reply:
        """Wait for any of the queries, until the member at `address` fails or is silent for `silent_s`."""
        probe: asyncio.Task[bool] | None = None
        try:
            while True:
                waited: list[asyncio.Task[Any]] = [*queries.values(), *([probe] if probe else [])]
                done, _ = await asyncio.wait(waited, timeout=None if probe else silent_s / 2,
                                             return_when=asyncio.FIRST_COMPLETED)
                for other, query in list(queries.items()):
                    if query.done() and (other == address or query.exception() is None):
                        return queries.pop(other).result()
                    if query.done():
                        del queries[other]
                if not done:
                    probe = start_task(self._has_leader(address, silent_s / 2), self._loop)
                elif probe in done:
                    if not probe.result():
                        raise CallTimeout(f"the member has shown no leader within {silent_s:.3g} s")
                    probe = None
        finally:
            if probe is not None:
                _abandon(probe)

    async def _has_leader(self, address: str, timeout_s: float) -> bool:
        try:
            channel = self._channels.get(address)       # The session may have been closed.
            return channel is not None and bool(await channel.call(self._methods.read_index, b"", timeout_s=timeout_s))
        except RpcError as error:
            original = error.original if isinstance(error, RemoteError) else None
            return isinstance(original, NotLeader) and original.leader is not None

    async def _failed(self, was_proposed: bool, address: str, error: RpcError, attempts: _Attempts) -> None:
        """Prepare the next attempt, or raise if none can succeed."""
        original = error.original if isinstance(error, RemoteError) else None
        if isinstance(original, InvalidArgument | RequestDenied) and not attempts.maybe_applied:
            raise original from None
        attempts.maybe_applied |= was_proposed and _may_have_run(error)
        if isinstance(error, CallTimeout) or isinstance(original, Timeout):
            attempts.attempt_s = doubled_s(attempts.attempt_s, _ATTEMPT_S_MAX)
        obstacles = attempts.obstacles = {other: why for other, why in attempts.obstacles.items() if other != address}
        attempts.cause = "; ".join([f"the last error, from {address}: {(original or error).detail}",
                                    *(why.detail for why in obstacles.values())])
        if isinstance(error, AuthenticationRefused) and self._tls is not None and not attempts.has_refreshed_tls:
            await self._refresh_tls()       # Its files may have been renewed.
            attempts.has_refreshed_tls = True
        elif isinstance(error, AuthenticationRefused | NoSuchMethod):
            obstacles[address] = error
        if obstacles.keys() >= set(self._addresses) and not attempts.maybe_applied:
            if isinstance(error, AuthenticationRefused):
                raise error
            if all(isinstance(why, NoSuchMethod) for why in obstacles.values()):
                raise NotFound(f"no server at {', '.join(self._addresses)} serves the group {self._group!r}",
                               advice="the replicas' group name") from None
        self._leave(address, original)

    async def _refresh_tls(self) -> None:
        assert self._tls is not None
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = in_thread(self._tls.refresh)
        await shielded(self._refreshing)

    def _leave(self, address: str, error: Exception | None) -> None:
        """Guess another leader after a failure, unless a concurrent call has already done so."""
        listed = self._peers.get(error.leader or "") if isinstance(error, NotLeader) else address
        if listed == address:       # It has failed, or another member has taken the leader's address.
            self._failed_at[address] = self._loop.time()
        else:
            self._failed_at.pop(address, None)
        if address != self._leader:
            return
        # The client's own address of the leader comes first, since that of the members may be in another network.
        hints = [hint for hint in (listed, error.address) if hint] if isinstance(error, NotLeader) else []
        hint = min(hints, key=lambda hint: self._failed_at.get(hint, -math.inf), default="")
        if hint and hint not in self._addresses:
            self._addresses.append(hint)
        self._leader = hint or self._addresses[(self._addresses.index(address) + 1) % len(self._addresses)]

    def _ask_for_members(self, channel: Channel) -> None:
        """No call waits for this. It lets a client outlive all members that it was given."""
        self._asks_for_members_at = self._loop.time() + _MEMBERS_INTERVAL_S
        with contextlib.suppress(RpcError):
            channel.start_call(self._methods.members, b"", self._learn_members, timeout_s=_ATTEMPT_S)

    def _learn_members(self, reply: Reply | RpcError) -> None:
        if isinstance(reply, RpcError):
            return
        with contextlib.suppress(BadFrame):
            members = result_of(decode_response(reply.message)[1])
            added = [address for name, address in members.items() if address and name not in self._peers]
            self._addresses = list(dict.fromkeys([*self._peers.values(), *added, self._leader]))

    def _open_channel(self, address: str) -> Channel:
        channel = self._channels[address] = Channel(*split_address(address), self._options)
        return channel


def _is_lone_founder(view: Any) -> bool:
    return len(view["members"]) == 1 and view["config_index"] < 0 and view["backup"] is None


def _settle(replying: asyncio.Future[Reply], outcome: Reply | RpcError) -> None:
    if replying.cancelled():
        return
    if isinstance(outcome, Reply):
        replying.set_result(outcome)
    else:
        replying.set_exception(outcome)


def _abandon(task: asyncio.Task[Any]) -> None:
    if not task.cancel() and not task.cancelled():
        task.exception()        # Otherwise asyncio would log it.


def _may_have_run(error: RpcError) -> bool:
    if isinstance(error, RemoteError):
        return error.maybe_applied
    return bool(getattr(error, "maybe_sent", not isinstance(error, (NegotiationFailed, ConnectionClosed))))
