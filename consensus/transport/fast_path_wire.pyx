"""The fast path's wire format: UpdateConsensus without the core's value objects (docs/internals/fast_path.md).

The bytes are read and written by the same functions that wire.py uses. Nothing is rejected here: any other message
takes the slow path through service.py and krpc.py, which report what is wrong. So this module must not accept anything
that they would reject.
May not touch: files, sockets. Runs on one loop's thread.
"""

cdef object OPEN = State.OPEN
cdef Py_ssize_t JOINED_BYTES_MAX = COPY_BYTES_MAX
cdef uint64_t TIMESTAMP_MAX = PEER_TIMESTAMP_MAX

# Positions in tuples. The first two are the results of split_request() and update_head().
cdef enum:
    OTHER_FIELDS, ENTRIES, RUNS, LAST_TIMESTAMP
cdef enum:
    HEAD_TABLET_ID, HEAD_DESTINATION, HEAD_CALLER, HEAD_TERM, HEAD_PRECEDING, HEAD_COMMITTED_INDEX
    HEAD_ALL_REPLICATED_INDEX, HEAD_SAFE_TIME, HEAD_LAST_INDEX, HEAD_TIME_FLOOR
cdef enum:
    RUN_TERM, RUN_FIRST, RUN_LAST, RUN_KIND, RUN_BYTES
cdef enum:
    REPLY_MESSAGE


@cython.final
cdef class IncomingCall:
    cdef readonly object request
    cdef public object route

    def __cinit__(self, request):
        self.request = request

    cpdef object respond(self, data):
        if self.route is None:
            return
        cdef set calls = self.route.calls
        if self in calls:
            calls.discard(self)
            if not self.request.answered:
                self.request.respond(data)


cdef class FastPathEntry:
    cdef bint take_update(self, str leader_id, const Update* update, bytes entries, call) except -1:
        return False

    cdef bint take_response(self, str peer_id, const Response* response) except -1:
        return False


@cython.final
cdef class UpdateHandler:
    cdef dict routes
    cdef object slow_path

    def __cinit__(self, dict routes not None, slow_path):
        self.routes, self.slow_path = routes, slow_path

    def __call__(self, request):
        cdef tuple parts, head
        cdef FastPathWire wire
        try:
            parts = split_request(request.message)
        except BadFrame:
            return self.slow_path(request, None)
        head = update_head(parts[OTHER_FIELDS])
        route = None if head is None else self.routes.get(head[HEAD_TABLET_ID])
        wire = None if route is None else route.fast_path_wire
        if wire is not None and wire.offer(route, request, head, parts):
            return LATER
        return self.slow_path(request, parts)


@cython.final
cdef class FastPathWire:
    def __cinit__(self, me, names, method, timeout_s, connection_to, updated):
        self.uuid, self.names, self.method, self.timeout_s = names.wire(me), names, method, timeout_s
        self.connection_to, self.updated = connection_to, updated
        self.connections, self.failing = {}, set()

    cdef bint offer(self, route, request, tuple head, tuple parts) except -1:
        cdef Update update
        cdef IncomingCall call
        # A connection's first request takes the slow path, where the route records which peer uses the connection.
        cdef str sender = (<dict?> route.heard).get(request.peer)
        if self.driver is None or sender is None or not _read_update(head, parts, &update):
            return False
        if sender is not self.leader_id:
            self.leader_id, self.leader_uuid = sender, self.names.wire(sender)
        if <bytes> head[HEAD_DESTINATION] != self.uuid or <bytes> head[HEAD_CALLER] != self.leader_uuid:
            return False
        call = IncomingCall.__new__(IncomingCall, request)
        call.route = route
        cdef set calls = route.calls
        cdef FastPathEntry driver = self.driver      # a replica that fails meanwhile clears the attribute
        calls.add(call)
        if driver.take_update(sender, &update, parts[ENTRIES], call):
            return True
        calls.discard(call)
        return False

    cdef int reply(self, call, int64_t term, const Effect* response) except -1:
        agreed = (term, <object> response.last)
        (<IncomingCall?> call).respond(
            make_update_response(self.uuid, term, agreed, agreed, response.commit_index, response.time_floor,
                                 response.quiescing))
        return 0

    cdef bint send(self, str to, int64_t term, const Effect* request, bytes ops) except -1:
        cdef tuple way = self.connections.get(to)
        if way is None:
            way = self.connections[to] = self.connection_to(to)
        connection, names = way
        if connection is None or connection.state is not OPEN:
            del self.connections[to]
            return False
        message = make_update_head(names, term, (term, request.first - 1), request.commit_index,
                                   request.all_replicated_index, request.safe_time, request.last, request.time_floor)
        if ops is not None:
            message = message + ops if len(ops) <= JOINED_BYTES_MAX else (message, ops)
        try:
            connection.start_call(self.method, message, _awaited(self, to, request.number, ops is not None),
                                  timeout_s=self.timeout_s)
        except RpcError:
            return False
        return True

    def on_done(self, str to not None, int64_t seq, bint has_operations):
        return _awaited(self, to, seq, has_operations)


cdef bint _read_update(tuple head, tuple parts, Update* update) except -1:
    """Fill `update` from update_head() and split_request(). Returns False if it does not qualify for the fast path."""
    cdef int64_t preceding_term, run_term, first, last
    cdef int kind
    cdef tuple run
    cdef list runs = parts[RUNS]
    cdef uint64_t safe_time = head[HEAD_SAFE_TIME], time_floor = head[HEAD_TIME_FLOOR], last_timestamp = parts[LAST_TIMESTAMP]
    if max(safe_time, time_floor, last_timestamp) > TIMESTAMP_MAX or not time_floor or len(runs) > 1:
        return False
    preceding_term, update.preceding_index = <tuple> head[HEAD_PRECEDING]
    update.term, update.committed_index = head[HEAD_TERM], head[HEAD_COMMITTED_INDEX]
    update.all_replicated_index = head[HEAD_ALL_REPLICATED_INDEX]
    update.safe_time, update.time_floor, update.last_timestamp = safe_time, time_floor, last_timestamp
    update.count = update.size_bytes = 0
    if runs:
        run = runs[0]
        run_term, first, last, kind = run[RUN_TERM], run[RUN_FIRST], run[RUN_LAST], run[RUN_KIND]
        if run_term != update.term or first - 1 != update.preceding_index or kind != 0:
            return False
        update.count, update.size_bytes = last - update.preceding_index, run[RUN_BYTES]
    return preceding_term == update.term


cdef bint _read_response(tuple fields, Response* response) except -1:
    """Fill `response` from update_response(). Returns False if it does not qualify for the fast path."""
    cdef int64_t agreed_term
    if fields is None:
        return False
    term, received, agreed, committed_index, time_floor, is_quiescing = fields
    if received != agreed or <uint64_t> time_floor > TIMESTAMP_MAX:
        return False
    agreed_term, response.agreed_index = <tuple> agreed
    response.term, response.committed_index = term, committed_index
    response.time_floor, response.quiescing = time_floor, is_quiescing
    return agreed_term == response.term


@cython.final
@cython.internal
cdef class AwaitedResponse:
    """The `on_done` of one update."""
    cdef FastPathWire wire
    cdef str peer_id
    cdef Response response

    def __call__(self, outcome):
        cdef FastPathWire wire = self.wire
        cdef FastPathEntry driver = wire.driver
        if self.peer_id in wire.failing:
            wire.failing.discard(self.peer_id)
        elif driver is not None and type(outcome) is Reply \
                and _read_response(update_response(outcome[REPLY_MESSAGE]), &self.response):
            if driver.take_response(self.peer_id, &self.response):
                return
        wire.updated(self.peer_id, self.response.seq, outcome)


cdef AwaitedResponse _awaited(FastPathWire wire, str peer_id, int64_t seq, bint has_operations):
    cdef AwaitedResponse awaited = AwaitedResponse.__new__(AwaitedResponse)
    awaited.wire, awaited.peer_id = wire, peer_id
    awaited.response.seq, awaited.response.is_to_operations = seq, has_operations
    return awaited
