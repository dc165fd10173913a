"""Collects a column file's zone map, and parses its part of the footer. Pure. The layout is in docs/formats/cfile.md.

 Z1  Each cell of a zone is NULL or NaN and has its flag set, or lies between the zone's bounds in the order of predicates.
 Z2  A byte string counts by its first ZONE_BOUND_BYTES_MAX bytes. An upper bound of that length is marked as a prefix.
 Z3  The footer has the bounds of the whole file. The zones have a block only if there are several, and if it is small.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.math cimport INFINITY
from libc.stdint cimport INT64_MAX, INT64_MIN, int8_t, int16_t, int32_t, int64_t
from libc.string cimport memcpy, memset

from kudu_storage._native.base.byte_buffer cimport buffer_append, buffer_append_byte, buffer_append_fixed32, buffer_free
from kudu_storage._native.base.key_prefix cimport key_prefix
from kudu_storage._native.columns.predicates cimport (
    CELL_BYTES, CELL_INTEGER, CELL_REAL, ORDER_GREATER, ORDER_LESS, CellKind, order_of,
)
from kudu_storage._native.encoding.cursor cimport cursor_of, read_fixed32, read_fixed64

from kudu_storage.common.limits import ZONE_MAP_BYTES_MAX

cdef enum:
    VERSION = 1

ZONE_MAP_KEY = "kudu_storage.zone_map"
cdef size_t _map_bytes_max = ZONE_MAP_BYTES_MAX


# -- bounds ------------------------------------------------------------------------------------------------------------
cdef void _widen(const ZoneWriter* writer, ZoneBounds* bounds, const uint8_t* value, size_t size) noexcept nogil:
    """Take in a value that is not NaN, and no longer than a bound."""
    cdef CellKind kind = CELL_REAL if writer.order == ZONE_REALS else CELL_INTEGER if writer.width else CELL_BYTES
    cdef bint is_first = not bounds.flags & ZONE_HAS_VALUE
    bounds.flags |= ZONE_HAS_VALUE
    if is_first or order_of(kind, writer.width, value, size, bounds.low, bounds.low_size) == ORDER_LESS:
        _set_bound(bounds.low, &bounds.low_size, &bounds.low_prefix, value, size)
    if is_first or order_of(kind, writer.width, value, size, bounds.high, bounds.high_size) == ORDER_GREATER:
        _set_bound(bounds.high, &bounds.high_size, &bounds.high_prefix, value, size)


cdef inline void _set_bound(uint8_t* bound, uint8_t* bound_size, uint64_t* prefix, const uint8_t* value,
                            size_t size) noexcept nogil:
    if size:
        memcpy(bound, value, size)
    bound_size[0] = <uint8_t> size
    prefix[0] = key_prefix(value, size)


cdef inline int64_t _integer_at(const uint8_t* cell, uint32_t width) noexcept nogil:
    cdef int16_t small
    cdef int32_t normal
    cdef int64_t big
    if width == 8:
        memcpy(&big, cell, 8)
        return big
    if width == 4:
        memcpy(&normal, cell, 4)
        return normal
    if width == 2:
        memcpy(&small, cell, 2)
        return small
    return <int8_t> cell[0]


cdef inline void _add_integers(ZoneWriter* writer, const uint8_t* values, uint64_t count, uint32_t width) noexcept nogil:
    """To be inlined with a constant width."""
    cdef int64_t low = INT64_MAX, high = INT64_MIN, value
    cdef uint64_t i
    for i in range(count):
        value = _integer_at(values + i * width, width)
        low, high = min(low, value), max(high, value)
    _widen(writer, &writer.zone, <const uint8_t*> &low, width)      # little-endian: the first bytes are the value
    _widen(writer, &writer.zone, <const uint8_t*> &high, width)


cdef inline void _add_reals(ZoneWriter* writer, const uint8_t* values, uint64_t count, uint32_t width) noexcept nogil:
    """To be inlined with a constant width. A NaN fails both comparisons."""
    cdef double[2] ends = [INFINITY, -INFINITY]
    cdef double value
    cdef float single
    cdef bint has_nan = False
    cdef uint64_t i
    for i in range(count):
        if width == 4:
            memcpy(&single, values + i * 4, 4)
            value = single
        else:
            memcpy(&value, values + i * 8, 8)
        ends[0] = value if value < ends[0] else ends[0]
        ends[1] = value if value > ends[1] else ends[1]
        has_nan |= value != value
    if has_nan:
        writer.zone.flags |= ZONE_HAS_NAN
    if ends[0] > ends[1]:
        return
    for i in range(2):
        value = ends[i]
        single = <float> value
        _widen(writer, &writer.zone, <const uint8_t*> &single if width == 4 else <const uint8_t*> &value, width)


cdef void _add_bools(ZoneWriter* writer, const uint8_t* values, uint64_t count) noexcept nogil:
    """How a byte other than 0 and 1 is read back depends on the encoding, so then the bounds include every byte."""
    cdef uint8_t low = 1, high = 0
    cdef uint64_t i
    for i in range(count):
        low &= values[i]
        high |= values[i]
    if high > 1:
        low, high = 0x80, 0x7F
    _widen(writer, &writer.zone, &low, 1)
    _widen(writer, &writer.zone, &high, 1)


cdef void _add_values(ZoneWriter* writer, const uint8_t* values, uint64_t count) noexcept nogil:
    """At least one value, all of the open zone."""
    cdef uint64_t i
    if writer.order == ZONE_BOOLS:
        _add_bools(writer, values, count)
    elif writer.order == ZONE_REALS and writer.width == 4:
        _add_reals(writer, values, count, 4)
    elif writer.order == ZONE_REALS:
        _add_reals(writer, values, count, 8)
    elif writer.width == 8:
        _add_integers(writer, values, count, 8)
    elif writer.width == 4:
        _add_integers(writer, values, count, 4)
    elif writer.width < 4:
        _add_integers(writer, values, count, writer.width)
    else:
        for i in range(count):
            _widen(writer, &writer.zone, values + i * writer.width, writer.width)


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


cdef inline void _count_rows(ZoneWriter* writer, uint64_t count) noexcept nogil:
    writer.rows += <uint32_t> count
    if writer.rows == writer.zone_rows:
        _close_zone(writer)


cdef int zone_writer_init(ZoneWriter* writer, object column_type, uint32_t zone_rows) except -1:
    writer.width = column_type.width_bytes
    writer.order = ZONE_BYTES if column_type.is_binary else ZONE_BOOLS if column_type.name == "BOOL" \
        else ZONE_REALS if column_type.name in ("FLOAT", "DOUBLE") else ZONE_INTEGERS
    writer.zone_rows = zone_rows
    return 0


cdef void zone_writer_add_fixed(ZoneWriter* writer, const uint8_t* values, uint64_t count) noexcept nogil:
    cdef uint64_t taken
    while count and writer.zone_rows:
        taken = min(count, <uint64_t> (writer.zone_rows - writer.rows))
        _add_values(writer, values, taken)
        _count_rows(writer, taken)
        values += taken * writer.width
        count -= taken


cdef void zone_writer_add_string(ZoneWriter* writer, const uint8_t* value, size_t size) noexcept nogil:
    cdef ZoneBounds* zone = &writer.zone
    cdef uint64_t prefix
    if not writer.zone_rows:
        return
    size = min(size, <size_t> ZONE_BOUND_BYTES_MAX)
    prefix = key_prefix(value, size)
    if not zone.flags & ZONE_HAS_VALUE:
        _widen(writer, zone, value, size)
    elif prefix >= zone.high_prefix and _is_below(zone.high, zone.high_size, zone.high_prefix, value, size, prefix):
        _set_bound(zone.high, &zone.high_size, &zone.high_prefix, value, size)
    elif prefix <= zone.low_prefix and _is_below(value, size, prefix, zone.low, zone.low_size, zone.low_prefix):
        _set_bound(zone.low, &zone.low_size, &zone.low_prefix, value, size)
    _count_rows(writer, 1)


cdef inline bint _is_below(const uint8_t* a, size_t a_size, uint64_t a_prefix, const uint8_t* b, size_t b_size,
                           uint64_t b_prefix) noexcept nogil:
    """Compares eight bytes at a time, since most strings differ early and a call of memcmp() would cost more."""
    cdef size_t at = 8
    while a_prefix == b_prefix and at < a_size and at < b_size:
        a_prefix, b_prefix = key_prefix(a + at, a_size - at), key_prefix(b + at, b_size - at)
        at += 8
    return a_size < b_size if a_prefix == b_prefix else a_prefix < b_prefix


cdef void zone_writer_add_nulls(ZoneWriter* writer, uint64_t count) noexcept nogil:
    cdef uint64_t taken
    while count and writer.zone_rows:
        taken = min(count, <uint64_t> (writer.zone_rows - writer.rows))
        writer.zone.flags |= ZONE_HAS_NULL
        _count_rows(writer, taken)
        count -= taken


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
