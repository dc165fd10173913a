"""Looks up the keys of upcoming writes in flushed rowsets, in key order. Declared in keys_ahead.pxd."""

cdef enum:
    # A server has many tablets, so each keeps only small buffers between writes.
    KEPT_BYTES_MAX = 4096
    # With more rowsets than this for each key, most would be visited in vain, and each key finds its own.
    ROWSETS_PER_KEY_MAX = 4

cdef struct WantedKey:
    size_t offset               # in `keys`
    size_t size
    int64_t number              # of the row that asks
    StorePlace* store


cdef int64_t find_in(const StorePlace* store, const uint8_t* key, size_t size) except -2 nogil:
    """One key, in one store: its row, or -1."""
    cdef uint64_t key_hash = 0 if (<RowStore> store.store).finder.bloom is None else city_hash64(key, size)
    return (<RowStore> store.store).finder.find(key, size, key_hash)


cdef inline void _empty(ByteBuffer* buffer) noexcept nogil:
    if buffer.capacity > KEPT_BYTES_MAX:
        buffer_free(buffer)
    buffer.size, buffer.failed = 0, False


cdef class KeysAhead:
    def __dealloc__(self):
        buffer_free(&self.keys)
        buffer_free(&self.wanted)
        buffer_free(&self.places)

    cdef void clear(self) noexcept nogil:
        _empty(&self.keys)
        _empty(&self.wanted)
        _empty(&self.places)

    cdef int64_t count(self) noexcept nogil:
        return <int64_t> (self.places.size // sizeof(KeyPlace))

    cdef void add(self, StorePlace* store, const uint8_t* key, size_t size, uint64_t prefix) noexcept nogil:
        cdef WantedKey wanted = WantedKey(self.keys.size, size, <int64_t> (self.places.size // sizeof(KeyPlace)), store)
        cdef KeyPlace place = KeyPlace(NULL, -1, prefix)
        buffer_append(&self.keys, key, size)
        buffer_append(&self.wanted, <const uint8_t*> &wanted, sizeof(WantedKey))
        buffer_append(&self.places, <const uint8_t*> &place, sizeof(KeyPlace))

    cdef void add_none(self) noexcept nogil:
        cdef KeyPlace place = KeyPlace(NULL, -1, 0)
        buffer_append(&self.places, <const uint8_t*> &place, sizeof(KeyPlace))

    cdef int seek(self, RowStores stores) except -1 nogil:
        cdef size_t count = self.wanted.size // sizeof(WantedKey)
        cdef ProbeBatch batch
        if count == 0 and not (self.wanted.failed or self.places.failed):
            return 0
        batch.memory = NULL
        try:
            if self.keys.failed or self.wanted.failed or self.places.failed or _sort(self, count, &batch) < 0:
                with gil:
                    raise MemoryError()
            _find_all(self, stores, &batch)
        finally:
            _release_named(self)
            free(batch.memory)
            run_release(&self.filters)
        return 0

    cdef const KeyPlace* place(self, int64_t number) noexcept nogil:
        return <KeyPlace*> self.places.data + number if number < self.count() else NULL


# The wanted keys in ascending order.
cdef struct ProbeBatch:
    void* memory                # of all the arrays
    SortedKeys sorted
    uint32_t* order             # for each key, its position in `wanted`
    uint32_t* passed            # room for the positions of the keys that pass a rowset's bloom filter


cdef int _sort(KeysAhead self, size_t count, ProbeBatch* batch) noexcept nogil:
    """Returns 0, or -1 if there is no memory."""
    cdef const WantedKey* wanted = <const WantedKey*> self.wanted.data
    cdef Slice* keys = <Slice*> malloc(count * (sizeof(Slice) + sizeof(uint64_t) + 2 * sizeof(uint32_t)))
    cdef uint64_t* hashes
    cdef size_t i
    if keys == NULL:
        return -1
    hashes = <uint64_t*> (keys + count)
    batch.memory, batch.sorted, batch.order = keys, SortedKeys(keys, hashes, count), <uint32_t*> (hashes + count)
    batch.passed = batch.order + count
    for i in range(count):
        keys[i] = Slice(self.keys.data + wanted[i].offset, wanted[i].size)
    if order_keys(keys, count, batch.order) < 0:
        return -1
    for i in range(count):
        keys[i] = Slice(self.keys.data + wanted[batch.order[i]].offset, wanted[batch.order[i]].size)
        hashes[i] = city_hash64(keys[i].data, keys[i].size)
    return 0


cdef inline const WantedKey* _wanted(KeysAhead self, const ProbeBatch* batch, size_t position) noexcept nogil:
    return <const WantedKey*> self.wanted.data + batch.order[position]


cdef void _release_named(KeysAhead self) noexcept nogil:
    """Release the blocks that the finders of named stores kept from one key to the next."""
    cdef const WantedKey* wanted = <const WantedKey*> self.wanted.data
    cdef size_t i
    for i in range(self.wanted.size // sizeof(WantedKey)):
        if wanted[i].store != NULL and (i == 0 or wanted[i].store != wanted[i - 1].store):
            (<RowStore> wanted[i].store.store).finder.release()


cdef int _find_all(KeysAhead self, RowStores stores, ProbeBatch* batch) except -1 nogil:
    cdef bint by_rowset = <size_t> stores.count <= batch.sorted.count * ROWSETS_PER_KEY_MAX
    cdef size_t i, unplaced = 0, first = 0
    cdef const WantedKey* wanted
    cdef const Slice* key
    cdef KeyPlace* place
    for i in range(batch.sorted.count):
        wanted, key = _wanted(self, batch, i), &batch.sorted.keys[i]
        place = <KeyPlace*> self.places.data + wanted.number
        if wanted.store != NULL:
            place.row = (<RowStore> wanted.store.store).finder.find_next(key.data, key.size, batch.sorted.hashes[i],
                                                                         True)
            place.store = wanted.store if place.row >= 0 else NULL
        elif by_rowset:
            unplaced += 1
        else:
            stores.find(key.data, key.size, batch.sorted.hashes[i], True, &place.store, &place.row)
    for i in range(<size_t> stores.count if unplaced else 0):
        first = keys_end(&batch.sorted, first, batch.sorted.count, stores.ranges[i].low, stores.ranges[i].low_bytes, False)
        if first == batch.sorted.count:
            break
        _find_in_rowset(self, &stores.places[i], batch, first, keys_end(
            &batch.sorted, first, batch.sorted.count, stores.ranges[i].high, stores.ranges[i].high_bytes, True))
    return 0


cdef int _find_in_rowset(KeysAhead self, StorePlace* store, ProbeBatch* batch, size_t first, size_t end) except -1 nogil:
    """Give those of the keys in [first, end) their place that have a live row in this rowset."""
    cdef size_t i, count = end - first
    if (<RowStore> store.store).finder.bloom is None:
        for i in range(count):
            batch.passed[i] = <uint32_t> (first + i)
    else:
        count = <size_t> (<RowStore> store.store).finder.bloom.sift(&batch.sorted, first, end, &self.filters, batch.passed)
    if count > 1:
        (<RowStore> store.store).finder.prefetch(&batch.sorted, batch.passed, count)
    try:
        return _place_passed(self, store, batch, count)
    finally:
        (<RowStore> store.store).finder.release()


cdef int _place_passed(KeysAhead self, StorePlace* store, ProbeBatch* batch, size_t count) except -1 nogil:
    """Look up the keys that passed the rowset's bloom filter in its key index."""
    cdef size_t i, at
    cdef const WantedKey* wanted
    cdef KeyPlace* place
    cdef int64_t row
    for i in range(count):
        at = batch.passed[i]
        wanted = _wanted(self, batch, at)
        place = <KeyPlace*> self.places.data + wanted.number
        if wanted.store != NULL or place.store != NULL:
            continue
        row = (<RowStore> store.store).finder.find_in_index(batch.sorted.keys[at].data, batch.sorted.keys[at].size, True)
        if row >= 0 and not (<RowStore> store.store).live.is_dead(row):
            place.store, place.row = store, row
    return 0
