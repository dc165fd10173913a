"""Checks the stores that a log's COMMITs refer to against the superblock. Declared in named_stores.pxd."""


cdef class NamedStores:
    """The stores that a log's COMMITs refer to, and which of them are flushed."""

    def __cinit__(self, last_durable_mrs_id=None, rowsets=(), closed_transactions=()):
        cdef RecordedRowSet* rowset
        self.knows_flushed = last_durable_mrs_id is not None
        self.last_durable_mrs_id = last_durable_mrs_id if self.knows_flushed else 0
        self.highest_memrowset = self.highest_rowset = self.highest_listed = self.lowest_active = self.later_rowset = -1
        self.flushed_until, self.backup_index = UINT64_MAX, INT64_MAX
        self.rowsets = <RecordedRowSet*> calloc(len(rowsets) + 1, sizeof(RecordedRowSet))
        self.closed = <int64_t*> calloc(len(closed_transactions) + 1, sizeof(int64_t))
        if self.rowsets == NULL or self.closed == NULL:
            raise MemoryError()
        for txn_id in sorted(closed_transactions):
            self.closed[self.closed_count] = txn_id
            self.closed_count += 1
        for rowset_id, durable in rowsets:
            rowset = &self.rowsets[self.rowset_count]
            rowset.id, rowset.last_durable_dms_id, rowset.highest_dms_id = rowset_id, durable, -1
            self.rowset_count += 1
            self.highest_listed = max(self.highest_listed, rowset.id)

    def __dealloc__(self):
        free(self.rowsets)
        free(self.closed)

    cdef bint is_active(self, const StoreName* store, Py_ssize_t* rowset) noexcept nogil:
        cdef Py_ssize_t i
        rowset[0] = -1
        if store.transaction >= 0:
            return not _is_closed(self, store.transaction)
        if store.memrowset >= 0:
            return store.memrowset > self.last_durable_mrs_id
        for i in range(self.rowset_count):
            if self.rowsets[i].id == store.rowset:
                rowset[0] = i
                return store.delta_store > self.rowsets[i].last_durable_dms_id
        return False

    cdef int read(self, Slice result, RowResult* out) noexcept nogil:
        cdef Cursor cursor = cursor_of(result.data, result.size)
        cdef StoreName store
        cdef Py_ssize_t rowset
        cdef int more
        cdef bint is_any_known = False
        out.active_count = 0
        out.rowset = out.unlisted = -1
        if outcome_of(result, &out.outcome) < 0:
            return -1
        while True:
            more = next_store(&cursor, &store)
            if more < 0:
                return -1
            if more == 0:
                break
            if self.is_active(&store, &rowset):
                out.active_count += 1
                out.rowset = rowset
                if store.transaction < 0 <= store.memrowset and not 0 <= self.lowest_active <= store.memrowset:
                    self.lowest_active = store.memrowset
            if rowset >= 0 or store.rowset < 0 or store.transaction >= 0:
                is_any_known = True
            elif out.unlisted < 0:
                out.unlisted = store.rowset
            if store.transaction < 0:
                self.highest_memrowset = max(self.highest_memrowset, store.memrowset)
            self.highest_rowset = max(self.highest_rowset, store.rowset)
            if rowset >= 0:
                self.rowsets[rowset].highest_dms_id = max(self.rowsets[rowset].highest_dms_id, store.delta_store)
        if is_any_known or out.outcome != OUTCOME_MUTATED:
            out.unlisted = -1
        if 0 < result.size <= RESULT_BYTES_KNOWN_MAX:
            memcpy(self.known, result.data, result.size)
            self.known_bytes = result.size
            self.known_result = out[0]
        return 1

    cdef RowSetOrder judge_unlisted(self, int64_t rowset_id, bint is_live, int64_t holder) noexcept nogil:
        cdef RowSetOrder order = ORDER_EARLIER
        if is_live and holder < rowset_id:
            order = ORDER_LATER
            if self.later_rowset < 0:
                self.later_rowset = rowset_id
        elif not is_live and rowset_id > self.highest_listed:
            order = ORDER_ROW_MISSING       # Either the row's DELETE is flushed, or the log lacks its INSERT.
        self.unlisted[rowset_id % UNLISTED_KNOWN_MAX] = UnlistedRowSet(rowset_id, order)
        return order

    def is_flushed(self, memrowset_id, rowset_id, dms_id):
        cdef StoreName store
        cdef Py_ssize_t rowset
        store.memrowset = -1 if memrowset_id is None else memrowset_id
        store.rowset = -1 if rowset_id is None else rowset_id
        store.delta_store = -1 if dms_id is None else dms_id
        store.transaction = -1
        return not self.is_active(&store, &rowset)

    @property
    def highest_memrowset_id(self):
        return self.highest_memrowset

    @property
    def lowest_active_memrowset_id(self):
        return self.lowest_active

    @property
    def later_rowset_id(self):
        return self.later_rowset

    @property
    def highest_rowset_id(self):
        return self.highest_rowset

    @property
    def delta_store_ids(self):
        cdef Py_ssize_t i
        return [(self.rowsets[i].id, self.rowsets[i].highest_dms_id) for i in range(self.rowset_count)
                if self.rowsets[i].highest_dms_id >= 0]


cdef bint _is_closed(NamedStores self, int64_t txn_id) noexcept nogil:
    cdef Py_ssize_t first = 0, end = self.closed_count, middle
    while first < end:
        middle = (first + end) >> 1
        if self.closed[middle] < txn_id:
            first = middle + 1
        else:
            end = middle
    return first < self.closed_count and self.closed[first] == txn_id
