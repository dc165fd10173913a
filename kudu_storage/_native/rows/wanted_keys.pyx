"""The keys of a lookup on a cluster, the rows that were found for them, and the RPC for one key. Not thread-safe.

A key is a tuple of raw cells here: predicates carry those, and so do the blocks of a response.
"""

# A field's number and wire type, as protobuf combines them.
cdef enum:
    SCAN_NEW = 2 << 3 | 2
    SCAN_BATCH_BYTES = 4 << 3
    NEW_TABLET_ID = 1 << 3 | 2
    NEW_PROPAGATED = 7 << 3 | 1
    NEW_PREDICATE = 13 << 3 | 2
    NEW_TOKEN = 15 << 3 | 2
    PREDICATE_COLUMN = 1 << 3 | 2
    PREDICATE_EQUALITY = 3 << 3 | 2
    EQUALITY_VALUE = 1 << 3 | 2
    RESPONSE_HAS_MORE = 3 << 3
    RESPONSE_ROWWISE = 4 << 3 | 2
    RESPONSE_SNAPSHOT = 6 << 3 | 1
    RESPONSE_METRICS = 8 << 3 | 2
    RESPONSE_PROPAGATED = 9 << 3 | 1
    ROWWISE_COUNT = 1 << 3
    ROWWISE_ROWS = 2 << 3
    ROWWISE_INDIRECT = 3 << 3


cdef class WantedKeys:
    cdef list asked                 # in the caller's order, with duplicates
    cdef dict found                 # a row or None by key
    cdef readonly list distinct
    cdef readonly RowBatch batch
    cdef readonly Py_ssize_t key_bytes_max

    def __cinit__(self, encoder not None, RowBatch empty not None, keys not None):
        cells_of = encoder.cells_of
        self.asked = [cells_of(key) for key in keys]
        self.found = dict.fromkeys(self.asked)
        self.distinct = list(self.found)
        self.batch = empty.empty_copy()
        cdef int32_t op = RowOp.DELETE
        for key in self.distinct:
            self._add_operation(op, key)

    cdef int _add_operation(self, int32_t op, tuple key) except -1:
        cdef RowBatch batch = self.batch
        cdef Py_ssize_t i, size, key_bytes = 0
        cdef const uint8_t* cell
        cdef uint8_t* head
        if len(key) != batch.column_count:
            raise InternalError(f"got a key of {len(key)} cells for {batch.column_count} columns")
        head = batch.begin(op)
        if head == NULL:
            raise MemoryError()
        for i in range(len(key)):
            head[1 + (i >> 3)] |= <uint8_t> (1 << (i & 7))
        for i in range(len(key)):
            cell, size = <const uint8_t*> PyBytes_AS_STRING(<bytes?> key[i]), PyBytes_GET_SIZE(key[i])
            if not batch.columns[i].width:
                batch.put_indirect(cell, <size_t> size)
            elif size == batch.columns[i].width:
                buffer_append(&batch.rows, cell, <size_t> size)
            else:
                raise InternalError(f"key column {i} has a cell of the wrong size: {size} bytes")
            key_bytes += size
        if batch.rows.failed or batch.indirect.failed:
            raise MemoryError()
        batch.count += 1
        self.key_bytes_max = max(self.key_bytes_max, key_bytes)
        return 0

    def take(self, ColumnBlock block not None, type row_type not None):
        cdef tuple described = tuple(block.schema.columns)
        cdef list kinds = [column.type.name for column in described]
        cdef int64_t row
        if len(described) < self.batch.column_count or not issubclass(row_type, tuple):
            raise InternalError("the block lacks key columns, or its rows are not to be tuples")
        for row in range(block.buffers.row_count):
            key = _key_at(block.buffers.columns, self.batch.column_count, row)
            if key in self.found:
                self.found[key] = _row_at(block.buffers.columns, row, described, kinds, row_type)

    def __len__(self):
        return len(self.asked)

    def rows(self):
        return [self.found[key] for key in self.asked]


cdef tuple _key_at(const ColumnBuffers* columns, int32_t count, int64_t row):
    cdef tuple key = PyTuple_New(count)
    cdef const ColumnBuffers* column
    cdef int32_t i
    for i in range(count):
        column = &columns[i]
        if column.kind == KIND_FIXED:
            cell = PyBytes_FromStringAndSize(<const char*> column.values + row * column.width, column.width)
        else:
            cell = PyBytes_FromStringAndSize(<const char*> column.data + column.offsets[row],
                                             column.offsets[row + 1] - column.offsets[row])
        Py_INCREF(cell)
        PyTuple_SET_ITEM(key, i, cell)
    return key


cdef object _row_at(const ColumnBuffers* columns, int64_t row, tuple described, list kinds, type row_type):
    cdef object made = new_row_tuple(row_type, len(described))
    cdef const ColumnBuffers* column
    cdef Py_ssize_t i
    for i in range(len(described)):
        column = &columns[i]
        if column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1:
            value = None
        else:
            value = value_at(column, row, kinds[i], described[i])
        Py_INCREF(value)
        PyTuple_SET_ITEM(made, i, value)
    return made


# -- the RPC for one key -----------------------------------------------------------------------------------------------
cdef inline void _put_head(ByteBuffer* out, uint8_t tag, uint64_t number) noexcept:
    buffer_append_byte(out, tag)
    buffer_append_varint(out, number)


cdef void _put_bytes(ByteBuffer* out, uint8_t tag, bytes value) noexcept:
    _put_head(out, tag, <uint64_t> PyBytes_GET_SIZE(value))
    buffer_append(out, <const uint8_t*> PyBytes_AS_STRING(value), <size_t> PyBytes_GET_SIZE(value))


# What a ScanResponsePB says. An index of a sidecar is -1 if it is absent.
cdef struct Found:
    uint64_t timestamp
    int64_t row_count
    int64_t rows_index
    int64_t indirect_index


cdef bint _parse_response(Cursor cursor, Found* found) noexcept:
    """Returns False unless it is the last response of a scan, with at most one row in the row-wise layout."""
    cdef Field field
    cdef uint32_t tag
    found[0] = Found(0, 0, -1, -1)
    while cursor_left(&cursor):
        tag = next_tag(&cursor, &field)
        if tag == RESPONSE_PROPAGATED:
            found.timestamp = field.value
        elif tag == RESPONSE_ROWWISE:
            if not _parse_rowwise(cursor_of(field.bytes.data, field.bytes.size), found):
                return False
        elif not (tag == RESPONSE_METRICS or tag == RESPONSE_SNAPSHOT or (tag == RESPONSE_HAS_MORE and not field.value)):
            return False
    return True


cdef bint _parse_rowwise(Cursor cursor, Found* found) noexcept:
    cdef Field field
    cdef uint32_t tag
    while cursor_left(&cursor):
        tag = next_tag(&cursor, &field)
        if not tag or field.value > 1:
            return False
        if tag == ROWWISE_COUNT:
            found.row_count = <int64_t> field.value
        elif tag == ROWWISE_ROWS:
            found.rows_index = <int64_t> field.value
        elif tag == ROWWISE_INDIRECT:
            found.indirect_index = <int64_t> field.value
        else:
            return False
    return True


cdef class RowLookup:
    cdef tuple described, kinds, key_names
    cdef bytes widths               # by column; 0 for byte strings
    cdef bytes nullable
    cdef size_t cells_bytes, bitmap_bytes       # of a row, as columns/kudu_rowwise.pyx describes it
    cdef type row_type
    cdef bytes settings
    cdef uint32_t batch_bytes

    def __cinit__(self, schema, type row_type not None, bytes settings not None, uint32_t batch_bytes):
        if not issubclass(row_type, tuple):
            raise InternalError("the rows of a lookup must be tuples")
        self.described = tuple(schema.columns)
        self.kinds = tuple([column.type.name for column in self.described])
        self.key_names = tuple([column.name.encode() for column in schema.key_columns])
        self.widths = bytes([column.type.width_bytes for column in self.described])
        self.nullable = bytes([column.nullable for column in self.described])
        self.cells_bytes = sum([column.type.width_bytes or SLICE_BYTES for column in self.described])
        self.bitmap_bytes = (len(self.described) + 7) // 8 if any(self.nullable) else 0
        self.row_type, self.settings, self.batch_bytes = row_type, settings, batch_bytes

    def request(self, str tablet_id not None, tuple key not None, uint64_t propagated, bytes token not None):
        cdef ByteBuffer scan = ByteBuffer(NULL, 0, 0, False), out = ByteBuffer(NULL, 0, 0, False)
        cdef bytes name, cell
        cdef Py_ssize_t i
        if len(key) != len(self.key_names):
            raise InternalError(f"got a key of {len(key)} cells for {len(self.key_names)} columns")
        try:
            _put_bytes(&scan, NEW_TABLET_ID, tablet_id.encode())
            buffer_append(&scan, <const uint8_t*> PyBytes_AS_STRING(self.settings), <size_t> len(self.settings))
            if propagated:
                buffer_append_byte(&scan, NEW_PROPAGATED)
                buffer_append(&scan, <const uint8_t*> &propagated, 8)
            for i in range(len(key)):
                name, cell = self.key_names[i], <bytes?> key[i]
                _put_head(&scan, NEW_PREDICATE, field_size(len(name)) + field_size(field_size(len(cell))))
                _put_bytes(&scan, PREDICATE_COLUMN, name)
                _put_head(&scan, PREDICATE_EQUALITY, field_size(len(cell)))
                _put_bytes(&scan, EQUALITY_VALUE, cell)
            if token:
                _put_bytes(&scan, NEW_TOKEN, token)
            _put_head(&out, SCAN_NEW, scan.size)
            buffer_append(&out, scan.data, scan.size)
            _put_head(&out, SCAN_BATCH_BYTES, self.batch_bytes)
            if scan.failed or out.failed:
                raise MemoryError()
            return PyBytes_FromStringAndSize(<const char*> out.data, <Py_ssize_t> out.size)
        finally:
            buffer_free(&scan)
            buffer_free(&out)

    def parse(self, message, sidecars):
        cdef Py_buffer view
        cdef Found found
        PyObject_GetBuffer(message, &view, PyBUF_SIMPLE)
        cdef bint is_usual = _parse_response(cursor_of(<const uint8_t*> view.buf, <size_t> view.len), &found)
        PyBuffer_Release(&view)
        if not is_usual or max(found.rows_index, found.indirect_index) >= len(sidecars):
            return None
        if not found.row_count:
            return found.timestamp, None
        row = None if found.rows_index < 0 else self._row_of(
            bytes(sidecars[found.rows_index]), b"" if found.indirect_index < 0 else bytes(sidecars[found.indirect_index]))
        return None if row is None else (found.timestamp, row)

    cdef object _row_of(self, bytes row, bytes indirect):
        """Returns None for bytes that decode_rowwise() would reject."""
        if <size_t> len(row) != self.cells_bytes + self.bitmap_bytes:
            return None
        cdef uint8_t* cell = <uint8_t*> PyBytes_AS_STRING(row)
        cdef const uint8_t* bitmap = cell + self.cells_bytes
        cdef const uint8_t* widths = <const uint8_t*> PyBytes_AS_STRING(self.widths)
        cdef uint64_t indirect_bytes = <uint64_t> len(indirect), left_bytes = indirect_bytes
        cdef uint64_t[2] place      # the offset and size of a byte string
        cdef int32_t[2] offsets
        cdef ColumnBuffers column
        cdef Py_ssize_t i
        cdef object made = new_row_tuple(self.row_type, len(self.described))
        memset(&column, 0, sizeof(ColumnBuffers))
        column.offsets, offsets[0] = offsets, 0
        for i in range(len(self.described)):
            column.width, column.values = widths[i], cell
            column.kind = KIND_FIXED if column.width else KIND_BINARY
            cell += column.width if column.width else <uint32_t> SLICE_BYTES
            if self.bitmap_bytes and (bitmap[i >> 3] >> (i & 7)) & 1:
                if not self.nullable[i]:
                    return None
                value = None
            else:
                if not column.width:
                    memcpy(place, column.values, SLICE_BYTES)
                    if place[0] > indirect_bytes or place[1] > min(indirect_bytes - place[0], left_bytes):
                        return None
                    left_bytes -= place[1]
                    column.data, column.data_bytes = <uint8_t*> PyBytes_AS_STRING(indirect) + place[0], place[1]
                    offsets[1] = <int32_t> place[1]
                elif column.width == 1 and column.values[0] > 1 and self.kinds[i] == "BOOL":
                    return None
                value = value_at(&column, 0, self.kinds[i], self.described[i])
            Py_INCREF(value)
            PyTuple_SET_ITEM(made, i, value)
        return made
