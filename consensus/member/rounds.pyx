"""Proposals in flight (Kudu's consensus rounds): the operation that each waits for, and its deadline. Opens nothing.

- Each waiter is notified exactly once, with a result or an error.
- A proposal is reported as certainly not applied only if it was rejected before it was appended, or once an operation
  of a higher term is committed at or below its index. Being replaced in this log proves nothing: another replica may
  still have it and become the next leader (docs/internals/raft.md, return of an old leader).
- Terms in a log never decrease, so waiters are ordered by term and index.
- A proposal expires at most 1/TICKS_PER_S s late, and never early.
- A completed proposal leaves the timer wheel at once, so memory depends on the proposals in flight, not on the timeout.
Runs on one loop's thread.
"""

TICKS_PER_S = 64
_log = logging.getLogger("consensus.member.rounds")


@cython.final
cdef class Failure:
    def __init__(self, error):
        self.error = error


@cython.final
cdef class Unconfirmed:
    cdef readonly object future

    def __init__(self, future):
        self.future = future


cdef class Call:
    def __init__(self, future, Py_ssize_t count, bint many):
        self.future, self.count, self.many = future, count, many

    def settle(self, result):
        self._settle(result)

    def fail(self, error):
        self._settle(Failure(error))

    cdef Py_ssize_t _left(self) except -1:
        return self.count if self._results is None else self.count - len(self._results)

    cdef int _take(self, list results) except -1:
        """Take the results of this call's next operations. The list may be kept."""
        cdef Py_ssize_t at
        if self._results is None:
            self._results = results
        else:
            self._results.extend(results)
        if self._left():
            return 0
        results, self._results = self._results, None
        for at in range(self.count):
            if type(results[at]) is Unconfirmed:
                results[at].future.add_done_callback(partial(self._take_confirmed, results, at))
                return 0
            if type(results[at]) is Failure:
                if not self.each:
                    return self._settle(results[at])
                results[at] = (<Failure> results[at]).error
        return self._settle(results)

    def _take_confirmed(self, list results, Py_ssize_t at, confirmed):
        results[at] = confirmed.result()
        self._take(results)

    def _settle_confirmed(self, confirmed):
        self._settle(confirmed.result())

    cdef int _settle(self, result) except -1:
        if type(result) is Unconfirmed:
            result.future.add_done_callback(self._settle_confirmed)
            return 0
        if self._wheel is not None:
            self._wheel.discard(self, self._tick)
        if self.future.done():
            return 0
        try:
            if type(result) is Failure:
                self.future.set_exception((<Failure> result).error)
            else:
                self.future.set_result(result)
        except Exception as error:
            # A custom Outcome may raise, and a future rejects StopIteration. That must not affect the other callers.
            _log.exception("failed to deliver a proposal's result to its caller")
            try:
                if not self.future.done():
                    self.future.set_exception(InternalError(f"failed to deliver the proposal's result: {error}"))
            except Exception:
                pass        # the error cannot be delivered either
        return 0


cdef Call new_call(outcome, Py_ssize_t count, bint many):
    cdef Call call = Call.__new__(Call)
    call.future, call.count, call.many = outcome, count, many
    return call


def fail_calls(calls, error):
    for call in calls:
        call.fail(error)


@cython.final
cdef class _Waiting:
    """The calls of one batch that has been appended to the log."""
    cdef int64_t term
    cdef int64_t next           # the first operation without a result
    cdef int64_t last
    cdef list calls
    cdef Py_ssize_t notified    # the number of calls that have their results

    cdef int give(self, int64_t first, int64_t last, list results) except -1:
        cdef Call call
        cdef Py_ssize_t at, count
        while self.notified < len(self.calls) and self.next <= last:
            call = <Call?> self.calls[self.notified]
            at = self.next - first
            count = min(call._left(), last - self.next + 1)
            self.next += count
            if count == call._left():
                self.notified += 1
            if call.many:
                call._take(results[at:at + count])
            else:
                call._settle(results[at])
        return 0


@cython.final
cdef class Rounds:
    def __cinit__(self):
        self._waiting = deque()

    def __len__(self):
        return len(self._waiting)

    cpdef appended(self, int64_t term, int64_t first, int64_t last, list calls):
        cdef _Waiting batch = _Waiting.__new__(_Waiting)
        batch.term, batch.next, batch.last, batch.calls = term, first, last, calls
        self._waiting.append(batch)

    cpdef applied(self, int64_t term, int64_t first, list results):
        cdef int64_t last = first + len(results) - 1
        cdef _Waiting head
        while len(self._waiting):
            head = self._waiting[0]
            if head.term > term or (head.term == term and head.next > last):
                return
            if head.term < term:
                self._replace_head(term, first, last)
                continue
            assert head.next >= first, f"{head.term}.{head.next} was passed over"
            head.give(first, last, results)
            if head.next <= head.last:
                return
            self._waiting.popleft()

    cdef int _replace_head(self, int64_t term, int64_t first, int64_t last) except -1:
        """Abort the first batch, which a higher term has replaced for good. Each call's error names the operation at
        its own first index, or else the one that proves that none of its operations can be committed."""
        cdef _Waiting head = self._waiting.popleft()
        cdef int64_t index = head.next
        cdef Call call
        for call in head.calls[head.notified:]:
            by = OpId(term, min(max(index, first), last))
            call.fail(Aborted(f"the proposal was aborted: another leader's operation {by} was committed in its "
                              "place", replaced_by=by))
            index += call._left()
        return 0

    def _fail_head(self, error):
        cdef _Waiting head = self._waiting.popleft()
        fail_calls(head.calls[head.notified:], error)

    def fail_all(self, why):
        while self._waiting:
            self._fail_head(Timeout(why, maybe_applied=True))


@cython.final
cdef class Timeouts:
    def __init__(self, loop):
        self._time = own_time(loop)
        self._wheel = TimerWheel(loop, self._time, TICKS_PER_S, _expire)

    cpdef add(self, Call call, double timeout_s):
        call._tick = self._wheel.add(call, loop_time(self._time) + timeout_s)
        call._wheel = self._wheel

    def close(self):
        self._wheel.clear()


def _expire(call):
    call.fail(Timeout("timed out waiting for the proposal to be committed and applied", maybe_applied=True))
