"""Sends that never wait and keep the GIL, so that no other thread runs between a send and its caller's next step."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

import os

cdef extern from "<sys/socket.h>":
    ssize_t c_send "send"(int fd, const void* data, size_t size, int flags)
    int shutdown(int fd, int how)
    enum: SHUT_RDWR
    enum: MSG_DONTWAIT
    enum: MSG_NOSIGNAL

cdef enum:
    HEADER_BYTES_MAX = 40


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


def send_numbers(int fd, bytes header not None, uint64_t first, uint64_t second, uint64_t third):
    cdef uint8_t[HEADER_BYTES_MAX + 24] message
    cdef uint64_t[3] numbers = [first, second, third]
    cdef size_t size = <size_t> PyBytes_GET_SIZE(header)
    if size > HEADER_BYTES_MAX:
        raise ValueError("the header is too long")
    memcpy(message, PyBytes_AS_STRING(header), size)
    memcpy(&message[size], numbers, sizeof(numbers))
    # Linux takes a message of this size into a Unix socket whole or not at all.
    if _send(fd, message, size + sizeof(numbers)) == 0:
        raise BlockingIOError()


def shut_down(int fd):
    shutdown(fd, SHUT_RDWR)
