"""The pending operations of a replay, by index. Each waits for its own COMMIT or for that of an earlier one.

P1  They are those of the indexes first_pending .. next_index, one slot each, in a ring. Those before `ready_end` have their
    COMMIT, and nothing before them waits: they can be applied.
P2  A slot's bytes point into the chunk in hand, or were copied out at the chunk's end, or were left in the segment when
    copies would exceed `bytes_max` (then they are read again when needed).
What fits where is decided by rules.pxd. May not touch: files, rows. One thread at a time.
"""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t

from kudu_storage._native.encoding.cursor cimport Slice
from kudu_storage._native.wal.entry cimport LogEntry
from kudu_storage._native.wal.segment cimport BatchChunk
from kudu_storage.replay.log.rules cimport CommitVerdict

cdef enum:
    REPLICATE_NO_MEMORY = -1    # beside ReplicateVerdict

cdef struct PendingOp:
    int64_t term
    uint64_t timestamp
    int64_t file_offset         # of its batch
    int32_t segment
    int32_t ordinal             # its place in the batch
    int32_t op_type
    uint8_t committed           # its COMMIT was read; `result` holds the outcome
    uint8_t owns_request
    uint8_t owns_result
    uint8_t absent              # the request was left in the segment
    uint8_t applied             # out of turn, at the log's end
    int64_t first_ahead         # number of its first row among those found ahead; -1: they were not looked for
    Slice request
    Slice result

cdef class PendingWindow:
    """The operations that replay has read and not yet applied.

    Args:
        bytes_max: of copies that are kept.
    """
    cdef PendingOp* ring                # slot of index i is ring[(head + i - first_pending) & mask]
    cdef size_t mask
    cdef size_t head
    cdef int64_t first_index            # of the first REPLICATE; -1 before it
    cdef int64_t first_pending
    cdef int64_t ready_end
    cdef int64_t next_index
    cdef int64_t highest_buffered       # highest index with a COMMIT among those pending
    cdef int64_t highest_orphan         # of the COMMITs whose operations are older than this log
    cdef int64_t replaced               # operations that others took the place of
    cdef size_t copied_bytes
    cdef size_t bytes_max
    # A REPLICATE, which lies at that place of the log: a ReplicateVerdict, or REPLICATE_NO_MEMORY.
    cdef int add(self, const LogEntry* entry, int32_t segment, int64_t file_offset, int32_t ordinal) noexcept nogil
    # A COMMIT.
    cdef CommitVerdict commit(self, const LogEntry* entry) noexcept nogil
    # The first one is applied.
    cdef void pop_front(self) noexcept nogil
    # At the chunk's end: nothing may point into it any more (P2). 0, or -1: out of memory.
    cdef int detach(self) noexcept nogil
    # An operation that was left in its segment, from its batch, which the caller keeps.
    cdef int restore(self, PendingOp* op, BatchChunk chunk) except -1
    cdef int _grow(self) noexcept nogil
    cdef int _own(self, Slice* slice) noexcept nogil
    cdef void _void(self, int64_t first) noexcept nogil
    cdef void _release(self, PendingOp* op) noexcept nogil


cdef inline PendingOp* slot_of(PendingWindow window, int64_t index) noexcept nogil:
    return &window.ring[(window.head + <size_t> (index - window.first_pending)) & window.mask]
