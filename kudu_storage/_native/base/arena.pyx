"""The arena allocator of a MemRowSet. Declared in arena.pxd.

Chunks are mapped from the kernel, not taken from malloc, whose heaps they would fragment. So a first chunk is resident
only as far as it is used, and a freed arena leaves the process, except for the chunks that are kept as spares.
"""

cdef extern from * nogil:
    """
    #include <sys/mman.h>
    #ifdef MADV_POPULATE_WRITE
    /* A hint: one call maps all pages of a chunk instead of 512 page faults. */
    #define kudu_populate(memory, size) ((void) madvise((memory), (size), MADV_POPULATE_WRITE))
    #else
    #define kudu_populate(memory, size) ((void) 0)
    #endif
    #define kudu_advise_huge(memory, size, huge) \\
        ((void) madvise((memory), (size), (huge) ? MADV_HUGEPAGE : MADV_NOHUGEPAGE))
    """
    void kudu_populate(void* memory, size_t size)
    void kudu_advise_huge(void* memory, size_t size, bint huge)

cdef enum:
    CHUNKS_AHEAD = 3
    SPARES_MAX = 128

# Chunks whose pages are mapped already, or NULL. Any thread takes or puts one, by an exchange.
cdef void* _spares[SPARES_MAX]
# All three are changed atomically.
cdef int64_t _recycled_count = 0        # freed chunks go to the first so many of _spares
cdef int64_t _spare_count = 0
cdef int64_t _grown_bytes = 0


cdef uint8_t* _map(size_t size) noexcept nogil:
    """NULL: out of memory."""
    cdef void* memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
    return NULL if memory == MAP_FAILED else <uint8_t*> memory


cdef uint8_t* _map_first(size_t size) noexcept nogil:
    """Map the first chunk of an arena, of which a small store touches few pages."""
    cdef uint8_t* memory = _map(size)
    if memory != NULL:
        kudu_advise_huge(memory, size, False)
    return memory


cdef uint8_t* _map_resident(size_t size) noexcept nogil:
    """Map chunks with all their pages, at a multiple of their size, as huge pages need."""
    cdef uint8_t* area = _map(size + ARENA_CHUNK_BYTES)
    if area == NULL:
        return NULL
    # The highest start that fits joins the mapping before this one, and a process may have only so many.
    cdef size_t after = <uintptr_t> area % ARENA_CHUNK_BYTES
    cdef uint8_t* memory = area + ARENA_CHUNK_BYTES - after
    munmap(area, ARENA_CHUNK_BYTES - after)
    if after:
        munmap(memory + size, after)
    # Where memory is fragmented, the kernel compacts it for a huge page. That pays only for a chunk that is reused.
    if kudu_load(&_recycled_count):
        kudu_advise_huge(memory, size, True)
    kudu_populate(memory, size)
    return memory


cdef void* _take_spare() noexcept nogil:
    cdef void* memory
    cdef int i
    for i in range(SPARES_MAX):
        if load_pointer(&_spares[i]) != NULL:
            memory = kudu_exchange(&_spares[i], NULL)
            if memory != NULL:
                kudu_add(&_spare_count, -1)
                return memory
    return NULL


cdef void _give_spare(void* memory, int64_t place_count) noexcept nogil:
    """Put a chunk into one of the first places of _spares, or else unmap it."""
    cdef int64_t i
    kudu_add(&_spare_count, 1)
    for i in range(place_count):
        if load_pointer(&_spares[i]) == NULL:
            memory = kudu_exchange(&_spares[i], memory)
            if memory == NULL:
                return
    kudu_add(&_spare_count, -1)
    munmap(memory, ARENA_CHUNK_BYTES)


def make_spare_chunks():
    cdef void* memory
    with nogil:
        for _ in range(CHUNKS_AHEAD - kudu_load(&_spare_count)):
            memory = _map_resident(ARENA_CHUNK_BYTES)
            if memory != NULL:
                _give_spare(memory, CHUNKS_AHEAD)


def drop_spare_chunks(size_bytes=None):
    cdef int64_t count = SPARES_MAX if size_bytes is None else min(-(-size_bytes >> ARENA_CHUNK_SHIFT), SPARES_MAX)
    cdef void* memory
    with nogil:
        for _ in range(count):
            memory = _take_spare()
            if memory == NULL:
                break
            munmap(memory, ARENA_CHUNK_BYTES)


def recycle_chunks(size_bytes_max):
    cdef int64_t count = max(0, min(size_bytes_max >> ARENA_CHUNK_SHIFT, SPARES_MAX))
    kudu_add(&_recycled_count, count - kudu_load(&_recycled_count))


def spare_chunk_bytes():
    return kudu_load(&_spare_count) << ARENA_CHUNK_SHIFT


def arena_growth_bytes():
    return kudu_load(&_grown_bytes)


cdef void* _take_chunks(size_t pieces, bint is_first) noexcept nogil:
    """NULL: out of memory."""
    if is_first:
        return _map_first(pieces << ARENA_CHUNK_SHIFT)
    cdef void* memory = _take_spare() if pieces == 1 else NULL
    return memory if memory != NULL else _map_resident(pieces << ARENA_CHUNK_SHIFT)


cdef inline int64_t _grown(const Arena* arena) noexcept nogil:
    return <int64_t> arena.bytes_reserved if arena.chunk_count > 1 else 0


cdef int arena_init(Arena* arena) noexcept nogil:
    memset(arena, 0, sizeof(Arena))
    arena_grow(arena, 8)        # its reference is 0, which stays "none"
    return 0 if arena.chunk_count else -1


cdef void arena_free(Arena* arena) noexcept nogil:
    cdef uint32_t i
    kudu_add(&_grown_bytes, -_grown(arena))
    for i in range(arena.chunk_count):
        _give_spare(arena.chunks[i], kudu_load(&_recycled_count) if i else 0)
    for i in range(arena.outgrown_count):
        free(arena.outgrown[i])
    free(arena.chunks)
    memset(arena, 0, sizeof(Arena))


cdef bint _reserve_entries(Arena* arena, uint32_t more) noexcept nogil:
    cdef uint32_t capacity = arena.chunk_capacity
    cdef uint8_t** chunks
    if arena.chunk_count + more > ARENA_CHUNKS_MAX:
        return False
    if arena.chunk_count + more <= capacity:
        return True
    while capacity < arena.chunk_count + more:
        capacity = capacity * 2 if capacity else 64
    chunks = <uint8_t**> malloc(capacity * sizeof(uint8_t*))
    if chunks == NULL:
        return False
    if arena.chunk_count:
        memcpy(chunks, arena.chunks, arena.chunk_count * sizeof(uint8_t*))
    if arena.chunks != NULL:
        arena.outgrown[arena.outgrown_count] = arena.chunks
        arena.outgrown_count += 1
    store_pointer(<void**> &arena.chunks, chunks)
    arena.chunk_capacity = capacity
    return True


cdef uint32_t arena_grow(Arena* arena, size_t size) noexcept nogil:
    """Start a new chunk, or several in one piece for a large object, and allocate from it. `size` is a multiple of 8."""
    cdef size_t pieces = (size + ARENA_CHUNK_BYTES - 1) >> ARENA_CHUNK_SHIFT
    cdef uint32_t first = arena.chunk_count
    cdef void* memory = NULL
    cdef size_t i
    cdef int64_t grown_before = _grown(arena)
    if pieces > ARENA_CHUNKS_MAX or not _reserve_entries(arena, <uint32_t> pieces):
        return 0
    memory = _take_chunks(pieces, first == 0)
    if memory == NULL:
        return 0
    for i in range(pieces):
        arena.chunks[first + i] = <uint8_t*> memory + (i << ARENA_CHUNK_SHIFT)
    arena.chunk_count = first + <uint32_t> pieces
    # The last piece goes on as the current chunk. In the very first one, unit 0 stays unused: reference 0 means none.
    arena.used = size - ((pieces - 1) << ARENA_CHUNK_SHIFT)
    arena.bytes_reserved += pieces << ARENA_CHUNK_SHIFT
    arena.bytes_used += size
    kudu_add(&_grown_bytes, _grown(arena) - grown_before)
    return first << ARENA_UNITS_SHIFT
