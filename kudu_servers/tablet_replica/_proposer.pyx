"""The native write path of a tablet's leader: from a client's request to the Raft member, and back to the response.

    WriteHandler -> ProposerBase.write -> the member -> stamp -> the log ... applied -> _Write -> the requests

proposer.py handles the rare cases, and its invariants hold here too. Stages measures these steps once per batch:

    received --queue--> proposed --replicate--> committed --apply--> responded
                           └──append, sync──> logged            (the log measures these two itself)

Hooks that the subclass provides: _hold() for a write that must wait, and _caught_up() when such writes may proceed.
It also sets `_decider`, which takes the writes whose outcome the leader decides, and those behind them.
Runs on one loop's thread.
"""

cdef enum:
    CLIENT_ID_BYTES_MAX = 256
    COMMIT_WAIT = 2             # kudu.ExternalConsistencyMode

cdef Py_ssize_t LARGE_BYTES = LARGE_WRITE_BYTES
# How long a write without a request id waits for a group that cannot commit it.
UNDECIDED_S = 60.0


@cython.final
cdef class WriteHandler:
    cdef object running, check

    def __init__(self, running, check):
        self.running, self.check = running, check

    def write(self, Request request not None):
        try:
            proposal = Proposal.write(request.message)
            tablet = self.running(proposal.tablet_id)
        except BadFormat as error:
            raise responses.unparsed(error.detail) from None
        except TabletRefusal as refusal:
            responses.refuse_write(request, refusal)
        else:
            if self.check is not None:
                self.check(request, proposal, tablet)
            tablet.write(proposal, request)
        return LATER


@cython.final
cdef class _Write:
    """The attempts that wait for one write: a replica.ports.Outcome."""
    cdef list requests
    cdef int consistency
    cdef tuple key              # None: it has no request id
    cdef dict in_flight

    def done(self):
        return not self.requests

    def set_result(self, response):
        for request in self.take():
            _respond(request, response, self.consistency)

    def set_exception(self, error):
        if isinstance(error, CallRefused):
            for request in self.take():
                request.set_exception(error)
            return
        refusal = error if isinstance(error, TabletRefusal) else responses.of_member(error)
        for request in self.take():
            responses.refuse_write(request, refusal)

    cdef list take(self):
        requests, self.requests = self.requests, []
        if self.key is not None:
            del self.in_flight[self.key]
        return requests


cdef int _respond(Request request, response, int consistency) except -1:
    if consistency == COMMIT_WAIT:
        responses.respond_after_commit_wait(request, response)
    else:
        request.set_result(response)
    return 0


cdef class ProposerBase:
    cdef readonly MemberBase _member
    cdef readonly dict _in_flight
    cdef readonly int64_t memory_rejections, backlog_rejections
    cdef public object _admission, _decider
    cdef public bint is_deciding, _has_version_column
    cdef int64_t held_count     # writes that wait for memory
    cdef bint is_admitted       # the write in hand has waited, and got its memory
    cdef object results, scheduler, clock, shared

    def __init__(self, shared, store, MemberBase member not None):
        self._member, self._in_flight = member, {}
        self.results, self.scheduler, self.clock = store.results, shared.scheduler, shared.clock
        self.shared = shared

    def write(self, write, Request request not None):
        try:
            self.take(write, request)
        except TabletRefusal as refusal:
            responses.refuse_write(request, refusal)
        except Exception as error:
            request.set_exception(error)

    cdef int take(self, write, Request request) except -1:
        cdef int consistency = write.consistency
        cdef tuple key = None
        if request.request_id_bytes is not None:
            key = _identify(write, request)
            if self.is_known(key, request, consistency):
                return 0
        self.check_request(write, consistency)
        if self._admission is None or self._member._state.leadership is None:
            self._hold(write, request)
            return 0
        if self.clock.is_unconfirmed:
            raise responses.clock_unconfirmed()
        if self.shared.space_shortage is not None:
            raise responses.throttled(f"rejecting write request: {self.shared.space_shortage}")
        if (self.scheduler.is_full or self.held_count or request.size_bytes >= LARGE_BYTES) \
                and self.waits_for_memory(write, request):
            return 0
        cdef _Write waiting = _Write.__new__(_Write)
        waiting.requests, waiting.consistency, waiting.key = [request], consistency, key
        waiting.in_flight = self._in_flight
        timeout_s = UNDECIDED_S if key is None else None
        if self.is_deciding or self._has_version_column or write.conditions is not None:
            self._decider.add(write, waiting, request.size_bytes, timeout_s)
        else:
            unfit = self._admission.check(write)
            if unfit is not None:
                raise responses.unfit(unfit)
            self.propose(write, waiting, timeout_s)
        if key is not None:
            self._in_flight[key] = waiting
        return 0

    cdef bint is_known(self, tuple key, Request request, int consistency) except -1:
        """Whether this retries a write that is applied or in flight, whose response it then shares."""
        cdef _Write waiting = self._in_flight.get(key)
        if waiting is not None:
            request.trace = waiting.requests[0].trace
            waiting.requests.append(request)
            return True
        response = self.results.find(key[0], key[1])
        if response is None:
            return False
        if response is STALE:
            raise responses.stale(*key)
        _respond(request, response, consistency)
        return True

    cdef bint waits_for_memory(self, write, Request request) except -1:
        """Whether the write is held for memory, or behind one that is. Raises if it is rejected."""
        gate = self.shared.memory
        if self.is_admitted or (not self.held_count and gate.admit_write(request)):
            return False
        if not gate.hold_write(request, partial(self._settle, write, request)):
            raise self.memory_refusal()
        self.held_count += 1
        return True

    def _settle(self, write, Request request not None, bint is_admitted):
        self.held_count -= 1
        if not is_admitted:
            responses.refuse_write(request, self.memory_refusal())
            return
        self.is_admitted = True
        try:
            self.write(write, request)
        finally:
            self.is_admitted = False

    cdef object memory_refusal(self):
        self.memory_rejections += 1
        return responses.throttled("rejecting write request: soft memory limit exceeded")

    cdef int check_request(self, write, int consistency) except -1:
        """Make the checks that do not depend on the tablet's rows."""
        propagated = write.propagated_timestamp
        if propagated:
            if not self.clock.is_plausible(propagated):
                raise responses.too_far_ahead()
            self.clock.observe(propagated)
        if write.has_transaction:
            raise responses.unsupported("multi-row transactions are not supported")
        if not consistency:
            raise responses.unsupported("this external consistency mode is not supported")
        return 0

    def _propose(self, proposal, outcome, timeout_s=None):
        self.propose(proposal, outcome, timeout_s)

    cdef int propose(self, proposal, outcome, timeout_s) except -1:
        try:
            return self._member.admit(new_call(outcome, 1, False), [proposal], proposal.size_bytes, timeout_s)
        except KuduStorageError as error:
            self.backlog_rejections += isinstance(error, ProposalsFull)
            raise responses.of_member(error) from None

    def applied(self, index):
        if self._admission is None:
            lead = self._member._state.leadership
            if lead is not None and index >= lead.first_index:
                self._caught_up()
        if self.is_deciding:
            self._decider.wake()


cdef tuple _identify(write, Request request):
    """Attach the request id to the write. Returns the client id and the sequence number."""
    request_id = request.request_id_bytes
    cdef tuple key = request_key(request_id)
    if key is None:         # re-encode it, so that all replicas parse it alike
        parsed = request.request_id
        request_id, client = parsed.SerializeToString(), parsed.client_id
        key = (client.encode() if type(client) is str else client), parsed.seq_no
    if len(key[0]) > CLIENT_ID_BYTES_MAX:
        raise responses.unparsed(f"the client id has {len(key[0])} bytes; the limit is {<int> CLIENT_ID_BYTES_MAX}")
    write.request_id = request_id
    return key


# -- a batch -----------------------------------------------------------------------------------------------------------
@cython.final
cdef class _Stamped:
    """The raft.messages.Payload of a tablet's proposals, and the first one's timestamp."""
    cdef object proposals, timestamp, run

    def write_to(self, log, runs):
        """Append the proposals to `log`, a member's ReplicaLog."""
        self.run = runs[0]
        return log.append_in_place(self.run.first, self.encode)

    def encode(self, writer):
        return append_proposals(writer, self.proposals, self.run.term, self.run.first, self.timestamp)


def stamp(clock, proposals, first):
    cdef _Stamped stamped = _Stamped.__new__(_Stamped)
    stamped.proposals, stamped.timestamp = proposals, first
    last = first + (len(proposals) - 1)
    clock.observe(last)
    return stamped, last


@cython.final
cdef class _Traced:
    """The trace of a batch in flight, which its RPCs share."""
    cdef int64_t batch, last
    cdef double proposed_s
    cdef list steps


@cython.final
cdef class Stages:
    cdef readonly Durations queue, replicate, apply
    cdef readonly tuple waiting
    cdef object time
    cdef object unlogged, uncommitted       # deques of _Traced

    def __init__(self, tablet_id, loop):
        self.queue, self.replicate, self.apply = Durations(), Durations(), Durations()
        self.waiting = (tablet_id, ())
        self.time = own_time(loop)
        self.unlogged, self.uncommitted = deque(), deque()

    def proposed(self, int64_t batch, int64_t last, list calls not None):
        cdef double now = loop_time(self.time), first_received = now
        cdef _Traced traced = _Traced.__new__(_Traced)
        cdef Request request
        traced.batch, traced.last, traced.proposed_s, traced.steps = batch, last, now, [("proposed", now)]
        trace = (self.waiting[0], traced.steps)
        for call in calls:
            outcome = (<Call?> call).future
            if type(outcome) is _Write:     # a schema change has no request here
                for request in (<_Write> outcome).requests:
                    request.trace = trace
                    first_received = min(first_received, request.received)
        self.queue.add(now - first_received)
        self.unlogged.append(traced)
        self.uncommitted.append(traced)

    def logged(self, int64_t batch):
        while len(self.unlogged) and (<_Traced> self.unlogged[0]).batch <= batch:
            (<_Traced> self.unlogged.popleft()).steps.append(("logged", loop_time(self.time)))

    def committed(self, int64_t index, double now):
        cdef _Traced traced
        while len(self.uncommitted) and (<_Traced> self.uncommitted[0]).last <= index:
            traced = self.uncommitted.popleft()
            traced.steps.append(("committed", now))
            self.replicate.add(now - traced.proposed_s)

    def replaced(self, int64_t first):
        while len(self.uncommitted) and (<_Traced> self.uncommitted[-1]).last >= first:
            (<_Traced> self.uncommitted.pop()).steps.append(("replaced", loop_time(self.time)))
