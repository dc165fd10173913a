"""The result tracker: responses to writes, built from their COMMITs and kept by request id. A retried write gets the
response of its first attempt, from whichever replica leads by then.

- Each replica notes each write that it applies or replays, so all know the same.
- A request is new, completed or stale, and never new again while its client is known. It becomes stale when its client has
  said that it has the response, or RESPONSE_S after it was applied.
- A client is forgotten CLIENT_S after its last write.
- Long responses take about twice LONG_BYTES_KEPT at most. Beyond that the oldest become stale early, each by itself.
Times are those of operations. The GIL guards the table: nothing here lets go of it in the middle of a change.
"""

cdef enum:
    RESPONSE_S = 600            # Kudu's --remember_responses_ttl_ms
    CLIENT_S = 3600             # and --remember_clients_ttl_ms
    SWEEP_S = 60
    SHORT_RESULT_BYTES_MAX = 256
    LONG_BYTES_KEPT = 50 << 20  # the longest response fits
    STUB_BYTES = 8              # of a response that became stale early: its timestamp

cdef uint64_t SECOND = (<uint64_t> 1000000) << 12       # of hybrid time
# Fields of ResourceMetricsPB, by the kind of row.
cdef uint8_t[KIND_COUNT] SUCCESSFUL = [8, 10, 11, 13]
cdef uint8_t[KIND_COUNT] ERRORS_IGNORED = [9, 16, 12, 14]

STALE = b""


# -- responses -----------------------------------------------------------------------------------------------------
cdef inline Slice _field(Slice message, uint32_t number) noexcept nogil:
    cdef Cursor cursor = cursor_of(message.data, message.size)
    cdef Field field
    while cursor_left(&cursor) and read_field(&cursor, &field):
        if field.number == number and field.wire == 2:
            return field.bytes
    field.bytes.data, field.bytes.size = NULL, 0
    return field.bytes


cdef inline bytes _bytes(Slice data):
    return PyBytes_FromStringAndSize(<const char*> data.data, <Py_ssize_t> data.size)


cdef Slice request_id_of(Slice message) noexcept nogil:
    """The RequestIdPB of a ReplicateMsg; its data is NULL where there is none."""
    return _field(message, 8)


cdef Slice verdicts_of(Slice request) noexcept nogil:
    """Those of a logged WriteRequestPB (conditional_writes.proto); empty where there are none."""
    return _field(request, 2002)


def request_key(bytes request_id not None):
    cdef Cursor cursor = cursor_of(<const uint8_t*> <const char*> request_id, len(request_id))
    cdef Field[4] fields
    cdef uint32_t at
    cdef size_t shortest = 0
    for at in range(4):
        if not read_field(&cursor, &fields[at]) or fields[at].number != at + 1 or fields[at].wire != (0 if at else 2):
            return None
        shortest += 1 + (varint_size(fields[at].value) if at else varint_size(fields[0].bytes.size) + fields[0].bytes.size)
    return (_bytes(fields[0].bytes), <int64_t> fields[1].value) if shortest == <size_t> len(request_id) else None


cdef void put_response(ByteBuffer* out, Slice results, Slice verdicts, uint64_t timestamp,
                       const WriteMetrics* metrics) noexcept nogil:
    """Appends a WriteResponsePB. `results`: a TxResultPB, empty where no row failed. `metrics` may be NULL.
    `verdicts`: the part of the response that the leader has decided. Its row errors replace those of the same rows.

    per_row_errors = 2 {row_index = 1, error = 2} | resource_metrics = 4 | timestamp = 3, last for timestamp_of()
    """
    cdef Cursor cursor = cursor_of(results.data, results.size)
    cdef Slice result, status
    cdef uint64_t row = 0
    cdef uint8_t[2 * KIND_COUNT * 12] counts
    cdef uint8_t* end = counts
    cdef int kind
    while next_result(&cursor, &result) == 1:
        status = _field(result, 2)
        if status.data != NULL and not (verdicts.size and _move_error(out, &verdicts, row)):
            buffer_append_byte(out, 0x12)
            buffer_append_varint(out, 2 + varint_size(row) + varint_size(status.size) + status.size)
            buffer_append_byte(out, 0x08)
            buffer_append_varint(out, row)
            _put_field(out, 0x12, status.data, status.size)
        row += 1
    if verdicts.size:
        buffer_append(out, verdicts.data, verdicts.size)
    if metrics != NULL:
        for kind in range(KIND_COUNT):
            end = put_varint(put_varint(end, SUCCESSFUL[kind] << 3), <uint64_t> metrics.successful[kind])
            end = put_varint(put_varint(end, ERRORS_IGNORED[kind] << 3), <uint64_t> metrics.errors_ignored[kind])
        _put_field(out, 0x22, counts, <size_t> (end - counts))
    buffer_append_byte(out, 0x19)
    buffer_append(out, <const uint8_t*> &timestamp, 8)


cdef bint _move_error(ByteBuffer* out, Slice* verdicts, uint64_t row) noexcept nogil:
    """Move the first field of `verdicts` to `out` if it is this row's error. Clients need the errors in row order."""
    cdef Cursor rest = cursor_of(verdicts.data, verdicts.size), inner
    cdef Field error, index
    if not read_field(&rest, &error) or error.number != 2 or error.wire != 2:
        return False
    inner = cursor_of(error.bytes.data, error.bytes.size)
    if not read_field(&inner, &index) or index.wire != 0 or index.value != row:
        return False
    _put_field(out, 0x12, error.bytes.data, error.bytes.size)
    verdicts.data += verdicts.size - cursor_left(&rest)
    verdicts.size = cursor_left(&rest)
    return True


cdef inline void _put_field(ByteBuffer* out, uint8_t tag, const uint8_t* data, size_t size) noexcept nogil:
    buffer_append_byte(out, tag)
    buffer_append_varint(out, size)
    buffer_append(out, data, size)


cpdef uint64_t timestamp_of(bytes response) except? 0:
    cdef uint64_t timestamp = 0
    if len(response) >= 8:
        memcpy(&timestamp, PyBytes_AS_STRING(response) + len(response) - 8, 8)
    return timestamp


# -- by request id -----------------------------------------------------------------------------------------------------
@cython.no_gc
@cython.final
cdef class _Client:
    cdef int64_t stale_below
    cdef uint64_t heard             # timestamp of its last write
    cdef dict responses             # by sequence number
    cdef Py_ssize_t prune_at        # a client with many writes in flight is not looked through at each of them

    def __cinit__(self):
        self.stale_below, self.responses = INT64_MIN, {}

    cdef int prune(self, uint64_t older_than) except -1:
        for number, response in list(self.responses.items()):
            if timestamp_of(response) < older_than:
                self.stale_below = max(self.stale_below, min(<int64_t> number, INT64_MAX - 1) + 1)
        self.responses = {number: response for number, response in self.responses.items() if number >= self.stale_below}
        self.prune_at = 2 * len(self.responses)
        return 0


cdef _Client _client(WriteResults self, bytes client_id, int64_t stale_below, uint64_t heard):
    cdef _Client client = self.clients.get(client_id)
    if client is None:
        client = self.clients[client_id] = _Client()
    client.stale_below, client.heard = max(client.stale_below, stale_below), max(client.heard, heard)
    return client


cdef int _count_response(WriteResults self, bytes response) except -1:
    """Count a response that was added, and make the oldest long ones stale if they take too much memory."""
    cdef _Client client
    if len(response) > SHORT_RESULT_BYTES_MAX:
        self.long_bytes += len(response)
    if self.long_bytes <= 2 * LONG_BYTES_KEPT:
        return 0
    found = []
    for client_id, client in self.clients.copy().items():
        client.prune(0)
        found += [(timestamp_of(kept), client_id, number) for number, kept in client.responses.items()
                  if len(kept) > SHORT_RESULT_BYTES_MAX]
    self.long_bytes = 0
    for _, client_id, number in sorted(found, reverse=True):
        client = self.clients[client_id]
        response = client.responses[number]
        if self.long_bytes + len(response) <= LONG_BYTES_KEPT:
            self.long_bytes += len(response)
        else:
            client.responses[number] = response[len(response) - STUB_BYTES:]
    return 0


cdef class WriteResults:
    cdef dict clients               # by id
    cdef uint64_t swept             # when what is too old was dropped last
    cdef Py_ssize_t long_bytes      # of long responses; those dropped since they were last counted are still in it

    def __cinit__(self):
        self.clients = {}

    cdef int note(self, Slice request_id, uint64_t timestamp, bytes response) except -1:
        """RequestIdPB: client_id = 1 | seq_no = 2 | first_incomplete_seq_no = 3"""
        cdef Cursor cursor = cursor_of(request_id.data, request_id.size)
        cdef Field field
        cdef int64_t number = 0, first_incomplete = 0
        cdef _Client client
        if request_id.data == NULL:
            return 0
        while cursor_left(&cursor) and read_field(&cursor, &field):
            if field.number == 2:
                number = <int64_t> field.value
            elif field.number == 3:
                first_incomplete = <int64_t> field.value
        client = _client(self, _bytes(_field(request_id, 1)), first_incomplete, timestamp)
        client.responses[number] = response
        if len(client.responses) > client.prune_at:
            client.prune(0)
        if timestamp > self.swept + SWEEP_S * SECOND:
            self.sweep(timestamp)
        return _count_response(self, response)

    def sweep(self, uint64_t now):
        cdef _Client client
        self.swept = now
        for client_id, client in self.clients.copy().items():
            if client.heard + CLIENT_S * SECOND < now:
                del self.clients[client_id]
            elif client.responses and now > RESPONSE_S * SECOND:
                client.prune(now - RESPONSE_S * SECOND)

    def find(self, bytes client_id not None, int64_t number):
        cdef _Client client = self.clients.get(client_id)
        if client is None:
            return None
        response = client.responses.get(number)
        return STALE if number < client.stale_below or (response is not None and len(response) == STUB_BYTES) else response

    def remembered(self):
        cdef _Client client
        found = []
        for client_id, client in self.clients.copy().items():
            responses = client.responses.copy()     # first: what is dropped from it later is below the bound that follows
            found.append((client_id, client.stale_below, client.heard, responses))
        return found

    def remember(self, bytes client_id not None, int64_t stale_below, uint64_t heard, dict responses not None):
        _client(self, client_id, stale_below, heard).responses.update(responses)
        for response in responses.values():
            _count_response(self, response)


# -- of a whole log ----------------------------------------------------------------------------------------------------
cdef class ResultScan:
    cdef WriteResults results
    cdef dict waiting               # index -> (timestamp, RequestIdPB or AlterSchemaRequestPB, verdicts), until its COMMIT
    cdef readonly list alterations
    cdef ByteBuffer response

    def __cinit__(self, WriteResults results not None):
        self.results, self.waiting, self.alterations = results, {}, []

    def __dealloc__(self):
        buffer_free(&self.response)

    def add(self, BatchChunk chunk not None):
        cdef Py_ssize_t i
        for i in range(chunk.count):
            self._take(cursor_of(chunk.data + chunk.batches[i].data_offset, chunk.batches[i].data_bytes))

    def add_batch(self, bytes batch not None):
        self._take(cursor_of(<const uint8_t*> PyBytes_AS_STRING(batch), <size_t> len(batch)))

    cdef int _take(self, Cursor batch) except -1:
        cdef LogEntry entry
        cdef Slice kept
        while next_entry(&batch, &entry) == 1:
            found = self.waiting.pop(entry.index, None)     # a REPLICATE replaces it
            if entry.type == ENTRY_REPLICATE:
                kept = entry.request if entry.op_type == OP_ALTER_SCHEMA else request_id_of(entry.message)
                if kept.data != NULL:
                    self.waiting[entry.index] = entry.timestamp, _bytes(kept), _bytes(verdicts_of(entry.request))
            elif found is not None:
                self._committed(&entry, found[0], found[1], found[2])
        return 0

    cdef int _committed(self, const LogEntry* commit, uint64_t timestamp, bytes kept, bytes decided) except -1:
        cdef Slice request_id, response, verdicts
        if commit.op_type == OP_ALTER_SCHEMA and _field(_field(commit.result, 1), 2).data == NULL:
            self.alterations.append((commit.index, kept))
        if commit.op_type != OP_WRITE:
            return 0
        self.response.size = 0
        verdicts.data, verdicts.size = <const uint8_t*> PyBytes_AS_STRING(decided), <size_t> len(decided)
        put_response(&self.response, commit.result, verdicts, timestamp, NULL)
        if self.response.failed:
            raise MemoryError()
        request_id.data, request_id.size = <const uint8_t*> PyBytes_AS_STRING(kept), <size_t> len(kept)
        response.data, response.size = self.response.data, self.response.size
        return self.results.note(request_id, timestamp, _bytes(response))
