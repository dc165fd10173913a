"""Reads operations of one segment by index. See extent.pyx."""
from libc.stdint cimport int64_t, uint8_t, uint64_t

from kudu_storage._native.base.cipher cimport AesKey
from kudu_storage._native.wal.batch cimport Batch
from kudu_storage._native.wal.segment cimport BatchChunk

cdef enum:
    READ_BYTES_MAX = 256 << 10      # of one read, unless a batch is larger. It stays in the CPU's cache.

# Where a search ended without its operation.
cdef struct SearchEnd:
    int64_t offset
    int64_t found                   # the later operation that the batch there has instead, or 0

cdef class SegmentDescriptor:
    cdef int fd

cdef class ExtentChunk(BatchChunk):
    cdef Batch* memory              # holds `data`
    cdef int64_t end_offset         # in the file, after the last batch

cdef class Extent:
    cdef readonly object segment    # a wal.reader.Segment without its descriptor
    cdef readonly int64_t first
    cdef readonly int64_t last
    cdef readonly int64_t end_offset
    cdef int64_t sequence
    cdef int64_t first_offset
    cdef size_t skipped_bytes       # of the first batch, which belong to the previous extent
    cdef bint is_active             # `last` and `end_offset` follow the writer
    cdef int codec
    cdef int64_t header_bytes
    cdef AesKey key
    # the file
    cdef SegmentDescriptor descriptor       # None: each reader opens the file
    cdef bint keeps_descriptor
    cdef bytes path
    cdef int64_t identity[5]
    cdef bint has_footer
    cdef bytes fingerprint
    cdef int64_t fingerprint_offset
    # the sparse index
    cdef uint64_t* marks
    cdef Py_ssize_t mark_count
    cdef Py_ssize_t mark_capacity
    cdef int64_t hinted_to          # The marks have what the log index says of the operations up to it.
    cdef int64_t unhinted_to        # The log index has failed, and is not asked again for the operations up to it.
    cdef int64_t batch_bytes        # the average stored size of the last read's batches
    cdef double stored_share        # of their size after decompression
    # for lookup.pyx
    cdef list home                  # its log's extents, while it is one of them
    cdef uint64_t used_at
    cdef bint serves_lookups

    cdef SegmentDescriptor open(self)
    cdef int64_t last_marked(self) noexcept
    cdef bint add_hint(self, int64_t index, int64_t sequence, int64_t offset) noexcept
    cdef ExtentChunk read(self, int fd, int64_t index, int64_t last, int64_t wanted_bytes, SearchEnd* end)
