"""Copies ReplicateMsg bytes between log batches and consensus requests, changing only the framing. See the stub.

    log   LogEntryBatchPB    0A <entry> 08 01 12 <size> <ReplicateMsg>     one for each operation
    wire  ConsensusRequestPB                  32 <size> <ReplicateMsg>     among the request's other fields

Two passes: the first measures, the second copies each message once, into memory of the exact size. No Python runs per
operation. The GIL is held, since the caller is a loop that has nothing else to do meanwhile; but not for operations of a peer
that is behind, which an executor's thread prepares while the loop serves the others.

May not touch: files, locks, requests' contents (a ReplicateMsg is parsed as far as entry.pyx does it).
"""

cdef enum:
    OPS_FIELD = 6               # ConsensusRequestPB.ops
    OPS_TAG = 0x32
    ENTRY_TAG = 0x0A            # LogEntryBatchPB.entry
    TYPE_TAG = 0x08             # LogEntryPB.type
    REPLICATE_TAG = 0x12        # LogEntryPB.replicate
    RUNS_MAX = 4096             # a request of 1 MiB with as many configurations in it is none that a peer sends

# Terms and indexes above it are refused: no counter gets there, and adding to them must not overflow.
cdef int64_t NUMBER_MAX = (<int64_t> 1) << 62

cdef enum:                      # as consensus.raft.messages.Kind numbers them
    KIND_DATA = 0
    KIND_NO_OP = 1
    KIND_CONFIG = 5


# -- sizes and writing -------------------------------------------------------------------------------------------------
cdef inline size_t _entry_body_bytes(size_t message) noexcept nogil:
    return 3 + varint_size(message) + message


cdef inline size_t _log_bytes(size_t message) noexcept nogil:
    cdef size_t body = _entry_body_bytes(message)
    return 1 + varint_size(body) + body


cdef inline size_t _wire_bytes(size_t message) noexcept nogil:
    return 1 + varint_size(message) + message


cdef inline uint8_t* _put_log(uint8_t* out, const uint8_t* message, size_t size) noexcept nogil:
    out[0] = ENTRY_TAG
    out = put_varint(out + 1, _entry_body_bytes(size))
    out[0] = TYPE_TAG
    out[1] = ENTRY_REPLICATE
    out[2] = REPLICATE_TAG
    return put_bytes(put_varint(out + 3, size), message, size)


cdef inline uint8_t* _put_wire(uint8_t* out, const uint8_t* message, size_t size) noexcept nogil:
    out[0] = OPS_TAG
    return put_bytes(put_varint(out + 1, size), message, size)


# -- from the log ------------------------------------------------------------------------------------------------------
cdef struct Range:
    int64_t first               # wanted
    int64_t last
    int64_t next                # the next index that must come
    size_t bytes                # of what was found, as ops of a request
    uint8_t* out                # NULL: measure
    uint8_t* end                # of the memory that was measured


cdef int _walk(Cursor* batch, Range* found) noexcept nogil:
    """Take the wanted operations of one batch. 0; -1: malformed; -2: not consecutive; -3: not what was measured."""
    cdef LogEntry entry
    cdef size_t size
    cdef int status
    while found.next <= found.last:
        status = next_entry(batch, &entry)
        if status <= 0:
            return status
        if entry.type != ENTRY_REPLICATE or entry.index < found.first:
            continue
        if entry.index != found.next:
            return -2
        found.next += 1
        size = _wire_bytes(entry.message.size)
        if found.out == NULL:
            found.bytes += size
        elif size > <size_t> (found.end - found.out):
            return -3
        else:
            found.out = _put_wire(found.out, entry.message.data, entry.message.size)
    return 0


cdef int _walk_part(object part, Range* found) except -4:
    """One part: a batch of the cache, a chunk of a segment, or the bytes of a LogEntryBatchPB."""
    cdef Cursor cursor
    cdef Py_buffer view
    cdef CachedBatch cached
    cdef BatchChunk chunk
    cdef Py_ssize_t i
    cdef int status = 0
    if isinstance(part, CachedBatch):
        cached = part
        if cached.batch == NULL:
            raise InvalidArgument("this object holds no batch")
        cursor = cursor_of(cached.batch.bytes + ENTRY_HEADER_BYTES, cached.batch.body_bytes)
        return _walk(&cursor, found)
    if isinstance(part, BatchChunk):
        chunk = part
        for i in range(chunk.count):
            cursor = cursor_of(chunk.data + chunk.batches[i].data_offset, chunk.batches[i].data_bytes)
            status = _walk(&cursor, found)
            if status < 0:
                break
        return status
    PyObject_GetBuffer(part, &view, PyBUF_SIMPLE)
    cursor = cursor_of(<const uint8_t*> view.buf, <size_t> view.len)
    status = _walk(&cursor, found)
    PyBuffer_Release(&view)
    return status


def ops_field(parts, int64_t first, int64_t last):
    """See the stub."""
    cdef Range found
    cdef bytes made
    cdef int turn, status
    cdef tuple all_parts = tuple(parts)
    if first < 1 or last < first or last > NUMBER_MAX:
        raise InvalidArgument(f"invalid range of operations: {first} to {last}")
    made = None
    found.first = first
    found.last = last
    found.bytes = 0
    found.out = NULL
    for turn in range(2):
        found.next = first
        for part in all_parts:
            status = _walk_part(part, &found)
            if status == -1:
                raise BadFormat("a log entry batch cannot be parsed")
            if status == -3:
                break
            if status == -2:
                raise InvalidArgument(f"operations {first} to {last} are not consecutive: {found.next} is missing")
            if found.next > last:
                break
        if found.next <= last and turn == 0:
            raise InvalidArgument(f"operations {first} to {last} were requested, but the data ends at {found.next - 1}")
        if turn == 0:
            made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> found.bytes)
            found.out = <uint8_t*> PyBytes_AS_STRING(made)
            found.end = found.out + found.bytes
    if found.out != found.end:
        raise InvalidArgument("the log's bytes changed while they were read")
    return made


# -- from the log, for a peer that is behind ---------------------------------------------------------------------------
cdef struct Batches:            # LogEntryBatchPBs in one piece of memory, which the caller owns
    const uint8_t* data
    const BatchRef* refs
    Py_ssize_t count


cdef struct Open:               # the run that the next operation may belong to
    int64_t term
    int64_t first
    int64_t last
    int kind
    size_t bytes


cdef struct RunRef:
    Open run
    Slice record                # of a configuration


cdef struct Listed:             # what a part has of the wanted operations
    int64_t next                # the next index that must come
    size_t wire_bytes
    size_t log_bytes
    size_t log_bytes_max
    bint is_full                # the next one does not fit
    RunRef* runs                # malloc
    Py_ssize_t count
    Py_ssize_t capacity


cdef int _list(const Batches* batches, int64_t last, Listed* listed) noexcept nogil:
    """Operations listed.next to `last`. 0; -1: malformed; -2: not consecutive; -4: no memory."""
    cdef LogEntry entry
    cdef Cursor cursor
    cdef RunRef* run = NULL
    cdef int64_t first = listed.next
    cdef size_t size
    cdef Py_ssize_t i
    cdef int status, kind
    for i in range(batches.count):
        cursor = cursor_of(batches.data + batches.refs[i].data_offset, batches.refs[i].data_bytes)
        while listed.next <= last:
            status = next_entry(&cursor, &entry)
            if status < 0:
                return status
            if status == 0:
                break
            if entry.type != ENTRY_REPLICATE or entry.index < first:
                continue
            if entry.index != listed.next:
                return -2
            size = _log_bytes(entry.message.size)
            if listed.log_bytes and listed.log_bytes + size > listed.log_bytes_max:
                listed.is_full = True
                return 0
            kind = _kind_of(&entry)
            if run == NULL or kind != KIND_DATA or run.run.kind != KIND_DATA or run.run.term != entry.term:
                run = _new_run(listed)
                if run == NULL:
                    return -4
                run.run.term = entry.term
                run.run.first = entry.index
                run.run.kind = kind
                run.run.bytes = 0
                run.record = entry.request
            run.run.last = entry.index
            run.run.bytes += size
            listed.log_bytes += size
            listed.wire_bytes += _wire_bytes(entry.message.size)
            listed.next += 1
    return 0


cdef RunRef* _new_run(Listed* listed) noexcept nogil:
    """NULL: no memory. Those of before may move."""
    cdef Py_ssize_t capacity = listed.capacity * 2 if listed.capacity else 4
    cdef RunRef* grown
    if listed.count == listed.capacity:
        grown = <RunRef*> realloc(listed.runs, <size_t> capacity * sizeof(RunRef))
        if grown == NULL:
            return NULL
        listed.runs = grown
        listed.capacity = capacity
    listed.count += 1
    return listed.runs + listed.count - 1


cdef int _write(const Batches* batches, Range* found) noexcept nogil:
    """What _list went through, as ops of a request. As _walk."""
    cdef Cursor cursor
    cdef Py_ssize_t i
    cdef int status
    for i in range(batches.count):
        cursor = cursor_of(batches.data + batches.refs[i].data_offset, batches.refs[i].data_bytes)
        status = _walk(&cursor, found)
        if status < 0:
            return status
    return 0


cdef tuple _prepared(const Batches* batches, int64_t first, int64_t last, size_t bytes_max):
    cdef Listed listed
    cdef Range found
    cdef bytes ops
    cdef list runs = []
    cdef RunRef* run
    cdef Py_ssize_t i
    cdef int status
    listed.next = first
    listed.wire_bytes = listed.log_bytes = 0
    listed.log_bytes_max = bytes_max
    listed.is_full = False
    listed.runs = NULL
    listed.count = listed.capacity = 0
    try:
        with nogil:
            status = _list(batches, last, &listed)
        if status == -4:
            raise MemoryError
        if status == -2:
            raise BadFormat(f"operation {listed.next} is not where it should be in the log")
        if status < 0:
            raise BadFormat("a log entry batch cannot be parsed")
        ops = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> listed.wire_bytes)
        found.first = found.next = first
        found.last = listed.next - 1
        found.bytes = 0
        found.out = <uint8_t*> PyBytes_AS_STRING(ops)
        found.end = found.out + listed.wire_bytes
        with nogil:
            status = _write(batches, &found)
        if status < 0 or found.out != found.end:
            raise InvalidArgument("the log's bytes changed while they were read")
        for i in range(listed.count):
            run = listed.runs + i
            runs.append((run.run.term, run.run.first, run.run.last, run.run.kind, run.run.bytes,
                         PyBytes_FromStringAndSize(<const char*> run.record.data, <Py_ssize_t> run.record.size)
                         if run.run.kind == KIND_CONFIG and run.record.data != NULL else None))
        return ops, runs, not listed.is_full
    finally:
        free(listed.runs)


def prepare_ops(part, int64_t first, int64_t last, size_t bytes_max):
    """See the stub."""
    cdef Batches batches
    cdef BatchRef whole
    cdef Py_buffer view
    cdef BatchChunk chunk
    if first < 1 or last > NUMBER_MAX:
        raise InvalidArgument(f"invalid range of operations: {first} to {last}")
    if isinstance(part, BatchChunk):
        chunk = part
        batches.data, batches.refs, batches.count = chunk.data, chunk.batches, chunk.count
        return _prepared(&batches, first, last, bytes_max)
    PyObject_GetBuffer(part, &view, PyBUF_SIMPLE)
    try:
        if view.len > UINT32_MAX:
            raise InvalidArgument(f"invalid batch size: {view.len} bytes")
        whole.data_offset = 0
        whole.data_bytes = <uint32_t> view.len
        batches.data, batches.refs, batches.count = <const uint8_t*> view.buf, &whole, 1
        return _prepared(&batches, first, last, bytes_max)
    finally:
        PyBuffer_Release(&view)


# -- from the wire -----------------------------------------------------------------------------------------------------
cdef struct Sizes:
    size_t rest                 # bytes of the fields that are no operations
    size_t body                 # of the LogEntryBatchPB to be made
    int64_t count


cdef bint _measure(const uint8_t* data, size_t size, Sizes* sizes) noexcept nogil:
    cdef Cursor cursor = cursor_of(data, size)
    cdef Field field
    cdef const uint8_t* at
    sizes.rest = sizes.body = 0
    sizes.count = 0
    while cursor_left(&cursor):
        at = cursor.pos
        if not read_field(&cursor, &field):
            return False
        if field.number == OPS_FIELD:
            if field.wire != WIRE_BYTES:
                return False
            sizes.count += 1
            sizes.body += _log_bytes(field.bytes.size)
        else:
            sizes.rest += <size_t> (cursor.pos - at)
    return True


cdef void _separate(const uint8_t* data, size_t size, uint8_t* rest, uint8_t* body) noexcept nogil:
    """What _measure has gone through already, so nothing can be malformed."""
    cdef Cursor cursor = cursor_of(data, size)
    cdef Field field
    cdef const uint8_t* at
    while cursor_left(&cursor):
        at = cursor.pos
        if not read_field(&cursor, &field):
            return
        if field.number == OPS_FIELD:
            body = _put_log(body, field.bytes.data, field.bytes.size)
        else:
            rest = put_bytes(rest, at, <size_t> (cursor.pos - at))


cdef bint _has_payload(const LogEntry* entry) noexcept nogil:
    """Whether a NO_OP carries a user's bytes (NoOpRequestPB.payload_for_tests), which makes it theirs."""
    cdef Cursor cursor
    cdef Field field
    if entry.request.data == NULL:
        return False
    cursor = cursor_of(entry.request.data, entry.request.size)
    while cursor_left(&cursor):
        if not read_field(&cursor, &field):
            return False
        if field.number == 1 and field.wire == WIRE_BYTES:
            return True
    return False


cdef inline int _kind_of(const LogEntry* entry) noexcept nogil:
    if entry.op_type == OP_CHANGE_CONFIG:
        return KIND_CONFIG
    if entry.op_type == OP_NO_OP and not _has_payload(entry):
        return KIND_NO_OP
    return KIND_DATA


cdef int _close(list runs, const Open* run, object record) except -1:
    if len(runs) >= RUNS_MAX:
        raise FrameTooLarge(f"the request has more than {RUNS_MAX} changes of term or operation type")
    runs.append((run.term, run.first, run.last, run.kind, run.bytes, record))
    return 0


cdef list _runs_of(const uint8_t* body, size_t size, uint64_t* timestamp):
    """Operations as ranges, and their highest timestamp. Raises BadFrame for what no leader sends."""
    cdef Cursor cursor = cursor_of(body, size)
    cdef LogEntry entry
    cdef Open run
    cdef list runs = []
    cdef const uint8_t* at
    cdef int status, kind
    timestamp[0] = 0
    run.last = run.first = 0
    run.term = 0
    run.kind = KIND_CONFIG
    run.bytes = 0
    while True:
        at = cursor.pos
        status = next_entry(&cursor, &entry)
        if status == 0:
            break
        if status < 0:
            raise BadFrame("an operation in the request cannot be parsed")
        if entry.overflowed or entry.index < 1 or entry.term < 1 or entry.index > NUMBER_MAX or entry.term > NUMBER_MAX:
            raise BadFrame(f"invalid OpId {entry.term}.{entry.index}")
        if run.last and (entry.index != run.last + 1 or entry.term < run.term):
            raise BadFrame(f"operation {entry.term}.{entry.index} cannot follow {run.term}.{run.last}")
        if entry.timestamp > timestamp[0]:
            timestamp[0] = entry.timestamp
        kind = _kind_of(&entry)
        if run.first and (kind == KIND_CONFIG or kind != run.kind or entry.term != run.term):
            if run.kind != KIND_CONFIG:
                _close(runs, &run, None)
            run.first = 0
        if not run.first:
            run.first = entry.index
            run.term = entry.term
            run.kind = kind
            run.bytes = 0
        run.last = entry.index
        run.bytes += <size_t> (cursor.pos - at)
        if kind == KIND_CONFIG:
            if entry.request.data == NULL:
                raise BadFrame(f"operation {entry.term}.{entry.index} is a config change without a new configuration")
            _close(runs, &run, PyBytes_FromStringAndSize(<const char*> entry.request.data,
                                                         <Py_ssize_t> entry.request.size))
            run.first = 0
    if run.first:
        _close(runs, &run, None)
    return runs


def split_request(data):
    """See the stub."""
    cdef Py_buffer view
    cdef Sizes sizes
    cdef bytes rest = b""
    cdef bytes body = b""
    cdef uint64_t timestamp = 0
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        if not _measure(<const uint8_t*> view.buf, <size_t> view.len, &sizes):
            raise BadFrame("the consensus request cannot be parsed")
        if sizes.count == 0:
            return PyBytes_FromStringAndSize(<const char*> view.buf, view.len), b"", [], 0
        rest = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> sizes.rest)
        body = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> sizes.body)
        _separate(<const uint8_t*> view.buf, <size_t> view.len, <uint8_t*> PyBytes_AS_STRING(rest),
                  <uint8_t*> PyBytes_AS_STRING(body))
    finally:
        PyBuffer_Release(&view)
    runs = _runs_of(<const uint8_t*> PyBytes_AS_STRING(body), sizes.body, &timestamp)
    return rest, body, runs, timestamp


def fixed64_field(data, int number):
    """See the stub."""
    cdef Py_buffer view
    cdef Cursor cursor
    cdef Field field
    cdef uint64_t value = 0
    cdef bint sound = True
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    cursor = cursor_of(<const uint8_t*> view.buf, <size_t> view.len)
    while sound and cursor_left(&cursor):
        sound = read_field(&cursor, &field)
        if sound and field.number == <unsigned int> number and field.wire == WIRE_FIXED64:
            value = field.value
    PyBuffer_Release(&view)
    if not sound:
        raise BadFrame("the consensus message cannot be parsed")
    return value
