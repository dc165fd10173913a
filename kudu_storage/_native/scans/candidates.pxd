"""The rows of a rowset that a scan's predicates may let pass, known without reading them. See candidates.pyx."""
cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t

from kudu_storage._native.columns.predicates cimport ColumnTests
from kudu_storage._native.rows.layout cimport RowLayout

@cython.final
cdef class CandidateRows:
    """Used by one thread."""
    cdef RowLayout layout
    cdef ColumnTests tests
    cdef uint64_t row_count                 # of the rowset
    cdef uint64_t first, end                # the rows that it knows about
    cdef uint64_t zone_rows
    cdef uint64_t first_zone, end_zone
    cdef uint64_t* vetoes                   # for each zone from first_zone on, the bits of the columns that exclude it
    cdef uint64_t* bits                     # for each column of the layout, its bit, or 0 if it excludes nothing
    cdef int32_t bit_count
    cdef readonly bint excludes_some
    # Clears picked[i] of the rows first + i that are no candidates. They must be rows that it knows about.
    cdef void keep(self, uint64_t first, uint64_t count, uint8_t* picked) noexcept nogil
