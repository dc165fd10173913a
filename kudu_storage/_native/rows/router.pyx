"""Routes rows to tablets: computes encoded key columns, hash buckets and ranges in one pass over a batch.

What schema/partition.py says slowly. A batch is split in two passes without the GIL: the first finds each operation's
tablet and size, the second copies it there once, into memory of the right size.

- An operation goes to exactly one tablet, or to none (NOWHERE): no range covers it, or its tablet is not known.
- Operations keep their order within a tablet.
One thread at a time for a batch; a router itself never changes.
"""

# One level of hashing: `count` columns from `first` on in the router's list of columns.
cdef struct Dimension:
    int32_t first
    int32_t count
    uint32_t buckets
    uint32_t seed

# Tablets of one range, by bucket: the last dimension changes fastest.
cdef struct Range:
    size_t start                # of its encoded bounds in the router's bytes
    uint32_t start_bytes
    uint32_t end_bytes          # 0: open
    int32_t first_dimension
    int32_t dimension_count
    int64_t first_tablet

# Where an operation is, and where it goes.
cdef struct Place:
    size_t offset
    uint32_t size
    int32_t tablet              # NOWHERE, SKIPPED
    uint64_t indirect_bytes

cdef enum:
    NOWHERE = -1                # no tablet of the router's has it
    SKIPPED = -2                # not among those asked for
    # Slots for tablets by bucket; a table of more is refused. Kudu's masters stop far below.
    SLOTS_MAX = 1 << 24


cdef class RoutedRows:
    """Operations of one tablet, as a WriteRequestPB carries them."""
    cdef readonly int32_t tablet
    cdef readonly int64_t count
    cdef WireBuffer rows
    cdef WireBuffer indirect
    cdef WireBuffer positions   # i64 each: of the operation in the batch that it came from

    def __len__(self):
        return self.count

    @property
    def rows_data(self):
        """RowOperationsPB.rows"""
        return memoryview(self.rows)

    @property
    def indirect_data(self):
        """RowOperationsPB.indirect_data"""
        return memoryview(self.indirect)

    @property
    def size_bytes(self):
        return self.rows.size + self.indirect.size

    def positions_in_batch(self):
        """Of each operation in the batch that was split, as a view of 64-bit integers."""
        return memoryview(self.positions).cast("q")

    def __repr__(self):
        return f"<RoutedRows of tablet {self.tablet}: {self.count} operations>"


cdef class Router:
    cdef Range* ranges
    cdef int32_t range_count
    cdef Dimension* dimensions
    cdef int32_t* columns           # of all dimensions, then those of the range
    cdef int32_t range_first        # in `columns`
    cdef int32_t range_columns
    cdef int32_t* tablets           # by slot; NOWHERE: not known
    cdef bytes bounds               # of all ranges
    cdef const uint8_t* bound_bytes # its own
    cdef int32_t tablet_count
    cdef int32_t key_count

    def __cinit__(self, int32_t key_count, range_columns not None, ranges not None):
        """
        Args:
            key_count: columns of the table's key.
            range_columns: places of those by whose values ranges are told apart.
            ranges: (start, end, dimensions, tablets) by start; bounds are encoded, an empty end is open. dimensions are
                (columns, buckets, seed); tablets: their numbers by bucket, the last dimension's changing fastest, -1
                for what is not known.
        """
        cdef int32_t i = 0, at = 0, dimension = 0
        cdef int64_t slot = 0
        cdef Range* one
        ranges = list(ranges)
        slots = sum(len(tablets) for *_, tablets in ranges)
        if slots > SLOTS_MAX:
            raise LimitExceeded(f"the table has {slots} tablets, but the limit is {SLOTS_MAX}")
        levels = [level for _, _, dimensions, _ in ranges for level in dimensions]
        self.range_count = <int32_t> len(ranges)
        self.ranges = <Range*> calloc(<size_t> len(ranges) + 1, sizeof(Range))
        self.dimensions = <Dimension*> calloc(<size_t> len(levels) + 1, sizeof(Dimension))
        self.columns = <int32_t*> calloc(<size_t> sum(len(c) for c, _, _ in levels) + <size_t> len(range_columns) + 1, 4)
        self.tablets = <int32_t*> calloc(<size_t> slots + 1, 4)
        if self.ranges == NULL or self.dimensions == NULL or self.columns == NULL or self.tablets == NULL:
            raise MemoryError()
        self.key_count = key_count
        self.tablet_count = 0
        joined = bytearray()
        for start, end, dimensions, tablets in ranges:
            one = &self.ranges[i]
            one.start, one.start_bytes, one.end_bytes = len(joined), len(start), len(end)
            joined += start + end
            one.first_dimension, one.dimension_count = dimension, <int32_t> len(dimensions)
            one.first_tablet = slot
            expected = 1
            for columns, buckets, seed in dimensions:
                self.dimensions[dimension].first = at
                self.dimensions[dimension].count = <int32_t> len(columns)
                self.dimensions[dimension].buckets = buckets
                self.dimensions[dimension].seed = seed
                at = self._take_columns(columns, at)
                expected *= buckets
                dimension += 1
            if expected != len(tablets):
                raise InternalError(f"got {len(tablets)} tablets for {expected} hash buckets")
            for number in tablets:
                self.tablets[slot] = number
                self.tablet_count = max(self.tablet_count, <int32_t> number + 1)
                slot += 1
            i += 1
        self.range_first, self.range_columns = at, <int32_t> len(range_columns)
        self._take_columns(range_columns, at)
        self.bounds = bytes(joined)
        self.bound_bytes = <const uint8_t*> PyBytes_AS_STRING(self.bounds)

    cdef int32_t _take_columns(self, columns, int32_t at) except -1:
        for column in columns:
            if not 0 <= column < self.key_count:
                raise InternalError(f"partition column {column} is not among the {self.key_count} key columns")
            self.columns[at] = column
            at += 1
        return at

    def __dealloc__(self):
        free(self.ranges)
        free(self.dimensions)
        free(self.columns)
        free(self.tablets)

    def split(self, RowBatch batch not None, only=None):
        """(operations by tablet, positions of those that no tablet has).

        Args:
            only: positions in the batch, ascending, as a view of 64-bit integers; default: all operations.
        Raises InvalidArgument for an operation without a whole key.
        """
        cdef _Splitting work = _Splitting(self, batch)
        cdef const int64_t[::1] chosen
        cdef const int64_t* positions = NULL
        cdef int64_t count = 0
        cdef int64_t fault
        if only is not None:
            chosen = only
            count = len(chosen)
            if count:
                positions = &chosen[0]
        with nogil:
            fault = work.find(positions, count, only is None)
        if fault >= 0:
            raise InvalidArgument(f"operation {fault} lacks a value for a key column")
        if fault == -2:
            raise MemoryError()
        return work.put_together()


cdef struct Target:
    int64_t count
    size_t rows
    size_t indirect


cdef class _Splitting:
    cdef Router router
    cdef RowBatch batch
    cdef Place* places
    cdef Target* targets
    cdef ByteBuffer key
    cdef const uint8_t** cells          # of the key, of the operation in hand
    cdef uint64_t* sizes
    cdef int64_t nowhere_count
    cdef bint has_binary                # also an empty byte string has a place in the indirect data

    def __cinit__(self, Router router not None, RowBatch batch not None):
        cdef int32_t i
        self.router, self.batch = router, batch
        for i in range(batch.column_count):
            self.has_binary = self.has_binary or batch.columns[i].width == 0
        self.places = <Place*> malloc((<size_t> batch.count + 1) * sizeof(Place))
        self.targets = <Target*> calloc(<size_t> router.tablet_count + 1, sizeof(Target))
        self.cells = <const uint8_t**> calloc(<size_t> router.key_count + 1, sizeof(uint8_t*))
        self.sizes = <uint64_t*> calloc(<size_t> router.key_count + 1, 8)
        if self.places == NULL or self.targets == NULL or self.cells == NULL or self.sizes == NULL:
            raise MemoryError()

    def __dealloc__(self):
        free(self.places)
        free(self.targets)
        free(self.cells)
        free(self.sizes)
        buffer_free(&self.key)

    # -- where each goes ---------------------------------------------------------------------------------------------
    cdef int64_t find(self, const int64_t* only, int64_t only_count, bint all_rows) noexcept nogil:
        """-1: found; -2: out of memory; else the number of an operation without a whole key."""
        cdef int64_t row, next_only = 0
        cdef size_t offset = 0
        cdef Place* place
        cdef bint whole_key
        for row in range(self.batch.count):
            place = &self.places[row]
            place.offset = offset
            whole_key = self.measure(place)
            offset += place.size
            if not all_rows:
                if next_only == only_count or only[next_only] != row:
                    place.tablet = SKIPPED
                    continue
                next_only += 1
            if not whole_key:
                return row
            place.tablet = self.tablet_of()
            if self.key.failed:
                return -2
            if place.tablet >= 0:
                self.targets[place.tablet].count += 1
                self.targets[place.tablet].rows += place.size
                self.targets[place.tablet].indirect += place.indirect_bytes
            else:
                self.nowhere_count += 1
        return -1

    cdef bint measure(self, Place* place) noexcept nogil:
        """The operation's bytes, and pointers to the cells of its key. False: one is not set."""
        cdef const uint8_t* at = self.batch.rows.data + place.offset
        cdef const uint8_t* is_set = at + 1
        cdef const uint8_t* is_null = is_set + self.batch.bitmap_bytes if self.batch.has_nullable else NULL
        cdef const uint8_t* cell = is_set + self.batch.bitmap_bytes * (2 if self.batch.has_nullable else 1)
        cdef int32_t i
        cdef uint32_t width
        cdef uint64_t[2] slice_
        cdef bint whole = True
        place.indirect_bytes = 0
        for i in range(self.batch.column_count):
            if not bit_is_set(is_set, i) or (is_null != NULL and bit_is_set(is_null, i)):
                whole = whole and i >= self.router.key_count
                continue
            width = self.batch.columns[i].width
            if width == 0:
                memcpy(slice_, cell, SLICE_BYTES)
                place.indirect_bytes += slice_[1]
            if i < self.router.key_count:
                self.cells[i] = cell if width else self.batch.indirect.data + slice_[0]
                self.sizes[i] = width if width else slice_[1]
            cell += width if width else SLICE_BYTES
        place.size = <uint32_t> (cell - at)
        return whole

    cdef int32_t tablet_of(self) noexcept nogil:
        cdef const Range* one
        cdef const Dimension* dimension
        cdef int32_t i
        cdef int64_t slot = 0
        one = self.range_of()
        if one == NULL:
            return NOWHERE
        for i in range(one.dimension_count):
            dimension = &self.router.dimensions[one.first_dimension + i]
            slot = slot * dimension.buckets + <int64_t> (self.hash_of(dimension) % dimension.buckets)
        return self.router.tablets[one.first_tablet + slot]

    cdef const Range* range_of(self) noexcept nogil:
        """The last range that begins at or before the row, if the row is within it."""
        cdef int32_t low = 0, high = self.router.range_count, middle
        cdef const uint8_t* bounds = self.router.bound_bytes
        cdef const Range* one
        if self.router.range_count == 0:
            return NULL
        if self.router.range_count == 1 and self.router.ranges[0].start_bytes == 0 and self.router.ranges[0].end_bytes == 0:
            return &self.router.ranges[0]
        self.encode(self.router.range_first, self.router.range_columns)
        while low < high:
            middle = (low + high) >> 1
            one = &self.router.ranges[middle]
            if compare_key(&self.key, bounds + one.start, one.start_bytes) >= 0:
                low = middle + 1
            else:
                high = middle
        if low == 0:
            return NULL
        one = &self.router.ranges[low - 1]
        if one.end_bytes and compare_key(&self.key, bounds + one.start + one.start_bytes, one.end_bytes) >= 0:
            return NULL
        return one

    cdef uint64_t hash_of(self, const Dimension* dimension) noexcept nogil:
        cdef int32_t column = self.router.columns[dimension.first]
        if dimension.count == 1 and self.batch.columns[column].width == 0:
            return murmur2_64(self.cells[column], self.sizes[column], dimension.seed)
        self.encode(dimension.first, dimension.count)
        return murmur2_64(self.key.data, self.key.size, dimension.seed)

    cdef void encode(self, int32_t first, int32_t count) noexcept nogil:
        """These columns as a key: `key.failed` when out of memory."""
        cdef int32_t i, column
        self.key.size = 0
        for i in range(count):
            column = self.router.columns[first + i]
            append_key_cell(&self.key, self.cells[column], self.batch.columns[column].width, self.sizes[column],
                            i == count - 1)

    # -- by tablet ---------------------------------------------------------------------------------------------------
    cdef object put_together(self):
        cdef int32_t i
        cdef int64_t row
        cdef dict found = {}
        cdef list nowhere = []
        for i in range(self.router.tablet_count):
            if self.targets[i].count:
                found[i] = self._room_for(i)
        if self.nowhere_count:
            for row in range(self.batch.count):
                if self.places[row].tablet == NOWHERE:
                    nowhere.append(row)
        self._copy(found)
        return list(found.values()), nowhere

    cdef RoutedRows _room_for(self, int32_t tablet):
        cdef RoutedRows routed = RoutedRows()
        cdef Target* target = &self.targets[tablet]
        cdef size_t positions = <size_t> target.count * 8
        routed.tablet, routed.count = tablet, target.count
        routed.rows, routed.indirect, routed.positions = WireBuffer(), WireBuffer(), WireBuffer()
        if routed.rows.extend(target.rows, target.rows) == NULL \
                or (target.indirect and routed.indirect.extend(target.indirect, target.indirect) == NULL) \
                or routed.positions.extend(positions, positions) == NULL:
            raise MemoryError()
        target.count, target.rows, target.indirect = 0, 0, 0
        return routed

    cdef int _copy(self, dict found) except -1:
        cdef int32_t i
        cdef RoutedRows routed
        cdef uint8_t** outs = <uint8_t**> calloc(3 * <size_t> self.router.tablet_count + 1, sizeof(uint8_t*))
        if outs == NULL:
            raise MemoryError()
        for i, routed in found.items():
            outs[3 * i], outs[3 * i + 1], outs[3 * i + 2] = routed.rows.data, routed.indirect.data, routed.positions.data
        with nogil:
            self.copy(outs)
        free(outs)
        return 0

    cdef void copy(self, uint8_t** outs) noexcept nogil:
        cdef int64_t row
        cdef const Place* place
        cdef Target* target
        for row in range(self.batch.count):
            place = &self.places[row]
            if place.tablet < 0:
                continue
            target = &self.targets[place.tablet]
            memcpy(outs[3 * place.tablet + 2] + 8 * target.count, &row, 8)
            memcpy(outs[3 * place.tablet] + target.rows, self.batch.rows.data + place.offset, place.size)
            if self.has_binary:
                self.copy_indirect(outs[3 * place.tablet] + target.rows, outs[3 * place.tablet + 1], target)
            target.rows += place.size
            target.count += 1

    cdef void copy_indirect(self, uint8_t* operation, uint8_t* out, Target* target) noexcept nogil:
        """The operation's byte strings; its cells are made to point at them."""
        cdef const uint8_t* is_set = operation + 1
        cdef const uint8_t* is_null = is_set + self.batch.bitmap_bytes if self.batch.has_nullable else NULL
        cdef uint8_t* cell = operation + 1 + self.batch.bitmap_bytes * (2 if self.batch.has_nullable else 1)
        cdef int32_t i
        cdef uint64_t[2] slice_
        for i in range(self.batch.column_count):
            if not bit_is_set(is_set, i) or (is_null != NULL and bit_is_set(is_null, i)):
                continue
            if self.batch.columns[i].width:
                cell += self.batch.columns[i].width
                continue
            memcpy(slice_, cell, SLICE_BYTES)
            if slice_[1]:
                memcpy(out + target.indirect, self.batch.indirect.data + slice_[0], slice_[1])
            slice_[0] = target.indirect
            target.indirect += slice_[1]
            memcpy(cell, slice_, SLICE_BYTES)
            cell += SLICE_BYTES
