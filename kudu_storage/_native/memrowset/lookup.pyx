"""Point lookups in a MemRowSet. Declared in lookup.pxd.

- Like a scan, it may run beside the writer: it reads the tree only through a cursor, and rows and versions never change.
- Newest version first; for each cell the first that is applied and sets it wins (_resolve in memrowset.pyx says the same).
"""


cdef bint find_in_memory(MemRowSet rows, const LayoutInfo* layout, const SnapshotInfo* snapshot, bytes key,
                         FoundCell* cells) except -1:
    cdef RowCursor cursor
    rows.start_cursor(&cursor, key, None)
    if not cursor_at_row(&cursor) or not has_key(&cursor, key, <size_t> len(key)):
        return False
    return resolve(rows, layout, snapshot, <RowHeader*> arena_at(&rows.arena, cursor.rows[cursor.slot]), cells)


cdef bint has_key(const RowCursor* cursor, const uint8_t* key, size_t size) noexcept nogil:
    """The row in hand, the first at or above the key, is that of the key."""
    cdef const RowHeader* row
    cdef uint64_t prefix = 0
    cdef size_t i
    if cursor.key_in_prefix:
        for i in range(8):
            prefix = (prefix << 8) | (key[i] if i < size else 0)
        return size == cursor.key_fixed_bytes and prefix == cursor.prefixes[cursor.slot]
    row = <const RowHeader*> arena_at(cursor.arena, cursor.rows[cursor.slot])
    return key_size_of(row) == size and memcmp(key_of(row), key, size) == 0


cdef bint resolve(MemRowSet rows, const LayoutInfo* layout, const SnapshotInfo* snapshot, RowHeader* row,
                  FoundCell* cells) noexcept nogil:
    """The row's cells at the snapshot; False: it is not visible there."""
    cdef uint32_t ref = load_acquire(&row.newest)
    cdef const VersionHeader* version
    memset(cells, 0, <size_t> layout.column_count * sizeof(FoundCell))         # CELL_UNSET
    while ref:
        version = <const VersionHeader*> arena_at(&rows.arena, ref)
        ref = version.older
        if not snapshot_applied(snapshot, version.timestamp):
            continue
        if version.kind == VERSION_DELETE:
            return False
        if version.kind == VERSION_REINSERT:
            take_base(layout, rows.infos[version.layout], <const uint8_t*> version + sizeof(VersionHeader), cells)
            return True
        take_update(layout, <const uint8_t*> version + sizeof(VersionHeader), version.payload_bytes, cells)
    if row.layout == LAYOUT_GHOST or not snapshot_applied(snapshot, row.timestamp):
        return False
    take_base(layout, rows.infos[row.layout], stored_row_of(row), cells)
    return True


cdef void take_update(const LayoutInfo* layout, const uint8_t* payload, uint32_t size, FoundCell* cells) noexcept nogil:
    cdef const uint8_t* end = payload + size
    cdef UpdatedCell cell
    cdef int32_t column
    while payload < end:
        payload = read_updated_cell(payload, &cell)
        column = column_of_id(layout, cell.column_id)
        if column >= 0 and cells[column].state == CELL_UNSET:
            cells[column].state = CELL_SET if cell.data else CELL_NULL
            cells[column].data = cell.data
            cells[column].size = cell.size


cdef void take_base(const LayoutInfo* layout, const LayoutInfo* base, const uint8_t* stored, FoundCell* cells) noexcept nogil:
    """Fill what no update has set; columns that the stored row lacks take their read default."""
    cdef int32_t i, column
    cdef const ColumnLayout* info
    for i in range(layout.column_count):
        if cells[i].state != CELL_UNSET:
            continue
        info = &layout.columns[i]
        column = i if base == layout else column_of_id(base, <uint32_t> info.id)
        if column >= 0:
            cells[i].data = stored_cell(base, stored, column, &cells[i].size)
        elif info.has_read_default:
            cells[i].data = info.read_default.data
            cells[i].size = <uint32_t> info.read_default.size
        cells[i].state = CELL_NULL if cells[i].data == NULL else CELL_SET
