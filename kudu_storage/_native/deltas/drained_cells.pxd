"""The cells of a delta file, which go to that file while a flush or compaction still produces them."""

cdef enum:
    DRAIN_BYTES = 1 << 20

cdef class DrainedCells(DeltaCells):
    cdef object write

cdef int drain(DeltaCells cells) except -1 nogil


# Call it after an append. It may block on disk, and does nothing to other DeltaCells than DrainedCells.
cdef inline int drain_if_full(DeltaCells cells) except -1 nogil:
    return drain(cells) if cells.bytes.size >= DRAIN_BYTES else 0
