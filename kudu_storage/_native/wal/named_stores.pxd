"""Checks the stores that a log's COMMITs refer to against the tablet's superblock.

- A MemRowSet is flushed when its id is at or below the superblock's last durable one, a delta store when its id is at or
  below that of its rowset. A transaction's MemRowSet has no id in that order: it is active until the superblock closes the
  transaction. This module alone decides it.
- The highest ids that were named are kept: new stores get higher ones.
- A rowset that the superblock does not list was either compacted before it or written after it, in which case its changes
  are not flushed. Its id does not tell which, but a row that it held does: rows move only from MemRowSets to rowsets, and
  from rowsets to ones with higher ids. So the rowset is later if and only if replay has the row live in the MemRowSet, or
  in a rowset with a lower id.
- A write that came after a backup is in none of its stores, whatever its COMMIT names or a restart has marked: the source
  and the backup may both have used an id again. Its rows are found by key.
"""

cdef enum:
    RESULT_BYTES_KNOWN_MAX = 32
    UNLISTED_KNOWN_MAX = 256    # a verdict that is forgotten is reached again

cdef enum RowSetOrder:
    ORDER_UNKNOWN = 0
    ORDER_ROW_MISSING = 1       # unknown, and a row that it held was live nowhere
    ORDER_EARLIER = 2
    ORDER_LATER = 3

cdef struct UnlistedRowSet:
    int64_t id
    RowSetOrder order

# What a COMMIT says of one row operation.
cdef struct RowResult:
    RowOutcome outcome
    int32_t active_count        # stores that it changed and that are not flushed
    Py_ssize_t rowset           # of the last of them: its place among the superblock's rowsets, or -1: the MemRowSet
    int64_t unlisted            # the first rowset, if it changed only rowsets that the superblock does not list; else -1

cdef struct RecordedRowSet:
    int64_t id
    int64_t last_durable_dms_id
    int64_t highest_dms_id      # that a COMMIT names; -1: none

cdef class NamedStores:
    cdef readonly bint knows_flushed
    cdef int64_t last_durable_mrs_id
    cdef RecordedRowSet* rowsets        # in the superblock's order
    cdef readonly Py_ssize_t rowset_count
    cdef int64_t* closed                # ids of transactions that were aborted or flushed, ascending
    cdef Py_ssize_t closed_count
    cdef int64_t highest_memrowset
    cdef int64_t highest_rowset
    cdef int64_t highest_listed
    cdef int64_t lowest_active          # MemRowSet that was named; -1: none
    cdef UnlistedRowSet[UNLISTED_KNOWN_MAX] unlisted    # by the lowest bits of their ids
    cdef int64_t later_rowset           # the first unlisted one that is known to be later than the superblock; -1: none
    cdef public uint64_t flushed_until  # the rows of later writes are looked at even if a restart has marked them as flushed
    cdef public int64_t backup_index    # the last operation that a backup's stores can hold
    # The last OperationResultPB and what it says: rows of one operation, and of many, mostly have the same.
    cdef uint8_t[RESULT_BYTES_KNOWN_MAX] known
    cdef size_t known_bytes             # 0: none
    cdef RowResult known_result
    # Whether a store is not flushed. `rowset` gets its rowset's place among the superblock's, or -1.
    cdef bint is_active(self, const StoreName* store, Py_ssize_t* rowset) noexcept nogil
    # Takes apart an OperationResultPB: 1, or -1: malformed.
    cdef int read(self, Slice result, RowResult* out) noexcept nogil
    # Decide by one of its rows whether an unlisted rowset is later than the superblock. `holder` is the rowset in which
    # the row is live, or -1 for the MemRowSet.
    cdef RowSetOrder judge_unlisted(self, int64_t rowset_id, bint is_live, int64_t holder) noexcept nogil


cdef inline bint follows_backup(NamedStores stores, int64_t index, uint64_t timestamp) noexcept nogil:
    """Whether a write came after the backup. The timestamp matters for a copy whose log has lost flushed operations."""
    return index > stores.backup_index and timestamp > stores.flushed_until


cdef inline RowSetOrder order_of(NamedStores stores, int64_t rowset_id) noexcept nogil:
    """What is known so far of an unlisted rowset. A RowResult without one counts as earlier."""
    cdef const UnlistedRowSet* known
    if rowset_id < 0:
        return ORDER_EARLIER
    known = &stores.unlisted[rowset_id % UNLISTED_KNOWN_MAX]
    return known.order if known.id == rowset_id else ORDER_UNKNOWN


cdef inline int next_row(NamedStores stores, Cursor* results, RowResult* out) noexcept nogil:
    """What a COMMIT's TxResultPB says of the next row operation: 1; 0: there is none; -1: malformed."""
    cdef Slice result
    cdef int status = next_result(results, &result)
    if status <= 0:
        return status
    if 0 < result.size == stores.known_bytes and memcmp(result.data, stores.known, result.size) == 0:
        out[0] = stores.known_result
        return 1
    return stores.read(result, out)
