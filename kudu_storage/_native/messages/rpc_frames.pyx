"""Frames of krpc as most of them are. See rpc_frames.pyi.

What is not as most are (parts of frames, sidecars, feature flags, request ids, errors, damage) gives None, and rpc/framing.py
goes on with it: that is where limits are enforced and errors are named. So nothing here may take what it would refuse.
"""
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_FromStringAndSize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stddef cimport size_t
from libc.stdint cimport INT32_MAX, UINT32_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp

from kudu_storage._native.encoding.cursor cimport Cursor, Field, Slice, cursor_left, cursor_of, read_varint
from kudu_storage._native.encoding.canonical_field cimport read_usual_field
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_varint, varint_size

cdef enum:
    LENGTH_WORD_BYTES = 4
    HEADER_BYTES_MAX = 1024         # of headers as most are; far below what framing.py allows
    METHODS_MAX = 256               # names are remembered for so many methods, since peers choose them
    WIRE_VARINT = 0
    WIRE_BYTES = 2

cdef dict METHODS = {}              # the bytes of a RemoteMethodPB -> (service, method)


cdef inline uint32_t _big_endian(const uint8_t* at) noexcept nogil:
    return <uint32_t> at[0] << 24 | <uint32_t> at[1] << 16 | <uint32_t> at[2] << 8 | at[3]


cdef inline bint _read_size(Cursor* cursor, uint64_t* size) noexcept nogil:
    """A varint of at most 32 bits in at most five bytes."""
    cdef const uint8_t* at = cursor.pos
    return read_varint(cursor, size) and cursor.pos - at <= 5 and size[0] <= UINT32_MAX


cdef struct Place:                  # of a frame, from the start of the buffer
    Slice header
    Py_ssize_t main_at
    Py_ssize_t end


cdef bint _locate(const Py_buffer* view, Py_ssize_t start, Py_ssize_t end, Py_ssize_t bytes_max, Place* place) noexcept nogil:
    """Find the frame that starts at `start`. False: see whole_frame()."""
    cdef const uint8_t* base = <const uint8_t*> view.buf
    cdef Cursor cursor
    cdef uint64_t size, header_bytes = 0, main_bytes = 0
    if start < 0 or end > view.len or end - start <= LENGTH_WORD_BYTES:
        return False
    size = <uint64_t> _big_endian(base + start) + LENGTH_WORD_BYTES
    if size > <uint64_t> bytes_max or size > <uint64_t> (end - start):
        return False
    cursor = cursor_of(base + start + LENGTH_WORD_BYTES, <size_t> size - LENGTH_WORD_BYTES)
    if not _read_size(&cursor, &header_bytes) or header_bytes > HEADER_BYTES_MAX or header_bytes >= cursor_left(&cursor):
        return False
    place.header.data = cursor.pos
    place.header.size = <size_t> header_bytes
    cursor.pos += header_bytes
    if not _read_size(&cursor, &main_bytes) or main_bytes != cursor_left(&cursor):
        return False
    place.main_at = <Py_ssize_t> (cursor.pos - base)
    place.end = start + <Py_ssize_t> size
    return True


def whole_frame(data, Py_ssize_t start, Py_ssize_t end, Py_ssize_t bytes_max):
    """See rpc_frames.pyi."""
    cdef Py_buffer view
    cdef Place place
    cdef bytes header = None
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        if _locate(&view, start, end, bytes_max, &place):
            header = PyBytes_FromStringAndSize(<const char*> place.header.data, <Py_ssize_t> place.header.size)
    finally:
        PyBuffer_Release(&view)
    return None if header is None else (place.end, header, place.main_at)


def whole_request(data, Py_ssize_t start, Py_ssize_t end, Py_ssize_t bytes_max):
    """See rpc_frames.pyi."""
    cdef Py_buffer view
    cdef Place place
    cdef Request request
    cdef tuple names = None
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        if _locate(&view, start, end, bytes_max, &place) and _read_request(place.header, &request):
            names = _method(request.method)
    finally:
        PyBuffer_Release(&view)
    if names is None:
        return None
    return place.end, place.main_at, request.call_id, names[0], names[1], request.timeout_ms


def requests_together(data, Py_ssize_t start, Py_ssize_t end, Py_ssize_t bytes_max, dict methods not None,
                      Py_ssize_t count_max):
    """See rpc_frames.pyi."""
    cdef Py_buffer view
    cdef Place place
    cdef Request first, request
    cdef tuple names = None
    cdef list call_ids = []
    cdef list messages = []
    cdef Py_ssize_t at = start
    first.timeout_ms = 0
    first.method.data = NULL
    first.method.size = 0
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        while len(call_ids) < count_max and _locate(&view, at, end, bytes_max, &place) and _read_request(place.header, &request):
            if names is None:
                names = _method(request.method)
                if names is None or names not in methods:
                    return None
                first = request
            elif place.end - start > bytes_max or request.timeout_ms != first.timeout_ms \
                    or request.method.size != first.method.size \
                    or memcmp(request.method.data, first.method.data, first.method.size):
                break
            call_ids.append(request.call_id)
            messages.append(PyBytes_FromStringAndSize(<const char*> view.buf + place.main_at, place.end - place.main_at))
            at = place.end
    finally:
        PyBuffer_Release(&view)
    return None if names is None else (at, names[0], names[1], first.timeout_ms, call_ids, messages)


cdef tuple _method(Slice remote):
    """Service and method; None: not just those two, once each, in UTF-8."""
    cdef Cursor cursor = cursor_of(remote.data, remote.size)
    cdef Field field
    cdef bytes key = PyBytes_FromStringAndSize(<const char*> remote.data, <Py_ssize_t> remote.size)
    cdef bytes service = None
    cdef bytes method = None
    found = METHODS.get(key)
    if found is not None:
        return <tuple> found
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field) or field.wire != WIRE_BYTES or field.bytes.size == 0:
            return None
        if field.number == 1 and service is None:
            service = PyBytes_FromStringAndSize(<const char*> field.bytes.data, <Py_ssize_t> field.bytes.size)
        elif field.number == 2 and method is None:
            method = PyBytes_FromStringAndSize(<const char*> field.bytes.data, <Py_ssize_t> field.bytes.size)
        else:
            return None
    if service is None or method is None:
        return None
    try:
        names = (service.decode(), method.decode())
    except UnicodeDecodeError:
        return None
    if len(METHODS) < METHODS_MAX:
        METHODS[key] = names
    return names


cdef struct Request:
    uint64_t call_id
    uint64_t timeout_ms
    Slice method                    # a RemoteMethodPB


cdef bint _read_request(Slice header, Request* request) noexcept nogil:
    """A RequestHeader with a call id and a method, and at most a timeout besides, each once."""
    cdef Cursor cursor = cursor_of(header.data, header.size)
    cdef Field field
    cdef int seen = 0
    cdef int bit
    request.timeout_ms = 0
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field):
            return False
        if field.number == 3 and field.wire == WIRE_VARINT and field.value <= INT32_MAX:
            request.call_id = field.value
            bit = 1
        elif field.number == 6 and field.wire == WIRE_BYTES:
            request.method = field.bytes
            bit = 2
        elif field.number == 10 and field.wire == WIRE_VARINT and field.value <= UINT32_MAX:
            request.timeout_ms = field.value
            bit = 4
        else:
            return False
        if seen & bit:
            return False
        seen |= bit
    return seen & 3 == 3


def request_header(bytes header not None):
    """See rpc_frames.pyi."""
    cdef Slice text
    cdef Request request
    cdef tuple names
    text.data = <const uint8_t*> PyBytes_AS_STRING(header)
    text.size = <size_t> PyBytes_GET_SIZE(header)
    if not _read_request(text, &request):
        return None
    names = _method(request.method)
    return None if names is None else (request.call_id, names[0], names[1], request.timeout_ms)


def response_header(bytes header not None):
    """See rpc_frames.pyi."""
    cdef Cursor cursor = cursor_of(<const uint8_t*> PyBytes_AS_STRING(header), <size_t> PyBytes_GET_SIZE(header))
    cdef Field field
    cdef uint64_t call_id = 0
    cdef int seen = 0
    cdef int bit
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field) or field.wire != WIRE_VARINT:
            return None
        if field.number == 1 and field.value <= INT32_MAX:
            call_id = field.value
            bit = 1
        elif field.number == 2 and field.value == 0:    # no error
            bit = 2
        else:
            return None
        if seen & bit:
            return None
        seen |= bit
    return call_id if seen & 1 else None


cdef inline size_t _body_bytes(uint64_t call_id, size_t tail_bytes, size_t message_bytes) noexcept nogil:
    """Of a small frame, behind its length word."""
    cdef size_t header_bytes = 1 + varint_size(call_id) + tail_bytes
    return varint_size(header_bytes) + header_bytes + varint_size(message_bytes) + message_bytes


cdef uint8_t* _put_frame(uint8_t* out, int tag, uint64_t call_id, bytes tail, bytes message) noexcept:
    """Writes a frame; one past its last byte."""
    cdef size_t tail_bytes = <size_t> PyBytes_GET_SIZE(tail)
    cdef size_t message_bytes = <size_t> PyBytes_GET_SIZE(message)
    cdef size_t size = _body_bytes(call_id, tail_bytes, message_bytes)
    out[0] = <uint8_t> (size >> 24)
    out[1] = <uint8_t> (size >> 16)
    out[2] = <uint8_t> (size >> 8)
    out[3] = <uint8_t> size
    out = put_varint(out + LENGTH_WORD_BYTES, 1 + varint_size(call_id) + tail_bytes)
    out[0] = <uint8_t> tag
    out = put_varint(out + 1, call_id)
    out = put_bytes(out, <const uint8_t*> PyBytes_AS_STRING(tail), tail_bytes)
    out = put_varint(out, message_bytes)
    return put_bytes(out, <const uint8_t*> PyBytes_AS_STRING(message), message_bytes)


def small_frame(int tag, int64_t call_id, bytes tail not None, bytes message not None):
    """See rpc_frames.pyi."""
    cdef uint64_t number = <uint64_t> call_id           # as protobuf has negative ones
    cdef size_t size = _body_bytes(number, <size_t> PyBytes_GET_SIZE(tail), <size_t> PyBytes_GET_SIZE(message))
    cdef bytes made
    if size > INT32_MAX:
        raise OverflowError("not a small frame")
    made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> (LENGTH_WORD_BYTES + size))
    _put_frame(<uint8_t*> PyBytes_AS_STRING(made), tag, number, tail, message)
    return made


def small_frames(int tag, list call_ids not None, bytes tail not None, list messages not None, Py_ssize_t message_bytes_max):
    """See rpc_frames.pyi."""
    cdef size_t size = 0
    cdef int64_t call_id
    cdef bytes made
    cdef uint8_t* out
    if len(call_ids) != len(messages):
        return None
    for number, message in zip(call_ids, messages):
        call_id = number
        if type(message) is not bytes or PyBytes_GET_SIZE(message) > message_bytes_max:
            return None
        size += LENGTH_WORD_BYTES + _body_bytes(<uint64_t> call_id, <size_t> PyBytes_GET_SIZE(tail),
                                                <size_t> PyBytes_GET_SIZE(message))
    if size > INT32_MAX:
        return None
    made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> size)
    out = <uint8_t*> PyBytes_AS_STRING(made)
    for number, message in zip(call_ids, messages):
        call_id = number
        out = _put_frame(out, tag, <uint64_t> call_id, tail, <bytes> message)
    return made


def receive_buffer(Py_ssize_t size_bytes):
    """See rpc_frames.pyi."""
    return PyByteArray_FromStringAndSize(NULL, size_bytes)
