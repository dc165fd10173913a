"""Inbound RPCs on a server, from the request frame to the response.

The rules of rpc/server.py and rpc/services.py hold here too.

Runs on one loop's thread.
"""

cdef object OPEN = values.ServerState.OPEN, DRAINING = values.ServerState.DRAINING, CLOSED = values.ServerState.CLOSED
cdef object LATER = values.LATER
cdef type Response = values.Response
cdef object parse_request_id = message_class("kudu.rpc.RequestIdPB").FromString

cdef enum:
    LARGE_FRAME_BYTES = 512 << 10       # a reader has a buffer above this size only for one frame that has begun


cdef inline Py_ssize_t _announced_bytes(const unsigned char* frame) noexcept:
    return <Py_ssize_t> frame[0] << 24 | frame[1] << 16 | frame[2] << 8 | frame[3]


# -- what a handler gets -----------------------------------------------------------------------------------------------
cdef class Incoming:
    """The base of Request and Requests."""

    def done(self):
        """Whether the response was sent."""
        return self.answered

    cdef int like(self, Incoming other) except -1:
        self.connection, self.peer, self.service, self.method = other.connection, other.peer, other.service, other.method
        self.deadline, self.received, self.size_bytes = other.deadline, other.received, other.size_bytes
        return 0


@cython.final
cdef class Request(Incoming):
    """One inbound RPC. The message and sidecars are views of received memory: copy what must outlive the response."""

    def __repr__(self):
        return f"{self.service}.{self.method} (call {self.call_id} from {self.peer.peer_text})"

    @property
    def request_id(self):
        """A RequestIdPB, or None."""
        if self.parsed_id is None and self.request_id_bytes is not None:
            self.parsed_id = parse_request_id(self.request_id_bytes)
        return self.parsed_id

    @request_id.setter
    def request_id(self, value):
        self.request_id_bytes = None if value is None else value.SerializeToString()
        self.parsed_id = value

    cpdef object respond(self, message, sidecars=()):
        """Respond. Buffers must not change until the peer has taken them."""
        self.connection.reply(self, message, sidecars)

    def fail(self, text, code=RpcCode.ERROR_APPLICATION, extensions=None):
        """Respond with an ErrorStatusPB."""
        self.connection.refuse(self, code, text, extensions)

    cpdef object set_result(self, answer):
        """Respond as if the handler had given this."""
        try:
            self.connection.reply(self, answer, ())
        except Exception as error:
            self.connection.refuse_for(self, error)

    def set_exception(self, error):
        """Respond as if the handler had raised this."""
        self.connection.refuse_for(self, error)


@cython.final
cdef class Requests(Incoming):
    """RPCs for one method from one peer that arrived together. Acts as a future whose result is a list."""

    def __repr__(self):
        return f"{len(self.call_ids)} x {self.service}.{self.method} (from {self.peer.peer_text})"

    cpdef object set_result(self, answers):
        """Respond to each, in order. An exception rejects one, as if a handler had raised it."""
        cdef list listed = list(answers)
        cdef Py_ssize_t at
        if len(listed) != len(self.call_ids):
            raise InternalError(f"the handler gave {len(listed)} responses to {self!r}")
        if self.answered:
            raise InternalError(f"the handler responded twice to {self!r}")
        self.answered = True
        frames = encode_responses(self.call_ids, listed)
        if frames is not None:
            self.connection.settle(len(listed), self.size_bytes, [frames], len(frames))
            self.connection.log_end(self.call_ids[0], None)
            return
        for at, response in enumerate(listed):
            if isinstance(response, Exception):
                self.single(at).set_exception(response)
            else:
                self.single(at).set_result(response)

    def set_exception(self, error):
        """Refuse all of them."""
        self.set_result([error] * len(self.call_ids))

    cdef Request single(self, Py_ssize_t at):
        """One of them, only to be responded to separately."""
        cdef Request request = Request.__new__(Request)
        request.like(self)
        request.call_id = self.call_ids[at]
        if at < len(self.call_ids) - 1:
            request.size_bytes = 0      # the memory counts until the last has its response
        return request


def serve_alone(handler, Request request not None):
    if request.sidecars:
        raise values.CallRefused(f"Invalid argument: {request.method} takes no sidecars",
                                 code=RpcCode.ERROR_INVALID_REQUEST)
    cdef Requests requests = Requests.__new__(Requests)
    requests.like(request)
    requests.call_ids, requests.messages = [request.call_id], [bytes(request.message)]
    result = handler(requests)
    if result is not None:
        requests.peer._finish_together(requests, result)
    return LATER


def serve_only(frozenset users not None, handler, Incoming call not None):
    if call.connection.user not in users:
        raise values.CallRefused(f"Not authorized: unauthorized access to method: {call.method}")
    return handler(call)


# -- what is remembered ------------------------------------------------------------------------------------------------
@cython.final
cdef class MethodLog:
    """Statistics of one method's completed RPCs. See the stub."""

    def __cinit__(self):
        self.durations = Durations()
        self.sample_due = -INFINITY


cdef class CallCounts:
    """The native base of CallLog, which runs for each RPC. See the stub."""

    def __cinit__(self):
        self.methods = {}

    cdef int ended(self, Incoming call, double now, refusal) except -1:
        names = (call.service, call.method)
        cdef MethodLog method = self.methods.get(names)
        if method is None:
            self.methods[names] = method = MethodLog()
        method.durations.add(now - call.received)
        if refusal is not None:
            method.refused_count += 1
        if now >= method.sample_due or now - call.received >= self.slow_s:
            self._record(method, call, now, refusal)
        return 0


# -- the connection ----------------------------------------------------------------------------------------------------
cdef class Serving(Side):
    """The native base of ServerConnection, which runs for each request. See the stub."""

    def __init__(self, registry, options, loop):
        Side.__init__(self, loop, options.frame_bytes_max)
        self.calls_max = as_limit(options.calls_max)
        self.pending_bytes_max = as_limit(options.pending_bytes_max)
        self.send_bytes_max = as_limit(options.send_bytes_max)
        self.services, self.together, self.call_log = registry.by_name, registry.together, options.call_log
        self.running = {}

    @property
    def unsent_bytes(self):
        return self.link_bytes()

    cdef bint take_next(self) except -1:
        cdef tuple found
        if self._paused:
            return False
        if self.state is OPEN:
            if not self._reader.has_frame():
                if self._reader.capacity > LARGE_FRAME_BYTES and self._large_frames.bytes_max \
                        and not self._has_large_frame:
                    self._large_frame_began(_announced_bytes(self._reader.base + self._reader.start))
                return False
            if self._reader.capacity > LARGE_FRAME_BYTES and self._has_large_frame:
                self._large_frame_ended()
            if self.together and not self._late:
                found = self._reader.next_requests(self.together, self.calls_max - self.pending_calls)
                if found is not None:
                    self.handle_together(found)
                    return True
            found = self._reader.next_request()
            if found is not None:
                self.handle(found)
                return True
        return Side.take_next(self)

    cdef int stamp(self, Incoming call, double timeout_ms) except -1:
        call.connection, call.peer, call.received = self, self, self._last_active
        if timeout_ms:
            call.deadline = call.received + timeout_ms / 1000
        return 0

    cdef int admit(self, Py_ssize_t count, Py_ssize_t size) except -1:
        self.pending_calls += count
        self._pending_bytes += size
        if self._pending_bytes > self.pending_bytes_max:
            self._pause()
        return 0

    def _handle(self, frame):
        if frame.request_id is not None:
            frame = frame._replace(request_id=frame.request_id.SerializeToString())
        self.handle(tuple(frame))

    cdef int handle(self, tuple frame) except -1:
        cdef Request request = Request.__new__(Request)
        (request.call_id, request.service, request.method, timeout_ms, request.required_flags, request.request_id_bytes,
         request.message, request.sidecars) = frame
        request.size_bytes = self._reader.last_bytes
        self.stamp(request, timeout_ms)
        if self.pending_calls >= self.calls_max \
                or (self._late and request.deadline is not None and request.deadline <= loop_time(self.clock)):
            buffers = self._too_busy(request)
            return self.transmit(buffers, size_bytes(buffers))
        self.admit(1, request.size_bytes)
        handler = self.handler_of(request)
        if handler is None:
            self._refuse_unserved(request)
            return 0
        if self.call_log is not None:
            self.running[request.call_id] = request
        try:
            result = handler(request)
        except Exception as error:
            self.refuse_for(request, error)
            return 0
        if result is LATER:
            return 0
        if PyObject_CheckBuffer(result) or isinstance(result, (tuple, list)):
            return self.reply(request, result, ())
        self._respond_when_done(request, result)
        return 0

    cdef object handler_of(self, Request request):
        """None: the request is not served."""
        service = self.services.get(request.service)
        if service is None or self.state is DRAINING \
                or (request.required_flags and not service.feature_flags.issuperset(request.required_flags)):
            return None
        return (<dict?> service.methods).get(request.method)

    cdef int handle_together(self, tuple frames) except -1:
        cdef Requests requests = Requests.__new__(Requests)
        (requests.service, requests.method, timeout_ms, requests.call_ids, requests.messages,
         requests.size_bytes) = frames
        self.stamp(requests, timeout_ms)
        if self.call_log is not None:
            self.running[requests.call_ids[0]] = requests
        self.admit(len(requests.call_ids), requests.size_bytes)
        try:
            result = self.together[requests.service, requests.method](requests)
            if result is not None:
                self._finish_together(requests, result)
        except Exception as error:
            if requests.answered:
                self._report_bug(requests, error)
            else:
                requests.set_exception(error)
        return 0

    # -- responses -----------------------------------------------------------------------------------------------------
    def answer(self, Request request not None, answer):
        self.reply(request, answer, ())

    cdef int reply(self, Request request, message, sidecars) except -1:
        cdef Py_ssize_t size = 0
        if isinstance(message, tuple) and isinstance(message, Response) and not sidecars:
            message, sidecars = message
        buffers = response_buffers(request.call_id, message, sidecars, False, &size)
        return self.finish(request, buffers, size, None)

    def _finish(self, Request request not None, buffers, refusal):
        self.finish(request, buffers, size_bytes(buffers), refusal)

    cdef int finish(self, Request request, list buffers, Py_ssize_t size, refusal) except -1:
        if size > self._frame_bytes_max:
            buffers = self._too_large(request, size)
            size, refusal = size_bytes(buffers), RpcCode.ERROR_APPLICATION
        if request.answered:
            raise InternalError(f"the handler responded twice to {request!r}")
        request.answered = True
        self.settle(1, request.size_bytes, buffers, size)
        return self.log_end(request.call_id, refusal)

    cdef int settle(self, Py_ssize_t count, Py_ssize_t request_bytes, list buffers, Py_ssize_t size) except -1:
        """So many requests have their responses."""
        self.pending_calls -= count
        self._pending_bytes -= request_bytes
        self.transmit(buffers, size)
        if self._paused:
            self._resume()
        if self.state is DRAINING and not self.pending_calls and self.link is not None:
            self.link.close()
        return 0

    cdef int log_end(self, call_id, refusal) except -1:
        if self.call_log is not None:
            call = self.running.pop(call_id, None)
            if call is not None:
                self.call_log.ended(call, loop_time(self.clock), refusal)
        return 0

    cdef int transmit(self, list buffers, Py_ssize_t size) except -1:
        if self.state is CLOSED or self.link is None:
            return 0    # The peer has disconnected.
        cdef Outgoing out = Outgoing.__new__(Outgoing)
        out.buffers, out.size_bytes = buffers, size
        # Follow-ups apply the batches of many tablets. Their responses leave in one run afterwards.
        self.put(out, self.pending_calls == 0 and not is_following_up())
        if self.link_bytes() > self.send_bytes_max:
            self.link.notify_below = self.send_bytes_max // 2
            self._pause()
        return 0
