"""The native base of ReplicaCalls (calls.py) and RaftReplica: the submit methods, which run for each proposal.

Hooks that the subclass provides: _require_member(), which raises why the replica cannot take proposals, and
_check_versions(). It also sets the public attributes. Runs on one loop's thread and opens nothing.
It is an extension module of its own, because it imports Python modules that need the package's.
"""

TIMEOUT_S = 10.0
cdef object RUNNING = Life.RUNNING
cdef object running_loop = asyncio._get_running_loop


cdef class ReplicaBase:
    cdef public object _life, _loop, _snapshots
    cdef public MemberBase _member
    cdef public ApplierBase _applier
    cdef public bint _has_snapshots, _has_versions

    def submit(self, payload, timeout=TIMEOUT_S):
        """Propose an operation like `propose()`, but return a future immediately.

        Errors that are known at once, such as `NotLeader` and `ProposalsFull`, are raised; all others arrive through
        the future. Cancelling the future does not withdraw the proposal. Call this in the replica's event loop.
        `apply()` may call it, but must not wait for the future.
        """
        return self._submit([payload if type(payload) is bytes else payload_of(payload)], False, timeout)

    def submit_many(self, payloads, timeout=TIMEOUT_S):
        """Propose a batch like `propose_many()`, but return a future immediately. See `submit()`."""
        return self._submit(_own_list(payloads), True, timeout)

    def submit_for(self, outcome, payload, timeout=TIMEOUT_S):
        """Like `submit()`, but deliver the result to `outcome`, such as a `kudu_storage.rpc.Request`.

        The result is delivered in the callback that applied the operation, so a server can respond to many RPCs with
        one write.
        """
        cdef list data = [payload if type(payload) is bytes else payload_of(payload)]
        _propose(self, self._running_member(), new_call(outcome, 1, False), data, timeout)

    def submit_each_for(self, outcome, payloads, timeout=TIMEOUT_S):
        """Like `submit_for()` for several operations, such as those of a `kudu_storage.rpc.Requests`.

        `outcome` receives a list with the result or exception of each operation, or one exception for all of them.
        """
        cdef list data = _own_list(payloads)
        if not data:
            outcome.set_result([])
            return
        cdef Call call = new_call(outcome, len(data), True)
        call.each = True
        _propose(self, self._running_member(), call, data, timeout)

    def _submit_requests(self, outcome, list requests not None, timeout):
        """Like `submit_each_for()`, for the requests of clients. Their results are the responses."""
        cdef Call call = new_call(outcome, len(requests), True)
        call.each = True
        _propose(self, self._running_member(), call, requests[:], timeout, True)

    cdef object _submit(self, list payloads, bint many, timeout):
        cdef MemberBase member = self._running_member()
        future = self._loop.create_future()
        if payloads:
            _propose(self, member, new_call(future, len(payloads), many), payloads, timeout)
        else:
            future.set_result([])
        return future

    cdef MemberBase _running_member(self):
        if self._member is None or self._life is not RUNNING or running_loop() is not self._loop:
            return self._require_member()
        return self._member

    def _reject_reentry(self):
        inside = None if self._applier is None else self._applier.inside
        if inside is None or self._life is not RUNNING or running_loop() is not self._loop:
            return
        if inside is THIS_CALLBACK or inside is asyncio.current_task():
            raise WithinStateMachine("the state machine's apply() and snapshot() cannot wait for their own replica",
                                     advice="return from the method first, and let its proposer propose the next "
                                     "operation")

    def _applied(self, int64_t term, int64_t first, list results not None):
        cdef MemberBase member = <MemberBase?> self._member
        member.deliver_results(term, first, results)
        if self._has_snapshots and self._life is RUNNING and member.marks.total_bytes > self._snapshots.due_at_bytes:
            self._snapshots.due(member.marks.total_bytes)


cdef list _own_list(payloads):
    """Copy the payloads like payloads_of(), with a shortcut for a list of bytes."""
    if type(payloads) is not list:
        return payloads_of(payloads)
    for payload in <list> payloads:
        if type(payload) is not bytes:
            return payloads_of(payloads)
    return (<list> payloads)[:]


cdef int _propose(ReplicaBase replica, MemberBase member, Call call, list payloads, timeout,
                  bint are_requests=False) except -1:
    cdef int64_t size_bytes = 0
    if timeout is not None and (type(timeout) is not float or not 0 <= <double> timeout < INFINITY):
        timeout = seconds_of(timeout)
    for payload in payloads:
        size_bytes += len(payload)
        if not are_requests and is_request(<bytes> payload):
            raise InvalidArgument("the payload begins with the 16 bytes that mark the request of a client",
                                  advice="put a byte of your own before data that comes from outside")
    if replica._has_versions and not are_requests:      # Those of clients are refused one by one.
        replica._check_versions(payloads)
    return member.admit(call, payloads, size_bytes, timeout)
