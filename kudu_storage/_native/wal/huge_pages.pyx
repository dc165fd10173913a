"""Fresh memory for large batches, from transparent huge pages. Does no I/O and needs no GIL.

Blocks are cut one after another from a region, so that one page fault serves 2 MiB of them. Nothing is reused here.

- A block consists of whole small pages, and is unmapped by itself. So no block keeps its neighbours resident, and the kernel
  cannot join what is left of them into a huge page again.
- Beyond the blocks, only the rest of the huge page in which the last one ends is resident.
- The blocks take at most MAPPED_BYTES_MAX. Each may become a mapping of its own, and a process may have only 65,530.
- Blocks are given only while they are asked for fast. The fault of a huge page can take milliseconds, if the kernel has to
  compact memory or a virtual machine's host has to provide it. A log that grows slowly would gain nothing for that delay.
- The mutex is taken after any other. A fork's child begins a new region.
"""

cdef enum:
    HUGE_PAGE_BYTES = 2 << 20
    REGION_BYTES = 16 << 20
    MAPPED_BYTES_MAX = 256 << 20

cdef extern from * nogil:
    """
    #include <sys/mman.h>
    #include <unistd.h>
    #define KUDU_MADV_COLD 20       /* of Linux 5.4 */
    """
    enum: KUDU_MADV_COLD
    int getpagesize()

cdef struct Region:
    pthread_mutex_t mutex
    uint8_t* rest                   # where the next block begins
    size_t rest_bytes
    size_t asked_bytes              # since `asked_since_us`; at most a huge page
    int64_t asked_since_us
    int64_t fast_until_us

cdef Region REGION
cdef int64_t _fast_us = 10000       # It is fast to ask for a huge page's worth within this time. Under the mutex.
cdef int64_t _mapped_bytes = 0      # of all blocks; kudu_add, kudu_load


cdef void _forget_region() noexcept nogil:
    memset(&REGION, 0, sizeof(Region))
    pthread_mutex_init(&REGION.mutex, NULL)


_forget_region()
pthread_atfork(NULL, NULL, _forget_region)


cdef void* huge_take(size_t size) noexcept nogil:
    """Return a block, or NULL if the caller has to use malloc()."""
    cdef uint8_t* block = NULL
    if size > HUGE_PAGE_BYTES or size % <size_t> getpagesize():
        return NULL
    pthread_mutex_lock(&REGION.mutex)
    if _note_asked(size) and kudu_load(&_mapped_bytes) + <int64_t> size <= MAPPED_BYTES_MAX \
            and (size <= REGION.rest_bytes or _begin_region()):
        block = REGION.rest
        REGION.rest += size
        REGION.rest_bytes -= size
        kudu_add(&_mapped_bytes, <int64_t> size)
    pthread_mutex_unlock(&REGION.mutex)
    return block


cdef void huge_free(void* block, size_t size) noexcept nogil:
    kudu_add(&_mapped_bytes, -<int64_t> size)
    _unmap_pages(block, size)


cdef void huge_trim() noexcept nogil:
    """Give up what is resident beyond the blocks."""
    pthread_mutex_lock(&REGION.mutex)
    _end_region()
    pthread_mutex_unlock(&REGION.mutex)


cdef bint _note_asked(size_t size) noexcept nogil:
    """Return whether blocks are asked for fast. Call with the mutex held."""
    cdef int64_t now_us = monotonic_us()
    if REGION.asked_bytes == 0:
        REGION.asked_since_us = now_us
    REGION.asked_bytes += size
    if REGION.asked_bytes > HUGE_PAGE_BYTES:
        if now_us - REGION.asked_since_us < _fast_us:
            REGION.fast_until_us = now_us + _fast_us
        REGION.asked_bytes = 0
    return now_us < REGION.fast_until_us


cdef bint _begin_region() noexcept nogil:
    """Return False if there is no memory. Call with the mutex held."""
    cdef uint8_t* area = <uint8_t*> mmap(NULL, REGION_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
    if <void*> area == MAP_FAILED:
        return False
    _end_region()
    # Linux 6.7 and later align the area. On older ones, its two ends get small pages.
    madvise(area, REGION_BYTES, MADV_HUGEPAGE)
    REGION.rest, REGION.rest_bytes = area, REGION_BYTES
    return True


cdef void _end_region() noexcept nogil:
    if REGION.rest_bytes:
        _unmap_pages(REGION.rest, REGION.rest_bytes)
    REGION.rest_bytes = 0


cdef void _unmap_pages(void* pages, size_t size) noexcept nogil:
    # This advice splits a huge page. The kernel would otherwise free a part of one only when it runs short of memory.
    madvise(pages, size, KUDU_MADV_COLD)
    if munmap(pages, size) != 0:        # The process has too many mappings for another hole.
        madvise(pages, size, MADV_DONTNEED)


def set_fast_time(double seconds):
    """For tests: within what time a huge page's worth of blocks has to be asked for."""
    global _fast_us
    pthread_mutex_lock(&REGION.mutex)
    _fast_us = <int64_t> (seconds * 1e6)
    pthread_mutex_unlock(&REGION.mutex)


def mapped_bytes():
    """Bytes of batches, kept ones included, that malloc does not know of."""
    return kudu_load(&_mapped_bytes)
