"""Converts the cells of Arrow arrays to the cells of row operations, without the GIL.

- A row is put whole or not at all.
- Offsets and views are trusted to lie within their buffers, as the C data interface promises; it carries no sizes. An
  index into a dictionary is compared with the dictionary's length.
"""

cdef enum Source:
    SOURCE_NONE = 0             # not in the stream
    SOURCE_SIGNED
    SOURCE_UNSIGNED
    SOURCE_BIT
    SOURCE_FLOAT
    SOURCE_DOUBLE
    SOURCE_BYTES32              # offsets of 32 bits
    SOURCE_BYTES64
    SOURCE_VIEW
    SOURCE_UUID                 # 16 bytes, which become their canonical text
    SOURCE_FIXED                # bytes of a fixed size
    SOURCE_DECIMAL              # 16 bytes into any width, the scale the same
    SOURCE_CONVERTED            # numbers of another type
    SOURCE_NULL

cdef struct Plan:
    Source source
    int64_t child               # in the stream's struct
    uint32_t source_width
    int64_t multiply
    int64_t divide
    uint64_t[2] digits_limit    # decimals: absolute values are below it, low half first; 0 0: no limit
    Conversion conversion       # SOURCE_CONVERTED
    uint32_t index_width        # bytes of an index into a dictionary; 0: there is none
    bint index_signed
    bint checks_readable        # bytes must be UTF-8, and a time must be from `least` to `greatest`
    int64_t least
    int64_t greatest
    # of the array in hand
    const uint8_t* validity
    int64_t offset
    const uint8_t* values       # those of the dictionary, where there is one
    const uint8_t* data
    const void** buffers
    const uint8_t* indices
    const uint8_t* word_validity        # of the dictionary's values
    int64_t word_offset
    int64_t word_count

# Rows of one array being put.
cdef struct Rows:
    Plan* plans
    int32_t column_count
    int32_t op
    int64_t next                # row of the array
    int64_t end
    int32_t fault_column

cdef enum:
    CELL_ROOM_BYTES = 16        # the widest cell in an operation
    UUID_TEXT_BYTES = 36


# -- arrays ------------------------------------------------------------------------------------------------------------
cdef bint point_at(Plan* plan, const ArrowArray* parent, int64_t length) noexcept nogil:
    """Where the column's cells of an array are. False: the array is shorter than `length`, or lacks buffers."""
    cdef const ArrowArray* child = parent.children[plan.child]
    cdef const ArrowArray* words = child.dictionary
    if child.length < length:
        return False
    plan.offset = parent.offset + child.offset
    plan.validity = NULL
    if plan.source == SOURCE_NULL and plan.index_width == 0:
        return True
    if child.n_buffers < 2:
        return False
    if child.null_count != 0:
        plan.validity = <const uint8_t*> child.buffers[0]
    if plan.index_width == 0:
        words = child
    elif words == NULL:
        return False
    else:
        plan.indices = <const uint8_t*> child.buffers[1]
        plan.word_offset, plan.word_count = words.offset, words.length
        plan.word_validity = NULL
        if plan.source == SOURCE_NULL:
            return True
        if words.n_buffers < 2:
            return False
        if words.null_count != 0:
            plan.word_validity = <const uint8_t*> words.buffers[0]
    plan.buffers = words.buffers
    plan.values = <const uint8_t*> words.buffers[1]
    plan.data = <const uint8_t*> words.buffers[2] if words.n_buffers > 2 else NULL
    return True


cdef inline bint is_set(const uint8_t* bits, int64_t at) noexcept nogil:
    return (bits[at >> 3] >> (at & 7)) & 1


cdef int64_t index_at(const Plan* plan, int64_t at) noexcept nogil:
    """An index of any integer type; what no int64 holds is negative, and outside of every dictionary."""
    cdef int64_t big = 0
    cdef int32_t normal
    cdef int16_t small
    cdef const uint8_t* cell = plan.indices + at * plan.index_width
    if not plan.index_signed or plan.index_width == 8:
        memcpy(&big, cell, plan.index_width)        # little-endian, as the machine
        return big
    if plan.index_width == 4:
        memcpy(&normal, cell, 4)
        return normal
    if plan.index_width == 2:
        memcpy(&small, cell, 2)
        return small
    return (<const int8_t*> cell)[0]


cdef Fault find_word(const Plan* plan, int64_t* at) noexcept nogil:
    """From the row's place among the indices to its value's; FAULT_NULL: the dictionary says NULL."""
    cdef int64_t word = index_at(plan, at[0])
    if word < 0 or word >= plan.word_count:
        return FAULT_INDEX
    at[0] = plan.word_offset + word
    if plan.source == SOURCE_NULL or (plan.word_validity != NULL and not is_set(plan.word_validity, at[0])):
        return FAULT_NULL
    return FAULT_NONE


cdef int64_t value_position(const Plan* plan, int64_t row) noexcept nogil:
    """Where in `values` the cell of a row is; -1: NULL, or an index outside of its dictionary."""
    cdef int64_t at = plan.offset + row
    if plan.validity != NULL and not is_set(plan.validity, at):
        return -1
    if plan.index_width != 0 and find_word(plan, &at) != FAULT_NONE:
        return -1
    return at


# -- rows --------------------------------------------------------------------------------------------------------------
cdef Fault put_rows(Rows* rows, RowBatch batch, size_t bytes_max) noexcept nogil:
    """Rows until the batch holds about bytes_max or the array ends. After a fault `next` is the row, `fault_column`
    the column.
    """
    cdef size_t before, indirect
    cdef Fault fault
    while rows.next < rows.end and batch.rows.size + batch.indirect.size < bytes_max:
        before, indirect = batch.rows.size, batch.indirect.size
        fault = put_row(rows, batch)
        if fault != FAULT_NONE:
            batch.rows.size, batch.indirect.size = before, indirect
            return fault
        batch.count += 1
        rows.next += 1
    return FAULT_NONE


cdef Fault put_row(Rows* rows, RowBatch batch) noexcept nogil:
    cdef size_t head = batch.rows.size
    cdef int32_t i
    cdef const Plan* plan
    cdef int64_t at
    cdef uint8_t* bitmaps
    cdef Fault fault
    # Room for the whole row but its indirect data: nothing moves while it is put.
    if buffer_room(&batch.rows, 1 + 2 * batch.bitmap_bytes + CELL_ROOM_BYTES * <size_t> rows.column_count) == NULL \
            or batch.begin(rows.op) == NULL:
        return FAULT_MEMORY
    bitmaps = batch.rows.data + head + 1
    for i in range(rows.column_count):
        plan = &rows.plans[i]
        if plan.source == SOURCE_NONE:
            continue
        bitmaps[i >> 3] |= <uint8_t> (1 << (i & 7))
        at = plan.offset + rows.next
        fault = FAULT_NONE
        if plan.validity != NULL and not is_set(plan.validity, at):
            fault = FAULT_NULL
        elif plan.index_width != 0:
            fault = find_word(plan, &at)
        elif plan.source == SOURCE_NULL:
            fault = FAULT_NULL
        if fault == FAULT_NONE:
            fault = put_cell(plan, at, batch, &batch.columns[i])
        elif fault == FAULT_NULL and batch.columns[i].nullable:
            bitmaps[batch.bitmap_bytes + (i >> 3)] |= <uint8_t> (1 << (i & 7))
            continue
        if fault != FAULT_NONE:
            rows.fault_column = i
            return fault
    return FAULT_NONE


cdef Fault put_cell(const Plan* plan, int64_t at, RowBatch batch, const BatchColumn* column) noexcept nogil:
    cdef double real
    cdef float single
    cdef uint8_t bit
    if plan.source == SOURCE_SIGNED or plan.source == SOURCE_UNSIGNED:
        return put_integer(plan, at, batch, column)
    if plan.source >= SOURCE_BYTES32 and plan.source <= SOURCE_FIXED:
        return put_bytes_at(plan, at, batch, column)
    if plan.source == SOURCE_DECIMAL:
        return put_decimal(plan, at, batch, column)
    if plan.source == SOURCE_BIT:
        bit = (plan.values[at >> 3] >> (at & 7)) & 1
        buffer_append(&batch.rows, &bit, 1)
        return FAULT_NONE
    if plan.source == SOURCE_CONVERTED:
        return put_converted(plan, at, batch, column)
    if plan.source == SOURCE_FLOAT:
        memcpy(&single, plan.values + 4 * at, 4)
        real = single
    else:
        memcpy(&real, plan.values + 8 * at, 8)
        single = <float> real
    if column.width == 4:
        if plan.source == SOURCE_DOUBLE and single - single != 0 and real - real == 0:
            return FAULT_RANGE
        buffer_append(&batch.rows, <const uint8_t*> &single, 4)
    else:
        buffer_append(&batch.rows, <const uint8_t*> &real, 8)
    return FAULT_NONE


cdef inline void put_fixed(RowBatch batch, const void* cell, size_t width) noexcept nogil:
    """A cell in 16 readable bytes, of which `width` count. put_row made room for as many: all are copied, in one go."""
    memcpy(batch.rows.data + batch.rows.size, cell, CELL_ROOM_BYTES)
    batch.rows.size += width


cdef Fault put_converted(const Plan* plan, int64_t at, RowBatch batch, const BatchColumn* column) noexcept nogil:
    cdef uint8_t[CELL_ROOM_BYTES] cell
    cdef Fault fault = convert(&plan.conversion, plan.values + at * plan.source_width, cell)
    if fault == FAULT_NONE:
        put_fixed(batch, cell, column.width)
    return fault


cdef Fault put_integer(const Plan* plan, int64_t at, RowBatch batch, const BatchColumn* column) noexcept nogil:
    cdef int64_t number, bound
    cdef int64_t[2] wide
    cdef int8_t tiny
    cdef int16_t small
    cdef int32_t normal
    cdef uint16_t small_unsigned
    cdef uint32_t normal_unsigned
    cdef const uint8_t* cell = plan.values + at * plan.source_width
    if plan.source_width == 8:
        memcpy(&number, cell, 8)
        if plan.source == SOURCE_UNSIGNED and number < 0:
            return FAULT_RANGE
    elif plan.source_width == 4:
        memcpy(&normal, cell, 4)
        memcpy(&normal_unsigned, cell, 4)
        number = normal if plan.source == SOURCE_SIGNED else <int64_t> normal_unsigned
    elif plan.source_width == 2:
        memcpy(&small, cell, 2)
        memcpy(&small_unsigned, cell, 2)
        number = small if plan.source == SOURCE_SIGNED else <int64_t> small_unsigned
    else:
        memcpy(&tiny, cell, 1)
        number = tiny if plan.source == SOURCE_SIGNED else <int64_t> cell[0]
    if plan.divide != 1:
        if number % plan.divide:
            return FAULT_INEXACT
        number = number // plan.divide
    if plan.multiply != 1:
        if number > INT64_MAX // plan.multiply or number < -(INT64_MAX // plan.multiply):
            return FAULT_RANGE
        number *= plan.multiply
    if plan.digits_limit[0] and not plan.digits_limit[1] and plan.digits_limit[0] <= <uint64_t> INT64_MAX:
        bound = <int64_t> plan.digits_limit[0]
        if number >= bound or number <= -bound:
            return FAULT_RANGE
    if column.width < 8:
        bound = <int64_t> 1 << (8 * column.width - 1)
        if number >= bound or number < -bound:
            return FAULT_RANGE
    if plan.checks_readable and not plan.least <= number <= plan.greatest:
        return FAULT_UNREADABLE
    wide[0] = number
    wide[1] = -1 if number < 0 else 0
    put_fixed(batch, wide, column.width)
    return FAULT_NONE


cdef Fault put_decimal(const Plan* plan, int64_t at, RowBatch batch, const BatchColumn* column) noexcept nogil:
    """A number of 16 bytes; its absolute value is compared with ten to the column's precision."""
    cdef uint64_t[2] number
    cdef uint64_t low, high
    memcpy(number, plan.values + 16 * at, 16)
    low, high = number[0], number[1]
    if high >> 63:
        low = ~low + 1
        high = ~high + (low == 0)
    if high > plan.digits_limit[1] or (high == plan.digits_limit[1] and low >= plan.digits_limit[0]):
        return FAULT_RANGE
    buffer_append(&batch.rows, <const uint8_t*> number, column.width)      # a smaller limit fits the smaller width
    return FAULT_NONE


cdef void format_uuid(const uint8_t* uuid, uint8_t* out) noexcept nogil:
    cdef const char* digits = b"0123456789abcdef"
    cdef int i
    for i in range(16):
        if i in (4, 6, 8, 10):
            out[0] = c'-'
            out += 1
        out[0], out[1] = <uint8_t> digits[uuid[i] >> 4], <uint8_t> digits[uuid[i] & 15]
        out += 2


cdef Fault put_bytes_at(const Plan* plan, int64_t at, RowBatch batch, const BatchColumn* column) noexcept nogil:
    cdef const uint8_t* data
    cdef size_t size
    cdef int32_t[4] view
    cdef int32_t[2] short_offsets
    cdef int64_t[2] long_offsets
    cdef uint64_t[2] place
    cdef uint8_t[UUID_TEXT_BYTES] text
    if plan.source == SOURCE_BYTES32:
        memcpy(short_offsets, plan.values + 4 * at, 8)
        data, size = plan.data + short_offsets[0], <size_t> (short_offsets[1] - short_offsets[0])
    elif plan.source == SOURCE_BYTES64:
        memcpy(long_offsets, plan.values + 8 * at, 16)
        data, size = plan.data + long_offsets[0], <size_t> (long_offsets[1] - long_offsets[0])
    elif plan.source == SOURCE_UUID:
        format_uuid(plan.values + 16 * at, text)
        data, size = &text[0], UUID_TEXT_BYTES
    elif plan.source == SOURCE_FIXED:
        data, size = plan.values + at * plan.source_width, plan.source_width
    else:
        # i32 size, then up to 12 bytes in place, or 4 of them, i32 buffer, i32 offset
        memcpy(view, plan.values + 16 * at, 16)
        size = <size_t> view[0]
        data = plan.values + 16 * at + 4
        if size > 12:
            data = <const uint8_t*> plan.buffers[2 + view[2]] + view[3]
    if size > column.cell_bytes_max:
        return FAULT_TOO_LARGE
    if plan.checks_readable and not is_utf8(data, size):
        return FAULT_UNREADABLE
    if column.characters_max and size > column.characters_max and characters_of(data, size) > column.characters_max:
        return FAULT_TOO_LONG
    place[0], place[1] = batch.indirect.size, size
    if size:
        buffer_append(&batch.indirect, data, size)
        if batch.indirect.failed:
            return FAULT_MEMORY
    put_fixed(batch, place, CELL_ROOM_BYTES)
    return FAULT_NONE
