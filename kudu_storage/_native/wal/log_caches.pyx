"""One limit for the log caches of all tablets of a server. Runs on one thread.

Above the limit, the largest cache evicts a batch of its own choice (eviction.pyx), so no log can starve another.
A cache with batches that no reader is heading for, such as those kept for a dead peer, counts as larger than it is.
"""

cdef enum:
    # A finite weight leaves a little for a peer that has only paused.
    UNWANTED_WEIGHT = 16


@cython.final
cdef class CacheShare:
    cdef LogAppender log
    cdef size_t bytes           # as of its last eviction
    cdef size_t weight
    cdef Py_ssize_t position    # in the heap


@cython.final
cdef class LogCaches:
    """See the stub."""
    cdef public object bytes_max
    cdef readonly size_t used_bytes
    cdef dict shares            # by log
    cdef list heap              # of the same shares, with the heaviest first

    def __cinit__(self, bytes_max):
        self.bytes_max, self.shares, self.heap = bytes_max, {}, []

    def evict(self, LogAppender log not None, int64_t index):
        cdef CacheShare share = self.shares.get(log)
        log._writer.evict(index)
        if share is None:
            share = CacheShare.__new__(CacheShare)
            share.log, share.position = log, len(self.heap)
            self.heap.append(share)
            self.shares[log] = share
        self.weigh(share, False)
        while self.heap and self.used_bytes > self.bytes_max:
            share = self.heap[0]
            if not self.weigh(share, True):
                self.empty(share.log)       # The limit of its append queue bounds the rest.

    def empty(self, LogAppender log not None):
        log._writer.evict(INT64_MAX)
        cdef CacheShare share = self.shares.pop(log, None), last
        if share is not None:
            self.used_bytes -= share.bytes
            last = self.heap.pop()
            if last is not share:
                self.sift(last, share.position)

    cdef bint weigh(self, CacheShare share, bint evicts) except -1:
        """Bring a share up to date, after one eviction if `evicts`. Returns whether a batch was evicted."""
        cdef LogCore* core = share.log._writer.core
        pthread_mutex_lock(&core.mutex)
        cdef bint has_evicted = evicts and cache_evict_one(&core.cache, core_evictable(core))
        self.used_bytes += core.cache.bytes - share.bytes
        share.bytes = share.weight = core.cache.bytes
        if cache_has_unwanted(&core.cache):
            share.weight *= UNWANTED_WEIGHT
        pthread_mutex_unlock(&core.mutex)
        self.sift(share, share.position)
        return has_evicted

    cdef inline size_t weight_at(self, Py_ssize_t position) noexcept:
        return (<CacheShare> PyList_GET_ITEM(self.heap, position)).weight if position < PyList_GET_SIZE(self.heap) else 0

    cdef int sift(self, CacheShare share, Py_ssize_t position) except -1:
        """Put a share into a position of the heap, and move it up or down to its place."""
        cdef Py_ssize_t other
        while True:
            self.heap[position], share.position = share, position
            other = (position - 1) // 2
            if position == 0 or self.weight_at(other) >= share.weight:
                other = 2 * position + 1
                if self.weight_at(other + 1) > self.weight_at(other):
                    other += 1
                if self.weight_at(other) <= share.weight:
                    return 0
            self.heap[position] = self.heap[other]
            (<CacheShare> self.heap[position]).position = position
            position = other
