"""Reads a rowset's base data in batches, through column readers, and applies deltas to its rows for compactions."""

cdef enum:
    BATCH_BINARY_BYTES = 1 << 20            # a batch that is written ends when its byte strings take so much

cdef enum:
    ROWS_FIRST = 4                  # their size is not known yet
    ROWS_MAX = 4096
    BATCH_BYTES = 1 << 20           # of one rowset's cells in memory, about


# -- reading -----------------------------------------------------------------------------------------------------------
cdef class BaseRows:
    """Reads some columns of a rowset's base data, from the first row to the last.

    Args:
        layout: the columns wanted.
        readers: for each of them its column file, or None where the rowset lacks it: rows have its read default then.
        row_count: of the rowset.
        batch_bytes: of cells in memory at a time, about.
    Raises: BadFormat for a column file of another type or number of rows.
    """
    cdef readonly RowLayout layout
    cdef readonly int64_t row_count
    cdef list cursors                       # by column: ColumnCursor, or None: the rowset lacks it
    cdef void** raw                         # the same, borrowed; NULL for None
    cdef int64_t next_row
    cdef int64_t batch_rows                 # wanted next; follows the size of rows
    cdef int64_t batch_bytes

    def __cinit__(self, RowLayout layout not None, readers, int64_t row_count, *, int64_t batch_bytes=BATCH_BYTES):
        cdef CFileReader reader
        self.layout = layout
        self.row_count = row_count
        self.batch_bytes = batch_bytes
        self.batch_rows = ROWS_FIRST
        self.cursors = []
        if len(readers) != layout.info.column_count:
            raise InvalidArgument(f"got {len(readers)} column files for {layout.info.column_count} columns")
        for column, found in zip(layout.schema, readers, strict=True):
            if found is None:
                if column.read_default is None and not column.nullable:
                    raise BadFormat(f"the rowset lacks column {column.name!r}, which has no default and is not nullable")
                self.cursors.append(None)
                continue
            reader = found
            if reader.type is not column.type or <int64_t> reader.row_count != row_count \
                    or (reader.shape.nullable and not column.nullable):
                raise BadFormat(f"column {column.name!r} has {reader.row_count} cells of {reader.type.name}; expected "
                                f"{row_count} cells of {column.type.name}", path=reader.name)
            reader.prepare_rows()
            self.cursors.append(ColumnCursor(reader))
        self.raw = <void**> calloc(len(self.cursors) + 1, sizeof(void*))
        if self.raw == NULL:
            raise MemoryError()
        for i, cursor in enumerate(self.cursors):
            self.raw[<Py_ssize_t> i] = NULL if cursor is None else <void*> cursor

    def __dealloc__(self):
        free(self.raw)

    cdef BlockBuffers* load(self) except? NULL nogil:
        """The next batch with one reference for the caller, or NULL at the end. May block on disk."""
        cdef int64_t count = min(self.batch_rows, self.row_count - self.next_row)
        cdef int64_t binary_bytes = -1
        cdef BlockBuffers* block
        if count <= 0:
            return NULL
        block = new_rows(&self.layout.info, count)
        if block == NULL:
            with gil:
                raise MemoryError()
        try:
            binary_bytes = self._fill(block, count)
        finally:
            if binary_bytes < 0:
                block_release(block)
        block.row_count = count
        self.next_row += count
        binary_bytes += count * self.layout.info.fixed_bytes
        if binary_bytes > self.batch_bytes:
            self.batch_rows = max(1, count // 2)
        elif binary_bytes < self.batch_bytes // 4:
            self.batch_rows = min(ROWS_MAX, count * 2)
        return block

    cdef int64_t _fill(self, BlockBuffers* block, int64_t count) except -1 nogil:
        """The next rows into `block`; the bytes of their byte strings."""
        cdef int64_t binary_bytes = 0
        cdef int32_t i
        for i in range(self.layout.info.column_count):
            if self.raw[i] != NULL:
                (<ColumnCursor> self.raw[i]).read(<uint64_t> self.next_row, <uint64_t> count, &block.columns[i], 0)
            elif _fill_base_default(&self.layout.info.columns[i], &block.columns[i], count) < 0:
                with gil:
                    raise MemoryError()
            binary_bytes += <int64_t> block.columns[i].data_bytes
        return binary_bytes

    def next(self):
        """The next rows as a block, or None at the end."""
        cdef BlockBuffers* block
        with nogil:
            block = self.load()
        return None if block == NULL else ColumnBlock.wrap(block, self.layout.schema)


cdef int _fill_base_default(const ColumnLayout* info, ColumnBuffers* column, int64_t count) noexcept nogil:
    """Read default or NULL in all rows. 0, or -1: no memory."""
    cdef int64_t row
    if not info.has_read_default:
        memset(column.validity, 0, <size_t> (count + 7) // 8)
        column.null_count = count
        return 0
    for row in range(count):
        if info.width:
            memcpy(column.values + row * info.width, info.read_default.data, info.width)
            continue
        if block_append_bytes(column, info.read_default.data, info.read_default.size) < 0:
            return -1
        column.offsets[row + 1] = <int32_t> column.data_bytes
    return 0


# -- rows --------------------------------------------------------------------------------------------------------------
cdef void begin_row(RowHistory history, const BlockBuffers* block, int64_t row) noexcept nogil:
    """One row of a block into the history, which points into the block."""
    cdef const ColumnBuffers* column
    cdef int32_t i
    history.begin()
    for i in range(block.column_count):
        column = &block.columns[i]
        if column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1:
            history.begin_cell(i, NULL, 0)
        elif column.kind == KIND_FIXED:
            history.begin_cell(i, column.values + row * column.width, column.width)
        else:
            history.begin_cell(i, column.data + column.offsets[row],
                               <uint32_t> (column.offsets[row + 1] - column.offsets[row]))


cdef HistoryFault apply_redo(RowHistory history, const Delta* delta, DeltaFault* fault) noexcept nogil:
    """Leads a row forward by one REDO. `fault` is set when its cells do not fit; else the history's own."""
    cdef Cursor change = cursor_of(delta.change, delta.change_bytes)
    cdef ChangeCell cell
    cdef uint8_t type = 0
    cdef int32_t column
    cdef int more
    cdef HistoryFault found
    fault[0] = change_open(&change, &type)
    if fault[0] != DELTA_FINE:
        return HISTORY_FINE
    if type == CHANGE_DELETE:
        return history.deleted(delta.timestamp)
    found = history.open_reinsert(delta.timestamp) if type == CHANGE_REINSERT else history.open_update(delta.timestamp)
    if found != HISTORY_FINE:
        return found
    while True:
        more = change_next(&change, &cell)
        if more <= 0:
            break
        column = column_of_id(&history.layout.info, cell.column_id)
        if column < 0:
            continue
        fault[0] = check_cell(&history.layout.info, column, cell.data, cell.size)
        if fault[0] != DELTA_FINE:
            return HISTORY_FINE
        if type == CHANGE_REINSERT:     # its UNDO has all old cells already
            history.begin_cell(column, cell.data, cell.size)
        else:
            history.set_cell(column, cell.data, cell.size)
    if more < 0:
        fault[0] = DELTA_BAD_CELL
    elif type != CHANGE_REINSERT:
        history.close()
    return HISTORY_FINE


cdef int emit_row(RowHistory history, BlockBuffers* block, size_t* binary_bytes) noexcept nogil:
    """The history's cells as the next row of `block`. 0, or -1: no memory."""
    cdef int64_t row = block.row_count
    cdef int32_t i
    cdef ColumnBuffers* column
    for i in range(block.column_count):
        column = &block.columns[i]
        if history.cells[i] == NULL and column.validity != NULL:
            column.validity[row >> 3] &= ~(<uint8_t> (1 << (row & 7)))
            column.null_count += 1
        if column.kind == KIND_FIXED:
            if history.cells[i] != NULL:
                memcpy(column.values + row * column.width, history.cells[i], column.width)
            continue
        if history.cells[i] != NULL:
            if block_append_bytes(column, history.cells[i], history.sizes[i]) < 0:
                return -1
            binary_bytes[0] += history.sizes[i]
        column.offsets[row + 1] = <int32_t> column.data_bytes
    block.row_count = row + 1
    return 0


cdef BlockBuffers* new_rows(const LayoutInfo* layout, int64_t capacity) noexcept nogil:
    """Buffers for all columns of the layout. NULL: no memory."""
    cdef BlockBuffers* block = block_new(layout.column_count, capacity)
    cdef const ColumnLayout* info
    cdef int32_t i
    if block == NULL:
        return NULL
    for i in range(layout.column_count):
        info = &layout.columns[i]
        if block_init_column(block, i, KIND_FIXED if info.width else KIND_BINARY, info.width, info.nullable) < 0:
            block_release(block)
            return NULL
    return block
