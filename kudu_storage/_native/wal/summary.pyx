"""Summarizes and filters log entries, so that copies of a log can be compared and joined. May not touch: files."""


cdef class Span:
    """Consecutive indexes of one term. See the stub."""

    cdef readonly int64_t term, first, last, start, end
    cdef readonly bytearray digests


cdef Span _extended(list spans, const LogEntry* entry, int64_t start, int64_t end):
    cdef Span span = spans[len(spans) - 1] if spans else None
    if span is None or span.term != entry.term or span.last != entry.index - 1:
        span = Span()
        span.term, span.first, span.start, span.digests = entry.term, entry.index, start, bytearray()
        spans.append(span)
    span.last, span.end = entry.index, end
    return span


cdef class Summary:
    """The operations and COMMITs of consecutive batches. See the stub."""

    cdef readonly list operations, commits, alterations
    cdef readonly int64_t end, entries
    cdef readonly bint has_rows
    cdef int64_t header_bytes, last_index

    def __cinit__(self, int64_t start, int64_t header_bytes):
        self.operations, self.commits, self.alterations = [], [], []
        self.end, self.header_bytes, self.last_index = start, header_bytes, -1

    def add(self, BatchChunk chunk not None, int64_t until):
        cdef Py_ssize_t i
        cdef BatchRef* ref
        cdef Cursor batch
        for i in range(chunk.count):
            ref = &chunk.batches[i]
            batch = cursor_of(chunk.data + ref.data_offset, ref.data_bytes)
            if ref.file_offset >= until or not self.is_continued_by(batch):
                return False
            self.end = ref.file_offset + self.header_bytes + ref.stored_bytes
            self.add_batch(batch, ref.file_offset)
        return True

    cdef bint is_continued_by(self, Cursor batch) noexcept:
        cdef LogEntry entry
        cdef int64_t last = self.last_index
        cdef int status
        while True:
            status = next_entry(&batch, &entry)
            if status <= 0:
                return status == 0
            if entry.type == ENTRY_REPLICATE:
                if 0 <= last < entry.index - 1:
                    return False
                last = entry.index

    cdef int add_batch(self, Cursor batch, int64_t start) except -1:
        cdef LogEntry entry
        cdef uint64_t digest[2]
        while next_entry(&batch, &entry) == 1:
            self.entries += 1
            self.has_rows = self.has_rows or entry.op_type == OP_WRITE or entry.op_type == OP_ALTER_SCHEMA
            if entry.type != ENTRY_REPLICATE:
                _extended(self.commits, &entry, start, self.end)
                continue
            digest[0], digest[1] = entry.timestamp, <uint64_t> entry.request.size << 32
            if entry.request.size:
                digest[1] |= crc32c_extend(0, entry.request.data, entry.request.size)
            _extended(self.operations, &entry, start, self.end).digests.extend((<char*> digest)[:sizeof(digest)])
            self.last_index = entry.index
            if entry.op_type == OP_ALTER_SCHEMA:
                self.alterations.append(entry.index)
        return 0


def select_entries(bytes batch not None, int64_t term, int64_t first, int64_t last, int64_t last_commit):
    cdef Cursor cursor = cursor_of(<const uint8_t*> <const char*> batch, len(batch)), one
    cdef const uint8_t* start
    cdef Field field
    cdef LogEntry entry
    cdef bint is_kept
    cdef list kept = []
    while cursor_left(&cursor):
        start = cursor.pos
        if not read_field(&cursor, &field):
            raise BadFormat("a log entry batch cannot be parsed")
        if field.number != 1:
            continue
        one = cursor_of(start, cursor.pos - start)
        if next_entry(&one, &entry) != 1:
            raise BadFormat("a log entry cannot be parsed")
        if entry.type == ENTRY_REPLICATE:
            is_kept = first <= entry.index <= last and (term < 0 or entry.term == term)
        else:
            is_kept = entry.index <= last_commit
        if is_kept:
            kept.append((<const char*> start)[:cursor.pos - start])
    return b"".join(kept)
