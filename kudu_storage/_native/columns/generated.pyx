"""Generates deterministic rows for load tests, starting at any row number. Pure; runs without the GIL."""

cdef enum:
    DAY_LAST = 2932896              # 9999-12-31, in days since 1970
    GENERATED_DIGITS_MAX = 24

cdef enum Generated:
    GENERATED_WHOLE                      # up to `greatest`
    GENERATED_BIT
    GENERATED_FLOAT
    GENERATED_DOUBLE
    GENERATED_TEXT

# Of one column's cells, row by row.
cdef struct Numbers:
    uint64_t next
    uint64_t step
    bint scattered
    uint64_t mask
    uint64_t greatest


cdef inline uint64_t scatter(uint64_t number) noexcept nogil:
    """Another number for each (splitmix64's last steps)."""
    number += 0x9E3779B97F4A7C15ULL
    number = (number ^ (number >> 30)) * 0xBF58476D1CE4E5B9ULL
    number = (number ^ (number >> 27)) * 0x94D049BB133111EBULL
    return number ^ (number >> 31)


cdef inline uint64_t take(Numbers* numbers) noexcept nogil:
    cdef uint64_t number = numbers.next
    numbers.next += numbers.step
    return scatter(number) if numbers.scattered else number


cdef void generate_fixed(ColumnBuffers* column, int64_t count, Generated form, Numbers* numbers) noexcept nogil:
    cdef uint8_t* out = column.values
    cdef uint64_t number
    cdef float single
    cdef double real
    cdef int64_t row
    for row in range(count):
        number = take(numbers)
        if form == GENERATED_WHOLE:
            number = min(number & numbers.mask, numbers.greatest)
            memcpy(out, &number, min(column.width, 8))      # of 16 bytes the upper half is zeros
        elif form == GENERATED_BIT:
            out[0] = <uint8_t> (number & 1)
        elif form == GENERATED_FLOAT:
            single = <float> number
            memcpy(out, &single, 4)
        else:
            real = <double> number
            memcpy(out, &real, 8)
        out += column.width


cdef size_t digits_of(uint64_t number, uint8_t* out) noexcept nogil:
    cdef uint8_t[GENERATED_DIGITS_MAX] text
    cdef size_t at = GENERATED_DIGITS_MAX
    while True:
        at -= 1
        text[at] = <uint8_t> (c'0' + number % 10)
        number //= 10
        if number == 0:
            break
    memcpy(out, text + at, GENERATED_DIGITS_MAX - at)
    return GENERATED_DIGITS_MAX - at


cdef int generate_text(ColumnBuffers* column, int64_t count, size_t size, Numbers* numbers) noexcept nogil:
    """0, or -1 when memory is short."""
    cdef uint8_t* cell = <uint8_t*> malloc(size + GENERATED_DIGITS_MAX + 1)
    cdef size_t used = 0
    cdef int64_t row
    cdef int status = 0
    if cell == NULL:
        return -1
    memset(cell, c'x', size + GENERATED_DIGITS_MAX + 1)
    for row in range(count):
        memset(cell, c'x', used)
        used = digits_of(take(numbers), cell)
        cell[used] = c'.'
        used += 1
        status = block_append_bytes(column, cell, size)
        if status != 0:
            break
        column.offsets[row + 1] = <int32_t> column.data_bytes
    free(cell)
    return status


cdef int put_same(ColumnBuffers* column, int64_t count, const uint8_t* text, size_t size) noexcept nogil:
    cdef int64_t row
    for row in range(count):
        if block_append_bytes(column, text, size) != 0:
            return -1
        column.offsets[row + 1] = <int32_t> column.data_bytes
    return 0


cdef int fill_column(BlockBuffers* block, int32_t i, object column, int64_t rows, size_t text_bytes, bytes text,
                     Numbers* numbers) except -1:
    cdef object kind = column.type
    cdef ColumnBuffers* buffers = &block.columns[i]
    cdef Generated form = {"BOOL": GENERATED_BIT, "FLOAT": GENERATED_FLOAT, "DOUBLE": GENERATED_DOUBLE}.get(
        kind.name, GENERATED_WHOLE)
    cdef const uint8_t* same = <const uint8_t*> PyBytes_AS_STRING(text)
    cdef size_t same_bytes = <size_t> PyBytes_GET_SIZE(text)
    cdef uint32_t width = kind.width_bytes
    cdef int status
    if column.length:               # a character each
        text_bytes = min(text_bytes, <size_t> column.length)
    numbers.mask = (<uint64_t> 1 << min(8 * width - 1, 63)) - 1 if width else 0
    numbers.greatest = numbers.mask
    if kind.name == "DATE":
        numbers.greatest = DAY_LAST
    elif kind.is_decimal:
        numbers.greatest = min(numbers.mask, 10 ** (column.precision or 9) - 1)
    with nogil:
        status = block_init_column(block, i, KIND_FIXED if width else KIND_BINARY, width, False)
        if status == 0 and width:
            generate_fixed(buffers, rows, form, numbers)
        elif status == 0 and same_bytes:
            status = put_same(buffers, rows, same, same_bytes)
        elif status == 0:
            status = generate_text(buffers, rows, text_bytes, numbers)
    if status != 0:
        raise MemoryError(f"not enough memory for {rows} rows of column {column.name!r}")
    return 0


def generated_block(schema, int64_t first_row, int64_t row_count, *, uint64_t seed=0, bint random_keys=False,
                    bint random_values=False, int64_t text_bytes=32, bytes text not None=b""):
    cdef int32_t i
    cdef Numbers numbers
    cdef BlockBuffers* block
    cdef list numbered = [0, 0]             # columns that take numbers: of the key, and others
    cdef list places = []
    if first_row < 0 or row_count < 0 or text_bytes < 0:
        raise InvalidArgument(f"cannot generate {row_count} rows from row {first_row} with strings of {text_bytes} bytes")
    for i, column in enumerate(schema):
        is_value = i >= schema.key_column_count
        places.append((is_value, numbered[is_value]))
        numbered[is_value] += not (text and column.type.is_binary)
    block = block_new(<int32_t> len(places), row_count)
    if block == NULL:
        raise MemoryError(f"not enough memory for {row_count} rows")
    try:
        for i, (is_value, place) in enumerate(places):
            numbers.scattered = random_values if is_value else random_keys
            numbers.step = numbered[is_value]
            numbers.next = seed + <uint64_t> first_row * numbers.step + <uint64_t> place
            fill_column(block, i, schema.columns[i], row_count, <size_t> text_bytes, text, &numbers)
        block.row_count = row_count
    except BaseException:
        block_release(block)
        raise
    return ColumnBlock.wrap(block, schema)
