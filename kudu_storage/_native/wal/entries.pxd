"""The log entry objects that read() and get() return. See entries.pyi.

A payload is never copied before a reader asks for bytes: an entry keeps alive what holds it (a batch of the cache, a chunk
that the segment reader returned, the bytes that a lookup read).
"""

cdef struct Found:
    int32_t type            # ENTRY_REPLICATE or ENTRY_COMMIT; of a COMMIT nothing else is set
    int32_t op_type
    int64_t index
    int64_t term
    uint64_t timestamp
    const uint8_t* data     # a user entry's payload, or the operation's request; NULL: it has none
    Py_ssize_t size
    bint is_user

cdef class CachedBatch:
    """A batch held by a reader."""
    cdef Batch* batch       # one reference

cdef class Entry:
    cdef object owner       # keeps the bytes
    cdef const uint8_t* data
    cdef Py_ssize_t size
    cdef readonly int64_t index
    cdef readonly int64_t term
    cdef readonly uint64_t timestamp
    cdef readonly int32_t op_type
    cdef readonly bint is_user      # an opaque entry of append(): a NO_OP with a payload
