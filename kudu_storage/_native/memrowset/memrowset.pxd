"""Rows of a tablet in memory: an ordered tree over encoded keys, each row with the chain of its versions.

- Keys are unique and iteration yields them in memcmp order.
- A row is never removed: a deleted row keeps its place and ends in a DELETE version.
- Versions of a row are linked newest first; a version is visible in a snapshot T when its timestamp is below T.
- Once frozen nothing changes, and any number of scans may run.
- Once shared, any number of scans may run beside the one writer. They see all rows and versions of their snapshots,
  provided that no operation of those starts writing after the scan began, as Mvcc's snapshots see to. The tree changes
  under `mutex`; a scan takes it only to copy a leaf's references. Rows and versions are published whole and never change
  but for a row's link to its newest version.
One writer at a time. Without share(), no reader before freeze().

Objects in the arena, all little-endian, 8-byte aligned:
    row      u64 timestamp of the insert | u32 newest version (0 none) | u16 layout | u16 key bytes | key | stored row
             layout 0xFFFF: a ghost, known only to be deleted from that timestamp on; it has no stored row.
             key bytes 0xFFFF: a u32 before the key says how many.
             The key is left out when the tree's 8-byte prefix is all of it.
    version  u64 timestamp | u32 next older | u16 layout (REINSERT) | u8 kind | u8 0 | u32 bytes | payload
             UPDATE's payload is a list of: u32 column | u32 size + 1 (0: NULL) | bytes       by column id
             REINSERT's is a stored row
"""

cdef enum:
    LEAF_CAPACITY = 64
    INNER_CAPACITY = 64
    TREE_DEPTH_MAX = 12
    LAYOUT_GHOST = 0xFFFF
    KEY_IS_LONG = 0xFFFF
    VERSION_UPDATE = 1
    VERSION_DELETE = 2
    VERSION_REINSERT = 3

cdef struct RowHeader:
    uint64_t timestamp
    uint32_t newest
    uint16_t layout
    uint16_t key_bytes          # read it with key_size_of()

cdef packed struct VersionHeader:
    uint64_t timestamp
    uint32_t older
    uint16_t layout
    uint8_t kind
    uint8_t reserved
    uint32_t payload_bytes

cdef struct Leaf:
    Leaf* next
    int64_t newest                          # a uint64 at or above the timestamps of its rows and their versions; atomic
    uint32_t count
    uint32_t rows[LEAF_CAPACITY]
    uint64_t prefixes[LEAF_CAPACITY]

cdef struct Inner:
    uint32_t count                          # children; separators are count - 1
    uint32_t rows[INNER_CAPACITY]           # rows[i]: the row whose key is the least under children[i]; rows[0] unused
    uint64_t prefixes[INNER_CAPACITY]
    void* children[INNER_CAPACITY]

cdef struct Position:
    Leaf* leaf
    uint32_t slot
    bint found
    bint has_path                           # path is filled (a descent was made)
    Inner* path[TREE_DEPTH_MAX]
    uint32_t path_slot[TREE_DEPTH_MAX]

# A place between rows, in key order. Holds copies of one leaf's references, so that the tree may change meanwhile.
cdef struct RowCursor:
    const Arena* arena
    void** root
    int32_t* height
    Leaf* first_leaf
    pthread_mutex_t* mutex                  # NULL: frozen
    bint key_in_prefix
    uint32_t key_fixed_bytes
    const uint8_t* lower                    # first key wanted, or NULL: from the start. Its owner outlives the cursor.
    size_t lower_bytes
    const uint8_t* upper                    # first key not wanted any more, or NULL: to the end
    size_t upper_bytes
    uint64_t since                          # leaves whose timestamps are all below this may be skipped
    Leaf* leaf                              # copied last; NULL before the first
    bint ended                              # no leaf after the copied rows is wanted
    uint32_t slot                           # of the row in hand, among the copied ones
    uint32_t count
    uint32_t rows[LEAF_CAPACITY]
    uint64_t prefixes[LEAF_CAPACITY]

cdef enum RowState:
    STATE_ABSENT = 0                        # no row of that key
    STATE_DEAD = 1
    STATE_LIVE = 2

cdef class MemRowSet:
    cdef Arena arena
    cdef void* root
    cdef int32_t height                     # inner levels above the leaves
    cdef Leaf* first_leaf
    cdef Leaf* finger                       # where the last key went: writes come in runs
    cdef bint finger_helps                  # the last two keys went there; else a test would only miss the CPU's cache
    cdef bint key_in_prefix
    cdef pthread_mutex_t mutex              # over the tree, once shared
    cdef bint has_mutex
    cdef readonly bint shared
    cdef readonly bint frozen
    cdef int64_t lowest_log_index           # of an operation in here; INT64_MAX: none said
    cdef list layouts                       # RowLayout objects; they own what `infos` points to
    cdef const LayoutInfo** infos           # by number
    cdef dict column_types                  # by column id, of stored rows: a cell is read by its type's width
    cdef const LayoutInfo* current          # what new rows are written in
    cdef readonly int64_t row_count         # keys, dead ones too
    cdef readonly int64_t version_count
    cdef readonly int64_t content_bytes     # stored rows, update payloads and encoded keys: what the rows themselves need

    # All return 0, or -1: out of memory. find() never fails.
    cdef void find(self, const DecodedRow* row, Position* position) noexcept nogil
    # Prefetches the leaf that a key with this prefix will probably be sought in. Only for the writer.
    cdef void expect(self, uint64_t prefix) noexcept nogil
    # Prefetches the inner nodes, if so many random keys would visit each of them. Only for the writer.
    cdef void expect_many(self, int64_t key_count) noexcept nogil
    cdef RowState state_at(self, const Position* position) noexcept nogil
    cdef int insert(self, Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil
    cdef int insert_ghost(self, Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil
    cdef int update(self, const Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil
    cdef int remove(self, const Position* position, uint64_t timestamp) noexcept nogil
    cdef int reinsert(self, const Position* position, const DecodedRow* row, uint64_t timestamp) noexcept nogil
    # The operation of that log index has changed something in here: its anchor must hold it.
    cdef void note_log_index(self, int64_t index) noexcept nogil
    cdef int start_cursor(self, RowCursor* cursor, bytes lower, bytes upper) except -1

# cursor_at_row() for a cursor that has passed all rows that it copied.
cdef bint cursor_next_leaf(RowCursor* cursor) noexcept nogil


cdef struct UpdatedCell:
    uint32_t column_id
    uint32_t size
    const uint8_t* data         # NULL for a cell that is set to NULL


cdef inline size_t key_size_of(const RowHeader* row) noexcept nogil:
    """Bytes of the key behind a row's header; 0 where the prefix is all of it."""
    cdef uint32_t size
    if row.key_bytes != KEY_IS_LONG:
        return row.key_bytes
    memcpy(&size, <const uint8_t*> row + sizeof(RowHeader), 4)
    return size


cdef inline const uint8_t* key_of(const RowHeader* row) noexcept nogil:
    return <const uint8_t*> row + sizeof(RowHeader) + (4 if row.key_bytes == KEY_IS_LONG else 0)


cdef inline const uint8_t* stored_row_of(const RowHeader* row) noexcept nogil:
    """What a row was inserted as; nothing for a ghost."""
    return key_of(row) + key_size_of(row)


cdef inline const uint8_t* stored_cell(const LayoutInfo* layout, const uint8_t* row, int32_t column,
                                       uint32_t* size) noexcept nogil:
    """A stored row's cell, or NULL for a NULL."""
    cdef const ColumnLayout* info = &layout.columns[column]
    cdef uint32_t offset
    if layout.bitmap_bytes and bit_is_set(row, column):
        return NULL
    if info.width:
        size[0] = info.width
        return row + info.row_offset
    memcpy(&offset, row + info.row_offset, 4)
    memcpy(size, row + info.row_offset + 4, 4)
    return row + offset


cdef inline const uint8_t* read_updated_cell(const uint8_t* payload, UpdatedCell* cell) noexcept nogil:
    """The next cell of an UPDATE's payload. Gives where the one behind it begins."""
    cdef uint32_t stored
    memcpy(&cell.column_id, payload, 4)
    memcpy(&stored, payload + 4, 4)
    cell.data = payload + 8 if stored else NULL
    cell.size = stored - 1 if stored else 0
    return payload + 8 + cell.size


cdef inline int compare_rows(const Arena* arena, const Arena* other_arena, bint key_in_prefix, uint64_t prefix,
                             uint32_t ref, uint64_t other_prefix, uint32_t other_ref) noexcept nogil:
    """Order of two rows' keys, each given by its prefix and its reference in its arena."""
    cdef const RowHeader* x
    cdef const RowHeader* y
    cdef int order
    if prefix != other_prefix:
        return -1 if prefix < other_prefix else 1
    if key_in_prefix:
        return 0
    x = <const RowHeader*> arena_at(arena, ref)
    y = <const RowHeader*> arena_at(other_arena, other_ref)
    order = memcmp(key_of(x), key_of(y), min(key_size_of(x), key_size_of(y)))
    return order if order else <int> key_size_of(x) - <int> key_size_of(y)


cdef inline bint cursor_at_row(RowCursor* cursor) noexcept nogil:
    """True: the cursor stands at a row, rows[slot]; step by adding to `slot`. False: at the end."""
    return cursor.slot < cursor.count or cursor_next_leaf(cursor)
