"""Entries of a log as objects, and the iterator over them: no Python runs per entry. See entries.pxd.

May not touch: files, locks. One thread at a time may use an iterator; an Entry does not change while a caller refers to it.
"""

cdef enum:
    PAYLOAD_BLOCK_BYTES = 64 << 10      # It stays in the CPU's cache, and malloc does not map pages for it.
    OWNER_SLACK_BYTES = 256             # A batch of one entry has so much more than its payload.
    COPIED_VIEW_BYTES_MAX = 4096        # Copying so many bytes costs about as much as making a memoryview.


# -- parsing -----------------------------------------------------------------------------------------------------------
cdef inline const uint8_t* _number(const uint8_t* at, const uint8_t* end, uint64_t* value) noexcept nogil:
    """Read a varint of which two bytes may be read unchecked. Returns what follows it, or `end` if it is malformed."""
    cdef Cursor cursor
    if at[0] < 0x80:
        value[0] = at[0]
        return at + 1
    value[0] = (at[0] & 0x7F) | (<uint64_t> at[1] << 7)
    if at[1] < 0x80:
        return at + 2
    cursor.pos, cursor.end = at, end
    return cursor.pos if read_varint(&cursor, value) else end


cdef inline bint _take_user(Cursor* batch, Found* found) noexcept nogil:
    """An entry encoded exactly as append() does it (envelope.pxd). False: another one; nothing was taken.

    Each comparison with `end` covers all the bytes that are read before the next one.
    """
    cdef const uint8_t* at = batch.pos
    cdef const uint8_t* end = batch.end
    cdef const uint8_t* id_end
    cdef uint64_t size, term, index
    if end - at < 28 or at[0] != 0x0A:                                          # entry
        return False
    at = _number(at + 1, end, &size)
    if size > <uint64_t> (end - at) or size < 26:
        return False
    end = at + size
    if memcmp(at, b"\x08\x01\x12", 3):                                          # type: REPLICATE, replicate
        return False
    at = _number(at + 3, end, &size)
    if size != <uint64_t> (end - at) or size < 22 or at[0] != 0x0A or at[1] > 22 or at[2] != 0x08:      # id, term
        return False
    id_end = at + 2 + at[1]
    at = _number(at + 3, end, &term)
    if end - at < 18 or at[0] != 0x10:                                          # index
        return False
    at = _number(at + 1, end, &index)
    if at != id_end or end - at < 16 or (term | index) > <uint64_t> INT64_MAX:
        return False
    if at[0] != 0x11 or memcmp(at + 9, b"\x20\x01\xBA\x3E", 4):                 # timestamp, op_type: NO_OP, noop_request
        return False
    memcpy(&found.timestamp, at + 1, 8)
    at = _number(at + 13, end, &size)
    if size != <uint64_t> (end - at) or size < 3 or at[0] != 0x0A:              # payload; an empty one is left to next_entry()
        return False
    at = _number(at + 1, end, &size)
    if size != <uint64_t> (end - at) or size == 0:
        return False
    found.type = ENTRY_REPLICATE
    found.op_type = OP_NO_OP
    found.term = <int64_t> term
    found.index = <int64_t> index
    found.is_user = True
    found.data = at
    found.size = <Py_ssize_t> size
    batch.pos = end
    return True


cdef inline bint _payload_of(const LogEntry* entry, const uint8_t** data, Py_ssize_t* size) noexcept nogil:
    """A NO_OP's payload; False: it has none, or is another operation (then its whole request is given)."""
    cdef Cursor cursor
    cdef Field field
    data[0] = entry.request.data
    size[0] = <Py_ssize_t> entry.request.size
    if entry.op_type != OP_NO_OP or entry.request.data == NULL:
        return False
    cursor = cursor_of(entry.request.data, entry.request.size)
    while cursor_left(&cursor):
        if not read_field(&cursor, &field):
            return False
        if field.number == 1 and field.wire == 2:
            data[0] = field.bytes.data
            size[0] = <Py_ssize_t> field.bytes.size
            return True
    return False


cdef int take_entry(Cursor* cursor, Found* found) noexcept nogil:
    """Takes the next entry of the LogEntryBatchPB under `cursor`: 1 = *found filled, 0 = used up, -1 = malformed."""
    cdef LogEntry entry
    cdef int status
    if _take_user(cursor, found):
        return 1
    status = next_entry(cursor, &entry)
    if status <= 0:
        return status
    found.type = entry.type
    if entry.type == ENTRY_REPLICATE:
        found.op_type = entry.op_type
        found.index = entry.index
        found.term = entry.term
        found.timestamp = entry.timestamp
        found.is_user = _payload_of(&entry, &found.data, &found.size)
    return 1


# -- objects -----------------------------------------------------------------------------------------------------------
@cython.no_gc                   # a batch refers to no entry
cdef class CachedBatch:
    def __dealloc__(self):
        if self.batch != NULL:
            batch_release(self.batch)

    @property
    def first_index(self):
        if self.batch == NULL:
            raise InvalidArgument("this object holds no batch")
        return self.batch.first_index

    @property
    def last_index(self):
        if self.batch == NULL:
            raise InvalidArgument("this object holds no batch")
        return self.batch.first_index + self.batch.count - 1

    def __getbuffer__(self, Py_buffer* view, int flags):
        if self.batch == NULL:
            raise InvalidArgument("this object holds no batch")
        PyBuffer_FillInfo(view, self, self.batch.bytes + ENTRY_HEADER_BYTES, <Py_ssize_t> self.batch.body_bytes, 1, flags)

    @property
    def term(self):
        if self.batch == NULL:
            raise InvalidArgument("this object holds no batch")
        return self.batch.term


@cython.no_gc                   # nor does anything else that holds an entry's bytes
@cython.freelist(256)
cdef class Entry:
    """One REPLICATE of a log. A buffer: memoryview(entry) is its payload."""

    @property
    def op_id(self):
        """OpId."""
        return OpId(self.term, self.index)

    @property
    def payload(self):
        """A memoryview of a user entry's payload, or of the operation's request. bytes() copies it."""
        return memoryview(self)

    def __bytes__(self):
        return PyBytes_FromStringAndSize(<const char*> self.data, self.size)

    def __len__(self):
        return self.size

    def __getbuffer__(self, Py_buffer* view, int flags):
        if self.size <= COPIED_VIEW_BYTES_MAX:
            _detach(self)
        self.owner_bytes = 0        # NumPy and others use the address for as long as they refer to the entry.
        PyBuffer_FillInfo(view, self, <void*> (self.data if self.data != NULL else <const uint8_t*> b""), self.size, 1, flags)

    def __repr__(self):
        return f"<Entry {self.term}.{self.index} {self.size} bytes>"

    def __reduce__(self):
        return _copied_entry, (bytes(self), self.term, self.index, self.timestamp, self.op_type, self.is_user)


def _copied_entry(bytes payload not None, term, index, timestamp, op_type, is_user):
    cdef Found found
    found.data, found.size = payload, len(payload)
    found.term, found.index, found.timestamp, found.op_type, found.is_user = term, index, timestamp, op_type, is_user
    return make_entry(payload, 0, &found)


cdef inline void _fill_entry(Entry entry, object owner, size_t owner_bytes, const Found* found) noexcept:
    if entry.owner is not owner:
        entry.owner = owner
    entry.owner_bytes = owner_bytes
    entry.data = found.data
    entry.size = found.size
    entry.index = found.index
    entry.term = found.term
    entry.timestamp = found.timestamp
    entry.op_type = found.op_type
    entry.is_user = found.is_user


cdef Entry make_entry(object owner, size_t owner_bytes, const Found* found):
    cdef Entry made = Entry.__new__(Entry)
    _fill_entry(made, owner, owner_bytes, found)
    return made


cdef inline int _detach(Entry entry) except -1:
    """Give an entry a copy of its payload, unless its owner is not much larger than that."""
    if entry.owner_bytes > <size_t> (entry.size + entry.size // 2 + OWNER_SLACK_BYTES):
        payload = PyBytes_FromStringAndSize(<const char*> entry.data, entry.size)
        entry.data, entry.owner_bytes = <const uint8_t*> PyBytes_AS_STRING(payload), 0
        entry.owner = payload
    return 0


cdef inline int _detach_if_kept(PyObject* entry) except -1:
    """Call it before an iterator drops its reference to an entry, or to None."""
    return _detach(<Entry> entry) if entry != <PyObject*> None and _Py_REFCNT(entry) > 1 else 0


cdef object _malformed():
    return BadFormat("a log entry batch cannot be parsed")


# -- many --------------------------------------------------------------------------------------------------------------
@cython.final
@cython.no_gc_clear             # __dealloc__ needs the entries
cdef class EntryIterator:
    """Iterates over a range of log entries. See the stub."""

    cdef object source
    cdef Truncations truncations            # of the source: what was cut off or replaced; None: nothing ever is
    cdef int64_t truncation_count     # the source's: what it gave does not count after another cut
    cdef bint as_bytes
    cdef bint ended
    cdef bint asking            # the source, which may let other threads run
    cdef int64_t index          # of the next one
    cdef int64_t end            # the last one that is wanted
    cdef int64_t left           # bytes; after the entry that uses them up comes none
    # What the source gave last:
    cdef object owner
    cdef size_t owner_bytes
    cdef int64_t valid_to       # its later operations are replaced, or not acknowledged
    cdef Cursor cursor
    cdef BatchChunk chunk       # None: the batch under the cursor is all
    cdef Py_ssize_t batch       # of the chunk, the next one
    # The last two entries returned. A loop's variable still holds the newer one when it asks for the next.
    cdef Entry older
    cdef Entry newer

    def __init__(self, source, int64_t index, int64_t end, max_bytes=None, *, bint as_bytes=False):
        self.source = source
        self.truncations = getattr(source, "truncations", None)
        self.index = index
        self.end = end
        self.left = INT64_MAX if max_bytes is None else min(max(max_bytes, 0), INT64_MAX)
        self.as_bytes = as_bytes
        self.cursor = cursor_of(NULL, 0)

    def __dealloc__(self):
        self.end_now()

    def __iter__(self):
        return self

    def __next__(self):
        return self.take()

    cdef object take(self):
        """The usual case, in which the next bytes in hand are the user's entry that is wanted; search() has all others."""
        cdef Found found
        cdef Cursor rest
        if not self.ended and not self.is_outdated() and (cursor_left(&self.cursor) or self.next_batch()):
            rest = self.cursor
            if _take_user(&rest, &found) and found.index == self.index and found.index <= self.valid_to \
                    and found.index <= self.end:
                self.cursor = rest
                return self.give(&found)
        return self.search()

    cdef object search(self):
        cdef Found found
        cdef int status
        while not self.ended:
            status = 1
            if self.is_outdated() and self.index <= self.end:
                self.let_go()       # the source is asked again, and knows whether this reader may go on
            while cursor_left(&self.cursor):
                status = take_entry(&self.cursor, &found)
                if status <= 0:
                    break
                if found.type != ENTRY_REPLICATE or found.index < self.index:
                    continue
                if found.index > self.valid_to or found.index > self.index and self.truncations is not None:
                    self.let_go()   # The source finds the next operation elsewhere, or reports the gap.
                    break
                if found.index > self.end:
                    self.ended = True
                    break
                return self.give(&found)
            if status < 0:
                raise _malformed()
            if self.ended or not self.more():
                break
        self.end_now()
        raise StopIteration

    cdef inline bint is_outdated(self) noexcept:
        return self.truncations is not None and self.truncation_count != kudu_load(self.truncations.counted)

    cdef inline object give(self, const Found* found):
        """As zip() does with its tuple, this fills an entry again to which nothing else refers any more."""
        _detach_if_kept(<PyObject*> self.older)
        self.took(found.index, found.size)
        if self.as_bytes:
            return PyBytes_FromStringAndSize(<const char*> found.data, found.size)
        self.older, self.newer = self.newer, self.older
        if self.newer is not None and _Py_REFCNT(<PyObject*> self.newer) == 1:
            _fill_entry(self.newer, self.owner, self.owner_bytes, found)
        else:
            self.newer = make_entry(self.owner, self.owner_bytes, found)
        return self.newer

    cdef inline void took(self, int64_t index, Py_ssize_t size) noexcept:
        self.index = index + 1
        self.left -= size
        if self.left <= 0:
            self.ended = True

    cdef inline bint next_batch(self) noexcept:
        """Go to the chunk's next batch; False: it has no more."""
        cdef BatchRef* ref
        if self.chunk is None or self.batch == self.chunk.count:
            return False
        ref = &self.chunk.batches[self.batch]
        self.cursor = cursor_of(self.chunk.data + ref.data_offset, ref.data_bytes)
        self.batch += 1
        return True

    cdef bint more(self) except -1:
        """Go to the next batch; False: there is none that is wanted."""
        cdef CachedBatch cached
        if self.next_batch():
            return True
        self.let_go()
        if self.index > self.end:
            return False
        if self.asking:
            raise InvalidArgument("another thread is reading from this iterator", advice="use one iterator for each thread")
        self.asking = True
        try:
            PyErr_CheckSignals()    # list() of a long log runs no Python that would notice Ctrl-C.
            given, self.valid_to = self.source(self.index, self.end, self.left)
            if self.truncations is not None:
                self.truncation_count = self.source.truncation_count
        finally:
            self.asking = False
        self.owner = given
        if isinstance(given, CachedBatch):
            cached = given
            self.cursor = cursor_of(cached.batch.bytes + ENTRY_HEADER_BYTES, cached.batch.body_bytes)
            self.owner_bytes = batch_memory(cached.batch)
        else:
            self.chunk = given
            self.owner_bytes = self.chunk.data_capacity
            self.batch = 0
        return True

    cdef int let_go(self) except -1:
        """Drop what the source gave. Whether the program keeps the newer entry is not known yet."""
        _detach_if_kept(<PyObject*> self.older)
        self.owner = self.chunk = self.older = None
        self.cursor = cursor_of(NULL, 0)
        return 0

    cdef int end_now(self) except -1:
        self.ended = True
        _detach_if_kept(<PyObject*> self.newer)
        self.source = self.truncations = self.newer = None
        return self.let_go()


@cython.final
@cython.no_gc
cdef class PayloadBlock:
    """The payloads of consecutive entries in one buffer. See the stub."""

    cdef readonly int64_t first_index
    cdef readonly bytes data
    cdef bytes packed_offsets

    def __cinit__(self, int64_t first_index, bytes data not None, bytes packed_offsets not None):
        self.first_index, self.data, self.packed_offsets = first_index, data, packed_offsets

    @property
    def offsets(self):
        return memoryview(self.packed_offsets).cast("q")

    def __len__(self):
        return max(len(self.packed_offsets) // 8 - 1, 0)

    def __repr__(self):
        return f"<PayloadBlock of {len(self)} entries from index {self.first_index}, {len(self.data)} bytes>"

    def __reduce__(self):
        return PayloadBlock, (self.first_index, self.data, self.packed_offsets)


@cython.final
cdef class _BlockBuilder:
    cdef ByteBuffer data, offsets
    cdef int64_t first_index

    def __dealloc__(self):
        buffer_free(&self.data)
        buffer_free(&self.offsets)

    cdef bint fill(self, entries) except -1:
        """Take entries until the block is full. Returns False if they end before that."""
        cdef Entry entry
        cdef int64_t offset = 0
        for entry in entries:
            if self.offsets.size == 0:
                self.first_index = entry.index
                buffer_append(&self.offsets, <const uint8_t*> &offset, 8)
            offset += entry.size
            buffer_append(&self.data, entry.data, <size_t> entry.size)
            buffer_append(&self.offsets, <const uint8_t*> &offset, 8)
            if self.data.failed or self.offsets.failed:
                self.offsets.size = 0
                raise MemoryError()
            if self.data.size + self.offsets.size >= PAYLOAD_BLOCK_BYTES:
                return True
        return False

    cdef list take(self):
        """Return the block, if it has any entries, and begin another."""
        if self.offsets.size == 0:
            return []
        block = PayloadBlock(self.first_index, self.data.data[:self.data.size], self.offsets.data[:self.offsets.size])
        self.data.size = self.offsets.size = 0
        return [block]


def payload_blocks(entries):
    """Join the payloads of an iterator's entries into blocks. Those before an error are returned before it is raised."""
    cdef _BlockBuilder builder = _BlockBuilder()
    cdef bint has_more = True
    while has_more:
        try:
            has_more = builder.fill(entries)
        except Exception:
            yield from builder.take()
            raise
        yield from builder.take()
