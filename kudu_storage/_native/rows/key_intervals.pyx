"""Finds the next encoded key that may satisfy predicates on any of the key columns. Declared in key_intervals.pxd. Pure.

No column's encoding is a prefix of another value's, except in the last column. So an interval of a column's values is an
interval of the bytes from that column to the key's end, and these are compared without being decoded.
"""


cdef inline bint _is_below(const uint8_t* data, size_t size, const Slice* bound) noexcept nogil:
    cdef int order = memcmp(data, bound.data, min(size, bound.size)) if size and bound.size else 0
    return order < 0 or (order == 0 and size < bound.size)


cdef const Slice* _interval_from(const KeyColumn* column, const uint8_t* rest, size_t size) noexcept nogil:
    """The lower end of the first interval that ends above these bytes, or NULL."""
    cdef size_t low = 0, high = column.count, middle
    while low < high:
        middle = (low + high) >> 1
        if column.bounds[2 * middle + 1].data == NULL or _is_below(rest, size, &column.bounds[2 * middle + 1]):
            high = middle
        else:
            low = middle + 1
    return &column.bounds[2 * low] if low < column.count else NULL


cdef size_t _column_end(const KeyColumn* column, const uint8_t* key, size_t at, size_t size) noexcept nogil:
    """Where the next column begins. It is above `size` if the key ends within this one."""
    if column.width:
        return at + column.width
    while at + 1 < size and (key[at] or key[at + 1]):
        at += 1 if key[at] else 2
    return at + 2


cdef NextKey _after_prefix(const uint8_t* key, size_t size, ByteBuffer* target) noexcept nogil:
    while size and key[size - 1] == 0xFF:
        size -= 1
    if size == 0:
        return NEXT_NOWHERE
    if buffer_append(target, key, size):
        return NEXT_HERE        # without memory, the rows are read
    target.data[size - 1] += 1
    return NEXT_AT_TARGET


cdef Slice _slice_of_bound(bytes bound) except *:
    if bound is None:
        return Slice(NULL, 0)
    return Slice(<const uint8_t*> PyBytes_AS_STRING(bound), <size_t> PyBytes_GET_SIZE(bound))


@cython.final
cdef class KeyIntervals:

    def __cinit__(self, list columns not None):
        cdef KeyColumn* column
        cdef Py_ssize_t i
        cdef list bounds
        self.keeps = []
        self.columns = <KeyColumn*> calloc(<size_t> len(columns) + 1, sizeof(KeyColumn))
        if self.columns == NULL:
            raise MemoryError()
        for width, intervals in tuple(columns):
            bounds = [bound for low, high in intervals for bound in (low or b"", high)]
            self.keeps.append(bounds)
            column = &self.columns[self.column_count]
            column.width, column.count = width, <size_t> len(bounds) // 2
            column.bounds = <Slice*> calloc(<size_t> len(bounds) + 1, sizeof(Slice))
            self.column_count += 1
            if column.bounds == NULL:
                raise MemoryError()
            for i in range(len(bounds)):
                column.bounds[i] = _slice_of_bound(bounds[i])

    def __dealloc__(self):
        cdef int32_t i
        for i in range(self.column_count):
            free(self.columns[i].bounds)
        free(self.columns)

    cdef NextKey next_key(self, const uint8_t* key, size_t size, ByteBuffer* target) noexcept nogil:
        cdef const Slice* low
        cdef size_t at = 0
        cdef int32_t i
        target.size = 0
        for i in range(self.column_count):
            low = _interval_from(&self.columns[i], key + at, size - at)
            if low == NULL:
                return _after_prefix(key, at, target)
            if _is_below(key + at, size - at, low):
                if buffer_append(target, key, at) or buffer_append(target, low.data, low.size):
                    return NEXT_HERE
                return NEXT_AT_TARGET
            at = _column_end(&self.columns[i], key, at, size)
            if at > size:
                break
        return NEXT_HERE
