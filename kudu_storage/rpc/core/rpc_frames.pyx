"""Parses krpc frames from received memory, and builds them. The format is in rpc/core/framing.py, whose rules apply.

A header that is not as writers write it (unknown or doubled fields, corruption) or that tells of an error gives None, and
rpc/core/framing.py reads it by protobuf and names its fault. So nothing here may take a header that it would refuse.

It is an extension module of its own, so that RPC does not load the log's.
"""

cdef extern from "Python.h":
    ctypedef struct PyByteArrayObject:
        Py_ssize_t ob_exports

cdef enum:
    LENGTH_WORD_BYTES = 4
    # Up to it one copy is cheaper than another entry in a scatter-gather list.
    COPY_BYTES = 4 << 10
    # Memory to receive into, of a connection that receives little and of one that is busy: it doubles when one read
    # fills it, and halves again.
    CHUNK_BYTES = 16 << 10
    CHUNK_BYTES_MAX = 256 << 10
    POOLED_BYTES_MIN = 512 << 10
    # When less than this, or than the last frame, is left behind the last frame, the next bytes go to a new chunk.
    ROOM_BYTES_MIN = 4 << 10
    METHODS_MAX = 256               # names are remembered for so many methods, since peers choose them,
    METHOD_BYTES_MAX = 1024         # and up to this size

cdef enum:                          # tags: a field's number and wire type
    REQUEST_CALL_ID = 3 << 3
    REQUEST_METHOD = 6 << 3 | 2
    REQUEST_TIMEOUT = 10 << 3
    REQUEST_FLAG = 11 << 3
    REQUEST_ID = 15 << 3 | 2
    REQUEST_OFFSET = 16 << 3
    RESPONSE_CALL_ID = 1 << 3
    RESPONSE_IS_ERROR = 2 << 3
    RESPONSE_OFFSET = 3 << 3
    SERVICE_NAME = 1 << 3 | 2
    METHOD_NAME = 2 << 3 | 2
    CLIENT_ID = 1 << 3 | 2

COPY_BYTES_MAX = COPY_BYTES
Frame = namedtuple("Frame", ["header", "main"], module=__name__)

cdef size_t HEADER_BYTES_MAX = RPC_HEADER_BYTES_MAX
cdef Py_ssize_t STEP_BYTES = RPC_RECEIVE_STEP_BYTES
cdef Py_ssize_t SIDECARS_MAX = RPC_SIDECARS_MAX
cdef dict METHODS = {}              # the bytes of a RemoteMethodPB -> (service, method)
cdef bytes NO_ERROR = b"\x10\x00"
cdef bytes IS_ERROR = b"\x10\x01"


# -- headers -----------------------------------------------------------------------------------------------------------
cdef struct RequestHeader:
    uint64_t call_id
    uint64_t timeout_ms
    Slice method                    # a RemoteMethodPB
    Slice request_id                # a RequestIdPB
    bint has_flags
    bint has_sidecars


cdef inline bytes _copy(Slice text):
    return PyBytes_FromStringAndSize(<const char*> text.data, <Py_ssize_t> text.size)


cdef bint _read_request(Slice header, RequestHeader* request) noexcept nogil:
    """A RequestHeader that has a call id and a method, and no single field twice."""
    cdef Cursor cursor = cursor_of(header.data, header.size)
    cdef Field field
    cdef uint32_t tag
    cdef bint has_call_id = False, has_timeout = False
    memset(request, 0, sizeof(RequestHeader))
    while cursor_left(&cursor):
        tag = next_tag(&cursor, &field)
        if not tag or field.value > UINT32_MAX:
            return False
        if tag == REQUEST_CALL_ID and not has_call_id and field.value <= INT32_MAX:
            request.call_id, has_call_id = field.value, True
        elif tag == REQUEST_METHOD and request.method.data == NULL:
            request.method = field.bytes
        elif tag == REQUEST_TIMEOUT and not has_timeout:
            request.timeout_ms, has_timeout = field.value, True
        elif tag == REQUEST_ID and request.request_id.data == NULL and _is_request_id(field.bytes):
            request.request_id = field.bytes
        elif tag == REQUEST_FLAG:
            request.has_flags = True
        elif tag == REQUEST_OFFSET:
            request.has_sidecars = True
        else:
            return False
    return has_call_id and request.method.data != NULL


cdef bint _is_request_id(Slice data) noexcept nogil:
    """Whether it is a RequestIdPB in the very bytes that protobuf would write for it, with a client's id in ASCII."""
    cdef Cursor cursor = cursor_of(data.data, data.size)
    cdef Field field
    cdef size_t at, shortest
    if next_tag(&cursor, &field) != CLIENT_ID:
        return False
    for at in range(field.bytes.size):
        if field.bytes.data[at] >= 0x80:
            return False
    shortest = 1 + varint_size(field.bytes.size) + field.bytes.size
    for at in range(2, 5):
        if next_tag(&cursor, &field) != at << 3:
            return False
        shortest += 1 + varint_size(field.value)
    return shortest == data.size


cdef list _repeated(Slice header, uint32_t tag):
    """The values of a field, in a header that was read to its end before."""
    cdef Cursor cursor = cursor_of(header.data, header.size)
    cdef Field field
    cdef uint32_t found
    cdef list values = []
    while found := next_tag(&cursor, &field):
        if found == tag:
            values.append(field.value)
    return values


cdef tuple _read_names(Slice remote):
    """Service and method; None: not just those two, in UTF-8."""
    cdef Cursor cursor = cursor_of(remote.data, remote.size)
    cdef Field service, method
    if next_tag(&cursor, &service) != SERVICE_NAME or next_tag(&cursor, &method) != METHOD_NAME \
            or cursor_left(&cursor) or not service.bytes.size or not method.bytes.size:
        return None
    try:
        return _copy(service.bytes).decode(), _copy(method.bytes).decode()
    except UnicodeDecodeError:
        return None


# -- receiving ---------------------------------------------------------------------------------------------------------
cdef inline int64_t _frame_bytes(const uint8_t* at) noexcept nogil:
    """By its length word, which counts too."""
    return LENGTH_WORD_BYTES + (<int64_t> at[0] << 24 | at[1] << 16 | at[2] << 8 | at[3])


cdef inline bint _read_size(Cursor* cursor, uint64_t* size) noexcept nogil:
    """A varint of at most 32 bits in at most five bytes."""
    cdef const uint8_t* at = cursor.pos
    return read_varint(cursor, size) and cursor.pos - at <= 5 and size[0] <= UINT32_MAX


cdef object _fault_of(const uint8_t* frame):
    """The error for a whole frame whose parts cannot be located."""
    cdef Cursor cursor = cursor_of(frame + LENGTH_WORD_BYTES, <size_t> _frame_bytes(frame) - LENGTH_WORD_BYTES)
    cdef uint64_t size = 0
    if _read_size(&cursor, &size):
        if size > cursor_left(&cursor):
            return BadFrame(f"the frame's header has {size} bytes, but only {cursor_left(&cursor)} are left")
        if size > HEADER_BYTES_MAX:
            return FrameTooLarge(f"the frame's header has {size} bytes; at most {HEADER_BYTES_MAX} are allowed")
        cursor.pos += size
        if _read_size(&cursor, &size):
            return BadFrame(f"the frame's body has {size} bytes, but only {cursor_left(&cursor)} are left")
    return BadFrame("a length in the frame is truncated or too large for 32 bits")


@cython.final
cdef class PooledBytes:
    """Memory for a large frame. malloc would return it to the kernel after each frame, and fault it in for the next."""
    cdef uint8_t* data
    cdef Py_ssize_t size

    def __cinit__(self, size_t size):
        self.data, self.size = pool_take(size, NULL), <Py_ssize_t> size
        if self.data == NULL:
            raise MemoryError()

    def __dealloc__(self):
        pool_give(self.data)

    def __getbuffer__(self, Py_buffer* view, int flags):
        PyBuffer_FillInfo(view, self, self.data, self.size, False, flags)


cdef class FrameReader:
    """Splits received bytes into frames. See the stub."""

    def __cinit__(self, Py_ssize_t frame_bytes_max=RPC_FRAME_BYTES_MAX, Py_ssize_t chunk_bytes=CHUNK_BYTES):
        self.frame_bytes_max = frame_bytes_max
        self.chunk_bytes = self.chunk_bytes_min = chunk_bytes
        self.last_method = b""
        self._use(bytearray(chunk_bytes))

    cdef int _use(self, bytearray buffer) except -1:
        self.view = PyMemoryView_FromObject(buffer)
        self.buffer, self.base, self.capacity = buffer, <uint8_t*> PyByteArray_AS_STRING(buffer), len(buffer)
        return 0

    @property
    def pending_bytes(self):
        return self.end - self.start

    @property
    def capacity_bytes(self):
        return self.capacity

    def room(self):
        return self.view[self.end:]

    cpdef object received(self, Py_ssize_t count):
        if not 0 <= count <= self.capacity - self.end:
            raise InvalidArgument(f"{count} bytes were received into a buffer with space for {self.capacity - self.end}")
        self.end += count
        if self.end == self.capacity:
            self.was_filled = True

    def feed(self, data):
        cdef Py_ssize_t count
        left = PyMemoryView_FromObject(data)
        while True:
            frame = self.next_frame()
            if frame is not None:
                yield frame
            elif not left:
                return
            else:
                count = min(self.capacity - self.end, len(left))
                self.view[self.end:self.end + count] = left[:count]
                self.received(count)
                left = left[count:]

    def take(self, uint32_t count):
        if self.end - self.start < count:
            self._make_room(count)
            return None
        self.start += count
        return _copy(Slice(self.base + self.start - count, count))

    cdef bint has_frame(self) except -1:
        cdef int64_t size = LENGTH_WORD_BYTES
        if self.end - self.start >= LENGTH_WORD_BYTES:
            size = _frame_bytes(self.base + self.start)
            if size > self.frame_bytes_max:
                raise FrameTooLarge(f"the frame has {size} bytes; at most {self.frame_bytes_max} are allowed",
                                    advice="raise the limit on both sides (--rpc_max_message_size of a Kudu server), "
                                           "or send less at once")
            if size == LENGTH_WORD_BYTES:
                raise BadFrame("received an empty frame")
            if size <= self.end - self.start:
                return True
        self._make_room(size)
        return False

    cdef int _make_room(self, Py_ssize_t size) except -1:
        """See that the frame of `size` bytes at `start` can go on to be received."""
        cdef Py_ssize_t pending = self.end - self.start, room = self.capacity - self.end
        cdef bytearray buffer
        cdef PooledBytes pooled
        cdef bint is_free
        if room and pending + room >= min(size, STEP_BYTES) \
                and (pending or self.start == 0 or room >= max(<Py_ssize_t> ROOM_BYTES_MIN, self.last_bytes)):
            return 0
        if self.was_filled:
            self.chunk_bytes = min(2 * self.chunk_bytes, <Py_ssize_t> CHUNK_BYTES_MAX)
        elif self.chunk_bytes > max(self.chunk_bytes_min, 4 * self.last_bytes):
            self.chunk_bytes //= 2
        self.was_filled = False
        if not pending and self.capacity == self.chunk_bytes and self.buffer is not None:
            self.view = None
            is_free = (<PyByteArrayObject*> self.buffer).ob_exports == 0
            self._use(self.buffer)
            if is_free:
                self.start = self.end = 0
                return 0
        # It is not cleared: only what was received into it is read.
        # A peer that has sent one large frame gets room for the next at once, since each step copies what has arrived.
        size = max(min(size, max(STEP_BYTES, 4 * pending, 2 * self.last_bytes)), self.chunk_bytes)
        if size < POOLED_BYTES_MIN:
            buffer = PyByteArray_FromStringAndSize(NULL, size)
            memcpy(PyByteArray_AS_STRING(buffer), self.base + self.start, <size_t> pending)
            self._use(buffer)
        else:
            pooled = PooledBytes(size)
            memcpy(pooled.data, self.base + self.start, <size_t> pending)
            self.view = PyMemoryView_FromObject(pooled)
            self.buffer, self.base, self.capacity = None, pooled.data, size
        self.start, self.end = 0, pending
        return 0

    cdef bint _locate(self, Py_ssize_t start, Place* place) noexcept:
        """Find the parts of the frame at `start`. False: it is incomplete, too large, or corrupt."""
        cdef Cursor cursor
        cdef int64_t size
        cdef uint64_t part_bytes = 0
        if self.end - start <= LENGTH_WORD_BYTES:
            return False
        size = _frame_bytes(self.base + start)
        if size > self.frame_bytes_max or size > self.end - start:
            return False
        cursor = cursor_of(self.base + start + LENGTH_WORD_BYTES, <size_t> size - LENGTH_WORD_BYTES)
        if not _read_size(&cursor, &part_bytes) or part_bytes > HEADER_BYTES_MAX \
                or not read_slice(&cursor, <size_t> part_bytes, &place.header) \
                or not _read_size(&cursor, &part_bytes) or part_bytes != cursor_left(&cursor):
            return False
        place.main_at, place.end = cursor.pos - self.base, start + size
        return True

    cdef tuple _cut(self, const Place* place, list offsets):
        """Take the first frame: its message and its sidecars. None: the offsets do not fit, and it stays."""
        cdef Py_ssize_t offset, end = place.end
        cdef list backwards
        cdef tuple sidecars = ()
        if offsets is not None:
            if len(offsets) > SIDECARS_MAX:
                return None
            backwards = []
            for offset in reversed(offsets):
                if offset > end - place.main_at:
                    return None
                backwards.append(self.view[place.main_at + offset:end])
                end = place.main_at + offset
            backwards.reverse()
            sidecars = tuple(backwards)
        self.last_bytes, self.start = place.end - self.start, place.end
        return self.view[place.main_at:end], sidecars

    cdef tuple _names(self, Slice remote):
        if remote.size > METHOD_BYTES_MAX:
            return None
        if remote.size != <size_t> len(self.last_method) \
                or memcmp(remote.data, PyBytes_AS_STRING(self.last_method), remote.size):
            key = _copy(remote)
            names = METHODS.get(key)
            if names is None:
                names = _read_names(remote)
                if names is not None and len(METHODS) < METHODS_MAX:
                    METHODS[key] = names
            self.last_method, self.last_names = key, names
        return self.last_names

    def next_frame(self):
        cdef Place place
        if not self.has_frame():
            return None
        if not self._locate(self.start, &place):
            raise _fault_of(self.base + self.start)
        return Frame(_copy(place.header), self._cut(&place, None)[0])

    cpdef tuple next_request(self):
        cdef Place place
        cdef RequestHeader header
        if not self._locate(self.start, &place) or not _read_request(place.header, &header):
            return None
        names = self._names(header.method)
        if names is None:
            return None
        parts = self._cut(&place, _repeated(place.header, REQUEST_OFFSET) if header.has_sidecars else None)
        if parts is None:
            return None
        return (header.call_id, names[0], names[1], header.timeout_ms,
                <object> _repeated(place.header, REQUEST_FLAG) if header.has_flags else <object> (),
                _copy(header.request_id) if header.request_id.data != NULL else None, parts[0], parts[1])

    cpdef tuple next_requests(self, dict methods, Py_ssize_t count_max):
        cdef Place place
        cdef RequestHeader header
        cdef uint64_t timeout_ms = 0
        cdef tuple names = None
        cdef list call_ids = None, messages = None
        cdef Py_ssize_t count = 0, size = 0
        while count < count_max and self._locate(self.start + size, &place) and _read_request(place.header, &header) \
                and not (header.has_flags or header.has_sidecars or header.request_id.data != NULL):
            if not count:
                names = self._names(header.method)
                if names is None or names not in methods:
                    return None
                timeout_ms, call_ids, messages = header.timeout_ms, [], []
            elif place.end - self.start > self.frame_bytes_max or header.timeout_ms != timeout_ms \
                    or self._names(header.method) is not names:
                break
            call_ids.append(header.call_id)
            messages.append(_copy(Slice(self.base + place.main_at, place.end - place.main_at)))
            count, size = count + 1, place.end - self.start
        if not count:
            return None
        self.start += size
        self.last_bytes = size // count
        return names[0], names[1], timeout_ms, call_ids, messages, size

    cpdef tuple next_response(self):
        cdef Place place
        cdef Cursor cursor
        cdef Field field
        cdef uint32_t tag
        cdef int64_t call_id = -1
        cdef bint has_sidecars = False
        if not self._locate(self.start, &place):
            return None
        cursor = cursor_of(place.header.data, place.header.size)
        while cursor_left(&cursor):
            tag = next_tag(&cursor, &field)
            if tag == RESPONSE_CALL_ID and call_id < 0 and field.value <= INT32_MAX:
                call_id = <int64_t> field.value
            elif tag == RESPONSE_OFFSET and field.value <= UINT32_MAX:
                has_sidecars = True
            elif tag != RESPONSE_IS_ERROR or field.value:
                return None
        if call_id < 0:
            return None
        parts = self._cut(&place, _repeated(place.header, RESPONSE_OFFSET) if has_sidecars else None)
        return None if parts is None else (call_id, parts)


# -- sending -----------------------------------------------------------------------------------------------------------
cdef struct Head:                   # a header to be written, in this order
    uint8_t call_id_tag
    uint64_t call_id                # negative ones as protobuf has them
    Slice fixed                     # the field that names the method, or is_error
    uint32_t timeout_ms             # 0: none
    Slice more                      # fields that few frames have


cdef inline Slice _slice_of(bytes data) except *:
    cdef Py_ssize_t size = len(data)
    return Slice(<const uint8_t*> PyBytes_AS_STRING(data), size)


cdef Head _head(uint8_t call_id_tag, int64_t call_id, bytes fixed, uint32_t timeout_ms) except *:
    cdef Head head
    head.call_id_tag, head.call_id, head.timeout_ms = call_id_tag, <uint64_t> call_id, timeout_ms
    head.fixed = _slice_of(fixed)
    head.more.data, head.more.size = NULL, 0
    return head


cdef inline size_t _header_bytes(const Head* head) noexcept nogil:
    return (1 + varint_size(head.call_id) + head.fixed.size + head.more.size
            + (1 + varint_size(head.timeout_ms) if head.timeout_ms else 0))


cdef size_t _prefix_bytes(const Head* head, size_t main_bytes) noexcept nogil:
    """Of all that stands before the main part."""
    cdef size_t header_bytes = _header_bytes(head)
    return LENGTH_WORD_BYTES + varint_size(header_bytes) + header_bytes + varint_size(main_bytes)


cdef uint8_t* _put_prefix(uint8_t* out, const Head* head, size_t main_bytes) noexcept nogil:
    cdef size_t size = _prefix_bytes(head, main_bytes) + main_bytes - LENGTH_WORD_BYTES
    cdef int at
    for at in range(LENGTH_WORD_BYTES):
        out[at] = <uint8_t> (size >> (24 - 8 * at))
    out = put_varint(out + LENGTH_WORD_BYTES, _header_bytes(head))
    out = put_varint(put_varint(out, head.call_id_tag), head.call_id)
    out = put_bytes(out, head.fixed.data, head.fixed.size)
    if head.timeout_ms:
        out = put_varint(put_varint(out, REQUEST_TIMEOUT), head.timeout_ms)
    if head.more.size:
        out = put_bytes(out, head.more.data, head.more.size)
    return put_varint(out, main_bytes)


cdef bytes _field(uint32_t tag, int64_t value):
    cdef uint8_t[16] out
    return _copy(Slice(&out[0], put_varint(put_varint(out, tag), <uint64_t> value) - &out[0]))


cdef Py_ssize_t _buffer_bytes(buffer) except -1:
    cdef Py_buffer view
    if type(buffer) is bytes:
        return len(<bytes> buffer)
    PyObject_GetBuffer(buffer, &view, PyBUF_SIMPLE)
    size = view.len
    PyBuffer_Release(&view)
    return size


cdef Py_ssize_t _collect(payload, list buffers) except -1:
    """Append the buffers of a payload; gives their bytes."""
    cdef Py_ssize_t size = 0
    if PyObject_CheckBuffer(payload):
        buffers.append(payload)
        return _buffer_bytes(payload)
    for part in payload:
        buffers.append(part)
        size += _buffer_bytes(part)
    return size


cpdef Py_ssize_t size_bytes(payload) except -1:
    return _collect(payload, [])


cdef list _frame(Head* head, bytes more, uint32_t offset_tag, message, sidecars, Py_ssize_t* size):
    cdef list buffers = [None], fields
    cdef bytes copied = b"", first
    cdef Py_ssize_t main_bytes, prefix_bytes
    cdef bint has_sidecars = sidecars
    if not has_sidecars and PyObject_CheckBuffer(message) and _buffer_bytes(message) <= COPY_BYTES:
        copied = message if type(message) is bytes else b"".join((message,))
        main_bytes = len(copied)
    else:
        main_bytes = _collect(message, buffers)
    if has_sidecars:
        if len(sidecars) > SIDECARS_MAX:
            raise InvalidArgument(f"the message has {len(sidecars)} sidecars; at most {SIDECARS_MAX} can be sent")
        fields = [more]
        for sidecar in sidecars:
            fields.append(_field(offset_tag, main_bytes))
            main_bytes += _collect(sidecar, buffers)
        more = b"".join(fields)
    head.more = _slice_of(more)
    prefix_bytes = _prefix_bytes(head, main_bytes)
    size[0] = prefix_bytes + main_bytes
    if size[0] - LENGTH_WORD_BYTES > INT32_MAX:
        raise InvalidArgument(f"the frame has {size[0] - LENGTH_WORD_BYTES} bytes; Kudu's protocol allows at most 2 GiB")
    buffers[0] = first = PyBytes_FromStringAndSize(NULL, prefix_bytes + len(copied))
    memcpy(_put_prefix(<uint8_t*> PyBytes_AS_STRING(first), head, main_bytes), PyBytes_AS_STRING(copied), len(copied))
    return buffers


cdef list request_buffers(int64_t call_id, bytes method, message, sidecars, uint32_t timeout_ms, required_flags,
                          request_id, Py_ssize_t* size):
    cdef Head head = _head(REQUEST_CALL_ID, call_id, method, timeout_ms)
    cdef bytes more = b""
    for flag in required_flags or ():
        more += _field(REQUEST_FLAG, flag)
    if request_id:
        more = b"".join((more, _field(REQUEST_ID, _buffer_bytes(request_id)), request_id))
    return _frame(&head, more, REQUEST_OFFSET, message, sidecars, size)


cdef list response_buffers(int64_t call_id, message, sidecars, bint is_error, Py_ssize_t* size):
    cdef Head head = _head(RESPONSE_CALL_ID, call_id, IS_ERROR if is_error else NO_ERROR, 0)
    return _frame(&head, b"", RESPONSE_OFFSET, message, sidecars, size)


def encode_request(call_id, method, message, sidecars=(), *, timeout_ms=0, required_flags=(), request_id=b""):
    cdef Py_ssize_t size
    return request_buffers(call_id, method.encoded, message, sidecars, timeout_ms, required_flags, request_id, &size)


def encode_control(call_id, message):
    cdef Py_ssize_t size
    return b"".join(request_buffers(call_id, b"", message, (), 0, (), b"", &size))


def encode_response(call_id, message, sidecars=(), *, is_error=False):
    cdef Py_ssize_t size
    return response_buffers(call_id, message, sidecars, is_error, &size)


cpdef bytes encode_responses(list call_ids, list messages):
    cdef Head head = _head(RESPONSE_CALL_ID, 0, NO_ERROR, 0)
    cdef Slice message
    cdef size_t size = 0
    cdef Py_ssize_t at
    if len(call_ids) != len(messages):
        return None
    # With these exact types no Python code runs between measuring and writing, so neither list can change.
    for at in range(len(messages)):
        if type(call_ids[at]) is not int or type(messages[at]) is not bytes or len(messages[at]) > COPY_BYTES:
            return None
        head.call_id, message = <int64_t> call_ids[at], _slice_of(messages[at])
        size += _prefix_bytes(&head, message.size) + message.size
    if size > INT32_MAX:
        return None
    cdef bytes made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> size)
    cdef uint8_t* out = <uint8_t*> PyBytes_AS_STRING(made)
    for at in range(len(messages)):
        head.call_id, message = <int64_t> call_ids[at], _slice_of(messages[at])
        out = put_bytes(_put_prefix(out, &head, message.size), message.data, message.size)
    return made
