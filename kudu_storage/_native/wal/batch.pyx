"""Allocates and recycles the memory of log entry batches. Declared in batch.pxd. Does no I/O and needs no GIL.

- What is kept is at most KEPT_BYTES_MAX, over all logs of the process; `kept_bytes` is its sum.
- A block is kept in the class of its size; it is given to batches that need no more than that, and little less.
- The mutex is taken after any other and held for some instructions only. A fork's child starts with nothing kept.
- Large blocks come from huge pages (huge_pages.pyx) only beyond the most that blocks have ever had from malloc, since its
  heaps may still hold that much.
Builds with AddressSanitizer take each batch from malloc and keep nothing, so that its end and its end of life are watched.
"""

cdef enum:
    KEPT_BYTES_MAX = 8 << 20
    SMALL_BYTES = 1024          # up to it malloc keeps blocks by itself, without a lock
    LARGE_BYTES = 32 << 10      # From here on, the classes are multiples of 4 KiB.
    SMALL_BITS = 10
    STEPS_BITS = 3              # classes in a doubling: at most an eighth is wasted
    CLASSES = 13 << 3           # up to KEPT_BYTES_MAX

cdef struct Kept:
    pthread_mutex_t mutex
    Batch* first[CLASSES]
    size_t kept_bytes

cdef Kept KEPT
memset(&KEPT, 0, sizeof(Kept))
pthread_mutex_init(&KEPT.mutex, NULL)
# Of the blocks from malloc, in use or kept. Both are changed atomically; a race may lose a little of the peak.
cdef int64_t _malloc_bytes = 0
cdef int64_t _malloc_peak_bytes = 0

cdef extern from * nogil:
    """
    #ifndef __has_feature
    #define __has_feature(name) 0
    #endif
    #if defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
    #define KUDU_WATCHES_BATCHES 1
    #else
    #define KUDU_WATCHES_BATCHES 0
    #endif
    #define kudu_top_bit(value) (63 - __builtin_clzll(value))
    #include <sys/mman.h>
    #include <unistd.h>
    /* A hint: one call maps the pages, instead of a page fault for each. 23 is MADV_POPULATE_WRITE, of Linux 5.14. */
    static void kudu_prefault_range(void* memory, size_t size) {
        size_t before = (size_t) memory & ((size_t) getpagesize() - 1);
        (void) madvise((char*) memory - before, before + size, 23);
    }
    """
    const bint KUDU_WATCHES_BATCHES
    void kudu_prefault_range(void* memory, size_t size)
    int kudu_top_bit(uint64_t value)


cdef void _after_fork() noexcept nogil:
    """Another thread of the parent may have been at work: its lists belong to no thread here, and the mutex may be held."""
    memset(&KEPT, 0, sizeof(Kept))
    pthread_mutex_init(&KEPT.mutex, NULL)


pthread_atfork(NULL, NULL, _after_fork)


cdef inline int _class_of(size_t* size) noexcept nogil:
    """Rounds `size`, which is above SMALL_BYTES, up to its class; at or above CLASSES: too large to keep."""
    cdef int top = kudu_top_bit(size[0] - 1)
    cdef size_t step = (<size_t> 1) << (top - STEPS_BITS)
    size[0] = (size[0] + step - 1) & ~(step - 1)
    top = kudu_top_bit(size[0])
    return <int> (((top - SMALL_BITS) << STEPS_BITS) + ((size[0] >> (top - STEPS_BITS)) & ((1 << STEPS_BITS) - 1)))


cdef Batch* batch_new(size_t body_bytes) noexcept nogil:
    return batch_allocate(body_bytes, body_bytes)


cdef inline Batch* batch_allocate(size_t body_bytes, size_t filled_bytes) noexcept nogil:
    """Like batch_new(), for a caller that writes only `filled_bytes` at once."""
    cdef size_t needed = sizeof(Batch) + ENTRY_HEADER_BYTES + body_bytes + BATCH_SLACK_BYTES, size = needed
    cdef Batch* batch = NULL
    cdef int kind
    if size > SMALL_BYTES:
        kind = _class_of(&size)
        if kind < CLASSES:
            pthread_mutex_lock(&KEPT.mutex)
            batch = KEPT.first[kind]
            if batch != NULL:
                KEPT.first[kind] = batch.next
                KEPT.kept_bytes -= size
            pthread_mutex_unlock(&KEPT.mutex)
    if batch == NULL:
        batch = _new_block(size, needed, filled_bytes)
        if batch == NULL:
            return NULL
    batch.references = 1
    batch.next = NULL
    batch.serial = 0
    batch.body_bytes = body_bytes
    batch.memory_bytes = size
    batch.bytes = <uint8_t*> batch + sizeof(Batch)
    batch.stored = NULL
    batch.stored_bytes = 0
    batch.ids = NULL
    return batch


cdef inline Batch* _new_block(size_t size, size_t needed, size_t filled_bytes) noexcept nogil:
    """`size` is the class of `needed`. A block that is filled bit by bit gets small pages, and each only when it needs it."""
    cdef bint is_filled = filled_bytes >= LARGE_BYTES
    cdef Batch* batch = NULL
    cdef int64_t malloc_bytes, peak_bytes = kudu_load(&_malloc_peak_bytes)
    if is_filled and kudu_load(&_malloc_bytes) + <int64_t> size > peak_bytes and not KUDU_WATCHES_BATCHES:
        batch = <Batch*> huge_take(size)
    cdef bint is_mapped = batch != NULL
    if not is_mapped:
        batch = <Batch*> malloc(needed if KUDU_WATCHES_BATCHES else size)
        if batch == NULL:
            return NULL
        malloc_bytes = kudu_add(&_malloc_bytes, <int64_t> size)
        if malloc_bytes > peak_bytes:
            kudu_store(&_malloc_peak_bytes, malloc_bytes)
    if is_filled:
        kudu_prefault_range(batch, sizeof(Batch) + filled_bytes)
    batch.is_mapped = is_mapped
    return batch


cdef inline void _free_block(Batch* batch) noexcept nogil:
    if batch.is_mapped:
        huge_free(batch, batch.memory_bytes)
    else:
        kudu_add(&_malloc_bytes, -<int64_t> batch.memory_bytes)
        free(batch)


cdef void batch_drop(Batch* batch) noexcept nogil:
    cdef size_t size = batch.memory_bytes
    cdef Batch* excess = NULL
    cdef int kind = CLASSES if size <= SMALL_BYTES or KUDU_WATCHES_BATCHES else _class_of(&size)
    batch_strip(batch)
    if kind >= CLASSES:
        _free_block(batch)
        return
    pthread_mutex_lock(&KEPT.mutex)
    if KEPT.kept_bytes + size > KEPT_BYTES_MAX:
        excess = _take_all()        # of sizes that may not be wanted any more
    batch.next = KEPT.first[kind]
    KEPT.first[kind] = batch
    KEPT.kept_bytes += size
    pthread_mutex_unlock(&KEPT.mutex)
    _free_all(excess)


cdef void _free_all(Batch* first) noexcept nogil:
    cdef Batch* next
    while first != NULL:
        next = first.next
        _free_block(first)
        first = next


cdef Batch* _take_all() noexcept nogil:
    """All that is kept, as one list. Call with the mutex held."""
    cdef Batch* all = NULL
    cdef Batch* batch
    cdef int kind
    for kind in range(CLASSES):
        while KEPT.first[kind] != NULL:
            batch = KEPT.first[kind]
            KEPT.first[kind] = batch.next
            batch.next = all
            all = batch
    KEPT.kept_bytes = 0
    return all


def kept_batch_bytes():
    """Bytes kept for batches to come, of all logs together."""
    pthread_mutex_lock(&KEPT.mutex)
    try:
        return KEPT.kept_bytes
    finally:
        pthread_mutex_unlock(&KEPT.mutex)


def drop_kept_batches():
    """Free all that is kept."""
    pthread_mutex_lock(&KEPT.mutex)
    cdef Batch* kept = _take_all()
    pthread_mutex_unlock(&KEPT.mutex)
    _free_all(kept)
    huge_trim()
