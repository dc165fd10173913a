"""Key lookups and batched reads in one flushed rowset. Declared in rowset.pxd.

Knows column files, deltas and layouts; neither blocks nor superblocks. Python runs a few times a batch and column here,
never per row. Invariants:
- A batch's deltas are prepared before a column is read: a batch that shows no row costs no column.
- A column file has the type and nullability of the layout's column, and as many rows as the rowset.
- The columns that are tested are evaluated before others are read; these are read where rows are left, and there alone
  when these lie close. What comes out is what the tests would leave of the whole batch.
- A key that is outside [min_key, max_key], or that the bloom filter turns away, is not looked for in the index. The filter is
  not asked right after a key was found: the next one is likely here as well.
- Finders are kept for each rowset, so between uses they hold no block: only the block cache has a limit.
"""

cdef enum:
    ROWS_PER_UPDATE = 16            # with updates further apart, reading the runs between them beats patching a copy
    EXPECTED_BYTES_MAX = 16 << 20
    PREFETCH_GAP_BYTES = 64 << 10   # to read a gap of this size costs less than one more request to the disk


# -- keys --------------------------------------------------------------------------------------------------------------
cdef class KeyFinder:
    """Finds the row index of an encoded key in one rowset.

    Args:
        index: the file of encoded keys, or the key column's where it is the whole key.
        bloom: the rowset's bloom filter, or None.
        min_key: the first and the last encoded key.
    """

    def __cinit__(self, CFileReader index not None, BloomReader bloom, bytes min_key not None, bytes max_key not None):
        if not index.has_values:
            raise BadFormat("the key column file has no value index", path=index.name)
        self.index = index
        self.bloom = bloom
        self.min_key = min_key
        self.max_key = max_key
        self.low = <const uint8_t*> PyBytes_AS_STRING(min_key)
        self.low_bytes = PyBytes_GET_SIZE(min_key)
        self.high = <const uint8_t*> PyBytes_AS_STRING(max_key)
        self.high_bytes = PyBytes_GET_SIZE(max_key)
        index.prepare_keys()
        self.cursor = ColumnCursor(index)
        self.keys_index = -1

    def __dealloc__(self):
        cached_block_release(self.filter.block)
        cached_block_release(self.keys)

    cdef int64_t find(self, const uint8_t* key, size_t size, uint64_t key_hash) except -2 nogil:
        try:
            return self.find_next(key, size, key_hash, True)
        finally:
            self.release()

    cdef void release(self) noexcept nogil:
        cached_block_release(self.filter.block)
        cached_block_release(self.keys)
        self.filter.block, self.keys = NULL, NULL
        self.cursor.release()

    cdef void prefetch(self, const SortedKeys* batch, const uint32_t* positions, size_t count) noexcept nogil:
        cdef int64_t index = -1, before
        cdef uint64_t first = 0, end = 0
        cdef BlockPointer pointer
        cdef size_t i
        for i in range(count):
            before = index
            index = flat_at_or_before_again(&self.index.values, batch.keys[positions[i]].data,
                                            batch.keys[positions[i]].size, before)
            if index <= before:
                continue
            pointer = flat_pointer(&self.index.values, <uint32_t> index)
            if not needs_file(self.index, pointer.offset):
                continue
            if not first < end <= pointer.offset <= end + PREFETCH_GAP_BYTES:
                self.index.prefetch(first, end - first)
                first = pointer.offset
            end = pointer.offset + pointer.size
        self.index.prefetch(first, end - first)

    cdef int64_t find_next(self, const uint8_t* key, size_t size, uint64_t key_hash, bint waits) except -2 nogil:
        cdef int verdict
        cdef int64_t row
        if compare_bytes(key, size, self.low, self.low_bytes) < 0 or compare_bytes(key, size, self.high, self.high_bytes) > 0:
            return KEY_ABSENT
        if self.bloom is not None and not self.was_found:
            verdict = self.bloom.ask(key, size, key_hash, &self.filter, waits)
            if verdict != BLOOM_MAYBE:
                self.bloom_misses += verdict == BLOOM_NO
                return KEY_ABSENT if verdict == BLOOM_NO else KEY_WAITS
        row = self.find_in_index(key, size, waits)
        self.was_found = row >= 0
        return row

    cdef int64_t find_in_index(self, const uint8_t* key, size_t size, bint waits) except -2 nogil:
        cdef uint64_t row = 0
        cdef int64_t found = self._open_keys(key, size, waits)
        cdef bint exact = False
        if found != KEY_IN_BLOCK:
            return found
        if self.keys == NULL:
            self.cursor.seek_key(key, size, &row, &exact)
            return <int64_t> row if exact else KEY_ABSENT
        found = unpacked_row_of_key(unpacked_of(self.keys), key, size, &self.near)
        return KEY_ABSENT if found < 0 else <int64_t> unpacked_of(self.keys).first_row + found

    cdef int64_t _open_keys(self, const uint8_t* key, size_t size, bint waits) except -2 nogil:
        """`keys`, or the cursor, at the block where the key would be: KEY_IN_BLOCK, or why not."""
        cdef int64_t index = flat_at_or_before_again(&self.index.values, key, size, self.keys_index)
        cdef BlockPointer pointer
        cdef CachedBlock* keys
        if index < 0:
            return KEY_ABSENT
        if self.keys != NULL and index == self.keys_index:
            return KEY_IN_BLOCK
        pointer = flat_pointer(&self.index.values, <uint32_t> index)
        keys = unpacked_find(self.index, pointer.offset)
        if keys == NULL:
            if not waits and not is_cached(self.index, pointer.offset):
                return KEY_WAITS
            keys = unpacked_open(self.cursor, pointer, index if self.index.positions.count == self.index.values.count else -1)
        cached_block_release(self.keys)
        self.keys, self.keys_index = keys, index
        if keys != NULL:
            self.near = unpacked_guess(unpacked_of(keys), key, size)
            self.cursor.release()
        return KEY_IN_BLOCK

    cdef int64_t find_bound(self, const uint8_t* key, size_t size) except -1 nogil:
        cdef uint64_t row
        cdef bint exact
        self.cursor.seek_key(key, size, &row, &exact)
        return <int64_t> row

    def find_row(self, bytes key not None):
        """The row of an encoded key, or None: the rowset has no such key. Its row may be dead."""
        cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        cdef int64_t row
        with nogil:
            row = self.find_next(data, size, city_hash64(data, size), True)
        return None if row < 0 else row

    def first_row(self, bytes key not None):
        """The first row whose encoded key is not below `key`; the row count where there is none."""
        cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        cdef int64_t row
        with nogil:
            row = self.find_bound(data, size)
        return row

    def first_row_at_once(self, bytes key not None):
        """As first_row(), but raises BlockingIOError where that would have to read a file."""
        cdef size_t width = self.index.shape.width, size
        cdef bint is_beyond = 0 < width < <size_t> len(key)        # the row with its first bytes is below it
        cdef const uint8_t* data
        cdef int64_t found
        cdef uint64_t row = 0
        cdef bint exact = False
        if width:
            key = key[:width].ljust(width, b"\0")
        data, size = <const uint8_t*> PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)
        found = self._open_keys(data, size, False)
        if found == KEY_WAITS:
            raise BlockingIOError()
        if found == KEY_ABSENT:
            return 0
        if self.keys == NULL:
            self.cursor.seek_key(data, size, &row, &exact)
            return row + (is_beyond and exact)
        found = unpacked_row_of_key(unpacked_of(self.keys), data, size, &self.near)
        return unpacked_of(self.keys).first_row + self.near + (is_beyond and found >= 0)


# -- rows --------------------------------------------------------------------------------------------------------------
cdef int _fill_default(const ColumnLayout* info, ColumnBuffers* column, int64_t count) noexcept nogil:
    """`count` times what a row has that was stored before the column was added. Buffers start as zeros and all valid."""
    cdef int64_t row
    if not info.has_read_default:
        if column.validity == NULL:
            return -2
        for row in range(count):
            column.validity[row >> 3] &= ~(<uint8_t> (1 << (row & 7)))
        column.null_count = count
        return 0
    if column.kind == KIND_FIXED:
        if info.read_default.size != column.width:
            return -2
        for row in range(count):
            memcpy(column.values + row * column.width, info.read_default.data, column.width)
        return 0
    for row in range(count):
        if block_append_bytes(column, info.read_default.data, info.read_default.size) < 0:
            return -1
        column.offsets[row + 1] = <int32_t> column.data_bytes
    return 0


cdef int64_t _updated_count(DeltaApplier applier, int32_t column) noexcept nogil:
    """The number of shown rows in which the batch's deltas change a cell of the column."""
    cdef const CellUpdate* updates = <const CellUpdate*> applier.updates[column].data
    cdef size_t i
    cdef int64_t count = 0
    for i in range(applier.updates[column].size // sizeof(CellUpdate)):
        count += applier.shown[updates[i].row]      # a row has at most one
    return count


cdef int _put_update(ColumnBuffers* column, int64_t at, const CellUpdate* update) noexcept nogil:
    """Write an updated cell: any of a fixed width, or the next binary one. Returns -1 if memory is short."""
    if column.validity != NULL and bit_is_set(column.validity, <size_t> at) != (update.data != NULL):
        column.validity[at >> 3] ^= <uint8_t> (1 << (at & 7))
        column.null_count += 1 if update.data == NULL else -1
    if column.kind == KIND_BINARY:
        if update.data != NULL and block_append_bytes(column, update.data, update.size) < 0:
            return -1
        column.offsets[at + 1] = <int32_t> column.data_bytes
    elif update.data == NULL:
        memset(column.values + at * column.width, 0, column.width)
    else:
        memcpy(column.values + at * column.width, update.data, column.width)
    return 0


cdef int _expect_cells(ColumnCursor cursor, int64_t row, ColumnBuffers* column, int64_t count) except -1 nogil:
    """Make room for `count` binary cells like those around `row`: growing step by step would copy them once more."""
    cursor.open_row(<uint64_t> row)
    column_reserve(column, min(decoder_mean_bytes(&cursor.decoder) * <size_t> count, <size_t> EXPECTED_BYTES_MAX))
    return 0


cdef int64_t _count_of(const uint8_t* flags, int64_t count) noexcept nogil:
    """The sum of flags that are 0 or 1. Partial sums are bytes, which vectorize best."""
    cdef int64_t first = 0, end, i, total = 0
    cdef uint8_t part
    while first < count:
        end = min(first + BYTE_SUM_ROWS, count)
        part = 0
        for i in range(first, end):
            part += flags[i]
        total += part
        first = end
    return total


cdef int check_column_file(CFileReader file, object column, int64_t row_count) except -1:
    """Raises BadFormat where it is not one of such a column with so many rows."""
    if file.type is not column.type or bool(file.shape.nullable) != column.nullable:
        raise BadFormat(f"a file of {file.type.name}{' NULLABLE' if file.shape.nullable else ''} for column "
                        f"{column.name!r}", path=file.name)
    if <int64_t> file.row_count != row_count:
        raise BadFormat(f"the column file has {file.row_count} rows, but its rowset has {row_count}", path=file.name)
    return 0


cdef class RowSetReader:
    """Reads the rows of one rowset at a snapshot, in batches.

    Args:
        applier: made for the layout and the snapshot wanted.
        files: by column of the applier's layout: its file, or None where the rowset lacks the column.
        row_count: rows of the rowset.
        tests: ColumnTests on the layout's columns that rows must pass, or None.
        kept: how many of the layout's first columns come out; None: all.
    Raises:
        BadFormat: a file that is not one of such a column.
    """

    def __init__(self, DeltaApplier applier not None, files, row_count, ColumnTests tests=None, kept=None):
        cdef int32_t i
        if self.applier is not None:
            raise InvalidArgument("the reader was initialized twice")
        self.applier = applier
        self.row_count = row_count
        self.cursors = []
        for i, file in enumerate(files):
            if file is not None:
                check_column_file(file, applier.layout.schema.columns[i], self.row_count)
            self.cursors.append(None if file is None else ColumnCursor(file))
        if len(self.cursors) != applier.layout.info.column_count:
            raise InvalidArgument(f"got {len(self.cursors)} files for {applier.layout.info.column_count} columns")
        self.cursor_of = <PyObject**> calloc(<size_t> len(self.cursors) + 1, sizeof(PyObject*))
        if self.cursor_of == NULL:
            raise MemoryError()
        for i, cursor in enumerate(self.cursors):
            self.cursor_of[i] = NULL if cursor is None else <PyObject*> cursor
        self.kept = applier.layout.info.column_count if kept is None else kept
        if not 0 <= self.kept <= applier.layout.info.column_count:
            raise InvalidArgument(f"cannot keep {self.kept} of {applier.layout.info.column_count} columns")
        self.schema = applier.schema
        if self.kept < applier.layout.info.column_count:
            self.schema = Schema(tuple(applier.layout.schema.columns[:self.kept]))
            if applier.deleted_column is not None:
                self.schema = with_deleted_column(self.schema, applier.deleted_column)
        self.selectors = [] if tests is None else [
            ColumnSelector(applier.layout, tests, column, self.cursors[column]) for column in tests.columns()]

    def __dealloc__(self):
        free(self.cursor_of)

    cdef int _read_base(self, int32_t column, int64_t first, int64_t count, BlockBuffers* out,
                        int32_t target) except -1 nogil:
        """Base cells of rows [first, first + count) as column `target` of `out`."""
        cdef const ColumnLayout* info = &self.applier.layout.info.columns[column]
        cdef PhysicalKind kind = KIND_FIXED if info.width else KIND_BINARY
        cdef int status
        if self.cursor_of[column] != NULL:
            if block_init_unset(out, target, kind, info.width, info.nullable) < 0:
                return _no_memory()
            (<ColumnCursor> self.cursor_of[column]).read(<uint64_t> first, <uint64_t> count, &out.columns[target], 0)
            self.read_bytes += <int64_t> out.columns[target].data_bytes
            return 0
        if block_init_column(out, target, kind, info.width, info.nullable) < 0:
            return _no_memory()
        status = _fill_default(info, &out.columns[target], count)
        if status == -2:
            return self._refuse_missing(column)
        return _no_memory() if status < 0 else 0

    cdef int _refuse_missing(self, int32_t column) except -1 with gil:
        raise BadFormat(f"the rowset lacks column {self.applier.layout.schema.columns[column].name!r}, which is not nullable "
                        "and has no valid default")

    cdef int _read_picked(self, int32_t column, BlockBuffers* out) except -1 nogil:
        """Read only the shown rows, run by run, into column `column` of `out`. Updated cells come from their deltas."""
        cdef const ColumnLayout* info = &self.applier.layout.info.columns[column]
        cdef const CellUpdate* updates = <const CellUpdate*> self.applier.updates[column].data
        cdef size_t update = 0, update_count = self.applier.updates[column].size // sizeof(CellUpdate)
        cdef ColumnBuffers* to = &out.columns[column]
        cdef int64_t at = 0, end = 0, row = 0, stop
        if block_init_unset(out, column, KIND_FIXED if info.width else KIND_BINARY, info.width, info.nullable) < 0:
            return _no_memory()
        while row < end or next_run(self.applier.shown, self.applier.row_count, end, &row, &end):
            while update < update_count and <int64_t> updates[update].row < row:
                update += 1
            stop = min(end, <int64_t> updates[update].row) if update < update_count else end
            if stop > row:
                if to.kind == KIND_BINARY and to.data_bytes == 0:
                    _expect_cells(<ColumnCursor> self.cursor_of[column], self.applier.first_row + row, to, out.row_capacity)
                (<ColumnCursor> self.cursor_of[column]).read(<uint64_t> (self.applier.first_row + row),
                                                             <uint64_t> (stop - row), to, at)
            elif _put_update(to, at, &updates[update]) < 0:
                return _no_memory()
            else:
                stop += 1
            at += stop - row
            row = stop
        self.read_bytes += <int64_t> to.data_bytes
        return 0

    cdef int _read_column(self, int32_t column, BlockBuffers* out) except -1 nogil:
        cdef BlockBuffers* base
        cdef const ColumnLayout* info = &self.applier.layout.info.columns[column]
        cdef int64_t updated = _updated_count(self.applier, column)
        cdef const CellUpdate* updates = <const CellUpdate*> self.applier.updates[column].data
        cdef bint shows_all = self.applier.shown_count == self.applier.row_count
        cdef int64_t i
        if shows_all and (not updated or (info.width and updated < self.applier.row_count)):
            self._read_base(column, self.applier.first_row, self.applier.row_count, out, column)
            for i in range(updated):
                _put_update(&out.columns[column], updates[i].row, &updates[i])
            return 0
        if self.cursor_of[column] != NULL \
                and (self.few_runs or (shows_all and updated * ROWS_PER_UPDATE < self.applier.row_count)):
            return self._read_picked(column, out)
        base = block_new(1, self.applier.row_count)
        if base == NULL:
            return _no_memory()
        try:
            if updated < self.applier.shown_count:
                self._read_base(column, self.applier.first_row, self.applier.row_count, base, 0)
            # Otherwise all cells come from deltas, as is common in a diff scan, and no block need be read.
            elif block_init_column(base, 0, KIND_FIXED if info.width else KIND_BINARY, info.width, info.nullable) < 0:
                return _no_memory()
            if self.applier.patch(column, &base.columns[0], out, column) < 0:
                return _no_memory()
        finally:
            block_release(base)
        return 0

    cdef int _select(self) except -1:
        """The tests: fewer rows of the batch are shown."""
        cdef DeltaApplier applier = self.applier
        cdef ColumnSelector selector
        cdef ByteBuffer* updates
        for found in self.selectors:
            if applier.shown_count == 0:
                break
            selector = found
            updates = &applier.updates[selector.column]
            with nogil:
                selector.select(<uint64_t> applier.first_row, <uint64_t> applier.row_count, <const CellUpdate*> updates.data,
                                <int64_t> (updates.size // sizeof(CellUpdate)), applier.shown)
                applier.shown_count = _count_of(applier.shown, applier.row_count)
        return 0

    def read(self, int64_t first, int64_t count, list undos not None, list redos not None, DeltaMemStore memory=None,
             DeltaMemStore flushing=None, CandidateRows candidates=None):
        """Rows [first, first + count) that are shown at the snapshot; None where none is.

        `undos`, `redos`: DeltaRuns that hold all deltas of these rows; see DeltaApplier.prepare. Rows that are not among
        the `candidates` are left out unread. Raises as CFileReader and DeltaApplier do.
        """
        cdef DeltaApplier applier = self.applier
        cdef BlockBuffers* out
        cdef int32_t i, columns = self.kept
        cdef int64_t row, at = 0
        if first < 0 or count < 0 or first + count > self.row_count:
            raise InvalidArgument(f"rows {first} to {first + count} are out of range for {self.row_count} rows")
        if candidates is not None and not candidates.first <= <uint64_t> first <= <uint64_t> (first + count) <= candidates.end:
            raise InvalidArgument(f"rows {first} to {first + count} are out of range for the candidates")
        self.read_bytes = 0
        applier.prepare(first, count, undos, redos, memory, flushing)
        if candidates is not None:
            candidates.keep(<uint64_t> first, <uint64_t> count, applier.shown)
            applier.shown_count = _count_of(applier.shown, count)
        self._select()
        if applier.shown_count == 0:
            return None
        out = block_new(columns + (applier.deleted_column is not None), applier.shown_count)
        if out == NULL:
            raise MemoryError()
        self.few_runs = applier.shown_count < count and runs_are_few(applier.shown, count)
        try:
            with nogil:         # once for all: to take the GIL again may mean to wait for it
                for i in range(columns):
                    self._read_column(i, out)
            if out.column_count > columns:
                if block_init_column(out, columns, KIND_FIXED, 1, False) < 0:
                    raise MemoryError()
                for row in range(count):
                    if applier.shown[row]:
                        out.columns[columns].values[at] = not applier.live[row]
                        at += 1
            out.row_count = applier.shown_count
        except BaseException:
            block_release(out)
            raise
        return ColumnBlock.wrap(out, self.schema)

    @property
    def decoded_for_tests(self):
        """Cells decoded to be tested so far; codewords are not."""
        return sum(selector.decoded_rows for selector in self.selectors)


# -- delta files -------------------------------------------------------------------------------------------------------
def read_delta_leaf(ColumnCursor cursor not None, uint32_t index):
    """The cells of a delta file's block number `index` (in the order of its value index), to be decoded by DeltaRun."""
    cdef int64_t rows
    cdef BlockBuffers* block
    with nogil:
        rows = cursor.open_leaf(index)
    block = block_new(1, rows)
    if block == NULL or block_init_column(block, 0, KIND_BINARY, 0, False) < 0:
        block_release(block)
        raise MemoryError()
    try:
        with nogil:
            cursor.read(cursor.block_first, <uint64_t> rows, &block.columns[0], 0)
    except BaseException:
        block_release(block)
        raise
    block.row_count = rows
    return ColumnBlock.wrap(block, CELL_SCHEMA)
