"""Declares the fast path for the driver, which performs its effects. fast_path.pyx has the invariants."""
cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef enum:
    PEERS_MAX = 15
    QUEUE_MAX = 64          # a power of two
    WAITING_MAX = 32
    EFFECTS_MAX = 40        # one input gives at most WAITING_MAX + 3, or PEERS_MAX + 3

# The core's effects of the same names.
cdef enum EffectKind:
    APPEND
    COMMIT_UP_TO
    SAFE_TIME
    SEND
    REPLICATE
    REPLY
    SCHEDULE

cdef struct Effect:
    EffectKind kind
    int to                  # SEND, REPLICATE: index into `names`. REPLY: index into `reply_calls`
    int64_t number          # APPEND: batch. COMMIT_UP_TO: index. SCHEDULE: time. Messages: seq
    int64_t first           # APPEND, SEND, REPLICATE: the operation after the preceding one
    int64_t last            # of the log; REPLY: the last one that is durable
    int64_t size_bytes      # APPEND
    int64_t commit_index    # this field and those below belong to messages
    int64_t all_replicated_index
    uint64_t safe_time      # also of SAFE_TIME
    uint64_t time_floor
    bint quiescing          # REPLY

# Mirrors one of the core's deques of tuples. Hybrid timestamps are unsigned, so cast them when reading a row.
cdef struct Queue:
    int begin
    int count
    int64_t rows[QUEUE_MAX][4]

# The fields of progress.Progress that the fast path reads or changes.
cdef struct Peer:
    bint keeps_up
    bint is_voter
    bint quiescing
    int64_t match_index, next_index, advanced, peer_committed, sent_commit
    int64_t filling_seq, sent_seq, acked_seq, heard_seq
    int64_t contact_us, running_us, sent_us, withholds_until_us
    uint64_t time_floor, sent_floor
    int64_t in_flight_bytes
    Queue in_flight         # seq, first index, last index, bytes


@cython.final
cdef class FastPath:
    cdef object state
    cdef readonly bint is_open, leads
    cdef readonly int64_t steps
    cdef int64_t written_back_steps
    # These fields are constant while the fast path is open.
    cdef readonly int64_t term
    cdef str leader_id
    cdef bint quiescing
    cdef tuple names
    cdef int64_t first_index, first_seq, next_heartbeat_us
    cdef int64_t heartbeat_us, election_timeout_us, commit_delay_us, requests_in_flight_max, bytes_in_flight_max
    # These fields change. NEVER represents a time that is None in the core.
    cdef int64_t now_us, seq, batch, last_index, durable_index, commit_index
    cdef uint64_t clock, floor, safe
    cdef int64_t scheduled_us, send_commit_us, election_at_us, withhold_until_us, leader_commit, all_replicated_index
    cdef Queue unsynced     # batch, last index
    cdef Queue times        # index, timestamp: a leader's uncommitted ones, a follower's declared ones
    cdef Queue waiting      # index, seq
    cdef list calls         # of `waiting`
    cdef Peer* peers
    cdef int peer_count
    # The effects that the driver has not performed yet.
    cdef Effect effects[EFFECTS_MAX]
    cdef int effect_count
    cdef list reply_calls

    # The inputs. Each returns False, and changes nothing, if the core must handle it.
    cpdef bint propose(self, int64_t now_us, int64_t count, int64_t size_bytes, uint64_t first_timestamp,
                       uint64_t last_timestamp) noexcept
    cpdef bint sent(self, int64_t now_us, str peer_id, int64_t seq, int64_t last, int64_t size_bytes) except -1
    cpdef bint response(self, int64_t now_us, str peer_id, int64_t seq, int64_t term, int64_t agreed_index,
                      int64_t committed_index, uint64_t time_floor, bint quiescing) except -1
    cpdef bint tick(self, int64_t now_us) noexcept
    cpdef bint update(self, int64_t now_us, double draw, str leader_id, int64_t term, int64_t preceding_index,
                      int64_t count, int64_t size_bytes, int64_t committed_index, int64_t all_replicated_index,
                      uint64_t safe_time, uint64_t time_floor, int64_t seq, call) except -1
    cpdef bint durable(self, int64_t now_us, int64_t batch) except -1
    cdef int forget_effects(self) except -1
