"""The native base of LogApplier (log_applier.py), which applies each committed batch to a replica's rows.

Hooks that the subclass provides: _read() for operations that the log cache lacks, and _new_follower(). One thread at a
time.
"""

cdef enum:
    # So much is applied before the thread is free for another tablet, and the responses leave.
    TURN_BYTES = 1 << 20
    # A batch up to this size is applied in less time than it takes to wake another thread and hear from it.
    APPLIED_AT_ONCE_BYTES_MAX = 8 << 10

# Such a batch looks for its keys in so many bytes of blocks, which the block cache or the kernel must have.
RESIDENT_BYTES_MAX = 512 << 10


cdef class LogApplierBase:
    cdef readonly int64_t applied_bytes
    cdef readonly object _kept, _rows, _lost_until
    cdef public object _follower
    cdef object writer, applying
    cdef object commits         # a deque of those that are not known to be written; under `applying`

    def __init__(self, kept, lost_until):
        self._kept, self._rows, self._lost_until = kept, kept.rows, lost_until
        self.writer, self.applying, self.commits = kept.log.writer, kept.rows.applying, deque()
        self.writer.cached(0)       # the cache keeps little until a reader has asked

    def apply_short(self, last):
        part = self.writer.cached(self._rows.applied_index + 1, unwritten=True)
        if part is None or _size_bytes(part) > APPLIED_AT_ONCE_BYTES_MAX or not self.applying.acquire(False):
            return None
        try:
            return self._apply(part, last, self._rows.applied_timestamp, RESIDENT_BYTES_MAX)
        finally:
            self.applying.release()

    def apply(self, last):
        cdef list done = []
        cdef int64_t enough = self.applied_bytes + TURN_BYTES
        while self._rows.applied_index < last and self.applied_bytes < enough:
            for part in self._next_batches(last):
                with self.applying:
                    applied = self._apply(part, last, self._rows.applied_timestamp)
                done.append(applied)
                if applied.stopped:
                    return done
        return done

    def _next_batches(self, last):
        first = self._rows.applied_index + 1
        part = self.writer.cached(first, unwritten=True)
        return self._read(first, last, TURN_BYTES) if part is None else [part]

    def _apply(self, part, last, newest, allowance_bytes=0):
        rows = self._rows
        if rows.closed or rows.failure is not None:     # behind a fork the log has refused already
            rows.require_usable()
        try:
            applied = self._follower.apply(part, rows.applied_index + 1, last, newest, allowance_bytes)
            if applied is None:
                return None
            if applied.commits:
                self._commit(applied.commits)
        except Exception as error:
            self._kept.note_failure(error)      # a flush that runs must not record rows that have no COMMIT
            raise
        rows.applied_timestamp = max(rows.applied_timestamp, applied.timestamp)
        rows.applied_index = applied.last
        self.applied_bytes += _size_bytes(part)
        if self._lost_until and self._lost_until <= applied.ordered:
            self._lost_until = 0
            self._follower = self._new_follower()
        return applied

    def _commit(self, entries):
        while len(self.commits) and self.commits[0].done:
            self.commits.popleft()
        self.commits.append(self.writer.append_entries(entries, lazy=True))


cdef Py_ssize_t _size_bytes(part) except -1:
    cdef Py_buffer view
    PyObject_GetBuffer(part, &view, PyBUF_SIMPLE)
    cdef Py_ssize_t size = view.len
    PyBuffer_Release(&view)
    return size
