"""Outbound RPCs on a client, from the request to its outcome. See outbound_call.pyi."""
cimport cython
from libc.stdint cimport int64_t

from kudu_storage._native.base.timer_wheel cimport TimerWheel
from kudu_storage.rpc.core.stream cimport Outgoing, Side


@cython.final
cdef class Call(Outgoing):
    cdef readonly object call_id, method, on_done
    cdef readonly int64_t tick
    cdef object connection


cdef class Calling(Side):
    cdef public dict _calls
    cdef public Py_ssize_t _early_bytes
    cdef readonly object _early, _room_waiters
    cdef readonly TimerWheel _deadlines
    cdef public object on_next_call
    cdef Py_ssize_t calls_max, queue_bytes_max
    cdef int64_t next_call_id
    cdef int64_t call_id_end        # ids start again before it; never below calls_max
    cdef bint was_concurrent        # The last call began while another was in flight.
    cdef bint has_wrapped           # call ids were used up once

    # start_call() for native callers.
    cdef Call start(self, method, message, on_done, timeout_s, sidecars=*, required_flags=*, request_id=*)
    cdef int advance_call_id(self) except -1
    cdef int on_outcome(self, call_id, outcome) except -1
    cdef int complete(self, Call call, outcome) except -1
