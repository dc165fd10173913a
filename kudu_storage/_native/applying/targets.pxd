"""The write path's view of flushed rowsets: which one has a key, whether the row is live, and where its deltas go.

- A row is live unless its base was written dead or a DELETE came since: LiveRows knows the latest state, files and memory
  together, and is kept true by the applier that puts changes into the store. It takes a bit a row once one is dead.
- A key may be in several rowsets and is live in at most one.
- A table of stores never changes; another view has another table, of the same stores.
One thread at a time: the applier's.
"""

# A store as COMMITs name it: mutated_stores = 3 of an OperationResultPB.
cdef struct StoreTag:
    uint8_t[32] data
    size_t size


cdef class LiveRows:
    cdef uint8_t* dead                      # a bit a row; NULL: all are live
    cdef readonly int64_t row_count
    cdef readonly int64_t dead_count
    cdef bint is_dead(self, int64_t row) noexcept nogil
    cdef int mark_dead(self, int64_t row) noexcept nogil        # 0, or -1: no memory

cdef class RowStore:
    cdef readonly int64_t rowset_id
    cdef readonly int64_t dms_id
    cdef readonly KeyFinder finder
    cdef readonly DeltaMemStore memory
    cdef readonly LiveRows live
    cdef readonly uint64_t newest           # timestamp in its files; 0: none
    cdef object files                       # its DiskRowSet, for has_newer(); None if `newest` is 0
    cdef StoreTag tag

cdef struct StorePlace:
    void* store                             # a RowStore; the table keeps it
    bint inherited                          # a change of a row here concerns the new rowsets, too

cdef class RowStores:
    cdef list keeps
    cdef StorePlace* places                 # by first key
    cdef KeyRange* ranges                   # the same places
    cdef Py_ssize_t count
    cdef uint64_t newest                    # timestamp in any of their files
    # Whether the files of any store hold a change of this key's row at that timestamp or later. May take the GIL.
    cdef bint has_newer(self, const uint8_t* key, size_t size, uint64_t key_hash, uint64_t timestamp) except -1 nogil
    # Whether the key lies between the least and the greatest key of all stores.
    cdef bint spans(self, const uint8_t* key, size_t size) noexcept nogil
    # The store that has the key (NULL: none), and the row. live_only: only a live row counts.
    # Its result is no pointer, since a NULL that may stand for an exception would take the GIL for each new key.
    cdef int find(self, const uint8_t* key, size_t size, uint64_t key_hash, bint live_only, StorePlace** found,
                  int64_t* row) except -1 nogil
