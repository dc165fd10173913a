"""Prepares a client's write for a leader's log: parses it, validates each row, and encodes it in the log's memory.

- A write that passes the check can be applied by every replica, Kudu's too. A Kudu follower that cannot decode an
  operation, or finds a row outside its partition, refuses it for ever, and the tablet stands still.
- The log gets only what was checked: the request is put together anew around the client's rows, with the tablet's own
  description of the client's columns. Tokens and unknown fields stay out.
- The rows are copied once, from the frame into the batch that log, cache and peers share.
One thread at a time.
"""

cdef enum Fault:
    FAULT_NONE = 0
    FAULT_CUT_OFF = 1
    FAULT_BAD_INDIRECT = 2
    FAULT_UNKNOWN_TYPE = 3
    FAULT_NO_WRITE = 4          # a range bound, say
    FAULT_NUMBER_SET = 5
    FAULT_NUMBER_MISSING = 6
    FAULT_NUMBERS_USED_UP = 7
    FAULT_IMMUTABLE_NULL = 8
    FAULT_OTHER_PARTITION = 9
    FAULT_TOO_MANY_ROWS = 10
    FAULT_FORBIDDEN = 11
    FAULT_MEMORY = 12

cdef tuple FAULT_NAMES = (None, "cut_off", "bad_indirect", "unknown_type", "no_write", "number_set", "number_missing",
                          "numbers_used_up", "immutable_null", "other_partition", "too_many_rows", "forbidden")

cdef enum:
    TABLET_ID_BYTES_MAX = 256
    CONDITIONS_FIELD = 2001     # conditional_writes.proto
    # Below this, to let go of the GIL and ask for it back costs more than the check.
    SHORT_BYTES_MAX = 16 << 10


@cython.final
@cython.no_gc
cdef class Proposal:
    """An operation for append_proposals(): `head`, then for a write its rows."""

    cdef Py_buffer view
    cdef WriteRequest request
    cdef int32_t op_type
    cdef bytes head                 # None: not checked yet
    cdef bint is_numbered
    cdef bytes decided_rows         # owns request.rows after rewrite()
    cdef readonly bytes conditions
    cdef public bytes request_id
    cdef public uint32_t forbidden
    cdef readonly uint64_t timestamp

    def __dealloc__(self):
        PyBuffer_Release(&self.view)

    @staticmethod
    def write(message):
        cdef Proposal self = Proposal.__new__(Proposal)
        cdef Slice whole
        PyObject_GetBuffer(message, &self.view, PyBUF_SIMPLE)
        whole.data, whole.size = <const uint8_t*> self.view.buf, <size_t> self.view.len
        if not parse_write_fields(whole, &self.request):
            raise BadFormat("the request cannot be parsed")
        if self.request.tablet_id.data == NULL:
            raise BadFormat("missing fields: tablet_id")
        self.op_type, self.conditions = OP_WRITE, _conditions_of(whole)
        return self

    @staticmethod
    def alteration(bytes request not None):
        cdef Proposal self = Proposal.__new__(Proposal)
        self.op_type, self.head = OP_ALTER_SCHEMA, request
        return self

    @property
    def tablet_id(self):
        return PyUnicode_DecodeASCII(<char*> self.request.tablet_id.data,
                                     min(self.request.tablet_id.size, <size_t> TABLET_ID_BYTES_MAX), "backslashreplace")

    @property
    def schema(self):
        return PyBytes_FromStringAndSize(<const char*> self.request.schema.data, <Py_ssize_t> self.request.schema.size)

    def operations(self):
        return _bytes(self.request.rows), _bytes(self.request.indirect)

    def rewrite(self, bytes rows not None, bytes fields not None):
        self.head, self.decided_rows = self.head + fields, rows
        self.request.rows.data, self.request.rows.size = <const uint8_t*> PyBytes_AS_STRING(rows), len(rows)

    @property
    def auto_counter(self):
        return self.request.auto_counter

    @property
    def propagated_timestamp(self):
        return self.request.propagated

    @property
    def consistency(self):
        return self.request.consistency

    @property
    def has_transaction(self):
        return self.request.has_transaction

    @property
    def size_bytes(self):
        return _request_bytes(self) + (0 if self.request_id is None else len(self.request_id))


cdef bytes _conditions_of(Slice request):
    cdef Cursor cursor = cursor_of(request.data, request.size)
    cdef Field field
    cdef bytes found = None
    while cursor_left(&cursor) and read_field(&cursor, &field):
        if field.number == CONDITIONS_FIELD and field.wire == 2:
            if found is not None:
                raise BadFormat("the request has more than one set of conditions")
            found = _bytes(field.bytes)
    return found


# -- checking ----------------------------------------------------------------------------------------------------------
@cython.final
cdef class WriteCheck:
    cdef RowLayout layout
    cdef RowScratch scratch
    cdef ByteBuffer key
    cdef int64_t rows_max
    # For each hash dimension: buckets, seed, this tablet's bucket, how many columns, which. Then the last two for the range.
    cdef const uint32_t* plan
    cdef int32_t dimension_count
    cdef Slice start
    cdef Slice end
    cdef tuple keeps                # what those three point into
    cdef public int64_t auto_counter
    cdef readonly int64_t row

    def __cinit__(self, RowLayout layout not None, dimensions not None, range_columns not None, bytes start not None,
                  bytes end not None, int64_t rows_max):
        cdef bytes packed
        plan, named = array("I"), list(range_columns)
        for columns, buckets, seed, bucket in dimensions:
            if buckets < 1:
                raise BadFormat("a hash dimension of the partition schema has no buckets")
            plan.extend([buckets, seed, bucket, len(columns), *columns])
            named += columns
        plan.extend([len(range_columns), *range_columns])
        if named and max(named) >= layout.info.key_count:
            raise BadFormat("the table is partitioned by a column that is not part of its primary key")
        packed = plan.tobytes()
        self.keeps = packed, start, end
        self.plan, self.dimension_count = <const uint32_t*> PyBytes_AS_STRING(packed), len(dimensions)
        self.start.data, self.start.size = <const uint8_t*> PyBytes_AS_STRING(start), len(start)
        self.end.data, self.end.size = <const uint8_t*> PyBytes_AS_STRING(end), len(end)
        self.layout, self.rows_max, self.scratch = layout, rows_max, RowScratch()
        self.scratch.reserve(max(layout.info.column_count, 1))

    def __dealloc__(self):
        buffer_free(&self.key)

    @property
    def operation(self):
        return <int> self.scratch.row.op

    def check(self, Proposal write not None, Projection projection not None, bytes head not None):
        cdef int64_t counter = self.auto_counter
        cdef Fault fault
        if projection.layout is not self.layout:
            raise InternalError("the projection belongs to a different row layout")
        if write.request.rows.size <= SHORT_BYTES_MAX:
            fault = self._rows(&write.request, &projection.info, &counter, write.forbidden)
        else:
            with nogil:
                fault = self._rows(&write.request, &projection.info, &counter, write.forbidden)
        if fault == FAULT_MEMORY or self.key.failed:
            self.key.failed = False
            raise MemoryError()
        if fault == FAULT_NONE:
            write.head, write.is_numbered = head, self.layout.info.auto_increment >= 0
            write.request.auto_counter, self.auto_counter = self.auto_counter, counter
        return FAULT_NAMES[<int> fault]

    cdef Fault _rows(self, const WriteRequest* request, const ProjectionInfo* projection, int64_t* counter,
                     uint32_t forbidden) noexcept nogil:
        cdef const LayoutInfo* info = &self.layout.info
        cdef DecodedRow* row = &self.scratch.row
        cdef Cursor rows = cursor_of(request.rows.data, request.rows.size)
        cdef int64_t before, stranger = -1
        cdef DecodeStatus status
        cdef Fault fault
        self.row = row.indirect_bytes = 0
        while True:
            before = counter[0]
            status = decode_row(&rows, request.indirect, projection, info, row, counter)
            if status == DECODE_END:
                self.row = stranger         # a server decodes all rows before it looks at partitions
                return FAULT_NONE if stranger < 0 else FAULT_OTHER_PARTITION
            if status != DECODE_OK:
                return _decoding_fault(status, row)
            if forbidden >> row.op & 1:
                return FAULT_FORBIDDEN
            if self.row == self.rows_max:
                return FAULT_TOO_MANY_ROWS
            if row.fault != ROW_VALID:
                fault = _fails_all(info, row, counter[0] != before)
                if fault != FAULT_NONE:
                    return fault
            elif stranger < 0 and not self._has(row) and not _fails_alone(info, row):
                stranger = self.row
            self.row += 1

    cdef inline bint _has(self, const DecodedRow* row) noexcept nogil:
        """Whether the row belongs to this tablet's partition."""
        cdef const uint32_t* plan = self.plan
        cdef int32_t i
        for i in range(self.dimension_count):
            self._encode(row, plan + 3)
            if murmur2_64(self.key.data, self.key.size, plan[1]) % plan[0] != plan[2]:
                return False
            plan += 4 + plan[3]
        if self.start.size == 0 and self.end.size == 0:
            return True
        self._encode(row, plan)
        return compare_key(&self.key, self.start.data, self.start.size) >= 0 \
            and (self.end.size == 0 or compare_key(&self.key, self.end.data, self.end.size) < 0)

    cdef inline void _encode(self, const DecodedRow* row, const uint32_t* columns) noexcept nogil:
        cdef uint32_t i, column
        self.key.size = 0
        for i in range(1, columns[0] + 1):
            column = columns[i]
            append_key_cell(&self.key, row.cells[column], self.layout.info.columns[column].width, row.sizes[column],
                            i == columns[0])


cdef Fault _decoding_fault(DecodeStatus status, const DecodedRow* row) noexcept nogil:
    if status == DECODE_BAD_TYPE:
        return FAULT_NO_WRITE if row.op <= ROW_UPSERT_IGNORE else FAULT_UNKNOWN_TYPE
    if status == DECODE_NO_MEMORY:
        return FAULT_MEMORY
    return FAULT_BAD_INDIRECT if status == DECODE_BAD_INDIRECT else FAULT_CUT_OFF


cdef bint _fails_alone(const LayoutInfo* info, const DecodedRow* row) noexcept nogil:
    """An update that every replica refuses, whether or not it has the row. Sizes do not count: limits may differ."""
    return is_update(row.op) and judge_open(row.op, True, sets_changeable(info, row), row.immutable_set) != VERDICT_UPDATE


cdef Fault _fails_all(const LayoutInfo* info, const DecodedRow* row, bint was_counted) noexcept nogil:
    """Faults of a row for which a server refuses the whole write (row_operations.cc), or reads on at another byte."""
    cdef int32_t i, numbered = info.auto_increment
    cdef int64_t number = -1
    if numbered >= 0 and is_insert(row.op) and not was_counted:
        return FAULT_NUMBER_SET if row.states[numbered] else FAULT_NUMBERS_USED_UP
    if numbered >= 0 and is_upsert(row.op):
        if row.states[numbered] == CELL_SET:
            memcpy(&number, row.cells[numbered], 8)
        if number < 0:
            return FAULT_NUMBER_MISSING
    if is_update(row.op):
        for i in range(info.key_count, info.column_count):
            if row.states[i] == CELL_NULL and info.columns[i].immutable and not info.columns[i].nullable:
                return FAULT_IMMUTABLE_NULL
    return FAULT_NONE


def highest_number(ColumnBlock block not None):
    cdef int64_t row, highest = 0
    if [column.type.name for column in block.schema] != ["INT64"]:
        raise InternalError("no counter values were reserved for the auto-incrementing column")
    for row in range(block.buffers.row_count):
        highest = max(highest, (<const int64_t*> block.buffers.columns[0].values)[row])
    return highest


# -- encoding ----------------------------------------------------------------------------------------------------------
# entry = 1 { type = 1, replicate = 2 { id = 1, timestamp = 2, op_type = 4, write_request = 5 or alter_schema_request = 6,
#                                       request_id = 8 } }
cdef inline uint8_t* _put_number(uint8_t* out, uint8_t tag, uint64_t number) noexcept nogil:
    """A field that is a number, or the beginning of one that has this length."""
    out[0] = tag
    return put_varint(out + 1, number)


cdef inline uint8_t* _put_slice(uint8_t* out, uint8_t tag, Slice data) noexcept nogil:
    out = _put_number(out, tag, data.size)
    return put_bytes(out, data.data, data.size) if data.size else out


cdef inline size_t _operations_bytes(Proposal proposal) noexcept:
    return field_size(proposal.request.rows.size) + field_size(proposal.request.indirect.size)


cdef size_t _request_bytes(Proposal proposal) except? 0:
    if proposal.head is None:
        raise InternalError("a write is proposed before it was checked")
    if proposal.op_type != OP_WRITE:
        return len(proposal.head)
    return len(proposal.head) + field_size(_operations_bytes(proposal)) + 2 \
        + (3 + varint_size(<uint64_t> proposal.request.auto_counter) if proposal.is_numbered else 0)


cdef size_t _message_bytes(Proposal proposal, uint64_t term, uint64_t index) except? 0:
    return 4 + varint_size(term) + varint_size(index) + 9 + 2 + field_size(_request_bytes(proposal)) \
        + (0 if proposal.request_id is None else field_size(len(proposal.request_id)))


cdef uint8_t* _put_entry(uint8_t* out, Proposal proposal, uint64_t term, uint64_t index) except NULL:
    cdef size_t message = _message_bytes(proposal, term, index)
    cdef uint64_t counter = <uint64_t> proposal.request.auto_counter
    out = _put_number(_put_number(out, 0x0A, 2 + field_size(message)), 0x08, ENTRY_REPLICATE)
    out = _put_number(_put_number(out, 0x12, message), 0x0A, 2 + varint_size(term) + varint_size(index))
    out = _put_number(_put_number(out, 0x08, term), 0x10, index)
    out[0] = 0x11
    out = _put_number(put_fixed64(out + 1, proposal.timestamp), 0x20, proposal.op_type)
    out = _put_number(out, 0x2A if proposal.op_type == OP_WRITE else 0x32, _request_bytes(proposal))
    out = put_bytes(out, <const uint8_t*> PyBytes_AS_STRING(proposal.head), len(proposal.head))
    if proposal.op_type == OP_WRITE:
        out = _put_number(out, 0x1A, _operations_bytes(proposal))
        out = _put_slice(_put_slice(out, 0x12, proposal.request.rows), 0x1A, proposal.request.indirect)
        # Also for a client that asked for COMMIT_WAIT: the timestamp is in order, and it is the response that waits.
        out = _put_number(out, 0x20, CLIENT_PROPAGATED)
        if proposal.is_numbered:
            out = _put_number(_put_number(out, 0x42, 1 + varint_size(counter)), 0x08, counter)
    if proposal.request_id is not None:
        out = _put_number(out, 0x42, len(proposal.request_id))
        out = put_bytes(out, <const uint8_t*> PyBytes_AS_STRING(proposal.request_id), len(proposal.request_id))
    return out


def append_proposals(LogWriter writer not None, list proposals not None, int64_t term, int64_t first, uint64_t timestamp):
    cdef Py_ssize_t i, count = len(proposals)
    cdef size_t body = 0
    cdef Proposal proposal
    cdef Batch* batch
    cdef uint8_t* out
    if count == 0:
        raise InternalError("a batch of proposals has no operations")
    writer._check_usable()
    for i in range(count):
        proposal = <Proposal?> proposals[i]
        proposal.timestamp = timestamp + i
        body += field_size(2 + field_size(_message_bytes(proposal, term, first + i)))
    writer._check_size(body)
    batch = batch_new(body)
    if batch == NULL:
        raise MemoryError()
    out = batch.bytes + ENTRY_HEADER_BYTES
    for i in range(count):
        out = _put_entry(out, <Proposal> proposals[i], term, first + i)
    assert out == batch.bytes + ENTRY_HEADER_BYTES + body
    batch.first_index, batch.term, batch.count, batch.kind = first, term, <int32_t> count, ENTRY_REPLICATE
    return writer.queue_reserved(batch, None)
