"""Decides from zone maps, deltas and the key index which zones of a rowset a scan must read.

- A column excludes a zone if none of its base cells there can pass the column's tests.
- It takes that back if a delta which the snapshot applies sets the column to a passing value in that zone. A cell at
  the snapshot is its base cell or comes from such a delta, so no row of a zone that stays excluded can match.
- The zones here need not be those of a file. One is excluded only if all its rows are.
- The key index excludes the blocks of keys that lie between one of its entries and the next key that may match. It does
  so only for several zones at once, because two blocks must be read to learn their rows.
"""

cdef enum:
    COLUMNS_MAX = 63        # that can exclude zones; the predicates of further ones are only evaluated. The last bit is the key's.
    SKIPPED_ZONES_MIN = 4

cdef int64_t _skipped_rows = 0


def skipped_rows():
    return kudu_load(&_skipped_rows)


cdef inline uint64_t* _vetoes_of(CandidateRows self, uint64_t row) noexcept nogil:
    return &self.vetoes[row // self.zone_rows - self.first_zone]


cdef void _exclude(CandidateRows self, uint64_t bit, uint64_t first, uint64_t end) noexcept nogil:
    """Exclude rows [first, end). Rows that it does not know about count as excluded."""
    cdef uint64_t zone
    cdef uint64_t first_zone = self.first_zone if first <= self.first else (first + self.zone_rows - 1) // self.zone_rows
    cdef uint64_t end_zone = self.end_zone if end >= self.end else end // self.zone_rows
    if first >= min(end, self.end) or end <= self.first:
        return
    for zone in range(first_zone, end_zone):
        self.vetoes[zone - self.first_zone] |= bit
        self.excludes_some = True


cdef int _check_range(CandidateRows self, uint64_t first, uint64_t end) except -1:
    if not self.first <= first <= end <= self.end:
        raise InvalidArgument(f"rows {first} to {end} are not among rows {self.first} to {self.end}")
    return 0


# -- base data ---------------------------------------------------------------------------------------------------------
cdef inline bint _may_match(CandidateRows self, int32_t column, const Zone* zone) noexcept nogil:
    return (zone.flags & ZONE_HAS_VALUE
            and self.tests.may_pass(column, &zone.low, &zone.high, zone.flags & ZONE_HIGH_IS_PREFIX)) \
        or (zone.flags & ZONE_HAS_NULL and self.tests.passes(column, NULL, 0)) \
        or (zone.flags & ZONE_HAS_NAN and self.tests.may_pass(column, NULL, NULL, False))


cdef bint _exclude_zones(CandidateRows self, int32_t column, uint64_t zone_rows, Cursor entries) noexcept nogil:
    """Exclude the zones of a map's block in which no base cell can pass. Returns False if it is malformed."""
    cdef uint32_t width = self.layout.info.columns[column].width
    cdef uint64_t row = 0, excluded_from
    cdef Zone zone
    if width:
        if cursor_left(&entries) != (self.row_count + zone_rows - 1) // zone_rows * (1 + 2 * width):
            return False
        entries.pos += self.first // zone_rows * (1 + 2 * width)
        row = self.first // zone_rows * zone_rows
    excluded_from = row
    while row < self.end:
        if not read_zone(&entries, width, &zone):
            return False
        if row + zone_rows > self.first and _may_match(self, column, &zone):
            if excluded_from < row:
                _exclude(self, self.bits[column], excluded_from, row)
            excluded_from = row + zone_rows
        row += zone_rows
    _exclude(self, self.bits[column], excluded_from, row)
    return row < self.row_count or cursor_left(&entries) == 0


cdef int _add_file(CandidateRows self, int32_t column, CFileReader file) except -1:
    cdef ZoneMap found
    cdef CachedBlock* block
    cdef bint is_intact
    cdef int status
    if file.type is not self.layout.schema.columns[column].type or file.row_count != self.row_count:
        return 0        # RowSetReader says what is wrong with it
    status = zone_map_open(&found, file.metadata, file.shape.width)
    if status < 0:
        file.fail(FAIL_FORMAT, file.length, b"the zone map in a column file's footer is malformed")
    if status == 0:
        return 0
    if not _may_match(self, column, &found.whole):
        _exclude(self, self.bits[column], 0, self.row_count)
    elif found.block.size:
        with nogil:
            block = file.fetch(found.block)
            is_intact = _exclude_zones(self, column, found.zone_rows, cursor_of(block.data, block.size))
            cached_block_release(block)
        if not is_intact:
            file.fail(FAIL_FORMAT, found.block.offset, b"a zone map is malformed, or does not match the row count")
    return 0


# -- keys --------------------------------------------------------------------------------------------------------------
cdef int64_t _first_row_of(ColumnCursor keys, int64_t leaf) except -1 nogil:
    if leaf == keys.reader.values.count:
        return <int64_t> keys.reader.row_count
    keys.open_leaf(<uint32_t> leaf)
    return <int64_t> keys.block_first


cdef int64_t _leaves_below(ColumnCursor keys, uint64_t row) except -1 nogil:
    """The number of blocks of keys that begin below a row."""
    cdef int64_t low = 0, high = keys.reader.values.count, middle
    if row <= 1 or row >= keys.reader.row_count:
        return <int64_t> row if row <= 1 else high
    while low < high:
        middle = (low + high) >> 1
        if <uint64_t> _first_row_of(keys, middle) < row:
            low = middle + 1
        else:
            high = middle
    return low


cdef int _exclude_keys(CandidateRows self, ColumnCursor keys, KeyIntervals intervals, ByteBuffer* target) except -1 nogil:
    """Exclude the blocks of keys that the key index shows cannot match."""
    cdef int64_t leaf = max(0, _leaves_below(keys, self.first + 1) - 1), end = _leaves_below(keys, self.end), wanted
    cdef uint64_t leaf_rows = self.row_count // keys.reader.values.count + 1, first_row
    cdef const uint8_t* key
    cdef size_t size
    cdef NextKey found
    while leaf < end:
        key = flat_key(&keys.reader.values, <uint32_t> leaf, &size)
        found = intervals.next_key(key, size, target)
        wanted = leaf if found == NEXT_HERE else end if found == NEXT_NOWHERE \
            else min(end, flat_at_or_before(&keys.reader.values, target.data, target.size))
        if wanted > leaf and <uint64_t> (wanted - leaf) * leaf_rows >= SKIPPED_ZONES_MIN * self.zone_rows:
            first_row = <uint64_t> _first_row_of(keys, leaf)
            _exclude(self, <uint64_t> 1 << COLUMNS_MAX, first_row, <uint64_t> _first_row_of(keys, wanted))
        leaf = max(wanted, leaf + 1)
    return 0


# -- deltas ------------------------------------------------------------------------------------------------------------
cdef void _add_change(CandidateRows self, uint64_t* vetoes, const uint8_t* data, size_t size) noexcept nogil:
    """Keep the zone if a change may pass. A cell that does not fit its column passes, so that the scan meets it and raises."""
    cdef Cursor change = cursor_of(data, size)
    cdef ChangeCell cell
    cdef uint8_t type
    cdef uint32_t width
    cdef int32_t column
    if vetoes[0] == 0 or change_open(&change, &type) != DELTA_FINE:
        return
    while change_next(&change, &cell) > 0:
        column = column_of_id(&self.layout.info, cell.column_id)
        if column < 0 or not vetoes[0] & self.bits[column]:
            continue
        width = self.layout.info.columns[column].width
        if (cell.data != NULL and width and cell.size != width) or self.tests.passes(column, cell.data, cell.size):
            vetoes[0] &= ~self.bits[column]


cdef void _add_chain(CandidateRows self, DeltaMemStore store, uint64_t* vetoes, uint32_t ref,
                     uint64_t before) noexcept nogil:
    cdef ChangeNode* node
    while ref and vetoes[0]:
        node = <ChangeNode*> arena_at(&store.arena, ref)
        if node.timestamp < before:
            _add_change(self, vetoes, <const uint8_t*> node + sizeof(ChangeNode), node.change_bytes)
        ref = load_acquire(&node.older)


@cython.final
cdef class CandidateRows:
    """Used by one thread."""
    cdef RowLayout layout
    cdef ColumnTests tests
    cdef uint64_t row_count                 # of the rowset
    cdef uint64_t first, end                # the rows that it knows about
    cdef uint64_t zone_rows
    cdef uint64_t first_zone, end_zone
    cdef uint64_t* vetoes                   # for each zone from first_zone on, the bits of the columns that exclude it
    cdef uint64_t* bits                     # for each column of the layout, its bit, or 0 if it excludes nothing
    cdef int32_t bit_count
    cdef readonly bint excludes_some

    def __cinit__(self, RowLayout layout not None, ColumnTests tests not None, uint64_t row_count, uint64_t first,
                  uint64_t end, uint32_t zone_rows):
        if not first <= end <= row_count <= 0xFFFFFFFF or zone_rows == 0:
            raise InvalidArgument(f"invalid range of rows: {first} to {end} of {row_count}, in zones of {zone_rows}")
        self.layout, self.tests = layout, tests
        self.row_count, self.first, self.end, self.zone_rows = row_count, first, end, zone_rows
        self.first_zone, self.end_zone = first // zone_rows, (end + zone_rows - 1) // zone_rows
        self.vetoes = <uint64_t*> calloc(<size_t> (self.end_zone - self.first_zone) + 1, sizeof(uint64_t))
        self.bits = <uint64_t*> calloc(<size_t> layout.info.column_count + 1, sizeof(uint64_t))
        if self.vetoes == NULL or self.bits == NULL:
            raise MemoryError()

    def __dealloc__(self):
        free(self.vetoes)
        free(self.bits)

    def add_column(self, int32_t column, CFileReader file):
        cdef const ColumnLayout* info
        if not 0 <= column < self.layout.info.column_count:
            raise InvalidArgument(f"column {column} is out of range for {self.layout.info.column_count} columns")
        if self.bit_count == COLUMNS_MAX:
            return
        info = &self.layout.info.columns[column]
        self.bits[column] = <uint64_t> 1 << self.bit_count
        self.bit_count += 1
        if file is not None:
            _add_file(self, column, file)
        elif not self.tests.passes(column, info.read_default.data if info.has_read_default else NULL,
                                   info.read_default.size):
            _exclude(self, self.bits[column], 0, self.row_count)

    def add_keys(self, CFileReader index not None, KeyIntervals intervals not None):
        cdef ColumnCursor keys
        cdef ByteBuffer target
        index.prepare_keys()
        if index.values.count == 0 or self.end - self.first < SKIPPED_ZONES_MIN * self.zone_rows:
            return
        keys = ColumnCursor(index)
        memset(&target, 0, sizeof(target))
        try:
            with nogil:
                _exclude_keys(self, keys, intervals, &target)
        finally:
            buffer_free(&target)

    def doubtful(self, uint64_t first, uint64_t end, columns):
        cdef uint64_t lasting = ~(<uint64_t> 0), low = end, high = end, zone, vetoes
        cdef int32_t column
        _check_range(self, first, end)
        for column in columns:
            if 0 <= column < self.layout.info.column_count:
                lasting &= ~self.bits[column]
        for zone in range(first // self.zone_rows, (end + self.zone_rows - 1) // self.zone_rows):
            vetoes = self.vetoes[zone - self.first_zone]
            if vetoes and not vetoes & lasting:
                low, high = min(low, max(first, zone * self.zone_rows)), min(end, (zone + 1) * self.zone_rows)
        return low, high

    def add_run(self, DeltaRun run not None, Snapshot snapshot not None):
        cdef const Delta* delta
        cdef Py_ssize_t i
        with nogil:
            for i in range(run.first_at(self.first), run.first_at(self.end)):
                delta = &run.deltas[i]
                if snapshot_applied(&snapshot.info, delta.timestamp) != run.undo:
                    _add_change(self, _vetoes_of(self, delta.row), delta.change, delta.change_bytes)

    def add_memory(self, DeltaMemStore store not None, Snapshot snapshot not None, uint64_t first, uint64_t end):
        cdef uint64_t page_end, row
        cdef uint32_t* page
        cdef uint32_t ref
        _check_range(self, first, end)
        end = min(end, <uint64_t> store.row_count)
        with nogil:
            while first < end:
                page = <uint32_t*> load_pointer(<void**> &store.pages[first // PAGE_ROWS])
                page_end = min(end, (first // PAGE_ROWS + 1) * PAGE_ROWS)
                for row in range(first, first if page == NULL else page_end):
                    ref = load_acquire(&page[row % PAGE_ROWS])
                    if ref:
                        _add_chain(self, store, _vetoes_of(self, row), ref, snapshot.info.all_before)
                first = page_end

    def next_batch(self, uint64_t first, uint64_t end, uint64_t rows_max):
        cdef uint64_t zone = first // self.zone_rows, start
        _check_range(self, first, end)
        while zone * self.zone_rows < end and self.vetoes[zone - self.first_zone]:
            zone += 1
        start = min(end, max(first, zone * self.zone_rows))
        kudu_add(&_skipped_rows, <int64_t> (start - first))
        end = start + min(end - start, rows_max)
        while end > start and _vetoes_of(self, end - 1)[0]:
            end = (end - 1) // self.zone_rows * self.zone_rows
        return start, end

    cdef void keep(self, uint64_t first, uint64_t count, uint8_t* picked) noexcept nogil:
        """Clears picked[i] of the rows first + i that are no candidates. They must be rows that it knows about."""
        cdef uint64_t row = first, end, skipped = 0
        while row < first + count:
            end = min(first + count, (row // self.zone_rows + 1) * self.zone_rows)
            if _vetoes_of(self, row)[0]:
                memset(picked + (row - first), 0, <size_t> (end - row))
                skipped += end - row
            row = end
        kudu_add(&_skipped_rows, <int64_t> skipped)
