"""Finds the rowset and the delta store that a row operation applies to. Declared in targets.pxd."""


cdef StoreTag memrowset_tag(int64_t mrs_id) noexcept nogil:
    """mutated_stores = 3 { mrs_id = 1 }"""
    cdef StoreTag tag
    cdef uint8_t* end
    tag.data[0] = 0x1A
    tag.data[2] = 0x08
    end = put_varint(&tag.data[3], <uint64_t> mrs_id)
    tag.size = <size_t> (end - &tag.data[0])
    tag.data[1] = <uint8_t> (tag.size - 2)
    return tag


cdef StoreTag _delta_store_tag(int64_t rowset_id, int64_t dms_id) noexcept nogil:
    """mutated_stores = 3 { rs_id = 2, dms_id = 3 }"""
    cdef StoreTag tag
    cdef uint8_t* end
    tag.data[0] = 0x1A
    tag.data[2] = 0x10
    end = put_varint(&tag.data[3], <uint64_t> rowset_id)
    end[0] = 0x18
    end = put_varint(end + 1, <uint64_t> dms_id)
    tag.size = <size_t> (end - &tag.data[0])
    tag.data[1] = <uint8_t> (tag.size - 2)
    return tag


cdef class LiveRows:
    """Tracks which rows of a flushed rowset are live.

    Args:
        row_count: of the rowset; all are live.
    """

    def __cinit__(self, int64_t row_count):
        if row_count < 0:
            raise InvalidArgument(f"invalid row count for a rowset: {row_count}")
        self.row_count = row_count

    def __dealloc__(self):
        free(self.dead)

    cdef bint is_dead(self, int64_t row) noexcept nogil:
        return self.dead != NULL and (self.dead[row >> 3] >> (row & 7)) & 1

    cdef int mark_dead(self, int64_t row) noexcept nogil:
        if self.dead == NULL:
            self.dead = <uint8_t*> calloc(<size_t> (self.row_count >> 3) + 1, 1)
            if self.dead == NULL:
                return -1
        self.dead_count += not (self.dead[row >> 3] >> (row & 7)) & 1
        self.dead[row >> 3] |= <uint8_t> (1 << (row & 7))
        return 0

    def note_dead(self, int64_t first, bytes live not None):
        """Rows from `first` on whose byte is 0 are dead."""
        cdef const uint8_t* rows = <const uint8_t*> PyBytes_AS_STRING(live)
        cdef int64_t i, count = PyBytes_GET_SIZE(live)
        if first < 0 or first + count > self.row_count:
            raise InternalError(f"rows {first} to {first + count} are out of range for {self.row_count} rows")
        for i in range(count):
            if not rows[i] and self.mark_dead(first + i) < 0:
                raise MemoryError()

    def note_deletes(self, DeltaMemStore memory not None):
        """Rows whose last change in `memory` is a DELETE are dead."""
        cdef int64_t row
        if memory.row_count != self.row_count:
            raise InternalError(f"the DeltaMemStore covers {memory.row_count} rows, but the rowset has {self.row_count}")
        if not memory.delete_count:
            return
        for row in range(self.row_count):
            if memory.last_is_delete(<uint64_t> row) == 1 and self.mark_dead(row) < 0:
                raise MemoryError()

    def __getitem__(self, int64_t row):
        """Whether the row is live."""
        if not 0 <= row < self.row_count:
            raise InvalidArgument(f"row {row} is out of range for {self.row_count} rows")
        return not self.is_dead(row)


cdef class RowStore:
    """A rowset with the delta store that takes its changes.

    Args:
        finder: of its keys, for the applier alone.
        dms_id: what COMMITs name `memory` by.
        live: which rows are; shared with the stores that `memory` takes the place of.
        newest: the highest timestamp in its files; 0: they tell none.
        files: the DiskRowSet that `newest` was taken from.
    """

    def __cinit__(self, int64_t rowset_id, int64_t dms_id, KeyFinder finder not None, DeltaMemStore memory not None,
                  LiveRows live not None, uint64_t newest=0, files=None):
        if memory.row_count != live.row_count or rowset_id < 0 or dms_id < 0:
            raise InternalError(f"delta store {dms_id} does not match rowset {rowset_id}")
        self.rowset_id, self.dms_id, self.newest = rowset_id, dms_id, newest
        self.finder, self.memory, self.live, self.files = finder, memory, live, files
        self.tag = _delta_store_tag(rowset_id, dms_id)


cdef class RowStores:
    """Finds rowsets by key range, with a flattened interval tree.

    Args:
        stores: of rowsets that have rows.
        inherited: ids of the rowsets among them that are being compacted, in the second half of it.
    """

    def __cinit__(self, stores=(), inherited=()):
        cdef RowStore store
        cdef Py_ssize_t i
        self.keeps = sorted((s for s in stores if s.live.row_count), key=_first_key_of_store)
        self.count = len(self.keeps)
        self.places = <StorePlace*> calloc(<size_t> self.count + 1, sizeof(StorePlace))
        self.ranges = <KeyRange*> calloc(<size_t> self.count + 1, sizeof(KeyRange))
        if self.places == NULL or self.ranges == NULL:
            raise MemoryError()
        for i in range(self.count):
            store = self.keeps[i]
            self.places[i].store = <void*> store
            self.places[i].inherited = store.rowset_id in inherited
            self.newest = max(self.newest, store.newest)
            self.ranges[i].low, self.ranges[i].low_bytes = store.finder.low, store.finder.low_bytes
            self.ranges[i].high, self.ranges[i].high_bytes = store.finder.high, store.finder.high_bytes
        ranges_link(self.ranges, self.count)

    def __dealloc__(self):
        free(self.places)
        free(self.ranges)

    cdef bint spans(self, const uint8_t* key, size_t size) noexcept nogil:
        return self.count and ranges_reach(self.ranges, self.count - 1, key, size) and ranges_end(self.ranges, 1, key, size)

    cdef int find(self, const uint8_t* key, size_t size, uint64_t key_hash, bint live_only, StorePlace** found,
                  int64_t* row) except -1 nogil:
        cdef Py_ssize_t at = ranges_end(self.ranges, self.count, key, size)
        found[0] = NULL
        while at and ranges_reach(self.ranges, at - 1, key, size):
            at -= 1
            row[0] = (<RowStore> self.places[at].store).finder.find(key, size, key_hash)
            if row[0] >= 0 and not (live_only and (<RowStore> self.places[at].store).live.is_dead(row[0])):
                found[0] = &self.places[at]
                break
        return 0

    cdef bint has_newer(self, const uint8_t* key, size_t size, uint64_t key_hash, uint64_t timestamp) except -1 nogil:
        cdef Py_ssize_t at = ranges_end(self.ranges, self.count, key, size) if self.newest >= timestamp else 0
        cdef int64_t row
        while at and ranges_reach(self.ranges, at - 1, key, size):
            at -= 1
            if (<RowStore> self.places[at].store).newest < timestamp:
                continue
            row = (<RowStore> self.places[at].store).finder.find(key, size, key_hash)
            if row >= 0:
                with gil:
                    if (<RowStore> self.places[at].store).files.has_change_since(row, timestamp):
                        return True
        return False

    def __len__(self):
        return self.count


def _first_key_of_store(RowStore store not None):
    return store.finder.min_key, store.rowset_id
