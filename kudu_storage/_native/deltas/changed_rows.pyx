"""Finds the rows of a rowset that a diff scan must read: those with a delta between its two snapshots. Pure."""


@cython.final
cdef class ChangedRows:
    """The rows in [first, end) that have a delta which `snapshot` includes and `since` does not. Starts empty."""
    cdef uint64_t* words        # a bit for each row, from `first` on
    cdef uint64_t first, end, since, until

    def __cinit__(self, uint64_t first, uint64_t end, Snapshot since not None, Snapshot snapshot not None):
        if not first <= end <= 0xFFFFFFFF:
            raise InvalidArgument(f"invalid range of rows: {first} to {end}")
        self.first, self.end, self.since, self.until = first, end, since.info.all_before, snapshot.info.all_before
        self.words = <uint64_t*> calloc(<size_t> (end - first) // 64 + 1, sizeof(uint64_t))
        if self.words == NULL:
            raise MemoryError()

    def __dealloc__(self):
        free(self.words)

    cdef inline void _note(self, uint64_t row, uint64_t timestamp) noexcept nogil:
        if self.since <= timestamp < self.until and self.first <= row < self.end:
            self.words[(row - self.first) >> 6] |= <uint64_t> 1 << ((row - self.first) & 63)

    def add_run(self, DeltaRun run not None):
        """Add the rows that a block of a delta file changes."""
        cdef Py_ssize_t i
        for i in range(run.count):
            self._note(run.deltas[i].row, run.deltas[i].timestamp)

    def add_memory(self, DeltaMemStore store not None):
        """Add the rows that a DeltaMemStore changes. A writer may add later changes to it meanwhile."""
        cdef size_t number
        cdef uint32_t* page
        cdef uint32_t slot
        with nogil:
            for number in range(self.first // PAGE_ROWS, min(store.page_count, self.end // PAGE_ROWS + 1)):
                page = <uint32_t*> load_pointer(<void**> &store.pages[number])
                if page != NULL:
                    for slot in range(PAGE_ROWS):
                        self._add_chain(store, number * PAGE_ROWS + slot, load_acquire(&page[slot]))

    cdef inline void _add_chain(self, DeltaMemStore store, uint64_t row, uint32_t ref) noexcept nogil:
        cdef ChangeNode* node
        while ref:      # newest first, so the first change below the snapshot decides
            node = <ChangeNode*> arena_at(&store.arena, ref)
            if node.timestamp < self.until:
                self._note(row, node.timestamp)
                return
            ref = load_acquire(&node.older)

    def ranges(self):
        """Return ascending ranges (first, end) that cover the rows, and only short gaps between them."""
        cdef list found = []
        cdef uint64_t word = 0, word_count = (self.end - self.first + 63) // 64, low, high
        while word < word_count:
            if self.words[word]:
                low = word * 64
                while not self.words[word] >> (low & 63) & 1:
                    low += 1
                while word + 1 < word_count and self.words[word + 1]:
                    word += 1
                high = word * 64 + 63
                while not self.words[word] >> (high & 63) & 1:
                    high -= 1
                found.append((self.first + low, self.first + high + 1))
            word += 1
        return found
