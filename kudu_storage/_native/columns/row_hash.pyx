"""A hash of rows that depends neither on their order nor on their blocks. Pure; runs without the GIL.

A row's hash is the 128-bit SipHash-1-3, with a key of zeros, of these bytes, column after column:
    u64 0 for NULL, or else 1 + the size of the cell | the cell | zeros up to a multiple of 8 bytes
and that of many rows is their sum. Unlike the CRCs of row_checksum.pyx, it is not linear, so changes do not cancel.
"""

cdef struct State:
    uint64_t v0, v1, v2, v3
    uint64_t size_bytes

cdef struct Sum:
    uint64_t low, high


cdef inline uint64_t _rotated(uint64_t word, int bits) noexcept nogil:
    return (word << bits) | (word >> (64 - bits))


cdef inline void _round(State* s) noexcept nogil:
    s.v0 += s.v1
    s.v1 = _rotated(s.v1, 13) ^ s.v0
    s.v0 = _rotated(s.v0, 32)
    s.v2 += s.v3
    s.v3 = _rotated(s.v3, 16) ^ s.v2
    s.v0 += s.v3
    s.v3 = _rotated(s.v3, 21) ^ s.v0
    s.v2 += s.v1
    s.v1 = _rotated(s.v1, 17) ^ s.v2
    s.v2 = _rotated(s.v2, 32)


cdef inline void _add_word(State* s, uint64_t word) noexcept nogil:
    s.v3 ^= word
    _round(s)
    s.v0 ^= word
    s.size_bytes += 8


cdef inline void _add_cell(State* s, const uint8_t* cell, size_t size) noexcept nogil:
    cdef uint64_t word
    cdef size_t i
    _add_word(s, <uint64_t> size + 1)
    while size >= 8:
        memcpy(&word, cell, 8)
        _add_word(s, word)
        cell += 8
        size -= 8
    if size:
        word = 0
        for i in range(size):
            word |= <uint64_t> cell[i] << (8 * i)
        _add_word(s, word)


cdef inline uint64_t _output(State* s) noexcept nogil:
    _round(s)
    _round(s)
    _round(s)
    return s.v0 ^ s.v1 ^ s.v2 ^ s.v3


cdef inline void _add_row(Sum* total, const BlockBuffers* block, int64_t row) noexcept nogil:
    cdef State s
    cdef int32_t position
    cdef uint64_t low
    cdef const ColumnBuffers* column
    s.v0 = <uint64_t> 0x736F6D6570736575
    s.v1 = <uint64_t> 0x646F72616E646F6D ^ 0xEE
    s.v2 = <uint64_t> 0x6C7967656E657261
    s.v3 = <uint64_t> 0x7465646279746573
    s.size_bytes = 0
    for position in range(block.column_count):
        column = &block.columns[position]
        if column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1:
            _add_word(&s, 0)
        elif column.kind == KIND_FIXED:
            _add_cell(&s, column.values + row * column.width, column.width)
        else:
            _add_cell(&s, column.data + column.offsets[row], <size_t> (column.offsets[row + 1] - column.offsets[row]))
    _add_word(&s, s.size_bytes << 56)
    s.v2 ^= 0xEE
    low = _output(&s)
    s.v1 ^= 0xDD
    total.low += low
    total.high += _output(&s) + (total.low < low)


def row_hash(ColumnBlock block not None):
    cdef Sum total
    cdef int64_t row
    cdef const BlockBuffers* buffers = block.buffers
    total.low = total.high = 0
    with nogil:
        for row in range(buffers.row_count):
            _add_row(&total, buffers, row)
    return (<object> total.high) << 64 | <object> total.low
