"""The log cache's ring of slots. Declared in cache_slots.pxd."""

cdef enum:
    UNREAD_BYTES_MAX = 256 << 10
    RECENT_BATCHES = 4
    SLOTS_FIRST = 64
    SMALL_OVERHEAD_BYTES = 48       # malloc's header and a spare slot of the ring, which matter beside a small batch


cdef inline CacheSlot* _at(const BatchCache* cache, size_t position) noexcept nogil:
    return &cache.slots[(cache.head + position) & cache.mask]


cdef inline CacheSlot* _newest(const BatchCache* cache) noexcept nogil:
    return _at(cache, cache.count - 1)


cdef inline int64_t _last(const CacheSlot* slot) noexcept nogil:
    return slot.first_index + (slot.count - 1)


cdef void cache_init(BatchCache* cache, size_t bytes_max, bint is_of_log) noexcept nogil:
    memset(cache, 0, sizeof(BatchCache))
    cache.bytes_max = cache.bytes_limit = cache.unread_bytes = bytes_max
    cache.is_of_log = is_of_log


# -- finding -----------------------------------------------------------------------------------------------------------
cdef size_t _slots_up_to(const BatchCache* cache, int64_t index) noexcept nogil:
    """Return how many slots begin at or below an index."""
    cdef size_t low = 0, high = cache.count, middle
    if high > RECENT_BATCHES and _at(cache, high - RECENT_BATCHES).first_index <= index:
        low = high - RECENT_BATCHES     # the usual case, in which a search of all slots would miss the CPU's cache
    while low < high:
        middle = (low + high) >> 1
        if _at(cache, middle).first_index <= index:
            low = middle + 1
        else:
            high = middle
    return low


cdef size_t _skip_holes(BatchCache* cache, size_t position, bint is_forward) noexcept nogil:
    """Return the nearest position in one direction that has a batch. Each call halves the path for the next."""
    cdef size_t step = 1 if is_forward else <size_t> -1
    cdef CacheSlot* slot = _at(cache, position)
    cdef CacheSlot* further
    while slot.batch == NULL:
        further = _at(cache, position + step * slot.size.skips[is_forward])
        if further.batch == NULL:
            slot.size.skips[is_forward] += further.size.skips[is_forward]
        position += step * slot.size.skips[is_forward]
        slot = _at(cache, position)
    return position


cdef inline void cache_note_use(BatchCache* cache) noexcept nogil:
    """Let the cache grow to its full size."""
    cache.unread_bytes, cache.bytes_limit = 0, cache.bytes_max


cdef Batch* cache_find(BatchCache* cache, int64_t index) noexcept nogil:
    """The batch that holds `index`, with a reference for the caller; NULL: a hole, or not there."""
    cdef size_t count = _slots_up_to(cache, index)
    cdef CacheSlot* slot = _at(cache, count - 1) if count else NULL
    cache_note_use(cache)
    if slot == NULL or slot.batch == NULL or index > _last(slot):
        cache.misses += 1
        return NULL
    cache.hits += 1
    batch_retain(slot.batch)
    return slot.batch


cdef CacheSlot* cache_next(BatchCache* cache, int64_t index) noexcept nogil:
    """Return the slot of the first batch that begins above an index, or NULL."""
    cdef size_t position = _slots_up_to(cache, index)
    return _at(cache, _skip_holes(cache, position, True)) if position < cache.count else NULL


# -- adding ------------------------------------------------------------------------------------------------------------
cdef int _renew_slots(BatchCache* cache) noexcept nogil:
    """Move the batches to a ring without holes, of which at least a quarter is free."""
    cdef size_t capacity = SLOTS_FIRST, count = 0, i
    while capacity // 4 * 3 < cache.count - cache.hole_count:
        capacity *= 2
    cdef CacheSlot* slots = <CacheSlot*> malloc(capacity * sizeof(CacheSlot))
    if slots == NULL:
        return -1
    for i in range(cache.count):
        if _at(cache, i).batch != NULL:
            slots[count] = _at(cache, i)[0]
            count += 1
    free(cache.slots)
    cache.slots, cache.mask, cache.head, cache.count, cache.hole_count = slots, capacity - 1, 0, count, 0
    return 0


cdef inline CacheSlot* cache_push(BatchCache* cache, Batch* batch, int64_t first_index, int32_t count,
                                  size_t size) noexcept nogil:
    """Add a slot above all others, for which the caller then takes a reference. Returns NULL if out of memory."""
    if (cache.slots == NULL or cache.count > cache.mask) and _renew_slots(cache) < 0:
        return NULL
    cdef CacheSlot* slot = _at(cache, cache.count)
    size += sizeof(CacheSlot)
    slot.first_index, slot.batch, slot.count, slot.size.bytes = first_index, batch, count, size
    cache.count += 1
    cache.bytes += size
    cache.clock += size
    return slot


cdef void cache_put(BatchCache* cache, Batch* batch) noexcept nogil:
    """Add a log's batch in place of those that it replaces. Without memory for its slot, it is left out."""
    cdef size_t size = batch_memory(batch) + (SMALL_OVERHEAD_BYTES if batch_memory(batch) <= SMALL_BYTES else 0)
    cache_truncate(cache, batch.first_index - 1)
    if cache_push(cache, batch, batch.first_index, batch.count, size) != NULL:
        batch_retain(batch)
        cache.unread_bytes += batch_memory(batch)
        if cache.unread_bytes > cache.bytes_max:
            cache.bytes_limit = min(cache.bytes_max, <size_t> UNREAD_BYTES_MAX)


# -- dropping ----------------------------------------------------------------------------------------------------------
cdef inline void _release_slot(BatchCache* cache, const CacheSlot* slot) noexcept nogil:
    cache.bytes -= slot.size.bytes
    if not cache.is_of_log and slot.batch.references > 1:
        slot.batch.references -= 1      # An atomic operation would cost as much as copying a small message.
    else:
        batch_release(slot.batch)


cdef inline void cache_drop_oldest(BatchCache* cache) noexcept nogil:
    if cache.hole_count:
        cache_drop(cache, 0)
    else:
        _release_slot(cache, _at(cache, 0))
        cache.head = (cache.head + 1) & cache.mask
        cache.count -= 1


cdef void cache_drop(BatchCache* cache, size_t position) noexcept nogil:
    """Turn a slot into a hole, and remove the holes at the ends."""
    cdef CacheSlot* slot = _at(cache, position)
    _release_slot(cache, slot)
    slot.batch = NULL
    slot.size.skips[0] = slot.size.skips[1] = 1
    cache.hole_count += 1
    while cache.hole_count:
        if _at(cache, 0).batch == NULL:
            cache.head = (cache.head + 1) & cache.mask
        elif _newest(cache).batch != NULL:
            break
        cache.count -= 1
        cache.hole_count -= 1


cdef void cache_clear(BatchCache* cache) noexcept nogil:
    while cache.count:
        cache_drop_oldest(cache)
    free(cache.slots)
    cache.slots, cache.mask, cache.head = NULL, 0, 0


cdef void cache_evict_to(BatchCache* cache, int64_t index) noexcept nogil:
    """Evicts batches whose operations are all <= index."""
    while cache.count and _last(_at(cache, 0)) <= index:
        cache_drop_oldest(cache)
        cache.evicted += 1


cdef inline void cache_truncate(BatchCache* cache, int64_t index) noexcept nogil:
    """Drops batches that hold an operation > index."""
    while cache.count and _last(_newest(cache)) > index:
        cache_drop(cache, cache.count - 1)


cdef void cache_drop_unwritten(BatchCache* cache, int64_t serial) noexcept nogil:
    """Drops batches with a serial above it: they were not written and never will be."""
    while cache.count and _newest(cache).batch.serial > serial:
        cache_drop(cache, cache.count - 1)
