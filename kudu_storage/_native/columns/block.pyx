"""Rows held column by column; the layout and the rules of ownership are in block.pxd.

Knows the column types and nothing of tablets, logs or files. Invariants:
- Buffers are written only while one reference exists; a ColumnBlock's buffers never change.
- offsets[0] is 0 and offsets never go down; offsets[row_count] <= data_bytes <= 2**31 - 1.
- A binary column's `data` is never NULL.
- A wrapped block has exactly the kinds and widths that its schema says.
Retain and release are atomic and need no GIL. Python values are made here only for people and tests; everything that
moves many rows reads the buffers.
"""

cdef enum:
    WIDTH_MAX = 16                  # DECIMAL128
    ROW_CAPACITY_MAX = 0x7FFFFFFE   # offsets are 32-bit and have one entry more than there are rows
    DATA_BYTES_MAX = 0x7FFFFFFF
    DATA_BYTES_FIRST = 256

# What a cell is in Python; see to_tuples.
Value = int | float | bool | str | bytes | decimal.Decimal | datetime.date | datetime.datetime | None

cdef object _MAKER = object()       # only ColumnBlock.blank() can pass it
_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_NAN = math.nan         # A write tells this object from a missing value of pandas (schema/plain_values.py).
_EPOCH_DAY = datetime.date(1970, 1, 1).toordinal()
_MICROSECOND = datetime.timedelta(microseconds=1)
# Wide enough for any 128-bit number: scaling must never round.
_EXACT = decimal.Context(prec=80, traps=[decimal.Inexact, decimal.Overflow, decimal.InvalidOperation])


# -- buffers -----------------------------------------------------------------------------------------------------------
cdef BlockBuffers* block_new(int32_t column_count, int64_t row_capacity) noexcept nogil:
    cdef BlockBuffers* block
    if column_count < 0 or row_capacity < 0 or row_capacity > ROW_CAPACITY_MAX:
        return NULL
    block = <BlockBuffers*> calloc(1, sizeof(BlockBuffers))
    if block == NULL:
        return NULL
    block.columns = <ColumnBuffers*> calloc(<size_t> column_count + 1, sizeof(ColumnBuffers))
    if block.columns == NULL:
        free(block)
        return NULL
    block.references = 1
    block.row_capacity = row_capacity
    block.column_count = column_count
    return block


cdef int block_init_column(BlockBuffers* block, int32_t column, PhysicalKind kind, uint32_t width,
                           bint nullable) noexcept nogil:
    """Values and offsets start as zeros, so a null cell needs no writing and offsets[0] is right from the start."""
    return init_column(block, column, kind, width, nullable, True)


cdef int block_init_unset(BlockBuffers* block, int32_t column, PhysicalKind kind, uint32_t width,
                          bint nullable) noexcept nogil:
    return init_column(block, column, kind, width, nullable, False)


cdef int init_column(BlockBuffers* block, int32_t column, PhysicalKind kind, uint32_t width, bint nullable,
                     bint zeroed) noexcept nogil:
    """Called once a column; what was allocated before a failure is freed with the block."""
    cdef ColumnBuffers* buffers
    cdef size_t size
    cdef size_t bitmap_bytes = (<size_t> block.row_capacity + 7) // 8
    if column < 0 or column >= block.column_count or width > WIDTH_MAX or (kind == KIND_FIXED and width == 0):
        return -1
    buffers = &block.columns[column]
    buffers.kind = kind
    buffers.width = width if kind == KIND_FIXED else 0
    if nullable:
        buffers.validity = pool_take(bitmap_bytes + 1, NULL)
        if buffers.validity == NULL:
            return -1
        memset(buffers.validity, 0xFF, bitmap_bytes)
        buffers.validity[bitmap_bytes] = 0
    size = (<size_t> block.row_capacity + 1) * (width if kind == KIND_FIXED else sizeof(int32_t))
    if kind == KIND_FIXED:
        buffers.values = pool_take_zeroed(size) if zeroed else pool_take(size, NULL)
        return 0 if buffers.values != NULL else -1
    buffers.offsets = <int32_t*> (pool_take_zeroed(size) if zeroed else pool_take(size, NULL))
    buffers.data = pool_take(DATA_BYTES_FIRST, &buffers.data_capacity)  # never NULL: readers of empty cells need not look
    if buffers.offsets == NULL or buffers.data == NULL:
        return -1
    buffers.offsets[0] = 0
    return 0


cdef int block_reserve_bytes(ColumnBuffers* column, size_t size) noexcept nogil:
    cdef size_t capacity = column.data_capacity
    cdef uint8_t* grown
    if size > DATA_BYTES_MAX - column.data_bytes:
        return -1
    if column.data_bytes + size > capacity:
        capacity *= 2
        if capacity < column.data_bytes + size:
            capacity = column.data_bytes + size
        if capacity > DATA_BYTES_MAX:
            capacity = DATA_BYTES_MAX
        grown = pool_grow(column.data, column.data_bytes, &capacity)
        if grown == NULL:
            return -1
        column.data = grown
        column.data_capacity = capacity
    return 0


cdef int block_append_bytes(ColumnBuffers* column, const uint8_t* bytes, size_t size) noexcept nogil:
    """Only the bytes: the caller writes the row's end, offsets[row + 1] = data_bytes, for null rows too."""
    if block_reserve_bytes(column, size):
        return -1
    if size:
        memcpy(column.data + column.data_bytes, bytes, size)
        column.data_bytes += size
    return 0


cdef void block_retain(BlockBuffers* block) noexcept nogil:
    kudu_add(&block.references, 1)


cdef void block_release(BlockBuffers* block) noexcept nogil:
    cdef int32_t i
    if block == NULL or kudu_add(&block.references, -1) != 0:
        return
    for i in range(block.column_count):
        pool_give(block.columns[i].validity)
        pool_give(block.columns[i].values)
        pool_give(block.columns[i].offsets)
        pool_give(block.columns[i].data)
    free(block.columns)
    free(block)


cdef inline bint is_null(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1


# -- cells to Python values --------------------------------------------------------------------------------------------
cdef object integer_at(const ColumnBuffers* column, int64_t row):
    """The little-endian two's complement number of a fixed cell."""
    cdef const uint8_t* cell = column.values + row * column.width
    if column.width in (1, 2, 4, 8):
        return read_integer(cell, column.width)
    return int.from_bytes(PyBytes_FromStringAndSize(<const char*> cell, column.width), "little", signed=True)


cdef object cell_bytes(const ColumnBuffers* column, int64_t row):
    if column.kind == KIND_FIXED:
        return PyBytes_FromStringAndSize(<const char*> column.values + row * column.width, column.width)
    return PyBytes_FromStringAndSize(<const char*> column.data + column.offsets[row],
                                     column.offsets[row + 1] - column.offsets[row])


cdef object float_at(const ColumnBuffers* column, int64_t row):
    cdef float single
    cdef double value
    if column.width == 4:
        memcpy(&single, column.values + row * 4, 4)
        value = single
    else:
        memcpy(&value, column.values + row * 8, 8)
    if isnan(value):
        return _NAN
    return value


cdef object text_at(const ColumnBuffers* column, int64_t row):
    cdef int32_t size = column.offsets[row + 1] - column.offsets[row]
    if size == 0:
        return ""
    return PyUnicode_DecodeUTF8(<char*> column.data + column.offsets[row], size, "surrogateescape")


cdef object datetime_at(const ColumnBuffers* column, int64_t row):
    """A time or a date that Python cannot represent stays a number."""
    number = integer_at(column, row)
    try:
        return _EPOCH + datetime.timedelta(microseconds=number)
    except OverflowError:
        return number


cdef object date_at(const ColumnBuffers* column, int64_t row):
    number = integer_at(column, row)
    try:
        return datetime.date.fromordinal(_EPOCH_DAY + number)
    except (ValueError, OverflowError):
        return number


cdef object value_at(const ColumnBuffers* column, int64_t row, str kind, object schema):
    """A cell that is not NULL as a Python value. `kind`: the name of the column's type."""
    if column.kind == KIND_BINARY:
        return cell_bytes(column, row) if kind == "BINARY" else text_at(column, row)
    if kind == "BOOL":
        return column.values[row] != 0
    if kind == "FLOAT" or kind == "DOUBLE":
        return float_at(column, row)
    if kind == "UNIXTIME_MICROS":
        return datetime_at(column, row)
    if kind == "DATE":
        return date_at(column, row)
    if kind.startswith("DECIMAL"):
        return decimal.Decimal(integer_at(column, row)).scaleb(-schema.scale, context=_EXACT)
    return integer_at(column, row)


cdef list column_values(const ColumnBuffers* column, int64_t row_count, object schema):
    """All cells of one column as Python values."""
    cdef int64_t row
    cdef str kind = schema.type.name
    cdef list values = [None] * row_count
    cdef bint is_integer = kind in ("INT8", "INT16", "INT32", "INT64")
    for row in range(row_count):
        if not is_null(column, row):
            values[row] = integer_at(column, row) if is_integer else value_at(column, row, kind, schema)
    return values


# -- Python values to cells --------------------------------------------------------------------------------------------
# These three shortcut the values that plainly fit, and leave all others to schema/cell_rules.py. A `row` of -1 is none.
cdef bytes by_rules(object schema, int64_t row, object value):
    return any_cell_of(schema, value, None if row < 0 else row)


cdef object stored_integer(object schema, int64_t row, object value):
    """The number that the cell holds: the integer itself, days, microseconds, or a decimal times ten to its scale."""
    cdef str kind = schema.type.name
    given, number = type(value), None
    if given is PYTHON_TYPES[kind]:
        if kind == "UNIXTIME_MICROS":
            if value.utcoffset() is not None:
                return (value - _EPOCH) // _MICROSECOND
        elif kind == "DATE":
            return value.toordinal() - _EPOCH_DAY
        else:
            number = unscaled(schema, value) if given is decimal.Decimal else int(value)
    if number is not None and number.bit_length() < 8 * schema.type.width_bytes:
        return number
    return int.from_bytes(by_rules(schema, row, value), "little", signed=True)


cdef object unscaled(object schema, object value):
    if not value.is_finite() or value.adjusted() >= schema.precision - schema.scale:
        return None
    try:
        return int(value.scaleb(schema.scale, context=_EXACT).to_integral_exact(context=_EXACT))
    except decimal.DecimalException:
        return None


cdef bytes stored_bytes(object schema, int64_t row, object value):
    if type(value) is PYTHON_TYPES[schema.type.name] and (not schema.length or len(value) <= schema.length):
        try:
            return value if type(value) is bytes else (<str> value).encode("utf-8")
        except UnicodeEncodeError:
            pass
    return by_rules(schema, row, value)


cdef bytes stored_float(object schema, int64_t row, object value):
    cdef double number
    cdef float single
    if type(value) is float:
        number = value
        if schema.type.width_bytes == 8:
            return PyBytes_FromStringAndSize(<const char*> &number, 8)
        single = <float> number
        if single - single == 0:        # It is finite.
            return PyBytes_FromStringAndSize(<const char*> &single, 4)
    return by_rules(schema, row, value)


cdef int put_fixed_value(ColumnBuffers* column, int64_t row, object schema, object value) except -1:
    cdef bytes cell
    if schema.type.name == "FLOAT" or schema.type.name == "DOUBLE":
        cell = stored_float(schema, row, value)
    else:
        cell = stored_integer(schema, row, value).to_bytes(column.width, "little", signed=True)
    memcpy(column.values + row * column.width, PyBytes_AS_STRING(cell), column.width)
    return 0


cdef int put_value(ColumnBuffers* column, int64_t row, object schema, object value) except -1:
    cdef bytes data
    if value is None:
        if column.validity == NULL:
            raise refusal(schema, value, ValueError("is not allowed: the column is not nullable"), row)
        column.validity[row >> 3] &= <uint8_t> ~(1 << (row & 7))
        column.null_count += 1
    elif column.kind == KIND_FIXED:
        put_fixed_value(column, row, schema, value)
    else:
        data = stored_bytes(schema, row, value)
        if block_append_bytes(column, <const uint8_t*> PyBytes_AS_STRING(data), <size_t> PyBytes_GET_SIZE(data)):
            raise MemoryError(f"column {schema.name!r}: no memory for row {row}, or more than 2 GiB in one block")
    if column.kind == KIND_BINARY:
        column.offsets[row + 1] = <int32_t> column.data_bytes
    return 0


# -- the handle --------------------------------------------------------------------------------------------------------
cdef int check_layout(const BlockBuffers* block, object schema) except -1:
    """Check a block against its schema: later readers trust kinds, widths and buffers without looking again."""
    cdef int32_t i
    cdef const ColumnBuffers* column
    if block.column_count != len(schema) or not 0 <= block.row_count <= block.row_capacity:
        raise InternalError(f"a block of {block.column_count} columns and {block.row_count} rows "
                            f"does not match its schema of {len(schema)} columns or its capacity of {block.row_capacity} rows")
    for i, described in enumerate(schema):
        column = &block.columns[i]
        if described.type.is_binary:
            fits = column.kind == KIND_BINARY and column.offsets != NULL and column.data != NULL \
                and <size_t> column.offsets[block.row_count] <= column.data_bytes
        else:
            fits = column.kind == KIND_FIXED and column.values != NULL and column.width == described.type.width_bytes
        if not fits:
            raise InternalError(f"column {described.name!r} of a block does not have the layout of "
                                f"{described.type.name}")
    return 0


cdef class ColumnBlock:

    def __cinit__(self, maker=None):
        # Checked here and not in __init__, which __new__ does not call: every method relies on `buffers`.
        if maker is not _MAKER:
            raise TypeError("blocks come from scans and ColumnBlock.from_tuples")

    def __dealloc__(self):
        block_release(self.buffers)
        self.buffers = NULL

    @staticmethod
    cdef ColumnBlock blank():
        return ColumnBlock.__new__(ColumnBlock, _MAKER)

    @staticmethod
    cdef ColumnBlock wrap(BlockBuffers* buffers, object schema):
        """Takes over the reference, also when it raises. NULL, what block_new gives without memory, is a MemoryError."""
        cdef ColumnBlock block = ColumnBlock.blank()
        block.buffers = buffers
        block.schema = schema
        if buffers == NULL:
            raise MemoryError("not enough memory for a block")
        check_layout(buffers, schema)
        return block

    @classmethod
    def from_tuples(cls, schema, rows):
        cdef int64_t row
        cdef int32_t i
        cdef BlockBuffers* buffers
        cdef list all_rows = list(rows)
        cdef int32_t column_count = <int32_t> len(schema)
        cdef ColumnBlock block = ColumnBlock.blank()
        buffers = block.buffers = block_new(column_count, len(all_rows))
        if buffers == NULL:
            raise MemoryError("not enough memory for a block")
        block.schema = schema
        for i, column in enumerate(schema):
            if block_init_column(buffers, i, KIND_BINARY if column.type.is_binary else KIND_FIXED,
                                 column.type.width_bytes, column.nullable):
                raise MemoryError("not enough memory for a block")
        columns = list(schema)
        for row in range(len(all_rows)):
            values = all_rows[row]
            if len(values) != column_count:
                raise InvalidArgument(f"row {row} has {len(values)} values for {column_count} columns")
            for i in range(column_count):
                put_value(&buffers.columns[i], row, columns[i], values[i])
        buffers.row_count = len(all_rows)
        return block

    def to_tuples(self):
        cdef int32_t i
        columns = [column_values(&self.buffers.columns[i], self.buffers.row_count, self.schema.columns[i])
                   for i in range(self.buffers.column_count)]
        return list(zip(*columns)) if columns else [()] * self.buffers.row_count

    def to_rows(self, row_type):
        cdef list rows, values
        cdef int32_t i
        cdef Py_ssize_t row
        if not issubclass(row_type, tuple):
            raise InternalError("a row must be a tuple")
        rows = [new_row_tuple(row_type, self.buffers.column_count) for row in range(self.buffers.row_count)]
        for i in range(self.buffers.column_count):
            values = column_values(&self.buffers.columns[i], self.buffers.row_count, self.schema.columns[i])
            for row in range(self.buffers.row_count):
                value = values[row]
                Py_INCREF(value)
                PyTuple_SET_ITEM(rows[row], i, value)
        return rows

    def cells(self, row):
        cdef int32_t i
        if not 0 <= row < self.buffers.row_count:
            raise IndexError(f"row {row} is out of range for a block of {self.buffers.row_count} rows")
        return [None if is_null(&self.buffers.columns[i], row) else cell_bytes(&self.buffers.columns[i], row)
                for i in range(self.buffers.column_count)]

    def __reduce__(self):
        cdef int32_t i
        columns = [column_parts(&self.buffers.columns[i], self.buffers.row_count)
                   for i in range(self.buffers.column_count)]
        return restored, (self.schema, self.buffers.row_count, columns)

    @property
    def row_count(self):
        return self.buffers.row_count

    @property
    def cell_bytes(self):
        cdef int32_t i
        cdef size_t total = 0
        for i in range(self.buffers.column_count):
            total += <size_t> self.buffers.row_count * self.buffers.columns[i].width + self.buffers.columns[i].data_bytes
        return total

    @property
    def references(self):
        return kudu_load(&self.buffers.references)

    def __len__(self):
        return self.buffers.row_count

    def __repr__(self):
        return f"<ColumnBlock of {self.buffers.row_count} rows, {self.buffers.column_count} columns>"


# -- blocks in pickles -------------------------------------------------------------------------------------------------
cdef tuple column_parts(const ColumnBuffers* column, int64_t row_count):
    """Validity or None, values or offsets, and the bytes of byte strings, as they lie in memory."""
    cdef bytes cells
    validity = None if column.validity == NULL else PyBytes_FromStringAndSize(<char*> column.validity, (row_count + 7) // 8)
    if column.kind == KIND_FIXED:
        return validity, PyBytes_FromStringAndSize(<char*> column.values, row_count * column.width), b""
    cells = PyBytes_FromStringAndSize(<char*> column.offsets, (row_count + 1) * <int64_t> sizeof(int32_t))
    return validity, cells, PyBytes_FromStringAndSize(<char*> column.data, column.offsets[row_count])


def restored(schema, int64_t row_count, columns):
    """The block that __reduce__ took apart. Raises BadFormat where the parts do not fit each other."""
    cdef int32_t i
    cdef BlockBuffers* buffers
    cdef ColumnBlock block = ColumnBlock.blank()
    if len(columns) != len(schema) or row_count < 0:
        raise BadFormat(f"a block has {row_count} rows and {len(columns)} columns; its schema has {len(schema)} columns")
    buffers = block.buffers = block_new(<int32_t> len(schema), row_count)
    if buffers == NULL:
        raise MemoryError("not enough memory for a block")
    block.schema = schema
    for i, (column, (validity, cells, data)) in enumerate(zip(schema, columns)):
        if cells is None or data is None:
            raise BadFormat(f"column {column.name!r} of a block has no cells")
        if block_init_column(buffers, i, KIND_BINARY if column.type.is_binary else KIND_FIXED, column.type.width_bytes,
                             validity is not None):
            raise MemoryError("not enough memory for a block")
        restore_column(&buffers.columns[i], row_count, validity, cells, data)
    buffers.row_count = row_count
    return block


cdef int restore_column(ColumnBuffers* column, int64_t row_count, bytes validity, bytes cells,
                        bytes data) except -1:
    cdef int64_t row
    cdef int64_t size = row_count * column.width if column.kind == KIND_FIXED else (row_count + 1) * 4
    if PyBytes_GET_SIZE(cells) != size or (validity is not None and PyBytes_GET_SIZE(validity) != (row_count + 7) // 8):
        raise BadFormat(f"a column has {len(cells)} bytes, which is the wrong size for {row_count} rows")
    if validity is not None:
        memcpy(column.validity, PyBytes_AS_STRING(validity), <size_t> PyBytes_GET_SIZE(validity))
        for row in range(row_count):
            column.null_count += is_null(column, row)
    if column.kind == KIND_FIXED:
        memcpy(column.values, PyBytes_AS_STRING(cells), <size_t> size)
        return 0
    memcpy(column.offsets, PyBytes_AS_STRING(cells), <size_t> size)
    for row in range(row_count):
        if column.offsets[row] > column.offsets[row + 1]:
            raise BadFormat(f"the cell of row {row} ends before it begins")
    if column.offsets[0] != 0 or column.offsets[row_count] != PyBytes_GET_SIZE(data):
        raise BadFormat(f"a column's offsets do not match its {len(data)} bytes of binary data")
    if block_append_bytes(column, <const uint8_t*> PyBytes_AS_STRING(data), <size_t> PyBytes_GET_SIZE(data)):
        raise MemoryError("not enough memory for a block")
    return 0
