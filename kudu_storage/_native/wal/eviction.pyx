"""The log cache's eviction policy: evict what will be read last. The reasons are in decision 0037.

A reader is a sequence of reads, each of which continues the one before. Time is measured in appended bytes.

- Batches behind all readers go first, oldest first. Then goes the batch that is furthest ahead of its next reader.
- A reader may still need all of its last read, since it can have used only a part. The newest batch goes last.
- A reader counts until it has paused for a quarter of the cache's size, or for four times a recent pause if that is
  longer, but for no more than a cacheful.
- While the table of readers is full, one that it lacks is assumed a quarter of the cache behind the newest batch.
- Readers decide only what is cached, never what a read returns.
"""

cdef enum:
    PATIENCE_FACTOR = 4
    POSITIONS_MAX = CACHE_READERS_MAX + 2  # The newest batch, and the reader that a full table lacks, add one each.


# -- the readers -------------------------------------------------------------------------------------------------------
cdef inline size_t _expiry(const BatchCache* cache, const CacheReader* reader) noexcept nogil:
    return max(reader.expected_by, reader.read_at + cache.bytes // PATIENCE_FACTOR)


cdef CacheReader* _place_for_reader(BatchCache* cache, int64_t index) noexcept nogil:
    """In a full table, a reader replaces an expired one, or else the nearest, so that a crowd displaces only itself."""
    cdef CacheReader* oldest = cache.readers
    cdef CacheReader* nearest = cache.readers
    cdef int i
    if cache.reader_count < CACHE_READERS_MAX:
        cache.reader_count += 1
        return &cache.readers[cache.reader_count - 1]
    for i in range(1, CACHE_READERS_MAX):
        if _expiry(cache, &cache.readers[i]) < _expiry(cache, oldest):
            oldest = &cache.readers[i]
        if llabs(cache.readers[i].first_index - index) < llabs(nearest.first_index - index):
            nearest = &cache.readers[i]
    return oldest if _expiry(cache, oldest) < cache.clock else nearest


cdef void cache_note_read(BatchCache* cache, int64_t first, int64_t last, bint is_hit) noexcept nogil:
    """Advance the reader that has got the operations `first` to `last`, from the cache or from elsewhere."""
    cdef CacheReader* reader = NULL
    cdef size_t patience
    cdef int i
    for i in range(cache.reader_count):
        if cache.readers[i].first_index < first and first - 1 <= cache.readers[i].last_index:
            reader = &cache.readers[i]
            if first - 1 == reader.last_index:
                break
    if reader == NULL:
        reader = _place_for_reader(cache, first)
        reader.expected_by, reader.is_confirmed = 0, is_hit
    else:
        patience = min(PATIENCE_FACTOR * (cache.clock - reader.read_at), cache.bytes_max)
        reader.expected_by, reader.is_confirmed = max(reader.expected_by, cache.clock + patience), True
    reader.first_index, reader.last_index, reader.read_at = first, last, cache.clock


cdef inline int _insert_sorted(int64_t* indexes, int count, int64_t index) noexcept nogil:
    cdef int place = count
    while place and indexes[place - 1] > index:
        indexes[place] = indexes[place - 1]
        place -= 1
    indexes[place] = index
    return count + 1


cdef inline int _reader_indexes(const BatchCache* cache, int64_t* indexes) noexcept nogil:
    """List the positions that count in ascending order, and return their number. The cache is not empty."""
    cdef size_t now = cache.clock - _newest(cache).size.bytes       # No reader is late for the newest batch.
    cdef const CacheReader* reader
    cdef int count = 1, unexpired_count = 0, i
    indexes[0] = _newest(cache).first_index
    for i in range(cache.reader_count):
        reader = &cache.readers[i]
        if now <= _expiry(cache, reader):
            unexpired_count += 1
            if reader.is_confirmed:
                count = _insert_sorted(indexes, count, reader.first_index)
    if unexpired_count == CACHE_READERS_MAX:
        count = _insert_sorted(indexes, count,
                               _at(cache, cache.count - 1 - (cache.count - cache.hole_count) // PATIENCE_FACTOR).first_index)
    return count


cdef bint cache_has_unwanted(const BatchCache* cache) noexcept nogil:
    """Whether a batch is behind all readers."""
    cdef int64_t indexes[POSITIONS_MAX]
    if cache.count == 0:
        return False
    _reader_indexes(cache, indexes)
    return _last(_at(cache, 0)) < indexes[0]


# -- evicting ----------------------------------------------------------------------------------------------------------
cdef size_t _victim(BatchCache* cache, int64_t evictable) noexcept nogil:
    """Return the position of the batch to evict. The oldest one is evictable."""
    cdef int64_t indexes[POSITIONS_MAX]
    cdef int count = _reader_indexes(cache, indexes), i
    cdef int64_t oldest_last = _last(_at(cache, 0)), furthest = 0, bound
    cdef size_t victim = 0, position
    if oldest_last < indexes[0]:
        return 0
    # Of the batches between two readers, only the last is a candidate.
    for i in range(count - 1):
        bound = min(indexes[i + 1] - 1, evictable)
        if bound >= oldest_last and bound - indexes[i] > furthest:
            position = _slots_up_to(cache, bound) - 1
            if _last(_at(cache, position)) > bound:
                position -= 1
            position = _skip_holes(cache, position, False)
            if _at(cache, position).first_index - indexes[i] > furthest:
                victim, furthest = position, _at(cache, position).first_index - indexes[i]
    return victim


cdef inline bint cache_evict_one(BatchCache* cache, int64_t evictable) noexcept nogil:
    """Evict one of the batches whose operations are all <= `evictable`. Returns False if there is none."""
    if cache.count == 0 or _last(_at(cache, 0)) > evictable:
        return False
    if cache.reader_count:
        cache_drop(cache, _victim(cache, evictable))
    else:
        cache_drop_oldest(cache)
    cache.evicted += 1
    return True


cdef inline void cache_trim(BatchCache* cache, int64_t evictable) noexcept nogil:
    while cache.bytes > cache.bytes_limit and cache_evict_one(cache, evictable):
        pass
