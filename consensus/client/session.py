"""A client's session in one event loop: its connections, its guess of the leader, and its retries.

S1  Every attempt of a proposal has the same client id and sequence number, so the group applies at most one of them
    (consensus/replica/request_table.py). Therefore any failure of an attempt may be retried, on any member.
S2  `Timeout.maybe_applied` is false only if each attempt is known not to have been applied.
"""
from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from consensus.replica.tls import Tls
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
from kudu_storage.common.backoff import backoff_s, doubled_s
from kudu_storage.common.limits import PENDING_BYTES_MAX
from kudu_storage.errors import (
    AuthenticationRefused,
    CallTimeout,
    ConnectionClosed,
    InvalidArgument,
    NegotiationFailed,
    NoSuchMethod,
    NotFound,
    NotLeader,
    RemoteError,
    ReplicaClosed,
    RpcError,
    Timeout,
)
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.core.framing import Method

# A member that does not respond is left after this time, by when the others have replaced a hung leader. The time
# doubles, so that an operation that is merely slow completes too.
_ATTEMPT_S: Final = 2.0
_ATTEMPT_S_MAX: Final = 30.0
_PAYLOAD_BYTES_MAX: Final = PENDING_BYTES_MAX - REQUEST_HEADER.size
_PAUSE_S: Final = 0.002
_PAUSE_S_MAX: Final = 0.1


@dataclass(slots=True)
class _Attempts:
    """The attempts of one call so far."""

    timeout: float | None
    deadline: float
    count: int = 0
    attempt_s: float = _ATTEMPT_S
    maybe_applied: bool = False


class Session:
    """Create and use it in one event loop."""

    def __init__(self, peers: Mapping[str, str], group: str, tablet_id: str, tls: Tls | None = None) -> None:
        self._peers, self._group, self._methods = peers, group, methods_of(tablet_id)
        self._loop = asyncio.get_running_loop()
        self._tls, self._options = tls, default_options() if tls is None else tls.connection_options
        self._refreshing: asyncio.Future[None] | None = None
        self._addresses = list(peers.values())      # and those of leaders that the list lacks
        self._leader = self._addresses[0]
        self._channels: dict[str, Channel] = {}
        self._client_id = os.urandom(16)
        self._next_sequence = self._first_incomplete = 0
        self._incomplete: set[int] = set()
        self._known_index = 0
        self._is_closed = False

    async def propose(self, payload: bytes, timeout: float | None) -> Any:
        if len(payload) > _PAYLOAD_BYTES_MAX:
            raise InvalidArgument(f"the payload has {len(payload)} bytes; the limit is {_PAYLOAD_BYTES_MAX}")
        sequence = self._next_sequence
        self._next_sequence += 1
        self._incomplete.add(sequence)
        attempts = self._attempts(timeout)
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
        return result_of(await self._call(self._methods.query, payload, self._attempts(timeout), first))

    async def close(self) -> None:
        self._is_closed = True
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            await channel.close()

    def _attempts(self, timeout: float | None) -> _Attempts:
        return _Attempts(timeout, math.inf if timeout is None else self._loop.time() + timeout)

    async def _call(self, method: Method, message: bytes, attempts: _Attempts, address: str | None = None) -> bytes:
        """Try the members until one responds with an outcome."""
        cause, lacking = "no member was tried", set[str]()
        refusals: dict[str, AuthenticationRefused] = {}
        has_refreshed = False
        while (left_s := attempts.deadline - self._loop.time()) > 0:
            if self._is_closed:
                if attempts.maybe_applied:
                    raise Timeout("the client was closed while the proposal was in flight")
                raise ReplicaClosed("the client is closed")
            address = address or self._leader
            try:
                reply = await self._channel(address).call(method, message, timeout_s=min(left_s, attempts.attempt_s))
                index, outcome = decode_response(reply.message)
                self._known_index = max(self._known_index, index)
                return outcome
            except RpcError as error:
                original = error.original if isinstance(error, RemoteError) else None
                if isinstance(original, InvalidArgument) and not attempts.maybe_applied:
                    raise original from None
                attempts.maybe_applied |= method is self._methods.propose and _may_have_run(error)
                if isinstance(error, CallTimeout) or isinstance(original, Timeout):
                    attempts.attempt_s = doubled_s(attempts.attempt_s, _ATTEMPT_S_MAX)
                if isinstance(error, NoSuchMethod):
                    lacking.add(address)
                    if len(lacking) == len(self._addresses) and not attempts.maybe_applied:
                        raise NotFound(f"no server at {', '.join(self._addresses)} serves the group {self._group!r}",
                                       advice="the replicas' group name; they need release 0.4.0 or later") from None
                if isinstance(error, AuthenticationRefused) and (has_refreshed or self._tls is None):
                    refusals[address] = error
                    if len(refusals) == len(self._addresses) and not attempts.maybe_applied:
                        raise
                elif isinstance(error, AuthenticationRefused):      # Its files may have been renewed.
                    await self._refresh_tls()
                    has_refreshed = True
                else:
                    refusals.pop(address, None)
                cause = f"the last error, from {address}: {(original or error).detail}"
                cause += "".join(f"; {refusal.detail}" for other, refusal in refusals.items() if other != address)
                self._leave(address, original)
            address = None
            attempts.count += 1
            if attempts.count > 1:
                await asyncio.sleep(min(backoff_s(_PAUSE_S, attempts.count - 2, _PAUSE_S_MAX), left_s))
        raise Timeout(f"the group did not complete the request within {attempts.timeout:g} s; {cause}",
                      maybe_applied=attempts.maybe_applied)

    async def _refresh_tls(self) -> None:
        assert self._tls is not None
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = self._loop.run_in_executor(None, self._tls.refresh)
        await asyncio.shield(self._refreshing)

    def _leave(self, address: str, error: Exception | None) -> None:
        """Guess another leader after a failure, unless a concurrent call has already done so."""
        if address != self._leader:
            return
        hint = self._peers.get(error.leader or "", error.address) if isinstance(error, NotLeader) else ""
        if hint and hint not in self._addresses:
            self._addresses.append(hint)
        self._leader = hint or self._addresses[(self._addresses.index(address) + 1) % len(self._addresses)]

    def _channel(self, address: str) -> Channel:
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = Channel(*split_address(address), self._options)
        return channel


def _may_have_run(error: RpcError) -> bool:
    if isinstance(error, RemoteError):
        return error.maybe_applied
    return bool(getattr(error, "maybe_sent", not isinstance(error, (NegotiationFailed, ConnectionClosed))))
