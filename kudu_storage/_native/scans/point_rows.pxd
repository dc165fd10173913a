"""One flushed rowset, for reads of single rows by key. See point_rows.pyx."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t

from kudu_storage._native.cfile.block_cache cimport CachedBlock
from kudu_storage._native.cfile.reader cimport CFileReader
from kudu_storage._native.columns.block cimport BlockBuffers
from kudu_storage._native.deltas.memstore cimport DeltaMemStore
from kudu_storage._native.rows.mvcc cimport SnapshotInfo
from kudu_storage._native.rows.row_cells cimport FoundCell
from kudu_storage._native.scans.row_changes cimport RowDeltas
from kudu_storage._native.rows.layout cimport RowLayout
from kudu_storage._native.scans.rowset cimport KeyFinder

# What a cell of base data points into, for as long as it is looked at.
cdef struct CellOwner:
    CachedBlock* unpacked
    BlockBuffers* read

cdef void cell_owner_release(CellOwner* owner) noexcept nogil

cdef class StoredRows:
    """One flushed rowset, for point reads. Threads share it under the GIL, which is released for file reads.

    Without `waits` a method raises BlockingIOError in the place of reading a file.
    """
    cdef readonly RowLayout layout
    cdef readonly int64_t row_count
    cdef tuple finder_arguments
    cdef KeyFinder idle                     # a finder that no thread uses just now, or None
    cdef list files                         # by column of the layout: its CFileReader, or None
    cdef list deltas                        # a DeltaFinder for each delta file, REDO files oldest first
    cdef DeltaMemStore memory
    cdef DeltaMemStore flushing             # the one before `memory`, or None
    # The row of a key, dead or live, or KEY_ABSENT. If it `keeps` its blocks for the next key, call release() soon.
    cdef int64_t find(self, const uint8_t* key, size_t size, uint64_t key_hash, bint waits, bint keeps) except -2
    cdef void release(self) noexcept
    # Whether the row is live at the snapshot; cells that deltas change are filled, and point into `found`, others are unset.
    cdef bint settle(self, uint64_t row, const SnapshotInfo* snapshot, RowDeltas* found, FoundCell* cells,
                     bint waits) except -1
    # The cell as it is in the base data, or False if its block is not unpacked. `owner` is to be released once the cell
    # was looked at.
    cdef bint unpacked_cell(self, int32_t column, uint64_t row, FoundCell* cell, CellOwner* owner) except -1
    # The same for any cell.
    cdef int read_cell(self, int32_t column, uint64_t row, FoundCell* cell, CellOwner* owner, bint waits) except -1
    # Has the kernel read the block of a cell, unless the cache has it.
    cdef int prefetch_cell(self, int32_t column, uint64_t row) except -1
    cdef int _default(self, int32_t column, FoundCell* cell) except -1
