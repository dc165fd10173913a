"""Frames, sends and receives the messages of messages.py.

Sends never wait and keep the GIL, so that no other thread runs between a send and its caller's next step.
"""

cdef extern from "<sys/socket.h>":
    ssize_t c_send "send"(int fd, const void* data, size_t size, int flags)
    ssize_t recv(int fd, void* data, size_t size, int flags) nogil
    int shutdown(int fd, int how)
    enum: SHUT_RDWR
    enum: MSG_DONTWAIT
    enum: MSG_NOSIGNAL

cdef extern from "<poll.h>":
    struct pollfd:
        int fd
        short events
    int poll(pollfd* fds, unsigned long count, int timeout_ms) nogil
    enum: POLLIN

cdef enum:
    HEADER_BYTES = 17
    RECEIVE_BYTES = 32 << 10
    WAIT_MS_MAX = 60_000
    ATOMIC_BYTES_MAX = 1024     # Linux takes a message of this size into a Unix socket whole or not at all.
    PLAIN_DEPTH_MAX = 4
    REQUEST = 1                 # as in messages.py
    RESULT = 2

# By opcode of a pickle of built-in values, the size of its argument, or minus the size of the argument's length.
cdef int8_t ARGUMENT_BYTES[256]
cdef int8_t NOT_PLAIN = 127
for _opcode in range(256):
    ARGUMENT_BYTES[_opcode] = NOT_PLAIN
for _opcodes, _size in ((b".N()]aet\x85\x86\x87\x88\x89\x94", 0), (b"Kh\x80", 1), (b"M", 2), (b"J", 4), (b"G\x95", 8),
                        (b"C\x8a\x8c", -1), (b"BX", -4)):
    for _opcode in _opcodes:
        ARGUMENT_BYTES[_opcode] = _size


cdef bint _is_plain(value, int depth) except -1:
    cdef type kind = type(value)
    if kind is not tuple and kind is not list:
        return value is None or kind is int or kind is str or kind is bytes or kind is bool or kind is float
    if depth == PLAIN_DEPTH_MAX:
        return False
    for item in value:
        if not _is_plain(item, depth + 1):
            return False
    return True


def plain_pickle(value):
    return dumps(value, 5) if _is_plain(value, 0) else None


def is_plain_pickle(bytes body not None):
    cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(body)
    cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(body)
    cdef int size
    cdef uint32_t length
    while at < end:
        size = ARGUMENT_BYTES[data[at]]
        at += 1
        if size == NOT_PLAIN or at + abs(size) > end:
            return False
        length = 0
        if size < 0:
            memcpy(&length, data + at, <size_t> -size)
        at += abs(size) + <Py_ssize_t> length
    return at == end


cdef inline void _put_header(char* place, uint8_t kind, uint64_t request_id, uint64_t body_bytes) noexcept:
    memcpy(place, &body_bytes, 8)
    memcpy(place + 8, &request_id, 8)
    place[16] = <char> kind


def message(uint8_t kind, uint64_t request_id, bytes body not None=b""):
    cdef Py_ssize_t size = PyBytes_GET_SIZE(body)
    cdef bytes framed = PyBytes_FromStringAndSize(NULL, HEADER_BYTES + size)
    _put_header(PyBytes_AS_STRING(framed), kind, request_id, <uint64_t> size)
    memcpy(PyBytes_AS_STRING(framed) + HEADER_BYTES, PyBytes_AS_STRING(body), <size_t> size)
    return framed


cpdef list take_messages(bytearray received):
    cdef list messages = []
    cdef Py_ssize_t start = 0
    cdef uint64_t body_bytes, request_id
    cdef uint8_t kind
    cdef char* header
    while PyByteArray_GET_SIZE(received) - start >= HEADER_BYTES:
        header = PyByteArray_AS_STRING(received) + start
        memcpy(&body_bytes, header, 8)
        memcpy(&request_id, header + 8, 8)
        kind = <uint8_t> header[16]
        if body_bytes > <uint64_t> (PyByteArray_GET_SIZE(received) - start - HEADER_BYTES):
            break
        body = PyBytes_FromStringAndSize(header + HEADER_BYTES, <Py_ssize_t> body_bytes)
        start += HEADER_BYTES + <Py_ssize_t> body_bytes
        messages.append((kind, request_id, body))
    del received[:start]
    return messages


cdef int _receive(int fd, bytearray received, timeout_s) except -2:
    """Append what one receive gives. Returns 1, or 0 after the timeout or a signal, or -1 if the connection has ended."""
    cdef char[RECEIVE_BYTES] data
    cdef pollfd watched
    cdef int timeout_ms = -1 if timeout_s is None else <int> min(ceil(max(<double> timeout_s, 0) * 1000), WAIT_MS_MAX)
    cdef ssize_t size = -1
    cdef int error = EAGAIN
    watched.fd, watched.events = fd, POLLIN
    with nogil:
        if timeout_ms < 0 or poll(&watched, 1, timeout_ms) > 0:
            size = recv(fd, data, RECEIVE_BYTES, 0 if timeout_ms < 0 else MSG_DONTWAIT)
            error = errno
    if size <= 0:
        return 0 if size < 0 and (error == EAGAIN or error == EINTR) else -1
    cdef Py_ssize_t before = PyByteArray_GET_SIZE(received)
    PyByteArray_Resize(received, before + size)
    memcpy(PyByteArray_AS_STRING(received) + before, data, <size_t> size)
    return 1


def receive_messages(int fd, bytearray received not None, timeout_s):
    if PyByteArray_GET_SIZE(received) and (left := take_messages(received)):        # by exchange()
        return left
    return None if _receive(fd, received, timeout_s) < 0 else take_messages(received)


def exchange(receiver, uint64_t request_id, bytes body not None, double timeout_s):
    cdef bytearray received
    connection, turn = receiver._connection, receiver._turn
    if PyBytes_GET_SIZE(body) > ATOMIC_BYTES_MAX - HEADER_BYTES or not turn.acquire(False):
        return None
    try:
        received = connection._received
        if receiver._has_ended or PyByteArray_GET_SIZE(received) \
                or not _send_at_once(connection, message(REQUEST, request_id, body)):
            return None
        try:
            _receive(connection._fd, received, timeout_s)
        except MemoryError:
            receiver._has_ended, receiver._failure = True, "MemoryError"
            raise
        return _take_result(received, request_id)
    finally:
        turn.release()


cdef bint _send_at_once(connection, bytes framed) except -1:
    lock = connection._lock
    if not lock.acquire(False):
        return False
    try:
        return not (connection._is_sending or connection._is_closed) and c_send(
            connection._fd, PyBytes_AS_STRING(framed), <size_t> PyBytes_GET_SIZE(framed), MSG_DONTWAIT | MSG_NOSIGNAL) > 0
    finally:
        lock.release()


cdef object _take_result(bytearray received, uint64_t request_id):
    cdef char[HEADER_BYTES] expected
    cdef Py_ssize_t size = PyByteArray_GET_SIZE(received) - HEADER_BYTES
    _put_header(expected, RESULT, request_id, <uint64_t> size)
    if size < 0 or memcmp(expected, PyByteArray_AS_STRING(received), HEADER_BYTES):
        return None
    body = PyBytes_FromStringAndSize(PyByteArray_AS_STRING(received) + HEADER_BYTES, size)
    PyByteArray_Resize(received, 0)
    return body


cdef ssize_t _send(int fd, const void* data, size_t size) except -1:
    cdef ssize_t sent = c_send(fd, data, size, MSG_DONTWAIT | MSG_NOSIGNAL)
    cdef int error = errno
    if sent >= 0:
        return sent
    if error == EAGAIN or error == EINTR:
        return 0
    raise OSError(error, os.strerror(error))


def send_some(int fd, bytes data not None):
    return _send(fd, PyBytes_AS_STRING(data), <size_t> PyBytes_GET_SIZE(data))


def send_numbers(int fd, uint8_t kind, uint64_t request_id, uint64_t first, uint64_t second, uint64_t third):
    cdef char[HEADER_BYTES + 24] framed
    cdef uint64_t[3] numbers = [first, second, third]
    _put_header(framed, kind, request_id, sizeof(numbers))
    memcpy(&framed[HEADER_BYTES], numbers, sizeof(numbers))
    if _send(fd, framed, sizeof(framed)) == 0:
        raise BlockingIOError()


def shut_down(int fd):
    shutdown(fd, SHUT_RDWR)
