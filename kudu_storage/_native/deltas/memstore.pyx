"""The DeltaMemStore, which holds a flushed rowset's recent changes. The invariants are in memstore.pxd.

Invariants:
- A chain is ordered by timestamp; among equal ones the later arrival is newer.
- What a reader once saw it sees for ever; changes that arrive later have timestamps that its snapshot lacks.
- lowest_log_index never goes up.
- Behind its heads, a page has a bit for each row. It is set once the row has a change, so that scans pass the others.
"""

_ROW_COUNT_MAX = 2**32 - 1              # ordinals are 32-bit

cdef extern from * nogil:
    int lowest_bit "__builtin_ctz"(unsigned int bits)

cdef enum:
    WORD_BITS = 32
    PAGE_WORDS = PAGE_ROWS + PAGE_ROWS // WORD_BITS     # A bit for each row says whether it has a change.
    SHORT_CHAIN = 64                    # a read takes so many changes of a row without looking at them
    COLUMN_IDS_NOTED = 1024             # a change of a column with a higher id is always taken

# Chooses the changes of a long chain that a read needs, from the newest to the oldest.
cdef struct Sieve:
    uint64_t before
    uint64_t since
    uint8_t[COLUMN_IDS_NOTED + 1] is_set        # by column id; the last is for whether the row is live


cdef inline const uint8_t* _change(const ChangeNode* node) noexcept nogil:
    return <const uint8_t*> node + sizeof(ChangeNode)


cdef inline uint32_t* _page_of(DeltaMemStore store, uint64_t row) noexcept nogil:
    return <uint32_t*> load_pointer(<void**> &store.pages[row >> PAGE_SHIFT])


cdef inline uint32_t* _bits_of(uint32_t* page, uint64_t row) noexcept nogil:
    """The word that has the row's bit."""
    return page + PAGE_ROWS + (row & (PAGE_ROWS - 1)) // WORD_BITS


cdef uint32_t* _link_for(DeltaMemStore store, uint32_t* head, uint64_t timestamp) noexcept nogil:
    """Where a new node of that timestamp is to hang: before the first that is not newer."""
    cdef uint32_t* link = head
    cdef ChangeNode* node
    while link[0]:
        node = <ChangeNode*> arena_at(&store.arena, link[0])
        if node.timestamp <= timestamp:
            break
        link = &node.older
    return link


cdef int _put_locked(DeltaMemStore store, uint64_t row, uint64_t timestamp, const uint8_t* change, uint32_t size,
                     int64_t log_index) noexcept nogil:
    cdef uint32_t* page = store.pages[row >> PAGE_SHIFT]
    cdef uint32_t* link
    cdef uint32_t ref
    cdef ChangeNode* node
    if page == NULL:
        page = <uint32_t*> calloc(PAGE_WORDS, sizeof(uint32_t))
        if page == NULL:
            return PUT_NO_MEMORY
        store.page_bytes += PAGE_WORDS * sizeof(uint32_t)
        store_pointer(<void**> &store.pages[row >> PAGE_SHIFT], page)
    ref = arena_alloc(&store.arena, sizeof(ChangeNode) + <size_t> size)
    if ref == 0:
        return PUT_NO_MEMORY
    link = _link_for(store, &page[row & (PAGE_ROWS - 1)], timestamp)
    node = <ChangeNode*> arena_at(&store.arena, ref)
    node.timestamp = timestamp
    node.older = link[0]
    node.change_bytes = size
    memcpy(<uint8_t*> node + sizeof(ChangeNode), change, size)
    store_release(link, ref)
    store_release(_bits_of(page, row), _bits_of(page, row)[0] | <uint32_t> 1 << (row % WORD_BITS))
    store.changes += 1
    store.deletes += change[0] == CHANGE_DELETE
    store.lowest = min(store.lowest, timestamp)
    store.highest = max(store.highest, timestamp)
    store.lowest_log_index = min(store.lowest_log_index, log_index)
    return 0


cdef void _free_changes(DeltaMemStore store) noexcept nogil:
    cdef size_t i
    if store.pages != NULL:
        for i in range(store.page_count):
            free(store.pages[i])
    free(store.pages)
    arena_free(&store.arena)


cdef class DeltaMemStore:
    """The in-memory deltas of one rowset. It starts empty.

    Args:
        row_count: rows of the rowset.
    """

    def __cinit__(self, row_count):
        if not 0 <= row_count <= _ROW_COUNT_MAX:
            raise InvalidArgument(f"invalid row count for a rowset: {row_count}")
        self.row_count = row_count
        self.lowest = 0xFFFFFFFFFFFFFFFF
        self.lowest_log_index = INT64_MAX
        self.page_count = <size_t> ((self.row_count + PAGE_ROWS - 1) >> PAGE_SHIFT)
        self.pages = <uint32_t**> calloc(self.page_count + 1, sizeof(uint32_t*))
        self.page_bytes = (self.page_count + 1) * sizeof(uint32_t*)
        if self.pages == NULL or arena_init(&self.arena) < 0 or pthread_mutex_init(&self.mutex, NULL):
            raise MemoryError()
        self.has_mutex = True

    def __dealloc__(self):
        with nogil:             # writers go on meanwhile
            _free_changes(self)
        if self.has_mutex:
            pthread_mutex_destroy(&self.mutex)

    cdef int put(self, uint64_t row, uint64_t timestamp, const uint8_t* change, uint32_t size,
                 int64_t log_index) noexcept nogil:
        cdef int status
        if row >= <uint64_t> self.row_count:
            return PUT_NO_SUCH_ROW
        pthread_mutex_lock(&self.mutex)
        status = _put_locked(self, row, timestamp, change, size, log_index)
        pthread_mutex_unlock(&self.mutex)
        return status

    cdef int last_is_delete(self, uint64_t row) noexcept nogil:
        cdef uint32_t* page
        cdef uint32_t ref
        if row >= <uint64_t> self.row_count:
            return -1
        page = _page_of(self, row)
        ref = load_acquire(&page[row & (PAGE_ROWS - 1)]) if page != NULL else 0
        if ref == 0:
            return -1
        return _change(<const ChangeNode*> arena_at(&self.arena, ref))[0] == CHANGE_DELETE

    cdef int collect(self, uint64_t first, uint64_t end, ByteBuffer* deltas) noexcept nogil:
        return _collect_range(self, first, end, NULL, deltas)

    # -- what Python calls -----------------------------------------------------------------------------------------
    def add(self, row, timestamp, bytes change not None, *, log_index=None):
        """Add one change. Raises BadFormat for a malformed one, InvalidArgument for a row that is not there."""
        cdef Cursor cursor = cursor_of(change, <size_t> len(change))
        cdef ChangeCell cell
        cdef uint8_t type
        cdef int more = 1, status
        cdef DeltaFault fault = change_open(&cursor, &type)
        while fault == DELTA_FINE and more > 0:
            more = change_next(&cursor, &cell)
        if fault != DELTA_FINE or more < 0:
            raise_delta_fault(fault if fault != DELTA_FINE else DELTA_BAD_CELL, f"change of row {row}")
        status = self.put(row, timestamp, change, <uint32_t> len(change), INT64_MAX if log_index is None else log_index)
        if status == PUT_NO_SUCH_ROW:
            raise InvalidArgument(f"cannot change row {row}: the rowset has {self.row_count} rows")
        if status < 0:
            raise MemoryError()

    def is_deleted(self, row):
        """Whether the newest change of the row is a DELETE; None: no change of that row here."""
        found = self.last_is_delete(row)
        return None if found < 0 else bool(found)

    def write_to(self, DeltaCells cells not None, uint64_t first_row, *, size_t bytes_max=1 << 20):
        """Append the changes of rows from `first_row` on to `cells`, in file order, until they hold `bytes_max`.

        Returns the row to go on with, or None at the end. Changes that arrive meanwhile may be written or not.
        """
        cdef uint64_t row = first_row, end
        cdef ByteBuffer chain
        cdef uint32_t* page
        cdef int status = 0
        memset(&chain, 0, sizeof(ByteBuffer))
        try:
            with nogil:
                while row < <uint64_t> self.row_count and cells.bytes.size < bytes_max and status == 0:
                    page, end = _page_of(self, row), ((row >> PAGE_SHIFT) + 1) << PAGE_SHIFT
                    if page != NULL:
                        status = _write_page(self, page, row, end, cells, &chain)
                    row = end
        finally:
            buffer_free(&chain)
        if status < 0:
            raise MemoryError()
        return row if row < <uint64_t> self.row_count else None

    cdef StoreFacts facts(self) noexcept nogil:
        cdef StoreFacts found
        pthread_mutex_lock(&self.mutex)
        found.changes, found.deletes = self.changes, self.deletes
        found.lowest, found.highest, found.lowest_log_index = self.lowest, self.highest, self.lowest_log_index
        found.memory_bytes = self.arena.bytes_used + self.page_bytes
        pthread_mutex_unlock(&self.mutex)
        return found

    @property
    def change_count(self):
        return self.facts().changes

    @property
    def delete_count(self):
        return self.facts().deletes

    @property
    def memory_bytes(self):
        """Bytes in use: changes, pages and their table."""
        return self.facts().memory_bytes

    @property
    def min_timestamp(self):
        """The lowest timestamp, or None while empty."""
        cdef StoreFacts facts = self.facts()
        return facts.lowest if facts.changes else None

    @property
    def max_timestamp(self):
        cdef StoreFacts facts = self.facts()
        return facts.highest if facts.changes else None

    @property
    def min_log_index(self):
        """The lowest log index of a change in here, which its anchor holds, or None."""
        cdef StoreFacts facts = self.facts()
        return None if facts.lowest_log_index == INT64_MAX else facts.lowest_log_index

    def __len__(self):
        return self.facts().changes

    def to_list(self):
        """[(row, timestamp, type, {column id: cell or None})] in file order, for people and tests."""
        cdef ByteBuffer deltas
        cdef Delta* found
        cdef size_t i
        memset(&deltas, 0, sizeof(ByteBuffer))
        try:
            if self.collect(0, <uint64_t> self.row_count, &deltas) < 0:
                raise MemoryError()
            found = <Delta*> deltas.data
            return [(found[i].row, found[i].timestamp, *decode_change(found[i].change[:found[i].change_bytes]))
                    for i in range(deltas.size // sizeof(Delta))]
        finally:
            buffer_free(&deltas)


cdef inline size_t _find_chains(DeltaMemStore store, uint32_t* page, uint64_t first, uint64_t end, uint32_t* refs,
                                uint64_t* rows) noexcept nogil:
    """List the rows of a page that have changes, and return their number.

    Changes lie in the order of their arrival, so those of all rows are prefetched before the first is read.
    """
    cdef uint64_t word_first = first - first % WORD_BITS, row
    cdef uint32_t bits
    cdef size_t count = 0, i
    while word_first < end:
        bits = load_acquire(_bits_of(page, word_first))
        while bits:
            row = word_first + <uint64_t> lowest_bit(bits)
            rows[count] = row
            count += first <= row < end
            bits &= bits - 1
        word_first += WORD_BITS
    for i in range(count):
        refs[i] = load_acquire(&page[rows[i] & (PAGE_ROWS - 1)])
        prefetch(arena_at(&store.arena, refs[i]))
        prefetch(arena_at(&store.arena, refs[i]) + CACHE_LINE_BYTES)
    return count


cdef int _write_page(DeltaMemStore store, uint32_t* page, uint64_t first, uint64_t end, DeltaCells cells,
                     ByteBuffer* chain) except -2 nogil:
    """0, or -1: no memory. A row may have millions of changes, so only their references are gathered, in `chain`."""
    cdef uint32_t[PAGE_ROWS] refs
    cdef uint64_t[PAGE_ROWS] rows
    cdef uint32_t ref
    cdef ChangeNode* node
    cdef size_t i, left
    for i in range(_find_chains(store, page, first, end, refs, rows)):
        chain.size, ref = 0, refs[i]
        while ref:
            if buffer_append_fixed32(chain, ref):
                return -1
            ref = load_acquire(&(<ChangeNode*> arena_at(&store.arena, ref)).older)
        left = chain.size // sizeof(uint32_t)
        while left:
            left -= 1
            node = <ChangeNode*> arena_at(&store.arena, (<const uint32_t*> chain.data)[left])
            if cells.append(<uint32_t> rows[i], node.timestamp, _change(node), node.change_bytes) < 0:
                return -1
            drain_if_full(cells)
    return 0


cdef int collect_needed(DeltaMemStore store, uint64_t first, uint64_t end, uint64_t before, uint64_t since,
                        ByteBuffer* deltas) noexcept nogil:
    cdef Sieve sieve
    sieve.before, sieve.since = before, since
    return _collect_range(store, first, end, &sieve, deltas)


cdef int _collect_range(DeltaMemStore store, uint64_t first, uint64_t end, Sieve* sieve, ByteBuffer* deltas) noexcept nogil:
    cdef uint32_t[PAGE_ROWS] refs
    cdef uint64_t[PAGE_ROWS] rows
    cdef uint64_t page_end
    cdef uint32_t* page
    cdef size_t i
    end = min(end, <uint64_t> store.row_count)
    while first < end:
        page, page_end = _page_of(store, first), min(end, ((first >> PAGE_SHIFT) + 1) << PAGE_SHIFT)
        if page_end < end and _page_of(store, page_end) != NULL:
            prefetch(_bits_of(_page_of(store, page_end), page_end))
        if page != NULL:
            for i in range(_find_chains(store, page, first, page_end, refs, rows)):
                _collect_chain(store, rows[i], refs[i], sieve, deltas)
        first = page_end
    return -1 if deltas.failed else 0


cdef bint _is_needed(DeltaMemStore store, const Delta* delta, uint32_t older, Sieve* sieve) noexcept nogil:
    cdef Cursor change = cursor_of(delta.change, delta.change_bytes)
    cdef ChangeCell cell
    cdef uint8_t type = 0
    cdef bint is_needed
    if delta.timestamp >= sieve.before:
        return False
    is_needed = delta.timestamp >= sieve.since \
        and (older == 0 or (<ChangeNode*> arena_at(&store.arena, older)).timestamp < sieve.since)
    change_open(&change, &type)
    if type != CHANGE_UPDATE:
        is_needed |= not sieve.is_set[<size_t> COLUMN_IDS_NOTED]
        sieve.is_set[<size_t> COLUMN_IDS_NOTED] = True
    while change_next(&change, &cell) > 0:
        if cell.column_id >= COLUMN_IDS_NOTED:
            is_needed = True
        elif not sieve.is_set[cell.column_id]:
            is_needed = sieve.is_set[cell.column_id] = True
    return is_needed


cdef void _collect_chain(DeltaMemStore store, uint64_t row, uint32_t ref, Sieve* sieve, ByteBuffer* deltas) noexcept nogil:
    """Append a chain, oldest first."""
    cdef size_t low = deltas.size // sizeof(Delta), high, seen_count = 0
    cdef Delta delta
    cdef Delta* all_deltas
    cdef ChangeNode* node
    while ref:
        node = <ChangeNode*> arena_at(&store.arena, ref)
        delta.timestamp = node.timestamp
        delta.row = <uint32_t> row
        delta.change_bytes = node.change_bytes
        delta.change = _change(node)
        ref = load_acquire(&node.older)
        seen_count += 1
        if seen_count == SHORT_CHAIN and sieve != NULL:
            memset(sieve.is_set, 0, sizeof(sieve.is_set))
        if seen_count <= SHORT_CHAIN or sieve == NULL or _is_needed(store, &delta, ref, sieve):
            buffer_append(deltas, <const uint8_t*> &delta, sizeof(Delta))
    if deltas.failed:
        return
    all_deltas = <Delta*> deltas.data
    high = deltas.size // sizeof(Delta)
    while low + 1 < high:
        high -= 1
        delta = all_deltas[low]
        all_deltas[low] = all_deltas[high]
        all_deltas[high] = delta
        low += 1
