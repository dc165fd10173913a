"""The fast path of replication: Raft's steady state on C integers. Pure. See docs/internals/fast_path.md.

- An input that the fast path takes has the same effects as in the core, in the same order, and leaves the same state.
- An input that does not qualify changes nothing: each method checks all its conditions before it changes state.
- While the fast path is open, the core's state is stale. `Raft` calls write_back() before it exposes the state, and
  close() before each step.
- Any thread may read the state. So neither a step nor write_back() runs Python code, which could switch threads.

Functions are named after their counterparts in the core, where the reasons are explained. tests/sim runs both side by
side.
"""
cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint64_t
from libc.stdlib cimport free, realloc

from consensus.raft import effects as fx
from consensus.raft.messages import Kind, Run, UpdateRequest, UpdateResponse
from consensus.raft.safe_time import DECLARED_MAX as _DECLARED_MAX
from consensus.raft.steady_state import is_steady, keeps_up
from consensus.raft.timing import COMMIT_DELAY_FACTOR_MAX as _COMMIT_DELAY_FACTOR_MAX
from consensus.raft.timing import bounded
from kudu_storage.common.opid import OpId

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()

cdef int64_t NEVER = INT64_MAX
cdef int64_t COMMIT_DELAY_FACTOR_MAX = _COMMIT_DELAY_FACTOR_MAX
cdef int DECLARED_MAX = _DECLARED_MAX
assert DECLARED_MAX <= QUEUE_MAX


# The columns of the queues' rows.
cdef enum:
    SENT_SEQ, SENT_FIRST, SENT_LAST, SENT_BYTES     # `in_flight`
cdef enum:
    UNSYNCED_BATCH, UNSYNCED_LAST                   # `unsynced`
cdef enum:
    TIME_INDEX, TIME_STAMP                          # `times`
cdef enum:
    WAITING_INDEX, WAITING_SEQ                      # `waiting`


# -- queues ------------------------------------------------------------------------------------------------------------
cdef inline int64_t* _row(Queue* queue, int at) noexcept:
    return queue.rows[(queue.begin + at) & (QUEUE_MAX - 1)]


cdef inline int64_t* _push(Queue* queue, int64_t first, int64_t second) noexcept:
    cdef int64_t* row = _row(queue, queue.count)
    queue.count += 1
    row[0], row[1] = first, second
    return row


cdef inline int64_t* _pop(Queue* queue) noexcept:
    cdef int64_t* row = _row(queue, 0)
    queue.begin = (queue.begin + 1) & (QUEUE_MAX - 1)
    queue.count -= 1
    return row


cdef bint _load(Queue* queue, rows) except -1:
    """Copy `rows` into the queue. Returns False if they do not fit."""
    cdef int i
    queue.begin = queue.count = 0
    if len(rows) >= QUEUE_MAX:
        return False
    for row in rows:
        for i in range(len(row)):
            queue.rows[queue.count][i] = <int64_t> <uint64_t> row[i]
        queue.count += 1
    return True


cdef int _store(Queue* queue, rows, int width) except -1:
    cdef int at, i
    rows.clear()
    for at in range(queue.count):
        rows.append(tuple([<uint64_t> _row(queue, at)[i] for i in range(width)]))
    return 0


cdef int64_t _time(at_us) except? -1:
    return NEVER if at_us is None else at_us


cdef object _optional(int64_t at_us):
    return None if at_us == NEVER else at_us


@cython.final
cdef class FastPath:
    def __cinit__(self, state):
        timing = state.timing
        self.state = state
        self.calls, self.reply_calls, self.names = [], [], ()
        self.heartbeat_us, self.election_timeout_us = bounded(timing.heartbeat_us), bounded(timing.election_timeout_us)
        self.commit_delay_us = bounded(timing.commit_delay_us)
        self.requests_in_flight_max = bounded(timing.requests_in_flight_max)
        self.bytes_in_flight_max = bounded(timing.bytes_in_flight_max)

    def __dealloc__(self):
        free(self.peers)

    # -- from the core and back ----------------------------------------------------------------------------------------
    def open(self):
        s = self.state
        if not self.is_open and is_steady(s):
            self.leads = s.leadership is not None
            try:
                self.is_open = _load_log(self, s) and (_load_leader(self, s) if self.leads else _load_follower(self, s))
            except OverflowError:       # a peer's number that only Python's integers hold
                return False
        return self.is_open

    def write_back(self):
        if self.written_back_steps == self.steps:
            return
        # Finalizers run Python code, so pause the garbage collector and keep the replaced RPCs alive until the end.
        cdef bint collects = PyGC_Disable()
        try:
            replaced = list(self.state.waiting)
            _store_log(self, self.state)
            if self.leads:
                _store_leader(self, self.state)
            else:
                _store_follower(self, self.state)
            self.written_back_steps = self.steps
        finally:
            if collects:
                PyGC_Enable()
        del replaced[:]

    def close(self):
        if self.is_open:
            self.write_back()
            self.is_open = False
            del self.calls[:]

    def retention_index(self):
        return min(self.commit_index, _all_replicated_index(self) if self.leads else max(self.all_replicated_index, 0))

    # -- a leader's inputs ---------------------------------------------------------------------------------------------
    cpdef bint propose(self, int64_t now_us, int64_t count, int64_t size_bytes, uint64_t first_timestamp,
                       uint64_t last_timestamp) noexcept:
        cdef int i
        if not _takes(self, True) or self.unsynced.count == QUEUE_MAX or self.times.count == QUEUE_MAX:
            return False
        if first_timestamp <= self.floor or last_timestamp < first_timestamp or count < 1:
            return False
        self.now_us = now_us
        self.clock = self.floor = last_timestamp
        _append(self, count, size_bytes)
        _push(&self.times, self.last_index, <int64_t> first_timestamp)
        self.send_commit_us = NEVER
        for i in range(self.peer_count):
            _send_next(self, &self.peers[i])
        return _end_step(self)

    cpdef bint sent(self, int64_t now_us, str peer_id, int64_t seq, int64_t last, int64_t size_bytes) except -1:
        """Record a sent request. This may be called while effects are being performed; new effects queue after them."""
        cdef Peer* p = _peer(self, peer_id)
        cdef int64_t* row
        if p == NULL or self.effect_count + 2 > EFFECTS_MAX or p.in_flight.count == QUEUE_MAX:
            return False
        if p.filling_seq != seq or not p.next_index <= last <= self.last_index:
            return False
        self.now_us = now_us
        row = _push(&p.in_flight, seq, p.next_index)
        row[SENT_LAST], row[SENT_BYTES] = last, size_bytes
        p.filling_seq = 0
        p.next_index = last + 1
        p.in_flight_bytes += size_bytes
        if last < self.last_index:
            _send_next(self, p)
        return _end_step(self)

    cpdef bint response(self, int64_t now_us, str peer_id, int64_t seq, int64_t term, int64_t agreed_index,
                      int64_t committed_index, uint64_t time_floor, bint quiescing) except -1:
        cdef Peer* p = _peer(self, peer_id)
        cdef int64_t match_index
        cdef int arrived = 0
        if p == NULL or not _takes(self, True) or term != self.term or seq < self.first_seq or not time_floor:
            return False
        if not self.first_index <= agreed_index < p.next_index or self.next_heartbeat_us > now_us + self.heartbeat_us:
            return False
        match_index = max(p.match_index, agreed_index)
        while arrived < p.in_flight.count and _row(&p.in_flight, arrived)[SENT_LAST] <= match_index:
            arrived += 1
        if arrived < p.in_flight.count and _row(&p.in_flight, arrived)[SENT_SEQ] == seq:
            return False        # the peer accepted only part of the request
        self.now_us = p.contact_us = p.running_us = now_us
        p.heard_seq, p.acked_seq = max(p.heard_seq, seq), max(p.acked_seq, seq)
        p.peer_committed, p.time_floor, p.quiescing = committed_index, max(p.time_floor, time_floor), quiescing
        p.advanced = match_index - p.match_index
        p.match_index = match_index
        for _ in range(arrived):
            p.in_flight_bytes -= _pop(&p.in_flight)[3]
        if match_index > self.commit_index:
            _advance_commit(self)
        _send_next(self, p)
        return _end_step(self)

    cpdef bint tick(self, int64_t now_us) noexcept:
        """Take a tick that only sends the commit index. The core handles heartbeats."""
        cdef Peer* p
        cdef int i
        if not _takes(self, True) or now_us >= self.next_heartbeat_us:
            return False
        self.now_us = now_us
        self.scheduled_us = NEVER
        if now_us >= self.send_commit_us:
            self.send_commit_us = NEVER
            for i in range(self.peer_count):
                p = &self.peers[i]
                if p.keeps_up and p.sent_commit < self.commit_index and not (p.in_flight.count or p.filling_seq):
                    _request(self, p, SEND)
        return _end_step(self)

    # -- a follower's inputs, and those of both roles ------------------------------------------------------------------
    cpdef bint update(self, int64_t now_us, double draw, str leader_id, int64_t term, int64_t preceding_index,
                      int64_t count, int64_t size_bytes, int64_t committed_index, int64_t all_replicated_index,
                      uint64_t safe_time, uint64_t time_floor, int64_t seq, call) except -1:
        if not _takes(self, False) or self.unsynced.count == QUEUE_MAX or self.waiting.count == WAITING_MAX:
            return False
        if term != self.term or leader_id != self.leader_id or preceding_index != self.last_index:
            return False
        if count < 0 or committed_index < 0 or not time_floor:
            return False
        self.now_us = now_us
        self.withhold_until_us = now_us + self.election_timeout_us
        if self.election_at_us != NEVER:
            self.election_at_us = self.withhold_until_us + <int64_t> (draw * self.heartbeat_us / 2)
        self.floor = max(self.floor, time_floor)
        if count:
            _append(self, count, size_bytes)
        self.leader_commit = max(self.leader_commit, committed_index)
        self.all_replicated_index = all_replicated_index
        if safe_time > self.safe:
            _declare(&self.times, committed_index, safe_time)
        _follow_commit(self)
        if count:
            self.calls.append(call)
            _push(&self.waiting, self.last_index, seq)
        else:
            _reply(self, seq, call)
        return _end_step(self)

    cpdef bint durable(self, int64_t now_us, int64_t batch) except -1:
        cdef int64_t before = self.durable_index, last
        if not _takes(self, self.leads):
            return False
        self.now_us = now_us
        while self.unsynced.count and _row(&self.unsynced, 0)[UNSYNCED_BATCH] <= batch:
            last = _pop(&self.unsynced)[UNSYNCED_LAST]
            self.durable_index = max(self.durable_index, last)
        if self.durable_index > before and self.leads:
            _advance_commit(self)
        elif self.durable_index > before:
            _follow_commit(self)
            while self.waiting.count and _row(&self.waiting, 0)[WAITING_INDEX] <= self.durable_index:
                _reply(self, _pop(&self.waiting)[WAITING_SEQ], self.calls.pop(0))
        return _end_step(self)

    # -- effects -------------------------------------------------------------------------------------------------------
    cdef int forget_effects(self) except -1:
        self.effect_count = 0
        del self.reply_calls[:]
        return 0

    def take_effects(self, unsigned short at, payload, token):
        cdef int i
        effects = [_as_value(self, &self.effects[i], payload, token) for i in range(at, self.effect_count)]
        self.forget_effects()
        return effects


# -- steps -------------------------------------------------------------------------------------------------------------
cdef inline bint _takes(FastPath s, bint as_leader) noexcept:
    return s.is_open and s.leads == as_leader and s.effect_count == 0


cdef inline Effect* _emit(FastPath s, EffectKind kind, int64_t number) noexcept:
    cdef Effect* effect = &s.effects[s.effect_count]
    s.effect_count += 1
    effect.kind, effect.number = kind, number
    return effect


cdef bint _end_step(FastPath s) noexcept:
    """State.schedule()."""
    cdef int64_t at_us = min(s.next_heartbeat_us, s.send_commit_us) if s.leads else s.election_at_us
    if at_us < s.scheduled_us:
        s.scheduled_us = at_us
        _emit(s, SCHEDULE, at_us)
    s.steps += 1
    return True


cdef void _append(FastPath s, int64_t count, int64_t size_bytes) noexcept:
    s.batch += 1
    cdef Effect* effect = _emit(s, APPEND, s.batch)
    effect.first, effect.size_bytes = s.last_index + 1, size_bytes
    effect.last = s.last_index = s.last_index + count
    _push(&s.unsynced, s.batch, s.last_index)


# -- leading -----------------------------------------------------------------------------------------------------------
cdef Peer* _peer(FastPath s, str peer_id) except? NULL:
    """Return the peer, or NULL if the core handles it."""
    cdef int i
    if s.is_open and s.leads:
        for i in range(s.peer_count):
            if s.peers[i].keeps_up and <str> s.names[i] == peer_id:
                return &s.peers[i]
    return NULL


cdef void _send_next(FastPath s, Peer* p) noexcept:
    if p.filling_seq or not p.keeps_up:
        return
    if p.next_index <= s.last_index:
        if p.in_flight.count < s.requests_in_flight_max and p.in_flight_bytes < s.bytes_in_flight_max:
            _request(s, p, REPLICATE)
            p.filling_seq = s.seq
    elif p.sent_commit < s.commit_index and not p.in_flight.count:
        if not s.commit_delay_us:
            _request(s, p, SEND)
        elif s.send_commit_us == NEVER:
            s.send_commit_us = s.now_us + _commit_delay_us(s, s.now_us - p.sent_us)


cdef int64_t _commit_delay_us(FastPath s, int64_t round_trip_us) noexcept:
    if round_trip_us <= s.commit_delay_us:      # first, since the product could overflow for an endless delay
        return s.commit_delay_us
    return min(round_trip_us, COMMIT_DELAY_FACTOR_MAX * s.commit_delay_us)


cdef void _request(FastPath s, Peer* p, EffectKind kind) noexcept:
    s.seq += 1
    p.sent_us, p.sent_commit, p.sent_seq, p.sent_floor = s.now_us, s.commit_index, s.seq, s.floor
    cdef Effect* effect = _emit(s, kind, s.seq)
    effect.to, effect.first, effect.last = <int> (p - s.peers), p.next_index, s.last_index
    effect.commit_index, effect.all_replicated_index = s.commit_index, _all_replicated_index(s)
    effect.safe_time, effect.time_floor = s.safe, s.floor


cdef int64_t _all_replicated_index(FastPath s) noexcept:
    cdef int64_t lowest = s.durable_index
    cdef int i
    for i in range(s.peer_count):
        lowest = min(lowest, s.peers[i].match_index)
    return lowest


cdef uint64_t _majority_value(FastPath s, uint64_t own, uint64_t* of_peers) noexcept:
    """Return the highest value that a majority of the voters has reached."""
    cdef uint64_t ordered[PEERS_MAX + 1]
    cdef int count = 1, i, at
    ordered[0] = own
    for i in range(s.peer_count):
        if s.peers[i].is_voter:
            at = count
            while at and ordered[at - 1] > of_peers[i]:
                ordered[at] = ordered[at - 1]
                at -= 1
            ordered[at] = of_peers[i]
            count += 1
    return ordered[(count - 1) // 2]


cdef void _advance_commit(FastPath s) noexcept:
    """Commit what is durable on a majority (R13) and here (R14). Only operations of this term are counted (R8), because
    the fast path opens after the term's first operation is committed."""
    cdef uint64_t matched[PEERS_MAX]
    cdef int64_t index
    cdef int i
    for i in range(s.peer_count):
        matched[i] = <uint64_t> s.peers[i].match_index
    index = min(<int64_t> _majority_value(s, <uint64_t> s.durable_index, matched), s.durable_index)
    if index > s.commit_index:
        s.commit_index = index
        _emit(s, COMMIT_UP_TO, index)
        _declare_safe_time(s)
        for i in range(s.peer_count):
            if not s.peers[i].in_flight.count:
                _send_next(s, &s.peers[i])


cdef void _declare_safe_time(FastPath s) noexcept:
    cdef uint64_t floors[PEERS_MAX]
    cdef uint64_t bound
    cdef int i
    for i in range(s.peer_count):
        floors[i] = s.floor if s.now_us < s.peers[i].withholds_until_us else s.peers[i].time_floor
    bound = min(_majority_value(s, s.floor, floors), s.floor)
    while s.times.count and _row(&s.times, 0)[TIME_INDEX] <= s.commit_index:
        _pop(&s.times)
    if s.times.count:
        bound = min(bound, <uint64_t> _row(&s.times, 0)[TIME_STAMP] - 1)
    if bound > s.safe:
        s.safe = bound
        _emit(s, SAFE_TIME, 0).safe_time = bound


# -- following ---------------------------------------------------------------------------------------------------------
cdef void _declare(Queue* declared, int64_t commit_index, uint64_t timestamp) noexcept:
    if declared.count and (declared.count == DECLARED_MAX
                           or _row(declared, declared.count - 1)[TIME_INDEX] == commit_index):
        declared.count -= 1
    _push(declared, commit_index, <int64_t> timestamp)


cdef void _follow_commit(FastPath s) noexcept:
    cdef int64_t index = min(s.leader_commit, s.durable_index)
    cdef uint64_t before = s.safe, declared
    if index > s.commit_index:
        s.commit_index = index
        _emit(s, COMMIT_UP_TO, index)
    while s.times.count and s.commit_index >= _row(&s.times, 0)[TIME_INDEX]:
        declared = <uint64_t> _pop(&s.times)[TIME_STAMP]
        s.safe = max(s.safe, declared)
    if s.safe > before:
        _emit(s, SAFE_TIME, 0).safe_time = s.safe


cdef int _reply(FastPath s, int64_t seq, call) except -1:
    s.reply_calls.append(call)
    cdef Effect* effect = _emit(s, REPLY, seq)
    effect.to, effect.last = <int> len(s.reply_calls) - 1, s.durable_index
    effect.commit_index, effect.time_floor, effect.quiescing = s.commit_index, s.floor, s.quiescing
    return 0


# -- the core's values -------------------------------------------------------------------------------------------------
cdef bint _load_log(FastPath path, s) except -1:
    durability, times = s.durability, s.times
    path.term, path.leader_id, path.now_us, path.clock, path.seq = s.term, s.leader_id, s.now_us, s.clock, s.seq
    path.last_index, path.commit_index, path.scheduled_us = s.terms.last_index, s.commit_index, _time(s.scheduled_us)
    path.batch, path.durable_index, path.floor, path.safe = durability.batch, durability.index, times.floor, times.safe
    return _load(&path.unsynced, durability.unsynced) \
        and _load(&path.times, times.uncommitted if path.leads else times.declared)


cdef int _store_log(FastPath path, s) except -1:
    durability, times = s.durability, s.times
    s.now_us, s.clock, s.seq, s.scheduled_us = path.now_us, path.clock, path.seq, _optional(path.scheduled_us)
    s.terms.last_index, s.commit_index = path.last_index, path.commit_index
    durability.batch, durability.index, times.floor, times.safe = path.batch, path.durable_index, path.floor, path.safe
    _store(&path.unsynced, durability.unsynced, 2)
    return _store(&path.times, times.uncommitted if path.leads else times.declared, 2)


cdef bint _load_leader(FastPath path, s) except -1:
    cdef Peer* peer
    lead, voters = s.leadership, s.configs.active.voters
    names = tuple(lead.progress)
    if len(names) > PEERS_MAX:
        return False
    peer = <Peer*> realloc(path.peers, len(names) * sizeof(Peer) + 1)
    if peer == NULL:
        return False
    path.peers, path.peer_count, path.names = peer, <int> len(names), names
    path.first_index, path.first_seq = lead.first_index, lead.first_seq
    path.next_heartbeat_us, path.send_commit_us = lead.next_heartbeat_us, _time(lead.send_commit_us)
    for name in names:
        p = lead.progress[name]
        peer.keeps_up, peer.is_voter, peer.quiescing = keeps_up(p, path.first_index), name in voters, p.quiescing
        peer.match_index, peer.next_index, peer.advanced = p.match_index, p.next_index, p.advanced
        peer.peer_committed, peer.sent_commit, peer.in_flight_bytes = p.peer_committed, p.sent_commit, p.in_flight_bytes
        peer.filling_seq, peer.sent_seq, peer.acked_seq, peer.heard_seq = p.filling_seq, p.sent_seq, p.acked_seq, p.heard_seq
        peer.contact_us, peer.running_us, peer.sent_us = p.contact_us, p.running_us, p.sent_us
        peer.time_floor, peer.sent_floor, peer.withholds_until_us = p.time_floor, p.sent_floor, p.withholds_until_us
        if not _load(&peer.in_flight, p.in_flight):
            return False
        peer += 1
    return True


cdef int _store_leader(FastPath path, s) except -1:
    cdef Peer* peer = path.peers
    lead = s.leadership
    lead.send_commit_us = _optional(path.send_commit_us)
    for name in path.names:
        p = lead.progress[name]
        p.match_index, p.next_index, p.advanced = peer.match_index, peer.next_index, peer.advanced
        p.peer_committed, p.sent_commit, p.in_flight_bytes = peer.peer_committed, peer.sent_commit, peer.in_flight_bytes
        p.filling_seq, p.sent_seq, p.acked_seq, p.heard_seq = peer.filling_seq, peer.sent_seq, peer.acked_seq, peer.heard_seq
        p.contact_us, p.running_us, p.sent_us = peer.contact_us, peer.running_us, peer.sent_us
        p.time_floor, p.sent_floor, p.quiescing = peer.time_floor, peer.sent_floor, peer.quiescing
        _store(&peer.in_flight, p.in_flight, 4)
        peer += 1
    return 0


cdef bint _load_follower(FastPath path, s) except -1:
    if len(s.waiting) >= WAITING_MAX:
        return False
    path.election_at_us, path.withhold_until_us = _time(s.election_at_us), s.withhold_until_us
    path.leader_commit, path.all_replicated_index, path.quiescing = s.leader_commit, s.all_replicated_index, s.quiescing
    path.waiting.count, path.calls = 0, []
    for index, _, seq, call in s.waiting:
        _push(&path.waiting, index, seq)
        path.calls.append(call)
    return True


cdef int _store_follower(FastPath path, s) except -1:
    cdef int64_t* row
    cdef int at
    s.election_at_us, s.withhold_until_us = _optional(path.election_at_us), path.withhold_until_us
    s.leader_commit, s.all_replicated_index = path.leader_commit, path.all_replicated_index
    s.matched_index = path.last_index
    s.waiting.clear()
    for at in range(path.waiting.count):
        row = _row(&path.waiting, at)
        s.waiting.append((row[WAITING_INDEX], path.term, row[WAITING_SEQ], path.calls[at]))
    return 0


cdef object _as_value(FastPath s, const Effect* e, payload, token):
    term, number, last = <object> s.term, <object> e.number, <object> e.last
    if e.kind == APPEND:
        return fx.Append(number, (Run(term, e.first, last, Kind.DATA, e.size_bytes),), payload, token)
    if e.kind == REPLY:
        agreed = OpId(term, last)
        return fx.Reply(s.reply_calls[e.to],
                        UpdateResponse(s.state.me, term, agreed, agreed, e.commit_index, None, number, e.time_floor, 0, e.quiescing))
    if e.kind == SEND or e.kind == REPLICATE:
        request = UpdateRequest(s.leader_id, term, OpId(term, e.first - 1), e.commit_index, (), e.all_replicated_index,
                                e.safe_time, e.time_floor, last, number, group_id=s.state.origin.group_id)
        return fx.Send(s.names[e.to], request) if e.kind == SEND else fx.Replicate(s.names[e.to], request, last)
    if e.kind == SAFE_TIME:
        return fx.SafeTime(e.safe_time)
    return (fx.CommitUpTo if e.kind == COMMIT_UP_TO else fx.Schedule)(number)
