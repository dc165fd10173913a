"""Applies batches of replicated operations in log order, and builds their COMMITs.

- No Python runs for an operation, and the GIL is taken for a client's schema that was not met before, alone.
- Each operation that was applied has its COMMIT in what is returned, whatever its type.
- A schema change is not applied here, nor anything behind it.
- Nor is a late write, unless the caller allows it: one whose timestamp is not above all that was applied. A Kudu leader
  gives a COMMIT_WAIT write a timestamp of the future, and the next writes earlier ones.
- A thread that may not wait finds all keys of a write before it changes a row, within its allowance
  (set_thread_allowance()). The first write for which that fails is left for another thread, with all behind it.
May not touch: the log. One thread at a time.
"""

# A batch on its way.
cdef struct Run:
    Cursor entries              # those that are left
    int64_t next                # operation
    int64_t last
    int64_t term                # of the operation in hand
    uint64_t timestamp          # the highest one applied
    uint64_t ordered            # the same, of operations that no later one can be below
    uint64_t newest             # the highest timestamp of the tablet; 0: late writes are applied too
    bint stopped                # before a schema change or a late write
    bint waits                  # for the disk; otherwise it stops at a write whose keys are not at hand
    ByteBuffer commits
    ByteBuffer replies          # for each operation a ReplyHeader, then its WriteResponsePB

Applied = namedtuple("Applied", "last timestamp commits ordered stopped replies")
cdef object new_tuple = getattr(tuple, "__new__")       # a named tuple's own is Python

cdef enum:
    SCRATCH_BYTES_KEPT = 256 << 10

cdef struct ReplyHeader:
    int64_t term
    uint64_t timestamp
    Slice request_id            # points into the batch
    size_t size                 # of the response that follows; 0: the operation is no write


cdef class LogFollower:
    cdef LoggedWrites writes
    cdef WriteResults results

    def __cinit__(self, LoggedWrites writes not None, WriteResults results=None):
        self.writes = writes
        self.results = WriteResults() if results is None else results

    def apply(self, entries, int64_t first, int64_t last, uint64_t newest=0, uint64_t allowance_bytes=0):
        cdef Py_buffer view
        cdef Run run
        cdef int status = APPLY_NEEDS_SCHEMA
        memset(&run, 0, sizeof(Run))
        run.next, run.last, run.newest, run.waits = first, last, newest, not allowance_bytes
        PyObject_GetBuffer(entries, &view, PyBUF_SIMPLE)
        try:
            run.entries = cursor_of(<const uint8_t*> view.buf, <size_t> view.len)
            if allowance_bytes:
                set_thread_allowance(allowance_bytes)
            try:
                while status == APPLY_NEEDS_SCHEMA:
                    with nogil:
                        status = self._apply(&run)
                    if status == APPLY_NEEDS_SCHEMA:
                        self.writes.add_wanted()
            except BlockingIOError:
                if run.waits:
                    raise
                if run.next == first:
                    return None
                status = APPLIED
            self.writes.raise_trouble(status, run.term, run.next)
            commits = PyBytes_FromStringAndSize(<const char*> run.commits.data, <Py_ssize_t> run.commits.size)
            return new_tuple(Applied, (run.next - 1, run.timestamp, commits, run.ordered, run.stopped,
                                       _replies(self.results, &run.replies, first)))
        finally:
            if allowance_bytes:
                set_thread_allowance(0)
            PyBuffer_Release(&view)
            buffer_free(&run.commits)
            buffer_free(&run.replies)
            _free_if_large(&self.writes.applier.commit.results)
            _free_if_large(&self.writes.applier.commit.failures)

    cdef int _apply(self, Run* run) except APPLY_RAISED nogil:
        """Applies what is left of `run`. It and _apply_operation() return as LoggedWrites.apply()."""
        cdef LogEntry entry
        cdef Cursor behind
        cdef int status
        while run.next <= run.last:
            behind = run.entries
            status = next_entry(&behind, &entry)
            if status < 0:
                return APPLY_MALFORMED
            if status == 0:
                return APPLIED
            if entry.type == ENTRY_REPLICATE and entry.index >= run.next:
                run.term = entry.term
                if entry.index > run.next:
                    return APPLY_MALFORMED          # one is missing
                if entry.op_type == OP_ALTER_SCHEMA or (
                        entry.op_type == OP_WRITE and run.newest and entry.timestamp <= run.newest):
                    run.stopped = True
                    return APPLIED
                status = self._apply_operation(&entry, run.waits)
                if status != APPLIED:
                    return status
                self.writes.applier.commit.put_entry(&run.commits, entry.op_type, entry.term, entry.index)
                _note(self, run, &entry)
                if run.commits.failed or run.replies.failed:
                    return APPLY_MEMORY
                run.next += 1
            run.entries = behind
        return APPLIED

    cdef int _apply_operation(self, const LogEntry* entry, bint waits) except APPLY_RAISED nogil:
        cdef WriteOperation write
        if entry.op_type == OP_PARTICIPANT:
            return APPLY_TRANSACTION
        if entry.op_type != OP_WRITE:
            return APPLIED
        memset(&write, 0, sizeof(WriteOperation))
        write.index, write.timestamp, write.first_ahead = entry.index, entry.timestamp, -1 if waits else FIND_AT_ONCE
        write.may_be_flushed = entry.index <= self.writes.found_until
        return self.writes.apply(entry.request, &write)


cdef inline void _free_if_large(ByteBuffer* scratch) noexcept:
    """A server's tablets must not each keep the room that their largest write took."""
    if scratch.capacity > SCRATCH_BYTES_KEPT:
        buffer_free(scratch)


cdef void _note(LogFollower self, Run* run, const LogEntry* entry) noexcept nogil:
    """The times and the response of the operation that was applied just now."""
    cdef ReplyHeader header
    cdef Slice results
    cdef size_t at = run.replies.size
    run.timestamp = max(run.timestamp, entry.timestamp)
    if is_in_timestamp_order(entry.op_type, entry.request):
        run.ordered = max(run.ordered, entry.timestamp)
    memset(&header, 0, sizeof(ReplyHeader))
    header.term, header.timestamp = entry.term, entry.timestamp
    if buffer_append(&run.replies, <const uint8_t*> &header, sizeof(ReplyHeader)) or entry.op_type != OP_WRITE:
        return
    results.data = self.writes.applier.commit.results.data
    results.size = self.writes.applier.commit.results.size if self.writes.applier.commit.failed_count else 0
    put_response(&run.replies, results, verdicts_of(entry.request), entry.timestamp, &self.writes.applier.metrics)
    header.request_id, header.size = request_id_of(entry.message), run.replies.size - at - sizeof(ReplyHeader)
    memcpy(run.replies.data + at, &header, sizeof(ReplyHeader))


cdef list _replies(WriteResults results, const ByteBuffer* replies, int64_t index):
    """(term, first index, responses) for each row of operations of one term. `results` remembers the responses."""
    cdef list runs = [], responses = None
    cdef int64_t term = -1
    cdef size_t at = 0
    cdef ReplyHeader header
    cdef bytes response
    while at < replies.size:
        memcpy(&header, replies.data + at, sizeof(ReplyHeader))
        at += sizeof(ReplyHeader)
        if responses is None or header.term != term:
            term, responses = header.term, []
            runs.append((term, index, responses))
        response = None
        if header.size:
            response = PyBytes_FromStringAndSize(<const char*> replies.data + at, <Py_ssize_t> header.size)
            results.note(header.request_id, header.timestamp, response)
        responses.append(response)
        at += header.size
        index += 1
    return runs
