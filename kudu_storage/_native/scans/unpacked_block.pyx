"""Data blocks of column files, decoded for random access by point reads and key lookups.

An unpacked block is a CachedBlock of its own beside the one it was made from, so the block cache bounds it:
    UnpackedBlock | values, codewords or offsets | byte strings | validity        pointers lead into the same allocation
A block is unpacked when it is asked for while its body is in the cache, so at the second visit: a caller that reads more than
the cache holds does not pay for rows that it never asks for.
Prefix-encoded blocks, and those too large, are not unpacked: a ColumnCursor finds single rows in them.

Knows one block at a time; nothing of rowsets. Invariants:
- What is unpacked is what a ColumnCursor reads from the same block: it is read by one.
- Its size is known, and compared with a limit, before it is allocated.
- Once in the cache it never changes; any thread with a reference may read it.
"""

cdef struct UnpackedBlock:
    uint64_t first_row
    uint64_t row_count
    uint32_t width              # bytes of a fixed value; 0: byte strings
    const Dictionary* dictionary    # unless NULL, `values` has a u32 codeword for each byte string
    const uint8_t* validity     # bit i: row i is present; NULL: all are
    const uint8_t* values       # fixed values; a null is anything
    const int32_t* offsets      # row_count + 1, of `data`
    const uint8_t* data


cdef inline uint64_t unpacked_offset(uint64_t offset) noexcept nogil:
    """Where the cache has what was made of the block at `offset`; offsets in files are far below."""
    return offset | <uint64_t> 1 << 63


cdef inline const UnpackedBlock* unpacked_of(const CachedBlock* block) noexcept nogil:
    return <const UnpackedBlock*> block.data


cdef inline int64_t flat_at_or_before_again(const FlatIndex* flat, const uint8_t* key, size_t size,
                                            int64_t last) noexcept nogil:
    """As flat_at_or_before(), for a caller that asks for keys in order; `last`: what it said before, or -1."""
    cdef const uint8_t* other
    cdef size_t other_size
    if last >= 0:
        other = flat_key(flat, <uint32_t> last, &other_size)
        if compare_bytes(other, other_size, key, size) <= 0:
            if last + 1 == flat.count:
                return last
            other = flat_key(flat, <uint32_t> last + 1, &other_size)
            if compare_bytes(other, other_size, key, size) > 0:
                return last
    return flat_at_or_before(flat, key, size)

cdef enum:
    UNPACKED_BYTES_MAX = 16 << 20
    CACHE_PARTS_MIN = 4             # one unpacked block takes at most this part of the cache


cdef bint is_cached(CFileReader reader, uint64_t offset) noexcept nogil:
    """Whether the cache has the body of the block at `offset`, and the dictionary if that needs one: to read it will
    not block, as far as one can know.
    """
    cdef CachedBlock* body = NULL if reader.cache is None else reader.cache.find(reader.file_id, offset)
    cdef bint is_coded = body != NULL and has_codewords(&reader.shape, body.data, body.size)
    cached_block_release(body)
    if is_coded:
        body = reader.cache.find(reader.file_id, dictionary_offset(reader.dictionary_pointer.offset))
        cached_block_release(body)
    return body != NULL


cdef bint needs_file(CFileReader reader, uint64_t offset) noexcept nogil:
    """Whether the cache has the block at `offset` in neither form. This does not count as a use."""
    return reader.cache is None or not (reader.cache.holds(reader.file_id, unpacked_offset(offset))
                                        or reader.cache.holds(reader.file_id, offset))


cdef CachedBlock* unpacked_find(CFileReader reader, uint64_t offset) noexcept nogil:
    """From the cache alone, with a reference for the caller; NULL: not there."""
    if reader.cache is None or reader.shape.encoding == ENCODING_PREFIX:
        return NULL
    return reader.cache.find(reader.file_id, unpacked_offset(offset))


cdef CachedBlock* unpacked_open(ColumnCursor cursor, BlockPointer pointer, int64_t index) except? NULL nogil:
    """The block at `pointer`, number `index` of the positional index (-1: unknown), unpacked now where that is worth
    it: with a reference for the caller, or NULL: the cursor stands on the block and reads it. May block on disk.
    """
    cdef CachedBlock* unpacked = NULL
    cdef bint visited = (cursor.block != NULL and cursor.pointer.offset == pointer.offset) \
        or is_cached(cursor.reader, pointer.offset)
    cursor.open_block(pointer, index)
    if visited and cursor.reader.cache is not None and cursor.reader.shape.encoding != ENCODING_PREFIX:
        unpacked = _unpack(cursor, pointer)
        if unpacked != NULL:
            cursor.reader.cache.put(unpacked)
    return unpacked


cdef size_t _value_bytes(const BlockDecoder* decoder) noexcept nogil:
    """Of a row in `values`, or its offset."""
    return decoder.shape.width if decoder.shape.width else sizeof(uint32_t)


cdef CachedBlock* _unpack(ColumnCursor cursor, BlockPointer pointer) except? NULL nogil:
    """The cursor's open block, or NULL: it is too large, or memory is short."""
    cdef BlockDecoder* decoder = &cursor.decoder
    cdef uint64_t rows = decoder.row_count
    cdef bint coded = decoder.mode == DICT_CODES
    cdef size_t limit = min(<size_t> UNPACKED_BYTES_MAX, cursor.reader.cache.capacity_bytes // CACHE_PARTS_MIN)
    cdef size_t values, strings = 0, bits = 0
    cdef CachedBlock* block
    if rows > limit // _value_bytes(decoder):
        return NULL
    values = ((rows + 1) * _value_bytes(decoder) + 7) & ~<size_t> 7
    if not decoder.shape.width and not coded and decoder.value_count:
        strings = decoder.plain.offsets[decoder.value_count] - decoder.plain.offsets[0]
    if decoder.shape.nullable:
        bits = (rows + 7) // 8
    if sizeof(UnpackedBlock) + values + strings + BLOCK_PADDING_BYTES + bits > limit:
        return NULL
    block = cached_block_new(cursor.reader.file_id, unpacked_offset(pointer.offset),
                             sizeof(UnpackedBlock) + values + strings + BLOCK_PADDING_BYTES + bits)
    if block == NULL:
        return NULL
    if coded:
        cached_block_retain(cursor.dictionary_block)
        block.needs = cursor.dictionary_block
    if _fill_unpacked(cursor, <UnpackedBlock*> block.data, values, strings, coded):
        cached_block_release(block)
        cursor._refuse()
        return NULL
    return block


cdef int _fill_unpacked(ColumnCursor cursor, UnpackedBlock* out, size_t values, size_t strings, bint coded) noexcept nogil:
    """0, or -1 with the decoder's `why`."""
    cdef BlockDecoder* decoder = &cursor.decoder
    cdef uint64_t rows = decoder.row_count
    cdef uint8_t* at = <uint8_t*> out + sizeof(UnpackedBlock)
    cdef uint8_t* data = at + values
    cdef ColumnBuffers column
    cdef int64_t nulls = 0
    memset(out, 0, sizeof(UnpackedBlock))
    memset(&column, 0, sizeof(ColumnBuffers))
    out.first_row = decoder.first_row
    out.row_count = rows
    out.width = decoder.shape.width
    out.dictionary = cursor.dictionary
    if decoder.shape.nullable:
        column.validity = data + strings + BLOCK_PADDING_BYTES
        memset(column.validity, 0, (rows + 7) // 8)
        out.validity = column.validity
    if coded:
        out.values = at
        return decoder_read_codes(decoder, 0, rows, cursor.dictionary, <uint32_t*> at, column.validity, 0, &nulls)
    if out.width:
        column.kind, column.width, column.values = KIND_FIXED, out.width, at
        out.values = at
        return decoder_read(decoder, 0, rows, cursor.dictionary, &column, 0)
    column.kind, column.offsets, column.data = KIND_BINARY, <int32_t*> at, data
    column.data_capacity = strings + BLOCK_PADDING_BYTES        # all that there is: it need not grow
    column.offsets[0] = 0
    out.offsets, out.data = column.offsets, data
    return decoder_read(decoder, 0, rows, cursor.dictionary, &column, 0)


# -- rows --------------------------------------------------------------------------------------------------------------
cdef int64_t block_of_row(CFileReader reader, uint64_t row) noexcept nogil:
    """The data block of a row, which the reader has."""
    cdef const uint32_t* first_rows = <const uint32_t*> reader.first_rows.data
    cdef int64_t low = 0, high = reader.positions.count, middle
    while low < high:                   # blocks below `low` start at or before the row
        middle = (low + high) >> 1
        if first_rows[middle] <= row:
            low = middle + 1
        else:
            high = middle
    return low - 1


cdef inline const uint8_t* _cell_bytes(const UnpackedBlock* block, uint64_t row, size_t* size) noexcept nogil:
    cdef const Dictionary* dictionary = block.dictionary
    cdef uint32_t code
    if dictionary != NULL:
        code = (<const uint32_t*> block.values)[row]
        size[0] = dictionary.offsets[code + 1] - dictionary.offsets[code]
        return dictionary.data + dictionary.offsets[code]
    size[0] = <size_t> (block.offsets[row + 1] - block.offsets[row])
    return block.data + block.offsets[row]


cdef void unpacked_cell(const UnpackedBlock* block, uint64_t row, FoundCell* cell) noexcept nogil:
    """Row `row` of the block, which has it."""
    cdef size_t size
    if block.validity != NULL and not (block.validity[row >> 3] >> (row & 7)) & 1:
        cell.data, cell.size, cell.state = NULL, 0, CELL_NULL
        return
    cell.state = CELL_SET
    if block.width:
        cell.data, cell.size = block.values + row * block.width, block.width
        return
    cell.data = _cell_bytes(block, row, &size)
    cell.size = <uint32_t> size


# -- keys --------------------------------------------------------------------------------------------------------------
cdef inline int64_t _number(const uint8_t* value, size_t width) noexcept nogil:
    """A little-endian signed integer of up to 8 bytes."""
    cdef uint64_t number = 0
    if width == 8:
        memcpy(&number, value, 8)
        return <int64_t> number
    memcpy(&number, value, width)
    return <int64_t> (number << (64 - 8 * width)) >> (64 - 8 * width)


cdef inline int64_t _number_of_key(const uint8_t* key, size_t width) noexcept nogil:
    """The integer whose key it is: big-endian, sign bit flipped."""
    cdef uint64_t number = 0
    cdef size_t i
    for i in range(width):
        number = (number << 8) | key[i]
    number ^= <uint64_t> 1 << (8 * width - 1)
    return <int64_t> (number << (64 - 8 * width)) >> (64 - 8 * width)


cdef inline int _compare_wide(const uint8_t* value, const uint8_t* key) noexcept nogil:
    """A 16-byte integer against a key."""
    cdef uint8_t[16] encoded
    cdef size_t i
    for i in range(16):
        encoded[i] = value[15 - i]
    encoded[0] ^= 0x80
    return compare_bytes(encoded, 16, key, 16)


# What a search compares rows with.
cdef struct Wanted:
    const uint8_t* key
    size_t size
    int64_t number              # of a key of up to 8 fixed bytes


cdef inline int _order(const UnpackedBlock* block, uint64_t row, const Wanted* wanted) noexcept nogil:
    """The row's key against the wanted one."""
    cdef size_t size
    cdef int64_t number
    cdef const uint8_t* data
    if block.width == 0:
        data = _cell_bytes(block, row, &size)
        return compare_bytes(data, size, wanted.key, wanted.size)
    if block.width > 8:
        return _compare_wide(block.values + row * block.width, wanted.key)
    number = _number(block.values + row * block.width, block.width)
    return (number > wanted.number) - (number < wanted.number)


cdef uint64_t unpacked_guess(const UnpackedBlock* block, const uint8_t* key, size_t size) noexcept nogil:
    """Where the key should be if keys lay evenly."""
    cdef int64_t first, last, wanted
    if block.width == 0 or block.width > 8 or size != block.width or block.row_count < 2:
        return block.row_count // 2
    first = _number(block.values, block.width)
    last = _number(block.values + (block.row_count - 1) * block.width, block.width)
    wanted = _number_of_key(key, size)
    if wanted <= first or wanted >= last:
        return 0 if wanted <= first else block.row_count - 1
    # Differences without a sign are exact, and never 0 here.
    return <uint64_t> (<double> (<uint64_t> wanted - <uint64_t> first) / <double> (<uint64_t> last - <uint64_t> first)
                       * <double> (block.row_count - 1))


cdef inline int _look(const UnpackedBlock* block, const Wanted* wanted, uint64_t row, uint64_t* low,
                      uint64_t* high) noexcept nogil:
    """The row's key against the wanted one, which lies in [low, high) from then on; 0: the row is `low`."""
    cdef int order = _order(block, row, wanted)
    if order < 0:
        low[0] = row + 1
    elif order > 0:
        high[0] = row
    else:
        low[0] = row
    return order


cdef int64_t unpacked_row_of_key(const UnpackedBlock* block, const uint8_t* key, size_t size, uint64_t* near) noexcept nogil:
    """The row of the block that has the encoded key, or -1. `near`: where it is looked for first; becomes where the
    key is, or would be. Keys that are asked for in order are found in few steps.

    From `near` in growing steps until the key is passed, then by halves.
    """
    cdef uint64_t low = 0, high = block.row_count, step = 1
    cdef Wanted wanted
    cdef int order, direction
    if block.row_count == 0 or (block.width and size != block.width):
        return -1
    wanted.key, wanted.size = key, size
    wanted.number = _number_of_key(key, size) if block.width and block.width <= 8 else 0
    order = direction = _look(block, &wanted, min(near[0], high - 1), &low, &high)
    while order and (order < 0) == (direction < 0) and low < high:
        step = min(step, high - low)
        order = _look(block, &wanted, low + step - 1 if direction < 0 else high - step, &low, &high)
        step *= 2
    while order and low < high:
        order = _look(block, &wanted, (low + high) >> 1, &low, &high)
    near[0] = low
    return -1 if order else <int64_t> low
