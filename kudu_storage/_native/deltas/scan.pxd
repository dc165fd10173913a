"""Reads the deltas of several stores incrementally, as one ordered sequence, for compactions. See scan.pyx."""

cdef struct DeltaPiece:
    BlockBuffers* block                     # whose bytes the deltas point into
    Delta* deltas
    DeltaPiece* before

cdef class DeltaScan:
    """Iterates over one store's deltas, in UNDO or REDO order. One chunk is in memory at a time."""
    cdef readonly bint undo
    cdef readonly int64_t row_count         # of the rowset
    cdef const Delta* deltas                # the piece in hand
    cdef Py_ssize_t count, at
    cdef bint started
    cdef Delta before                       # the last of the piece before, without its change
    # Puts the next piece in hand; 0 deltas: the end. May block on disk.
    cdef int load(self) except -1 nogil
    # The caller points into no piece before the one in hand any more.
    cdef void forget(self) noexcept nogil
    cdef int _load_checked(self) except -1 nogil
    cdef int _refuse_order(self) except -1 with gil

cdef class FileDeltas(DeltaScan):
    cdef ColumnCursor cursor
    cdef uint32_t leaf                      # the next one
    cdef DeltaPiece* piece                  # the one in hand; behind it those that the caller may still point into
    cdef int _add_piece(self, int64_t cell_count) except -1 nogil
    cdef int _refuse(self, DeltaFault fault, Py_ssize_t number) except -1 with gil

cdef class MemoryDeltas(DeltaScan):
    cdef readonly DeltaMemStore store
    cdef uint64_t row                       # the next one
    cdef ByteBuffer collected

cdef class DeltaMerge:
    """Merges the deltas of `scans`. Those with equal row and timestamp keep the order of the scans."""
    cdef readonly bint undo
    cdef readonly list scans
    cdef void** raw                         # the scans, borrowed
    cdef int32_t scan_count
    cdef int32_t* heap                      # numbers of scans that have a delta, the next one's first
    cdef int32_t size
    cdef bint started
    # The delta in hand, or NULL: the end. Its change stays where it is until release().
    cdef int peek(self, const Delta** delta) except -1 nogil
    cdef int step(self) except -1 nogil
    # The caller points into no delta that was stepped over any more.
    cdef void release(self) noexcept nogil
    cdef bint _less(self, int32_t a, int32_t b) noexcept nogil
    cdef void _sift(self, int32_t at) noexcept nogil
    cdef int _start(self) except -1 nogil
