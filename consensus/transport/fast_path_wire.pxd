"""Declares the fast path's messages for the driver. See fast_path_wire.pyx."""

# An update whose operations, if it has any, are DATA of its own term, as the preceding one is.
cdef struct Update:
    int64_t term, preceding_index, count, size_bytes, committed_index, all_replicated_index
    uint64_t safe_time, time_floor, last_timestamp

# A response without an error, from a peer whose log matches up to an operation of the response's term.
cdef struct Response:
    int64_t seq, term, agreed_index, committed_index
    uint64_t time_floor
    bint quiescing
    bint is_to_operations


cdef class FastPathEntry:
    # False: the message was not touched, and goes to the core.
    cdef bint take_update(self, str leader_id, const Update* update, bytes entries, call) except -1
    cdef bint take_response(self, str peer_id, const Response* response) except -1


@cython.final
cdef class FastPathWire:
    cdef public FastPathEntry driver
    cdef readonly set failing
    cdef bytes uuid
    cdef object names, method, timeout_s, connection_to, updated
    cdef dict connections
    cdef str leader_id
    cdef bytes leader_uuid
    cdef bint offer(self, route, request, tuple head, tuple parts) except -1
    # False: nothing was sent, and the transport's own send() knows what to do.
    cdef bint send(self, str to, int64_t term, const Effect* request, bytes ops) except -1
    cdef int reply(self, call, int64_t term, const Effect* response) except -1
