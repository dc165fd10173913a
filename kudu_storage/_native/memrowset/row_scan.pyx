"""Scans of rows in memory: each row as a snapshot sees it, put into blocks of columns.

A scan may run beside the writer, so it reads the tree only through a RowCursor.
May not touch: files, the tree's nodes.
"""

cdef enum:
    BLOCK_BINARY_BYTES = 1 << 20        # a scan's block ends when its binary cells have so many
    TOO_MANY_SKIPS = -2


cdef struct ScanSource:
    RowCursor at
    const LayoutInfo** infos
    SnapshotInfo snapshot
    int32_t* base_columns           # [stored layout][output column] -> its column there, or -1


cdef inline int _order(const ScanSource* one, const ScanSource* other) noexcept nogil:
    """Order of the keys two sources stand at. Both have the same key columns."""
    return compare_rows(one.at.arena, other.at.arena, one.at.key_in_prefix, one.at.prefixes[one.at.slot],
                        one.at.rows[one.at.slot], other.at.prefixes[other.at.slot], other.at.rows[other.at.slot])


cdef class RowScan:
    """Rows of frozen or shared MemRowSets (tablets of one table, or just one) by key, as an iterator of ColumnBlocks.

    One thread; keeps the MemRowSets alive.

    Args:
        rows: the MemRowSets; their key columns have the same types.
        layout: the columns wanted, by id. A column that a row was stored without has its read default there, or NULL.
        timestamps: for each MemRowSet what is seen: a Snapshot, or a timestamp, below which versions are; None: all.
        batch_rows: rows in a block; a block with much binary data has fewer.
        lower: the first encoded key wanted. upper: the first not wanted any more. Either may be a part of a key.
        since: a diff scan: only rows to which something was applied that this snapshot lacks.
        deleted_column: of a diff scan: rows deleted since are there too, and a BOOL column of that name says so.
        skips_max: for a caller that may not take long: after more rows that are not shown, BlockingIOError is raised.
        intervals: makes it a skip scan, which leaves out most rows whose keys lie outside these, but not all.
    """
    cdef list rows
    cdef list keeps                     # bounds and snapshots that the sources point into
    cdef readonly RowLayout layout
    cdef Py_ssize_t batch_rows
    cdef ScanSource* sources
    cdef int32_t source_count
    cdef Snapshot since
    cdef object deleted_column
    cdef object schema                  # of the blocks
    cdef uint64_t skips_left
    cdef KeyIntervals intervals
    cdef ByteBuffer target              # the key that was sought last
    cdef bint dead                      # the row in hand is: only in diff scans
    cdef const uint8_t** cells          # of the row in hand
    cdef uint32_t* sizes
    cdef uint8_t* states

    def __cinit__(self, list rows not None, RowLayout layout not None, timestamps not None, Py_ssize_t batch_rows, *,
                  bytes lower=None, bytes upper=None, Snapshot since=None, deleted_column=None, skips_max=None,
                  KeyIntervals intervals=None):
        cdef int32_t columns = layout.info.column_count
        if batch_rows < 1:
            raise InvalidArgument("the batch size must be at least one row")
        if len(timestamps) != len(rows):
            raise InternalError("a scan needs one timestamp for each MemRowSet")
        if deleted_column is not None and since is None:
            raise InvalidArgument("only a diff scan shows deleted rows")
        self.since = since
        self.intervals = intervals
        self.skips_left = UINT64_MAX if skips_max is None else skips_max
        self.deleted_column = deleted_column
        self.schema = layout.schema if deleted_column is None else with_deleted_column(layout.schema, deleted_column)
        self.keeps = [lower, upper]
        self.rows = rows
        self.layout = layout
        self.batch_rows = batch_rows
        self.cells = <const uint8_t**> calloc(columns + 1, sizeof(uint8_t*))
        self.sizes = <uint32_t*> calloc(columns + 1, sizeof(uint32_t))
        self.states = <uint8_t*> calloc(columns + 1, 1)
        self.sources = <ScanSource*> calloc(len(rows) + 1, sizeof(ScanSource))
        if self.cells == NULL or self.sizes == NULL or self.states == NULL or self.sources == NULL:
            raise MemoryError()
        for source, seen in zip(rows, timestamps):
            if not isinstance(seen, Snapshot):
                seen = Snapshot.everything() if seen is None else Snapshot(seen)
            self.keeps.append(seen)
            self._add_source(source, seen, lower, upper)

    cdef int _add_source(self, MemRowSet rows, Snapshot snapshot, bytes lower, bytes upper) except -1:
        cdef ScanSource* source = &self.sources[self.source_count]
        cdef int32_t columns = self.layout.info.column_count, i
        cdef Py_ssize_t stored
        cdef RowLayout base
        rows.start_cursor(&source.at, lower, upper)
        if self.since is not None:
            source.at.since = self.since.info.all_before
        for column in self.layout.schema:
            if rows.column_types.get(column.id, column.type) is not column.type:
                raise InvalidArgument(f"column {column.name!r} (id {column.id}) is not of type {column.type.name} in all of the "
                                      "tablets: they do not belong to one table")
        source.infos = rows.infos
        source.snapshot = snapshot.info
        source.base_columns = <int32_t*> calloc((len(rows.layouts) + 1) * (columns + 1), sizeof(int32_t))
        self.source_count += 1
        if source.base_columns == NULL:
            raise MemoryError()
        for stored in range(len(rows.layouts)):
            base = rows.layouts[stored]
            for i in range(columns):
                source.base_columns[stored * columns + i] = column_of_id(&base.info, <uint32_t> self.layout.info.columns[i].id)
        return 0

    def __dealloc__(self):
        cdef int32_t i
        if self.sources != NULL:
            for i in range(self.source_count):
                free(self.sources[i].base_columns)
        free(self.sources)
        buffer_free(&self.target)
        free(self.cells)
        free(self.sizes)
        free(self.states)

    def __iter__(self):
        return self

    def __next__(self):
        cdef BlockBuffers* block
        cdef int status
        cdef int32_t columns = self.layout.info.column_count
        block = block_new(columns + (self.deleted_column is not None), self.batch_rows)
        if block == NULL:
            raise MemoryError()
        with nogil:
            status = _init_columns(&self.layout.info, block)
            if status == 0 and block.column_count > columns:
                status = block_init_column(block, columns, KIND_FIXED, 1, False)
            if status == 0:
                status = _fill(self, block)
        if status < 0:
            block_release(block)
            raise BlockingIOError() if status == TOO_MANY_SKIPS else MemoryError()
        if block.row_count == 0:
            block_release(block)
            raise StopIteration
        return ColumnBlock.wrap(block, self.schema)

    def checksum(self):
        """(rows, sum of their checksums modulo 2**64) of all rows that are left, without building blocks of them.

        The sum is that of kudu_storage._native.rows.checksum over the blocks.
        """
        cdef int64_t count = 0, some = 1
        cdef uint64_t total = 0
        while some:             # in steps, so that a signal is seen
            with nogil:
                some = _sum_some(self, &total, 1 << 16)
            count += some
        return count, total


cdef int64_t _sum_some(RowScan scan, uint64_t* total, int64_t limit) noexcept nogil:
    """Add the checksums of up to `limit` keys' rows; the number of rows, 0 only at the end."""
    cdef int64_t count = 0
    cdef ScanSource* source
    cdef Gather gather
    while True:
        source = _least(scan)
        if source == NULL:
            return count
        if _resolve_any(scan, source):
            total[0] += _row_checksum(scan, &gather)
            count += 1
        source.at.slot += 1
        if count >= limit:
            return count


cdef uint32_t _row_checksum(RowScan scan, Gather* gather) noexcept nogil:
    """As in row_checksum.pyx, from the cells of the row in hand."""
    cdef int32_t i
    cdef uint8_t present
    gather.crc = 0
    gather.used = 0
    for i in range(scan.layout.info.column_count):
        present = scan.states[i] == CELL_SET
        add(gather, <const uint8_t*> &i, 4)
        if scan.layout.info.columns[i].nullable:
            add(gather, &present, 1)
        if present:
            add(gather, scan.cells[i], scan.sizes[i])
    flush(gather)
    return gather.crc


cdef int _init_columns(const LayoutInfo* layout, BlockBuffers* block) noexcept nogil:
    cdef int32_t i
    cdef const ColumnLayout* info
    for i in range(layout.column_count):
        info = &layout.columns[i]
        if block_init_unset(block, i, KIND_FIXED if info.width else KIND_BINARY, info.width, info.nullable) < 0:
            return -1
    return 0


cdef inline ScanSource* _least(RowScan scan) noexcept nogil:
    """The source that stands at the least key, or NULL: all are at their end."""
    cdef ScanSource* least = NULL
    cdef ScanSource* source
    cdef int32_t i
    for i in range(scan.source_count):
        source = &scan.sources[i]
        if cursor_at_row(&source.at) and (least == NULL or _order(source, least) < 0):
            least = source
    return least


cdef inline Slice _key_at(const RowCursor* at, uint32_t slot, uint64_t* scratch) noexcept nogil:
    cdef const RowHeader* row
    if at.key_in_prefix:
        scratch[0] = swap_bytes(at.prefixes[slot])
        return Slice(<const uint8_t*> scratch, at.key_fixed_bytes)
    row = <const RowHeader*> arena_at(at.arena, at.rows[slot])
    return Slice(key_of(row), key_size_of(row))


cdef bint _skip_leaf(RowScan scan, RowCursor* at) noexcept nogil:
    """If no row of the leaf in hand can match, seek the next key that may. Returns whether it did.

    A seek costs less than reading a leaf, so many distinct prefixes make a scan no slower: then no leaf is skipped.
    """
    cdef uint64_t scratch
    cdef Slice key = _key_at(at, 0, &scratch)
    cdef NextKey found = scan.intervals.next_key(key.data, key.size, &scan.target)
    cdef int order
    if found == NEXT_HERE:
        return False
    if found == NEXT_AT_TARGET:
        key = _key_at(at, at.count - 1, &scratch)
        order = memcmp(scan.target.data, key.data, min(scan.target.size, key.size))
        if order < 0 or (order == 0 and scan.target.size <= key.size):
            return False
        at.lower, at.lower_bytes, at.leaf = scan.target.data, scan.target.size, NULL
    else:
        at.ended = True
    at.count = 0
    cursor_at_row(at)       # at once, while `target` is unchanged
    return True


cdef int _fill(RowScan scan, BlockBuffers* block) noexcept nogil:
    """Up to batch_rows rows, or 4 MiB of binary cells, whichever comes first."""
    cdef size_t binary_bytes = 0
    cdef bint in_runs = scan.source_count == 1 and scan.since is None
    cdef int taken
    cdef ScanSource* source
    while block.row_count < scan.batch_rows and binary_bytes < BLOCK_BINARY_BYTES:
        source = _least(scan)
        if source == NULL:
            return 0
        if source.at.slot == 0 and scan.intervals is not None and _skip_leaf(scan, &source.at):
            continue
        if in_runs:
            taken = _emit_unchanged(scan, source, block, &binary_bytes)
            if taken < 0:
                return -1
            if taken:
                continue
        if _resolve_any(scan, source):
            if _emit(scan, block, &binary_bytes) < 0:
                return -1
        elif scan.skips_left == 0:
            return TOO_MANY_SKIPS
        else:
            scan.skips_left -= 1
        source.at.slot += 1
    return 0


cdef int _emit_unchanged(RowScan scan, ScanSource* source, BlockBuffers* block, size_t* binary_bytes) noexcept nogil:
    """The next rows of the leaf in hand that are visible as they were inserted, column by column: most rows are such,
    and this is several times quicker than resolving each. How many; 0: the next one must be resolved; -1: no memory."""
    cdef const uint8_t* stored[LEAF_CAPACITY]
    cdef RowCursor* at = &source.at
    cdef RowHeader* row = <RowHeader*> arena_at(at.arena, at.rows[at.slot])
    cdef uint16_t layout = row.layout
    cdef int32_t i, count = 0, columns = scan.layout.info.column_count
    cdef int64_t most = min(<int64_t> (at.count - at.slot), scan.batch_rows - block.row_count)
    cdef size_t size, total = binary_bytes[0]
    if layout == LAYOUT_GHOST:
        return 0
    cdef const int32_t* places = source.base_columns + <Py_ssize_t> layout * columns
    for i in range(columns):
        if places[i] < 0:       # added since
            return 0
    while count < most:
        row = <RowHeader*> arena_at(at.arena, at.rows[at.slot + count])
        if row.layout != layout or load_acquire(&row.newest) or not snapshot_applied(&source.snapshot, row.timestamp):
            break
        stored[count] = stored_row_of(row)
        count += 1
    if count == 0:
        return 0
    for i in range(columns):
        if block.columns[i].kind == KIND_BINARY:
            size = _binary_bytes(source.infos[layout], places[i], stored, count)
            total += size
            if total >= BLOCK_BINARY_BYTES:
                return 0
            if block.row_count == 0 and not at.ended and count >= LEAF_CAPACITY // 4:
                # Room for a whole block of such rows: growing step by step copies everything once more.
                size = max(size, min(size * <size_t> (scan.batch_rows // count + 1), <size_t> (BLOCK_BINARY_BYTES // columns)))
            if block_reserve_bytes(&block.columns[i], size) < 0:
                return -1
    for i in range(columns):
        _emit_column(source.infos[layout], places[i], stored, count, &block.columns[i], block.row_count)
    binary_bytes[0] = total
    block.row_count += count
    at.slot += count
    return count


cdef inline size_t _binary_bytes(const LayoutInfo* base, int32_t place, const uint8_t** stored, int32_t count) noexcept nogil:
    cdef size_t total = 0
    cdef uint32_t size = 0
    cdef int32_t n
    for n in range(count):
        if stored_cell(base, stored[n], place, &size) != NULL:
            total += size
    return total


cdef inline void _copy_cell(uint8_t* out, const uint8_t* cell, size_t size) noexcept nogil:
    """Most cells are short: two moves that may overlap cost less than a call of memcpy."""
    if 32 < size <= 64:
        memcpy(out, cell, 32)
        memcpy(out + size - 32, cell + size - 32, 32)
    elif 16 <= size <= 32:
        memcpy(out, cell, 16)
        memcpy(out + size - 16, cell + size - 16, 16)
    elif 8 <= size < 16:
        memcpy(out, cell, 8)
        memcpy(out + size - 8, cell + size - 8, 8)
    elif size:
        memcpy(out, cell, size)


cdef inline void _emit_fixed(const uint8_t** stored, int32_t count, size_t cell, size_t width, uint8_t* out) noexcept nogil:
    """To be inlined with a constant width."""
    cdef int32_t n
    for n in range(count):
        memcpy(out + n * width, stored[n] + cell, width)


cdef void _emit_column(const LayoutInfo* base, int32_t place, const uint8_t** stored, int32_t count,
                       ColumnBuffers* column, int64_t first) noexcept nogil:
    """Into a column that has room for the bytes of binary cells."""
    cdef size_t width = column.width, cell = base.columns[place].row_offset, used = column.data_bytes
    cdef bint nullable = base.columns[place].nullable
    cdef uint8_t* out = column.values + first * width if width else column.data
    cdef int32_t* ends
    cdef uint32_t[2] span               # of a binary cell: offset in its row, and size
    cdef int32_t n
    if width == 8:
        _emit_fixed(stored, count, cell, 8, out)
    elif width == 4:
        _emit_fixed(stored, count, cell, 4, out)
    elif width:
        _emit_fixed(stored, count, cell, width, out)
    if width:
        for n in range(count if nullable else 0):
            if bit_is_set(stored[n], place):
                _set_null(column, first + n)
                memset(out + n * width, 0, width)
        return
    ends = column.offsets + first + 1
    for n in range(count):
        if nullable and bit_is_set(stored[n], place):
            _set_null(column, first + n)
        else:
            memcpy(span, stored[n] + cell, 8)
            _copy_cell(out + used, stored[n] + span[0], span[1])
            used += span[1]
        ends[n] = <int32_t> used
    column.data_bytes = used


cdef inline void _set_null(ColumnBuffers* column, int64_t row) noexcept nogil:
    if column.validity != NULL:
        column.validity[row >> 3] &= ~(<uint8_t> (1 << (row & 7)))
        column.null_count += 1


cdef bint _resolve_any(RowScan scan, const ScanSource* source) noexcept nogil:
    cdef RowHeader* row = <RowHeader*> arena_at(source.at.arena, source.at.rows[source.at.slot])
    if scan.since is None:
        return _resolve(scan, source, row)
    return _resolve_diff(scan, source, row) and (not scan.dead or scan.deleted_column is not None)


cdef bint _resolve_diff(RowScan scan, const ScanSource* source, RowHeader* row) noexcept nogil:
    """As _resolve, for a diff scan; `dead` says whether the row is at the snapshot. A dead row has its last cells."""
    cdef uint32_t ref = load_acquire(&row.newest)
    cdef const VersionHeader* version
    cdef const SnapshotInfo* since = &scan.since.info
    cdef bint touched = False, newest = True, settled = False, live_before = True, knows_before = False
    scan.dead = False
    memset(scan.states, CELL_UNSET, scan.layout.info.column_count)
    if row.layout == LAYOUT_GHOST or not snapshot_applied(&source.snapshot, row.timestamp):
        return False
    while ref:
        version = <const VersionHeader*> arena_at(source.at.arena, ref)
        ref = version.older
        if not snapshot_applied(&source.snapshot, version.timestamp):
            continue
        if newest:
            scan.dead = version.kind == VERSION_DELETE
            newest = False
        if not snapshot_applied(since, version.timestamp):
            touched = True
        elif not knows_before:
            knows_before = True
            live_before = version.kind != VERSION_DELETE
        if settled:
            continue
        if version.kind == VERSION_REINSERT:
            _take_base(scan, source, version.layout, <const uint8_t*> version + sizeof(VersionHeader))
            settled = True
        elif version.kind == VERSION_UPDATE:
            _take_update(scan, <const uint8_t*> version + sizeof(VersionHeader), version.payload_bytes)
    if not snapshot_applied(since, row.timestamp):
        touched = True
        live_before = False
    if not touched or (scan.dead and not live_before):
        return False
    if not settled:
        _take_base(scan, source, row.layout, stored_row_of(row))
    return True


cdef bint _resolve(RowScan scan, const ScanSource* source, RowHeader* row) noexcept nogil:
    """Work out the row's cells at the snapshot, newest version first; False: the row is not visible there."""
    cdef uint32_t ref = load_acquire(&row.newest)
    cdef const VersionHeader* version
    memset(scan.states, CELL_UNSET, scan.layout.info.column_count)
    while ref:
        version = <const VersionHeader*> arena_at(source.at.arena, ref)
        ref = version.older
        if not snapshot_applied(&source.snapshot, version.timestamp):
            continue
        if version.kind == VERSION_DELETE:
            # As the newest visible version it hides the row. Under newer ones it cannot come: a dead row's next version
            # is a REINSERT, and there the walk ends.
            return False
        if version.kind == VERSION_REINSERT:
            _take_base(scan, source, version.layout, <const uint8_t*> version + sizeof(VersionHeader))
            return True
        _take_update(scan, <const uint8_t*> version + sizeof(VersionHeader), version.payload_bytes)
    if not snapshot_applied(&source.snapshot, row.timestamp) or row.layout == LAYOUT_GHOST:
        return False
    _take_base(scan, source, row.layout, stored_row_of(row))
    return True


cdef void _take_update(RowScan scan, const uint8_t* payload, uint32_t size) noexcept nogil:
    cdef const uint8_t* end = payload + size
    cdef UpdatedCell cell
    cdef int32_t column
    while payload < end:
        payload = read_updated_cell(payload, &cell)
        column = column_of_id(&scan.layout.info, cell.column_id)
        if column >= 0 and scan.states[column] == CELL_UNSET:
            scan.states[column] = CELL_SET if cell.data else CELL_NULL
            scan.cells[column] = cell.data
            scan.sizes[column] = cell.size


cdef void _take_base(RowScan scan, const ScanSource* source, uint16_t number, const uint8_t* stored) noexcept nogil:
    """Fill what no update has set from a stored row; columns that it lacks take their read default."""
    cdef const LayoutInfo* base = source.infos[number]
    cdef int32_t i, column
    cdef const ColumnLayout* info
    cdef const int32_t* columns = source.base_columns + <Py_ssize_t> number * scan.layout.info.column_count
    for i in range(scan.layout.info.column_count):
        if scan.states[i] != CELL_UNSET:
            continue
        column = columns[i]
        if column >= 0:
            scan.cells[i] = stored_cell(base, stored, column, &scan.sizes[i])
            scan.states[i] = CELL_NULL if scan.cells[i] == NULL else CELL_SET
            continue
        info = &scan.layout.info.columns[i]
        if info.has_read_default:
            scan.cells[i] = info.read_default.data
            scan.sizes[i] = <uint32_t> info.read_default.size
            scan.states[i] = CELL_SET
        else:
            scan.states[i] = CELL_NULL


cdef int _emit(RowScan scan, BlockBuffers* block, size_t* binary_bytes) noexcept nogil:
    cdef int64_t row = block.row_count
    cdef int32_t i
    cdef ColumnBuffers* column
    for i in range(scan.layout.info.column_count):
        column = &block.columns[i]
        if scan.states[i] == CELL_NULL:
            _set_null(column, row)
        if column.kind == KIND_FIXED:
            if scan.states[i] == CELL_SET:
                memcpy(column.values + row * column.width, scan.cells[i], column.width)
            else:
                memset(column.values + row * column.width, 0, column.width)
        else:
            if scan.states[i] == CELL_SET:
                if block_append_bytes(column, scan.cells[i], scan.sizes[i]) < 0:
                    return -1
                binary_bytes[0] += scan.sizes[i]
            column.offsets[row + 1] = <int> column.data_bytes
    if block.column_count > scan.layout.info.column_count:
        block.columns[scan.layout.info.column_count].values[row] = scan.dead
    block.row_count = row + 1
    return 0
