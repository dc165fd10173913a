"""Builds a write's COMMIT message, with the result of each row operation. Failed rows are kept for the client.

    CommitMsg   op_type = 1 | commited_op_id = 2 {term = 1, index = 2} | result = 3: as in wal/row_results.pxd

One thread at a time. Want of memory shows in `failed`.
"""


cdef class CommitWriter:
    cdef ByteBuffer results         # OperationResultPBs
    cdef ByteBuffer failures        # Failure and key, one after the other
    cdef int64_t failures_max       # that are kept of a write
    cdef int64_t failures_kept
    cdef int64_t failed_count       # rows refused of the write in hand
    cdef RowLayout layout
    cdef ByteBuffer subjects        # what a refusal can be about, as text: each column, and then the key
    cdef ByteBuffer subject_starts  # a size_t for each of these, and one for the end
    cdef int use_layout(self, RowLayout layout) except -1
    cdef void begin(self) noexcept nogil
    cdef void refuse(self, int64_t number, const DecodedRow* row, Verdict verdict) noexcept nogil
    cdef bint has_no_memory(self) noexcept nogil
    # The write's COMMIT, a CommitMsg: its size, and the same written to `out`, whose end is returned. An operation of another
    # type has no results.
    cdef size_t message_size(self, int32_t op_type, int64_t term, int64_t index) noexcept nogil
    cdef uint8_t* put_message(self, uint8_t* out, int32_t op_type, int64_t term, int64_t index) noexcept nogil
    # Appends it to a LogEntryBatchPB.
    cdef void put_entry(self, ByteBuffer* out, int32_t op_type, int64_t term, int64_t index) noexcept nogil


cdef inline void put_nothing(CommitWriter commit) noexcept nogil:
    """The row stays as it is."""
    buffer_append(&commit.results, <const uint8_t*> b"\x0a\x00", 2)


cdef inline void put_flushed(CommitWriter commit) noexcept nogil:
    """What was done to the row is in a flushed store: skip_on_replay = 1."""
    buffer_append(&commit.results, <const uint8_t*> b"\x0a\x02\x08\x01", 4)


cdef inline void put_changed(CommitWriter commit, const StoreTag* store, const StoreTag* output) noexcept nogil:
    """The row changed in that store, and, unless it is NULL, in the one that it is being copied to."""
    cdef uint8_t* out = buffer_room(&commit.results, 2 + 2 * sizeof(StoreTag))
    cdef uint8_t* end
    if out == NULL:
        return
    end = out + 2
    memcpy(end, store.data, sizeof(store.data))             # all of it: copies of known sizes cost no call
    end += store.size
    if output != NULL:
        memcpy(end, output.data, sizeof(output.data))
        end += output.size
    out[0], out[1] = 0x0A, <uint8_t> (end - out - 2)        # two stores take less than 64 bytes
    commit.results.size += <size_t> (end - out)
