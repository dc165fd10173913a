"""The native base of MachineApplier (state_machine.py), which applies each committed batch to a user's state machine.

Hooks that the subclass provides: _fetch() for operations that the log cache lacks, _await() for a coroutine that apply()
returns or a time slice that is in doubt, _respond_later() for the coroutine of a client's request, _failure_of() for
apply()'s exceptions, _hash_state() for a check, _retried() for a request that is not applied again, _reached(), and
_apply_guarded() for apply() while _is_guarded. It also sets _requests. Runs on one loop's thread and opens nothing.
"""

cdef extern from "Python.h":
    """
    #define MAY_BE_AWAITED(value) (Py_TYPE(value)->tp_as_async && Py_TYPE(value)->tp_as_async->am_await)
    """
    bint _may_be_awaited "MAY_BE_AWAITED" (object value)
    bint PyCoro_CheckExact(object value)

cdef double SLICE_S = 0.005, QUICK_S = 0.0001
cdef Py_ssize_t STRIDE_MAX = 8      # operations between two readings of the clock
TIME_SLICE_S = SLICE_S
THIS_CALLBACK = object()
cdef bytes PREFIX = REQUEST_PREFIX
cdef Py_ssize_t HEADER_BYTES = REQUEST_HEADER.size

cdef enum:
    TERM, FIRST, LAST       # the first fields of a run of operations


cpdef bint is_request(bytes payload) noexcept:
    return payload is not None and PyBytes_GET_SIZE(payload) >= HEADER_BYTES \
        and memcmp(PyBytes_AS_STRING(payload), PyBytes_AS_STRING(PREFIX), PyBytes_GET_SIZE(PREFIX)) == 0


cdef inline bint is_coroutine(result) except -1:
    return _may_be_awaited(result) and (PyCoro_CheckExact(result) or isinstance(result, Coroutine))


cdef class ApplierBase:
    def __init__(self, machine, log, loop, applied, commits_until, on_applied, on_failed):
        self.machine = machine
        self.applied = self.committed = applied
        self.commits_until = commits_until
        self.watched_index = INT64_MAX
        self._log = log
        self._batches = []
        self._loop = loop
        self._time = own_time(loop)
        self._on_applied = on_applied
        self._on_failed = on_failed

    # -- ports.StateMachine --------------------------------------------------------------------------------------------
    def begin(self, runs, payload):
        """Do nothing: operations are read from the log once they are committed."""

    def safe_time(self, timestamp):
        """Do nothing: reads wait for an index, not for a timestamp."""

    def commit(self, int64_t index):
        if index <= self.committed:
            return
        self.committed = index
        if not self._busy and not self._held:
            self._busy = True
            follow_up(self._loop, self._apply_slice)

    # -- time slices ---------------------------------------------------------------------------------------------------
    def _resume(self):
        if self.applied < self.committed and not self._busy:
            self._busy, self._spent_s = True, 0
            self._loop.call_soon(self._apply_slice)

    def _become_idle(self):
        self._busy = self._is_waiting = False
        idle, self._idle = self._idle, None
        if idle is not None and not idle.done():
            idle.set_result(None)

    def _apply_slice(self):
        if self._is_waiting:        # A result has scheduled this slice, and the slice before has then begun to wait.
            return
        if self._closed or self._held:
            self._become_idle()
            return
        self._busy = False
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            self._apply_cached()
        except BaseException as error:
            self._on_failed(error)
            if not isinstance(error, Exception):        # an operation is partly applied, and the program is exiting
                raise
        finally:
            if is_outermost:
                run_follow_ups()

    cdef int _apply_cached(self) except -1:
        cdef double begun_s = loop_time(self._time) - self._spent_s
        cdef list results
        while self.applied < self.committed:
            if self._spent_s > SLICE_S:      # yield, even if each result triggers another commit
                self._resume()
                break
            if not self._batches:
                found = self._log.applicable(self.applied + 1, self.committed)
                if found is None:
                    self._fetch()
                    break
                self._batches.append(found)
            results = []
            coroutine = self._apply_until(begun_s + SLICE_S, results)
            if coroutine is not None or self.is_in_doubt:
                self._await(coroutine, results)
                break
            self._deliver(results)
            self._spent_s = loop_time(self._time) - begun_s
        return 0

    # -- applying ------------------------------------------------------------------------------------------------------
    cpdef object _apply_until(self, double until_s, list results):
        """Call apply() for the first batch's operations that have no result yet. No other Python code runs for each."""
        cdef list operations = self._batches[0].operations
        cdef Py_ssize_t at, first = self._delivered_count + len(results), check_at = first + (not results), stride = 1
        cdef double now_s, checked_s = 0
        apply = self._apply_guarded if self._is_guarded else self.machine.apply
        self.inside = THIS_CALLBACK
        try:
            for at in range(first, len(operations)):
                if at == check_at:      # Reading the clock would add a tenth to the time of quick operations.
                    now_s = loop_time(self._time)
                    if now_s > until_s:
                        break
                    stride = min(2 * stride, STRIDE_MAX) if now_s - checked_s < QUICK_S else 1
                    check_at, checked_s = at + stride, now_s
                if self.is_in_doubt and self._stops_at_doubt and results:
                    break
                operation = operations[at]
                payload = operation.payload
                if payload is None:
                    result = None
                elif is_request(<bytes?> payload):
                    result = self._apply_request(apply, operation, payload)
                else:
                    try:
                        result = apply(operation)
                    except (Exception, asyncio.CancelledError) as error:
                        result = self._failure_of(error, operation.index)
                if is_coroutine(result):
                    return result
                results.append(result)
        finally:
            self.inside = None
        return None

    cdef object _apply_request(self, apply, operation, payload):
        """Return the response to a client's request, or a coroutine that does."""
        index = operation.index
        key = self._requests.admit(payload, index)
        if type(key) is bytes:
            response = encode_response(index, key)
            if payload == CHECK_REQUEST:
                return self._hash_state(index, response)
            self._retried(index)
            return response
        try:
            result = apply(operation._after(HEADER_BYTES))
        except (Exception, asyncio.CancelledError) as error:
            result = self._failure_of(error, index)
        return self._respond_later(key, index, result) if is_coroutine(result) else self._respond(key, index, result)

    cpdef bytes _respond(self, key, index, result):
        outcome = error_outcome(result.error) if type(result) is Failure else result_outcome(result)
        self._requests.remember(key, outcome)
        return encode_response(index, outcome)

    cpdef int _deliver(self, list results) except -1:
        cdef list runs = self._batches[0].runs
        cdef int64_t first = self.applied + 1, last = self.applied + len(results)
        cdef Py_ssize_t at = 0, count, total_count = len(self._batches[0].operations)
        if len(results) < total_count:
            runs = [(run[TERM], max(run[FIRST], first), min(run[LAST], last), *run[LAST + 1:])
                    for run in runs if run[LAST] >= first and run[FIRST] <= last]
        if last > self.commits_until:
            self._log.append_commits([run for run in runs if <int64_t> run[LAST] > self.commits_until])
        self.applied = last
        self._delivered_count += len(results)
        if self._delivered_count == total_count:
            del self._batches[0]
            self._delivered_count = 0
        for run in runs:
            count = <int64_t> run[LAST] - <int64_t> run[FIRST] + 1
            self._on_applied(run[TERM], run[FIRST], results if len(runs) == 1 else results[at:at + count])
            at += count
        if last >= self.watched_index:
            self.watched_index = INT64_MAX
            self._reached()
        return 0
