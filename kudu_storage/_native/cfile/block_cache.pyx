"""The block cache: bounded in bytes, scan-resistant, entries counted by reference. Opens nothing.

Two queues, each from newest to oldest (a segmented LRU):
    put -> probation --hit--> protected --(above 4/5 of capacity)--> oldest back to probation
           probation's oldest leave the cache
A scan that reads each block once fills probation only and cannot push out what is read again and again. A reader keeps
its own reference while it decodes a block, so that one visit is one lookup.
- probation.bytes + protected.bytes + needed_bytes <= capacity_bytes. Evicted blocks in use count as their users'.
- protected.bytes + protected_needed_bytes <= capacity_bytes * 4 / 5.
- Each block is in one queue and one hash bucket, or in neither.
- needed_bytes counts each block once that cached blocks need: they keep it in memory even if it was evicted.
  protected_needed_bytes does the same for the protected blocks.
The mutex is held for pointer moves only: no I/O, no GIL, no freeing of large memory under it.
"""

cdef int64_t _last_file_id = 0

cdef enum:
    PADDING = 16                # block.pxd: BLOCK_PADDING_BYTES
    ALL = 0                     # indexes of CachedBlock.dependent_counts
    PROTECTED = 1
    BUCKETS_MIN = 1024
    BYTES_PER_BUCKET = 4096     # the size of Kudu's bloom filters, which can be most of the blocks


cdef uint64_t next_file_id() noexcept nogil:
    return kudu_add(&_last_file_id, 1)


cdef CachedBlock* cached_block_new(uint64_t file_id, uint64_t offset, size_t size) noexcept nogil:
    cdef CachedBlock* block = <CachedBlock*> malloc(sizeof(CachedBlock) + size + PADDING)
    if block == NULL:
        return NULL
    memset(block, 0, sizeof(CachedBlock))
    block.references = 1
    block.file_id = file_id
    block.offset = offset
    block.size = size
    block.data = <uint8_t*> block + sizeof(CachedBlock)
    memset(block.data + size, 0, PADDING)
    return block


cdef void cached_block_retain(CachedBlock* block) noexcept nogil:
    kudu_add(&block.references, 1)


cdef void cached_block_release(CachedBlock* block) noexcept nogil:
    if block != NULL and kudu_add(&block.references, -1) == 0:
        cached_block_release(block.needs)
        free(block)


cdef inline size_t charge(const CachedBlock* block) noexcept nogil:
    return block.size + PADDING + sizeof(CachedBlock)


cdef size_t charge_with_needs(const CachedBlock* block) noexcept nogil:
    return 0 if block == NULL else charge(block) + charge_with_needs(block.needs)


cdef size_t add_dependent(CachedBlock* needed, int among) noexcept nogil:
    """Return the bytes that are needed only now."""
    if needed == NULL:
        return 0
    needed.dependent_counts[among] += 1
    return charge(needed) + add_dependent(needed.needs, among) if needed.dependent_counts[among] == 1 else 0


cdef size_t remove_dependent(CachedBlock* needed, int among) noexcept nogil:
    """Return the bytes that are no longer needed."""
    if needed == NULL:
        return 0
    needed.dependent_counts[among] -= 1
    return 0 if needed.dependent_counts[among] else charge(needed) + remove_dependent(needed.needs, among)


cdef void queue_push(BlockQueue* queue, CachedBlock* block) noexcept nogil:
    block.older = queue.newest
    block.newer = NULL
    if queue.newest != NULL:
        queue.newest.newer = block
    else:
        queue.oldest = block
    queue.newest = block
    queue.bytes += charge(block)


cdef void queue_remove(BlockQueue* queue, CachedBlock* block) noexcept nogil:
    if block.newer != NULL:
        block.newer.older = block.older
    else:
        queue.newest = block.older
    if block.older != NULL:
        block.older.newer = block.newer
    else:
        queue.oldest = block.newer
    block.newer = NULL
    block.older = NULL
    queue.bytes -= charge(block)


cdef inline uint64_t hash_of(uint64_t file_id, uint64_t offset) noexcept nogil:
    cdef uint64_t mixed = (file_id * <uint64_t> 0x9E3779B97F4A7C15) ^ (offset * <uint64_t> 0xC2B2AE3D27D4EB4F)
    return mixed ^ (mixed >> 29)


cdef class BlockCache:
    def __cinit__(self, capacity_bytes):
        cdef size_t buckets = BUCKETS_MIN
        if not 0 <= capacity_bytes < 1 << 46:
            raise InvalidArgument(f"invalid block cache capacity: {capacity_bytes} bytes")
        while buckets < capacity_bytes // BYTES_PER_BUCKET:
            buckets *= 2
        self.capacity_bytes = capacity_bytes
        self.bucket_mask = buckets - 1
        pthread_mutex_init(&self.mutex, NULL)
        self.buckets = <CachedBlock**> calloc(buckets, sizeof(CachedBlock*))
        if self.buckets == NULL:
            raise MemoryError

    def __dealloc__(self):
        if self.buckets != NULL:
            self._release(self._take(True, 0))
            free(self.buckets)
        pthread_mutex_destroy(&self.mutex)

    cdef CachedBlock** _slot(self, uint64_t file_id, uint64_t offset) noexcept nogil:
        """Where the chain points to the block, or its end."""
        cdef CachedBlock** slot = &self.buckets[hash_of(file_id, offset) & self.bucket_mask]
        while slot[0] != NULL and (slot[0].file_id != file_id or slot[0].offset != offset):
            slot = &slot[0].chain
        return slot

    cdef CachedBlock* find(self, uint64_t file_id, uint64_t offset) noexcept nogil:
        cdef CachedBlock* block
        pthread_mutex_lock(&self.mutex)
        block = self._slot(file_id, offset)[0]
        if block == NULL:
            self.misses += 1
        else:
            self.hits += 1
            cached_block_retain(block)
            self._promote(block)
        pthread_mutex_unlock(&self.mutex)
        return block

    cdef bint holds(self, uint64_t file_id, uint64_t offset) noexcept nogil:
        cdef bint found
        pthread_mutex_lock(&self.mutex)
        found = self._slot(file_id, offset)[0] != NULL
        pthread_mutex_unlock(&self.mutex)
        return found

    cdef void _promote(self, CachedBlock* block) noexcept nogil:
        cdef CachedBlock* demoted
        queue_remove(&self.protected if block.is_protected else &self.probation, block)
        if not block.is_protected:
            self.protected_needed_bytes += add_dependent(block.needs, PROTECTED)
        block.is_protected = True
        queue_push(&self.protected, block)
        while self.protected.bytes + self.protected_needed_bytes > self.capacity_bytes // 5 * 4:
            demoted = self.protected.oldest
            queue_remove(&self.protected, demoted)
            self.protected_needed_bytes -= remove_dependent(demoted.needs, PROTECTED)
            demoted.is_protected = False
            queue_push(&self.probation, demoted)

    cdef void put(self, CachedBlock* block) noexcept nogil:
        cdef CachedBlock* leaving = NULL
        cdef CachedBlock* oldest
        cdef CachedBlock** slot
        pthread_mutex_lock(&self.mutex)
        slot = self._slot(block.file_id, block.offset)
        if slot[0] == NULL and charge_with_needs(block) <= self.capacity_bytes:
            self.needed_bytes += add_dependent(block.needs, ALL)
            while self.probation.bytes + self.protected.bytes + self.needed_bytes + charge(block) > self.capacity_bytes:
                oldest = self.probation.oldest if self.probation.oldest != NULL else self.protected.oldest
                self._unlink(oldest)
                oldest.chain = leaving
                leaving = oldest
                self.evicted += 1
            slot = self._slot(block.file_id, block.offset)      # the chain may have changed
            cached_block_retain(block)
            block.chain = NULL
            slot[0] = block
            queue_push(&self.probation, block)
            self.count += 1
        pthread_mutex_unlock(&self.mutex)
        self._release(leaving)

    cdef void _unlink(self, CachedBlock* block) noexcept nogil:
        cdef CachedBlock** slot = self._slot(block.file_id, block.offset)
        slot[0] = block.chain
        queue_remove(&self.protected if block.is_protected else &self.probation, block)
        self.needed_bytes -= remove_dependent(block.needs, ALL)
        if block.is_protected:
            self.protected_needed_bytes -= remove_dependent(block.needs, PROTECTED)
        self.count -= 1

    cdef CachedBlock* _take(self, bint everything, uint64_t file_id) noexcept nogil:
        """Unlinks the blocks of a file (or all); they come back chained, still holding the cache's reference."""
        cdef CachedBlock* leaving = NULL
        cdef CachedBlock* block
        cdef CachedBlock* older
        cdef int queue
        for queue in range(2):
            block = self.protected.newest if queue else self.probation.newest
            while block != NULL:
                older = block.older
                if everything or block.file_id == file_id:
                    self._unlink(block)
                    block.chain = leaving
                    leaving = block
                block = older
        return leaving

    cdef void _release(self, CachedBlock* leaving) noexcept nogil:
        cdef CachedBlock* block
        while leaving != NULL:
            block = leaving
            leaving = block.chain
            cached_block_release(block)

    cdef void drop_file(self, uint64_t file_id) noexcept nogil:
        cdef CachedBlock* leaving
        pthread_mutex_lock(&self.mutex)
        leaving = self._take(False, file_id)
        pthread_mutex_unlock(&self.mutex)
        self._release(leaving)

    def forget(self, file_id):
        """Drop all blocks of a file, which was deleted or whose number will be used again."""
        self.drop_file(file_id)

    def resize(self, size_t capacity_bytes):
        """Change the capacity, but not to less than the blocks that it has need."""
        pthread_mutex_lock(&self.mutex)
        self.capacity_bytes = max(capacity_bytes, self.probation.bytes + self.protected.bytes + self.needed_bytes,
                                  (self.protected.bytes + self.protected_needed_bytes + 3) // 4 * 5)
        pthread_mutex_unlock(&self.mutex)

    def stats(self):
        """Counts since the start, and what is held now."""
        pthread_mutex_lock(&self.mutex)
        hits, misses, evicted = self.hits, self.misses, self.evicted
        blocks, protected = self.count, self.protected.bytes + self.protected_needed_bytes
        total = self.probation.bytes + self.protected.bytes + self.needed_bytes
        pthread_mutex_unlock(&self.mutex)
        return {"hits": hits, "misses": misses, "evicted": evicted, "blocks": blocks,
                "bytes": total, "protected_bytes": protected, "capacity_bytes": self.capacity_bytes}

    def check(self):
        """Derive the sizes of the queues and the buckets afresh, and compare them with the capacity."""
        cdef size_t total = 0, bytes = 0, queued = 0, i
        cdef CachedBlock* block
        cdef CachedBlock* needed
        needs = {False: {}, True: {}}       # charges by address, for each queue
        for i in range(self.bucket_mask + 1):
            block = self.buckets[i]
            while block != NULL:
                total += 1
                block = block.chain
        for is_protected in (False, True):
            bytes = 0
            block = self.protected.newest if is_protected else self.probation.newest
            while block != NULL:
                queued += 1
                bytes += charge(block)
                needed = block.needs
                while needed != NULL:
                    needs[is_protected][<size_t> needed] = charge(needed)
                    needed = needed.needs
                if block.is_protected != is_protected:
                    raise InternalError("a cached block is in the wrong queue")
                block = block.older
            if bytes != (self.protected.bytes if is_protected else self.probation.bytes):
                raise InternalError("a queue's bytes do not add up")
        if self.needed_bytes != sum((needs[False] | needs[True]).values()) \
                or self.protected_needed_bytes != sum(needs[True].values()):
            raise InternalError("the bytes of needed blocks do not add up")
        if total != self.count or queued != total:
            raise InternalError("buckets and queues hold different numbers of blocks")
        if self.probation.bytes + self.protected.bytes + self.needed_bytes > self.capacity_bytes \
                or self.protected.bytes + self.protected_needed_bytes > self.capacity_bytes // 5 * 4:
            raise InternalError("the block cache exceeds its capacity")
