"""Keeps track of the first rows in a sort order while blocks go by, and drops the rows that cannot be among them.

- The order is that of SQL's ORDER BY with NULLS LAST. NaN is above all numbers, and byte strings compare bytewise.
- A row is dropped only if `limit` rows that sort before it or equal to it are returned, by this call or an earlier one.
- Between two calls it holds the sort columns of at most `limit` rows, as a heap with the last in order on top.
"""

cdef struct SortColumn:
    int32_t place
    bint is_real
    bint descending
    const ColumnBuffers* added      # of the block that is being added
    const ColumnBuffers* held       # of the rows from earlier blocks, or NULL


cdef inline double real_at(const ColumnBuffers* column, int64_t row) noexcept nogil:
    cdef float single
    cdef double value
    if column.width == 4:
        memcpy(&single, column.values + row * 4, 4)
        return single
    memcpy(&value, column.values + row * 8, 8)
    return value


cdef inline int compare_cells(const ColumnBuffers* x, int64_t i, const ColumnBuffers* y, int64_t j,
                              bint is_real) noexcept nogil:
    cdef int64_t a, b
    cdef uint64_t low_a, low_b
    cdef double p, q
    cdef int order
    if is_real:
        p, q = real_at(x, i), real_at(y, j)
        return <int> (p != p) - <int> (q != q) if p != p or q != q else <int> (p > q) - <int> (p < q)
    if x.kind == KIND_BINARY:
        a, b = x.offsets[i + 1] - x.offsets[i], y.offsets[j + 1] - y.offsets[j]
        order = memcmp(x.data + x.offsets[i], y.data + y.offsets[j], <size_t> min(a, b))
        if order:
            return 1 if order > 0 else -1
    elif x.width == 16:
        a, b = read_integer(x.values + i * 16 + 8, 8), read_integer(y.values + j * 16 + 8, 8)
        if a == b:
            low_a, low_b = <uint64_t> read_integer(x.values + i * 16, 8), <uint64_t> read_integer(y.values + j * 16, 8)
            return <int> (low_a > low_b) - <int> (low_a < low_b)
    else:
        a, b = read_integer(x.values + i * x.width, x.width), read_integer(y.values + j * x.width, x.width)
    return <int> (a > b) - <int> (a < b)


cdef class BestRows:
    cdef object schema, kept, sorted_by
    cdef SortColumn* order
    cdef int32_t order_count
    cdef int64_t limit
    cdef int64_t* heap              # picks, as in copy_picked()
    cdef int64_t* entered           # the picks that are rows of the added block
    cdef ColumnBlock held           # the sort columns of the best rows so far; None before the first row
    cdef bint is_busy

    def __cinit__(self, schema, kept, order, int64_t limit):
        cdef int32_t i
        if not order or limit < 1 or len(kept) > len(schema) or not all(0 <= place < len(schema) for place, _ in order):
            raise InternalError("a sort order does not match the columns of its blocks")
        self.schema, self.kept, self.limit, self.order_count = schema, kept, limit, <int32_t> len(order)
        self.sorted_by = schema.project([schema.columns[place].name for place, _ in order])
        self.order = <SortColumn*> calloc(<size_t> self.order_count, sizeof(SortColumn))
        self.heap = <int64_t*> calloc(<size_t> limit, sizeof(int64_t))
        self.entered = <int64_t*> calloc(<size_t> limit, sizeof(int64_t))
        if self.order == NULL or self.heap == NULL or self.entered == NULL:
            raise MemoryError()
        for i, (place, descending) in enumerate(order):
            self.order[i].place, self.order[i].descending = place, descending
            self.order[i].is_real = schema.columns[place].type.name in ("FLOAT", "DOUBLE")

    def __dealloc__(self):
        free(self.order)
        free(self.heap)
        free(self.entered)

    @property
    def held_rows(self):
        return self.held

    def last_cells(self):
        return None if self.held is None or len(self.held) < self.limit else self.held.cells(0)

    def add(self, ColumnBlock block not None):
        cdef const BlockBuffers* source = block.buffers
        cdef BlockBuffers* found = NULL
        cdef BlockBuffers* held = NULL
        cdef int64_t size = 0 if self.held is None else self.held.buffers.row_count, entered_count = 0, at
        cdef int32_t i, kept_count = <int32_t> len(self.kept)
        if self.is_busy or (block.schema is not self.schema
                            and [one.type for one in block.schema] != [one.type for one in self.schema]):
            raise InternalError("a block does not have the columns that its sort order expects, or two threads add blocks")
        for i in range(self.order_count):
            self.order[i].added = &source.columns[self.order[i].place]
            self.order[i].held = NULL if self.held is None else &self.held.buffers.columns[i]
        self.is_busy = True
        with nogil:
            size = self._select(size, source.row_count)
            for at in range(size):
                if self.heap[at] >= 0:
                    self.entered[entered_count] = self.heap[at]
                    entered_count += 1
            found = block_new(kept_count, entered_count)
            for i in range(kept_count):
                found = filled(found, i, &source.columns[i], NULL, self.entered)
            if entered_count:
                held = block_new(self.order_count, size)
                for i in range(self.order_count):
                    held = filled(held, i, self.order[i].added, self.order[i].held, self.heap)
            if found != NULL:
                found.row_count = entered_count
        self.is_busy = False
        try:
            if entered_count:
                self.held = ColumnBlock.wrap(held, self.sorted_by)
        except BaseException:
            block_release(found)
            raise
        return ColumnBlock.wrap(found, self.kept)

    cdef int64_t _select(self, int64_t size, int64_t row_count) noexcept nogil:
        """Put the first rows in order, of the `size` held and of the added ones, on the heap. Returns their number."""
        cdef int64_t at, row
        # In a column that grows, each row would otherwise displace the one before it.
        cdef bint backwards = row_count > 1 and self._compare(row_count - 1, 0) < 0
        for at in range(size):
            self.heap[at] = ~at
        for at in range(row_count):
            row = row_count - 1 - at if backwards else at
            if size < self.limit:
                self._push(row, size)
                size += 1
            elif self._compare(row, self.heap[0]) < 0:
                self._replace_top(row)
        return size

    cdef void _push(self, int64_t pick, int64_t at) noexcept nogil:
        while at and self._compare(self.heap[(at - 1) >> 1], pick) < 0:
            self.heap[at] = self.heap[(at - 1) >> 1]
            at = (at - 1) >> 1
        self.heap[at] = pick

    cdef void _replace_top(self, int64_t pick) noexcept nogil:
        cdef int64_t at = 0, child = 1
        while child < self.limit:
            if child + 1 < self.limit and self._compare(self.heap[child], self.heap[child + 1]) < 0:
                child += 1
            if self._compare(pick, self.heap[child]) >= 0:
                break
            self.heap[at] = self.heap[child]
            at, child = child, 2 * child + 1
        self.heap[at] = pick

    cdef inline int _compare(self, int64_t first, int64_t second) noexcept nogil:
        """Negative if the first pick sorts before the second."""
        cdef const SortColumn* column
        cdef const ColumnBuffers* x
        cdef const ColumnBuffers* y
        cdef int64_t i = first if first >= 0 else ~first, j = second if second >= 0 else ~second
        cdef int32_t position
        cdef int order
        for position in range(self.order_count):
            column = &self.order[position]
            x = column.added if first >= 0 else column.held
            y = column.added if second >= 0 else column.held
            if has_null_at(x, i) or has_null_at(y, j):
                order = <int> has_null_at(x, i) - <int> has_null_at(y, j)
            else:
                order = compare_cells(x, i, y, j, column.is_real)
                if column.descending:
                    order = -order
            if order:
                return order
        return 0


cdef BlockBuffers* filled(BlockBuffers* target, int32_t column, const ColumnBuffers* source, const ColumnBuffers* other,
                          const int64_t* picks) noexcept nogil:
    """Return the block with one more column, or release it and return NULL when memory is short."""
    if target == NULL:
        return NULL
    if copy_picked(source, other, picks, target, column) < 0:
        block_release(target)
        return NULL
    target.row_count = target.row_capacity
    return target
