"""Frames, sends and receives the messages of messages.py.

Sends never wait and keep the GIL, so that no other thread runs between a send and its caller's next step.
"""
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EAGAIN, EINTR, errno
from libc.math cimport ceil
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

import os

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


def receive_messages(int fd, bytearray received not None, timeout_s):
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
        return [] if size < 0 and (error == EAGAIN or error == EINTR) else None
    cdef Py_ssize_t before = PyByteArray_GET_SIZE(received)
    PyByteArray_Resize(received, before + size)
    memcpy(PyByteArray_AS_STRING(received) + before, data, <size_t> size)
    return take_messages(received)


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
    # Linux takes a message of this size into a Unix socket whole or not at all.
    if _send(fd, framed, sizeof(framed)) == 0:
        raise BlockingIOError()


def shut_down(int fd):
    shutdown(fd, SHUT_RDWR)
