"""Applies writes in log order, to a MemRowSet or to the delta stores of flushed rowsets. New writes, writes of a log that is
replayed, and writes that a leader sent all go this way.

- Operations come in index order, each once, from one thread at a time; readers may run beside it.
- judge.pxd decides what becomes of a row.
- A write without a COMMIT gets one: `commit` has its results. What a COMMIT says already is trusted: the row is in the
  store that it names, and what names flushed stores alone is passed over. Nothing is written down then. A row of a rowset
  that is later than the superblock is changed wherever it is live.
- A row is live in one place at most. Without a COMMIT it is looked for in the MemRowSet, then in the one that is being
  flushed, then in the rowsets (key range, bloom filter, key index). A key that is live nowhere is inserted into the
  MemRowSet.
- Changes of a row that is being copied to a new rowset go to both places, and its result names both: the frozen
  MemRowSet's once it has output rowsets, those of rowsets that are `inherited`.
- Limits of sizes are for new writes, which each replica checks against its own, as in Kudu. A write that a log has with its
  COMMIT was taken by a server with limits that no file tells.
- A log that was not synced can lose a COMMIT, and the operations after it, although their rows were flushed. Where that is proven
  (tablet/bootstrap/lost_tail.py), an operation is not applied to a row whose own flushed history has reached its timestamp. The
  writes to one row have rising timestamps; the writes to one rowset do not.
- Where the rowsets are not at hand (`is_log_alone`), all rows are those of the MemRowSet. A key that is not there is then
  unknown if operations before the log are missing (judge.pxd).
- A replay may have written its earlier MemRowSets to rowsets that no COMMIT knows (`spilled`). A row that is sought in the
  MemRowSet, and is not live there, is sought in those, and counts as one of the MemRowSet.
"""

# What apply_write() returns.
cdef enum:
    APPLIED = 0
    APPLY_MEMORY = -1
    APPLY_MALFORMED = -2        # `trouble.detail`: a DecodeStatus
    APPLY_RESULT_COUNT = -3     # the COMMIT has fewer or more results than there are rows
    APPLY_CONTRADICTION = -4    # it says that a row changed which cannot have
    APPLY_INVALID = -5          # the same of a row that any server refuses; `trouble.detail`: its RowFault
    APPLY_NO_OUTPUT = -6        # a row's second place was not found: a bug
    APPLY_RAISED = -9

# As `first_ahead`: the thread has an allowance and may not wait for the disk. apply_write() then raises BlockingIOError,
# before it has changed anything, unless it has few keys to find and finds them at once.
cdef enum:
    FIND_AT_ONCE = -2

cdef struct WriteOperation:
    int64_t index
    uint64_t timestamp
    Slice rows                  # both of a RowOperationsPB
    Slice indirect
    const ProjectionInfo* projection
    int64_t auto_counter        # of the auto-incrementing column, before the first row
    Slice results               # the TxResultPB of its COMMIT
    bint has_commit
    uint32_t cell_bytes_max     # of rows of a new write; 0: there is no limit, for either
    size_t key_bytes_max        # of rows that it inserts
    bint may_be_flushed         # it has no COMMIT, and the log has lost COMMITs of flushed operations
    int64_t first_ahead         # number of its first row in `ahead`; -1: its rows were not looked for

cdef struct Trouble:
    int64_t row                 # the operation's number in its write
    int32_t detail

cdef struct Counts:
    int64_t inserted
    int64_t updated
    int64_t deleted
    int64_t failed
    int64_t ignored
    int64_t flushed             # passed over: a flushed store has what was done
    int64_t unknown             # of rows whose content the log does not tell
    int64_t earlier             # changes of rows that an operation before the log must have made

# Rows of one write that were not refused, as its response counts them.
cdef enum:
    KIND_INSERT = 0
    KIND_UPSERT = 1
    KIND_UPDATE = 2
    KIND_DELETE = 3
    KIND_COUNT = 4

cdef struct WriteMetrics:
    int64_t[KIND_COUNT] successful
    int64_t[KIND_COUNT] errors_ignored

# The sums over all writes without a COMMIT, which are those that were not applied before a restart.
cdef struct OperationCounts:
    WriteMetrics rows
    int64_t upserts_as_updates
    int64_t duplicate_keys

cdef class Applier:
    cdef MemRowSet rows
    cdef MemRowSet frozen           # takes changes of its live rows, no new ones; or None
    cdef RowStores stores
    cdef RowStores frozen_outputs   # the rowsets that `frozen` becomes: changes of its rows go there as well; or None
    cdef RowStores outputs          # the same for the inherited ones of `stores`
    cdef StoreTag rows_tag
    cdef StoreTag frozen_tag
    cdef RowLayout layout
    cdef const LayoutInfo* info
    cdef RowScratch scratch
    cdef CommitWriter commit
    cdef ByteBuffer change          # of the row in hand, for a delta store
    # For writes with a COMMIT:
    cdef NamedStores named          # None: there are none
    cdef StorePlace** named_places  # in `stores`, by the place of a rowset in `named`; NULL: it has no row
    cdef bint is_log_alone          # The rowsets are not at hand, so all rows are in the MemRowSet.
    cdef object before_search       # called once before a row is sought in all stores, whose LiveRows it completes; or None
    cdef uint64_t marked_time       # of the latest write above `named.flushed_until` whose changes are marked as flushed; 0: none
    cdef RowKnowledge absent        # what is known of a key that is nowhere
    cdef MemRowSet spared           # rows of these keys stay as they are; or None
    # Rows found before their turn:
    cdef KeysAhead ahead
    cdef bint seeks_ahead           # many rows of the last write without a COMMIT had to be sought on disk
    cdef int64_t sought             # rows of the write in hand that had to be
    cdef Counts totals
    cdef WriteMetrics metrics       # of the last write without a COMMIT
    cdef OperationCounts operations
    cdef readonly int64_t auto_counter      # the highest id of the auto-incrementing column that any write has shown
    cdef Trouble trouble            # of the last write that could not be applied
    # The rowsets to which a replay has written its earlier MemRowSets.
    cdef RowStores spilled
    cdef KeysAhead spilled_ahead    # numbered as `ahead` is
    cdef int64_t spilled_number     # of the row in hand, in `spilled_ahead`; -1: it was not looked for

    cdef int apply_write(self, const WriteOperation* write) except APPLY_RAISED nogil
    # From now on rows are of this layout.
    cdef int use_layout(self, RowLayout layout) except -1
    # Writes with a COMMIT are to come, until place() is called; `named` tells of the stores that it names.
    cdef int follow(self, NamedStores named, bint is_log_alone) except -1
    # Raises the error that a status of apply_write() stands for.
    cdef int raise_trouble(self, int status, int64_t term, int64_t index) except -1
