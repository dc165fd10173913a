"""Verified, decompressed blocks of column files, shared by all readers of a process. See block_cache.pyx."""

# A block in memory. Immutable once published; freed with its last reference, on any thread, without the GIL.
cdef struct CachedBlock:
    int64_t references          # changed atomically; the cache's own is one of them
    uint64_t file_id
    uint64_t offset
    size_t size                 # of the body; BLOCK_PADDING_BYTES zeros follow
    uint8_t* data
    CachedBlock* needs          # a reference to the block that `data` points into, or NULL
    # The cache's, under its mutex:
    CachedBlock* chain          # next in the hash bucket
    CachedBlock* newer          # neighbours in its queue
    CachedBlock* older
    bint is_protected
    uint32_t[2] dependent_counts    # of the blocks that need this one: of all in the cache, and of the protected ones

cdef CachedBlock* cached_block_new(uint64_t file_id, uint64_t offset, size_t size) noexcept nogil   # NULL: memory
cdef void cached_block_retain(CachedBlock* block) noexcept nogil
cdef void cached_block_release(CachedBlock* block) noexcept nogil       # NULL is allowed

cdef struct BlockQueue:
    CachedBlock* newest
    CachedBlock* oldest
    size_t bytes

cdef class BlockCache:
    cdef pthread_mutex_t mutex
    cdef CachedBlock** buckets
    cdef size_t bucket_mask
    cdef size_t count
    cdef size_t capacity_bytes
    cdef BlockQueue probation
    cdef BlockQueue protected
    cdef size_t needed_bytes
    cdef size_t protected_needed_bytes
    cdef int64_t hits
    cdef int64_t misses
    cdef int64_t evicted
    # A reference for the caller, or NULL.
    cdef CachedBlock* find(self, uint64_t file_id, uint64_t offset) noexcept nogil
    # Whether it has the block. This does not count as a use.
    cdef bint holds(self, uint64_t file_id, uint64_t offset) noexcept nogil
    # Takes a reference of its own; a block that is there already or too large is not kept. Never fails.
    cdef void put(self, CachedBlock* block) noexcept nogil
    cdef void drop_file(self, uint64_t file_id) noexcept nogil
    cdef CachedBlock** _slot(self, uint64_t file_id, uint64_t offset) noexcept nogil
    cdef void _promote(self, CachedBlock* block) noexcept nogil
    cdef void _unlink(self, CachedBlock* block) noexcept nogil
    cdef CachedBlock* _take(self, bint everything, uint64_t file_id) noexcept nogil
    cdef void _release(self, CachedBlock* leaving) noexcept nogil

cdef uint64_t next_file_id() noexcept nogil
