"""Parses and builds krpc frames. See the stub."""

cdef struct Place:                  # of a frame; offsets count from the start of the buffer
    Slice header
    Py_ssize_t main_at
    Py_ssize_t end


@cython.final
cdef class FrameReader:
    cdef public Py_ssize_t frame_bytes_max
    cdef readonly Py_ssize_t last_bytes
    cdef bytearray buffer
    cdef object view                # of all of the buffer, which therefore cannot move; never handed out
    cdef uint8_t* base              # the buffer's
    cdef Py_ssize_t capacity
    cdef Py_ssize_t start           # first byte that belongs to no frame yet
    cdef Py_ssize_t end             # one past the last byte received; start <= end <= capacity
    cdef Py_ssize_t chunk_bytes, chunk_bytes_min
    cdef bint was_filled            # a read has filled all the room since the chunk was taken
    cdef bytes last_method          # the RemoteMethodPB of the last request,
    cdef tuple last_names           # and its service and method

    cpdef object received(self, Py_ssize_t count)
    # Whether a whole frame has come. If not, there is room for more. Raises BadFrame for its length word.
    cdef bint has_frame(self) except -1
    cpdef tuple next_request(self)
    cpdef tuple next_requests(self, dict methods, Py_ssize_t count_max)
    cpdef tuple next_response(self)

    cdef int _use(self, bytearray buffer) except -1
    cdef int _make_room(self, Py_ssize_t size) except -1
    cdef bint _locate(self, Py_ssize_t start, Place* place) noexcept
    cdef tuple _names(self, Slice remote)
    cdef tuple _cut(self, const Place* place, list offsets)


# Buffers to be written in order; `size` gets their bytes.
cdef list request_buffers(int64_t call_id, bytes method, message, sidecars, uint32_t timeout_ms, required_flags,
                          request_id, Py_ssize_t* size)
cdef list response_buffers(int64_t call_id, message, sidecars, bint is_error, Py_ssize_t* size)
cpdef bytes encode_responses(list call_ids, list messages)
cpdef Py_ssize_t size_bytes(payload) except -1
