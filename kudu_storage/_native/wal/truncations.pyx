"""Records a log's truncations and replacements. Declared in truncations.pxd. No I/O, and no allocation after creation.

- `count` rises with each cut, and what a reader finds after it rose is of the log as the cut left it.
- since(n) names an index at or below all that stayed in cuts after the first n. (Of many at rising indexes the oldest are
  remembered as one: then it may be lower than it need be.)
"""


cdef void truncations_retain(TruncationList* truncations) noexcept nogil:
    kudu_add(&truncations.references, 1)


cdef void truncations_release(TruncationList* truncations) noexcept nogil:
    if truncations != NULL and kudu_add(&truncations.references, -1) == 0:
        pthread_mutex_destroy(&truncations.mutex)
        free(truncations)


cdef void truncations_add(TruncationList* truncations, int64_t stayed) noexcept nogil:
    """Operations above `stayed` are void."""
    cdef int i
    pthread_mutex_lock(&truncations.mutex)
    while truncations.held and truncations.stayed[truncations.held - 1] >= stayed:
        truncations.held -= 1
    if truncations.held == TRUNCATIONS_HELD:
        # The lower index with the later number stands for both.
        truncations.numbers[0] = truncations.numbers[1]
        for i in range(2, TRUNCATIONS_HELD):
            truncations.numbers[i - 1] = truncations.numbers[i]
            truncations.stayed[i - 1] = truncations.stayed[i]
        truncations.held -= 1
    truncations.numbers[truncations.held] = truncations.count + 1
    truncations.stayed[truncations.held] = stayed
    truncations.held += 1
    kudu_store(&truncations.count, truncations.count + 1)
    pthread_mutex_unlock(&truncations.mutex)


cdef class Truncations:
    def __cinit__(self, SharedPage page=None):
        self.list = <TruncationList*> calloc(1, sizeof(TruncationList))
        if self.list == NULL:
            raise MemoryError()
        self.list.references = 1
        pthread_mutex_init(&self.list.mutex, NULL)
        self.page, self.counted = page, &self.list.count
        if page is not None:
            self.counted = &page.page.cuts.count
            self.list.count = kudu_load(self.counted)

    def __dealloc__(self):
        truncations_release(self.list)

    cdef void _follow(self) noexcept:
        """Add the cuts of a shared log's page. The GIL makes the callers take turns."""
        cdef int64_t stayed, count
        while self.page is not None and kudu_load(self.counted) != self.list.count:
            stayed = kudu_load(&self.page.page.cuts.stayed[self.list.count % CUTS_HELD])
            count = kudu_load(self.counted)
            if not 0 < count - self.list.count < CUTS_HELD:     # The page has forgotten some.
                stayed, self.list.count = 0, count - 1
            truncations_add(self.list, stayed)

    @property
    def count(self):
        self._follow()
        return kudu_load(&self.list.count)

    def add(self, int64_t stayed):
        truncations_add(self.list, stayed)

    def since(self, int64_t count):
        cdef int64_t now, stayed = INT64_MAX
        cdef int i
        self._follow()
        pthread_mutex_lock(&self.list.mutex)
        now = self.list.count
        for i in range(self.list.held):
            if self.list.numbers[i] > count:
                stayed = self.list.stayed[i]
                break
        pthread_mutex_unlock(&self.list.mutex)
        return now, stayed
