"""Finds replaced operations in a segment. An operation replaces all earlier ones with the same or a higher index.

May not touch: files, other segments. Invariant:
An operation of the segment is void if and only if a later one has an index at or below its own. The later ones that can be
the first such are exactly those whose index is not above the one before: the cuts.
"""


cdef class CutFinder:
    """See the stub."""

    cdef readonly list cuts
    cdef int64_t last_index

    def __cinit__(self):
        self.cuts = []

    def add(self, BatchChunk chunk not None):
        cdef Py_ssize_t i
        for i in range(chunk.count):
            self.add_batch(chunk.data + chunk.batches[i].data_offset, &chunk.batches[i])

    cdef int add_batch(self, const uint8_t* body, const BatchRef* ref) except -1:
        cdef Cursor cursor = cursor_of(body, ref.data_bytes)
        cdef LogEntry entry
        cdef Py_ssize_t position
        cdef int status
        while True:
            position = cursor.pos - body
            status = next_entry(&cursor, &entry)
            if status == 0:
                return 0
            if status < 0:
                raise BadFormat("a log entry batch cannot be parsed", offset=ref.file_offset)
            if entry.type != ENTRY_REPLICATE:
                continue
            if entry.index <= self.last_index:
                while self.cuts and self.cuts[len(self.cuts) - 1][0] >= entry.index:
                    self.cuts.pop()
                self.cuts.append((entry.index, ref.file_offset, position))
            self.last_index = entry.index
