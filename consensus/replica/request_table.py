"""The requests of clients that a replica has applied, by which it applies each of them only once. Pure.

Q1  Whether a request is applied depends on the log alone, so all members decide alike. In particular it depends neither
    on a clock nor on the size of a result. Changing a limit in _REPLICATED would make members of two releases diverge.
Q2  A client's session is forgotten when it is the least recently used one and the table is full. A request carries the
    highest log index that its client knew before its first attempt. If something may have been forgotten since then,
    the request is stale and is not applied.
Q3  Outcomes are a cache of this member's own. The retry of a request whose outcome is gone is not applied either.

In a snapshot, with little-endian numbers:

    u64 forgotten index | u32 sessions | for each: 16 client id, u64 x 3 as in _Session, u32 requests
                                         for each of its requests: u64 sequence, u32 bytes, the outcome or nothing
"""
from __future__ import annotations

import struct
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from consensus.transport.client_wire import REQUEST_HEADER, STALE, error_outcome
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat, ResultUnavailable


class Limits(NamedTuple):
    session_count: int
    request_count: int


_REPLICATED: Final = Limits(session_count=16_384, request_count=65_536)
_OUTCOME_BYTES_MAX: Final = 16 * MIB
_TABLE: Final = struct.Struct("<QI")
_SESSION: Final = struct.Struct("<16sQQQI")
_REQUEST: Final = struct.Struct("<QI")
_LOST: Final = error_outcome(ResultUnavailable("the request was applied, but the group no longer has its result"))

RequestKey = tuple[bytes, int]      # the client's id and the sequence number


@dataclass(slots=True)
class _Session:
    horizon_index: int          # An earlier session of this client may have applied requests up to here.
    first_incomplete: int       # The client no longer waits for requests below this sequence number.
    last_index: int = 0
    applied: set[int] = field(default_factory=set)


class RequestTable:
    """The sessions of one replica's clients, least recently used first."""

    def __init__(self, limits: Limits = _REPLICATED, outcome_bytes_max: int = _OUTCOME_BYTES_MAX) -> None:
        self._limits, self._outcome_bytes_max = limits, outcome_bytes_max
        self._sessions: OrderedDict[bytes, _Session] = OrderedDict()
        self._outcomes: OrderedDict[RequestKey, bytes] = OrderedDict()
        self._forgotten_index = self._request_count = self._outcome_bytes = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def admit(self, request: bytes, index: int) -> RequestKey | bytes:
        """Record the request at this log index. Returns its key if it must be applied, and otherwise its outcome."""
        _, client, sequence, first_incomplete, known_index = REQUEST_HEADER.unpack_from(request)
        session = self._sessions.get(client)
        if session is None:
            session = self._sessions[client] = _Session(self._forgotten_index, first_incomplete)
        else:
            self._sessions.move_to_end(client)
            if first_incomplete > session.first_incomplete:
                self._complete_below(client, session, first_incomplete)
        session.last_index = index
        found: RequestKey | bytes = client, sequence
        if sequence in session.applied:
            found = self._outcomes.get((client, sequence), _LOST)
        elif sequence < session.first_incomplete or known_index < session.horizon_index:
            found = STALE
        else:
            session.applied.add(sequence)
            self._request_count += 1
        while len(self._sessions) > self._limits.session_count or self._request_count > self._limits.request_count:
            self._forget_oldest()
        return found

    def remember(self, key: RequestKey, outcome: bytes) -> None:
        """Keep the outcome of the request that was admitted last, for its retries (Q3)."""
        if key[0] in self._sessions and len(outcome) <= self._outcome_bytes_max:
            self._outcomes[key] = outcome
            self._outcome_bytes += len(outcome)
            while self._outcome_bytes > self._outcome_bytes_max:
                self._outcome_bytes -= len(self._outcomes.popitem(last=False)[1])

    def _complete_below(self, client: bytes, session: _Session, end: int) -> None:
        is_near = end - session.first_incomplete <= len(session.applied)
        for sequence in range(session.first_incomplete, end) if is_near else list(session.applied):
            if sequence < end and sequence in session.applied:
                session.applied.remove(sequence)
                self._drop(client, sequence)
        session.first_incomplete = end

    def _forget_oldest(self) -> None:
        client, session = self._sessions.popitem(last=False)
        self._forgotten_index = session.last_index
        for sequence in session.applied:
            self._drop(client, sequence)

    def _drop(self, client: bytes, sequence: int) -> None:
        self._request_count -= 1
        self._outcome_bytes -= len(self._outcomes.pop((client, sequence), b""))

    # -- snapshots -----------------------------------------------------------------------------------------------------
    def encode(self) -> bytes:
        """Return the table for a snapshot, or b"" if no client has ever sent a request."""
        if not self._sessions and not self._forgotten_index:
            return b""
        parts = [_TABLE.pack(self._forgotten_index, len(self._sessions))]
        for client, session in self._sessions.items():
            parts.append(_SESSION.pack(client, session.horizon_index, session.first_incomplete, session.last_index,
                                       len(session.applied)))
            for sequence in sorted(session.applied):
                outcome = self._outcomes.get((client, sequence), b"")
                parts += _REQUEST.pack(sequence, len(outcome)), outcome
        return b"".join(parts)

    def restore(self, data: bytes) -> None:
        """Fill an empty table with what encode() returned. Raises BadFormat."""
        try:
            if data and self._decode(data) != len(data):
                raise struct.error("its length is wrong")
        except struct.error as error:
            raise BadFormat(f"cannot parse the clients' requests in a snapshot: {error}") from None

    def _decode(self, data: bytes) -> int:
        self._forgotten_index, session_count = _TABLE.unpack_from(data)
        at = _TABLE.size
        for _ in range(session_count):
            client, horizon_index, first_incomplete, last_index, request_count = _SESSION.unpack_from(data, at)
            at += _SESSION.size
            session = self._sessions[client] = _Session(horizon_index, first_incomplete, last_index)
            for _ in range(request_count):
                sequence, size_bytes = _REQUEST.unpack_from(data, at)
                at += _REQUEST.size + size_bytes
                session.applied.add(sequence)
                if size_bytes:
                    self.remember((client, sequence), data[at - size_bytes:at])
            self._request_count += len(session.applied)
        return at

    def check(self) -> None:
        """Assert the table's invariants."""
        keys = {(client, sequence) for client, session in self._sessions.items() for sequence in session.applied}
        assert len(keys) == self._request_count <= self._limits.request_count and self._outcomes.keys() <= keys
        assert len(self._sessions) <= self._limits.session_count
        assert sum(map(len, self._outcomes.values())) == self._outcome_bytes <= self._outcome_bytes_max
