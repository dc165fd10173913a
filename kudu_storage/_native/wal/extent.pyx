"""Reads operations of one segment by index: a sparse index in memory, one pread and both checksums.

An extent is a range of a segment's operations within which none replaces another. Most segments are one extent. Its index has
at most one mark for each batch. A mark says that an operation and all later ones are at or after an offset.

- A mark is a hint. Batches are returned only if they pass both checksums and begin with the wanted operation, and a search
  fails only after it has read the extent from its start.
- Nothing is allocated by a length from disk before it was compared with the extent's size and with the limit.
- Threads share an extent. It changes only under the GIL, and a read keeps its position in its own variables.
May not touch: the writer, policy. A small read from the page cache holds the GIL, because releasing it costs as much.
"""

cdef enum:
    READ_BYTES_MAX = 256 << 10      # of one read, unless a batch is larger. It stays in the CPU's cache.

# Where a search ended without its operation.
cdef struct SearchEnd:
    int64_t offset
    int64_t found                   # the later operation that the batch there has instead, or 0

cdef extern from * nogil:
    """
    #include <errno.h>
    #include <sys/uio.h>
    /* What the page cache has; -1 with EAGAIN when reading would wait for the disk. */
    static ssize_t kudu_pread_cached(int fd, void *to, size_t size, off_t offset) {
    #ifdef RWF_NOWAIT
        struct iovec part = {to, size};
        return preadv2(fd, &part, 1, offset, RWF_NOWAIT);
    #else
        errno = EAGAIN;
        return -1;
    #endif
    }
    """
    Py_ssize_t kudu_pread_cached(int fd, void* to, size_t size, off_t offset)

cdef enum:
    GIL_FREE_BYTES_MIN = 128 << 10
    MARK_OFFSET_BITS = 36           # The bits above them count operations from the extent's first.
    DENSE_MARKS_MAX = 1 << 20       # Further marks are at least MARK_SPACING_BYTES apart.
    MARK_SPACING_BYTES = 4096
    SCAN_SPACING_BYTES = 768        # after decompression. Parsing each smaller batch for its mark would slow a reader in order.
    FINGERPRINT_BYTES_MAX = 64
    GUESS_BYTES_MAX = 8 * READ_BYTES_MAX    # of a read whose size follows from marks or earlier batches, and not from a header
    GUESS_SLACK_BYTES = 256         # for batches that are a little larger than the previous ones

cdef int64_t EXTENT_BATCH_BYTES_MAX = ENTRY_BATCH_BYTES_MAX


@cython.final
cdef class SegmentDescriptor:
    """It is closed with its last reference, so never during another thread's read."""
    cdef int fd

    def __cinit__(self):
        self.fd = -1

    def __dealloc__(self):
        if self.fd >= 0:
            close(self.fd)


@cython.final
cdef class ExtentChunk(BatchChunk):
    """Its memory is recycled with that of the log's batches, and is no larger than the read."""
    cdef Batch* memory              # holds `data`
    cdef int64_t end_offset         # in the file, after the last batch
    cdef int64_t next_bytes         # of the batch there, if the read ended within it; otherwise 0
    cdef int64_t last_index         # of its last operation; 0: _last_operation() has not looked yet

    def __dealloc__(self):
        self.data = NULL
        if self.memory != NULL:
            batch_release(self.memory)


@cython.final
@cython.no_gc                   # lookup.pyx ends the cycle through `home`
cdef class Extent:
    """See the stub."""
    cdef readonly object segment    # a wal.reader.Segment without its descriptor
    cdef readonly int64_t first
    cdef readonly int64_t last
    cdef readonly int64_t end_offset
    cdef int64_t sequence
    cdef int64_t first_offset
    cdef size_t skipped_bytes       # of the first batch, which belong to the previous extent
    cdef readonly bint is_active    # `last` and `end_offset` follow the writer
    cdef int codec
    cdef int64_t header_bytes
    cdef AesKey key
    # the file
    cdef SegmentDescriptor descriptor       # None: each reader opens the file
    cdef bint keeps_descriptor
    cdef bytes path
    cdef int64_t identity[5]
    cdef bint has_footer
    cdef bytes fingerprint
    cdef int64_t fingerprint_offset
    # the sparse index
    cdef uint64_t* marks
    cdef Py_ssize_t mark_count
    cdef Py_ssize_t mark_capacity
    cdef int64_t hinted_to          # The marks have what the log index says of the operations up to it.
    cdef int64_t unhinted_to        # The log index has failed, and is not asked again for the operations up to it.
    cdef int64_t batch_bytes        # the average stored size of the last read's batches, or that of the next if it is larger
    cdef double stored_share        # of their size after decompression
    # for lookup.pyx
    cdef list home                  # its log's extents, while it is one of them
    cdef uint64_t used_at
    cdef bint serves_lookups

    def __cinit__(self, segment, int64_t first, int64_t last, int64_t first_offset, size_t skipped_bytes, *,
                  bint is_active, bint keeps_descriptor, bytes fingerprint not None):
        cdef FileCipher cipher = segment.cipher
        cdef struct_stat status
        if not 0 <= first <= last or first_offset < 0 or len(fingerprint) > FINGERPRINT_BYTES_MAX:
            raise InvalidArgument(f"operations {first} to {last} at offset {first_offset} are not a valid extent")
        self.segment, self.sequence, self.path = segment, segment.name_sequence, os.fsencode(segment.path)
        self.first, self.last, self.first_offset, self.end_offset = first, last, first_offset, segment.end_offset
        self.skipped_bytes, self.is_active, self.keeps_descriptor = skipped_bytes, is_active, keeps_descriptor
        self.codec, self.header_bytes, self.has_footer = segment.codec, segment.entry_header_bytes, segment.closed
        self.fingerprint, self.fingerprint_offset = fingerprint, self.end_offset - len(fingerprint)
        self.batch_bytes, self.stored_share = 1, 1
        if cipher is not None:
            self.key = cipher.key
        _add_mark(self, first, first_offset)
        if self.mark_count == 0:
            raise MemoryError()
        self.descriptor = SegmentDescriptor.__new__(SegmentDescriptor)
        self.descriptor.fd, segment.fd = segment.fd, -1
        if fstat(self.descriptor.fd, &status) == 0:
            _identify_file(&status, self.has_footer, self.identity)

    def __dealloc__(self):
        free(self.marks)

    cdef SegmentDescriptor open(self, bint checks_path):
        """Return None if the file cannot be opened, or is no longer the same.

        A kept descriptor outlives the file's deletion or replacement, which only `checks_path` reveals.
        """
        cdef SegmentDescriptor opened = self.descriptor
        cdef const char* path = PyBytes_AS_STRING(self.path)
        cdef struct_stat status
        cdef uint8_t found[FINGERPRINT_BYTES_MAX]
        cdef bint is_same
        if opened is not None:
            if not self.keeps_descriptor:
                self.descriptor = None
            return opened if not checks_path or stat(path, &status) == 0 and _is_file_of(self, &status) else None
        cdef const char* expected = PyBytes_AS_STRING(self.fingerprint)
        cdef Py_ssize_t size = len(self.fingerprint)
        opened = SegmentDescriptor.__new__(SegmentDescriptor)
        with nogil:
            opened.fd = open_file(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK)
            is_same = opened.fd >= 0 and fstat(opened.fd, &status) == 0 and _is_file_of(self, &status) \
                and pread(opened.fd, found, <size_t> size, <off_t> self.fingerprint_offset) == size \
                and memcmp(found, expected, <size_t> size) == 0
        return opened if is_same else None

    cdef int64_t last_marked(self) noexcept:
        return _marked_index(self, self.mark_count - 1)

    cdef bint add_hint(self, int64_t index, int64_t sequence, int64_t offset) noexcept:
        """Take an operation's slot of the log index. Returns False if it cannot be right."""
        if sequence != self.sequence or not self.first_offset <= offset < self.end_offset:
            return False
        _add_mark(self, index, offset)
        return True

    cdef ExtentChunk read(self, int fd, int64_t index, int64_t last, int64_t wanted_bytes, SearchEnd* end):
        """Return batches that begin with operation `index`, and go on to about `last` or for about `wanted_bytes`.

        Their operations above `self.last` do not count. Returns None, and fills `end`, if the operation is not intact.
        Raises DiskError, BadFormat.
        """
        cdef int64_t size = max(<int64_t> (min(wanted_bytes, <int64_t> READ_BYTES_MAX) * self.stored_share), 1)
        cdef Py_ssize_t mark = _mark_of(self, index)
        cdef int64_t offset = _marked_offset(self, mark)
        mark += 1
        while mark < self.mark_count and _marked_index(self, mark) <= last and _marked_offset(self, mark) - offset < size:
            mark += 1
        if mark < self.mark_count and _marked_offset(self, mark) - offset <= GUESS_BYTES_MAX:
            size = _marked_offset(self, mark) - offset
        else:
            size += self.batch_bytes - 1 - (size - 1) % self.batch_bytes + GUESS_SLACK_BYTES
        cdef ExtentChunk chunk = _search_extent(self, fd, index, offset, size, end)
        if chunk is None and offset != self.first_offset:
            self.mark_count, self.marks[0] = 1, <uint64_t> self.first_offset
            self.hinted_to, self.unhinted_to = 0, self.last
            chunk = _search_extent(self, fd, index, self.first_offset, READ_BYTES_MAX, end)
        return chunk


cdef void _identify_file(const struct_stat* status, bint is_final, int64_t* identity) noexcept nogil:
    identity[0], identity[1] = <int64_t> status.st_dev, <int64_t> status.st_ino
    identity[2] = identity[3] = identity[4] = 0
    if is_final:
        identity[2], identity[3], identity[4] = status.st_size, status.st_mtim.tv_sec, status.st_mtim.tv_nsec


cdef bint _is_file_of(Extent extent, const struct_stat* status) noexcept nogil:
    cdef int64_t identity[5]
    _identify_file(status, extent.has_footer, identity)
    return memcmp(identity, extent.identity, sizeof(identity)) == 0


# -- the sparse index --------------------------------------------------------------------------------------------------
cdef inline int64_t _marked_index(Extent extent, Py_ssize_t mark) noexcept:
    return extent.first + <int64_t> (extent.marks[mark] >> MARK_OFFSET_BITS)


cdef inline int64_t _marked_offset(Extent extent, Py_ssize_t mark) noexcept:
    return <int64_t> (extent.marks[mark] & ((<uint64_t> 1 << MARK_OFFSET_BITS) - 1))


cdef Py_ssize_t _mark_of(Extent extent, int64_t index) noexcept:
    """Return the last mark that is not above an operation of the extent."""
    cdef Py_ssize_t low = 0, high = extent.mark_count - 1, middle
    if index >= _marked_index(extent, high):
        return high
    # This guess is right if all batches have as many operations, and then spares the CPU's cache a search.
    middle = (index - extent.first) * high // (_marked_index(extent, high) - extent.first)
    while True:
        if _marked_index(extent, middle) > index:
            high = middle
        elif _marked_index(extent, middle + 1) <= index:
            low = middle + 1
        else:
            return middle
        middle = (low + high) // 2


cdef inline void _add_mark(Extent extent, int64_t index, int64_t offset) noexcept:
    """Indexes and offsets ascend. A mark that does not, or for which there is no room, is left out."""
    cdef Py_ssize_t count = extent.mark_count
    cdef uint64_t* grown
    if index < extent.first or (index - extent.first) >> (64 - MARK_OFFSET_BITS) or offset >> MARK_OFFSET_BITS:
        return
    if count:
        if offset - _marked_offset(extent, count - 1) < (1 if count < DENSE_MARKS_MAX else <int> MARK_SPACING_BYTES) \
                or index < _marked_index(extent, count - 1):
            return
        if index == _marked_index(extent, count - 1):       # Only COMMITs are between the two offsets.
            count -= 1
    if count == extent.mark_capacity:
        grown = <uint64_t*> realloc(extent.marks, <size_t> (count + count // 2 + 64) * sizeof(uint64_t))
        if grown == NULL:
            return
        extent.marks, extent.mark_capacity = grown, count + count // 2 + 64
    extent.marks[count] = <uint64_t> (index - extent.first) << MARK_OFFSET_BITS | <uint64_t> offset
    extent.mark_count = count + 1


cdef void _mark_batches(Extent extent, ExtentChunk chunk) noexcept:
    """Extend the index over a chunk, and mark its end, where a reader in order goes on."""
    cdef Cursor cursor
    cdef Found found
    cdef int64_t index = _last_operation(chunk), span_bytes = SCAN_SPACING_BYTES        # since the last mark
    cdef Py_ssize_t i
    for i in range(chunk.count):
        span_bytes += chunk.batches[i].data_bytes
        if span_bytes >= SCAN_SPACING_BYTES:
            cursor = cursor_of(chunk.data + chunk.batches[i].data_offset, chunk.batches[i].data_bytes)
            if _take_operation(&cursor, &found) > 0:
                _add_mark(extent, found.index, chunk.batches[i].file_offset)
                span_bytes = chunk.batches[i].data_bytes
    if 0 <= index < INT64_MAX:
        _add_mark(extent, index + 1, chunk.end_offset)


cdef int64_t _last_operation(ExtentChunk chunk) noexcept:
    """Return its index, or -1 if the chunk has only COMMITs."""
    cdef Py_ssize_t i = chunk.count
    while i and chunk.last_index <= 0:
        i -= 1
        chunk.last_index = _last_of_batch(cursor_of(chunk.data + chunk.batches[i].data_offset, chunk.batches[i].data_bytes))
    return chunk.last_index


cdef int64_t _last_of_batch(Cursor batch) noexcept nogil:
    """Return the index of a batch's last operation, or -1. Unless the batch ends with a COMMIT, no other entry is parsed."""
    cdef Cursor last = _last_field(batch)
    cdef Found found
    cdef int64_t index = -1
    if _take_operation(&last, &found) > 0:
        return found.index
    while _take_operation(&batch, &found) > 0:
        index = found.index
    return index


cdef inline Cursor _last_field(Cursor batch) noexcept nogil:
    """Return the end of a batch from its last field on, or from the first that is malformed."""
    cdef Cursor last = batch
    cdef Field field
    cdef size_t size
    while cursor_left(&batch) and read_field(&batch, &field) and cursor_left(&batch):
        # Entries often have equal sizes, so equal first bytes. The CPU then runs ahead, and waits for no length to be loaded.
        size = <size_t> (batch.pos - last.pos)
        if field.wire == WIRE_BYTES and size >= 4 and size - field.bytes.size <= 4:
            while cursor_left(&batch) > size and memcmp(batch.pos, last.pos, 4) == 0:
                batch.pos += size
        last = batch
    return last


# -- reading -----------------------------------------------------------------------------------------------------------
cdef inline int _take_operation(Cursor* cursor, Found* found) noexcept nogil:
    """Like take_entry(), but skip COMMITs."""
    cdef int status = take_entry(cursor, found)
    while status > 0 and found.type != ENTRY_REPLICATE:
        status = take_entry(cursor, found)
    return status


cdef ExtentChunk _search_extent(Extent extent, int fd, int64_t index, int64_t offset, int64_t size, SearchEnd* end):
    """Read on from `offset` until a chunk has the operation, and remove what precedes it."""
    cdef ExtentChunk chunk
    cdef BatchRef* ref
    cdef Cursor cursor
    cdef Found found
    cdef Py_ssize_t i
    cdef int status
    while True:
        end.offset, end.found = offset, 0
        chunk = _read_chunk(extent, fd, offset, size)
        if chunk is None:
            return None
        if offset == extent.first_offset:
            _skip_bytes(chunk.batches, min(extent.skipped_bytes, <size_t> chunk.batches.data_bytes))
        if chunk.end_offset > _marked_offset(extent, extent.mark_count - 1):
            _mark_batches(extent, chunk)
        for i in range(chunk.count):
            ref = &chunk.batches[i]
            while ref.data_bytes:
                cursor = cursor_of(chunk.data + ref.data_offset, ref.data_bytes)
                status = take_entry(&cursor, &found)
                if status < 0:
                    raise BadFormat("a log entry batch cannot be parsed", path=extent.segment.path, offset=ref.file_offset)
                if status == 0:
                    break
                if found.type == ENTRY_REPLICATE and found.index > index:
                    end.offset, end.found = ref.file_offset, found.index
                    return None
                if found.type == ENTRY_REPLICATE and found.index == index:
                    chunk.count -= i
                    memmove(chunk.batches, ref, <size_t> chunk.count * sizeof(BatchRef))
                    return chunk
                _skip_bytes(ref, <size_t> (cursor.pos - chunk.data) - ref.data_offset)
        offset, size = chunk.end_offset, min(4 * size, <int64_t> READ_BYTES_MAX)


cdef inline void _skip_bytes(BatchRef* ref, size_t size) noexcept:
    ref.data_offset += size
    ref.data_bytes -= <uint32_t> size


cdef ExtentChunk _read_chunk(Extent extent, int fd, int64_t offset, int64_t size):
    """Return the intact batches within about `size` bytes, at least one, or None if the first is not intact."""
    cdef ExtentChunk chunk
    cdef int64_t left = extent.end_offset - offset, got, status
    if left <= extent.header_bytes:
        return None
    size = min(max(size, extent.header_bytes), left)
    while True:
        chunk = ExtentChunk.__new__(ExtentChunk)
        chunk.memory, chunk.end_offset = batch_new(<size_t> size), offset
        if chunk.memory == NULL:
            raise MemoryError()
        chunk.data, chunk.data_capacity = chunk.memory.bytes, batch_memory(chunk.memory)
        got = kudu_pread_cached(fd, chunk.data, <size_t> size, <off_t> offset) if size < GIL_FREE_BYTES_MIN else 0
        if got == size:
            status = _load_batches(extent, chunk, fd, got, size)
        else:
            with nogil:
                status = _load_batches(extent, chunk, fd, max(got, 0), size)
                if chunk.count and status >= 0 and extent.codec != CODEC_NONE:
                    status = _expand_batches(extent.codec, chunk)
        if got == size and chunk.count and status >= 0 and extent.codec != CODEC_NONE:
            if chunk.data_bytes < GIL_FREE_BYTES_MIN:
                status = _expand_batches(extent.codec, chunk)
            else:
                with nogil:
                    status = _expand_batches(extent.codec, chunk)
        if status == -ENOMEM:
            raise MemoryError()
        if status < 0:
            raise DiskError(f"read failed: {os.strerror(-status)}", path=extent.segment.path, offset=offset)
        if chunk.count:
            size = chunk.end_offset - offset
            extent.batch_bytes = min(max(size // chunk.count, chunk.next_bytes), <int64_t> GUESS_BYTES_MAX)
            extent.stored_share = min(<double> size / chunk.data_bytes, 1.0)
            return chunk
        if not size < chunk.next_bytes <= left:
            return None
        size = chunk.next_bytes


cdef inline uint32_t _header_field(const uint8_t* at) noexcept nogil:
    cdef uint32_t value
    memcpy(&value, at, 4)
    return value


cdef int64_t _load_batches(Extent extent, ExtentChunk chunk, int fd, int64_t got, int64_t size) noexcept nogil:
    """Read the rest of `size` bytes, decrypt them and list their batches. Returns 0 or -errno."""
    cdef Py_ssize_t more = 1
    while got < size and more:
        more = pread(fd, chunk.data + got, <size_t> (size - got), <off_t> (chunk.end_offset + got))
        if more < 0 and errno != EINTR:
            return -errno
        got += max(more, 0)
    if extent.key.size and got:
        more = apply_keystream(&extent.key, chunk.data, <size_t> got, chunk.end_offset)
        if more < 0:
            return more
    return _list_batches(chunk, got, extent.header_bytes, extent.codec)


cdef int64_t _list_batches(ExtentChunk chunk, int64_t size, int64_t header_bytes, int codec) noexcept nogil:
    """List batches for as long as they are intact; segment.pxd has their layout. Returns 0 or -ENOMEM."""
    cdef crc32c_fn crc = crc32c_function()
    cdef int64_t at = 0
    cdef uint32_t stored, length
    cdef const uint8_t* body
    cdef BatchRef* grown
    while size - at >= header_bytes and chunk.data_bytes < 2 * READ_BYTES_MAX:
        body = chunk.data + at + header_bytes
        stored, length = _header_field(chunk.data + at), _header_field(body - 12)
        if crc32c_by(crc, 0, chunk.data + at, <size_t> header_bytes - 4) != _header_field(body - 4) or length == 0 \
                or max(stored, length) > EXTENT_BATCH_BYTES_MAX \
                or not (stored == length if codec == CODEC_NONE else codec_can_expand(codec, stored, length)):
            break
        if header_bytes + stored > size - at:
            chunk.next_bytes = header_bytes + stored
            break
        if crc32c_by(crc, 0, body, stored) != _header_field(body - 8):
            break
        if chunk.count == chunk.batch_capacity:
            grown = <BatchRef*> realloc(chunk.batches, <size_t> (4 * chunk.count + 2) * sizeof(BatchRef))
            if grown == NULL:
                return -ENOMEM
            chunk.batches, chunk.batch_capacity = grown, 4 * chunk.count + 2
        chunk.batches[chunk.count] = BatchRef(chunk.end_offset, <size_t> (at + header_bytes), length, stored)
        chunk.count += 1
        chunk.data_bytes += length
        chunk.end_offset += header_bytes + stored
        at += header_bytes + stored
    return 0


cdef int _expand_batches(int codec, ExtentChunk chunk) noexcept nogil:
    """Decompress the listed batches. The chunk ends before the first that is corrupt. Returns 0 or -ENOMEM."""
    cdef Batch* plain = batch_new(chunk.data_bytes)
    cdef BatchRef* ref
    cdef size_t at = 0
    cdef Py_ssize_t i
    if plain == NULL:
        return -ENOMEM
    for i in range(chunk.count):
        ref = &chunk.batches[i]
        if codec_decompress(codec, chunk.data + ref.data_offset, ref.stored_bytes, plain.bytes + at, ref.data_bytes):
            chunk.count, chunk.end_offset, chunk.next_bytes = i, ref.file_offset, 0
            break
        ref.data_offset = at
        at += ref.data_bytes
    batch_release(chunk.memory)
    chunk.memory, chunk.data, chunk.data_bytes, chunk.data_capacity = plain, plain.bytes, at, batch_memory(plain)
    return 0
