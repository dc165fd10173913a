"""A scan's predicates, compiled into tests on the bytes of cells. See predicates.pyx."""

cdef enum CellKind:
    CELL_INTEGER            # signed, little-endian; BOOL too
    CELL_REAL
    CELL_BYTES

cdef enum Order:
    ORDER_LESS = -1
    ORDER_EQUAL = 0
    ORDER_GREATER = 1
    ORDER_NONE = 2          # a NaN

cdef enum TestKind:
    TEST_EQ
    TEST_LT
    TEST_LE
    TEST_GT
    TEST_GE
    TEST_IN
    TEST_BLOOM              # its values are filters (block_bloom.pxd); each must know the cell
    TEST_NULL
    TEST_NOT_NULL

cdef struct Test:
    int32_t column
    TestKind kind
    CellKind cells
    uint32_t width
    Slice* values           # ascending; the tests' owner keeps their bytes
    int32_t value_count
    # A comparison of integers of at most 8 bytes, as a range; low > high: none.
    int64_t low, high
    # A comparison, by how the cell may stand to the value.
    uint8_t less, equal, greater

cdef Order order_of(CellKind kind, uint32_t width, const uint8_t* a, size_t a_size, const uint8_t* b,
                    size_t b_size) noexcept nogil

cdef class ColumnTests:
    """Tests of some columns of a schema; all must hold. Immutable; shared by threads."""
    cdef readonly object schema
    cdef list keeps
    cdef Test* tests
    cdef int32_t test_count
    cdef int _add(self, int32_t column, str kind, list cells) except -1
    # Whether a cell passes all tests of a column. `cell` NULL: a NULL.
    cdef bint passes(self, int32_t column, const uint8_t* cell, size_t size) noexcept nogil
    # False only if no cell in [low, high] passes them, nor, with `is_prefix`, one that begins with `high`. Without
    # bounds: only if no NaN does.
    cdef bint may_pass(self, int32_t column, const Slice* low, const Slice* high, bint is_prefix) noexcept nogil
    # Clears picked[row] of the rows of a column that do not pass.
    cdef void run(self, int32_t column, const ColumnBuffers* cells, int64_t count, uint8_t* picked) noexcept nogil
