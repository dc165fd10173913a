"""A cursor over one column file, which it reads only through its CFileReader. Declared in cursor.pxd.

A block opened for a row starts at that row's entry in the positional index and holds exactly the rows up to the next.
"""

cdef enum:
    READ_AHEAD_BYTES = 1048576
    EXPECTED_BYTES_MAX = 16777216


cdef inline uint64_t encode_key(const uint8_t* value, size_t width, uint8_t* out) noexcept nogil:
    """A little-endian signed integer as its key: big-endian, sign bit flipped."""
    cdef size_t i
    for i in range(width):
        out[i] = value[width - 1 - i]
    out[0] ^= 0x80
    return width


cdef int _match_dictionary(ColumnCursor self, const CachedBlock* block) except -1 nogil:
    """Hold the dictionary if and only if this block needs it."""
    if not has_codewords(&self.reader.shape, block.data, block.size):
        cached_block_release(self.dictionary_block)
        self.dictionary_block, self.dictionary = NULL, NULL
    elif self.dictionary_block == NULL:
        self.dictionary_block = self.reader.fetch_dictionary()
        self.dictionary = dictionary_of(self.dictionary_block)
    return 0


cdef class ColumnCursor:
    def __cinit__(self, CFileReader reader not None):
        if reader.has_positions or not reader.has_values:
            reader.prepare_rows()
        else:
            reader.prepare_keys()
        self.reader = reader
        self.block_index = -1
        decoder_init(&self.decoder, &reader.shape)

    def __dealloc__(self):
        decoder_free(&self.decoder)
        cached_block_release(self.block)
        cached_block_release(self.dictionary_block)

    cdef void release(self) noexcept nogil:
        if self.block != NULL or self.dictionary_block != NULL:
            cached_block_release(self.block)
            cached_block_release(self.dictionary_block)
            self.block, self.dictionary_block, self.dictionary = NULL, NULL, NULL
            decoder_free(&self.decoder)
            decoder_init(&self.decoder, &self.reader.shape)

    cdef int _refuse(self) except -1 nogil:
        return self.reader.fail(FAIL_FORMAT, self.pointer.offset, self.decoder.why)

    cdef void _read_ahead(self, int64_t index) noexcept nogil:
        """Once a cursor goes on from one block to the next, keep the kernel a window ahead of it."""
        cdef uint64_t at = self.pointer.offset + self.pointer.size
        if index != self.block_index + 1 or index == 0 or at + READ_AHEAD_BYTES // 2 < self.advised_to:
            return
        self.reader.prefetch(at, READ_AHEAD_BYTES)
        self.advised_to = at + READ_AHEAD_BYTES

    cdef int open_block(self, BlockPointer pointer, int64_t index) except -1 nogil:
        cdef CachedBlock* block
        cdef uint64_t first, end
        cdef bint from_disk = False
        if self.block != NULL and self.pointer.offset == pointer.offset:
            return 0
        block = self.reader.fetch_with_source(pointer, &from_disk)
        try:
            _match_dictionary(self, block)
            self.block, block = block, self.block
        finally:
            cached_block_release(block)
        self.pointer = pointer
        if index >= 0 and from_disk:
            self._read_ahead(index)
        self.block_index = -1
        self.block_first = 0
        self.block_end = 0
        if decoder_open(&self.decoder, self.block.data, self.block.size):
            cached_block_release(self.block)
            self.block = NULL
            return self._refuse()
        first = self.decoder.first_row
        end = first + self.decoder.row_count
        if index >= 0 and (first != (<const uint32_t*> self.reader.first_rows.data)[index] or end !=
                           ((<const uint32_t*> self.reader.first_rows.data)[index + 1]
                            if index + 1 < self.reader.positions.count else self.reader.row_count)) \
                or end > self.reader.row_count:
            cached_block_release(self.block)
            self.block = NULL
            return self.reader.fail(FAIL_FORMAT, pointer.offset, b"a block does not hold the rows that the index lists for it")
        self.block_first = first
        self.block_end = end
        self.block_index = index
        return 0

    cdef int open_row(self, uint64_t row) except -1 nogil:
        cdef const uint32_t* first_rows = <const uint32_t*> self.reader.first_rows.data
        cdef int64_t low = 0, high = self.reader.positions.count, middle
        if self.block != NULL and self.block_first <= row < self.block_end:
            return 0
        if row >= self.reader.row_count or not self.reader.positions_ready:
            return self.reader.fail(FAIL_FORMAT, self.reader.length,
                                    b"the row is beyond the end of the column file, or the cursor is not prepared")
        if self.block_index >= 0 and row == self.block_end:
            low = self.block_index + 2
        else:
            while low < high:       # blocks below `low` start at or before the row
                middle = (low + high) // 2
                if first_rows[middle] <= row:
                    low = middle + 1
                else:
                    high = middle
        self.open_block(flat_pointer(&self.reader.positions, <uint32_t> (low - 1)), low - 1)
        return 0

    cdef int read(self, uint64_t first, uint64_t count, ColumnBuffers* out, int64_t at) except -1 nogil:
        cdef uint64_t taken
        cdef size_t expected
        while count:
            self.open_row(first)
            taken = min(count, self.block_end - first)
            if taken < count and out.kind == KIND_BINARY:   # room for all at once, if the next blocks are like this one
                expected = min(decoder_mean_bytes(&self.decoder) * count, <size_t> EXPECTED_BYTES_MAX)
                if expected:
                    column_reserve(out, expected)
            if decoder_read(&self.decoder, first - self.block_first, taken, self.dictionary, out, at):
                return self._refuse()
            first += taken
            at += <int64_t> taken
            count -= taken
        return 0

    cdef int read_ranges(self, const RowRange* ranges, int64_t range_count, ColumnBuffers* out,
                         int64_t at) except -1 nogil:
        cdef int64_t i
        for i in range(range_count):
            self.read(ranges[i].first, ranges[i].end - ranges[i].first, out, at)
            at += <int64_t> (ranges[i].end - ranges[i].first)
        return 0

    cdef int64_t read_codes(self, uint64_t first, uint64_t count, uint32_t* codes, uint8_t* validity, int64_t at,
                            int64_t* null_count) except -1 nogil:
        cdef uint64_t taken
        cdef int64_t begin = at
        while count:
            self.open_row(first)
            if self.decoder.mode != DICT_CODES:
                break
            taken = min(count, self.block_end - first)
            if decoder_read_codes(&self.decoder, first - self.block_first, taken, self.dictionary, codes, validity,
                                  at, null_count):
                return self._refuse()
            first += taken
            at += <int64_t> taken
            count -= taken
        return at - begin

    # -- keys ----------------------------------------------------------------------------------------------------------
    cdef int64_t open_leaf(self, uint32_t index) except -1 nogil:
        if index >= self.reader.values.count:
            return self.reader.fail(FAIL_FORMAT, self.reader.length, b"the block number is beyond the end of the value index")
        self.open_block(flat_pointer(&self.reader.values, index), -1)
        return <int64_t> self.decoder.row_count

    cdef int _compare(self, uint64_t row, const uint8_t* key, size_t size, int* order) except -1 nogil:
        """The block's row against an encoded key."""
        cdef uint8_t[16] scratch
        cdef uint8_t[16] encoded
        cdef const uint8_t* data
        cdef size_t data_size
        if decoder_value(&self.decoder, row, self.dictionary, scratch, &data, &data_size):
            return self._refuse()
        if self.reader.shape.width:
            data_size = encode_key(data, data_size, encoded)
            data = encoded
        order[0] = compare_bytes(data, data_size, key, size)
        return 0

    cdef int _lower_bound(self, const uint8_t* key, size_t size, uint64_t* row, bint* exact) except -1 nogil:
        """The open block's first row whose key is >= `key`; its row count when there is none."""
        cdef uint64_t low = 0, high = self.decoder.row_count, middle, step = 1
        cdef int order = -1
        exact[0] = False
        if self.reader.shape.encoding == ENCODING_BIT_SHUFFLE \
                and self.decoder.shuffled.held < self.decoder.shuffled.piece_count:
            near_held(self, key, size, &low, &high)
        if self.reader.shape.encoding == ENCODING_PREFIX and self.decoder.prefix.restart_count:
            step = self.decoder.prefix.interval     # rows between restart points are found by reading on
            low = 0
            high = <uint64_t> self.decoder.prefix.restart_count + 1
        while low < high:
            middle = (low + high) // 2
            self._compare(middle * step, key, size, &order)
            if order < 0:
                low = middle + 1
            else:
                high = middle
        if step > 1:
            low = (low - 1) * step if low else 0
            while low < self.decoder.row_count:
                self._compare(low, key, size, &order)
                if order >= 0:
                    break
                low += 1
        elif low < self.decoder.row_count:
            self._compare(low, key, size, &order)
        exact[0] = low < self.decoder.row_count and order == 0
        row[0] = low
        return 0

    cdef int seek_key(self, const uint8_t* key, size_t size, uint64_t* row, bint* exact) except -1 nogil:
        cdef int64_t index = flat_at_or_before(&self.reader.values, key, size)
        row[0] = 0
        exact[0] = False
        if index < 0:
            return 0
        self.open_block(flat_pointer(&self.reader.values, <uint32_t> index),
                        index if self.reader.positions.count == self.reader.values.count else -1)
        self._lower_bound(key, size, row, exact)
        row[0] += self.block_first
        return 0

    # -- for Python ----------------------------------------------------------------------------------------------------
    cdef BlockBuffers* _new_block(self, int64_t rows) except NULL:
        cdef BlockBuffers* block = block_new(1, rows)
        if block == NULL or block_init_column(block, 0, KIND_FIXED if self.reader.shape.width else KIND_BINARY,
                                              self.reader.shape.width, self.reader.shape.nullable):
            block_release(block)
            raise MemoryError(f"not enough memory for {rows} rows")
        return block

    cdef object _wrap(self, BlockBuffers* block, object column):
        if column is None:
            column = ColumnSchema("value", self.reader.type, nullable=bool(self.reader.shape.nullable))
        return ColumnBlock.wrap(block, Schema((column,)))

    cdef int _check_rows(self, first, count) except -1:
        self.reader.prepare_rows()
        if first < 0 or count < 0 or first + count > self.reader.row_count:
            raise InvalidArgument(f"cannot read {count} rows from row {first}: the column file has "
                                  f"{self.reader.row_count}", path=self.reader.name)
        return 0

    def read_block(self, first=0, count=None, *, column=None):
        """Rows first .. first + count (all) as a ColumnBlock of one column."""
        rows = self.reader.row_count - first if count is None else count
        return self.read_block_ranges([(first, first + rows)], column=column)

    def read_block_ranges(self, ranges, *, column=None):
        """The rows of several ranges (first, end), one behind the other."""
        cdef BlockBuffers* block
        cdef ByteBuffer parts
        cdef RowRange part
        cdef int64_t total = 0, count = 0
        memset(&parts, 0, sizeof(parts))
        try:
            for first, end in ranges:
                self._check_rows(first, end - first)
                part.first = first
                part.end = end
                total += end - first
                count += 1
                if buffer_append(&parts, <const uint8_t*> &part, sizeof(part)):
                    raise MemoryError
            block = self._new_block(total)
            try:
                with nogil:
                    self.read_ranges(<const RowRange*> parts.data, count, &block.columns[0], 0)
            except BaseException:
                block_release(block)
                raise
        finally:
            buffer_free(&parts)
        block.row_count = total
        return self._wrap(block, column)

    def find(self, bytes key not None):
        """(first row whose encoded key is >= `key`, whether it is equal)."""
        cdef uint64_t row
        cdef bint exact
        self.reader.prepare_keys()
        self.seek_key(<const uint8_t*> PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), &row, &exact)
        return row, bool(exact)

    def codewords(self, first, count):
        """Codewords (None for nulls) of as many rows as are stored as such."""
        cdef ByteBuffer codes, validity
        cdef int64_t nulls = 0, got
        self._check_rows(first, count)
        memset(&codes, 0, sizeof(codes))
        memset(&validity, 0, sizeof(validity))
        try:
            if buffer_reserve(&codes, 4 * count + 4) or buffer_reserve(&validity, count // 8 + 1):
                raise MemoryError
            got = self.read_codes(first, count, <uint32_t*> codes.data, validity.data, 0, &nulls)
            return [(<uint32_t*> codes.data)[i] if (validity.data[i >> 3] >> (i & 7)) & 1 else None for i in range(got)]
        finally:
            buffer_free(&codes)
            buffer_free(&validity)


cdef int near_held(ColumnCursor self, const uint8_t* key, size_t size, uint64_t* low, uint64_t* high) except -1 nogil:
    """Bounds for _lower_bound, from the piece that is decoded and those behind it: keys that are asked for in order
    are found without decoding the pieces that a search from the middle would meet."""
    cdef uint64_t width = self.decoder.shuffled.piece_elements
    cdef uint64_t probe = self.decoder.shuffled.held * width
    cdef int order = 0
    if probe >= high[0]:
        return 0
    self._compare(probe, key, size, &order)
    if order >= 0:
        high[0] = probe
        return 0
    low[0] = probe + 1
    probe += width - 1                  # the last of the piece
    while low[0] < high[0]:
        probe = min(probe, high[0] - 1)
        self._compare(probe, key, size, &order)
        if order >= 0:
            high[0] = probe
            break
        low[0] = probe + 1
        probe += width
        width *= 2
    return 0
