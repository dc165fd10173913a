"""Row operations being encoded as Kudu's clients encode them: RowOperationsPB's two byte strings (decoded_row.pxd).

- `rows` holds whole operations only, `count` of them; a refused one leaves nothing behind.
- Once an operation of the log was made of it, no caller adds to it: the applier decodes the same bytes.
Filled by one thread at a time.
"""

cdef struct BatchColumn:
    uint32_t width              # bytes of a fixed cell; 0 for binary columns
    uint32_t cell_bytes_max
    uint32_t characters_max     # VARCHAR; 0: none
    uint8_t nullable
    uint8_t is_text             # STRING or VARCHAR
    uint8_t is_bool
    uint8_t is_real             # FLOAT or DOUBLE
    uint8_t is_plain_integer    # INT8 to INT64

# A write request in a ReplicateMsg: what is in it beside the operations, and the sizes of its messages without tag and length.
cdef struct Write:
    Slice tablet
    Slice schema                # SchemaPB
    Slice rows
    Slice indirect_data
    int64_t term
    int64_t index
    uint64_t timestamp
    size_t id_bytes
    size_t operations_bytes     # RowOperationsPB
    size_t request_bytes        # WriteRequestPB
    size_t message_bytes        # ReplicateMsg

cdef class RowBatch:
    cdef object schema                  # the client's, without ids
    cdef list described                 # its columns
    cdef BatchColumn* columns
    cdef int32_t column_count
    cdef int32_t key_count
    cdef size_t bitmap_bytes
    cdef bint has_nullable
    cdef ByteBuffer rows
    cdef ByteBuffer indirect
    cdef readonly int64_t count
    cdef int32_t copying                # threads that make an operation of the log of it now
    cdef list python_types              # by column: values of exactly this type are stored as they are
    cdef public dict conditions         # for an embedded tablet's leader, by operation number; or None
    # The bytes of an operation without its cells, bitmaps clear, or NULL: out of memory.
    cdef uint8_t* begin(self, int32_t op) noexcept nogil
    # A binary cell of the operation in hand: 0, or -1 out of memory.
    cdef int put_indirect(self, const uint8_t* data, size_t size) noexcept nogil
    cdef int _put_value(self, int32_t i, object value) except -1
    cdef bytes _integer_cell(self, int32_t i, object value)
    cdef int _check_size(self, int32_t i, Py_ssize_t size) except -1
    cdef int _set(self, int32_t i, object value, Py_ssize_t head) except -1
    cdef int _add(self, int32_t op, object cells) except -1
    cdef Write _measured(self, bytes tablet_id, bytes schema, int64_t term, int64_t index, uint64_t timestamp) noexcept
    # Raises InternalError while an operation of the log is made of it without the GIL.
    cdef int check_changeable(self) except -1
