"""LogCache, the public form of the log cache (cache_slots.pxd), which holds individual messages."""

cdef extern from "Python.h":
    ctypedef struct PyListObject:
        PyObject** ob_item

cdef enum:
    SLAB_BYTES = 64 << 10


cdef class LogCache:
    """Messages of a log by index, bounded in bytes. The GIL serialises its calls.

    Args:
        bytes_max: bound of messages and their slots; evictable messages beyond it are dropped.
        eviction: "oldest" drops the oldest message first, and "readers" the one that will be read last.
    """
    cdef BatchCache cache
    # Messages share slabs, unless the cache follows its readers: one message between holes would then retain a whole slab.
    cdef bint follows_readers
    cdef Batch* slab                # where the next message goes; a reference
    cdef size_t slab_used
    cdef int64_t pinned_from        # messages at or above it are not evicted for want of room

    def __cinit__(self, size_t bytes_max, *, eviction="oldest"):
        if eviction not in ("oldest", "readers"):
            raise InvalidArgument(f"eviction must be 'oldest' or 'readers', not {eviction!r}")
        cache_init(&self.cache, bytes_max, False)
        self.follows_readers = eviction == "readers"
        self.pinned_from = INT64_MAX

    def __dealloc__(self):
        cache_clear(&self.cache)
        if self.slab != NULL:
            batch_release(self.slab)

    cdef int next_slab(self, size_t size) except -1:
        cdef Batch* slab = batch_allocate(size if self.follows_readers else max(size, <size_t> SLAB_BYTES), size)
        if slab == NULL:
            raise MemoryError()
        if self.slab != NULL:
            batch_release(self.slab)
        self.slab = slab
        self.slab_used = 0
        return 0

    cdef inline int keep(self, int64_t index, const void* data, size_t size) except -1:
        if self.slab != NULL and self.slab.references == 1:
            self.slab_used = 0
        if self.slab == NULL or self.follows_readers or self.slab_used > SLAB_BYTES \
                or self.slab.body_bytes - self.slab_used < size:
            self.next_slab(size)
        cdef CacheSlot* slot = cache_push(&self.cache, self.slab, index, 1,
                                          batch_memory(self.slab) if self.follows_readers else size)
        if slot == NULL:
            raise MemoryError()
        self.slab.references += 1
        slot.offset = <int32_t> self.slab_used
        memcpy(self.slab.bytes + self.slab_used, data, size)
        self.slab_used += size
        cache_trim(&self.cache, self.pinned_from - 1)
        return 0

    cdef int make_way(self, int64_t index) except -1:
        """For a message with this index."""
        if index < 1:
            raise InvalidArgument(f"index {index} is below 1")
        cache_truncate(&self.cache, index - 1)
        return 0

    def put(self, int64_t index, message):
        """Keep a copy of `message` under `index`. Messages at and above it are dropped first: it replaces them."""
        cdef bytes held = payload_bytes(message)
        self.make_way(index)
        self.keep(index, PyBytes_AS_STRING(held), <size_t> PyBytes_GET_SIZE(held))

    def put_many(self, int64_t first_index, messages):
        """put() of each, with indexes from first_index on."""
        cdef list held = payload_list(messages)
        cdef Py_ssize_t i, count = PyList_GET_SIZE(held)
        cdef PyObject** items
        for i in range(count):
            if not PyBytes_CheckExact(<object> PyList_GET_ITEM(held, i)):
                held = [payload_bytes(message) for message in held]         # all, or none is kept
                count = len(held)
                break
        items = (<PyListObject*> held).ob_item
        if count == 0:
            return
        self.make_way(first_index)
        for i in range(count):
            if i + 2 < count:
                prefetch(PyBytes_AS_STRING(<object> items[i + 2]))
                prefetch(PyBytes_AS_STRING(<object> items[i + 2]) + CACHE_LINE_BYTES)
            self.keep(first_index + i, PyBytes_AS_STRING(<object> items[i]), <size_t> PyBytes_GET_SIZE(<object> items[i]))

    def pin_from(self, int64_t index):
        """Messages at or above `index` stay whatever the bound says (they are not durable yet, or a peer needs them)."""
        if index < 1:
            raise InvalidArgument(f"index {index} is below 1")
        self.pinned_from = index

    def evict(self, int64_t index):
        """Drop messages up to and including `index`: every peer has them."""
        cache_evict_to(&self.cache, index)

    def note_read(self, int64_t first_index, int64_t last_index):
        """Record that a reader has got these messages from the log, after a miss. It needs eviction="readers"."""
        if not self.follows_readers:
            raise InvalidArgument("this cache does not follow its readers", advice="LogCache(bytes_max, eviction='readers')")
        if not 1 <= first_index <= last_index:
            raise InvalidArgument(f"{first_index} to {last_index} is not a range of indexes")
        cache_note_read(&self.cache, first_index, last_index, False)

    def read(self, int64_t from_index, size_t max_bytes=1 << 20):
        """[(index, message)] from `from_index` on, up to the first hole and about max_bytes, at least one.

        Raises:
            NotYetWritten: above the last message. Collected: below, or in a hole: read it from the log.
        """
        cdef BatchCache* cache = &self.cache
        cdef size_t position = _slots_up_to(cache, max(from_index, 1) - 1), total = 0, size
        cdef int64_t index = from_index
        cdef CacheSlot* slot
        found = []
        while position < cache.count and (not found or total < max_bytes):
            slot = _at(cache, position)
            if slot.batch == NULL or slot.first_index != index:
                break
            size = slot.batch.body_bytes if self.follows_readers else slot.size.bytes - sizeof(CacheSlot)
            found.append((index, PyBytes_FromStringAndSize(<const char*> slot.batch.bytes + slot.offset, <Py_ssize_t> size)))
            total += size
            position += 1
            index += 1
        cache.hits += len(found)
        if not found:
            cache.misses += 1
            last = _newest(cache).first_index if cache.count else 0
            if from_index > last:
                raise NotYetWritten(f"message {from_index} is above the last one, {last}")
            raise Collected(f"message {from_index} is not in the cache", advice="read it from the log")
        if self.follows_readers:
            cache_note_read(cache, from_index, index - 1, True)
        return found

    def stats(self):
        """Counts and bytes, by name."""
        cdef BatchCache* cache = &self.cache
        return {"messages": cache.count - cache.hole_count, "bytes": cache.bytes, "bytes_max": cache.bytes_max,
                "hits": cache.hits, "misses": cache.misses, "evicted": cache.evicted,
                "first_index": _at(cache, 0).first_index if cache.count else None,
                "last_index": _newest(cache).first_index if cache.count else None}

    def check(self):
        """Derive order, holes, bytes and the slabs' references afresh. Raises AssertionError."""
        cdef size_t i, total = 0, hole_count = 0, after_batch = 0, reach = 0
        cdef int64_t last = 0
        cdef CacheSlot* slot
        references = {} if self.slab == NULL else {<size_t> self.slab: 1}
        for i in range(self.cache.count):
            slot = _at(&self.cache, i)
            assert slot.first_index > last, "order"
            last = slot.first_index
            if slot.batch == NULL:
                assert 0 < i < self.cache.count - 1 and slot.size.skips[0] <= i + 1 - after_batch, "holes"
                hole_count, reach = hole_count + 1, max(reach, i + slot.size.skips[1])
            else:
                assert reach <= i, "holes"
                total, after_batch = total + slot.size.bytes, i + 1
                references[<size_t> slot.batch] = references.get(<size_t> slot.batch, 0) + 1
        assert total == self.cache.bytes and hole_count == self.cache.hole_count, "bytes"
        for i, count in references.items():
            assert (<Batch*> i).references == count, "slabs"

    def __len__(self):
        return self.cache.count - self.cache.hole_count
