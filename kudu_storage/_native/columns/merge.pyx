"""Merges streams of column blocks that are sorted by primary key. Pure: it knows neither files nor snapshots.

- The keys of a block rise; one that does not is an error, never a row out of place.
- A key comes out once. Two sources with the same key contradict each other, but in a diff scan, where at most one of
  them may be live at the end: a dead one gives way.
- A block that lies below all other sources, and needs no column cut off, is handed on as it is, unless it is one of a
  diff scan's many small ones.

A tree of losers finds each next row in log2(sources) comparisons of the keys' first eight bytes. A source that keeps
winning gives a whole run of rows. The rows are noted as picks, and then copied column by column.
"""

cdef enum:
    BINARY_BYTES_MAX = 1 << 20          # of one block that is put together here
    DIFF_ROWS_MIN = 1024                # of a diff scan's block that is handed on
    PREFIX_BYTES = 8
    PICKS_MAX = 128                     # that are copied together
    PICKED_BYTES_MAX = 256 << 10        # with large cells there are fewer, so that a block ends near BINARY_BYTES_MAX
    WINS_BEFORE_RUN = 4                 # after so many wins in a row, the source's whole run is looked for

cdef enum Step:
    STEP_FULL = 0                       # the block has enough rows
    STEP_REFILL = 1                     # `wanted` needs its next block
    STEP_END = 2
    STEP_MEMORY = 3
    STEP_TWICE = 4                      # two sources have the key of `wanted`

cdef struct MergeKeyColumn:
    int32_t column
    bint last

cdef struct MergeSource:
    const BlockBuffers* block           # NULL: not begun, or ended
    int64_t row                         # the next one
    int64_t row_count
    int64_t row_bytes_max               # no row of the block has more bytes in binary cells
    # The keys of the block's rows. A source that is not begun has one key, its lower bound.
    ByteBuffer prefixes                 # uint64_t each: the first bytes of the encoded key, big-endian, padded with zeros
    ByteBuffer keys                     # encoded, back to back; not used if prefixes are whole keys
    ByteBuffer ends                     # size_t each, 0 first
    bint begun
    bint ended
    bint is_tied                        # it has met another source with the same key

# A source in the tree, with the prefix of the key that it stands at.
cdef struct Player:
    uint64_t prefix
    int64_t source

# Consecutive rows of one source that come out next.
cdef struct Pick:
    const ColumnBuffers* columns
    int32_t row
    int32_t count


# -- keys of a block ---------------------------------------------------------------------------------------------------
cdef int _append_fixed_key(ByteBuffer* keys, const uint8_t* value, uint32_t width) noexcept nogil:
    cdef uint32_t i
    cdef uint8_t* out
    if buffer_reserve(keys, width):
        return -1
    out = keys.data + keys.size
    for i in range(width):
        out[i] = value[width - 1 - i]
    out[0] ^= 0x80
    keys.size += width
    return 0


cdef int _append_binary_key(ByteBuffer* keys, const uint8_t* value, size_t size, bint last) noexcept nogil:
    cdef size_t i
    cdef uint8_t* out
    if buffer_reserve(keys, size if last else 2 * size + 2):
        return -1
    out = keys.data + keys.size
    if last:
        if size:
            memcpy(out, value, size)
        keys.size += size
        return 0
    for i in range(size):
        out[0] = value[i]
        out += 1
        if value[i] == 0:
            out[0] = 1
            out += 1
    out[0] = 0
    out[1] = 0
    keys.size = <size_t> (out + 2 - keys.data)
    return 0


cdef int _encode_keys(const BlockBuffers* block, const MergeKeyColumn* columns, int32_t key_count, ByteBuffer* keys,
                      ByteBuffer* ends) noexcept nogil:
    """Source of the encoding: schema/keys.py."""
    cdef int64_t row
    cdef int32_t i
    cdef int status
    cdef const ColumnBuffers* column
    keys.size = 0
    ends.size = 0
    if buffer_reserve(ends, <size_t> (block.row_count + 1) * sizeof(size_t)):
        return -1
    (<size_t*> ends.data)[0] = 0
    for row in range(block.row_count):
        for i in range(key_count):
            column = &block.columns[columns[i].column]
            if column.kind == KIND_FIXED:
                status = _append_fixed_key(keys, column.values + row * column.width, column.width)
            else:
                status = _append_binary_key(keys, column.data + column.offsets[row],
                                            <size_t> (column.offsets[row + 1] - column.offsets[row]), columns[i].last)
            if status:
                return -1
        (<size_t*> ends.data)[row + 1] = keys.size
    return 0


cdef inline void _integer_prefixes(const uint8_t* values, size_t width, int64_t count, uint64_t* prefixes) noexcept nogil:
    cdef int64_t row
    cdef uint64_t value = 0
    for row in range(count):
        memcpy(&value, values + row * width, width)
        prefixes[row] = (value << (64 - 8 * width)) ^ (<uint64_t> 1 << 63)


cdef int _read_keys(BlockMerge self, MergeSource* source) noexcept nogil:
    """Set the keys of a source's new block. Returns -1 if memory is short."""
    cdef const ColumnBuffers* column = &source.block.columns[self.keys[0].column]
    cdef uint64_t* prefixes
    cdef const size_t* ends
    cdef int64_t row
    if buffer_reserve(&source.prefixes, <size_t> source.row_count * sizeof(uint64_t)):
        return -1
    prefixes = <uint64_t*> source.prefixes.data
    if self.key_in_prefix and column.width == 8:
        _integer_prefixes(column.values, 8, source.row_count, prefixes)
    elif self.key_in_prefix:
        _integer_prefixes(column.values, column.width, source.row_count, prefixes)
    elif _encode_keys(source.block, self.keys, self.key_count, &source.keys, &source.ends):
        return -1
    else:
        if self.descending:
            _invert(source.keys.data, source.keys.size)
        ends = <const size_t*> source.ends.data
        for row in range(source.row_count):
            prefixes[row] = key_prefix(source.keys.data + ends[row], ends[row + 1] - ends[row])
    if self.descending and self.key_in_prefix:
        _invert(source.prefixes.data, <size_t> source.row_count * sizeof(uint64_t))
    return 0


cdef void _invert(uint8_t* data, size_t size) noexcept nogil:
    """Inverted keys sort in the opposite order, provided that none is a prefix of another."""
    cdef size_t i
    for i in range(size):
        data[i] ^= 0xff


cdef void _free_keys(MergeSource* source) noexcept nogil:
    buffer_free(&source.prefixes)
    buffer_free(&source.keys)
    buffer_free(&source.ends)


cdef inline uint64_t _prefix_at(const MergeSource* source, int64_t row) noexcept nogil:
    return (<const uint64_t*> source.prefixes.data)[row]


cdef int _compare_encoded(const MergeSource* one, int64_t row, const MergeSource* other, int64_t other_row) noexcept nogil:
    cdef const size_t* ends = <const size_t*> one.ends.data + row
    cdef const size_t* other_ends = <const size_t*> other.ends.data + other_row
    cdef size_t size = ends[1] - ends[0], other_size = other_ends[1] - other_ends[0]
    cdef int order = memcmp(one.keys.data + ends[0], other.keys.data + other_ends[0], min(size, other_size))
    if order:
        return order
    return 0 if size == other_size else -1 if size < other_size else 1


cdef inline int _compare_at(BlockMerge self, const MergeSource* one, int64_t row, const MergeSource* other,
                            int64_t other_row) noexcept nogil:
    if _prefix_at(one, row) != _prefix_at(other, other_row):
        return -1 if _prefix_at(one, row) < _prefix_at(other, other_row) else 1
    return 0 if self.key_in_prefix else _compare_encoded(one, row, other, other_row)


cdef int64_t _first_out_of_order(BlockMerge self, const MergeSource* source) noexcept nogil:
    """The first row of a block whose key is not above that of the row before it, or 0."""
    cdef int64_t row
    for row in range(1, source.row_count):
        if _compare_at(self, source, row - 1, source, row) >= 0:
            return row
    return 0


# -- copying -----------------------------------------------------------------------------------------------------------
cdef int64_t _row_bytes_max(const BlockBuffers* block) noexcept nogil:
    cdef int64_t total = 0, row
    cdef int32_t i, longest
    cdef const int32_t* offsets
    for i in range(block.column_count):
        if block.columns[i].kind != KIND_FIXED:
            offsets, longest = block.columns[i].offsets, 0
            for row in range(block.row_count):
                longest = max(longest, offsets[row + 1] - offsets[row])
            total += longest
    return total


cdef void _copy_nulls(const Pick* picks, int32_t pick_count, int32_t column, ColumnBuffers* out, int64_t at) noexcept nogil:
    cdef const ColumnBuffers* base
    cdef int32_t i, row
    for i in range(pick_count):
        base = &picks[i].columns[column]
        if base.null_count:
            for row in range(picks[i].count):
                if not bit_is_set(base.validity, <size_t> (picks[i].row + row)):
                    out.validity[(at + row) >> 3] &= ~(<uint8_t> (1 << ((at + row) & 7)))
                    out.null_count += 1
        at += picks[i].count


cdef inline void _copy_fixed(const Pick* picks, int32_t pick_count, int32_t column, size_t width, uint8_t* out) noexcept nogil:
    """To be inlined with a constant width. The CPU cannot follow so many streams by itself, so they are prefetched."""
    cdef const uint8_t* cell
    cdef int32_t i
    for i in range(pick_count):
        cell = picks[i].columns[column].values + <size_t> picks[i].row * width
        prefetch(cell + CACHE_LINE_BYTES)
        if picks[i].count == 1:
            memcpy(out, cell, width)
        else:
            memcpy(out, cell, <size_t> picks[i].count * width)
        out += <size_t> picks[i].count * width


cdef int _copy_binary(const Pick* picks, int32_t pick_count, int32_t column, ColumnBuffers* out, int64_t at,
                      int64_t capacity) noexcept nogil:
    """Write the offsets and prefetch the bytes, then copy them. `capacity` is the most rows that `out` may come to hold."""
    cdef const uint8_t* starts[PICKS_MAX]
    cdef size_t sizes[PICKS_MAX]
    cdef const int32_t* offsets
    cdef size_t end = out.data_bytes, expected
    cdef int32_t i, row
    cdef uint8_t* target
    for i in range(pick_count):
        offsets = picks[i].columns[column].offsets + picks[i].row
        starts[i] = picks[i].columns[column].data + offsets[0]
        sizes[i] = <size_t> (offsets[picks[i].count] - offsets[0])
        prefetch(offsets + CACHE_LINE_BYTES // sizeof(int32_t))
        prefetch(starts[i] + sizes[i])
        for row in range(1, picks[i].count + 1):
            out.offsets[at + row] = <int32_t> (end + <size_t> (offsets[row] - offsets[0]))
        at += picks[i].count
        end += sizes[i]
    if end > out.data_capacity:     # growing step by step would copy everything once more
        expected = min((end // <size_t> at + 1) * <size_t> capacity, <size_t> BINARY_BYTES_MAX)
        if block_reserve_bytes(out, max(end, expected) - out.data_bytes):
            return -1
    target = out.data + out.data_bytes
    for i in range(pick_count):
        memcpy(target, starts[i], sizes[i])
        target += sizes[i]
    out.data_bytes = end
    return 0


cdef int64_t _copy_picks(BlockMerge self, BlockBuffers* out) noexcept nogil:
    """Append the picked rows to `out`. Returns the bytes of all its binary cells, or -1 if memory is short."""
    cdef int32_t i, column, count = self.pick_count
    cdef int64_t at = out.row_count, binary_bytes = 0
    cdef ColumnBuffers* to
    for i in range(self.picked_count):
        to, column = &out.columns[i], self.picked[i]
        if to.validity != NULL:
            _copy_nulls(self.picks, count, column, to, at)
        if to.kind != KIND_FIXED:
            if _copy_binary(self.picks, count, column, to, at, out.row_capacity):
                return -1
            binary_bytes += <int64_t> to.data_bytes
        elif to.width == 8:
            _copy_fixed(self.picks, count, column, 8, to.values + at * 8)
        elif to.width == 4:
            _copy_fixed(self.picks, count, column, 4, to.values + at * 4)
        else:
            _copy_fixed(self.picks, count, column, to.width, to.values + at * to.width)
    for i in range(count):
        out.row_count += self.picks[i].count
    return binary_bytes


cdef class BlockMerge:
    """Merges sorted streams of blocks into one stream in primary key order.

    Args:
        sources: iterables of ColumnBlocks with the columns of `schema`, by key.
        schema: of the blocks that come in.
        key_columns: where the key columns lie in it, in the order of the key.
        batch_rows: rows of a block that comes out, unless a whole one is handed on.
        columns: how many of the first columns come out; default all.
        lower_keys: for each source an encoded key that none of its own is below, or None. It is begun when its turn comes.
        deleted_column: the last column that comes in is a diff scan's IS_DELETED.
        pulses: a source's empty block ends the block being merged, or is handed on: the caller gets to look at its clock.
        descending: The sources and the result have the greatest key first. It excludes `lower_keys`.
    """
    cdef bint descending
    cdef bint pulses
    cdef list iterators
    cdef list blocks                    # that the sources point into
    cdef readonly object schema         # of the blocks that come out
    cdef MergeSource* sources
    cdef int32_t source_count
    cdef MergeKeyColumn* keys
    cdef int32_t key_count
    cdef int32_t* picked                # columns that come out
    cdef int32_t picked_count
    cdef int32_t deleted                # the IS_DELETED column, or -1
    cdef int64_t batch_rows
    cdef int32_t wanted
    cdef bint key_in_prefix             # the key is one integer of at most eight bytes
    cdef Player* losers                 # of node n, whose children are 2n and 2n + 1; source s is node source_count + s
    cdef Player winner
    cdef Pick picks[PICKS_MAX]
    cdef int32_t pick_count

    def __cinit__(self, sources, schema, key_columns, batch_rows, *, columns=None, lower_keys=None,
                  bint deleted_column=False, bint pulses=False, bint descending=False):
        cdef int32_t i, count = len(schema)
        cdef list chosen
        if batch_rows < 1 or not key_columns:
            raise InvalidArgument("a merge needs key columns and a batch size of at least one row")
        if descending and lower_keys is not None:
            raise InvalidArgument("a descending merge takes no lower keys")
        self.descending = descending
        self.iterators = [iter(source) for source in sources]
        self.blocks = [None] * len(self.iterators)
        self.batch_rows = batch_rows
        self.pulses = pulses
        self.deleted = count - 1 if deleted_column else -1
        chosen = list(range(count if columns is None else columns))
        if deleted_column and self.deleted not in chosen:
            chosen.append(self.deleted)
        self.schema = schema if len(chosen) == count else Schema(tuple(schema.columns[i] for i in chosen))
        self.keys = <MergeKeyColumn*> calloc(len(key_columns), sizeof(MergeKeyColumn))
        self.picked = <int32_t*> calloc(len(chosen) + 1, sizeof(int32_t))
        self.sources = <MergeSource*> calloc(len(self.iterators) + 1, sizeof(MergeSource))
        self.losers = <Player*> calloc(len(self.iterators) + 1, sizeof(Player))
        if self.keys == NULL or self.picked == NULL or self.sources == NULL or self.losers == NULL:
            raise MemoryError()
        for i, column in enumerate(key_columns):
            if not 0 <= column < count:
                raise InvalidArgument(f"key column {column} is out of range for {count} columns")
            self.keys[i].column = column
            self.keys[i].last = i == len(key_columns) - 1 and not descending        # See _invert().
        self.key_count = len(key_columns)
        self.key_in_prefix = self.key_count == 1 and 0 < schema.columns[key_columns[0]].type.width_bytes <= PREFIX_BYTES
        for i, column in enumerate(chosen):
            self.picked[i] = column
        self.picked_count = len(chosen)
        self.source_count = len(self.iterators)
        for i in range(self.source_count):
            self._bound(&self.sources[i], None if lower_keys is None else lower_keys[i])

    cdef int _bound(self, MergeSource* source, bytes key) except -1:
        """A source that is not begun stands at its lower bound: the empty key if it has none."""
        cdef size_t size = 0 if key is None else <size_t> len(key)
        if buffer_reserve(&source.keys, size + 1) or buffer_reserve(&source.ends, 2 * sizeof(size_t)) \
                or buffer_reserve(&source.prefixes, sizeof(uint64_t)):
            raise MemoryError()
        if size:
            memcpy(source.keys.data, <const char*> key, size)
        (<size_t*> source.ends.data)[0] = 0
        (<size_t*> source.ends.data)[1] = size
        (<uint64_t*> source.prefixes.data)[0] = key_prefix(source.keys.data, size)
        return 0

    def __dealloc__(self):
        cdef int32_t i
        if self.sources != NULL:
            for i in range(self.source_count):
                _free_keys(&self.sources[i])
        free(self.sources)
        free(self.losers)
        free(self.keys)
        free(self.picked)

    def __iter__(self):
        return self

    cdef int _refill(self) except -1:
        """The next block of source `wanted`. 1: a pulse, and the source needs its next block still."""
        cdef MergeSource* source = &self.sources[self.wanted]
        cdef ColumnBlock block
        cdef int status
        cdef int64_t disorder = 0
        while True:
            block = next(self.iterators[self.wanted], None)
            source.begun = True
            source.row = 0
            if block is None:
                source.ended = True
                source.block = NULL
                source.row_count = 0
                self.blocks[self.wanted] = None
                _free_keys(source)
                return 0
            if block.buffers.row_count:
                break
            if self.pulses:
                source.block = NULL
                source.row_count = 0
                self.blocks[self.wanted] = block
                return 1
        self.blocks[self.wanted] = block
        source.block = block.buffers
        source.row_count = block.buffers.row_count
        with nogil:
            source.row_bytes_max = _row_bytes_max(source.block)
            status = _read_keys(self, source)
            if status == 0:
                disorder = _first_out_of_order(self, source)
        if status:
            raise MemoryError()
        if disorder:
            key = self._key_text(disorder)
            raise Contradiction(f"the rows of a rowset are not in key order at key {key}",
                                advice="another replica of the tablet")
        return 0

    cdef object _hand_on(self):
        """The block of source `wanted`, if it lies below all others and nothing need be cut off; else None."""
        cdef MergeSource* source = &self.sources[self.wanted]
        if source.block == NULL or source.row or self.picked_count != source.block.column_count \
                or (self.deleted >= 0 and source.row_count < DIFF_ROWS_MIN) or not _is_below_others(self, source):
            return None
        block = self.blocks[self.wanted]
        source.row = source.row_count
        return block

    def __next__(self):
        cdef BlockBuffers* out = NULL
        cdef Step step
        try:
            while True:
                with nogil:
                    step = _merge(self, out)
                if step == STEP_REFILL and self._refill():
                    if out == NULL or out.row_count == 0:
                        return self.blocks[self.wanted]
                    step = STEP_FULL
                if step == STEP_REFILL:
                    if out == NULL or out.row_count == 0:
                        block = self._hand_on()
                        if block is not None:
                            return block
                elif step == STEP_FULL and out == NULL:
                    out = self._new_block()
                elif step == STEP_FULL or step == STEP_END:
                    if out == NULL or out.row_count == 0:
                        raise StopIteration
                    done = ColumnBlock.wrap(out, self.schema)
                    out = NULL
                    return done
                elif step == STEP_MEMORY:
                    raise MemoryError()
                else:
                    key = self._key_text(self.sources[self.wanted].row)
                    raise Contradiction(f"the row with key {key} is live in two rowsets",
                                        advice="another replica of the tablet")
        finally:
            block_release(out)

    cdef str _key_text(self, int64_t row):
        """The encoded key of a row of source `wanted`."""
        return encoded_keys(self.blocks[self.wanted], [self.keys[i].column for i in range(self.key_count)])[row].hex()

    cdef BlockBuffers* _new_block(self) except NULL:
        """With the columns of a block in hand: which kinds they are, and which may be NULL."""
        cdef BlockBuffers* out = block_new(self.picked_count, self.batch_rows)
        cdef const ColumnBuffers* like
        cdef int32_t i
        if out == NULL:
            raise MemoryError()
        for i in range(self.picked_count):
            like = &self.sources[self.wanted].block.columns[self.picked[i]]
            if block_init_unset(out, i, like.kind, like.width, bool(self.schema.columns[i].nullable)) < 0:
                block_release(out)
                raise MemoryError()
        return out


cdef bint _is_below_others(BlockMerge self, const MergeSource* source) noexcept nogil:
    """The block in hand, whole."""
    cdef int32_t i
    for i in range(self.source_count):
        if &self.sources[i] == source or self.sources[i].ended:
            continue
        if _compare_at(self, source, source.row_count - 1, &self.sources[i], self.sources[i].row) >= 0:
            return False
    return True


# -- the tree of losers ------------------------------------------------------------------------------------------------
cdef bint _wins_tie(BlockMerge self, int64_t first, int64_t second) noexcept nogil:
    """Decide between two sources with equal prefixes. One that is not begun goes before an equal one that is."""
    cdef MergeSource* one = &self.sources[first]
    cdef MergeSource* other = &self.sources[second]
    cdef int order
    if one.ended or other.ended:
        return other.ended
    order = _compare_at(self, one, one.row, other, other.row)
    if order == 0 and one.begun and other.begun:
        one.is_tied = other.is_tied = True
    return order < 0 or (order == 0 and not one.begun)


cdef inline bint _beats(BlockMerge self, Player one, Player other) noexcept nogil:
    if one.prefix == other.prefix:
        return _wins_tie(self, one.source, other.source)
    return one.prefix < other.prefix


cdef Player _play(BlockMerge self, int64_t node) noexcept nogil:
    """Play all matches below a node, and return their winner."""
    cdef Player left, right
    cdef MergeSource* source
    if node >= self.source_count:
        source = &self.sources[node - self.source_count]
        source.is_tied = False
        return Player(UINT64_MAX if source.ended else _prefix_at(source, source.row), node - self.source_count)
    left, right = _play(self, 2 * node), _play(self, 2 * node + 1)
    if _beats(self, right, left):
        left, right = right, left
    self.losers[node] = right
    return left


cdef inline Player _replay(BlockMerge self, Player player) noexcept nogil:
    """Play the matches of the last winner's next key. The swaps have no branches, which could not be predicted."""
    cdef int64_t node = (self.source_count + player.source) >> 1
    cdef Player* losers = self.losers
    cdef Player other
    cdef uint64_t swaps, prefixes
    cdef int64_t sources
    while node:
        other = losers[node]
        swaps = <uint64_t> 0 - <uint64_t> _beats(self, other, player)
        prefixes, sources = (other.prefix ^ player.prefix) & swaps, (other.source ^ player.source) & <int64_t> swaps
        losers[node].prefix, losers[node].source = other.prefix ^ prefixes, other.source ^ sources
        player.prefix ^= prefixes
        player.source ^= sources
        node >>= 1
    return player


cdef int64_t _run_length(BlockMerge self, int64_t winner, int64_t limit) noexcept nogil:
    """How many of the winner's next `limit` rows lie below all other sources; at least one.

    The source with the next key is among those that lost to the winner.
    """
    cdef const MergeSource* source = &self.sources[winner]
    cdef const MergeSource* second = NULL
    cdef const MergeSource* other
    cdef int64_t node = (self.source_count + winner) >> 1, count = 1
    while node:
        other = &self.sources[self.losers[node].source]
        if not other.ended and (second == NULL or _compare_at(self, other, other.row, second, second.row) < 0):
            second = other
        node >>= 1
    if second == NULL:
        return limit
    while count < limit and _compare_at(self, source, source.row + count, second, second.row) < 0:
        count += 1
    return count


cdef bint _pick_rows(BlockMerge self, int64_t room) noexcept nogil:
    """Pick up to `room` rows. Returns False if it stopped at a source that is used up, not begun or tied."""
    cdef Player winner = self.winner
    cdef int64_t count, wins = 0, last = -1, binary_bytes = 0
    cdef MergeSource* source
    self.pick_count = 0
    while room and self.pick_count < PICKS_MAX and binary_bytes <= PICKED_BYTES_MAX:
        source = &self.sources[winner.source]
        if source.is_tied or not source.begun:
            return False
        wins = (wins + 1) * (winner.source == last)
        last = winner.source
        count = 1 if wins < WINS_BEFORE_RUN else _run_length(self, last, min(room, source.row_count - source.row))
        self.picks[self.pick_count] = Pick(source.block.columns, <int32_t> source.row, <int32_t> count)
        self.pick_count += 1
        room -= count
        binary_bytes += count * source.row_bytes_max
        source.row += count
        if source.row == source.row_count:
            return False
        prefetch(source.prefixes.data + source.row * sizeof(uint64_t) + CACHE_LINE_BYTES)
        winner = _replay(self, Player(_prefix_at(source, source.row), last))
    self.winner = winner
    return True


cdef bint _drop_dead(BlockMerge self, int32_t least) noexcept nogil:
    """Of all rows with the least key, those that are dead go while another is there. False: two are live."""
    cdef MergeSource* source = &self.sources[least]
    cdef MergeSource* other
    cdef int32_t i
    cdef const ColumnBuffers* column
    if self.deleted < 0:
        return False
    for i in range(self.source_count):
        other = &self.sources[i]
        if i == least or other.ended or not other.begun or _compare_at(self, source, source.row, other, other.row):
            continue
        column = &other.block.columns[self.deleted]
        if column.values[other.row]:
            other.row += 1
            return True
        column = &source.block.columns[self.deleted]
        if column.values[source.row]:
            source.row += 1
            return True
    return False


cdef Step _merge(BlockMerge self, BlockBuffers* out) noexcept nogil:
    """Move rows to `out` until it is full or a source runs out. Without `out` only find out whether there is a row."""
    cdef int32_t i
    cdef int64_t binary_bytes
    cdef MergeSource* source
    cdef bint goes_on
    while self.source_count:
        for i in range(self.source_count):
            if self.sources[i].begun and not self.sources[i].ended and self.sources[i].row >= self.sources[i].row_count:
                self.wanted = i
                return STEP_REFILL
        self.winner = _play(self, 1)
        self.wanted = <int32_t> self.winner.source
        source = &self.sources[self.wanted]
        if source.ended:
            break
        if not source.begun:
            return STEP_REFILL
        if out == NULL or out.row_count >= self.batch_rows:
            return STEP_FULL
        if source.is_tied:
            if _drop_dead(self, self.wanted):
                continue
            return STEP_TWICE
        goes_on = True
        while goes_on and out.row_count < self.batch_rows:
            goes_on = _pick_rows(self, self.batch_rows - out.row_count)
            binary_bytes = _copy_picks(self, out)
            if binary_bytes < 0:
                return STEP_MEMORY
            if binary_bytes > BINARY_BYTES_MAX:
                return STEP_FULL
    return STEP_END


def encoded_keys(ColumnBlock block not None, key_columns):
    """The encoded key of each row, for tests and for people."""
    cdef ByteBuffer keys, ends
    cdef MergeKeyColumn[64] columns
    cdef int32_t i
    cdef int status
    cdef const size_t* places
    if not 1 <= len(key_columns) <= 64:
        raise InvalidArgument(f"invalid number of key columns: {len(key_columns)}")
    keys.data = ends.data = NULL
    keys.size = keys.capacity = ends.size = ends.capacity = 0
    for i, column in enumerate(key_columns):
        if not 0 <= column < block.buffers.column_count:
            raise InvalidArgument(f"key column {column} is out of range for {block.buffers.column_count} columns")
        columns[i].column = column
        columns[i].last = i == len(key_columns) - 1
    try:
        status = _encode_keys(block.buffers, columns, len(key_columns), &keys, &ends)
        if status:
            raise MemoryError()
        places = <const size_t*> ends.data
        return [(<const uint8_t*> keys.data)[places[row]:places[row + 1]] for row in range(block.buffers.row_count)]
    finally:
        buffer_free(&keys)
        buffer_free(&ends)
