"""Applies deltas to base data, giving rows [first, end) of a rowset at a snapshot. See docs/internals/tablet.md, Visibility.

A batch is prepared once: liveness of each row, and for each column the cells that change, by ascending row. Columns are
then patched one by one, so that those not wanted yet cost nothing.
"""

cdef struct CellUpdate:
    uint32_t row                # in the batch
    uint32_t size
    const uint8_t* data         # NULL: NULL. In a DeltaRun's or DeltaMemStore's memory, which the applier keeps alive.

cdef struct Entry:
    const Delta* delta
    uint8_t redo

# Puts one row's relevant deltas into the order in which they are applied. Given in the order of stores and files, equal
# timestamps stay as they are.
cdef void order_entries(Entry* entries, size_t count) noexcept nogil

cdef struct Problem:
    DeltaFault fault
    uint64_t row                # ordinal in the rowset
    uint64_t timestamp

cdef class DeltaApplier:
    cdef readonly RowLayout layout
    cdef readonly Snapshot snapshot
    cdef readonly Snapshot since            # of a diff scan, else None
    cdef object deleted_column              # name, or None
    cdef object out_schema
    # Of the batch in hand:
    cdef readonly int64_t first_row
    cdef readonly int64_t row_count
    cdef readonly int64_t shown_count
    cdef uint8_t* live                      # by row of the batch: 1 live, 0 dead
    cdef uint8_t* shown                     # 1: part of the result
    cdef ByteBuffer* updates                # by column: CellUpdate
    cdef int32_t column_count               # of `updates`; the garbage collector may clear `layout` before it is freed
    cdef list keeps                         # what the updates point into
    # Room:
    cdef uint8_t* flags                     # live and shown
    cdef uint32_t* counts
    cdef int64_t row_capacity
    cdef ByteBuffer entries
    cdef ByteBuffer slices
    cdef ByteBuffer memory_deltas
    cdef ByteBuffer marks
    cdef Problem problem

    # Columns that the batch changes, rows that it shows: patch column `column` of `base`, which has row_count rows, into
    # column `target` of `out`, keeping the shown rows only. 0, or -1: no memory, or 2 GiB exceeded.
    cdef int patch(self, int32_t column, const ColumnBuffers* base, BlockBuffers* out, int32_t target) noexcept nogil
