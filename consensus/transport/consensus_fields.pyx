"""Fast codecs for the usual forms of consensus requests (without operations) and responses. See the stub.

An unusual message (errors, fields of other versions, a field twice, corruption) gives None, and consensus/transport/wire.py
goes on with it: protobuf reads it, and names what is wrong. So nothing here may take what that would refuse.

    ConsensusRequestPB     1 tablet_id  3 caller_uuid... see the enum     ConsensusResponsePB   1 responder_uuid
    ConsensusStatusPB      1 last_received  2 last_committed_idx  4 last_received_current_leader      OpId  1 term  2 index
"""

cdef enum:
    WIRE_VARINT = 0
    WIRE_FIXED64 = 1
    WIRE_BYTES = 2
    TIME_FLOOR = 2001           # consensus/transport/wire.py: what Kudu has no field for
    GROUP_ID = 2009             # the same; update_head() skips it
    # ConsensusRequestPB
    TABLET_ID = 1
    CALLER_UUID = 2
    CALLER_TERM = 3
    PRECEDING_ID = 4
    DEST_UUID = 7
    COMMITTED_INDEX = 8
    ALL_REPLICATED_INDEX = 9
    SAFE_TIMESTAMP = 10
    LAST_INDEX = 11
    # ConsensusResponsePB
    RESPONDER_UUID = 1
    RESPONDER_TERM = 2
    STATUS = 3
    SERVER_QUIESCING = 4
    # ConsensusStatusPB
    LAST_RECEIVED = 1
    LAST_COMMITTED = 2
    LAST_OF_LEADER = 4

cdef enum:
    NUMBER_BYTES = 11           # tag and varint
    FLOOR_BYTES = 10
    OPID_BYTES = 2 * NUMBER_BYTES
    # Numbers of a request, and a status: all that is not of the caller's size.
    NUMBERS_BYTES = 8 * NUMBER_BYTES + 2 + OPID_BYTES + FLOOR_BYTES
    STATUS_BYTES = 2 * (2 + OPID_BYTES) + NUMBER_BYTES

cdef struct Id:
    int64_t term
    int64_t index


# -- reading -----------------------------------------------------------------------------------------------------------
cdef bint _read_id(Slice message, Id* out) noexcept nogil:
    """An OpId with both of its fields, once each, and nothing else."""
    cdef Cursor cursor = cursor_of(message.data, message.size)
    cdef Field field
    cdef int seen = 0
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field) or field.wire != WIRE_VARINT or field.number > 2 or seen & 1 << field.number:
            return False
        seen |= 1 << field.number
        if field.number == 1:
            out.term = <int64_t> field.value
        else:
            out.index = <int64_t> field.value
    return seen == 6


cdef inline bytes _copied(Slice text):
    return PyBytes_FromStringAndSize(<const char*> text.data, <Py_ssize_t> text.size)


def update_head(bytes data not None):
    """See the stub."""
    cdef Cursor cursor = cursor_of(<const uint8_t*> PyBytes_AS_STRING(data), <size_t> PyBytes_GET_SIZE(data))
    cdef Field field
    cdef Slice[8] texts                                         # by field number
    cdef uint64_t[12] numbers
    cdef uint64_t time_floor = 0
    cdef Id preceding
    cdef unsigned int seen = 0, bit, wire
    cdef int i
    for i in range(12):
        numbers[i] = 0
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field):
            return None
        if field.number == TIME_FLOOR:
            if field.wire != WIRE_FIXED64 or seen & 1:
                return None
            seen |= 1
            time_floor = field.value
            continue
        if field.number == GROUP_ID and field.wire == WIRE_FIXED64:
            continue
        if field.number > LAST_INDEX or field.number == 5 or field.number == 6:
            return None
        wire = WIRE_BYTES if field.number in (TABLET_ID, CALLER_UUID, PRECEDING_ID, DEST_UUID) else \
            WIRE_FIXED64 if field.number == SAFE_TIMESTAMP else WIRE_VARINT
        bit = 1 << field.number
        if field.wire != wire or seen & bit:
            return None
        seen |= bit
        if wire == WIRE_BYTES:
            texts[field.number] = field.bytes
        else:
            numbers[field.number] = field.value
    bit = 1 << TABLET_ID | 1 << CALLER_UUID | 1 << CALLER_TERM | 1 << PRECEDING_ID | 1 << DEST_UUID
    if seen & bit != bit or not _read_id(texts[PRECEDING_ID], &preceding):
        return None
    try:
        tablet_id = _copied(texts[TABLET_ID]).decode()
    except UnicodeDecodeError:
        return None
    return (tablet_id, _copied(texts[DEST_UUID]), _copied(texts[CALLER_UUID]), <int64_t> numbers[CALLER_TERM],
            (preceding.term, preceding.index), <int64_t> numbers[COMMITTED_INDEX],
            <int64_t> numbers[ALL_REPLICATED_INDEX], numbers[SAFE_TIMESTAMP], <int64_t> numbers[LAST_INDEX], time_floor)


cdef bint _read_status(Slice message, Id* last, Id* ours, int64_t* committed) noexcept nogil:
    """A ConsensusStatusPB with its three fields that are no error."""
    cdef Cursor cursor = cursor_of(message.data, message.size)
    cdef Field field
    cdef int seen = 0
    while cursor_left(&cursor):
        if not read_usual_field(&cursor, &field) or field.number > LAST_OF_LEADER or seen & 1 << field.number:
            return False
        seen |= 1 << field.number
        if field.number == LAST_COMMITTED and field.wire == WIRE_VARINT:
            committed[0] = <int64_t> field.value
        elif field.number == LAST_RECEIVED and field.wire == WIRE_BYTES:
            if not _read_id(field.bytes, last):
                return False
        elif field.number == LAST_OF_LEADER and field.wire == WIRE_BYTES:
            if not _read_id(field.bytes, ours):
                return False
        else:
            return False
    return seen == (1 << LAST_RECEIVED | 1 << LAST_COMMITTED | 1 << LAST_OF_LEADER)


def update_response(data):
    """See the stub."""
    cdef Py_buffer view
    cdef Cursor cursor
    cdef Field field
    cdef Id last, ours
    cdef int64_t term = 0, committed = 0
    cdef uint64_t time_floor = 0
    cdef int seen = 0, bit
    cdef bint usual = True, quiescing = False
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    cursor = cursor_of(<const uint8_t*> view.buf, <size_t> view.len)
    while usual and cursor_left(&cursor):
        usual = read_usual_field(&cursor, &field)
        if not usual:
            break
        bit = 0
        if field.number == RESPONDER_UUID and field.wire == WIRE_BYTES:
            bit = 1
        elif field.number == RESPONDER_TERM and field.wire == WIRE_VARINT:
            bit = 2
            term = <int64_t> field.value
        elif field.number == STATUS and field.wire == WIRE_BYTES:
            bit = 4 if _read_status(field.bytes, &last, &ours, &committed) else 0
        elif field.number == TIME_FLOOR and field.wire == WIRE_FIXED64:
            bit = 8
            time_floor = field.value
        elif field.number == SERVER_QUIESCING and field.wire == WIRE_VARINT and field.value <= 1:
            bit = 16
            quiescing = field.value
        usual = bit != 0 and not seen & bit
        seen |= bit
    PyBuffer_Release(&view)
    if not usual or seen & 6 != 6:
        return None
    return term, (last.term, last.index), (ours.term, ours.index), committed, time_floor, quiescing


# -- writing -----------------------------------------------------------------------------------------------------------
cdef inline uint8_t* _put_number(uint8_t* out, int number, int64_t value) noexcept nogil:
    """As protobuf has negative ones."""
    out[0] = <uint8_t> (number << 3)
    return put_varint(out + 1, <uint64_t> value)


cdef inline uint8_t* _put_id(uint8_t* out, int number, Id id) noexcept nogil:
    out[0] = <uint8_t> (number << 3 | WIRE_BYTES)
    out[1] = <uint8_t> (2 + varint_size(<uint64_t> id.term) + varint_size(<uint64_t> id.index))
    return _put_number(_put_number(out + 2, 1, id.term), 2, id.index)


cdef inline uint8_t* _put_floor(uint8_t* out, uint64_t time_floor) noexcept nogil:
    if time_floor == 0:
        return out
    return put_fixed64(put_varint(out, TIME_FLOOR << 3 | WIRE_FIXED64), time_floor)


cdef inline Id _id_of(id) except *:
    """Of an OpId, which is a tuple of two."""
    cdef Id out
    if not PyTuple_Check(id) or PyTuple_GET_SIZE(id) != 2:
        raise TypeError("an OpId must be a term and an index")
    out.term = <object> PyTuple_GET_ITEM(id, 0)
    out.index = <object> PyTuple_GET_ITEM(id, 1)
    return out


def make_update_head(bytes names not None, int64_t term, preceding, int64_t committed_index,
                     int64_t all_replicated_index, uint64_t safe_timestamp, int64_t last_index, uint64_t time_floor):
    """See the stub."""
    cdef uint8_t[NUMBERS_BYTES] text
    cdef size_t names_bytes = <size_t> PyBytes_GET_SIZE(names), size
    cdef uint8_t* out = _put_number(text, CALLER_TERM, term)
    cdef bytes made
    out = _put_id(out, PRECEDING_ID, _id_of(preceding))
    out = _put_number(out, COMMITTED_INDEX, committed_index)
    out = _put_number(out, ALL_REPLICATED_INDEX, all_replicated_index)
    if safe_timestamp:
        out[0] = SAFE_TIMESTAMP << 3 | WIRE_FIXED64
        out = put_fixed64(out + 1, safe_timestamp)
    out = _put_floor(_put_number(out, LAST_INDEX, last_index), time_floor)
    size = <size_t> (out - text)
    made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> (names_bytes + size))
    out = put_bytes(<uint8_t*> PyBytes_AS_STRING(made), <const uint8_t*> PyBytes_AS_STRING(names), names_bytes)
    put_bytes(out, text, size)
    return made


def make_update_response(bytes uuid not None, int64_t term, last_received, of_leader, int64_t committed_index,
                         uint64_t time_floor, bint quiescing=False):
    """See the stub."""
    cdef uint8_t[STATUS_BYTES] status
    cdef size_t uuid_bytes = <size_t> PyBytes_GET_SIZE(uuid), status_bytes, size
    cdef uint8_t* out = _put_id(status, LAST_RECEIVED, _id_of(last_received))
    cdef bytes made
    out = _put_id(_put_number(out, LAST_COMMITTED, committed_index), LAST_OF_LEADER, _id_of(of_leader))
    status_bytes = <size_t> (out - status)
    size = 1 + varint_size(uuid_bytes) + uuid_bytes + 1 + varint_size(<uint64_t> term) + 2 + status_bytes + 2 * quiescing
    made = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> (size + (FLOOR_BYTES if time_floor else 0)))
    out = <uint8_t*> PyBytes_AS_STRING(made)
    out[0] = RESPONDER_UUID << 3 | WIRE_BYTES
    out = put_bytes(put_varint(out + 1, uuid_bytes), <const uint8_t*> PyBytes_AS_STRING(uuid), uuid_bytes)
    out = _put_number(out, RESPONDER_TERM, term)
    out[0] = STATUS << 3 | WIRE_BYTES
    out[1] = <uint8_t> status_bytes
    out = _put_floor(put_bytes(out + 2, status, status_bytes), time_floor)
    if quiescing:
        _put_number(out, SERVER_QUIESCING, 1)
    return made
