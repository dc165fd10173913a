"""A strict cursor.read_field() for parsers that fall back to protobuf: it accepts only canonically encoded fields.

Protobuf refuses a tag or a length of more than five bytes, and makes numbers of its own of a varint with more than 64 bits.
cursor.pxd, for what protobuf does not read as well, takes all of them.
"""
from libc.stdint cimport uint8_t, uint32_t

from kudu_storage._native.encoding.cursor cimport Cursor, Field, cursor_left, read_field

cdef enum:
    TAG_BYTES_MAX = 2           # of the fields that are looked for here
    SIZE_BYTES_MAX = 5
    VARINT_BYTES_MAX = 10


cdef inline bint read_usual_field(Cursor* cursor, Field* field) noexcept nogil:
    """The next field, call only while cursor_left() > 0. False: leave the message to protobuf."""
    cdef const uint8_t* start = cursor.pos
    cdef Py_ssize_t tag_bytes = 1 if start[0] < 0x80 else TAG_BYTES_MAX
    if not read_field(cursor, field) or start[tag_bytes - 1] >= 0x80:
        return False
    if field.wire == 2:
        return field.bytes.data - start <= tag_bytes + SIZE_BYTES_MAX
    return field.wire != 0 or cursor.pos - start < tag_bytes + VARINT_BYTES_MAX or (cursor.pos - 1)[0] <= 1


cdef inline uint32_t next_tag(Cursor* cursor, Field* field) noexcept nogil:
    """Read a field, and return its number and wire type. Returns 0 if there is none, or it is left to protobuf."""
    return field.number << 3 | field.wire if cursor_left(cursor) and read_usual_field(cursor, field) else 0
