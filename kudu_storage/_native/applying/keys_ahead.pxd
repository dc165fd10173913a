"""Looks up the keys of upcoming writes in the flushed rowsets, in key order and one rowset at a time.

Each bloom filter is then fetched once for all of its keys, and each block of keys is decoded once for all of its rows,
whatever order the writes have them in.

A place is that of the key in its rowset, where rows never move: it holds whatever is applied in between. A row that was live
when it was found may be dead when its turn comes, never the other way.
May not touch: the log, rows. One thread at a time; reads column files.
"""

cdef struct KeyPlace:
    StorePlace* store           # the rowset that has the key; NULL: none has
    int64_t row                 # there
    uint64_t prefix             # of the key, for prefetching

cdef class KeysAhead:
    cdef ByteBuffer keys            # one behind the other
    cdef ByteBuffer wanted          # WantedKey
    cdef ByteBuffer places          # KeyPlace of each row
    cdef BlockRun filters           # of the bloom file that is being read
    # Forgets all rows, and frees the memory of a large batch.
    cdef void clear(self) noexcept nogil
    # How many rows were added since clear(): the next one's number.
    cdef int64_t count(self) noexcept nogil
    # A row that is in that store or in none; NULL: in the one in which it is live.
    cdef void add(self, StorePlace* store, const uint8_t* key, size_t size, uint64_t prefix) noexcept nogil
    # A row that is not to be looked for.
    cdef void add_none(self) noexcept nogil
    # Finds all that were added. A lack of memory is raised here.
    cdef int seek(self, RowStores stores) except -1 nogil
    # What seek() found for the row of that number; NULL: there is none of that number.
    cdef const KeyPlace* place(self, int64_t number) noexcept nogil
