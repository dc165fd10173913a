"""The native base of Member (member.py), which runs for each batch: it admits proposals and delivers their results.

    ReplicaBase.submit -> MemberBase.admit -> the driver -> ApplierBase.commit -> MemberBase.deliver_results

Hooks that the subclass provides: not_leader(). It also sets `driver`, `port` and `_reads`.
Runs on one loop's thread and opens nothing.
"""
cdef Py_ssize_t FITTING_COUNT = 4_000_000      # So many operations fit into one batch of the log, whatever their ids.


@cython.embedsignature(False)
@cython.nonecheck(True)
@cython.wraparound(True)
cdef class MemberBase:
    def __init__(self, loop, state, int64_t payload_bytes_max, int64_t uncommitted_bytes_max):
        self.marks = LogMarks()
        self.uncommitted_bytes_max = uncommitted_bytes_max
        self._rounds = Rounds()
        self._timeouts = Timeouts(loop)
        self._state = state
        self._payload_bytes_max = payload_bytes_max

    @property
    def is_leader(self):
        return self._state.leadership is not None

    def propose(self, Call call not None, list payloads not None, int64_t size_bytes, timeout):
        self.admit(call, payloads, size_bytes, timeout)

    def limit_payloads(self, int64_t payload_bytes_max):
        self._payload_bytes_max = payload_bytes_max

    cdef int admit(self, Call call, list payloads, int64_t size_bytes, timeout) except -1:
        if self._state.leadership is None:
            raise self.not_leader()
        if size_bytes > self._payload_bytes_max:
            raise InvalidArgument(f"the proposal has {size_bytes} bytes; the limit is {self._payload_bytes_max}")
        if len(payloads) > FITTING_COUNT:
            self.port.require_fit(len(payloads), size_bytes, self._state.term)
        cdef int64_t waiting = self.marks.total_bytes - self._committed_bytes + <int64_t> self.driver.unstepped_bytes
        if waiting + size_bytes > self.uncommitted_bytes_max:
            raise ProposalsFull(f"too many proposals are in flight: {waiting} bytes are not yet committed",
                                advice="wait for earlier proposals to complete, then retry")
        if timeout is not None:
            self._timeouts.add(call, timeout)
        self.driver.propose(payloads, size_bytes, call)
        return 0

    def applied(self, int64_t term, int64_t first, list results not None):
        self.deliver_results(term, first, results)

    cdef int deliver_results(self, int64_t term, int64_t first, list results) except -1:
        cdef int64_t last = first + len(results) - 1
        self._committed_bytes = self.marks.total_at(last)  # a caller may propose again as soon as it has its result
        self._rounds.applied(term, first, results)
        if self._reads.unapplied:
            self._reads.applied(last)
        return 0

    # -- ports.Callers -------------------------------------------------------------------------------------------------
    def appended(self, batch, int64_t term, int64_t first, int64_t last, token):
        if type(token) is list:
            self._rounds.appended(term, first, last, token)
            if self.watcher is not None:
                self.watcher.proposed(batch, last, token)
        elif isinstance(token, asyncio.Future):
            self._rounds.appended(term, first, last, [new_call(token, 1, False)])

    def logged(self, batch):
        if self.watcher is not None:
            self.watcher.logged(batch)

    def committed(self):
        if self._reads.unready:
            self._reads.retry()
