"""Collects a column file's zone map, and parses its part of the footer. Pure. The layout is in docs/formats/cfile.md.

- Each cell of a zone is NULL or NaN and has its flag set, or lies between the zone's bounds in the order of predicates.
- A byte string counts by its first ZONE_BOUND_BYTES_MAX bytes. An upper bound of that length is marked as a prefix.
- The footer has the bounds of the whole file. The zones have a block only if there are several, and if it is small.
"""

cdef enum:
    VERSION = 1

# Rows [first, end) of a column. `validity` is NULL if it has no NULLs.
cdef struct Cells:
    const ColumnBuffers* column
    const uint8_t* validity
    int64_t first, end

ZONE_MAP_KEY = "kudu_storage.zone_map"
cdef size_t _map_bytes_max = ZONE_MAP_BYTES_MAX
cdef uint64_t[9] _FIRST_BYTES       # masks of so many high bytes of a word
_FIRST_BYTES = [int.from_bytes((b"\xff" * size).ljust(8, b"\0")) for size in range(9)]


# -- bounds ------------------------------------------------------------------------------------------------------------
cdef void _widen(const ZoneWriter* writer, ZoneBounds* bounds, const uint8_t* value, size_t size) noexcept nogil:
    """Take in a value that is not NaN, and no longer than a bound."""
    cdef CellKind kind = CELL_REAL if writer.order == ZONE_REALS else CELL_INTEGER if writer.width else CELL_BYTES
    cdef bint is_first = not bounds.flags & ZONE_HAS_VALUE
    bounds.flags |= ZONE_HAS_VALUE
    if is_first or order_of(kind, writer.width, value, size, bounds.low, bounds.low_size) == ORDER_LESS:
        _set_bound(bounds.low, &bounds.low_size, value, size)
    if is_first or order_of(kind, writer.width, value, size, bounds.high, bounds.high_size) == ORDER_GREATER:
        _set_bound(bounds.high, &bounds.high_size, value, size)


cdef inline void _set_bound(uint8_t* bound, uint8_t* bound_size, const uint8_t* value, size_t size) noexcept nogil:
    if size:
        memcpy(bound, value, size)
    bound_size[0] = <uint8_t> size


cdef inline bint _is_present(const Cells* cells, int64_t row) noexcept nogil:
    return cells.validity == NULL or bit_is_set(cells.validity, <size_t> row)


cdef inline void _add_integers(ZoneWriter* writer, Cells cells, uint32_t width) noexcept nogil:
    """To be inlined with a constant width."""
    cdef int64_t low = INT64_MAX, high = INT64_MIN, value, row
    cdef bint is_present
    for row in range(cells.first, cells.end):
        value, is_present = read_integer(cells.column.values + row * width, width), _is_present(&cells, row)
        low, high = min(low, value if is_present else INT64_MAX), max(high, value if is_present else INT64_MIN)
    if low > high:
        return
    if writer.order == ZONE_BOOLS and (low < 0 or high > 1):    # how such a byte is read back depends on the encoding
        low, high = -128, 127
    _widen(writer, &writer.zone, <const uint8_t*> &low, width)      # little-endian: the first bytes are the value
    _widen(writer, &writer.zone, <const uint8_t*> &high, width)


cdef inline void _add_reals(ZoneWriter* writer, Cells cells, uint32_t width) noexcept nogil:
    """To be inlined with a constant width. A NaN fails both comparisons."""
    cdef double low = INFINITY, high = -INFINITY, value
    cdef float single
    cdef bint has_nan = False
    cdef int64_t row
    for row in range(cells.first, cells.end):
        if not _is_present(&cells, row):
            continue
        if width == 4:
            memcpy(&single, cells.column.values + row * 4, 4)
            value = single
        else:
            memcpy(&value, cells.column.values + row * 8, 8)
        low = value if value < low else low
        high = value if value > high else high
        has_nan |= value != value
    if has_nan:
        writer.zone.flags |= ZONE_HAS_NAN
    if low <= high:
        _add_real(writer, low)
        _add_real(writer, high)


cdef void _add_real(ZoneWriter* writer, double value) noexcept nogil:
    cdef float single
    if writer.width == 8:
        _widen(writer, &writer.zone, <const uint8_t*> &value, 8)
    else:
        single = <float> value
        _widen(writer, &writer.zone, <const uint8_t*> &single, 4)


cdef inline uint64_t _word_at(const Cells* cells, Slice value, size_t at) noexcept nogil:
    """As key_prefix() of a value's bytes from `at` on. It loads eight bytes at once wherever the column has them."""
    cdef uint64_t word
    if <size_t> (value.data - cells.column.data) + at + 8 > cells.column.data_bytes:
        return key_prefix(value.data + at, value.size - at)
    memcpy(&word, value.data + at, 8)
    return swap_bytes(word) & _FIRST_BYTES[min(value.size - at, <size_t> 8)]


cdef inline bint _is_below(Slice a, Slice b) noexcept nogil:
    return order_of(CELL_BYTES, 0, a.data, a.size, b.data, b.size) == ORDER_LESS


cdef void _add_strings(ZoneWriter* writer, Cells cells) noexcept nogil:
    """Most values are placed by one word: the eight bytes after the prefix that all values so far share."""
    cdef const int32_t* offsets = cells.column.offsets
    cdef Slice low = Slice(NULL, 0), high = Slice(NULL, 0), value
    cdef uint64_t low_word = 0, high_word = 0, word
    cdef size_t shared = 0
    cdef bint is_first = True
    cdef int64_t row
    for row in range(cells.first, cells.end):
        if not _is_present(&cells, row):
            continue
        value.size = min(<size_t> (offsets[row + 1] - offsets[row]), <size_t> ZONE_BOUND_BYTES_MAX)
        value.data = cells.column.data + offsets[row]
        if is_first:
            low, high, shared, is_first = value, value, value.size, False
        elif shared and (value.size < shared or memcmp(value.data, low.data, shared)):
            shared = common_prefix(value.data, value.size, low.data, shared)
            low_word, high_word = _word_at(&cells, low, shared), _word_at(&cells, high, shared)
        word = _word_at(&cells, value, shared)
        if (word > high_word) | ((word == high_word) & (value.size > min(high.size, shared + 8))):
            if word > high_word or _is_below(high, value):
                high, high_word = value, word
        if (word < low_word) | ((word == low_word) & (low.size > min(value.size, shared + 8))):
            if word < low_word or _is_below(value, low):
                low, low_word = value, word
    if not is_first:
        _widen(writer, &writer.zone, low.data, low.size)
        _widen(writer, &writer.zone, high.data, high.size)


cdef void _add_cells(ZoneWriter* writer, Cells cells) noexcept nogil:
    """Cells of the open zone."""
    cdef int64_t row
    for row in range(cells.first, cells.first if cells.validity == NULL else cells.end):
        if not _is_present(&cells, row):
            writer.zone.flags |= ZONE_HAS_NULL
            break
    if writer.order == ZONE_BYTES:
        _add_strings(writer, cells)
    elif writer.order == ZONE_REALS and writer.width == 4:
        _add_reals(writer, cells, 4)
    elif writer.order == ZONE_REALS:
        _add_reals(writer, cells, 8)
    elif writer.width == 8:
        _add_integers(writer, cells, 8)
    elif writer.width == 4:
        _add_integers(writer, cells, 4)
    elif writer.width < 4:
        _add_integers(writer, cells, writer.width)
    else:
        for row in range(cells.first, cells.end):
            if _is_present(&cells, row):
                _widen(writer, &writer.zone, cells.column.values + row * writer.width, writer.width)


# -- writing -----------------------------------------------------------------------------------------------------------
cdef void _append_zone(ByteBuffer* out, const ZoneBounds* bounds, uint32_t width) noexcept nogil:
    cdef bint is_prefix = not width and bounds.high_size == ZONE_BOUND_BYTES_MAX
    buffer_append_byte(out, bounds.flags | (ZONE_HIGH_IS_PREFIX if is_prefix else 0))
    if not width:
        buffer_append_byte(out, bounds.low_size)
    buffer_append(out, bounds.low, width or bounds.low_size)
    if not width:
        buffer_append_byte(out, bounds.high_size)
    buffer_append(out, bounds.high, width or bounds.high_size)


cdef void _close_zone(ZoneWriter* writer) noexcept nogil:
    if writer.entries.size <= _map_bytes_max:
        _append_zone(&writer.entries, &writer.zone, writer.width)
    if writer.zone.flags & ZONE_HAS_VALUE:
        _widen(writer, &writer.whole, writer.zone.low, writer.zone.low_size)
        _widen(writer, &writer.whole, writer.zone.high, writer.zone.high_size)
    writer.whole.flags |= writer.zone.flags
    memset(&writer.zone, 0, sizeof(ZoneBounds))
    writer.zone_count += 1
    writer.rows = 0


cdef int zone_writer_init(ZoneWriter* writer, object column_type, uint32_t zone_rows) except -1:
    writer.width = column_type.width_bytes
    writer.order = ZONE_BYTES if column_type.is_binary else ZONE_BOOLS if column_type.name == "BOOL" \
        else ZONE_REALS if column_type.name in ("FLOAT", "DOUBLE") else ZONE_INTEGERS
    writer.zone_rows = zone_rows
    return 0


cdef void zone_writer_add(ZoneWriter* writer, const ColumnBuffers* column, int64_t first, int64_t count) noexcept nogil:
    cdef Cells cells
    cells.column, cells.validity, cells.end = column, NULL, first
    if column.null_count:
        cells.validity = column.validity
    while cells.end < first + count and writer.zone_rows:
        cells.first = cells.end
        cells.end = min(first + count, cells.first + <int64_t> (writer.zone_rows - writer.rows))
        _add_cells(writer, cells)
        writer.rows += <uint32_t> (cells.end - cells.first)
        if writer.rows == writer.zone_rows:
            _close_zone(writer)


cdef bint zone_writer_finish(ZoneWriter* writer) noexcept nogil:
    if writer.rows:
        _close_zone(writer)
    return writer.zone_count > 1 and writer.entries.size <= _map_bytes_max


cdef tuple zone_writer_pair(const ZoneWriter* writer, BlockPointer block):
    cdef ByteBuffer out
    memset(&out, 0, sizeof(out))
    try:
        buffer_append_byte(&out, VERSION)
        buffer_append_fixed32(&out, writer.zone_rows)
        buffer_append(&out, <const uint8_t*> &block.offset, 8)
        buffer_append_fixed32(&out, block.size)
        _append_zone(&out, &writer.whole, writer.width)
        if out.failed:
            raise MemoryError()
        return ZONE_MAP_KEY.encode(), out.data[:out.size]
    finally:
        buffer_free(&out)


# -- reading -----------------------------------------------------------------------------------------------------------
cdef int zone_map_open(ZoneMap* found, dict metadata, uint32_t width) except -2:
    cdef bytes value = metadata.get(ZONE_MAP_KEY)
    cdef Cursor cursor
    if not value or value[0] != VERSION:
        return 0
    cursor = cursor_of(<const uint8_t*> PyBytes_AS_STRING(value) + 1, PyBytes_GET_SIZE(value) - 1)
    if read_fixed32(&cursor, &found.zone_rows) and found.zone_rows and read_fixed64(&cursor, &found.block.offset) \
            and read_fixed32(&cursor, &found.block.size) and read_zone(&cursor, width, &found.whole) \
            and cursor_left(&cursor) == 0:
        return 1
    return -1


def may_have_nan(dict metadata not None, uint32_t width):
    cdef ZoneMap found
    return zone_map_open(&found, metadata, width) != 1 or found.whole.flags & ZONE_HAS_NAN != 0


def extreme_cell(dict metadata not None, uint32_t width, bint is_greatest):
    cdef ZoneMap found
    cdef Slice bound
    if zone_map_open(&found, metadata, width) != 1 or not found.whole.flags & ZONE_HAS_VALUE \
            or (is_greatest and found.whole.flags & (ZONE_HAS_NAN | ZONE_HIGH_IS_PREFIX)):
        return None
    bound = found.whole.high if is_greatest else found.whole.low
    return bound.data[:bound.size]
