"""The native base of Driver, which runs for each batch: it offers inputs to the fast path and performs its effects.

driver.py has the other half, and its invariants hold for both. docs/internals/fast_path.md has a diagram.

- The fast path is offered an input only when the core could take one: no step is running, no effect is waiting, and no
  other input is queued. Queued proposals may be overtaken, because they have no log index yet.
- Only the common case of each effect is handled here. From the first other case on, driver.py performs the effects.
- Only operations open the fast path. An idle group's heartbeats would pay for opening it and gain nothing.
Hooks that the subclass provides: feed(), fail(), _run() and _perform_effects().
Runs on one loop's thread.
"""

# The most operations in one batch: few enough that applying them does not delay a heartbeat for long.
cdef Py_ssize_t OPS_MAX = 4096
cdef int64_t BYTES_MAX = REQUEST_BYTES_MAX
cdef object DATA = Kind.DATA, new_object = getattr(object, "__new__")


@cython.final
cdef class Proposals:
    cdef readonly list payloads, calls
    cdef readonly int64_t size_bytes

    def __cinit__(self):
        self.payloads, self.calls = [], []


cdef class DriverBase(FastPathEntry):
    cdef public object raft, failure, _loop, _clock, _random, _log, _machine, _callers, _stamp, _inputs, _blocked, _timer
    cdef public Proposals _proposals
    cdef public list _unappended
    cdef public dict _awaited
    cdef public set _ahead
    cdef public int64_t unstepped_bytes, _now_us, _response_timeout_us
    cdef public bint _running, _watches_responses
    cdef FastPathWire wire          # None if this replica does not use the fast path
    cdef ReplicaLogBase tail
    cdef FastPath fast_path
    # The encoded operations last sent in this step. Peers that have caught up get the same bytes.
    cdef bytes ops
    cdef int64_t ops_first, ops_last, ops_bytes

    def _use_fast_path(self, FastPathWire wire not None):
        self.tail, self.wire, wire.driver = self._log, wire, self

    # -- inputs --------------------------------------------------------------------------------------------------------
    def propose(self, list payloads not None, int64_t size_bytes, call):
        cdef Proposals batch = self._proposals
        if batch is None or batch.size_bytes + size_bytes > BYTES_MAX or len(batch.payloads) + len(payloads) > OPS_MAX:
            batch = self._proposals = Proposals.__new__(Proposals)
            self._inputs.append(batch)
            if len(self._inputs) == 1 and not self._running and self._blocked is None:
                if (self.fast_path is not None and self.fast_path.is_open
                        and self.fast_path.commit_index == self.fast_path.last_index):
                    follow_up(self._loop, self._step_proposals)
                else:
                    self._loop.call_soon(self._follow_up_with_proposals)
        batch.payloads.extend(payloads)
        batch.calls.append(call)
        batch.size_bytes += size_bytes
        self.unstepped_bytes += size_bytes

    def _follow_up_with_proposals(self):
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            follow_up(self._loop, self._step_proposals)
        finally:
            if is_outermost:
                run_follow_ups()

    def _step_proposals(self):
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            while self._inputs and self.may_offer(True):
                self.offer_proposals(self._inputs.popleft())
            if self._inputs:
                self._run()
        except Exception as error:
            self.fail(error)
        finally:
            if is_outermost:
                run_follow_ups()

    cpdef tuple _take_batch(self, Proposals batch):
        if batch is self._proposals:
            self._proposals = None
        self.unstepped_bytes -= batch.size_bytes
        self._unappended = batch.calls
        timestamp = self._clock.timestamp()
        payload, last = <tuple?> self._stamp(batch.payloads, timestamp)
        return payload, timestamp, last

    cdef int offer_proposals(self, Proposals batch) except -1:
        payload, timestamp, last = self._take_batch(batch)
        if self.fast_path.propose(self._now_us, len(batch.payloads), batch.size_bytes, timestamp, last):
            return self.perform_step(payload, batch.calls)
        self._inputs.appendleft(Propose(len(batch.payloads), batch.size_bytes, timestamp, last, payload, batch.calls))
        self._run()
        return 0

    def durable(self, batch):
        if self.may_offer(False) and self.fast_path.durable(self._now_us, batch):
            self._callers.logged(batch)
            self.perform_step(None, None)
        else:
            self.feed(LogDurable(batch))

    def _on_timer(self):
        self._timer = None
        if self.may_offer(False) and not self._silent_peers() and self.fast_path.tick(self._now_us):
            self.perform_step(None, None)
        else:
            self.feed(Tick())

    cdef bint take_update(self, str leader_id, const Update* update, bytes entries, call) except -1:
        cdef Entries payload = None
        if leader_id in self._ahead or not self.may_offer(update.count > 0):
            return False
        latest = <object> max(update.time_floor, update.last_timestamp, update.safe_time)
        if not self._clock.is_plausible(latest):    # driver.py rejects such a message.
            return False
        if not self.fast_path.update(self._now_us, self._random.draw(), leader_id, update.term, update.preceding_index,
                                     update.count, update.size_bytes, update.committed_index,
                                     update.all_replicated_index, update.safe_time, update.time_floor, 0, call):
            return False
        self._clock.observe(latest)
        if update.count:
            payload = Entries.__new__(Entries)
            payload.first, payload.entries = update.preceding_index + 1, entries
        self.perform_step(payload, None)
        return True

    cdef bint take_response(self, str peer_id, const Response* response) except -1:
        if not self.may_offer(response.is_to_operations):
            return False
        if not self.fast_path.response(self._now_us, peer_id, response.seq, response.term, response.agreed_index,
                                       response.committed_index, response.time_floor, response.quiescing):
            return False
        if self._watches_responses:
            self._responded(peer_id, response.seq)
        self.perform_step(None, None)
        return True

    cdef bint may_offer(self, bint opens) except -1:
        """Whether the fast path may take an input: nothing precedes it, and only operations open the path."""
        if self.wire is None or self._running or self._blocked is not None or self.failure is not None:
            return False
        if self.fast_path is None or not self.fast_path.is_open:
            if not opens:
                return False
            self.fast_path = self.raft.open_fast_path()
            self.wire.connections.clear()      # the peers' addresses may have changed
            if not self.fast_path.is_open:
                return False
        if self._inputs:
            for waiting in self._inputs:
                if type(waiting) is not Proposals:
                    return False
        self._now_us = self._clock.now_us()
        return True

    # -- effects -------------------------------------------------------------------------------------------------------
    cdef int perform_step(self, payload, token) except -1:
        """Perform the effects of the fast path's last step. Its APPEND gets `payload` and `token`."""
        cdef FastPath fast_path = self.fast_path
        cdef Py_ssize_t inputs_before = len(self._inputs)
        cdef int at = 0
        try:
            self._running = True
            try:
                while at < fast_path.effect_count and self.failure is None:
                    if not self.perform(&fast_path.effects[at], payload, token):
                        # driver.py performs the rest.
                        self._perform_effects(fast_path.take_effects(at, payload, token), 0)
                    at += 1
            finally:
                self._running = False
                self.ops = None
                fast_path.forget_effects()
            if len(self._inputs) > inputs_before:
                self._run()
            elif self.tail.is_unwritten and self._blocked is None and self.failure is None:
                self.tail.write_short()
        except Exception as error:
            self.fail(error)
        return 0

    cdef bint perform(self, const Effect* effect, payload, token) except -1:
        """Perform one effect. Returns False, having done nothing, if driver.py must perform it."""
        if effect.kind == APPEND:
            return self.append(effect, payload, token)
        if effect.kind == COMMIT_UP_TO:
            self._machine.commit(effect.number)
            self._callers.committed()
        elif effect.kind == SAFE_TIME:
            self._machine.safe_time(effect.safe_time)
        elif effect.kind == REPLY:
            self.wire.reply(self.fast_path.reply_calls[effect.to], self.fast_path.term, effect)
        elif effect.kind == SCHEDULE:
            self._schedule(effect.number)
        else:
            return self.send(self.fast_path.names[effect.to], effect)
        return True

    cpdef object _schedule(self, at_us):
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later((at_us - self._clock.now_us()) / 1e6, self._on_timer)

    cdef bint append(self, const Effect* effect, payload, token) except -1:
        batch, term = <object> effect.number, <object> self.fast_path.term
        first, last = <object> effect.first, <object> effect.last
        run = new_object(Run)           # its __init__ is Python
        run.term, run.first, run.last, run.kind, run.size_bytes, run.config = term, first, last, DATA, effect.size_bytes, None
        runs = (run,)
        if self.tail.append(batch, runs, payload, 0) is not None:
            return False
        self._machine.begin(runs, payload)
        if token is not None:
            self._unappended = None
            self._callers.appended(batch, term, first, last, token)
        return True

    cdef bint send(self, str to, const Effect* request) except -1:
        cdef bint is_empty = request.kind == SEND
        if not is_empty and (self.ops is None or self.ops_first != request.first):
            self.ops_first, self.ops_last = request.first, request.last
            # A peer that one request does not bring to the commit index is far behind, and catch_up.py paces it.
            self.ops = self.tail.cached_ops(request.first, request.commit_index, &self.ops_last, &self.ops_bytes)
            if self.ops is None:
                return False
        if not self.wire.send(to, self.fast_path.term, request, None if is_empty else self.ops):
            return False
        if self._watches_responses:
            self._await_response(to, request.number)
        if not is_empty and not self.fast_path.sent(self._now_us, to, request.number, self.ops_last, self.ops_bytes):
            self.feed(Sent(to, request.number, self.ops_last, self.ops_bytes))
        return True

    # -- missing responses ---------------------------------------------------------------------------------------------
    cpdef object _await_response(self, peer, seq):
        """Record an RPC, at most 8 per timeout: a response to a later RPC covers all earlier ones."""
        cdef list waiting = self._awaited.get(peer)
        if waiting is None:
            waiting = self._awaited[peer] = []
        if not waiting or self._now_us - <int64_t> waiting[len(waiting) - 1][1] > self._response_timeout_us // 8:
            waiting.append((seq, self._now_us))

    cpdef list _silent_peers(self):
        """Return the peers that have not responded to an RPC for an election timeout. The next Tick fails those RPCs."""
        deadline_us = self._now_us - self._response_timeout_us
        return [peer for peer, waiting in self._awaited.items() if waiting and waiting[0][1] < deadline_us]

    cpdef object _responded(self, peer, int64_t seq):
        cdef list waiting = self._awaited.get(peer)
        while waiting and <int64_t> waiting[0][0] <= seq:
            del waiting[0]
