"""The column file reader. The layout is in docs/formats/cfile.md. It knows nothing of rowsets or tablets.

Reads with pread from a descriptor that the block store keeps open: a file, or a window in a container. Errors carry
the path and the offset in it.
- Nothing of a block is looked at before its checksum was compared, and no length is followed or allocated for before it
  was compared with a limit or with the bytes at hand.
- Index trees are read once into flat lists (16 bytes and a key for each block), so a search touches no disk; the walk
  visits no more bytes than the file has, so a tree that points into itself ends.
- prepare_*() load under the GIL and publish when complete; afterwards all is read-only and needs no lock.
- Files of format version 1, and those whose server was told so, have no checksums. One flipped bit can say that too: a
  file passes for one of them only if neither its header nor its footer is followed or preceded by a checksum that fits,
  and if its blocks end where its footer begins.
- A reader keeps only its indexes. A dictionary is read when a block of codewords needs it, and the cache bounds it.
"""

cdef extern from "<fcntl.h>" nogil:
    int posix_fadvise(int fd, int64_t offset, int64_t size, int advice)
    enum: POSIX_FADV_WILLNEED

cdef extern from "<unistd.h>" nogil:
    Py_ssize_t pread(int fd, void* data, size_t size, int64_t offset)

cdef extern from * nogil:
    """
    #include <sys/syscall.h>
    #include <sys/uio.h>
    #include <unistd.h>
    /* preadv2() with RWF_NOWAIT, for which the C libraries of old distributions have no declarations. */
    static inline int64_t pread_resident(int fd, void* data, size_t size, int64_t offset) {
        struct iovec part = {data, size};
        return syscall(SYS_preadv2, (long) fd, &part, 1L, (long) offset, 0L, 8L);
    }
    """
    # Reads only what the kernel has cached. Returns -1 if that is nothing, or if the file system cannot tell.
    int64_t pread_resident(int fd, void* data, size_t size, int64_t offset)

cdef enum:
    MAGIC_BYTES = 8
    LENGTH_BYTES = 4
    CHECKSUM_BYTES = 4
    FEATURE_CHECKSUMS = 1
    FEATURE_ARRAYS = 2
    RUN_BYTES_MAX = 128 << 10
    # One run in so many is cached. If the blocks that a caller cycles through outgrow the cache, caching all of them
    # would evict each before its next use (bimodal insertion; Qureshi et al., ISCA 2007).
    CACHED_RUN_INTERVAL = 8

cdef bytes MAGIC = b"kuducfl2"
cdef bytes MAGIC_V1 = b"kuducfil"
cdef uint64_t _block_bytes_max = CFILE_BLOCK_BYTES_MAX
cdef int _depth_max = CFILE_INDEX_DEPTH_MAX
_FAILURES = {FAIL_CHECKSUM: BadChecksum, FAIL_FORMAT: BadFormat, FAIL_TRUNCATED: Truncated, FAIL_LIMIT: LimitExceeded}
ENCODINGS = {ENCODING_PLAIN: "PLAIN_ENCODING", ENCODING_PREFIX: "PREFIX_ENCODING", ENCODING_RLE: "RLE",
             ENCODING_DICT: "DICT_ENCODING", ENCODING_BIT_SHUFFLE: "BIT_SHUFFLE"}
COMPRESSIONS = {CODEC_NONE: "NO_COMPRESSION", CODEC_SNAPPY: "SNAPPY", CODEC_LZ4: "LZ4", CODEC_ZLIB: "ZLIB"}


cdef int64_t _bytes_read = 0


def bytes_read():
    return kudu_load(&_bytes_read)


cdef inline int64_t decrypt(CFileReader reader, uint8_t* data, int64_t size, int64_t offset) noexcept nogil:
    """Decrypt what a read returned, if the file is encrypted. Returns `size`, or -errno."""
    if reader.key.size == 0 or size <= 0:
        return size
    return apply_keystream(&reader.key, data, <size_t> size, offset) or size


cdef int64_t pread_all(CFileReader reader, uint8_t* data, size_t size, int64_t offset) noexcept nogil:
    """Bytes read, fewer than `size` at the end of the file; or -errno."""
    cdef size_t done = 0
    cdef Py_ssize_t got
    while done < size:
        got = pread(reader.fd, data + done, size - done, offset + <int64_t> done)
        if got < 0:
            if errno == EINTR:
                continue
            return -<int64_t> errno
        if got == 0:
            break
        done += <size_t> got
    kudu_add(&_bytes_read, <int64_t> done)
    return decrypt(reader, data, <int64_t> done, offset)


cdef tuple allowed_encodings(object column_type):
    """What Kudu's writer can have chosen for a type; anything else is no file of it."""
    if column_type.is_binary:
        return ENCODING_PLAIN, ENCODING_DICT, ENCODING_PREFIX
    if column_type.name == "BOOL":
        return ENCODING_PLAIN, ENCODING_RLE
    if column_type.name in ("FLOAT", "DOUBLE", "DECIMAL128"):
        return ENCODING_PLAIN, ENCODING_BIT_SHUFFLE
    return ENCODING_PLAIN, ENCODING_BIT_SHUFFLE, ENCODING_RLE


cdef BlockPointer read_pointer(Field* field, bint* ok) noexcept nogil:
    """BlockPointerPB{1: offset, 2: size}."""
    cdef Cursor cursor = cursor_of(field.bytes.data, field.bytes.size)
    cdef Field inner
    cdef BlockPointer pointer
    cdef int seen = 0
    pointer.offset = 0
    pointer.size = 0
    while cursor_left(&cursor):
        if not read_field(&cursor, &inner):
            seen = 0
            break
        if inner.number == 1 and inner.wire == 0:
            pointer.offset = inner.value
            seen |= 1
        elif inner.number == 2 and inner.wire == 0 and inner.value <= <uint64_t> 0x7FFFFFFF:
            pointer.size = <uint32_t> inner.value
            seen |= 2
    ok[0] = seen == 3
    return pointer


cdef BlockPointer read_tree(Field* field, bint* ok) noexcept nogil:
    """BTreeInfoPB{1: root_block}."""
    cdef Cursor cursor = cursor_of(field.bytes.data, field.bytes.size)
    cdef Field inner
    cdef BlockPointer pointer
    pointer.offset = 0
    pointer.size = 0
    ok[0] = False
    while cursor_left(&cursor):
        if not read_field(&cursor, &inner):
            ok[0] = False
            return pointer
        if inner.number == 1 and inner.wire == 2:
            pointer = read_pointer(&inner, ok)
    return pointer


cdef extern from * nogil:
    """
    static __thread uint64_t thread_hit_bytes, thread_miss_bytes;
    static __thread int thread_spares_cache;
    static __thread uint64_t thread_allowance_bytes;
    """
    uint64_t thread_hit_bytes
    uint64_t thread_miss_bytes
    bint thread_spares_cache
    uint64_t thread_allowance_bytes     # 0: the thread may wait for the disk


def thread_reads():
    return thread_hit_bytes, thread_miss_bytes


def set_thread_caching(bint on):
    global thread_spares_cache
    thread_spares_cache = not on


def set_thread_allowance(uint64_t size_bytes):
    global thread_allowance_bytes
    thread_allowance_bytes = size_bytes


def thread_has_allowance():
    return thread_allowance_bytes != 0


cdef int _would_block() except -1 with gil:
    raise BlockingIOError()


cdef class MeteredBlockCache(BlockCache):
    """A server's cache. It also counts inserts, and the lookups of readers that cache what they miss."""
    cdef int64_t inserts, hits_caching, misses_caching

    cdef CachedBlock* find(self, uint64_t file_id, uint64_t offset) noexcept nogil:
        cdef CachedBlock* block = BlockCache.find(self, file_id, offset)
        if not thread_spares_cache:
            kudu_add(&self.misses_caching if block == NULL else &self.hits_caching, 1)
        return block

    cdef void put(self, CachedBlock* block) noexcept nogil:
        kudu_add(&self.inserts, 1)
        BlockCache.put(self, block)

    def stats(self):
        return {**BlockCache.stats(self), "inserts": kudu_load(&self.inserts),
                "hits_caching": kudu_load(&self.hits_caching), "misses_caching": kudu_load(&self.misses_caching)}


cdef void run_release(BlockRun* run) noexcept nogil:
    buffer_free(&run.stored)
    cached_block_release(run.held)
    run.held = NULL


cdef inline bint _run_holds(const BlockRun* run, CFileReader reader, BlockPointer pointer) noexcept nogil:
    return run.file_id == reader.file_id and pointer.offset >= run.offset \
        and pointer.offset - run.offset <= run.stored.size \
        and pointer.size <= run.stored.size - (pointer.offset - run.offset)


cdef void _read_run(BlockRun* run, CFileReader reader, uint64_t offset, uint64_t until) noexcept nogil:
    """After a failure the run is empty."""
    cdef size_t size = min(min(until, reader.length) - offset, <uint64_t> RUN_BYTES_MAX)
    run.stored.size, run.file_id, run.offset = 0, reader.file_id, offset
    run.reads += 1
    if buffer_reserve(&run.stored, size) == 0:
        run.stored.size = <size_t> max(0, pread_all(reader, run.stored.data, size, reader.base + <int64_t> offset))


cdef bint _take_from_run(const BlockRun* run, CFileReader reader, BlockPointer pointer, Slice* body) noexcept nogil:
    """Returns False if the run lacks the block or its checksum does not match."""
    global thread_miss_bytes
    cdef size_t overhead = CHECKSUM_BYTES if reader.checksums else 0
    cdef CachedBlock* block
    if not _run_holds(run, reader, pointer) or pointer.size < overhead:
        return False
    body.data, body.size = run.stored.data + (pointer.offset - run.offset), pointer.size - overhead
    if reader.checksums and crc32c_extend(0, body.data, body.size) != fixed32(body.data + body.size):
        return False
    thread_miss_bytes += pointer.size
    if reader.cache is not None and run.reads % CACHED_RUN_INTERVAL == 0:
        block = cached_block_new(reader.file_id, pointer.offset, body.size)
        if block != NULL:
            memcpy(block.data, body.data, body.size)
            reader.cache.put(block)
            cached_block_release(block)
    return True


cdef int _check_pointer(CFileReader reader, BlockPointer pointer) except -1 nogil:
    if pointer.offset > reader.length or pointer.size > reader.length - pointer.offset:
        return reader.fail(FAIL_FORMAT, pointer.offset, b"a block pointer points outside the column file")
    return 0


cdef int _spend_allowance(BlockPointer pointer) except -1 nogil:
    global thread_allowance_bytes
    if thread_allowance_bytes:
        if pointer.size >= thread_allowance_bytes:
            _would_block()
        thread_allowance_bytes -= pointer.size
    return 0


cdef CachedBlock* _read_block(CFileReader reader, BlockPointer pointer) except NULL nogil:
    """Read, verify and decompress a block that lies inside the file. It does not enter the cache."""
    global thread_miss_bytes
    cdef CachedBlock* block
    cdef CachedBlock* body
    cdef size_t overhead = CHECKSUM_BYTES if reader.checksums else 0
    cdef size_t prefix = 8 if reader.version == 1 else 4        # version 1 has the stored size before the expanded one
    cdef int64_t got
    cdef uint32_t expanded
    cdef size_t stored
    cdef bint is_raw
    if pointer.size < overhead:
        reader.fail(FAIL_FORMAT, pointer.offset, b"a block is shorter than its checksum")
        return NULL
    if pointer.size > _block_bytes_max:
        reader.fail(FAIL_LIMIT, pointer.offset, b"a block is above the size limit")
        return NULL
    block = cached_block_new(reader.file_id, pointer.offset, pointer.size)
    if block == NULL:
        reader.fail(FAIL_MEMORY, pointer.offset, b"not enough memory for a block")
        return NULL
    if thread_allowance_bytes:
        got = pread_resident(reader.fd, block.data, pointer.size, reader.base + <int64_t> pointer.offset)
        kudu_add(&_bytes_read, max(got, 0))
        got = decrypt(reader, block.data, got, reader.base + <int64_t> pointer.offset)
    else:
        got = pread_all(reader, block.data, pointer.size, reader.base + <int64_t> pointer.offset)
    if got != <int64_t> pointer.size:
        cached_block_release(block)
        if thread_allowance_bytes:      # a thread that may wait finds out whether it is an error
            _would_block()
        reader.fail(<int> got if got < 0 else FAIL_TRUNCATED, pointer.offset, b"a column file is truncated")
        return NULL
    block.size = pointer.size - overhead
    if reader.checksums and crc32c_extend(0, block.data, block.size) != fixed32(block.data + block.size):
        cached_block_release(block)
        reader.fail(FAIL_CHECKSUM, pointer.offset, b"a block's checksum does not match")
        return NULL
    if reader.codec != CODEC_NONE:
        if block.size < prefix or (reader.version == 1 and fixed32(block.data) != block.size - prefix):
            cached_block_release(block)
            reader.fail(FAIL_FORMAT, pointer.offset, b"a compressed block's header does not match its size")
            return NULL
        expanded = fixed32(block.data + prefix - 4)
        stored = block.size - prefix
        is_raw = expanded == stored and reader.version != 1
        if expanded > _block_bytes_max or (not is_raw and not codec_can_expand(reader.codec, stored, expanded)):
            cached_block_release(block)
            reader.fail(FAIL_LIMIT, pointer.offset, b"a compressed block's size is above its limit")
            return NULL
        body = cached_block_new(reader.file_id, pointer.offset, expanded)
        if body == NULL:
            cached_block_release(block)
            reader.fail(FAIL_MEMORY, pointer.offset, b"not enough memory for a block")
            return NULL
        if is_raw:
            memcpy(body.data, block.data + prefix, stored)
            got = 0
        else:
            got = codec_decompress(reader.codec, block.data + prefix, stored, body.data, expanded)
        cached_block_release(block)
        block = body
        if got:
            cached_block_release(block)
            reader.fail(FAIL_FORMAT, pointer.offset, b"a block does not decompress to its recorded size")
            return NULL
    thread_miss_bytes += pointer.size
    return block


cdef CachedBlock* _read_dictionary(CFileReader reader) except NULL nogil:
    """Return a block of a Dictionary and its offsets, which needs the block that has the values."""
    cdef BlockPointer pointer = reader.dictionary_pointer
    cdef CachedBlock* values = _read_block(reader, pointer)
    cdef CachedBlock* block
    cdef PlainBlock plain
    cdef size_t offsets_bytes
    memset(&plain, 0, sizeof(plain))
    try:
        if plain_open(&plain, values.data, values.size):
            reader.fail(FAIL_FORMAT, pointer.offset, plain.why)
        offsets_bytes = (<size_t> plain.count + 1) * sizeof(uint32_t)
        block = cached_block_new(reader.file_id, dictionary_offset(pointer.offset), sizeof(Dictionary) + offsets_bytes)
        if block == NULL:
            reader.fail(FAIL_MEMORY, pointer.offset, b"not enough memory for a dictionary")
        memcpy(block.data + sizeof(Dictionary), plain.offsets, offsets_bytes)
        (<Dictionary*> block.data)[0] = Dictionary(plain.data, <const uint32_t*> (block.data + sizeof(Dictionary)),
                                                   plain.count)
        block.needs, values = values, NULL
    finally:
        plain_free(&plain)
        cached_block_release(values)
    return block


cdef class CFileReader:
    def __init__(self, int fd, offset, length, *, name=None, owner=None, BlockCache cache=None, file_id=None,
                 FileCipher cipher=None):
        if offset < 0 or length < 0 or offset + length >= 1 << 62:
            raise InvalidArgument(f"invalid extent for a column file: offset {offset}, length {length}")
        if self.metadata is not None:
            raise InvalidArgument("the reader is already open")
        self.fd = fd
        if cipher is not None:
            self.key = cipher.key
        self.base = offset
        self.length = length
        self.name = name
        self.owner = owner
        self.cache = cache
        self.file_id = next_file_id() if file_id is None else file_id
        self.metadata = {}
        self._read_header()
        self._read_footer()

    def __dealloc__(self):
        flat_free(&self.positions)
        flat_free(&self.values)
        buffer_free(&self.first_rows)

    # -- errors --------------------------------------------------------------------------------------------------------
    cdef int fail(self, int kind, uint64_t offset, const char* why) except -1 with gil:
        if kind == FAIL_MEMORY:
            raise MemoryError(why.decode())
        if kind <= 0:
            error = DiskError(f"cannot read a column file: {os.strerror(-kind or EIO)}", path=self.name,
                              offset=self.base + offset)
            error.errno = -kind
            judge = getattr(self.owner, "failed", None)     # of a block: it may be its directory that failed
            if judge is None:
                raise error
            raise judge(error) from error
        raise _FAILURES[kind](why.decode(), path=self.name, offset=self.base + offset,
                              advice="another replica of this tablet")

    # -- header and footer ---------------------------------------------------------------------------------------------
    cdef bytes _raw(self, uint64_t offset, uint64_t size):
        cdef bytes data = PyBytes_FromStringAndSize(NULL, size)
        cdef char* target = PyBytes_AS_STRING(data)
        cdef int64_t got
        if offset > self.length or size > self.length - offset:
            self.fail(FAIL_TRUNCATED, offset, b"a column file is shorter than its header and footer")
        with nogil:
            got = pread_all(self, <uint8_t*> target, size, self.base + <int64_t> offset)
        if got < 0:
            self.fail(<int> got, offset, b"")
        if <uint64_t> got < size:
            self.fail(FAIL_TRUNCATED, offset + <uint64_t> got, b"a column file is truncated")
        return data

    cdef int _read_header(self) except -1:
        cdef bytes start = self._raw(0, MAGIC_BYTES + LENGTH_BYTES)
        cdef uint64_t size
        cdef bytes rest, whole
        self.version = 1 if start[:MAGIC_BYTES] == MAGIC_V1 else 2
        if self.version != 1 and start[:MAGIC_BYTES] != MAGIC:
            raise ForeignFile(f"not a column file: it starts with {start[:MAGIC_BYTES]!r}", path=self.name,
                              offset=self.base)
        size = int.from_bytes(start[MAGIC_BYTES:], "little")
        if size > CFILE_FOOTER_BYTES_MAX:
            self.fail(FAIL_LIMIT, MAGIC_BYTES, b"a column file's header is above its limit")
        rest = self._raw(len(start), size + CHECKSUM_BYTES)
        whole = start + rest[:size]
        # Files without checksums have a block here; _read_footer() says whether this is one.
        self.checksums = self.version != 1 and \
            crc32c_extend(0, whole, len(whole)) == int.from_bytes(rest[size:], "little")
        return 0

    cdef int _read_footer(self) except -1:
        cdef bytes tail = self._raw(max(self.length, 12) - 12, 12)
        cdef uint64_t size = int.from_bytes(tail[8:], "little"), at
        cdef bytes footer, checked
        cdef bint matches
        if tail[:MAGIC_BYTES] != (MAGIC_V1 if self.version == 1 else MAGIC):
            self.fail(FAIL_FORMAT, self.length - 12, b"a column file does not end with its magic")
        if size > CFILE_FOOTER_BYTES_MAX:
            self.fail(FAIL_LIMIT, self.length - 4, b"a column file's footer is above its limit")
        if size + 12 + CHECKSUM_BYTES > self.length:
            self.fail(FAIL_TRUNCATED, 0, b"a column file is shorter than its header and footer")
        at = self.length - 12 - size - CHECKSUM_BYTES
        checked = self._raw(at, size + 12 + CHECKSUM_BYTES)
        footer = checked[CHECKSUM_BYTES:CHECKSUM_BYTES + size]
        matches = self.version != 1 and \
            crc32c_extend(0, <const uint8_t*> PyBytes_AS_STRING(checked) + CHECKSUM_BYTES, size + 12) \
            == int.from_bytes(checked[:CHECKSUM_BYTES], "little")
        if self.checksums and not matches:
            self.fail(FAIL_CHECKSUM, at, b"a column file's footer checksum does not match")
        if matches and not self.checksums:
            self.fail(FAIL_CHECKSUM, 0, b"a column file's header checksum does not match")
        self._parse_footer(footer)
        if self.row_count > <uint64_t> CFILE_ROWS_MAX:
            self.fail(FAIL_LIMIT, at, b"a column file's row count is above its limit")
        if self.shape.nullable and self.has_values:
            self.fail(FAIL_FORMAT, at, b"a nullable column has a value index")
        return 0

    cdef int _parse_footer(self, bytes footer) except -1:
        cdef Cursor cursor = cursor_of(<const uint8_t*> PyBytes_AS_STRING(footer), PyBytes_GET_SIZE(footer))
        cdef Field field
        cdef int encoding = -1
        cdef int64_t number = -1
        cdef uint64_t features = 0, at = self.length - 12 - PyBytes_GET_SIZE(footer)
        cdef bint ok = True, counted = False
        self.codec = CODEC_NONE
        while cursor_left(&cursor):
            if not read_field(&cursor, &field):
                self.fail(FAIL_FORMAT, at, b"a column file's footer is malformed")
            if field.number == 1 and field.wire == 0:
                number = <int64_t> field.value
            elif field.number == 2 and field.wire == 0:
                encoding = <int> field.value
            elif field.number == 3 and field.wire == 0:
                self.row_count = field.value
                counted = True
            elif field.number == 4 and field.wire == 2:
                self.positions_root = read_tree(&field, &ok)
                self.has_positions = True
            elif field.number == 5 and field.wire == 2:
                self.values_root = read_tree(&field, &ok)
                self.has_values = True
            elif field.number == 6 and field.wire == 0:
                self.codec = <int> field.value
            elif field.number == 7 and field.wire == 2:
                ok = read_pair(&field, self.metadata)
            elif field.number == 8 and field.wire == 0:
                self.shape.nullable = field.value != 0
            elif field.number == 9 and field.wire == 2:
                self.dictionary_pointer = read_pointer(&field, &ok)
                self.has_dictionary = True
            elif field.number == 10 and field.wire == 0:
                features = field.value
            elif field.number == 12 and field.wire == 0 and field.value:
                features |= FEATURE_ARRAYS
            if not ok:
                self.fail(FAIL_FORMAT, at, b"a column file's footer is malformed")
        if number < 0 or not counted or encoding < 0:
            self.fail(FAIL_FORMAT, at, b"a column file's footer lacks its type, encoding or count")
        if features & FEATURE_ARRAYS:
            raise Unsupported("array columns are not supported", path=self.name, advice="a newer version of kudu-storage")
        self.type = _types.by_number(number)
        return self._check_footer(encoding, features, at)

    cdef int _check_footer(self, int encoding, uint64_t features, uint64_t at) except -1:
        if features & ~(<uint64_t> FEATURE_CHECKSUMS):
            raise NewerVersion(f"the column file uses unknown features: {features:#x}", path=self.name,
                               advice="a newer version of kudu-storage")
        if (features & FEATURE_CHECKSUMS != 0) != self.checksums:
            self.fail(FAIL_CHECKSUM, at, b"a column file's footer and its checksums contradict each other")
        if not self.checksums and self._blocks_end() != at:
            self.fail(FAIL_CHECKSUM, at, b"a column file has no checksums, and its blocks do not end at its footer")
        if encoding not in allowed_encodings(self.type):
            raise BadFormat(f"encoding {ENCODINGS.get(encoding, encoding)} is not valid for a {self.type.name} column",
                            path=self.name, offset=self.base + self.length)
        if self.codec not in COMPRESSIONS:
            raise BadFormat(f"compression codec {self.codec} is not known", path=self.name,
                            offset=self.base + self.length)
        if (encoding == ENCODING_DICT) != self.has_dictionary:
            raise BadFormat("a column file must have a dictionary if and only if it is dictionary-encoded", path=self.name,
                            offset=self.base + self.length)
        self.shape.encoding = encoding
        self.shape.width = self.type.width_bytes
        self.shape.is_bool = self.type.name == "BOOL"
        return 0

    cdef uint64_t _blocks_end(self) noexcept:
        """Behind what was written last: the dictionary, or the root of an index."""
        cdef BlockPointer last = self.positions_root
        if self.has_values:
            last = self.values_root
        if self.has_dictionary:
            last = self.dictionary_pointer
        return last.offset + last.size

    # -- blocks --------------------------------------------------------------------------------------------------------
    cdef CachedBlock* fetch(self, BlockPointer pointer) except NULL nogil:
        return self.fetch_with_source(pointer, NULL)

    cdef CachedBlock* fetch_with_source(self, BlockPointer pointer, bint* from_disk) except NULL nogil:
        global thread_hit_bytes
        cdef CachedBlock* block
        _check_pointer(self, pointer)
        _spend_allowance(pointer)
        block = NULL if self.cache is None else self.cache.find(self.file_id, pointer.offset)
        if block != NULL:
            thread_hit_bytes += pointer.size
            return block
        if from_disk != NULL:
            from_disk[0] = True
        block = _read_block(self, pointer)
        if self.cache is not None and not thread_spares_cache:
            self.cache.put(block)
        return block

    cdef CachedBlock* fetch_dictionary(self) except NULL nogil:
        global thread_hit_bytes
        cdef BlockPointer pointer = self.dictionary_pointer
        cdef CachedBlock* block
        _check_pointer(self, pointer)
        block = NULL if self.cache is None else self.cache.find(self.file_id, dictionary_offset(pointer.offset))
        if block != NULL:
            thread_hit_bytes += pointer.size
            return block
        _spend_allowance(pointer)
        block = _read_dictionary(self)
        if self.cache is not None and not thread_spares_cache:
            self.cache.put(block)
        return block

    cdef void prefetch(self, uint64_t offset, uint64_t size) noexcept nogil:
        if size and offset < self.length:       # To the kernel, a size of 0 means the rest of the container.
            posix_fadvise(self.fd, self.base + <int64_t> offset, <int64_t> min(size, self.length - offset),
                          POSIX_FADV_WILLNEED)

    cdef int fetch_in_run(self, BlockPointer pointer, uint64_t until, BlockRun* run, Slice* body) except -1 nogil:
        global thread_hit_bytes
        cached_block_release(run.held)
        run.held = NULL
        if self.codec == CODEC_NONE and pointer.offset < min(until, self.length):
            if not _run_holds(run, self, pointer):
                run.held = NULL if self.cache is None else self.cache.find(self.file_id, pointer.offset)
                if run.held == NULL:
                    _read_run(run, self, pointer.offset, until)
                else:
                    thread_hit_bytes += pointer.size
            if run.held == NULL and _take_from_run(run, self, pointer, body):
                return 0
        if run.held == NULL:
            run.held = self.fetch(pointer)      # It also words whatever went wrong above.
        body.data, body.size = run.held.data, run.held.size
        return 0

    # -- indexes -------------------------------------------------------------------------------------------------------
    cdef int _walk(self, BlockPointer pointer, FlatIndex* flat, int depth, uint64_t* budget) except -1 nogil:
        """Appends the leaf entries below a node."""
        cdef CachedBlock* block
        cdef IndexNode node
        cdef BlockPointer child
        cdef const uint8_t* key
        cdef size_t key_size
        cdef uint32_t i
        if pointer.size > budget[0] or depth > _depth_max:
            return self.fail(FAIL_FORMAT, pointer.offset,
                             b"an index tree is larger than its file, or has a cycle")
        budget[0] -= pointer.size
        block = self.fetch(pointer)
        try:
            if node_open(&node, block.data, block.size):
                return self.fail(FAIL_FORMAT, pointer.offset, node.why)
            for i in range(node.count):
                if node_entry(&node, i, &key, &key_size, &child):
                    return self.fail(FAIL_FORMAT, pointer.offset, node.why)
                if child.offset > self.length or child.size > self.length - child.offset or child.size == 0:
                    return self.fail(FAIL_FORMAT, pointer.offset, b"an index entry points outside the column file")
                if not node.leaf:
                    self._walk(child, flat, depth + 1, budget)
                elif flat_append(flat, key, key_size, &child):
                    return self.fail(FAIL_MEMORY, pointer.offset, b"not enough memory for an index")
        finally:
            cached_block_release(block)
        return 0

    cdef int _rows_from_index(self, FlatIndex* flat, ByteBuffer* rows) except -1:
        cdef uint32_t i, row, previous = 0
        cdef size_t size
        cdef const uint8_t* key
        for i in range(flat.count):
            key = flat_key(flat, i, &size)
            if size != 4:
                self.fail(FAIL_FORMAT, self.positions_root.offset, b"a positional index key is not 4 bytes long")
            row = (<uint32_t> key[0] << 24) | (<uint32_t> key[1] << 16) | (<uint32_t> key[2] << 8) | key[3]
            if (row <= previous if i else row != 0) or row >= self.row_count:
                self.fail(FAIL_FORMAT, self.positions_root.offset, b"a positional index is not in order")
            previous = row
            if buffer_append_fixed32(rows, row):
                raise MemoryError
        if (flat.count == 0) != (self.row_count == 0):
            self.fail(FAIL_FORMAT, self.positions_root.offset, b"a positional index does not match the row count")
        return 0

    cdef int _rows_from_blocks(self, FlatIndex* flat, ByteBuffer* rows) except -1:
        """For files without a positional index: the ordinals are in the blocks themselves."""
        cdef BlockDecoder decoder
        cdef CachedBlock* block
        cdef uint64_t expected = 0
        cdef uint32_t i
        decoder_init(&decoder, &self.shape)
        try:
            for i in range(flat.count):
                block = self.fetch(flat_pointer(flat, i))
                try:
                    if decoder_open(&decoder, block.data, block.size):
                        self.fail(FAIL_FORMAT, flat_pointer(flat, i).offset, decoder.why)
                    if decoder.first_row != expected or decoder.row_count == 0:
                        self.fail(FAIL_FORMAT, flat_pointer(flat, i).offset,
                                  b"a block's first row does not follow the previous block's last row")
                    expected += decoder.row_count
                finally:
                    cached_block_release(block)
                if expected > self.row_count or buffer_append_fixed32(rows, <uint32_t> decoder.first_row):
                    self.fail(FAIL_FORMAT, flat_pointer(flat, i).offset, b"the blocks hold more rows than the footer's row count")
            if expected != self.row_count:
                self.fail(FAIL_FORMAT, self.values_root.offset, b"the blocks hold fewer rows than the footer's row count")
        finally:
            decoder_free(&decoder)
        return 0

    cpdef int prepare_rows(self) except -1:
        cdef FlatIndex flat
        cdef ByteBuffer rows
        cdef uint64_t budget = self.length
        if self.positions_ready:
            return 0
        memset(&flat, 0, sizeof(flat))
        memset(&rows, 0, sizeof(rows))
        try:
            if self.has_positions:
                with nogil:
                    self._walk(self.positions_root, &flat, 0, &budget)
                self._rows_from_index(&flat, &rows)
            elif self.has_values:
                with nogil:
                    self._walk(self.values_root, &flat, 0, &budget)
                self._rows_from_blocks(&flat, &rows)
            elif self.row_count:
                self.fail(FAIL_FORMAT, self.length, b"a column file has rows but no index")
            if not self.positions_ready:        # another thread may have come first while a read let go of the GIL
                self.positions, flat = flat, self.positions
                self.first_rows, rows = rows, self.first_rows
                self.positions_ready = True
        finally:
            flat_free(&flat)
            buffer_free(&rows)
        return 0

    cpdef int prepare_keys(self) except -1:
        cdef FlatIndex flat
        cdef uint64_t budget = self.length
        if self.values_ready:
            return 0
        if not self.has_values:
            raise InvalidArgument("this column file has no value index", path=self.name)
        memset(&flat, 0, sizeof(flat))
        try:
            with nogil:
                self._walk(self.values_root, &flat, 0, &budget)
            if not self.values_ready:
                self.values, flat = flat, self.values
                self.values_ready = True
        finally:
            flat_free(&flat)
        return 0

    # -- for Python ----------------------------------------------------------------------------------------------------
    @property
    def num_values(self):
        return self.row_count

    @property
    def is_nullable(self):
        return bool(self.shape.nullable)

    @property
    def encoding(self):
        return ENCODINGS[self.shape.encoding]

    @property
    def compression(self):
        return COMPRESSIONS[self.codec]

    @property
    def has_value_index(self):
        return bool(self.has_values)

    @property
    def has_positional_index(self):
        return bool(self.has_positions)

    @property
    def block_cache_id(self):
        return self.file_id

    @property
    def block_count(self):
        self.prepare_rows()
        return self.positions.count

    def block_rows(self):
        """The first row of each data block."""
        self.prepare_rows()
        return [(<const uint32_t*> self.first_rows.data)[i] for i in range(self.positions.count)]

    def verify(self):
        """Read the indexes, the data blocks and the dictionary, which checks their checksums. Use no cache."""
        cdef FlatIndex* blocks = &self.positions if self.has_positions else &self.values
        cdef uint32_t i
        if self.has_values:
            self.prepare_keys()
        if self.has_positions:
            self.prepare_rows()
        with nogil:
            for i in range(blocks.count):
                cached_block_release(self.fetch(flat_pointer(blocks, i)))
            if self.has_dictionary:
                cached_block_release(self.fetch_dictionary())

    def block_pointers(self):
        """(offset, size) of each data block in row order."""
        self.prepare_rows()
        return [(flat_pointer(&self.positions, i).offset, flat_pointer(&self.positions, i).size)
                for i in range(self.positions.count)]

    def index_keys(self):
        """The keys of the value index's leaves."""
        cdef size_t size
        cdef const uint8_t* key
        cdef list keys = []
        self.prepare_keys()
        for i in range(self.values.count):
            key = flat_key(&self.values, i, &size)
            keys.append(PyBytes_FromStringAndSize(<const char*> key, size))
        return keys

    def dictionary_values(self):
        """The dictionary's byte strings by codeword."""
        cdef CachedBlock* block
        cdef const Dictionary* words
        if not self.has_dictionary:
            raise InvalidArgument("this column file has no dictionary", path=self.name)
        with nogil:
            block = self.fetch_dictionary()
        words = dictionary_of(block)
        try:
            return [words.data[words.offsets[i]:words.offsets[i + 1]] for i in range(words.count)]
        finally:
            cached_block_release(block)


cdef bint read_pair(Field* field, dict metadata) except -1:
    """FileMetadataPairPB{1: key, 2: value}."""
    cdef Cursor cursor = cursor_of(field.bytes.data, field.bytes.size)
    cdef Field inner
    key = value = None
    while cursor_left(&cursor):
        if not read_field(&cursor, &inner):
            return False
        if inner.wire == 2 and inner.number == 1:
            key = PyBytes_FromStringAndSize(<const char*> inner.bytes.data, inner.bytes.size)
        elif inner.wire == 2 and inner.number == 2:
            value = PyBytes_FromStringAndSize(<const char*> inner.bytes.data, inner.bytes.size)
    if key is None or value is None:
        return False
    metadata[key.decode("utf-8", "surrogateescape")] = value
    return True
