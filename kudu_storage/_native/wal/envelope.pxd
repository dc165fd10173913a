"""Encodes the protobuf envelope around a user's payload in the log. Pure, and inlined: it runs for each entry.

User entries are NO_OP REPLICATEs whose payload travels in NoOpRequestPB.payload_for_tests (field 1; present, even if empty, it
marks a user's entry), so that real tools print them and a real server replays them as nothing. An entry is encoded once, here.

    LogEntryBatchPB { entry: LogEntryPB { type: REPLICATE, replicate: ReplicateMsg {
        id { term, index } timestamp op_type: NO_OP noop_request { payload } } } }
"""

cdef enum:
    ENVELOPE_BYTES_MAX = 64     # 1 + 5 + 2 + 1 + 5 + 2 + 11 + 11 + 9 + 2 + 2 + 5 + 1 + 5 = 62; a whole copy's width

# What stands before a payload, for all entries of a batch whose payloads and indexes have the same sizes. Only the index
# differs between them. Entries are many and envelopes longer than some payloads: made once, copied, patched.
cdef struct Envelope:
    size_t payload_bytes        # that it is made for
    int64_t index_end           # and for indexes below this
    size_t bytes
    size_t index_at
    uint8_t text[ENVELOPE_BYTES_MAX]


cdef inline void make_envelope(Envelope* envelope, int64_t term, int64_t index, uint64_t timestamp,
                               size_t size) noexcept nogil:
    cdef size_t id_size = 2 + varint_size(<uint64_t> term) + varint_size(<uint64_t> index)
    cdef size_t noop = 1 + varint_size(size) + size
    cdef size_t message = 2 + id_size + 9 + 2 + 2 + varint_size(noop) + noop
    cdef uint8_t* out = envelope.text
    out[0] = 0x0A                                           # entry
    out = put_varint(out + 1, 2 + 1 + varint_size(message) + message)
    out[0] = 0x08                                           # type
    out[1] = ENTRY_REPLICATE
    out[2] = 0x12                                           # replicate
    out = put_varint(out + 3, message)
    out[0] = 0x0A                                           # id
    out[1] = <uint8_t> id_size
    out[2] = 0x08
    out = put_varint(out + 3, <uint64_t> term)
    out[0] = 0x10
    envelope.index_at = <size_t> (out + 1 - envelope.text)
    out = put_varint(out + 1, <uint64_t> index)
    out[0] = 0x11                                           # timestamp
    out = put_fixed64(out + 1, timestamp)
    out[0] = 0x20                                           # op_type
    out[1] = OP_NO_OP
    out[2] = 0xBA                                           # noop_request = 999, wire type 2
    out[3] = 0x3E
    out = put_varint(out + 4, noop)
    out[0] = 0x0A                                           # payload_for_tests
    out = put_varint(out + 1, size)
    envelope.bytes = <size_t> (out - envelope.text)
    envelope.payload_bytes = size
    # Indexes are below 2^63: nine groups of seven bits.
    envelope.index_end = INT64_MAX if varint_size(<uint64_t> index) == 9 else (<int64_t> 1) << (7 * varint_size(<uint64_t> index))


cdef inline uint8_t* put_entry(uint8_t* out, const Envelope* envelope, int64_t index, const uint8_t* payload) noexcept nogil:
    """Writes ENVELOPE_BYTES_MAX at first, whatever the envelope's size: a copy of constant length is some instructions."""
    memcpy(out, envelope.text, ENVELOPE_BYTES_MAX)
    put_varint(out + envelope.index_at, <uint64_t> index)
    return put_bytes(out + envelope.bytes, payload, envelope.payload_bytes)
