"""Decides a write before it is logged, and rewrites it into plain operations that every replica applies alike.

- A row's outcome is the one that the applier will find: the same limits, and the rules of judge.pxd.
- Operations keep their numbers and their indirect data. An increment gets the sums, and a stale upsert becomes
  an INSERT_IGNORE. One that only the leader can reject becomes an UPDATE of no column, which all replicas reject.
- A cell is UNREAD only if no unapplied write has changed it, so the snapshot has its value.
- A sparse decision is for the inserts, updates or deletes of distinct rows, which the caller has compared. It passes
  over the updates and deletes without a condition, so `changed` is incomplete.
One thread at a time.
"""

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(object tracked)

cdef enum:
    ROWS_A_TURN = 2048              # between two offers of the GIL
    CURRENT_BYTES_MAX = 16 << 20    # of the current values that one write reports; later rows report none

cdef object UNREAD = Ellipsis       # as CellReader marks it


@cython.final
@cython.no_gc
cdef class PendingRow:
    """A row as an unapplied write leaves it. It never changes."""

    cdef list cells                 # bytes, None or UNREAD for each column; None if the row is deleted


@cython.final
cdef class Decision:
    cdef readonly bytes rows
    cdef readonly bint is_aborted
    cdef public bint is_sparse
    cdef readonly int64_t stale_count
    cdef readonly list failures
    cdef readonly dict values
    cdef readonly dict changed
    cdef dict pending
    cdef object read
    cdef Projection projection
    cdef const LayoutInfo* info
    cdef RowScratch scratch
    cdef DecodedRow* row
    cdef int32_t version_column     # -1 if there is none
    cdef bint is_atomic
    cdef bint rejects_oversized
    cdef uint32_t cell_bytes_max
    cdef size_t key_bytes_max
    cdef size_t current_bytes

    def __cinit__(self, Projection projection not None, read, dict pending not None, limits, version_column_id,
                  bint is_atomic, bint rejects_oversized=False):
        self.rejects_oversized = rejects_oversized
        self.projection, self.read, self.pending, self.is_atomic = projection, read, pending, is_atomic
        self.info = &projection.layout.info
        self.cell_bytes_max, self.key_bytes_max = limits.cell_bytes, limits.key_bytes
        self.version_column = -1
        if version_column_id is not None and self.info.auto_increment < 0:
            self.version_column = column_of_id(self.info, version_column_id)
        self.rows, self.failures, self.values, self.changed = b"", [], {}, {}
        self.scratch = RowScratch()
        self.scratch.reserve(max(self.info.column_count, 1))
        self.row = &self.scratch.row

    def resolve(self, const uint8_t[::1] rows not None, const uint8_t[::1] indirect_data not None, conditions,
                int64_t auto_counter):
        cdef bytearray copied = bytearray(rows)
        cdef uint8_t* data = copied
        cdef size_t size = len(copied)
        cdef Slice indirect
        indirect.size = indirect_data.shape[0]
        indirect.data = &indirect_data[0] if indirect.size else NULL
        try:
            size = self._resolve(data, size, indirect, dict(conditions) if conditions else None, auto_counter)
        finally:
            self.read = None        # A decision may be kept for long, and must not keep rowsets.
        if self.is_aborted:
            self.changed, self.stale_count = {}, 0
            self.values = {failure.number: self.values[failure.number] for failure in self.failures
                           if failure.number in self.values}
        else:
            self.rows = PyBytes_FromStringAndSize(<const char*> data, size)

    def stage(self, RowBatch batch not None, int32_t op, cells, condition):
        cdef size_t start = batch.rows.size
        cdef Slice indirect
        if type(cells) is RowBatch:
            self._copy_operation(cells, batch)
        else:
            batch._add(op, cells)
        indirect.data, indirect.size = batch.indirect.data, batch.indirect.size
        batch.rows.size = start + self._resolve(batch.rows.data + start, batch.rows.size - start, indirect,
                                                None if condition is None else {0: condition}, 0)
        return batch.rows.size + batch.indirect.size

    def cells_of(self, bytes key not None):
        cdef list cells = (<PendingRow?> self.changed[key]).cells
        return None if cells is None else [self._cell(key, cells, i) for i in range(self.info.column_count)]

    def withdraw(self):
        for key, row in self.changed.items():
            if self.pending.get(key) is row:
                del self.pending[key]
        self.changed = {}

    cdef int _copy_operation(self, RowBatch source, RowBatch target) except -1:
        """Both batches have the tablet's columns."""
        cdef Cursor rows = cursor_of(source.rows.data, source.rows.size)
        cdef Slice indirect
        cdef int64_t counter = 0
        cdef int32_t i
        indirect.data, indirect.size = source.indirect.data, source.indirect.size
        self.row.indirect_bytes = 0
        if decode_row(&rows, indirect, &self.projection.info, self.info, self.row, &counter) != DECODE_OK:
            raise BadFormat("a row operation of the transaction cannot be decoded")
        target.check_changeable()
        buffer_append(&target.rows, source.rows.data, self._head_bytes())
        for i in range(self.info.column_count):
            if self.row.states[i] == CELL_SET and self.info.columns[i].width:
                buffer_append(&target.rows, self.row.cells[i], self.row.sizes[i])
            elif self.row.states[i] == CELL_SET:
                target.put_indirect(self.row.cells[i], self.row.sizes[i])
        if target.rows.failed or target.indirect.failed:
            raise MemoryError()
        target.count += 1
        return 0

    cdef inline size_t _head_bytes(self) noexcept:
        """The size of an operation's type and bitmaps."""
        return 1 + self.projection.info.bitmap_bytes * (2 if self.projection.info.has_nullable else 1)

    cdef size_t _resolve(self, uint8_t* data, size_t size, Slice indirect, dict conditions, int64_t counter) except? 0:
        """Rewrite the operations in place, and return their new size."""
        cdef Cursor rows = cursor_of(data, size)
        cdef size_t start, kept = 0, row_bytes
        cdef int64_t number = 0
        cdef DecodeStatus status
        if self.read is None:
            raise InternalError("a write was decided twice")
        self.row.indirect_bytes = 0
        while cursor_left(&rows):
            start = size - cursor_left(&rows)
            status = decode_row(&rows, indirect, &self.projection.info, self.info, self.row, &counter)
            if status == DECODE_NO_MEMORY:
                raise MemoryError()
            if status != DECODE_OK:
                raise BadFormat(f"row operation {number} of the write cannot be decoded")
            row_bytes = size - cursor_left(&rows) - start
            failure = self._decide(data + start, number, conditions.pop(number, None) if conditions else None)
            if failure is not None:
                self.failures.append(failure)
                self.is_aborted = self.is_atomic
                if self.row.fault == ROW_VALID and not self.is_atomic:
                    row_bytes = self._keep_only_key(data + start)
            if kept != start:
                memmove(data + kept, data + start, row_bytes)
            kept += row_bytes
            number += 1
            if number % ROWS_A_TURN == 0:
                with nogil:
                    pass
        if conditions:
            raise BadFormat(f"a condition names row operation {min(conditions)}, but the write has {number}")
        return kept

    cdef object _decide(self, uint8_t* operation, int64_t number, condition):
        """Decide the decoded row. Returns a FailedRow, unless it succeeds or its error is left to the applier."""
        cdef const DecodedRow* row = self.row
        cdef bytes key = PyBytes_FromStringAndSize(<const char*> row.key, row.key_size)
        cdef int32_t version = self.version_column if is_upsert(row.op) and condition is None else -1
        cdef Verdict verdict = self._judge_alone()
        cdef list cells = None
        if row.op not in (ROW_INSERT, ROW_UPDATE, ROW_DELETE) if self.is_sparse else (
                condition is not None and row.op != ROW_UPDATE
                and not (row.op == ROW_UPSERT and not condition.expected if condition.increments else row.op == ROW_DELETE)):
            raise BadFormat(f"row operation {number} is of a type that cannot have this condition")
        if self.rejects_oversized and verdict in (VERDICT_CELL_TOO_LARGE, VERDICT_KEY_TOO_LONG):
            return failed_row(number, verdict, key)
        if self.is_sparse and condition is None and row.op != ROW_INSERT:
            return None
        if verdict == VERDICT_NOTHING:
            found = self.changed.get(key) or self.pending.get(key)
            cells = self.read(key, version) if found is None else (<PendingRow?> found).cells
            verdict = judge_open(row.op, cells is not None, sets_changeable(self.info, row), row.immutable_set)
        if verdict > VERDICT_CONTRADICTION:
            return failed_row(number, verdict, key) if self.is_atomic or self.is_sparse or condition is not None else None
        if version >= 0:
            if row.states[version] != CELL_SET:
                return FailedRow(number, RowInvalid.code, "an upsert must have a value for the version column", key)
            if cells is not None and not _is_greater(row.cells[version], row.sizes[version], self._cell(key, cells, version)):
                operation[0] = ROW_INSERT_IGNORE
                self.stale_count += 1
                return None
        if condition is not None:
            if not self._is_as_expected(number, key, cells, condition.expected):
                return FailedRow(number, ConditionFailed.code, "the row does not have the expected values", key)
            if condition.increments and (reason := self._increment(number, key, cells)) is not None:
                return FailedRow(number, RowInvalid.code, reason, key)
        if verdict != VERDICT_NOTHING:
            self.changed[key] = self._changed_row(verdict, cells)
        return None

    cdef Verdict _judge_alone(self) noexcept:
        """Why the applier rejects the row without looking for its key, or VERDICT_NOTHING."""
        cdef const DecodedRow* row = self.row
        cdef bint may_insert = is_insert(row.op) or is_upsert(row.op)
        cdef int32_t i
        for i in range(self.info.column_count):
            if row.states[i] == CELL_SET and row.sizes[i] > self.cell_bytes_max and (
                    may_insert or not (i < self.info.key_count or self.info.columns[i].immutable)):
                return VERDICT_CELL_TOO_LARGE
        if may_insert and row.key_size > self.key_bytes_max:
            return VERDICT_KEY_TOO_LONG
        return VERDICT_NOTHING if row.fault == ROW_VALID else judge_fault(row.fault)

    cdef bytes _cell(self, bytes key, list cells, int32_t column):
        cell = cells[column]
        return self.read(key, column)[column] if cell is UNREAD else cell

    cdef bint _is_as_expected(self, int64_t number, bytes key, list cells, expected) except -1:
        cdef bint matches = True
        cdef int32_t column
        cdef dict current = {}
        for position, wanted in expected:
            if not 0 <= position < self.projection.info.client_count or position in current:
                raise BadFormat(f"the condition of row operation {number} has an unknown or repeated column")
            column = self.projection.info.tablet_column[<int32_t> position]
            if wanted is not None and self.info.columns[column].width not in (0, len(wanted)):
                raise BadFormat(f"the condition of row operation {number} has a cell of the wrong size")
            current[position] = cell = self._cell(key, cells, column)
            matches &= _is_equal(self.projection.layout.schema.columns[column], cell, wanted)
        if not matches:
            self.current_bytes += sum([len(cell) for cell in current.values() if cell is not None])
            self.values[number] = () if self.values and self.current_bytes > CURRENT_BYTES_MAX else tuple(current.items())
        return matches

    cdef str _increment(self, int64_t number, bytes key, list cells):
        """Replace the operation's amounts by the sums. Returns why that is impossible, or None."""
        cdef int32_t position, column
        cdef bytes total
        cdef list sums = []
        for position in range(self.info.key_count, self.projection.info.client_count):
            column = self.projection.info.tablet_column[position]
            if self.row.states[column] == CELL_UNSET:
                continue
            described = self.projection.layout.schema.columns[column]
            if self.row.states[column] == CELL_NULL or not is_number(described):
                return f"the increment of column {described.name!r} is not a number"
            total = _sum(described, described.write_default if cells is None else self._cell(key, cells, column),
                         self._given(column))
            if total is None:
                return f"the increment would overflow column {described.name!r}"
            memcpy(<uint8_t*> self.row.cells[column], PyBytes_AS_STRING(total), len(total))
            sums.append((position, total))
        self.values[number] = tuple(sums)
        return None

    cdef inline bytes _given(self, int32_t column):
        if self.row.states[column] != CELL_SET:
            return None
        return PyBytes_FromStringAndSize(<const char*> self.row.cells[column], self.row.sizes[column])

    cdef PendingRow _changed_row(self, Verdict verdict, list before):
        cdef PendingRow after = PendingRow.__new__(PendingRow)
        cdef const ColumnLayout* column
        cdef int32_t i
        if verdict == VERDICT_DELETE:
            return after
        after.cells = before[:] if verdict == VERDICT_UPDATE else [None] * self.info.column_count
        PyObject_GC_UnTrack(after.cells)        # Cells refer to nothing, so the collector need not visit them.
        for i in range(self.info.column_count):
            column = &self.info.columns[i]
            if self.row.states[i] != CELL_UNSET:
                if verdict == VERDICT_INSERT or not column.immutable:
                    after.cells[i] = self._given(i)
            elif verdict == VERDICT_INSERT and column.has_write_default:
                after.cells[i] = PyBytes_FromStringAndSize(<const char*> column.write_default.data, column.write_default.size)
        return after

    cdef size_t _keep_only_key(self, uint8_t* operation) noexcept:
        """Turn an operation into an UPDATE of no column, and return its size. The key's cells come first."""
        cdef size_t size = self._head_bytes()
        cdef int32_t i
        memset(operation, 0, size)
        operation[0] = ROW_UPDATE
        for i in range(self.info.key_count):
            operation[1 + (i >> 3)] |= <uint8_t> (1 << (i & 7))
            size += self.info.columns[i].width or 16
        return size


# -- cells -------------------------------------------------------------------------------------------------------------
cdef bint _is_greater(const uint8_t* cell, Py_ssize_t size, bytes stored) except -1:
    """Compare signed little-endian integers of any width. NULL is below all of them."""
    cdef const uint8_t* other
    cdef Py_ssize_t i
    if stored is None or len(stored) != size:
        return True
    other = stored
    for i in range(size - 1, -1, -1):
        if cell[i] != other[i]:
            return <int8_t> cell[i] > <int8_t> other[i] if i == size - 1 else cell[i] > other[i]
    return False


cdef bint _is_real(column) except -1:
    return column.type.name in ("FLOAT", "DOUBLE")


cpdef bint is_number(column) except -1:
    return column.type.name in ("INT8", "INT16", "INT32", "INT64") or column.type.is_decimal or _is_real(column)


cdef bint _is_equal(column, bytes cell, bytes wanted) except -1:
    cdef double one, other
    if cell is None or wanted is None or not _is_real(column):
        return cell == wanted
    one, other = cell_value(column, cell), cell_value(column, wanted)
    return one == other or (one != one and other != other)


cdef bytes _sum(column, bytes cell, bytes amount):
    """Add two cells, of which the first may be NULL. Returns None if the column cannot hold the sum."""
    cdef double real
    cdef float single
    if _is_real(column):
        real = (cell_value(column, cell) or 0.0) + cell_value(column, amount)
        if len(amount) == 8:
            return PyBytes_FromStringAndSize(<const char*> &real, 8) if isfinite(real) else None
        single = <float> real
        return PyBytes_FromStringAndSize(<const char*> &single, 4) if isfinite(single) else None
    total = int.from_bytes(cell or b"", "little", signed=True) + int.from_bytes(amount, "little", signed=True)
    if column.type.is_decimal and abs(total) >= 10 ** column.precision:
        return None
    try:
        return total.to_bytes(len(amount), "little", signed=True)
    except OverflowError:
        return None


cpdef object cell_value(column, bytes cell):
    cdef ColumnBuffers buffers
    cdef int32_t[2] offsets
    if cell is None:
        return None
    memset(&buffers, 0, sizeof(ColumnBuffers))
    buffers.width = column.type.width_bytes
    if buffers.width not in (0, len(cell)):
        raise BadFormat(f"a cell of column {column.name!r} has the wrong size: {len(cell)} bytes")
    offsets[0], offsets[1] = 0, <int32_t> len(cell)
    buffers.kind = KIND_FIXED if buffers.width else KIND_BINARY
    buffers.values = buffers.data = <uint8_t*> PyBytes_AS_STRING(cell)
    buffers.offsets, buffers.data_bytes = offsets, len(cell)
    return value_at(&buffers, 0, column.type.name, column)
