"""Scan results column by column: Kudu's ColumnarRowBlockPB sidecars from column blocks, and back. Opens nothing.

Source: common/columnar_serialization.cc, tserver/tablet_service.cc. Per column, for n rows:

    data        n values, little-endian; of bytes: n + 1 u32 offsets, the first 0; nothing at all when n is 0
    varlen      the bytes of all cells, one behind the other; columns of bytes alone have it
    bitmap      (n + 7) / 8 bytes, bit i: row i is *not* NULL; columns that may be NULL alone have it

- The place of a NULL is zeros, its bytes are none, the bitmap's spare bits are zeros. Old memory never leaves.
- A response holds at least one row, and else no more than the bytes asked for; it ends between two rows.
- Decoding trusts nothing; a block is never larger than what came.
- A sidecar that shares memory with a block keeps the block alive. It shares only with a block that is mostly sent, so a
  response holds little more memory than its size.
"""

cdef enum:
    HINT_BYTES_MAX = 8 << 20        # memory taken before rows are there; --scanner_max_batch_size_bytes
    ROW_COUNT_MAX = 0x7FFFFFFE
    OFFSET_BYTES = 4
    SHARED_BYTES_MIN = 16 << 10     # less is copied, which costs less than another buffer to send
    WITH_GIL_BYTES_MAX = 64 << 10   # getting the GIL back can take far longer than copying this much

cdef extern from * nogil:
    int count_ones "__builtin_popcountll"(unsigned long long bits)


cdef inline size_t bitmap_bytes(int64_t rows) noexcept nogil:
    return <size_t> (rows + 7) // 8


# -- encoding ----------------------------------------------------------------------------------------------------------
cdef inline size_t cell_bytes_of(const ColumnBuffers* column, int64_t first, int64_t count) noexcept nogil:
    return <size_t> count * column.width if column.width else data_bytes_of(column, first, count)


cdef inline uint8_t validity_byte(const uint8_t* validity, int64_t bit, int64_t count) noexcept nogil:
    """`count` bits (1 to 8) from `bit` on, zeros behind; no byte is read that has none of them."""
    cdef const uint8_t* at = validity + (bit >> 3)
    cdef int shift = <int> (bit & 7)
    cdef uint32_t bits = at[0] >> shift
    if shift + count > 8:
        bits |= <uint32_t> at[1] << (8 - shift)
    return <uint8_t> (bits & ((1 << count) - 1))


cdef void copy_validity(const uint8_t* validity, int64_t first, int64_t count, uint8_t* out, int64_t bit) noexcept nogil:
    """Bits from `first` on to those from `bit` on. Bits behind `bit` in its byte are zeros; so are those behind the end."""
    cdef int64_t some
    cdef uint8_t bits
    while count:
        if validity == NULL and bit & 7 == 0 and count >= 8:
            memset(out + (bit >> 3), 0xFF, <size_t> count >> 3)
            bit += count & ~7
            count &= 7
            continue
        some = min(8 - (bit & 7), count)
        bits = <uint8_t> ((1 << some) - 1) if validity == NULL else validity_byte(validity, first, some)
        if bit & 7:
            out[bit >> 3] |= <uint8_t> (bits << (bit & 7))
        else:
            out[bit >> 3] = bits
        bit += some
        first += some
        count -= some


cdef class BlockBytes:
    """A read-only buffer over cells of a block."""
    cdef ColumnBlock block
    cdef uint8_t* data
    cdef size_t size

    def __getbuffer__(self, Py_buffer* view, int flags):
        PyBuffer_FillInfo(view, self, self.data, <Py_ssize_t> self.size, True, flags)


cdef class ColumnSidecars:
    """The sidecars of one column. `varlen` and `bitmap` are empty if the column has none.

    The sidecar with the cells, which is `data` or `varlen`, begins with the buffers in `parts`.
    """
    cdef list parts
    cdef size_t parts_bytes
    cdef WireBuffer data
    cdef WireBuffer varlen
    cdef WireBuffer bitmap

    def __cinit__(self):
        self.data = WireBuffer()
        self.varlen = WireBuffer()
        self.bitmap = WireBuffer()
        self.parts = []

    cdef int share(self, const WireColumn* column, ColumnBlock block, int64_t first, int64_t count, int64_t rows,
                   size_t expected) except -1:
        """As put(), for cells without NULLs, which stay in their block."""
        cdef const ColumnBuffers* source = &block.buffers.columns[column.place]
        cdef WireBuffer copied = self.data if column.width else self.varlen
        cdef BlockBytes cells = BlockBytes()
        if (column.nullable and self.put_bitmap(source, first, count, rows, expected)) \
                or (not column.width and self.put_offsets(source, first, count, rows, expected)):
            return self.no_memory()
        cells.block, cells.size = block, cell_bytes_of(source, first, count)
        cells.data = source.values + <size_t> first * column.width if column.width else source.data + source.offsets[first]
        if copied.size:
            self.parts.append(memoryview(copied))
            if column.width:
                self.data = WireBuffer()
            else:
                self.varlen = WireBuffer()
        self.parts.append(memoryview(cells))
        self.parts_bytes += copied.size + cells.size
        return 0

    cdef int no_memory(self) except -1:
        raise MemoryError("not enough memory for the rows of a scan response")

    cdef int put(self, const WireColumn* column, const ColumnBuffers* source, int64_t first, int64_t count, int64_t rows,
                 size_t expected) noexcept nogil:
        """0 or -1: out of memory. `expected`: rows that the response may come to hold."""
        cdef int status
        if column.width:
            status = self.put_fixed(source, first, count, expected)
        elif source.null_count:
            status = self.put_some_bytes(source, first, count, rows, expected)
        else:
            status = self.put_all_bytes(source, first, count, rows, expected)
        if status == 0 and column.nullable:
            status = self.put_bitmap(source, first, count, rows, expected)
        return status

    cdef size_t room_for(self, size_t cell_bytes, int64_t count, size_t expected) noexcept nogil:
        """The bytes that `expected` such cells take. Between shared parts there are likely to be no more than these."""
        return cell_bytes if self.parts_bytes else <size_t> (<double> cell_bytes / <double> count * <double> expected)

    cdef int put_fixed(self, const ColumnBuffers* source, int64_t first, int64_t count, size_t expected) noexcept nogil:
        cdef size_t width = source.width
        cdef uint8_t* out = self.data.extend(<size_t> count * width, self.room_for(<size_t> count * width, count, expected))
        cdef int64_t row
        if out == NULL:
            return -1
        memcpy(out, source.values + <size_t> first * width, <size_t> count * width)
        if source.null_count:
            for row in range(count):
                if cell_is_null(source, first + row):
                    memset(out + <size_t> row * width, 0, width)
        return 0

    cdef uint8_t* put_offset_zero(self, int64_t count, int64_t rows, size_t expected) noexcept nogil:
        """Where the ends of `count` cells go."""
        cdef uint8_t* out = self.data.extend(<size_t> (count + (rows == 0)) * OFFSET_BYTES, (expected + 1) * OFFSET_BYTES)
        if out != NULL and rows == 0:
            memset(out, 0, OFFSET_BYTES)
            out += OFFSET_BYTES
        return out

    cdef int put_offsets(self, const ColumnBuffers* source, int64_t first, int64_t count, int64_t rows,
                         size_t expected) noexcept nogil:
        """The ends of cells without NULLs, whose bytes are yet to be appended."""
        cdef uint32_t shift = <uint32_t> (self.parts_bytes + self.varlen.size) - <uint32_t> source.offsets[first]
        cdef uint8_t* ends = self.put_offset_zero(count, rows, expected)
        cdef const int32_t* offsets = source.offsets + first + 1
        cdef int64_t row
        cdef uint32_t end
        if ends == NULL:
            return -1
        for row in range(count):
            end = <uint32_t> offsets[row] + shift       # may wrap on the way, and never in the sum
            memcpy(ends + <size_t> row * OFFSET_BYTES, &end, OFFSET_BYTES)
        return 0

    cdef int put_all_bytes(self, const ColumnBuffers* source, int64_t first, int64_t count, int64_t rows,
                           size_t expected) noexcept nogil:
        cdef size_t size = data_bytes_of(source, first, count)
        cdef uint8_t* out
        if self.put_offsets(source, first, count, rows, expected):
            return -1
        out = self.varlen.extend(size, self.room_for(size, count, expected))
        if out == NULL:
            return -1
        if size:
            memcpy(out, source.data + source.offsets[first], size)
        return 0

    cdef int put_some_bytes(self, const ColumnBuffers* source, int64_t first, int64_t count, int64_t rows,
                            size_t expected) noexcept nogil:
        """With NULLs, whose bytes, should there be any, stay here."""
        cdef size_t room = data_bytes_of(source, first, count), size
        cdef uint8_t* ends = self.put_offset_zero(count, rows, expected)
        cdef uint8_t* out = self.varlen.extend(room, self.room_for(room, count, expected))
        cdef uint32_t end
        cdef int64_t row
        if ends == NULL or out == NULL:
            return -1
        self.varlen.size -= room
        for row in range(first, first + count):
            size = data_bytes_of(source, row, 1)
            if size and not cell_is_null(source, row):
                memcpy(self.varlen.data + self.varlen.size, source.data + source.offsets[row], size)
                self.varlen.size += size
            end = <uint32_t> (self.parts_bytes + self.varlen.size)
            memcpy(ends, &end, OFFSET_BYTES)
            ends += OFFSET_BYTES
        return 0

    cdef int put_bitmap(self, const ColumnBuffers* source, int64_t first, int64_t count, int64_t rows,
                        size_t expected) noexcept nogil:
        cdef size_t more = bitmap_bytes(rows + count) - bitmap_bytes(rows)
        if self.bitmap.extend(more, bitmap_bytes(<int64_t> expected)) == NULL:
            return -1
        copy_validity(source.validity if source.null_count else NULL, first, count, self.bitmap.data, rows)
        return 0

    cdef size_t size(self) noexcept nogil:
        return self.parts_bytes + self.data.size + self.varlen.size + self.bitmap.size


cdef class ColumnarEncoder:
    cdef WireColumns columns
    cdef list sidecars
    cdef int64_t count
    cdef size_t fixed_bytes         # of a row in all `data`
    cdef size_t binary_count
    cdef size_t nullable_count
    cdef size_t used
    cdef bint shares

    def __cinit__(self, schema, *, places=None, bint shares=False):
        cdef int32_t i
        self.shares = shares
        self.columns = WireColumns(schema, places)
        for i in range(self.columns.count):
            self.fixed_bytes += self.columns.columns[i].width or OFFSET_BYTES
            self.binary_count += self.columns.columns[i].width == 0
            self.nullable_count += self.columns.columns[i].nullable
        self._clear()

    def _clear(self):
        self.sidecars = [ColumnSidecars() for _ in range(self.columns.count)]
        self.count = 0
        self.used = 0

    @property
    def row_count(self):
        return self.count

    @property
    def size_bytes(self):
        return self.used

    def add(self, ColumnBlock block not None, int64_t first, int64_t bytes_max, rows_max=None):
        cdef int64_t left = block.buffers.row_count - first
        cdef int64_t taken
        if left < 0 or first < 0 or not 0 <= bytes_max <= WIRE_BYTES_MAX:
            raise InvalidArgument(f"invalid first row {first} of {block.buffers.row_count}, or size limit {bytes_max}")
        self.columns.check_block(block)
        if rows_max is not None:
            left = min(left, max(rows_max, 0))
        left = min(left, ROW_COUNT_MAX - self.count)
        taken = self._fitting(block.buffers, first, left, <size_t> bytes_max)
        if taken:
            try:
                self._put(block, first, taken, <size_t> bytes_max)
            except MemoryError:
                self._clear()
                raise
        return taken

    def take(self):
        cdef ColumnSidecars column
        cdef int32_t i
        cdef int64_t count = self.count
        taken = []
        for i in range(self.columns.count):
            column = self.sidecars[i]
            is_fixed = self.columns.columns[i].width > 0
            cells = memoryview(column.data if is_fixed else column.varlen)
            if column.parts:
                cells = [*column.parts, cells] if len(cells) else column.parts
            taken.append((cells if is_fixed else memoryview(column.data), None if is_fixed else cells,
                          memoryview(column.bitmap) if self.columns.columns[i].nullable else None))
        self._clear()
        return count, taken

    cdef size_t _wire_bytes(self, const BlockBuffers* block, int64_t first, int64_t count) noexcept nogil:
        cdef size_t size = self.fixed_bytes * <size_t> count
        cdef int32_t i
        cdef const WireColumn* column
        if count == 0:
            return 0
        size += (bitmap_bytes(self.count + count) - bitmap_bytes(self.count)) * self.nullable_count
        if self.count == 0:
            size += OFFSET_BYTES * self.binary_count
        for i in range(self.columns.count if self.binary_count else 0):
            column = &self.columns.columns[i]
            if column.width == 0:
                size += data_bytes_of(&block.columns[column.place], first, count)
        return size

    cdef int64_t _fitting(self, const BlockBuffers* block, int64_t first, int64_t left, size_t bytes_max) noexcept nogil:
        """Return how many rows fit into the response. Sizes grow with the rows, so halving finds it."""
        cdef int64_t low = 0, high = left, middle
        if self.used + self._wire_bytes(block, first, left) <= bytes_max:
            return left
        while low < high:
            middle = low + (high - low + 1) // 2
            if self.used + self._wire_bytes(block, first, middle) <= bytes_max:
                low = middle
            else:
                high = middle - 1
        return 1 if low == 0 and self.count == 0 and left else low

    cdef bint _may_share(self, ColumnBlock block) except -1:
        """Whether the block is mostly sent, so that a response may keep it alive."""
        cdef const BlockBuffers* buffers = block.buffers
        return self.shares and 2 * buffers.row_count >= buffers.row_capacity \
            and 2 * self._wire_bytes(buffers, 0, buffers.row_count) >= <size_t> block.cell_bytes

    cdef int _put(self, ColumnBlock block, int64_t first, int64_t count, size_t bytes_max) except -1:
        cdef size_t size = self._wire_bytes(block.buffers, first, count), cell_bytes
        cdef double share = <double> min(bytes_max, <size_t> HINT_BYTES_MAX) / <double> (size + 1)
        cdef size_t expected = <size_t> (<double> count * max(share, 1.0))
        cdef bint may_share = self._may_share(block)
        cdef ColumnSidecars column
        cdef const WireColumn* wire
        cdef const ColumnBuffers* source
        cdef int32_t i
        cdef int status
        for i in range(self.columns.count):
            column, wire = self.sidecars[i], &self.columns.columns[i]
            source = &block.buffers.columns[wire.place]
            cell_bytes = cell_bytes_of(source, first, count)
            self.used -= column.size()
            if may_share and cell_bytes >= SHARED_BYTES_MIN and not source.null_count:
                status = column.share(wire, block, first, count, self.count, expected)
            elif cell_bytes <= WITH_GIL_BYTES_MAX:
                status = column.put(wire, source, first, count, self.count, expected)
            else:
                with nogil:
                    status = column.put(wire, source, first, count, self.count, expected)
            if status:
                column.no_memory()
            self.used += column.size()
        self.count += count
        return 0


# -- decoding ----------------------------------------------------------------------------------------------------------
cdef enum ColumnarFault:
    COLUMNAR_FAULT_NONE = 0
    COLUMNAR_FAULT_MEMORY = 1
    COLUMNAR_FAULT_BOOL = 2
    COLUMNAR_FAULT_OFFSET = 3
    COLUMNAR_FAULT_NULL_BYTES = 4

cdef dict _COLUMNAR_FAULTS = {
    COLUMNAR_FAULT_BOOL: "is a BOOL that is neither 0 nor 1",
    COLUMNAR_FAULT_OFFSET: "has an end offset before its start or beyond the received data",
    COLUMNAR_FAULT_NULL_BYTES: "is NULL but has data",
}


cdef void take_validity(ColumnBuffers* target, const uint8_t* bitmap, int64_t count) noexcept nogil:
    cdef int64_t word, row
    cdef uint64_t bits
    memcpy(target.validity, bitmap, bitmap_bytes(count))
    for word in range(count >> 6):
        memcpy(&bits, bitmap + 8 * word, 8)
        if ~bits:
            target.null_count += count_ones(~bits)
    for row in range(count & ~63, count):
        target.null_count += not (bitmap[row >> 3] >> (row & 7)) & 1


cdef ColumnarFault take_fixed(ColumnBuffers* target, const uint8_t* data, int64_t count, bint is_bool, int64_t* at) noexcept nogil:
    cdef int64_t row
    memcpy(target.values, data, <size_t> count * target.width)
    for row in range(count if is_bool or target.null_count else 0):
        if cell_is_null(target, row):
            memset(target.values + <size_t> row * target.width, 0, target.width)
        elif is_bool and target.values[row] > 1:
            at[0] = row
            return COLUMNAR_FAULT_BOOL
    return COLUMNAR_FAULT_NONE


cdef ColumnarFault take_binary(ColumnBuffers* target, const uint8_t* data, int64_t count, const uint8_t* varlen,
                               size_t varlen_bytes, int64_t* at) noexcept nogil:
    """Offsets start at 0, never go down and end where the bytes do."""
    cdef const uint32_t* offsets = <const uint32_t*> target.offsets
    cdef uint32_t falls = 0
    cdef int64_t row
    memcpy(target.offsets, data, <size_t> (count + 1) * OFFSET_BYTES)
    at[0] = 0
    if offsets[0]:
        return COLUMNAR_FAULT_OFFSET
    for row in range(count):            # without a way out, so that it vectorizes
        falls |= offsets[row + 1] < offsets[row]
    if falls or offsets[count] != varlen_bytes or target.null_count:
        for row in range(count):
            at[0] = row
            if offsets[row + 1] < offsets[row] or offsets[row + 1] > varlen_bytes:
                return COLUMNAR_FAULT_OFFSET
            if offsets[row + 1] > offsets[row] and cell_is_null(target, row):
                return COLUMNAR_FAULT_NULL_BYTES
        if offsets[count] != varlen_bytes:
            return COLUMNAR_FAULT_OFFSET
    if varlen_bytes and block_append_bytes(target, varlen, varlen_bytes):
        return COLUMNAR_FAULT_MEMORY
    return COLUMNAR_FAULT_NONE


cdef bytes sizes_differ(object column, int64_t rows, int64_t data, int64_t varlen, int64_t bitmap):
    """What is wrong with the lengths of a column's sidecars; -1: there is none. None: nothing."""
    cdef int64_t expected
    if column.type.is_binary:
        expected = (rows + 1) * OFFSET_BYTES
        if data != expected and (rows or data):
            return b"%d bytes of offsets, not %d" % (data, expected)
        if varlen < 0 or varlen > WIRE_BYTES_MAX or (rows == 0 and varlen):
            return b"%d bytes of variable-length data" % varlen if varlen >= 0 else b"no variable-length data"
    elif data != rows * column.type.width_bytes:
        return b"%d bytes of values, not %d" % (data, rows * column.type.width_bytes)
    elif varlen >= 0:
        return b"variable-length data although its type has a fixed width"
    expected = <int64_t> bitmap_bytes(rows) if column.nullable else -1
    if bitmap != expected:
        return b"a bitmap of %d bytes, not %d" % (bitmap, expected) if bitmap >= 0 and expected >= 0 \
            else b"no bitmap" if bitmap < 0 else b"a bitmap although it is not nullable"
    return None


cdef int decode_column(BlockBuffers* block, int32_t number, object column, object sidecars) except -1:
    """Fills one column of a block whose row_capacity is the response's row count."""
    data, varlen, bitmap = (None if part is None else memoryview(part).cast("B") for part in sidecars)
    if data is None:
        raise BadFormat(f"column {column.name!r} of a scan response has no data")
    cdef int64_t rows = block.row_capacity, row = 0
    cdef const uint8_t[::1] values = data
    cdef const uint8_t[::1] cells = b"" if varlen is None else varlen
    cdef const uint8_t[::1] bits = b"" if bitmap is None else bitmap
    cdef const uint8_t* values_at = &values[0] if len(values) else NULL
    cdef const uint8_t* cells_at = &cells[0] if len(cells) else NULL
    cdef size_t cells_bytes = <size_t> len(cells)
    cdef const uint8_t* bits_at = &bits[0] if len(bits) else NULL
    cdef bint binary = column.type.is_binary, is_bool = column.type.name == "BOOL", nullable = column.nullable
    cdef uint32_t width = column.type.width_bytes
    cdef ColumnBuffers* target = &block.columns[number]
    cdef ColumnarFault fault = COLUMNAR_FAULT_NONE
    wrong = sizes_differ(column, rows, len(values), -1 if varlen is None else len(cells),
                         -1 if bitmap is None else len(bits))
    if wrong is not None:
        raise BadFormat(f"column {column.name!r} of a scan response of {rows} rows has {wrong.decode()}")
    with nogil:
        if block_init_unset(block, number, KIND_BINARY if binary else KIND_FIXED, width, nullable) < 0:
            fault = COLUMNAR_FAULT_MEMORY
        elif rows:
            if nullable:
                take_validity(target, bits_at, rows)
            fault = take_binary(target, values_at, rows, cells_at, cells_bytes, &row) if binary \
                else take_fixed(target, values_at, rows, is_bool, &row)
    if fault == COLUMNAR_FAULT_MEMORY:
        raise MemoryError("not enough memory for a block")
    if fault != COLUMNAR_FAULT_NONE:
        raise BadFormat(f"the cell of column {column.name!r} in row {row} of a scan response {_COLUMNAR_FAULTS[fault]}")
    return 0


def decode_columnar(schema, row_count, columns):
    cdef BlockBuffers* block
    cdef int32_t i
    sidecars = list(columns)
    if not 0 <= row_count <= ROW_COUNT_MAX:
        raise LimitExceeded(f"a scan response has {row_count} rows, but the limit is {ROW_COUNT_MAX}")
    if len(sidecars) != len(schema):
        raise BadFormat(f"a scan response has {len(sidecars)} columns, expected {len(schema)}")
    block = block_new(<int32_t> len(sidecars), row_count)
    if block == NULL:
        raise MemoryError("not enough memory for a block")
    try:
        for i in range(block.column_count):
            decode_column(block, i, schema.columns[i], sidecars[i])
        block.row_count = block.row_capacity
    except BaseException:
        block_release(block)
        raise
    return ColumnBlock.wrap(block, schema)
