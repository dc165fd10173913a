"""The MemRowSet: a tablet's in-memory rows, ordered by key. The layout and the invariants are in memrowset.pxd."""

cdef enum:
    NEAR_BYTES_MAX = 512        # Rows that follow each other this closely count as sequential.
    LAYOUT_COUNT_MAX = 0xFFF0
    STORED_BYTES_MAX = 0x7FFFFFFF       # of one row or version: offsets in it are 32-bit
    SKIPPED_LEAVES_MAX = 512            # that a cursor passes while it holds the mutex


# -- keys and search ---------------------------------------------------------------------------------------------------
cdef inline int _compare(MemRowSet rows, const DecodedRow* row, uint64_t prefix, uint32_t ref) noexcept nogil:
    """Order of row's key against the key of `ref`, whose prefix is given."""
    cdef const RowHeader* header
    cdef size_t size
    cdef int order
    if row.key_prefix != prefix:
        return -1 if row.key_prefix < prefix else 1
    if rows.key_in_prefix:
        return 0
    header = <const RowHeader*> arena_at(&rows.arena, ref)
    size = key_size_of(header)
    order = memcmp(row.key, key_of(header), min(row.key_size, size))
    if order:
        return order
    if row.key_size == size:
        return 0
    return -1 if row.key_size < size else 1


cdef inline uint32_t _count_below(const uint64_t* prefixes, uint32_t count, uint64_t prefix) noexcept nogil:
    """Return how many of the ascending prefixes are below `prefix`, by a search without unpredictable branches."""
    cdef uint32_t low = 0, half
    if count == 0:
        return 0
    while count > 1:
        half = count >> 1
        low += half & -<uint32_t> (prefixes[low + half - 1] < prefix)
        count -= half
    return low + (prefixes[low] < prefix)


cdef inline void _search_leaf(MemRowSet rows, const DecodedRow* row, Leaf* leaf, Position* position) noexcept nogil:
    """First slot whose key is not below the row's."""
    cdef uint32_t low, high = leaf.count, middle
    cdef int order
    position.leaf = leaf
    position.found = False
    if high and leaf.prefixes[high - 1] < row.key_prefix:       # as with each of ascending keys
        position.slot = high
        return
    low = _count_below(leaf.prefixes, high, row.key_prefix)
    if low < high and (rows.key_in_prefix or leaf.prefixes[low] != row.key_prefix):
        position.slot, position.found = low, leaf.prefixes[low] == row.key_prefix
        return
    while low < high:
        middle = (low + high) >> 1
        order = _compare(rows, row, leaf.prefixes[middle], leaf.rows[middle])
        if order == 0:
            position.slot = middle
            position.found = True
            return
        if order < 0:
            high = middle
        else:
            low = middle + 1
    position.slot = low


cdef inline uint32_t _search_inner(MemRowSet rows, const DecodedRow* row, Inner* node) noexcept nogil:
    """The child that holds or would hold the row's key."""
    cdef uint32_t low = 1 + _count_below(node.prefixes + 1, node.count - 1, row.key_prefix), high = node.count, middle
    if low < high and node.prefixes[low] != row.key_prefix:
        return low - 1
    while low < high:
        middle = (low + high) >> 1
        if _compare(rows, row, node.prefixes[middle], node.rows[middle]) < 0:
            high = middle
        else:
            low = middle + 1
    return low - 1


cdef inline void _fetch_prefixes(const uint64_t* prefixes) noexcept nogil:
    """All lines that a search may touch, at once: one after the other, each would be waited for."""
    cdef const uint64_t* end = prefixes + LEAF_CAPACITY
    while prefixes < end:
        prefetch(prefixes)
        prefixes += CACHE_LINE_BYTES // 8


cdef inline void _fetch_node(const void* node, size_t size) noexcept nogil:
    cdef size_t line
    for line in range(size // CACHE_LINE_BYTES + 1):
        prefetch(<const uint8_t*> node + line * CACHE_LINE_BYTES)


cdef void _fetch_inner_nodes(const Inner* node, int32_t height) noexcept nogil:
    cdef uint32_t i
    for i in range(node.count):
        if height > 2:
            _fetch_inner_nodes(<const Inner*> node.children[i], height - 1)
        else:
            _fetch_node(node.children[i], sizeof(Inner))


cdef void _descend(MemRowSet rows, const DecodedRow* row, Position* position) noexcept nogil:
    cdef void* node = rows.root
    cdef int32_t level
    cdef Inner* inner
    for level in range(rows.height):
        inner = <Inner*> node
        position.path[level] = inner
        position.path_slot[level] = _search_inner(rows, row, inner)
        node = inner.children[position.path_slot[level]]
        if level < rows.height - 1:
            _fetch_prefixes((<Inner*> node).prefixes)
        else:
            _fetch_prefixes((<Leaf*> node).prefixes)
    position.has_path = True
    _search_leaf(rows, row, <Leaf*> node, position)


cdef inline bint _finger_holds(MemRowSet rows, const DecodedRow* row) noexcept nogil:
    cdef Leaf* leaf = rows.finger
    if leaf == NULL or leaf.count == 0 or _compare(rows, row, leaf.prefixes[0], leaf.rows[0]) < 0:
        return False
    return leaf.next == NULL or _compare(rows, row, leaf.next.prefixes[0], leaf.next.rows[0]) < 0


# -- tree growth -------------------------------------------------------------------------------------------------------
cdef inline void* _new_node(MemRowSet rows, size_t size) noexcept nogil:
    """Nodes lie in the arena, which may have huge pages, and which leaves no holes in malloc's heaps when it goes."""
    cdef uint32_t ref = arena_alloc(&rows.arena, size)
    return arena_at(&rows.arena, ref) if ref else NULL


cdef Leaf* _new_leaf(MemRowSet rows) noexcept nogil:
    cdef Leaf* leaf = <Leaf*> _new_node(rows, sizeof(Leaf))
    if leaf != NULL:
        leaf.next = NULL
        leaf.newest = 0
        leaf.count = 0
    return leaf


cdef Inner* _new_inner(MemRowSet rows) noexcept nogil:
    cdef Inner* inner = <Inner*> _new_node(rows, sizeof(Inner))
    if inner != NULL:
        inner.count = 0
    return inner


cdef inline void _leaf_put(Leaf* leaf, uint32_t slot, uint64_t prefix, uint32_t ref) noexcept nogil:
    if slot < leaf.count:
        memmove(leaf.rows + slot + 1, leaf.rows + slot, (leaf.count - slot) * sizeof(uint32_t))
        memmove(leaf.prefixes + slot + 1, leaf.prefixes + slot, (leaf.count - slot) * sizeof(uint64_t))
    leaf.rows[slot] = ref
    leaf.prefixes[slot] = prefix
    leaf.count += 1


cdef inline void _inner_put(Inner* inner, uint32_t slot, uint64_t prefix, uint32_t ref, void* child) noexcept nogil:
    cdef uint32_t i = inner.count
    while i > slot:
        inner.rows[i] = inner.rows[i - 1]
        inner.prefixes[i] = inner.prefixes[i - 1]
        inner.children[i] = inner.children[i - 1]
        i -= 1
    inner.rows[slot] = ref
    inner.prefixes[slot] = prefix
    inner.children[slot] = child
    inner.count += 1


cdef inline uint32_t _split_point(uint32_t slot, uint32_t capacity, bint may_fill) noexcept nogil:
    """Where a full node is cut. An insert at its end may leave it full: ascending keys then fill every node."""
    return capacity if slot == capacity and may_fill else capacity // 2


cdef int _insert_child(MemRowSet rows, Position* position, int32_t level, uint64_t prefix, uint32_t ref,
                       void* child) noexcept nogil:
    """Put `child`, whose least key is that of `ref`, behind the child of the path at `level`; splits upwards."""
    cdef Inner* node
    cdef Inner* right
    cdef Inner* top
    cdef uint32_t slot, cut, i
    while level >= 0:
        node = position.path[level]
        slot = position.path_slot[level] + 1
        if node.count < INNER_CAPACITY:
            _inner_put(node, slot, prefix, ref, child)
            return 0
        right = _new_inner(rows)
        if right == NULL:
            return -1
        cut = _split_point(slot, INNER_CAPACITY, True)
        for i in range(cut, INNER_CAPACITY):
            _inner_put(right, i - cut, node.prefixes[i], node.rows[i], node.children[i])
        node.count = cut
        if slot < cut or (slot == cut and cut < INNER_CAPACITY):
            _inner_put(node, slot, prefix, ref, child)
        else:
            _inner_put(right, slot - cut, prefix, ref, child)
        prefix = right.prefixes[0]
        ref = right.rows[0]
        child = right
        level -= 1
    if rows.height + 1 >= TREE_DEPTH_MAX:
        return -1
    top = _new_inner(rows)
    if top == NULL:
        return -1
    _inner_put(top, 0, 0, 0, rows.root)
    _inner_put(top, 1, prefix, ref, child)
    rows.root = top
    rows.height += 1
    return 0


cdef inline void _note_timestamp(Leaf* leaf, uint64_t timestamp) noexcept nogil:
    if timestamp > <uint64_t> leaf.newest:
        kudu_store(&leaf.newest, <int64_t> timestamp)


cdef int _insert_key(MemRowSet rows, Position* position, const DecodedRow* row, uint32_t ref) noexcept nogil:
    cdef int status
    if not rows.shared:
        return _insert_into_tree(rows, position, row, ref)
    pthread_mutex_lock(&rows.mutex)
    status = _insert_into_tree(rows, position, row, ref)
    pthread_mutex_unlock(&rows.mutex)
    return status


cdef int _insert_into_tree(MemRowSet rows, Position* position, const DecodedRow* row, uint32_t ref) noexcept nogil:
    cdef Leaf* leaf = position.leaf
    cdef Leaf* right
    cdef uint32_t cut, i
    _note_timestamp(leaf, (<RowHeader*> arena_at(&rows.arena, ref)).timestamp)
    if leaf.count < LEAF_CAPACITY:
        _leaf_put(leaf, position.slot, row.key_prefix, ref)
        rows.finger = leaf
        return 0
    if not position.has_path:
        _descend(rows, row, position)
    right = _new_leaf(rows)
    if right == NULL:
        return -1
    # Descending keys just above a full leaf would each make a leaf of their own if that one stayed full.
    cut = _split_point(position.slot, LEAF_CAPACITY, leaf.next == NULL or leaf.next.count >= LEAF_CAPACITY // 2)
    for i in range(cut, LEAF_CAPACITY):
        _leaf_put(right, i - cut, leaf.prefixes[i], leaf.rows[i])
    leaf.count = cut
    if position.slot < cut or (position.slot == cut and cut < LEAF_CAPACITY):
        _leaf_put(leaf, position.slot, row.key_prefix, ref)
        rows.finger = leaf
    else:
        _leaf_put(right, position.slot - cut, row.key_prefix, ref)
        rows.finger = right
    right.newest = leaf.newest
    right.next = leaf.next
    leaf.next = right
    return _insert_child(rows, position, rows.height - 1, right.prefixes[0], right.rows[0], right)


# -- stored rows -------------------------------------------------------------------------------------------------------
cdef inline const uint8_t* _value(const LayoutInfo* layout, const DecodedRow* row, int32_t column, uint32_t* size) noexcept nogil:
    """The cell that an insert stores: the given one, else the default, else NULL (returned as NULL)."""
    cdef const ColumnLayout* info = &layout.columns[column]
    if row.states[column] == CELL_SET:
        size[0] = row.sizes[column]
        return row.cells[column]
    if row.states[column] == CELL_UNSET and info.has_write_default:
        size[0] = <uint32_t> info.write_default.size
        return info.write_default.data
    size[0] = 0
    return NULL


cdef size_t _stored_size(const LayoutInfo* layout, const DecodedRow* row) noexcept nogil:
    cdef size_t total = layout.fixed_bytes
    cdef int32_t i
    cdef uint32_t size
    for i in range(layout.column_count):
        if layout.columns[i].width == 0:
            _value(layout, row, i, &size)
            total += size
    return total


cdef void _store_row(const LayoutInfo* layout, const DecodedRow* row, uint8_t* out) noexcept nogil:
    cdef int32_t i
    cdef uint32_t size, end = layout.fixed_bytes
    cdef const uint8_t* cell
    cdef const ColumnLayout* info
    if layout.bitmap_bytes:
        memset(out, 0, layout.bitmap_bytes)
    for i in range(layout.column_count):
        info = &layout.columns[i]
        cell = _value(layout, row, i, &size)
        if row.states[i] == CELL_UNSET:
            layout.defaults_used[i] = 1
        if info.width:
            if cell != NULL:
                memcpy(out + info.row_offset, cell, info.width)
            else:
                memset(out + info.row_offset, 0, info.width)
        else:
            memcpy(out + info.row_offset, &end, 4)
            memcpy(out + info.row_offset + 4, &size, 4)
            if size:
                memcpy(out + end, cell, size)
            end += size
        if cell == NULL and layout.bitmap_bytes:
            out[i >> 3] |= 1 << (i & 7)


cdef inline RowHeader* _row_at(MemRowSet rows, const Position* position) noexcept nogil:
    return <RowHeader*> arena_at(&rows.arena, position.leaf.rows[position.slot])


cdef uint32_t _new_version(MemRowSet rows, const Position* position, uint8_t kind, uint64_t timestamp,
                           size_t payload_bytes) noexcept nogil:
    """Room for a version of the row with its header filled; 0: out of memory. No reader sees it before _publish()."""
    cdef VersionHeader* version
    cdef uint32_t ref
    if payload_bytes > STORED_BYTES_MAX:
        return 0
    ref = arena_alloc(&rows.arena, sizeof(VersionHeader) + payload_bytes)
    if ref == 0:
        return 0
    version = <VersionHeader*> arena_at(&rows.arena, ref)
    version.timestamp = timestamp
    version.older = _row_at(rows, position).newest
    version.layout = rows.current.number
    version.kind = kind
    version.reserved = 0
    version.payload_bytes = <uint32_t> payload_bytes
    return ref


cdef inline void _publish(MemRowSet rows, const Position* position, uint32_t ref) noexcept nogil:
    rows.version_count += 1
    rows.content_bytes += (<VersionHeader*> arena_at(&rows.arena, ref)).payload_bytes
    _note_timestamp(position.leaf, (<VersionHeader*> arena_at(&rows.arena, ref)).timestamp)
    store_release(&_row_at(rows, position).newest, ref)


cdef uint32_t _new_row(MemRowSet rows, const DecodedRow* row, uint64_t timestamp, uint16_t layout,
                       size_t stored_bytes) noexcept nogil:
    """Room for a row with its header and key filled; 0: out of memory."""
    cdef size_t key_bytes = 0 if rows.key_in_prefix else row.key_size
    cdef bint is_long = key_bytes >= KEY_IS_LONG
    cdef RowHeader* header
    cdef uint32_t ref, size = <uint32_t> key_bytes
    if stored_bytes > STORED_BYTES_MAX or key_bytes > STORED_BYTES_MAX:
        return 0
    ref = arena_alloc(&rows.arena, sizeof(RowHeader) + (4 if is_long else 0) + key_bytes + stored_bytes)
    if ref == 0:
        return 0
    header = <RowHeader*> arena_at(&rows.arena, ref)
    header.timestamp = timestamp
    header.newest = 0
    header.layout = layout
    header.key_bytes = KEY_IS_LONG if is_long else <uint16_t> key_bytes
    if is_long:
        memcpy(<uint8_t*> header + sizeof(RowHeader), &size, 4)
    if key_bytes:
        memcpy(<uint8_t*> key_of(header), row.key, key_bytes)
    rows.row_count += 1
    rows.content_bytes += row.key_size + stored_bytes
    return ref


cdef class MemRowSet:
    """An empty MemRowSet. `add_layout` must be called once before rows are written."""

    def __cinit__(self):
        self.layouts = []
        self.column_types = {}
        self.lowest_log_index = INT64_MAX
        if pthread_mutex_init(&self.mutex, NULL):
            raise MemoryError()
        self.has_mutex = True
        if arena_init(&self.arena) < 0:
            raise MemoryError()
        self.first_leaf = <Leaf*> calloc(1, sizeof(Leaf))       # An empty MemRowSet takes no chunk of the arena.
        if self.first_leaf == NULL:
            raise MemoryError()
        self.root = self.first_leaf

    def __dealloc__(self):
        with nogil:             # Unmapping takes milliseconds, and writers go on meanwhile.
            arena_free(&self.arena)
        free(self.first_leaf)
        free(self.infos)
        if self.has_mutex:
            pthread_mutex_destroy(&self.mutex)

    def add_layout(self, RowLayout layout not None):
        """New rows are written in this layout from now on. Key columns must not change. A layout serves one MemRowSet."""
        cdef const LayoutInfo** infos
        if self.frozen or self.shared:
            raise InternalError("cannot add a layout to a MemRowSet that is being read")
        if len(self.layouts) >= LAYOUT_COUNT_MAX:
            raise LimitExceeded(f"a tablet's log holds more than {LAYOUT_COUNT_MAX} schema changes")
        key_types = [c.type.name for c in layout.schema.key_columns]
        if self.layouts and key_types != [c.type.name for c in self.layouts[0].schema.key_columns]:
            raise InvalidArgument(f"a schema change alters the primary key columns: {key_types}")
        if self.row_count == 0:
            self.column_types.clear()           # nothing is stored in the layouts before
        for column in layout.schema:
            if self.column_types.setdefault(column.id, column.type) is not column.type:
                raise BadFormat(f"a schema change gives column {column.name!r} (id {column.id}) another type: "
                                f"{column.type.name}")
        infos = <const LayoutInfo**> realloc(self.infos, (len(self.layouts) + 1) * sizeof(LayoutInfo*))
        if infos == NULL:
            raise MemoryError()
        self.infos = infos
        layout.info.number = <uint16_t> len(self.layouts)
        self.layouts.append(layout)
        self.infos[layout.info.number] = &layout.info
        self.current = &layout.info
        self.key_in_prefix = 0 < layout.info.key_fixed_bytes <= 8

    def share(self):
        """Scans may start while it is written. It has one layout from now on."""
        if not self.layouts:
            raise InternalError("cannot share a MemRowSet that has no layout")
        self.shared = True

    def freeze(self):
        """No more writes; scans may start."""
        self.frozen = True

    def cutting_keys(self, int64_t parts):
        cdef Leaf* leaf = self.first_leaf if self.frozen else NULL
        cdef const RowHeader* row
        cdef int64_t passed = 0, part = 1
        cdef list keys = []
        while leaf != NULL and part < parts:
            if leaf.count and passed >= self.row_count // parts * part:
                row = <const RowHeader*> arena_at(&self.arena, leaf.rows[0])
                keys.append(int(leaf.prefixes[0]).to_bytes(8)[:self.current.key_fixed_bytes] if self.key_in_prefix
                            else key_of(row)[:key_size_of(row)])
                part += 1
            passed += leaf.count
            leaf = leaf.next
        return keys

    @property
    def min_log_index(self):
        """The lowest log index of an operation in here, which its anchor holds, or None."""
        return None if self.lowest_log_index == INT64_MAX else self.lowest_log_index

    @property
    def memory_bytes(self):
        """Memory for rows, versions and the tree. A first chunk is resident only as far as it is used."""
        return (self.arena.bytes_reserved if self.arena.chunk_count > 1 else self.arena.used) + sizeof(Leaf)

    # -- writes ----------------------------------------------------------------------------------------------------
    cdef void find(self, const DecodedRow* row, Position* position) noexcept nogil:
        position.has_path = False
        if self.finger_helps and _finger_holds(self, row):
            _search_leaf(self, row, self.finger, position)
        else:
            _descend(self, row, position)
            self.finger_helps = position.leaf == self.finger
            self.finger = position.leaf

    cdef void expect(self, uint64_t prefix) noexcept nogil:
        cdef void* node = self.root
        cdef const Inner* inner
        cdef int32_t level
        for level in range(self.height):
            inner = <const Inner*> node
            node = inner.children[_count_below(inner.prefixes + 1, inner.count - 1, prefix)]
        _fetch_node(node, sizeof(Leaf))

    cdef void expect_many(self, int64_t key_count) noexcept nogil:
        if self.height > 1 and key_count * LEAF_CAPACITY * 4 > self.row_count:
            _fetch_inner_nodes(<const Inner*> self.root, self.height)

    cdef RowState state_at(self, const Position* position) noexcept nogil:
        cdef const RowHeader* row
        if not position.found:
            return STATE_ABSENT
        row = _row_at(self, position)
        if row.newest:
            return STATE_DEAD if (<VersionHeader*> arena_at(&self.arena, row.newest)).kind == VERSION_DELETE else STATE_LIVE
        return STATE_DEAD if row.layout == LAYOUT_GHOST else STATE_LIVE

    cdef int insert(self, Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil:
        cdef uint32_t ref = _new_row(self, row, timestamp, self.current.number, _stored_size(self.current, row))
        if ref == 0:
            return -1
        _store_row(self.current, row, <uint8_t*> stored_row_of(<const RowHeader*> arena_at(&self.arena, ref)))
        return _insert_key(self, position, row, ref)

    cdef int insert_ghost(self, Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil:
        cdef uint32_t ref = _new_row(self, row, timestamp, LAYOUT_GHOST, 0)
        return -1 if ref == 0 else _insert_key(self, position, row, ref)

    cdef int update(self, const Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil:
        """Set the columns that `row` sets; immutable ones keep their value (an UPSERT_IGNORE or UPDATE_IGNORE)."""
        cdef int32_t i
        cdef uint32_t id, stored
        cdef size_t payload = 0
        cdef uint8_t* out
        cdef uint32_t ref
        for i in range(self.current.key_count, self.current.column_count):
            if row.states[i] != CELL_UNSET and not self.current.columns[i].immutable:
                payload += 8 + (row.sizes[i] if row.states[i] == CELL_SET else 0)
        if payload == 0:
            return 0
        ref = _new_version(self, position, VERSION_UPDATE, timestamp, payload)
        if ref == 0:
            return -1
        out = arena_at(&self.arena, ref) + sizeof(VersionHeader)
        for i in range(self.current.key_count, self.current.column_count):
            if row.states[i] == CELL_UNSET or self.current.columns[i].immutable:
                continue
            id = <uint32_t> self.current.columns[i].id
            stored = row.sizes[i] + 1 if row.states[i] == CELL_SET else 0
            memcpy(out, &id, 4)
            memcpy(out + 4, &stored, 4)
            out += 8
            if stored > 1:
                memcpy(out, row.cells[i], stored - 1)
                out += stored - 1
        _publish(self, position, ref)
        return 0

    cdef int remove(self, const Position* position, uint64_t timestamp) noexcept nogil:
        cdef uint32_t ref = _new_version(self, position, VERSION_DELETE, timestamp, 0)
        if ref == 0:
            return -1
        _publish(self, position, ref)
        return 0

    cdef int reinsert(self, const Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil:
        cdef uint32_t ref = _new_version(self, position, VERSION_REINSERT, timestamp, _stored_size(self.current, row))
        if ref == 0:
            return -1
        _store_row(self.current, row, arena_at(&self.arena, ref) + sizeof(VersionHeader))
        _publish(self, position, ref)
        return 0

    cdef void note_log_index(self, int64_t index) noexcept nogil:
        self.lowest_log_index = min(self.lowest_log_index, index)

    cdef int start_cursor(self, RowCursor* cursor, bytes lower, bytes upper) except -1:
        """`lower` and `upper` are kept alive by the caller."""
        if not self.frozen and not self.shared:
            raise InternalError("cannot scan a MemRowSet that is neither frozen nor shared")
        memset(cursor, 0, sizeof(RowCursor))
        cursor.arena = &self.arena
        cursor.root = &self.root
        cursor.height = &self.height
        cursor.first_leaf = self.first_leaf
        cursor.mutex = NULL if self.frozen else &self.mutex
        cursor.key_in_prefix = self.key_in_prefix
        cursor.key_fixed_bytes = self.current.key_fixed_bytes if self.current != NULL else 0
        if lower is not None:
            cursor.lower = lower
            cursor.lower_bytes = <size_t> len(lower)
        if upper is not None:
            cursor.upper = upper
            cursor.upper_bytes = <size_t> len(upper)
        return 0


# -- cursors -----------------------------------------------------------------------------------------------------------
cdef int _compare_bound(const RowCursor* cursor, const uint8_t* bound, size_t size, uint64_t prefix,
                        uint32_t ref) noexcept nogil:
    """Order of a bound, which may be longer or shorter than any key, against a row's key."""
    cdef uint64_t bound_prefix = key_prefix(bound, size)
    cdef const RowHeader* header
    cdef int order
    if bound_prefix != prefix:
        return -1 if bound_prefix < prefix else 1
    if cursor.key_in_prefix:
        return -1 if size < cursor.key_fixed_bytes else <int> (size > cursor.key_fixed_bytes)
    header = <const RowHeader*> arena_at(cursor.arena, ref)
    order = memcmp(bound, key_of(header), min(size, key_size_of(header)))
    if order:
        return order
    return -1 if size < key_size_of(header) else <int> (size > key_size_of(header))


cdef Leaf* _leaf_of_bound(const RowCursor* cursor) noexcept nogil:
    """The leaf that holds or would hold the lower bound."""
    cdef void* node = cursor.root[0]
    cdef int32_t level
    cdef Inner* inner
    cdef uint32_t low, high, middle
    for level in range(cursor.height[0]):
        inner = <Inner*> node
        low = 1
        high = inner.count
        while low < high:
            middle = (low + high) >> 1
            if _compare_bound(cursor, cursor.lower, cursor.lower_bytes, inner.prefixes[middle], inner.rows[middle]) < 0:
                high = middle
            else:
                low = middle + 1
        node = inner.children[low - 1]
    return <Leaf*> node


cdef uint32_t _first_wanted(const RowCursor* cursor, const Leaf* leaf) noexcept nogil:
    """The first slot of `leaf` behind the rows copied last; at first, that is not below the lower bound.

    A leaf that was split since it was copied is followed by rows that were copied already.
    """
    cdef uint32_t low = 0, high = leaf.count, middle, last = cursor.count - 1
    cdef bint wanted
    if cursor.lower == NULL if cursor.leaf == NULL else cursor.mutex == NULL:
        return 0
    while low < high:
        middle = (low + high) >> 1
        if cursor.leaf == NULL:
            wanted = _compare_bound(cursor, cursor.lower, cursor.lower_bytes, leaf.prefixes[middle],
                                    leaf.rows[middle]) <= 0
        else:
            wanted = cursor.count == 0 or compare_rows(
                cursor.arena, cursor.arena, cursor.key_in_prefix, cursor.prefixes[last], cursor.rows[last],
                leaf.prefixes[middle], leaf.rows[middle]) < 0
        if wanted:
            high = middle
        else:
            low = middle + 1
    return low


cdef void _cut_at_upper(RowCursor* cursor) noexcept nogil:
    cdef uint32_t low = 0, high = cursor.count, middle
    if cursor.upper == NULL:
        return
    while low < high:
        middle = (low + high) >> 1
        if _compare_bound(cursor, cursor.upper, cursor.upper_bytes, cursor.prefixes[middle], cursor.rows[middle]) <= 0:
            high = middle
        else:
            low = middle + 1
    if low < cursor.count:
        cursor.count = low
        cursor.ended = True


cdef void _copy_leaf(RowCursor* cursor) noexcept nogil:
    """Copy what is wanted of the next leaf that has something wanted; at the end, nothing and `ended`."""
    cdef Leaf* leaf
    cdef uint32_t first = 0, count, skipped = 0
    if cursor.leaf != NULL:
        leaf = cursor.leaf.next
    else:
        leaf = cursor.first_leaf if cursor.lower == NULL else _leaf_of_bound(cursor)
    while leaf != NULL:
        if skipped < SKIPPED_LEAVES_MAX and <uint64_t> kudu_load(&leaf.newest) < cursor.since:
            skipped += 1
        else:
            first = _first_wanted(cursor, leaf)
            if first < leaf.count:
                break
        leaf = leaf.next
    cursor.slot = 0
    if leaf == NULL:
        cursor.count = 0
        cursor.ended = True
        return
    count = leaf.count - first
    memcpy(cursor.rows, &leaf.rows[first], count * sizeof(uint32_t))
    memcpy(cursor.prefixes, &leaf.prefixes[first], count * sizeof(uint64_t))
    cursor.count = count
    cursor.leaf = leaf
    if leaf.next != NULL:       # Each step of the search in it would otherwise wait for memory.
        _fetch_node(leaf.next, sizeof(Leaf))


cdef inline void _expect_rows(const RowCursor* cursor) noexcept nogil:
    """Rows lie in the order of their arrival: in any other each is a wait for memory, unless all are asked for at once."""
    cdef const uint8_t* row
    cdef size_t previous = 0
    cdef uint32_t i
    for i in range(cursor.count):
        row = arena_at(cursor.arena, cursor.rows[i])
        if <size_t> row - previous <= NEAR_BYTES_MAX:
            prefetch(row)
        else:
            kudu_load(<int64_t*> row)   # A CPU drops most of so many scattered prefetches, unless loads pace them.
        prefetch(row + CACHE_LINE_BYTES)
        previous = <size_t> row


cdef bint cursor_next_leaf(RowCursor* cursor) noexcept nogil:
    while cursor.slot >= cursor.count:
        if cursor.ended:
            return False
        if cursor.mutex != NULL:
            pthread_mutex_lock(cursor.mutex)
        _copy_leaf(cursor)
        if cursor.mutex != NULL:
            pthread_mutex_unlock(cursor.mutex)
        _cut_at_upper(cursor)
        _expect_rows(cursor)
    return True
