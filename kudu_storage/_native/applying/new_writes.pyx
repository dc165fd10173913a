"""Passes new writes, the batches of an embedded tablet's sessions, to an Applier. The sizes of their rows are limited.
One thread at a time.
"""


cdef class NewWrites:
    """Applies the batches of an embedded tablet's sessions through an Applier."""

    cdef readonly Applier applier
    cdef Projection projection
    cdef uint32_t cell_bytes_max
    cdef size_t key_bytes_max

    def __cinit__(self, Applier applier not None, Projection projection not None, *, uint32_t cell_bytes_max,
                  size_t key_bytes_max):
        if projection.layout is not applier.layout:
            raise InternalError("the projection belongs to a different row layout")
        if not cell_bytes_max:
            raise InvalidArgument("the cell size limit must be greater than 0 bytes")
        self.applier, self.projection = applier, projection
        self.cell_bytes_max, self.key_bytes_max = cell_bytes_max, key_bytes_max

    def apply(self, RowBatch batch not None, int64_t term, int64_t index, uint64_t timestamp, Projection projection=None):
        cdef WriteOperation write
        cdef int status
        cdef bytes message
        if projection is None:
            projection = self.projection
        if projection.layout is not self.applier.layout:
            raise InternalError("the projection belongs to a different row layout")
        memset(&write, 0, sizeof(WriteOperation))
        write.index, write.timestamp, write.projection = index, timestamp, &projection.info
        write.rows.data, write.rows.size = batch.rows.data, batch.rows.size
        write.indirect.data, write.indirect.size = batch.indirect.data, batch.indirect.size
        write.cell_bytes_max, write.key_bytes_max = self.cell_bytes_max, self.key_bytes_max
        write.first_ahead = -1
        with nogil:
            status = self.applier.apply_write(&write)
        self.applier.raise_trouble(status, term, index)
        message = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> self.applier.commit.message_size(OP_WRITE, term, index))
        self.applier.commit.put_message(<uint8_t*> PyBytes_AS_STRING(message), OP_WRITE, term, index)
        return message
