"""Declares the native base of MachineApplier. See _state_machine.pyx."""

cpdef bint is_request(bytes payload) noexcept


cdef class ApplierBase:
    cdef readonly object machine
    cdef readonly int64_t applied, committed, commits_until
    cdef public object inside           # what runs within the state machine: a task, or THIS_CALLBACK
    cdef readonly object _log, _loop
    cdef public object _on_failed, _requests
    cdef readonly list _batches         # the committed batches that were read and are not fully applied
    cdef Py_ssize_t _delivered_count    # of the first one's operations
    cdef public bint _is_waiting        # for the log's disk, or for a coroutine of apply()
    cdef public bint _busy              # a time slice is scheduled, or something is awaited
    cdef public bint _closed
    cdef public bint _held              # a reader is using the state
    cdef public object _idle          # a future that is done when this is not busy
    cdef public bint is_in_doubt        # An outcome waits for the other members.
    cdef public bint _stops_at_doubt    # No further operation is applied meanwhile.
    cdef public int64_t watched_index   # _reached() is called once this is applied.
    cdef object _on_applied, _time
    cdef double _spent_s                # time spent applying since the last yield to the loop

    cdef int _apply_cached(self) except -1
    cpdef object _apply_until(self, double until_s, list results)
    cdef object _apply_request(self, apply, operation, payload)
    cpdef bytes _respond(self, key, index, result)
    cpdef int _deliver(self, list results) except -1
