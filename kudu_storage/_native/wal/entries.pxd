"""The log entry objects that read() and get() return. See the stub.

An entry begins as a reference into its owner: a batch of the cache, or a chunk of a segment. If the program keeps it, and
the owner is mostly other entries, it gets a copy of its payload instead (`_detach`).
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
    cdef size_t owner_bytes     # that a copy of the payload would let go; 0 once `data` must not move any more
    cdef const uint8_t* data
    cdef Py_ssize_t size
    cdef readonly int64_t index
    cdef readonly int64_t term
    cdef readonly uint64_t timestamp
    cdef readonly int32_t op_type
    cdef readonly bint is_user      # an opaque entry of append(): a NO_OP with a payload
