"""Encodes row operations as a RowOperationsPB. Declared in request.pxd."""

cdef extern from "Python.h":
    long long PyLong_AsLongLongAndOverflow(object number, int* overflow) except? -1
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL
    int PyUnicode_KIND(object text)     # the bytes of each character

cdef enum:
    OP_WRITE = 3
    # To let go of the interpreter's lock and ask for it back can take longer than to copy less than this.
    COPIED_AT_ONCE_BYTES = 64 << 10
    # An event loop and other threads wait while this much is encoded.
    ADDED_AT_ONCE_BYTES = 16 << 10

cdef inline uint8_t* _put_field(uint8_t* out, uint8_t tag, const uint8_t* data, size_t size) noexcept nogil:
    out[0] = tag
    out = put_varint(out + 1, size)
    return put_bytes(out, data, size) if size else out


cdef uint8_t* _put_write(const Write* write, uint8_t* out) noexcept nogil:
    """Writes the ReplicateMsg: where it ends."""
    # id = 1 {1 term, 2 index}, timestamp = 2, op_type = 4, write_request = 5 {1 tablet_id, 2 schema,
    # 3 row_operations {2 rows, 3 indirect_data}}
    out[0] = 0x0A
    out[1] = <uint8_t> write.id_bytes
    out[2] = 0x08
    out = put_varint(out + 3, <uint64_t> write.term)
    out[0] = 0x10
    out = put_varint(out + 1, <uint64_t> write.index)
    out[0] = 0x11
    out = put_fixed64(out + 1, write.timestamp)
    out[0] = 0x20
    out[1] = OP_WRITE
    out[2] = 0x2A
    out = put_varint(out + 3, write.request_bytes)
    out = _put_field(out, 0x0A, write.tablet.data, write.tablet.size)
    out = _put_field(out, 0x12, write.schema.data, write.schema.size)
    out[0] = 0x1A
    out = put_varint(out + 1, write.operations_bytes)
    out = _put_field(out, 0x12, write.rows.data, write.rows.size)
    return _put_field(out, 0x1A, write.indirect_data.data, write.indirect_data.size)


cdef object _measured_wrong():
    return InternalError("an operation's encoded size differs from its computed size")


cdef object _UNSET = UNSET
cdef object _DATETIME = PYTHON_TYPES["UNIXTIME_MICROS"]
cdef frozenset _INSERTS = frozenset([int(op) for op in RowOp if op.is_insert])


cdef inline bint _may_be_unreadable(object value) except -1:
    """Whether a value of its column's Python type can still be one that no write may store."""
    cdef Py_UCS4 character
    if type(value) is not str:
        return type(value) is _DATETIME and not 1 < value.year < 9999
    if PyUnicode_KIND(value) > 1:
        for character in <str> value:
            if 0xD800 <= <uint32_t> character <= 0xDFFF:
                return True
    return False


cdef inline bint _is_unfit(RowBatch batch, Cursor* rows, size_t cell_bytes_max, size_t key_bytes_max,
                           int32_t required_column) except -1:
    """Step over one operation. The bytes are checked, because those of restored() come from another process."""
    cdef Slice head, cell
    cdef uint64_t[2] place      # the offset and size of a byte string
    cdef size_t key_bytes = 0, at
    cdef uint32_t width
    cdef int32_t i
    cdef bint is_unfit = False
    if not read_slice(rows, 1 + batch.bitmap_bytes * (2 if batch.has_nullable else 1), &head):
        raise BadFormat("a row operation is truncated")
    for i in range(batch.column_count):
        width = batch.columns[i].width
        if i < batch.key_count:
            key_bytes += width      # An auto-incrementing column counts although it is unset.
        if not bit_is_set(head.data + 1, i) or (batch.has_nullable and bit_is_set(head.data + 1 + batch.bitmap_bytes, i)):
            is_unfit |= i == required_column
            continue
        if not read_slice(rows, width if width else <uint32_t> SLICE_BYTES, &cell):
            raise BadFormat("a row operation is truncated")
        if width:
            continue
        memcpy(place, cell.data, SLICE_BYTES)
        if place[0] > batch.indirect.size or place[1] > batch.indirect.size - place[0]:
            raise BadFormat("a cell of a row operation lies outside the indirect data")
        is_unfit |= place[1] > cell_bytes_max
        if i < batch.key_count:
            key_bytes += place[1]
        if i < batch.key_count - 1:     # The encoding escapes each zero byte, and adds a separator.
            key_bytes += 2
            for at in range(place[1]):
                key_bytes += batch.indirect.data[place[0] + at] == 0
    return is_unfit or (key_bytes > key_bytes_max and head.data[0] in _INSERTS)


cdef inline bint _may_be_member(value) noexcept:
    return type(type(value)) is not type        # The class of an enum has a metaclass.


cpdef bint may_have_members(record) except -1:
    if type(record) is dict:
        for value in (<dict> record).values():
            if _may_be_member(value):
                return True
    elif type(record) is tuple:
        for value in <tuple> record:
            if _may_be_member(value):
                return True
    return type(record) is not dict and type(record) is not tuple


cpdef plain_cells(record, schema):
    cdef tuple columns = tuple(schema.columns)
    cdef dict positions
    cdef Py_ssize_t i
    if may_have_members(record):
        return None
    if type(record) is dict:
        cells, positions = [_UNSET] * len(columns), schema._index
        for name, value in (<dict> record).items():
            position = positions.get(name)
            if position is None or (type(value) is float and value != value):
                return None
            (<list> cells)[<Py_ssize_t> position] = value
    elif len(record) <= len(columns):
        cells = record
    else:
        return None
    for i in range(len(columns)):
        if i == len(cells) or cells[i] is _UNSET:       # The key columns come first.
            return None if columns[i].is_key else cells
    return cells


cdef object _COPIED = object()      # in place of a schema: empty_copy() describes the columns
cdef object _END = object()


cdef class RowBatch:

    def __cinit__(self, schema, *, uint32_t cell_bytes_max=CLIENT_CELL_BYTES_MAX):
        cdef int32_t i
        cdef BatchColumn* column
        cdef str kind
        if schema is _COPIED:
            return
        self.schema = schema
        self.described = list(schema)
        self.python_types = [PYTHON_TYPES[c.type.name] for c in schema]
        self.column_count = <int32_t> len(schema)
        self.key_count = schema.key_column_count
        self.bitmap_bytes = <size_t> (self.column_count + 7) // 8
        self.has_nullable = any(c.nullable for c in schema)
        self.columns = <BatchColumn*> calloc(<size_t> self.column_count + 1, sizeof(BatchColumn))
        if self.columns == NULL:
            raise MemoryError()
        for i, described in enumerate(self.described):
            kind = described.type.name
            column = &self.columns[i]
            column.width = described.type.width_bytes
            column.cell_bytes_max = cell_bytes_max
            column.characters_max = described.length if kind == "VARCHAR" else 0
            column.nullable = described.nullable
            column.is_text = kind == "STRING" or kind == "VARCHAR"
            column.is_bool = kind == "BOOL"
            column.is_real = kind == "FLOAT" or kind == "DOUBLE"
            column.is_plain_integer = kind in ("INT8", "INT16", "INT32", "INT64")

    @property
    def cell_bytes_max(self):
        return self.columns[0].cell_bytes_max

    def empty_copy(self):
        """A new batch for the same columns, without the cost of describing them again."""
        cdef RowBatch copy = RowBatch.__new__(RowBatch, _COPIED)
        copy.columns = <BatchColumn*> calloc(<size_t> self.column_count + 1, sizeof(BatchColumn))
        if copy.columns == NULL:
            raise MemoryError()
        memcpy(copy.columns, self.columns, <size_t> self.column_count * sizeof(BatchColumn))
        copy.schema, copy.described = self.schema, self.described
        copy.python_types = self.python_types
        copy.column_count, copy.key_count = self.column_count, self.key_count
        copy.bitmap_bytes, copy.has_nullable = self.bitmap_bytes, self.has_nullable
        return copy

    def __dealloc__(self):
        free(self.columns)
        buffer_free(&self.rows)
        buffer_free(&self.indirect)

    def __len__(self):
        return self.count

    @property
    def client_schema(self):
        """What it was made for."""
        return self.schema

    @property
    def size_bytes(self):
        """Of the operations, as a request carries them."""
        return self.rows.size + self.indirect.size

    # -- one operation ---------------------------------------------------------------------------------------------
    cdef uint8_t* begin(self, int32_t op) noexcept nogil:
        cdef size_t head = 1 + self.bitmap_bytes * (2 if self.has_nullable else 1)
        cdef uint8_t* out = buffer_room(&self.rows, head)
        if out == NULL:
            return NULL
        out[0] = <uint8_t> op
        memset(out + 1, 0, head - 1)
        self.rows.size += head
        return out

    cdef int put_indirect(self, const uint8_t* data, size_t size) noexcept nogil:
        cdef uint64_t[2] place
        place[0] = self.indirect.size
        place[1] = size
        if size:
            buffer_append(&self.indirect, data, size)
        buffer_append(&self.rows, <const uint8_t*> place, 16)
        return -1 if self.rows.failed or self.indirect.failed else 0

    cdef int _put_value(self, int32_t i, object value) except -1:
        """A cell that is not NULL."""
        cdef BatchColumn* column = &self.columns[i]
        cdef int overflow = 0
        cdef long long number
        cdef Py_ssize_t size
        cdef const char* text
        cdef bytes cell
        if column.is_plain_integer and PyLong_CheckExact(value):
            number = PyLong_AsLongLongAndOverflow(value, &overflow)
            if overflow or (column.width < 8 and not -(1LL << (8 * column.width - 1)) <= number < 1LL << (8 * column.width - 1)):
                number = stored_integer(self.described[i], self.count, value)       # It raises the rule's error.
            buffer_append(&self.rows, <const uint8_t*> &number, column.width)       # little-endian, as the machine
        elif column.is_text and type(value) is str and not column.characters_max and value.isascii():
            text = PyUnicode_AsUTF8AndSize(value, &size)
            self._check_size(i, size)
            self.put_indirect(<const uint8_t*> text, <size_t> size)
        elif column.width == 0:
            cell = stored_bytes(self.described[i], self.count, value)
            self._check_size(i, PyBytes_GET_SIZE(cell))
            self.put_indirect(<const uint8_t*> PyBytes_AS_STRING(cell), <size_t> PyBytes_GET_SIZE(cell))
        else:
            if column.is_real:
                cell = stored_float(self.described[i], self.count, value)
            else:
                cell = self._integer_cell(i, value)
            buffer_append(&self.rows, <const uint8_t*> PyBytes_AS_STRING(cell), column.width)
        if self.rows.failed or self.indirect.failed:
            raise MemoryError()
        return 0

    cdef bytes _integer_cell(self, int32_t i, object value):
        return stored_integer(self.described[i], self.count, value).to_bytes(self.columns[i].width, "little", signed=True)

    cdef int _check_size(self, int32_t i, Py_ssize_t size) except -1:
        if <size_t> size > self.columns[i].cell_bytes_max:
            raise InvalidArgument(f"column {self.described[i].name!r}: a value of {size} bytes, the limit of a cell is "
                                  f"{self.columns[i].cell_bytes_max}")
        return 0

    cdef int _set(self, int32_t i, object value, Py_ssize_t head) except -1:
        cdef uint8_t* bitmaps = self.rows.data + head + 1
        if value is not None and (type(value) is not <object> PyList_GET_ITEM(self.python_types, i)
                                  or _may_be_unreadable(value)):
            # The key of an update or a delete only finds its row.
            convert = storable_value if i >= self.key_count or self.rows.data[head] in _INSERTS else fitting_value
            value = convert(self.described[i], value, self.count)
        if value is None and not self.columns[i].nullable:
            raise InvalidArgument(f"column {self.described[i].name!r} ({self.described[i].type.name}) is not nullable")
        bitmaps[i >> 3] |= <uint8_t> (1 << (i & 7))
        if value is None:
            bitmaps[self.bitmap_bytes + (i >> 3)] |= <uint8_t> (1 << (i & 7))
        else:
            self._put_value(i, value)       # moves the buffer: `bitmaps` is of no use afterwards
        return 0

    cdef int _add(self, int32_t op, object cells) except -1:
        cdef size_t head = self.rows.size, indirect = self.indirect.size
        cdef int32_t i = 0
        self.check_changeable()
        if len(cells) > self.column_count:
            raise InvalidArgument(f"got {len(cells)} values for {self.column_count} columns")
        try:
            if self.begin(op) == NULL:
                raise MemoryError()
            for value in cells:
                if value is not _UNSET:
                    self._set(i, value, head)
                i += 1
        except BaseException:
            self.rows.size = head
            self.indirect.size = indirect
            self.rows.failed = self.indirect.failed = False
            raise
        self.count += 1
        return 0

    def add(self, int32_t op, cells not None):
        self._add(op, cells)

    def add_plain(self, int32_t op, record, following, schema, list kinds not None, int64_t count_max,
                  size_t size_bytes_max):
        size_bytes_max = min(size_bytes_max, self.rows.size + self.indirect.size + ADDED_AT_ONCE_BYTES)
        while self.count < count_max and self.rows.size + self.indirect.size < size_bytes_max:
            if (cells := plain_cells(record, schema)) is None:
                break
            self._add(op, cells)
            kinds.append(op)
            if (record := next(following, _END)) is _END:
                return ()
        return (record,)

    def mark(self):
        return self.count, <Py_ssize_t> self.rows.size, <Py_ssize_t> self.indirect.size

    cdef int check_changeable(self) except -1:
        if self.copying:
            raise InternalError("a batch was changed while it was being appended to the log")
        return 0

    def truncate(self, mark not None):
        self.check_changeable()
        count, rows, indirect = mark
        if not 0 <= count <= self.count or not 0 <= rows <= self.rows.size or not 0 <= indirect <= self.indirect.size:
            raise InternalError("the mark belongs to a different batch")
        self.count, self.rows.size, self.indirect.size = count, rows, indirect
        self.rows.failed = self.indirect.failed = False

    def encoded(self):
        return (self.count, PyBytes_FromStringAndSize(<const char*> self.rows.data, <Py_ssize_t> self.rows.size),
                PyBytes_FromStringAndSize(<const char*> self.indirect.data, <Py_ssize_t> self.indirect.size))

    def restored(self, int64_t count, bytes rows not None, bytes indirect_data not None):
        cdef RowBatch batch = self.empty_copy()
        if rows:
            buffer_append(&batch.rows, rows, <size_t> len(rows))
        if indirect_data:
            buffer_append(&batch.indirect, indirect_data, <size_t> len(indirect_data))
        if batch.rows.failed or batch.indirect.failed:
            raise MemoryError()
        batch.count = count
        return batch

    def unfit_rows(self, size_t cell_bytes_max, size_t key_bytes_max, int32_t required_column=-1):
        cdef Cursor rows = cursor_of(self.rows.data, self.rows.size)
        cdef list found = []
        cdef int64_t position
        # A key's encoding at most doubles a byte string, and no fixed cell is wider than a slice.
        if required_column < 0 and self.indirect.size <= cell_bytes_max \
                and 2 * self.indirect.size + SLICE_BYTES * self.key_count <= key_bytes_max:
            return found
        for position in range(self.count):
            if _is_unfit(self, &rows, cell_bytes_max, key_bytes_max, required_column):
                found.append(position)
        return found

    # -- the message -----------------------------------------------------------------------------------------------
    cdef Write _measured(self, bytes tablet_id, bytes schema, int64_t term, int64_t index, uint64_t timestamp) noexcept:
        cdef Write write
        write.tablet.data, write.tablet.size = <const uint8_t*> PyBytes_AS_STRING(tablet_id), <size_t> PyBytes_GET_SIZE(tablet_id)
        write.schema.data, write.schema.size = <const uint8_t*> PyBytes_AS_STRING(schema), <size_t> PyBytes_GET_SIZE(schema)
        write.rows.data, write.rows.size = self.rows.data, self.rows.size
        write.indirect_data.data, write.indirect_data.size = self.indirect.data, self.indirect.size
        write.term, write.index, write.timestamp = term, index, timestamp
        write.id_bytes = 2 + varint_size(<uint64_t> term) + varint_size(<uint64_t> index)
        write.operations_bytes = field_size(self.rows.size) + field_size(self.indirect.size)
        write.request_bytes = field_size(write.tablet.size) + field_size(write.schema.size) \
            + field_size(write.operations_bytes)
        write.message_bytes = field_size(write.id_bytes) + 9 + 2 + field_size(write.request_bytes)
        return write

    def replicate(self, bytes tablet_id not None, bytes schema not None, int64_t term, int64_t index, uint64_t timestamp):
        cdef Write write = self._measured(tablet_id, schema, term, index, timestamp)
        cdef bytes message = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> write.message_bytes)
        cdef uint8_t* out = <uint8_t*> PyBytes_AS_STRING(message)
        if _put_write(&write, out) != out + write.message_bytes:
            raise _measured_wrong()
        return message

    def append_to(self, LogWriter log not None, bytes tablet_id not None, bytes schema not None, int64_t term, int64_t index,
                  uint64_t timestamp, Append after=None):
        cdef Write write = self._measured(tablet_id, schema, term, index, timestamp)
        cdef uint8_t* message = NULL
        cdef uint8_t* end
        cdef Batch* batch = log.reserve(term, index, timestamp, write.message_bytes, &message)
        if batch == NULL:
            return None
        if write.message_bytes < COPIED_AT_ONCE_BYTES:
            end = _put_write(&write, message)
        else:
            self.copying += 1
            with nogil:
                end = _put_write(&write, message)
            self.copying -= 1
        if end != message + write.message_bytes:
            batch_release(batch)
            raise _measured_wrong()
        return log.queue_reserved(batch, after)

    def __repr__(self):
        return f"<RowBatch of {self.count} operations, {self.size_bytes} bytes>"
