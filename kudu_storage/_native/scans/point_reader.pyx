"""Rows of a tablet by key, at a snapshot: from the MemRowSets, newest first, then from flushed rowsets that may have the key.

- A key is live in one store at most at any snapshot: the first live row is the row.
- The GIL is held but where a file is read, and for a moment now and then in get_many(): to let go of it and wait for one's
  turn again takes longer than a lookup in memory. So threads read beside each other without a lock, and may share all objects
  here.
- The only Python objects made for a row are its key and what is returned.
"""

cdef extern from "Python.h":
    long long PyLong_AsLongLongAndOverflow(object number, int* overflow) except? -1

cdef enum:
    KEYS_A_TURN = 256               # of get_many(), between two offers of the GIL; and of one find()
    SKIPPED_ROWS_MAX = 1024         # that read() finds deleted before it gives up
    BLOCK_BYTES = 1 << 20           # of byte strings, after which find() takes no further key

cdef enum ValueWay:
    WAY_GENERAL = 0
    WAY_INTEGER = 1
    WAY_TEXT = 2


# A key of get_many().
cdef struct Asked:
    const uint8_t* key
    size_t size
    Py_ssize_t place


cdef int _by_key(const void* one, const void* other) noexcept nogil:
    cdef const Asked* a = <const Asked*> one
    cdef const Asked* b = <const Asked*> other
    return compare_bytes(a.key, a.size, b.key, b.size)


cdef int _in_key_order(list keys, Asked* asked) except -1:
    """The list keeps the bytes."""
    cdef Py_ssize_t i, count = len(keys)
    for i in range(count):
        asked[i].key = <const uint8_t*> PyBytes_AS_STRING(keys[i])
        asked[i].size = <size_t> PyBytes_GET_SIZE(keys[i])
        asked[i].place = i
    with nogil:
        qsort(asked, <size_t> count, sizeof(Asked), _by_key)
    return 0


cdef class KeyedStores:
    """The stores of a tablet, arranged for lookups by key.

    Args:
        memory: MemRowSets, shared or frozen, oldest first.
        rowsets: DiskRowSets; what they make of themselves with stored_rows() is asked for when a key may be in one.
        layout: the columns wanted.
    """
    cdef readonly RowLayout layout
    cdef tuple memory               # newest first
    cdef tuple rowsets
    # By first key, once asked for:
    cdef list places                # StoredRows, or a DiskRowSet that was not asked yet
    cdef KeyRange* ranges
    cdef Py_ssize_t count

    def __init__(self, memory, rowsets, RowLayout layout not None):
        self.layout = layout
        self.memory = tuple(reversed(memory))
        self.rowsets = tuple(rowsets)

    def __dealloc__(self):
        free(self.ranges)

    cdef int _lay_out(self) except -1:
        """Done when first needed: most views are replaced before a read by key."""
        cdef list places = sorted([r for r in self.rowsets if r.row_count], key=_first_key)
        cdef KeyRange* ranges = <KeyRange*> calloc(<size_t> len(places) + 1, sizeof(KeyRange))
        cdef bytes low, high
        cdef Py_ssize_t i
        if ranges == NULL:
            raise MemoryError()
        for i in range(len(places)):
            low, high = places[i].min_key, places[i].max_key        # kept by the rowsets, and these by `rowsets`
            ranges[i].low, ranges[i].low_bytes = <const uint8_t*> PyBytes_AS_STRING(low), <size_t> PyBytes_GET_SIZE(low)
            ranges[i].high, ranges[i].high_bytes = <const uint8_t*> PyBytes_AS_STRING(high), <size_t> PyBytes_GET_SIZE(high)
        ranges_link(ranges, len(places))
        if self.places is None:
            self.ranges, self.count, self.places = ranges, len(places), places
        else:                           # another thread came first, and may be reading them
            free(ranges)
        return 0

    cdef int _release(self) except -1:
        """Release the blocks that lookups have kept."""
        for found in self.places or ():
            if isinstance(found, StoredRows):
                (<StoredRows> found).release()
        return 0

    cdef StoredRows _rows_at(self, Py_ssize_t place, bint waits):
        found = self.places[place]
        if not isinstance(found, StoredRows):
            found = self.places[place] = found.stored_rows(self.layout, waits=waits)
        return found


def _first_key(rowset):
    return rowset.min_key, rowset.id


cdef class PointReader:
    """Reads single rows by primary key.

    Args:
        layout: the tablet's columns; a row comes out with all of them.
        row_type: a subclass of tuple without state of its own.
        waits: whether files are read. Otherwise a row that needs one raises BlockingIOError.
    """
    cdef readonly RowLayout layout
    cdef object row_type
    cdef readonly object keys       # KeyEncoder
    cdef uint32_t key_width        # of a key that is one plain integer, else 0
    cdef list described
    cdef list kinds
    cdef ValueWay* ways             # by column
    cdef int32_t column_count
    cdef list places                # in the layout, of the columns that come out
    cdef bint waits                 # for files; else BlockingIOError

    def __init__(self, RowLayout layout not None, row_type, *, bint waits=True):
        cdef int32_t i
        if self.ways != NULL:
            raise InvalidArgument("the reader was initialized twice")
        self.layout = layout
        self.row_type = row_type
        self.waits = waits
        self.keys = KeyEncoder(layout)
        self.described = list(layout.schema)
        self.kinds = [column.type.name for column in self.described]
        self.column_count = layout.info.column_count
        self.places = list(range(self.column_count))
        self.ways = <ValueWay*> calloc(<size_t> self.column_count + 1, sizeof(ValueWay))
        if self.ways == NULL:
            raise MemoryError()
        for i in range(self.column_count):
            if self.kinds[i] in ("INT8", "INT16", "INT32", "INT64"):
                self.ways[i] = WAY_INTEGER
            elif self.kinds[i] in ("STRING", "VARCHAR"):
                self.ways[i] = WAY_TEXT
        if layout.info.key_count == 1 and self.ways[0] == WAY_INTEGER:
            self.key_width = layout.info.columns[0].width

    def __dealloc__(self):
        free(self.ways)

    # -- what Python calls -----------------------------------------------------------------------------------------
    def get(self, KeyedStores stores not None, Snapshot snapshot not None, key):
        return self._find(stores, &snapshot.info, self._encode(key), True, None)

    def contains(self, KeyedStores stores not None, Snapshot snapshot not None, key):
        return self._find(stores, &snapshot.info, self._encode(key), False, None) is not None

    def get_many(self, KeyedStores stores not None, Snapshot snapshot not None, keys not None):
        cdef list encoded = [self._encode(key) for key in keys]
        cdef list found = [None] * len(encoded)
        cdef Asked* asked = <Asked*> calloc(<size_t> len(encoded) + 1, sizeof(Asked))
        cdef bint keeps = len(stores.rowsets) < min(len(encoded), KEYS_A_TURN)      # else few keys share a block
        cdef Py_ssize_t i
        if asked == NULL:
            raise MemoryError()
        try:
            _in_key_order(encoded, asked)
            for i in range(len(encoded)):
                found[asked[i].place] = self._find(stores, &snapshot.info, <bytes> encoded[asked[i].place], True, None,
                                                   keeps)
                if i % KEYS_A_TURN == KEYS_A_TURN - 1:
                    PyErr_CheckSignals()
                    with nogil:
                        pass
        finally:
            free(asked)
            if keeps:
                stores._release()
        return found

    # -- keys ------------------------------------------------------------------------------------------------------
    cdef bytes _encode(self, key):
        """Of a value, a sequence of values, or a mapping by column name."""
        cdef long long number
        cdef int overflow = 0
        cdef uint8_t[8] encoded
        cdef size_t i
        if self.key_width and PyLong_CheckExact(key):
            number = PyLong_AsLongLongAndOverflow(key, &overflow)
            if not overflow and (self.key_width == 8
                                 or -(1LL << (8 * self.key_width - 1)) <= number < 1LL << (8 * self.key_width - 1)):
                for i in range(self.key_width):
                    encoded[i] = <uint8_t> (number >> (8 * (self.key_width - 1 - i)))
                encoded[0] ^= 0x80
                return PyBytes_FromStringAndSize(<const char*> encoded, self.key_width)
        return self.keys.encode(key)

    # -- rows ------------------------------------------------------------------------------------------------------
    cdef object _find(self, KeyedStores stores, const SnapshotInfo* snapshot, bytes key, bint wanted, ColumnBlock into,
                      bint keeps=False):
        """The row, or None. Not `wanted`: anything but None, if there is one. `into` is for a BlockReader.

        With `keeps`, each rowset holds its last filter and block of keys for the next key.
        """
        cdef FoundCell* cells
        cdef MemRowSet rows
        if stores.layout is not self.layout:
            raise InvalidArgument("the reader belongs to a different row layout")
        # Its own for each call: making values may run other Python code.
        cells = <FoundCell*> calloc(<size_t> self.column_count + 1, sizeof(FoundCell))
        if cells == NULL:
            raise MemoryError()
        try:
            for rows in stores.memory:
                if rows.row_count and find_in_memory(rows, &self.layout.info, snapshot, key, cells):
                    return self._row(cells, None, 0, into) if wanted else True
            return self._find_on_disk(stores, snapshot, key, cells, wanted, into, keeps)
        finally:
            free(cells)

    cdef object _find_on_disk(self, KeyedStores stores, const SnapshotInfo* snapshot, bytes key, FoundCell* cells,
                              bint wanted, ColumnBlock into, bint keeps):
        cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        cdef uint64_t key_hash
        cdef Py_ssize_t place
        cdef int64_t row
        cdef StoredRows rows
        if stores.places is None:
            stores._lay_out()
        place = ranges_end(stores.ranges, stores.count, data, size)
        if place == 0:
            return None
        key_hash = city_hash64(data, size)
        while place and ranges_reach(stores.ranges, place - 1, data, size):
            place -= 1
            rows = stores._rows_at(place, self.waits)
            row = rows.find(data, size, key_hash, self.waits, keeps)
            if row >= 0:
                found = self._read(rows, <uint64_t> row, snapshot, cells, wanted, into)
                if found is not None:
                    return found
        return None

    cdef object _read(self, StoredRows rows, uint64_t row, const SnapshotInfo* snapshot, FoundCell* cells, bint wanted,
                      ColumnBlock into):
        """None: it is dead at the snapshot."""
        cdef RowDeltas deltas
        memset(&deltas, 0, sizeof(RowDeltas))
        memset(cells, 0, <size_t> self.column_count * sizeof(FoundCell))        # CELL_UNSET
        try:
            if not rows.settle(row, snapshot, &deltas, cells, self.waits):
                return None
            return self._row(cells, rows, row, into) if wanted else True
        finally:
            row_deltas_free(&deltas)

    cdef object _row(self, const FoundCell* cells, StoredRows rows, uint64_t row, ColumnBlock into):
        """The cells as values; those unset are read from the base data of `rows`."""
        cdef object made = new_row_tuple(self.row_type, self.column_count)
        cdef object value
        cdef FoundCell cell
        cdef CellOwner owner
        cdef bint prefetches = self.waits
        cdef int32_t i
        owner.unpacked, owner.read = NULL, NULL
        for i in range(self.column_count):
            cell = cells[i]
            try:
                if cell.state == CELL_UNSET and not rows.unpacked_cell(i, row, &cell, &owner):
                    if prefetches:
                        self._prefetch(cells, rows, row, i + 1)
                        prefetches = False
                    rows.read_cell(i, row, &cell, &owner, self.waits)
                value = None if cell.state == CELL_NULL else self._value(i, &cell)
            finally:
                cell_owner_release(&owner)
            Py_INCREF(value)
            PyTuple_SET_ITEM(made, i, value)
        return made

    cdef int _prefetch(self, const FoundCell* cells, StoredRows rows, uint64_t row, int32_t first) except -1:
        """Start reading the base cells of the columns from `first` on, so that the disk serves them together."""
        cdef int32_t place
        for place in self.places[first:]:
            if cells[place].state == CELL_UNSET:
                rows.prefetch_cell(place, row)
        return 0

    cdef object _value(self, int32_t i, const FoundCell* cell):
        """As ColumnBlock.to_tuples() gives it."""
        cdef ColumnBuffers column
        cdef int32_t[2] offsets
        cdef uint32_t width = self.layout.info.columns[i].width
        cdef uint64_t number = 0
        if width and cell.size != width:            # a default that the superblock tells
            raise BadFormat(f"a cell of column {self.described[i].name!r} has the wrong size: {cell.size} bytes")
        if self.ways[i] == WAY_INTEGER:
            memcpy(&number, cell.data, width)
            return <int64_t> (number << (64 - 8 * width)) >> (64 - 8 * width)
        if self.ways[i] == WAY_TEXT:
            return PyUnicode_DecodeUTF8(<const char*> cell.data, cell.size, "surrogateescape") if cell.size else ""
        memset(&column, 0, sizeof(ColumnBuffers))
        column.width = width
        if width:
            column.kind, column.values = KIND_FIXED, <uint8_t*> cell.data
        else:
            offsets[0], offsets[1] = 0, <int32_t> cell.size
            column.kind, column.offsets, column.data, column.data_bytes = KIND_BINARY, offsets, <uint8_t*> cell.data, cell.size
        return value_at(&column, 0, self.kinds[i], self.described[i])


cdef class CellReader(PointReader):
    """Gives one raw cell of a row, and reads no other column's file. Unlike the other readers, it serves one thread."""
    cdef int32_t column

    def __init__(self, RowLayout layout not None):
        super().__init__(layout, tuple)

    def read(self, KeyedStores stores not None, Snapshot snapshot not None, bint waits, bytes key not None, int32_t column):
        if column >= self.column_count:
            raise InvalidArgument(f"the table has no column {column}")
        self.waits, self.column = waits, column
        return self._find(stores, &snapshot.info, key, True, None)

    cdef object _row(self, const FoundCell* cells, StoredRows rows, uint64_t row, ColumnBlock into):
        cdef list made = [Ellipsis] * self.column_count
        cdef int32_t i = self.column
        cdef FoundCell cell
        cdef CellOwner owner
        if i < 0:
            return made
        cell, owner.unpacked, owner.read = cells[i], NULL, NULL
        try:
            if cell.state == CELL_UNSET and not rows.unpacked_cell(i, row, &cell, &owner):
                rows.read_cell(i, row, &cell, &owner, self.waits)
            made[i] = None if cell.state == CELL_NULL else PyBytes_FromStringAndSize(<const char*> cell.data, cell.size)
        finally:
            cell_owner_release(&owner)
        return made


cdef class RowComparer(PointReader):
    """Compares stored rows with the cells of encoded row operations. It serves one thread."""
    cdef Projection projection
    cdef RowScratch scratch
    cdef list positions             # of the compared columns in the operations' schema

    def __init__(self, Projection projection not None, positions, *, bint waits):
        super().__init__(projection.layout, tuple, waits=waits)
        self.projection, self.positions, self.scratch = projection, list(positions), RowScratch()
        if not all([0 <= position < projection.info.client_count for position in self.positions]):
            raise BadFormat("the expected rows have an unknown column")
        self.places = [projection.info.tablet_column[<int32_t> position] for position in self.positions]
        self.scratch.reserve(max(self.column_count, 1))

    def doubtful(self, KeyedStores stores not None, Snapshot snapshot not None, bytes rows not None,
                 bytes indirect_data not None, dict pending not None):
        cdef Cursor cursor = cursor_of(rows, len(rows))
        cdef DecodedRow* row = &self.scratch.row
        cdef Slice indirect
        cdef int64_t number = 0, counter = 0
        cdef int32_t place
        cdef dict found = {}
        indirect.data, indirect.size = indirect_data, len(indirect_data)
        row.indirect_bytes = 0
        try:
            while cursor_left(&cursor):
                if decode_row(&cursor, indirect, &self.projection.info, &self.layout.info, row, &counter) != DECODE_OK:
                    raise BadFormat(f"expected row {number} of the write cannot be decoded")
                for place in self.places:
                    if row.states[place] == CELL_UNSET:
                        raise BadFormat(f"expected row {number} of the write lacks a cell")
                key = PyBytes_FromStringAndSize(<const char*> row.key, row.key_size)
                if key in pending or not self._find(stores, &snapshot.info, key, True, None, True):
                    found[number] = tuple(zip(self.positions, [self._expected(place) for place in self.places]))
                number += 1
                if number % (8 * KEYS_A_TURN) == 0:
                    with nogil:
                        pass
        finally:
            stores._release()
        return found

    cdef bytes _expected(self, int32_t place):
        cdef const DecodedRow* row = &self.scratch.row
        return None if row.states[place] == CELL_NULL else row.cells[place][:row.sizes[place]]

    cdef object _row(self, const FoundCell* cells, StoredRows rows, uint64_t row, ColumnBlock into):
        """Whether the row has the bytes of the decoded one."""
        cdef const DecodedRow* expected = &self.scratch.row
        cdef FoundCell cell
        cdef CellOwner owner
        cdef int32_t i
        for i in self.places:
            cell, owner.unpacked, owner.read = cells[i], NULL, NULL
            try:
                if cell.state == CELL_UNSET and not rows.unpacked_cell(i, row, &cell, &owner):
                    rows.read_cell(i, row, &cell, &owner, self.waits)
                if cell.state != expected.states[i] or (cell.state == CELL_SET and (
                        cell.size != expected.sizes[i] or (cell.size and memcmp(cell.data, expected.cells[i], cell.size)))):
                    return False
            finally:
                cell_owner_release(&owner)
        return True


cdef class BlockReader(PointReader):
    """Gives rows as a block. Only the files of the named columns are read."""
    cdef readonly object schema

    def __init__(self, RowLayout layout not None, names, *, bint waits):
        super().__init__(layout, tuple)
        self.schema = layout.schema.project(names)
        self.places = [layout.schema.find(name) for name in names]
        self.waits = waits

    def find(self, KeyedStores stores not None, Snapshot snapshot not None, list keys not None, size_t first=0):
        cdef size_t at = first, end = min(<size_t> len(keys), first + KEYS_A_TURN)
        cdef ColumnBlock block = self._new_block(<int64_t> (end - min(first, end)))
        while at < end and not _is_full(block.buffers):
            self._find(stores, &snapshot.info, <bytes?> keys[at], True, block)
            at += 1
        return block, at

    def read(self, StoredRows rows not None, Snapshot snapshot not None, uint64_t first, uint64_t end, int64_t limit):
        cdef ColumnBlock block
        cdef FoundCell* cells
        cdef CachedBlock** held
        cdef uint64_t row
        cdef int32_t i
        if rows.layout is not self.layout or not first <= end <= <uint64_t> rows.row_count or limit < 0:
            raise InvalidArgument(f"cannot read {limit} of the rows {first} to {end} of this rowset")
        block = self._new_block(min(limit, <int64_t> (end - first)))
        cells = <FoundCell*> calloc(<size_t> self.column_count + 1, sizeof(FoundCell))
        held = <CachedBlock**> calloc(<size_t> self.column_count + 1, sizeof(CachedBlock*))
        try:
            if cells == NULL or held == NULL:
                raise MemoryError()
            for row in range(first, end):
                if block.buffers.row_count == limit:
                    break
                if row - first > <uint64_t> (limit + SKIPPED_ROWS_MAX) or _is_full(block.buffers):
                    raise BlockingIOError()
                self._read_next(rows, row, &snapshot.info, cells, held, block)
        finally:
            for i in range(self.column_count if held != NULL else 0):
                cached_block_release(held[i])
            free(cells)
            free(held)
        return block

    cdef int _read_next(self, StoredRows rows, uint64_t row, const SnapshotInfo* snapshot, FoundCell* cells,
                        CachedBlock** held, ColumnBlock into) except -1:
        """Appends the row if it is live. `held` keeps each column's unpacked block for the rows after it."""
        cdef RowDeltas deltas
        cdef CFileReader file
        cdef int32_t place
        memset(&deltas, 0, sizeof(RowDeltas))
        memset(cells, 0, <size_t> self.column_count * sizeof(FoundCell))        # CELL_UNSET
        try:
            if not rows.settle(row, snapshot, &deltas, cells, self.waits):
                return 0
            for place in self.places:
                file = rows.files[place]
                if cells[place].state == CELL_UNSET and file is not None:
                    _hold_block(file, row, &held[place], self.waits)
                    unpacked_cell(unpacked_of(held[place]), row - unpacked_of(held[place]).first_row, &cells[place])
            self._row(cells, rows, row, into)
        finally:
            row_deltas_free(&deltas)
        return 0

    cdef ColumnBlock _new_block(self, int64_t row_capacity):
        cdef ColumnBlock made = ColumnBlock.blank()
        cdef const ColumnLayout* info
        cdef int32_t i
        made.buffers, made.schema = block_new(<int32_t> len(self.places), row_capacity), self.schema
        if made.buffers == NULL:
            raise MemoryError()
        for i in range(made.buffers.column_count):
            info = &self.layout.info.columns[<int32_t> self.places[i]]
            if block_init_column(made.buffers, i, KIND_FIXED if info.width else KIND_BINARY, info.width, info.nullable) < 0:
                raise MemoryError()
        return made

    cdef object _row(self, const FoundCell* cells, StoredRows rows, uint64_t row, ColumnBlock into):
        """Appends it to a block that has room."""
        cdef FoundCell cell
        cdef CellOwner owner
        cdef bint prefetches = self.waits
        cdef int32_t i, place
        if into is None:
            raise InvalidArgument("a block reader gives rows through find() only")
        owner.unpacked, owner.read = NULL, NULL
        for i in range(into.buffers.column_count):
            place = self.places[i]
            cell = cells[place]
            try:
                if cell.state == CELL_UNSET and not rows.unpacked_cell(place, row, &cell, &owner):
                    if prefetches:
                        self._prefetch(cells, rows, row, i + 1)
                        prefetches = False
                    rows.read_cell(place, row, &cell, &owner, self.waits)
                self._put(into.buffers, i, &self.layout.info.columns[place], &cell)
            finally:
                cell_owner_release(&owner)
        into.buffers.row_count += 1
        return into

    cdef int _put(self, BlockBuffers* block, int32_t i, const ColumnLayout* info, const FoundCell* cell) except -1:
        cdef ColumnBuffers* column = &block.columns[i]
        cdef int64_t row = block.row_count
        cdef bint is_null = cell.state == CELL_NULL
        if not info.nullable if is_null else info.width and cell.size != info.width:
            raise BadFormat(f"a stored cell does not match the type of column {self.schema.columns[i].name!r}")
        if is_null:
            column.validity[row >> 3] &= ~(<uint8_t> (1 << (row & 7)))
            column.null_count += 1
        elif info.width:
            memcpy(column.values + row * info.width, cell.data, info.width)
        elif block_append_bytes(column, cell.data, cell.size) < 0:
            raise MemoryError()
        if not info.width:
            column.offsets[row + 1] = <int32_t> column.data_bytes
        return 0


cdef int _hold_block(CFileReader file, uint64_t row, CachedBlock** held, bint unpacks) except -1:
    """Make `held` the unpacked block of the row.

    Raises BlockingIOError unless the cache has it, or its body to unpack, or the thread's allowance covers reading it.
    """
    cdef int64_t index
    cdef BlockPointer pointer
    cdef ColumnCursor cursor
    if held[0] != NULL and row - unpacked_of(held[0]).first_row < unpacked_of(held[0]).row_count:
        return 0
    index = block_of_row(file, row)
    pointer = flat_pointer(&file.positions, <unsigned int> index)
    cached_block_release(held[0])
    held[0] = unpacked_find(file, pointer.offset)
    if held[0] == NULL and unpacks and is_cached(file, pointer.offset):
        cursor = ColumnCursor(file)
        with nogil:
            held[0] = unpacked_open(cursor, pointer, index)
    elif held[0] == NULL and thread_has_allowance():
        cursor = ColumnCursor(file)
        cursor.open_block(pointer, index)       # so that the next call is its second visit
        held[0] = unpacked_open(cursor, pointer, index)
    if held[0] == NULL or row - unpacked_of(held[0]).first_row >= unpacked_of(held[0]).row_count:
        raise BlockingIOError()
    return 0


cdef bint _is_full(const BlockBuffers* block) noexcept nogil:
    cdef size_t size = 0
    cdef int32_t i
    for i in range(block.column_count):
        size += block.columns[i].data_bytes
    return size >= BLOCK_BYTES
