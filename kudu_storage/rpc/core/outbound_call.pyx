"""Outbound RPCs on a client, from the request to its outcome. Runs on one loop's thread.

The rules of rpc/connection.py hold here too.
"""

TICKS_PER_S = 256       # the resolution of deadlines

cdef object CONNECTING = ClientState.CONNECTING, NEGOTIATING = ClientState.NEGOTIATING
cdef object CLIENT_OPEN = ClientState.OPEN, CLIENT_CLOSING = ClientState.CLOSING
cdef object REPLY = Reply
cdef object new_tuple = tuple.__new__       # a NamedTuple's own __new__ is written in Python


@cython.final
cdef class Call(Outgoing):
    """An outbound RPC in flight."""
    cdef readonly object call_id, method, on_done
    cdef readonly int64_t tick
    cdef object connection

    def cancel(self):
        """Stop waiting; `on_done` will not be called. False if it was already. The peer may still carry it out."""
        return self.connection.forget(self)

    def _prolong(self, double extra_s):
        cdef Calling connection = self.connection
        if self.tick >= 0 and connection._calls.get(self.call_id) is self:
            connection._deadlines.discard(self.call_id, self.tick)
            self.tick = connection._deadlines.add(self.call_id, self.tick / TICKS_PER_S + extra_s)


cdef class Calling(Side):
    """The native base of ClientConnection, which runs for each RPC. See the stub."""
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

    def __init__(self, options, loop, call_id_end):
        Side.__init__(self, loop, options.frame_bytes_max)
        self.calls_max, self.queue_bytes_max = as_limit(options.calls_max), as_limit(options.queue_bytes_max)
        self.call_id_end = call_id_end
        self._calls, self._early, self._room_waiters = {}, deque(), deque()
        self._deadlines = TimerWheel(loop, loop.time, TICKS_PER_S, self._expired)

    @property
    def in_flight(self):
        """Calls that have no outcome yet."""
        return len(self._calls)

    @property
    def queued_bytes(self):
        """Bytes of calls that wait for the kernel, or for the connection to open."""
        return self._early_bytes + self.link_bytes()

    @property
    def is_usable(self):
        """Whether a new call has a chance: it is open, or about to be."""
        return self.state is CLIENT_OPEN or self.state is NEGOTIATING or self.state is CONNECTING

    def start_call(self, method, message, on_done, *, sidecars=(), timeout_s=None, required_flags=(), request_id=b""):
        """Send a request; `on_done` gets the Reply or the error. Buffers must not change until then."""
        return self.start(method, message, on_done, timeout_s, sidecars, required_flags, request_id)

    cdef Call start(self, method, message, on_done, timeout_s, sidecars=(), required_flags=(), request_id=b""):
        """start_call() for native callers."""
        cdef double seconds = 0
        cdef uint32_t timeout_ms = 0
        if self.state is not CLIENT_OPEN and not self.is_usable:
            raise self._why_unusable()
        if timeout_s is not None:
            seconds = timeout_s
            if isnan(seconds):
                raise InvalidArgument(f"{method}: the timeout must be a number of seconds, not NaN")
            timeout_ms = <uint32_t> min(max(seconds * 1000, 1.0), <double> UINT32_MAX)
        cdef Call call = Call.__new__(Call)
        call.call_id, call.method, call.on_done, call.connection = self.next_call_id, method, on_done, self
        call.buffers = request_buffers(self.next_call_id, method.encoded, message, sidecars, timeout_ms, required_flags,
                                       request_id, &call.size_bytes)
        if call.size_bytes > self._frame_bytes_max:
            raise InvalidArgument(f"{method}: the RPC has {call.size_bytes} bytes; the limit is "
                                  f"{self._frame_bytes_max}")
        if len(self._calls) >= self.calls_max or self._early_bytes + self.link_bytes() >= self.queue_bytes_max:
            raise self._why_full()
        self._calls[call.call_id] = call
        self.advance_call_id()
        # By the clock of the loop's timers, which is not the kernel's while a test has frozen time.monotonic().
        call.tick = -1 if timeout_s is None else self._deadlines.add(call.call_id, self._loop.time() + seconds)
        if self.state is CLIENT_OPEN:
            if self.on_next_call is not None:
                notify, self.on_next_call = self.on_next_call, None
                notify()
            # Tasks whose responses came together start their next calls together. Sent alone, the first of them
            # would cost the server a batch of its own.
            self.put(call, len(self._calls) == 1 and not self.was_concurrent)
            self.was_concurrent = len(self._calls) > 1
        else:
            self._early.append(call)
            self._early_bytes += call.size_bytes
        return call

    def send_probe(self, method):
        cdef Outgoing probe = Outgoing.__new__(Outgoing)
        probe.buffers = request_buffers(self.next_call_id, method.encoded, b"", (), 0, (), b"", &probe.size_bytes)
        self.advance_call_id()
        self.put(probe, True)

    cdef int advance_call_id(self) except -1:
        self.next_call_id += 1
        if self.next_call_id >= self.call_id_end:
            self.next_call_id, self.has_wrapped = 0, True
        while self.has_wrapped and self.next_call_id in self._calls and len(self._calls) < self.call_id_end:
            self.next_call_id = (self.next_call_id + 1) % self.call_id_end
        return 0

    cdef bint take_next(self) except -1:
        if not self._reader.has_frame():
            return False
        cdef tuple response = self._reader.next_response() if self.state is CLIENT_OPEN else None
        if response is None:
            return Side.take_next(self)
        self.on_outcome(response[0], new_tuple(REPLY, response[1]))
        return True

    def _on_outcome(self, call_id, outcome):
        self.on_outcome(call_id, outcome)

    cdef int on_outcome(self, call_id, outcome) except -1:
        cdef Call call = self._calls.pop(call_id, None)
        if call is None:
            if call_id < 0 or (call_id >= self.next_call_id and not self.has_wrapped):
                raise BadFrame(f"received a response with call id {call_id}, which matches no RPC that was sent")
            return 0
        if call.tick >= 0:
            self._deadlines.discard(call_id, call.tick)
        if not call.started:
            call.dropped = True
        self.complete(call, outcome)
        if self._room_waiters or self.state is CLIENT_CLOSING:
            self._call_gone()
        return 0

    def _complete(self, Call call not None, outcome):
        self.complete(call, outcome)

    cdef int complete(self, Call call, outcome) except -1:
        try:
            call.on_done(outcome)
        except Exception as error:      # one caller's bug must not take the others' responses with it
            self._loop.call_exception_handler({"message": "unexpected error in the on_done callback of RPC "
                                               f"{call.method}",
                                               "exception": error})
        return 0
