"""Zone maps: the least and greatest value of each run of rows in a column file. See zone_map.pyx."""

cdef enum:
    ZONE_HAS_VALUE = 1          # a cell that is neither NULL nor NaN; only then do the bounds mean anything
    ZONE_HAS_NULL = 2
    ZONE_HAS_NAN = 4
    ZONE_HIGH_IS_PREFIX = 8     # values that begin with the upper bound may be there too
    ZONE_FLAGS_END = 16

cdef enum:
    ZONE_BOUND_BYTES_MAX = 64

cdef enum ZoneOrder:
    ZONE_INTEGERS
    ZONE_BOOLS
    ZONE_REALS
    ZONE_BYTES

# -- writing -----------------------------------------------------------------------------------------------------------
cdef struct ZoneBounds:
    uint8_t flags, low_size, high_size
    uint8_t[ZONE_BOUND_BYTES_MAX] low
    uint8_t[ZONE_BOUND_BYTES_MAX] high

# It starts as zeros, and then takes no cells. The owner frees `entries`, which remembers a lack of memory.
cdef struct ZoneWriter:
    ZoneOrder order
    uint32_t width
    uint32_t zone_rows          # 0: the file gets no map
    uint32_t rows               # in the open zone
    uint64_t zone_count         # of closed zones
    ZoneBounds zone, whole
    ByteBuffer entries

cdef int zone_writer_init(ZoneWriter* writer, object column_type, uint32_t zone_rows) except -1
# The file's next cells: rows first .. first + count of a column of its type.
cdef void zone_writer_add(ZoneWriter* writer, const ColumnBuffers* column, int64_t first, int64_t count) noexcept nogil
# Closes the last zone, and returns whether `entries` are to be written as a block.
cdef bint zone_writer_finish(ZoneWriter* writer) noexcept nogil
# The footer's metadata pair. `block` has the size 0 if none was written.
cdef tuple zone_writer_pair(const ZoneWriter* writer, BlockPointer block)

# -- reading -----------------------------------------------------------------------------------------------------------
# The bounds point into bytes that the caller owns.
cdef struct Zone:
    uint8_t flags
    Slice low, high

cdef struct ZoneMap:
    uint32_t zone_rows
    BlockPointer block          # its size is 0 if the file has only `whole`
    Zone whole

# Reads the footer's `metadata`, which owns the bounds. 1, 0: it has no map that this version knows, or -1: malformed.
cdef int zone_map_open(ZoneMap* found, dict metadata, uint32_t width) except -2


cdef inline bint read_bound(Cursor* cursor, uint32_t width, Slice* bound) noexcept nogil:
    if width:
        return read_slice(cursor, width, bound)
    if cursor_left(cursor) == 0:
        return False
    cursor.pos += 1
    return read_slice(cursor, (cursor.pos - 1)[0], bound)


cdef inline bint read_zone(Cursor* cursor, uint32_t width, Zone* zone) noexcept nogil:
    """The next entry of a map; False if it is malformed. `width` is 0 for byte strings."""
    if cursor_left(cursor) == 0:
        return False
    zone.flags = cursor.pos[0]
    cursor.pos += 1
    return 0 < zone.flags < ZONE_FLAGS_END and read_bound(cursor, width, &zone.low) \
        and read_bound(cursor, width, &zone.high)
