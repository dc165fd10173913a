"""The requests of clients that a replica has applied, by which it applies each of them only once. Pure.

- Whether a request is applied depends on the log alone, so all members decide alike. In particular it depends neither
  on a clock nor on the size of a result. Changing a limit in _REPLICATED would make members of two releases diverge.
- A client's session is forgotten when it is the least recently used one and the table is full. A request carries the
  highest log index that its client knew before its first attempt. If something may have been forgotten since then, the
  request is stale and is not applied.
- Outcomes are a cache of this member's own. The retry of a request whose outcome is gone is not applied either.

In a snapshot, with little-endian numbers:

    u64 forgotten index | u32 sessions | for each: 16 client id, u64 x 3 as in _Session, u32 requests
                                         for each of its requests: u64 sequence, u32 bytes, the outcome or nothing
"""

Limits = namedtuple("Limits", "session_count request_count")
_REPLICATED = Limits(session_count=16_384, request_count=65_536)
_OUTCOME_BYTES_MAX = 16 * MIB
_TABLE = struct.Struct("<QI")
_SESSION = struct.Struct("<16sQQQI")
_REQUEST = struct.Struct("<QI")
_LOST = error_outcome(ResultUnavailable("the request was applied, but the group no longer has its result"))
cdef object unpack_header = REQUEST_HEADER.unpack_from

RequestKey = tuple[bytes, int]      # the client's id and the sequence number


@cython.final
cdef class _Session:
    cdef readonly uint64_t horizon_index        # An earlier session of the client may have applied requests up to here.
    cdef readonly uint64_t first_incomplete     # The client no longer waits for requests below this sequence number.
    cdef readonly uint64_t last_index
    cdef readonly set applied

    def __cinit__(self, horizon_index, first_incomplete, last_index=0):
        self.horizon_index, self.first_incomplete, self.last_index = horizon_index, first_incomplete, last_index
        self.applied = set()


cdef class RequestTable:
    """The sessions of one replica's clients, least recently used first."""

    cdef object _sessions, _outcomes        # OrderedDicts, by the client's id and by RequestKey
    cdef int64_t _session_count_max, _request_count_max, _outcome_bytes_max, _request_count, _outcome_bytes
    cdef uint64_t _forgotten_index

    def __init__(self, limits=_REPLICATED, outcome_bytes_max=_OUTCOME_BYTES_MAX):
        self._session_count_max, self._request_count_max = limits.session_count, limits.request_count
        self._outcome_bytes_max = outcome_bytes_max
        self._sessions, self._outcomes = OrderedDict(), OrderedDict()

    def __len__(self):
        return len(self._sessions)

    def admit(self, request, uint64_t index):
        """Record the request at this log index. Returns its key if it must be applied, and otherwise its outcome."""
        cdef uint64_t first_incomplete, known_index
        _, client, sequence, first_incomplete, known_index = <tuple> unpack_header(request)
        cdef uint64_t number = sequence
        cdef _Session session = self._sessions.get(client)
        if session is None:
            session = _Session(self._forgotten_index, first_incomplete)
            self._sessions[client] = session
        else:
            self._sessions.move_to_end(client)
            if first_incomplete > session.first_incomplete:
                self._complete_below(client, session, first_incomplete)
        session.last_index = index
        cdef object found = (client, sequence)
        if sequence in session.applied:
            found = self._outcomes.get(found, _LOST)
        elif number < session.first_incomplete or known_index < session.horizon_index:
            found = STALE
        else:
            session.applied.add(sequence)
            self._request_count += 1
        while len(self._sessions) > self._session_count_max or self._request_count > self._request_count_max:
            self._forget_oldest()
        return found

    def remember(self, tuple key not None, bytes outcome not None):
        """Keep the outcome of the request that was admitted last, for its retries."""
        if key[0] in self._sessions and len(outcome) <= self._outcome_bytes_max:
            self._outcomes[key] = outcome
            self._outcome_bytes += len(outcome)
            while self._outcome_bytes > self._outcome_bytes_max:
                self._outcome_bytes -= len(self._outcomes.popitem(last=False)[1])

    cdef int _complete_below(self, client, _Session session, uint64_t end) except -1:
        cdef uint64_t number
        if end - session.first_incomplete <= <uint64_t> len(session.applied):
            sequences = [number for number in range(session.first_incomplete, end)]
        else:
            sequences = [number for number in session.applied if number < end]
        for sequence in sequences:
            if sequence in session.applied:
                session.applied.remove(sequence)
                self._drop(client, sequence)
        session.first_incomplete = end
        return 0

    def _forget_oldest(self):
        client, session = self._sessions.popitem(last=False)
        self._forgotten_index = session.last_index
        for sequence in session.applied:
            self._drop(client, sequence)

    cdef int _drop(self, client, sequence) except -1:
        self._request_count -= 1
        self._outcome_bytes -= len(self._outcomes.pop((client, sequence), b""))
        return 0

    # -- snapshots -----------------------------------------------------------------------------------------------------
    def encode(self):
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

    def restore(self, data):
        """Fill an empty table with what encode() returned. Raises BadFormat."""
        try:
            if data and self._decode(data) != len(data):
                raise struct.error("its length is wrong")
        except struct.error as error:
            raise BadFormat(f"cannot parse the clients' requests in a snapshot: {error}") from None

    def _decode(self, data):
        self._forgotten_index, session_count = _TABLE.unpack_from(data)
        at = _TABLE.size
        for _ in range(session_count):
            client, horizon_index, first_incomplete, last_index, request_count = _SESSION.unpack_from(data, at)
            at += _SESSION.size
            session = _Session(horizon_index, first_incomplete, last_index)
            self._sessions[client] = session
            for _ in range(request_count):
                sequence, size_bytes = _REQUEST.unpack_from(data, at)
                at += _REQUEST.size + size_bytes
                session.applied.add(sequence)
                if size_bytes:
                    self.remember((client, sequence), data[at - size_bytes:at])
            self._request_count += len(session.applied)
        return at

    def check(self):
        """Assert the table's invariants."""
        keys = {(client, sequence) for client, session in self._sessions.items() for sequence in session.applied}
        assert len(keys) == self._request_count <= self._request_count_max and self._outcomes.keys() <= keys
        assert len(self._sessions) <= self._session_count_max
        assert sum(map(len, self._outcomes.values())) == self._outcome_bytes <= self._outcome_bytes_max
