"""The pending operations of a replay, by index. Each waits for its own COMMIT or for that of an earlier one.

- They are those of the indexes first_pending .. next_index, one slot each, in a ring. Those before `ready_end` have their
  COMMIT, and nothing before them waits: they can be applied.
- A slot's bytes point into the chunk in hand, or were copied out at the chunk's end, or were left in the segment when
  copies would exceed `bytes_max` (then they are read again when needed). An ALTER is always copied, because a pending
  one explains a superblock that is ahead of the log.
What fits where is decided by rules.pyx. May not touch: files, rows. One thread at a time.
"""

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


cdef inline PendingOp* slot_of(PendingWindow window, int64_t index) noexcept nogil:
    return &window.ring[(window.head + <size_t> (index - window.first_pending)) & window.mask]

cdef enum:
    FIRST_CAPACITY = 256        # a power of two


cdef object _copy_of(Slice slice):
    return PyBytes_FromStringAndSize(<const char*> slice.data, <Py_ssize_t> slice.size)


cdef class PendingWindow:
    """The operations that replay has read and not yet applied.

    Args:
        bytes_max: of copies that are kept; only ALTERs and COMMITs may exceed it.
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

    def __cinit__(self, size_t bytes_max):
        self.bytes_max = bytes_max
        self.mask = FIRST_CAPACITY - 1
        self.first_index = -1
        self.ring = <PendingOp*> calloc(FIRST_CAPACITY, sizeof(PendingOp))
        if self.ring == NULL:
            raise MemoryError()

    def __dealloc__(self):
        cdef int64_t index
        if self.ring != NULL:
            for index in range(self.first_pending, self.next_index):
                self._release(slot_of(self, index))
            free(self.ring)

    cdef int add(self, const LogEntry* entry, int32_t segment, int64_t file_offset, int32_t ordinal) noexcept nogil:
        """A REPLICATE, which lies at that place of the log: a ReplicateVerdict, or REPLICATE_NO_MEMORY."""
        cdef int verdict
        cdef PendingOp* op
        if begins_anew(entry.index, self.first_index, max(self.highest_orphan, self.highest_buffered)):
            self._void(self.first_index)
            self.first_index = -1
        if self.first_index < 0:
            self.first_index = self.first_pending = self.ready_end = self.next_index = entry.index
        verdict = judge_replicate(entry.index, self.ready_end, self.next_index, self.highest_buffered)
        if verdict == REPLICATE_REPLACE:
            self._void(entry.index)
        elif verdict != REPLICATE_APPEND:
            return verdict
        if self.next_index - self.first_pending > <int64_t> self.mask and self._grow() < 0:
            return REPLICATE_NO_MEMORY
        op = slot_of(self, entry.index)
        memset(op, 0, sizeof(PendingOp))
        op.term = entry.term
        op.timestamp = entry.timestamp
        op.op_type = entry.op_type
        op.request = entry.request
        op.segment = segment
        op.file_offset = file_offset
        op.ordinal = ordinal
        op.first_ahead = -1
        self.next_index = entry.index + 1
        return verdict

    cdef void _void(self, int64_t first) noexcept nogil:
        cdef int64_t index
        for index in range(first, self.next_index):
            self._release(slot_of(self, index))
        self.replaced += self.next_index - first
        self.next_index = first

    cdef CommitVerdict commit(self, const LogEntry* entry) noexcept nogil:
        """A COMMIT."""
        cdef CommitVerdict verdict
        cdef PendingOp* op = NULL
        if self.ready_end <= entry.index < self.next_index:
            op = slot_of(self, entry.index)
        verdict = judge_commit(entry.index, entry.term, self.first_index, self.ready_end, self.next_index,
                               0 if op == NULL else op.term, False if op == NULL else op.committed)
        if verdict == COMMIT_ORPHAN:
            self.highest_orphan = max(self.highest_orphan, entry.index)
        if verdict != COMMIT_BUFFER:
            return verdict
        op.committed = True
        op.result = entry.result
        self.highest_buffered = max(self.highest_buffered, entry.index)
        while self.ready_end < self.next_index and slot_of(self, self.ready_end).committed:
            self.ready_end += 1
        return verdict

    cdef void pop_front(self) noexcept nogil:
        """The first one is applied."""
        self._release(slot_of(self, self.first_pending))
        self.head = (self.head + 1) & self.mask
        self.first_pending += 1

    cdef void _release(self, PendingOp* op) noexcept nogil:
        if op.owns_request:
            self.copied_bytes -= op.request.size
            free(<void*> op.request.data)
        if op.owns_result:
            self.copied_bytes -= op.result.size
            free(<void*> op.result.data)
        op.owns_request = op.owns_result = False

    cdef int _grow(self) noexcept nogil:
        cdef size_t count = <size_t> (self.next_index - self.first_pending), i
        cdef PendingOp* ring = <PendingOp*> calloc((self.mask + 1) * 2, sizeof(PendingOp))
        if ring == NULL:
            return -1
        for i in range(count):
            ring[i] = self.ring[(self.head + i) & self.mask]
        free(self.ring)
        self.ring = ring
        self.head = 0
        self.mask = self.mask * 2 + 1
        return 0

    cdef int _own(self, Slice* slice) noexcept nogil:
        """Copy the slice's bytes out of the chunk: 0, or -1: out of memory."""
        cdef uint8_t* copy = <uint8_t*> malloc(slice.size if slice.size else 1)
        if copy == NULL:
            return -1
        if slice.size:
            memcpy(copy, slice.data, slice.size)
        slice.data = copy
        self.copied_bytes += slice.size
        return 0

    cdef int detach(self) noexcept nogil:
        """At the chunk's end: nothing may point into it any more. 0, or -1: out of memory."""
        cdef int64_t index
        cdef PendingOp* op
        for index in range(self.first_pending, self.next_index):
            op = slot_of(self, index)
            if op.request.data != NULL and not op.owns_request:
                if op.op_type != OP_ALTER_SCHEMA and self.copied_bytes + op.request.size > self.bytes_max:
                    op.request.data = NULL
                    op.absent = True
                else:
                    if self._own(&op.request) < 0:
                        return -1
                    op.owns_request = True
            if op.result.data != NULL and not op.owns_result:
                if self._own(&op.result) < 0:
                    return -1
                op.owns_result = True
        return 0

    cdef int restore(self, PendingOp* op, BatchChunk chunk) except -1:
        """An operation that was left in its segment, from its batch, which the caller keeps."""
        cdef Cursor cursor
        cdef LogEntry entry
        cdef int32_t ordinal
        if chunk.count < 1:
            raise InternalError("an operation's batch could not be read again")
        cursor = cursor_of(chunk.data + chunk.batches[0].data_offset, chunk.batches[0].data_bytes)
        for ordinal in range(op.ordinal + 1):
            if next_entry(&cursor, &entry) != 1:
                raise InternalError("an operation was not found when its batch was read again")
        if entry.term != op.term or entry.type != ENTRY_REPLICATE:
            raise InternalError("a different operation was found when a batch was read again")
        op.request = entry.request
        op.absent = False
        return 0

    # -- what Python asks ------------------------------------------------------------------------------------------
    @property
    def pending_count(self):
        return self.next_index - self.first_pending

    def places(self):
        cdef int64_t index
        cdef PendingOp* op
        found = []
        for index in range(self.first_pending, self.next_index):
            op = slot_of(self, index)
            found.append((op.term, index, op.op_type, bool(op.committed), op.segment, op.file_offset))
        return found

    def operations(self):
        cdef int64_t index
        cdef PendingOp* op
        found = []
        for index in range(self.first_pending, self.next_index):
            op = slot_of(self, index)
            request = None if op.request.data == NULL else _copy_of(op.request)
            result = None
            if op.committed:
                result = b"" if op.result.data == NULL else _copy_of(op.result)
            found.append((op.term, index, op.op_type, op.timestamp, request, result))
        return found

    def check(self):
        cdef int64_t index
        cdef size_t copied = 0
        cdef PendingOp* op
        if self.next_index - self.first_pending > <int64_t> self.mask + 1:
            raise InternalError("more pending operations than slots")
        for index in range(self.first_pending, self.ready_end):
            if not slot_of(self, index).committed:
                raise InternalError(f"operation {index} is ready without a COMMIT")
        for index in range(self.first_pending, self.next_index):
            op = slot_of(self, index)
            copied += op.request.size if op.owns_request else 0
            copied += op.result.size if op.owns_result else 0
            if op.absent and op.request.data != NULL:
                raise InternalError(f"the operation at index {index} is marked both absent and present")
        if copied != self.copied_bytes:
            raise InternalError(f"{copied} bytes of pending operations are held, {self.copied_bytes} accounted")
