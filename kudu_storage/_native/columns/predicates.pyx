"""Evaluates a scan's predicates on the bytes of cells. Declared in predicates.pxd. Pure.

- Cells of tests have the width of their column; checked when the tests are made.
- A test of a whole column and one of a single cell agree. Whole columns go without branches where cells have a width.
"""

cdef enum:
    WIDE_INTEGER_BYTES = 16
    LIST_SLOT_BITS = 17     # a bitmap of so many slots stays in the first-level cache
    LIST_SLOT_COUNT = 1 << LIST_SLOT_BITS
    LIST_BITMAP_BYTES = LIST_SLOT_COUNT >> 3

_KINDS = {"eq": TEST_EQ, "lt": TEST_LT, "le": TEST_LE, "gt": TEST_GT, "ge": TEST_GE, "in": TEST_IN, "null": TEST_NULL,
          "not_null": TEST_NOT_NULL, "bloom": TEST_BLOOM}


# -- one cell ----------------------------------------------------------------------------------------------------------
cdef inline double real_cell(const uint8_t* cell, uint32_t width) noexcept nogil:
    cdef float single
    cdef double value
    if width == 4:
        memcpy(&single, cell, 4)
        return single
    memcpy(&value, cell, 8)
    return value


cdef Order order_of(CellKind kind, uint32_t width, const uint8_t* a, size_t a_size, const uint8_t* b,
                    size_t b_size) noexcept nogil:
    cdef int64_t x, y
    cdef uint64_t x_low, y_low
    cdef double v, w
    cdef int compared
    if kind == CELL_BYTES:
        compared = memcmp(a, b, min(a_size, b_size)) if a_size and b_size else 0
        if compared == 0:
            compared = (a_size > b_size) - (a_size < b_size)
        return ORDER_LESS if compared < 0 else ORDER_GREATER if compared > 0 else ORDER_EQUAL
    if kind == CELL_REAL:
        v, w = real_cell(a, width), real_cell(b, width)
        return ORDER_LESS if v < w else ORDER_GREATER if v > w else ORDER_EQUAL if v == w else ORDER_NONE
    if width == 16:
        x, y = read_integer(a + 8, 8), read_integer(b + 8, 8)
        if x == y:
            x_low, y_low = <uint64_t> read_integer(a, 8), <uint64_t> read_integer(b, 8)
            return ORDER_LESS if x_low < y_low else ORDER_GREATER if x_low > y_low else ORDER_EQUAL
    else:
        x, y = read_integer(a, width), read_integer(b, width)
    return ORDER_LESS if x < y else ORDER_GREATER if x > y else ORDER_EQUAL


cdef bint _in_list(const Test* test, const uint8_t* cell, size_t size) noexcept nogil:
    cdef int32_t low = 0, high = test.value_count, middle
    cdef Order order
    while low < high:
        middle = (low + high) >> 1
        order = order_of(test.cells, test.width, cell, size, test.values[middle].data, test.values[middle].size)
        if order == ORDER_EQUAL:
            return True
        if order == ORDER_NONE:
            return False
        if order == ORDER_LESS:
            high = middle
        else:
            low = middle + 1
    return False


cdef bint _in_blooms(const Test* test, const uint8_t* cell, size_t size) noexcept nogil:
    cdef int32_t i
    for i in range(test.value_count):
        if not bloom_may_hold(test.values[i].data, test.values[i].size, cell, size):
            return False
    return True


cdef bint _holds(const Test* test, const uint8_t* cell, size_t size) noexcept nogil:
    """For a cell that is not NULL."""
    cdef Order order
    if test.kind == TEST_NULL or test.kind == TEST_NOT_NULL:
        return test.kind == TEST_NOT_NULL
    if test.kind == TEST_IN:
        return _in_list(test, cell, size)
    if test.kind == TEST_BLOOM:
        return _in_blooms(test, cell, size)
    if test.kind == TEST_EQ and test.cells == CELL_BYTES and size != test.values[0].size:
        return False
    order = order_of(test.cells, test.width, cell, size, test.values[0].data, test.values[0].size)
    if order == ORDER_LESS:
        return test.less
    if order == ORDER_GREATER:
        return test.greater
    return test.equal and order == ORDER_EQUAL


# -- ranges of cells ---------------------------------------------------------------------------------------------------
cdef inline Order _order_to(const Test* test, const Slice* value, const Slice* bound, bint is_prefix) noexcept nogil:
    return order_of(test.cells, test.width, value.data, min(value.size, bound.size) if is_prefix else value.size,
                    bound.data, bound.size)


cdef bint _may_hold(const Test* test, const Slice* low, const Slice* high, bint is_prefix) noexcept nogil:
    """For cells that are neither NULL nor NaN; see ColumnTests.may_pass."""
    cdef int32_t first = 0, end = test.value_count, middle
    cdef Order order
    if test.kind > TEST_IN:
        return test.kind != TEST_NULL
    if test.kind < TEST_IN and test.cells == CELL_INTEGER and test.width < WIDE_INTEGER_BYTES:
        return read_integer(low.data, test.width) <= test.high and read_integer(high.data, test.width) >= test.low
    if test.less:
        order = _order_to(test, test.values, low, False)
        return order == ORDER_GREATER or (order == ORDER_EQUAL and test.equal)
    if test.greater:
        order = _order_to(test, test.values, high, is_prefix)
        return order == ORDER_LESS or (order == ORDER_EQUAL and (test.equal or is_prefix))
    while first < end:      # the first value that is not below `low`
        middle = (first + end) >> 1
        if _order_to(test, &test.values[middle], low, False) == ORDER_LESS:
            first = middle + 1
        else:
            end = middle
    return first < test.value_count and _order_to(test, &test.values[first], high, is_prefix) <= ORDER_EQUAL


# -- whole columns -----------------------------------------------------------------------------------------------------
cdef void _in_range(const Test* test, const uint8_t* values, int64_t count, uint8_t* picked) noexcept nogil:
    """The bounds are narrowed to the cells' type, or the compiler would widen each cell and not vectorize."""
    cdef int64_t row, greatest = INT64_MAX >> (64 - 8 * test.width)
    cdef int64_t low = max(test.low, -greatest - 1), high = min(test.high, greatest)
    cdef const int64_t* longs = <const int64_t*> values
    cdef const int32_t* ints = <const int32_t*> values
    cdef const int16_t* shorts = <const int16_t*> values
    cdef const int8_t* bytes = <const int8_t*> values
    if low > high:
        memset(picked, 0, <size_t> count)
    elif test.width == 8:
        for row in range(count):
            picked[row] &= <uint64_t> longs[row] - <uint64_t> low <= <uint64_t> high - <uint64_t> low
    elif test.width == 4:
        for row in range(count):
            picked[row] &= (ints[row] >= <int32_t> low) & (ints[row] <= <int32_t> high)
    elif test.width == 2:
        for row in range(count):
            picked[row] &= (shorts[row] >= <int16_t> low) & (shorts[row] <= <int16_t> high)
    else:
        for row in range(count):
            picked[row] &= (bytes[row] >= <int8_t> low) & (bytes[row] <= <int8_t> high)


cdef inline uint64_t _slot_of(uint64_t distance, bint is_exact) noexcept nogil:
    if is_exact:
        return distance
    return distance * <uint64_t> 0x9E3779B97F4A7C15ULL >> (64 - LIST_SLOT_BITS)


cdef void _in_integer_list(const Test* test, const uint8_t* values, int64_t count, uint8_t* picked) noexcept nogil:
    """For a list that is not empty. A bitmap decides if it has a slot for each value in the list's range; otherwise
    it is a filter before the binary search, whose branches cannot be predicted."""
    cdef uint8_t[LIST_BITMAP_BYTES] slots
    cdef uint32_t width = test.width
    cdef uint64_t low = <uint64_t> read_integer(test.values[0].data, width), distance, slot
    cdef uint64_t span = <uint64_t> read_integer(test.values[test.value_count - 1].data, width) - low
    cdef bint is_exact = span < LIST_SLOT_COUNT
    cdef int64_t row
    memset(slots, 0, <size_t> (span // 8 + 1) if is_exact else sizeof(slots))
    for row in range(test.value_count):
        slot = _slot_of(<uint64_t> read_integer(test.values[row].data, width) - low, is_exact)
        slots[slot >> 3] |= 1 << (slot & 7)
    for row in range(count):
        distance = <uint64_t> read_integer(values + row * width, width) - low
        slot = _slot_of(min(distance, span), is_exact)
        picked[row] &= (distance <= span) & (slots[slot >> 3] >> (slot & 7))
    if not is_exact:
        for row in range(count):
            if picked[row]:
                picked[row] = _in_list(test, values + row * width, width)


cdef void _compare_reals(const Test* test, const uint8_t* values, int64_t count, uint8_t* picked) noexcept nogil:
    cdef double value = real_cell(test.values[0].data, test.width)
    cdef const double* doubles = <const double*> values
    cdef const float* singles = <const float*> values
    cdef uint8_t less = test.less, equal = test.equal, greater = test.greater
    cdef int64_t row
    if test.width == 8:
        for row in range(count):
            picked[row] &= (less & (doubles[row] < value)) | (equal & (doubles[row] == value)) \
                | (greater & (doubles[row] > value))
    else:
        for row in range(count):
            picked[row] &= (less & (singles[row] < value)) | (equal & (singles[row] == value)) \
                | (greater & (singles[row] > value))


cdef void _run_test(const Test* test, const ColumnBuffers* column, int64_t count, uint8_t* picked) noexcept nogil:
    cdef int64_t row
    cdef uint8_t wanted = test.kind != TEST_NULL
    if column.validity != NULL and column.null_count:
        for row in range(count):
            picked[row] &= ((column.validity[row >> 3] >> (row & 7)) & 1) == wanted
    elif not wanted:
        for row in range(count):
            picked[row] = 0
    if test.kind == TEST_NULL or test.kind == TEST_NOT_NULL:
        return
    if test.kind < TEST_IN and test.cells == CELL_INTEGER and test.width < WIDE_INTEGER_BYTES:
        _in_range(test, column.values, count, picked)
    elif test.kind == TEST_IN and test.cells == CELL_INTEGER and test.width < WIDE_INTEGER_BYTES \
            and 0 < test.value_count <= 4 * count:
        _in_integer_list(test, column.values, count, picked)
    elif test.kind < TEST_IN and test.cells == CELL_REAL:
        _compare_reals(test, column.values, count, picked)
    elif column.kind == KIND_FIXED:
        for row in range(count):
            if picked[row]:
                picked[row] = _holds(test, column.values + row * column.width, column.width)
    else:
        for row in range(count):
            if picked[row]:
                picked[row] = _holds(test, column.data + column.offsets[row],
                                     <size_t> (column.offsets[row + 1] - column.offsets[row]))


# -- the object --------------------------------------------------------------------------------------------------------
cdef inline int _slice_order(CellKind kind, const Slice* a, const Slice* b) noexcept nogil:
    return order_of(kind, <uint32_t> a.size, a.data, a.size, b.data, b.size)


cdef int _by_integer(const void* a, const void* b) noexcept nogil:
    return _slice_order(CELL_INTEGER, <const Slice*> a, <const Slice*> b)


cdef int _by_real(const void* a, const void* b) noexcept nogil:
    return _slice_order(CELL_REAL, <const Slice*> a, <const Slice*> b)


cdef int _by_bytes(const void* a, const void* b) noexcept nogil:
    return _slice_order(CELL_BYTES, <const Slice*> a, <const Slice*> b)


cdef void _set_range(Test* test, int64_t value) noexcept nogil:
    test.low = INT64_MIN if test.less else value
    test.high = INT64_MAX if test.greater else value
    if test.equal:
        return
    if value == (INT64_MIN if test.less else INT64_MAX):
        test.low, test.high = 1, 0
    elif test.less:
        test.high = value - 1
    else:
        test.low = value + 1


cdef void _sort_values(Test* test) noexcept nogil:
    """By the column's order, NaNs left out: nothing equals them."""
    cdef int32_t i, count = 0
    for i in range(test.value_count):
        if _slice_order(test.cells, &test.values[i], &test.values[i]) == ORDER_EQUAL:
            test.values[count] = test.values[i]
            count += 1
    test.value_count = count
    qsort(test.values, <size_t> count, sizeof(Slice),
          &_by_bytes if test.cells == CELL_BYTES else &_by_real if test.cells == CELL_REAL else &_by_integer)


cdef class ColumnTests:

    def __cinit__(self, schema, tests):
        self.schema = schema
        self.keeps = []
        self.tests = <Test*> calloc(<size_t> len(tests) + 1, sizeof(Test))
        if self.tests == NULL:
            raise MemoryError()
        for column, kind, cells in tests:
            self._add(column, kind, list(cells))

    cdef int _add(self, int32_t column, str kind, list cells) except -1:
        cdef Test* test = &self.tests[self.test_count]
        cdef Py_ssize_t i, size
        cdef bytes cell
        described = self.schema.columns[column].type
        test.column = column
        test.kind = _KINDS[kind]
        test.width = described.width_bytes
        test.cells = CELL_BYTES if described.is_binary else CELL_REAL if described.name in ("FLOAT", "DOUBLE") \
            else CELL_INTEGER
        if test.kind < TEST_IN and len(cells) != 1:
            raise InvalidArgument("a comparison predicate takes exactly one value")
        for cell in cells:
            if test.kind == TEST_BLOOM:
                size = len(cell) - BLOOM_SEED_BYTES
                if size < BLOOM_BUCKET_BYTES or size & (size - 1):
                    raise InvalidArgument(f"invalid bloom filter size: {size} bytes")
            elif test.width and len(cell) != test.width:
                raise InternalError(f"a predicate on {described.name} has a value of the wrong size: {len(cell)} bytes")
        test.values = <Slice*> malloc((<size_t> len(cells) + 1) * sizeof(Slice))
        self.test_count += 1
        if test.values == NULL:
            raise MemoryError()
        self.keeps.append(cells)
        for i in range(len(cells)):
            cell = cells[i]
            test.values[i].data = <const uint8_t*> PyBytes_AS_STRING(cell)
            test.values[i].size = <size_t> PyBytes_GET_SIZE(cell)
        test.value_count = <int32_t> len(cells)
        if test.kind == TEST_IN:
            with nogil:
                _sort_values(test)
        test.less = test.kind == TEST_LT or test.kind == TEST_LE
        test.equal = test.kind == TEST_EQ or test.kind == TEST_LE or test.kind == TEST_GE
        test.greater = test.kind == TEST_GT or test.kind == TEST_GE
        if test.kind < TEST_IN and test.cells == CELL_INTEGER and test.width < WIDE_INTEGER_BYTES:
            _set_range(test, read_integer(test.values[0].data, test.width))
        return 0

    def __dealloc__(self):
        cdef int32_t i
        if self.tests != NULL:
            for i in range(self.test_count):
                free(self.tests[i].values)
        free(self.tests)

    def __len__(self):
        return self.test_count

    def columns(self):
        cdef int32_t i
        cost = {}
        for i in range(self.test_count):
            test = &self.tests[i]
            mine = (test.kind not in (TEST_EQ, TEST_IN), test.cells == CELL_BYTES)
            cost[test.column] = min(mine, cost.get(test.column, mine))
        return sorted(cost, key=cost.get)

    cdef bint passes(self, int32_t column, const uint8_t* cell, size_t size) noexcept nogil:
        cdef int32_t i
        for i in range(self.test_count):
            if self.tests[i].column != column:
                continue
            if not (self.tests[i].kind == TEST_NULL if cell == NULL else _holds(&self.tests[i], cell, size)):
                return False
        return True

    cdef bint may_pass(self, int32_t column, const Slice* low, const Slice* high, bint is_prefix) noexcept nogil:
        cdef const Test* test
        cdef int32_t i
        for i in range(self.test_count):
            test = &self.tests[i]
            if test.column != column:
                continue
            if not (test.kind in (TEST_NOT_NULL, TEST_BLOOM) if low == NULL
                    else _may_hold(test, low, high, is_prefix and not test.width)):
                return False
        return True

    cdef void run(self, int32_t column, const ColumnBuffers* cells, int64_t count, uint8_t* picked) noexcept nogil:
        cdef int32_t i
        for i in range(self.test_count):
            if self.tests[i].column == column:
                _run_test(&self.tests[i], cells, count, picked)
