"""Inbound RPCs on a server, from the request frame to the response. See the stub."""


cdef class Serving


cdef class Incoming:
    cdef Serving connection
    cdef public object peer         # the same, unless a handler has put a wrapper in its place
    cdef public object service, method, deadline, trace
    cdef public double received
    cdef readonly Py_ssize_t size_bytes
    cdef readonly bint answered

    cdef int like(self, Incoming other) except -1


@cython.final
cdef class Request(Incoming):
    cdef readonly object call_id
    cdef public object message, sidecars, required_flags
    cdef readonly bytes request_id_bytes
    cdef object parsed_id           # the same as a RequestIdPB, once it was asked for

    cpdef object respond(self, message, sidecars=*)
    cpdef object set_result(self, answer)


@cython.final
cdef class Requests(Incoming):
    cdef readonly list call_ids
    cdef public list messages

    cpdef object set_result(self, answers)
    cdef Request single(self, Py_ssize_t at)


@cython.final
cdef class MethodLog:
    cdef readonly Durations durations
    cdef readonly Py_ssize_t refused_count
    cdef public object sample
    cdef public double sample_due


cdef class CallCounts:
    cdef public double slow_s
    cdef readonly dict methods

    cdef int ended(self, Incoming call, double now, refusal) except -1


cdef class Serving(Side):
    cdef public object user
    cdef readonly dict running
    cdef readonly Py_ssize_t pending_calls, _pending_bytes
    cdef public bint _paused, _late
    cdef Py_ssize_t calls_max, pending_bytes_max, send_bytes_max
    cdef dict services, together    # the registry's own
    cdef CallCounts call_log        # may be None

    cdef int stamp(self, Incoming call, double timeout_ms) except -1
    cdef int admit(self, Py_ssize_t count, Py_ssize_t size) except -1
    cdef int handle(self, tuple frame) except -1
    cdef int handle_together(self, tuple frames) except -1
    cdef object handler_of(self, Request request)
    cdef int reply(self, Request request, message, sidecars) except -1
    cdef int finish(self, Request request, list buffers, Py_ssize_t size, refusal) except -1
    cdef int settle(self, Py_ssize_t count, Py_ssize_t request_bytes, list buffers, Py_ssize_t size) except -1
    cdef int log_end(self, call_id, refusal) except -1
    cdef int transmit(self, list buffers, Py_ssize_t size) except -1
