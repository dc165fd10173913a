"""Counts the entries of a log, trusted or not. It does not know whether an operation is applied.

One thread at a time.
"""

cdef enum:
    OP_TYPE_COUNT = 8


cdef inline void count_entry(LogTally tally, const LogEntry* entry) noexcept nogil:
    """An entry that names an operation."""
    if entry.type != ENTRY_REPLICATE:
        tally.commits += 1
        tally.committed = max(tally.committed, entry.index)
        return
    tally.replicates += 1
    if 0 <= entry.op_type < OP_TYPE_COUNT:
        tally.by_type[entry.op_type] += 1
    if tally.min_index < 0 or entry.index < tally.min_index:
        tally.min_index = entry.index
    tally.max_index = max(tally.max_index, entry.index)
    tally.last_term, tally.last_index = entry.term, entry.index
    tally.last_timestamp = max(tally.last_timestamp, entry.timestamp)
    if tally.replicates == 1:
        tally.first_timestamp = entry.timestamp


cdef class LogTally:
    cdef readonly int64_t entries
    cdef readonly int64_t replicates
    cdef readonly int64_t commits
    cdef int64_t by_type[OP_TYPE_COUNT]
    cdef int64_t min_index              # since take_index_range(); -1: none
    cdef int64_t max_index
    cdef int64_t last_term              # of the last REPLICATE
    cdef int64_t last_index
    cdef readonly int64_t committed
    cdef readonly uint64_t first_timestamp
    cdef readonly uint64_t last_timestamp

    def __cinit__(self):
        self.min_index = self.max_index = -1

    @property
    def ops_by_type(self):
        return {i: self.by_type[i] for i in range(OP_TYPE_COUNT) if self.by_type[i]}

    @property
    def last_opid(self):
        return (self.last_term, self.last_index) if self.replicates else None

    def take_index_range(self):
        found = None if self.min_index < 0 else (self.min_index, self.max_index)
        self.min_index = self.max_index = -1
        return found
