"""A server's lookups and short scans of the latest rows, from a request's bytes to those of its response.

A request has two parts. Its settings, such as the projection, repeat from one scan to the next, so the server validates
them once. Its tablet, predicates, bounds and limit change, and are parsed here.

- A request is served only if the general path would serve it in the event loop too (scans/service.py), and with the
  same response.
- No error is worded here. A request that is unusual in any way is left to the general path, which parses it again.
One thread at a time.
"""

cdef enum:
    PREDICATES_MAX = 16
    SHORT_TABLET_ID_BYTES_MAX = 64
    REQUEST_BYTES_MAX = 64 << 10        # bounds the scratch space

# A field's number and wire type, as protobuf combines them.
cdef enum:
    SCAN_NEW = 2 << 3 | 2
    SCAN_CALL_SEQ_ID = 3 << 3
    SCAN_BATCH_BYTES = 4 << 3
    SCAN_CLOSE = 5 << 3
    SCAN_QUERY_ID = 6 << 3 | 2
    NEW_TABLET_ID = 1 << 3 | 2
    NEW_LIMIT = 2 << 3
    NEW_PROPAGATED = 7 << 3 | 1
    NEW_START_KEY = 8 << 3 | 2
    NEW_STOP_KEY = 9 << 3 | 2
    NEW_PREDICATE = 13 << 3 | 2
    PREDICATE_COLUMN = 1 << 3 | 2
    PREDICATE_RANGE = 2 << 3 | 2
    PREDICATE_EQUALITY = 3 << 3 | 2
    CELL_FIRST = 1 << 3 | 2             # an equality's value, or a range's lower bound
    CELL_SECOND = 2 << 3 | 2
    RESPONSE_HAS_MORE = 3 << 3
    RESPONSE_ROWWISE = 4 << 3 | 2
    RESPONSE_COLUMNAR = 5 << 3 | 2
    RESPONSE_METRICS = 8 << 3 | 2
    RESPONSE_PROPAGATED = 9 << 3 | 1
    COLUMNAR_COLUMN = 1 << 3 | 2

# All slices point into the request.
cdef struct Comparison:
    Slice column
    bint is_equality
    Slice first
    Slice second

cdef struct ShortRequest:
    Slice tablet_id
    Slice start_key
    Slice stop_key
    int64_t limit               # -1: none
    int64_t batch_bytes         # likewise
    int32_t comparison_count
    Comparison[PREDICATES_MAX] comparisons


# -- requests: each function returns False for anything unusual --------------------------------------------------------
cdef bint _parse_request(Cursor cursor, ShortRequest* asked, ByteBuffer* settings) noexcept:
    cdef Field field
    cdef uint32_t tag
    cdef bint has_scan = False
    asked.tablet_id.data = asked.start_key.data = asked.stop_key.data = NULL
    asked.limit, asked.batch_bytes, asked.comparison_count = -1, -1, 0
    while cursor_left(&cursor):
        tag = next_tag(&cursor, &field)
        if tag == SCAN_NEW and not has_scan:
            has_scan = True
            if not _parse_scan(cursor_of(field.bytes.data, field.bytes.size), asked, settings):
                return False
        elif tag == SCAN_BATCH_BYTES and field.value <= UINT32_MAX:
            asked.batch_bytes = <int64_t> field.value
        elif not (tag == SCAN_CLOSE or tag == SCAN_QUERY_ID or (tag == SCAN_CALL_SEQ_ID and not field.value)):
            return False
    return asked.tablet_id.data != NULL and asked.tablet_id.size <= SHORT_TABLET_ID_BYTES_MAX and not settings.failed


cdef bint _parse_scan(Cursor cursor, ShortRequest* asked, ByteBuffer* settings) noexcept:
    cdef Field field
    cdef const uint8_t* start
    cdef uint32_t tag
    while cursor_left(&cursor):
        start = cursor.pos
        tag = next_tag(&cursor, &field)
        if not tag:
            return False
        if tag == NEW_TABLET_ID:
            asked.tablet_id = field.bytes
        elif tag == NEW_START_KEY:
            asked.start_key = field.bytes
        elif tag == NEW_STOP_KEY:
            asked.stop_key = field.bytes
        elif tag == NEW_LIMIT:
            if not 0 < field.value <= <uint64_t> INT64_MAX:
                return False
            asked.limit = <int64_t> field.value
        elif tag == NEW_PREDICATE:
            if asked.comparison_count == PREDICATES_MAX \
                    or not _parse_predicate(field.bytes, &asked.comparisons[asked.comparison_count]):
                return False
            asked.comparison_count += 1
        elif tag != NEW_PROPAGATED:     # which means nothing to a scan of the latest rows
            buffer_append(settings, start, <size_t> (cursor.pos - start))
    return True


cdef bint _parse_predicate(Slice message, Comparison* comparison) noexcept:
    cdef Cursor cursor = cursor_of(message.data, message.size)
    cdef Field field
    cdef uint32_t tag
    memset(comparison, 0, sizeof(Comparison))
    if not cursor_left(&cursor) or next_tag(&cursor, &field) != PREDICATE_COLUMN or not cursor_left(&cursor):
        return False
    comparison.column = field.bytes
    tag = next_tag(&cursor, &field)
    if cursor_left(&cursor) or not (tag == PREDICATE_EQUALITY or tag == PREDICATE_RANGE):
        return False
    comparison.is_equality = tag == PREDICATE_EQUALITY
    cursor = cursor_of(field.bytes.data, field.bytes.size)
    while cursor_left(&cursor):
        tag = next_tag(&cursor, &field)
        if tag == CELL_FIRST:
            comparison.first = field.bytes
        elif tag == CELL_SECOND and not comparison.is_equality:
            comparison.second = field.bytes
        else:
            return False
    return comparison.first.data != NULL or comparison.second.data != NULL


# -- keys, encoded as in schema/keys.py --------------------------------------------------------------------------------
cdef bint _put_key_cell(ByteBuffer* key, const LayoutInfo* layout, int32_t column, Slice cell) noexcept:
    """Returns False if the cell has the wrong size."""
    cdef size_t i, width = layout.columns[column].width
    if width:
        if cell.size != width:
            return False
        for i in range(width):
            buffer_append_byte(key, cell.data[width - 1 - i] ^ (0 if i else 0x80))
    elif column == layout.key_count - 1:
        buffer_append(key, cell.data, cell.size)
    else:
        for i in range(cell.size):
            buffer_append_byte(key, cell.data[i])
            if not cell.data[i]:
                buffer_append_byte(key, 1)
        buffer_append(key, <const uint8_t*> b"\0\0", 2)
    return True


cdef bint _is_key(const LayoutInfo* layout, Slice key) noexcept:
    """Whether the bytes encode all key columns, and nothing more."""
    cdef size_t at = 0
    cdef int32_t column
    for column in range(layout.key_count):
        if layout.columns[column].width:
            at += layout.columns[column].width
        elif column == layout.key_count - 1:
            return at <= key.size
        else:
            while at + 1 < key.size and (key.data[at] or key.data[at + 1] == 1):
                at += 1
            if at + 1 >= key.size or key.data[at + 1]:
                return False
            at += 2
    return at == key.size


cdef bint _is_next_key(const LayoutInfo* layout, Slice key, Slice other) noexcept:
    """Whether `other` is the least key above `key`. Both are valid keys."""
    cdef size_t size = key.size
    if not layout.columns[layout.key_count - 1].width:
        return other.size == size + 1 and not other.data[size] and not memcmp(key.data, other.data, size)
    if other.size != size:
        return False
    while size and key.data[size - 1] == 0xFF and not other.data[size - 1]:
        size -= 1
    return size and key.data[size - 1] + 1 == other.data[size - 1] and not memcmp(key.data, other.data, size - 1)


cdef inline bytes _bytes_of(Slice part):
    return None if part.data == NULL else PyBytes_FromStringAndSize(<const char*> part.data, <Py_ssize_t> part.size)


cdef bytes _content(const ByteBuffer* buffer):
    if buffer.failed:
        raise MemoryError()
    return PyBytes_FromStringAndSize(<const char*> buffer.data, <Py_ssize_t> buffer.size)


@cython.final
cdef class ShortPlan:
    """How one tablet serves the scans with certain settings."""
    cdef RowLayout layout
    cdef tuple key_names
    cdef object reader, range_of
    cdef Py_ssize_t column_count
    cdef bint is_columnar, reads_resident

    def __init__(self, RowLayout layout not None, reader, range_of, Py_ssize_t column_count, *, bint is_columnar,
                 bint reads_resident):
        self.layout, self.reader, self.range_of, self.column_count = layout, reader, range_of, column_count
        self.is_columnar, self.reads_resident = is_columnar, reads_resident
        self.key_names = tuple([column.name.encode() for column in layout.schema.key_columns])

    cdef const Comparison* comparison_of(self, const ShortRequest* asked, int32_t column) noexcept:
        cdef bytes name = <bytes> self.key_names[column]
        cdef const Comparison* one
        cdef int32_t i
        for i in range(asked.comparison_count):
            one = &asked.comparisons[i]
            if one.column.size == <size_t> PyBytes_GET_SIZE(name) \
                    and not memcmp(one.column.data, PyBytes_AS_STRING(name), one.column.size):
                return one
        return NULL

    cdef object selection(self, const ShortRequest* asked, ByteBuffer* key):
        """Return a list of one encoded key, a short range, or None if the scan selects anything else."""
        cdef const LayoutInfo* layout = &self.layout.info
        cdef const Comparison* one = NULL
        cdef int32_t column = 0
        if (asked.start_key.data != NULL and not _is_key(layout, asked.start_key)) \
                or (asked.stop_key.data != NULL and not _is_key(layout, asked.stop_key)):
            return None
        cdef bytes start = _bytes_of(asked.start_key), stop = _bytes_of(asked.stop_key)
        if not asked.comparison_count and start is not None and stop is not None \
                and _is_next_key(layout, asked.start_key, asked.stop_key):
            return [start]
        while column < layout.key_count:        # equalities on a prefix of the key
            one = self.comparison_of(asked, column)
            if one == NULL or not one.is_equality:
                break
            if not _put_key_cell(key, layout, column, one.first):
                return None
            column, one = column + 1, NULL
        if column + (one != NULL) != asked.comparison_count:
            return None
        cdef bytes prefix = _content(key), lower = prefix or None, upper
        if column == layout.key_count:
            return [prefix] if (start is None or start <= prefix) and (stop is None or prefix < stop) else None
        if one != NULL and one.first.data != NULL:
            if not _put_key_cell(key, layout, column, one.first):
                return None
            lower, key.size = _content(key), <size_t> len(prefix)
        if one != NULL and one.second.data != NULL:
            if not _put_key_cell(key, layout, column, one.second):
                return None
            upper = _content(key)
        else:
            upper = prefix_end(prefix)
        return self.range_of(lower if start is None or (lower is not None and lower > start) else start,
                             upper if stop is None or (upper is not None and upper < stop) else stop,
                             None if asked.limit < 0 else asked.limit)


# -- responses ---------------------------------------------------------------------------------------------------------
cdef inline void _append_number(ByteBuffer* out, uint32_t number, uint64_t value) noexcept:
    buffer_append_byte(out, <uint8_t> (number << 3))
    buffer_append_varint(out, value)


cdef void _put_message(ByteBuffer* out, uint8_t tag, ByteBuffer* message) noexcept:
    """Append `message` as a field, and empty it."""
    buffer_append_byte(out, tag)
    buffer_append_varint(out, message.size)
    buffer_append(out, message.data, message.size)
    out.failed |= message.failed
    message.size = 0


@cython.final
cdef class ShortScans:
    cdef public int64_t rows_returned_count
    cdef object time, running, timestamp, bytes_at_once, settings_of, plan_of
    cdef ByteBuffer outer, middle, inner        # scratch space, for messages within messages

    def __init__(self, loop, running, timestamp, bytes_at_once, settings_of, plan_of):
        self.time = own_time(loop)
        self.running, self.timestamp, self.bytes_at_once = running, timestamp, bytes_at_once
        self.settings_of, self.plan_of = settings_of, plan_of

    def __dealloc__(self):
        buffer_free(&self.outer)
        buffer_free(&self.middle)
        buffer_free(&self.inner)

    cdef void clear(self) noexcept:
        self.outer.size = self.middle.size = self.inner.size = 0
        self.outer.failed = self.middle.failed = self.inner.failed = False

    def serve(self, call, confirmed=None):
        cdef Py_buffer view
        PyObject_GetBuffer(call.message, &view, PyBUF_SIMPLE)
        try:
            return self.scan(call, cursor_of(<const uint8_t*> view.buf, <size_t> view.len), confirmed)
        finally:
            PyBuffer_Release(&view)

    cdef object scan(self, call, Cursor request, confirmed):
        cdef double began_s = loop_time(self.time)
        cdef ShortRequest asked
        self.clear()
        if cursor_left(&request) > REQUEST_BYTES_MAX or not _parse_request(request, &asked, &self.outer):
            return None
        size_bytes = self.bytes_at_once(call, None if asked.batch_bytes < 0 else asked.batch_bytes)
        settings = self.settings_of(_content(&self.outer)) if size_bytes else None
        if settings is None:
            return None
        tablet = self.running(PyUnicode_DecodeUTF8(<const char*> asked.tablet_id.data,
                                                   <Py_ssize_t> asked.tablet_id.size, "replace"))
        if not tablet.has_caught_up or not tablet.clean_time or (settings.mark and settings.mark not in tablet.marks):
            return None
        gate = tablet.leader_gate if settings.needs_leader else confirmed
        if gate is not confirmed and (began_s >= <double> gate.open_until_s or not gate.member.is_leader):
            return None
        rows = tablet.rows
        snapshot, view = rows.read_point(rows.latest)
        cdef ShortPlan plan = self.plan_of(settings, view.layout)
        selection = None if plan is None else plan.selection(&asked, &self.inner)
        if selection is None:
            return None
        if gate is not confirmed and settings.is_linearizable and gate.needs_barrier:
            return gate
        cdef uint64_t hit_before, miss_before, hit_bytes, miss_bytes
        hit_before, miss_before = thread_reads()
        blocks = plan.reader.read(view, snapshot, selection, plan.reads_resident)
        cdef tuple encoded = None if blocks is None else plan.reader.encode(blocks, size_bytes)
        if encoded is None:
            return False
        hit_bytes, miss_bytes = thread_reads()
        call.trace = (tablet.tablet_id, ())
        return self.respond(tablet, plan, encoded, hit_bytes - hit_before, miss_bytes - miss_before,
                            call.received, began_s)

    cdef object respond(self, tablet, ShortPlan plan, tuple encoded, uint64_t hit_bytes, uint64_t miss_bytes,
                        double received_s, double began_s):
        cdef uint64_t timestamp = self.timestamp()
        cdef Py_ssize_t row_count = encoded[0], size_bytes = 0
        cdef list sidecars = []
        self.clear()
        _append_number(&self.outer, RESPONSE_HAS_MORE >> 3, False)
        if plan.is_columnar:
            for parts in <list?> encoded[1]:
                _add_sidecars(<tuple?> parts, 0, sidecars, &self.inner)
                _put_message(&self.middle, COLUMNAR_COLUMN, &self.inner)
            _append_number(&self.middle, 2, <uint64_t> row_count)
        else:
            _append_number(&self.middle, 1, <uint64_t> row_count)
            _add_sidecars(encoded, 1, sidecars, &self.middle)
        _put_message(&self.outer, RESPONSE_COLUMNAR if plan.is_columnar else RESPONSE_ROWWISE, &self.middle)
        _put_metrics(&self.middle, hit_bytes, miss_bytes, began_s - received_s, loop_time(self.time) - received_s)
        _put_message(&self.outer, RESPONSE_METRICS, &self.middle)
        buffer_append_byte(&self.outer, RESPONSE_PROPAGATED)
        buffer_append(&self.outer, <const uint8_t*> &timestamp, 8)
        message = _content(&self.outer)
        for sidecar in sidecars:
            size_bytes += len(sidecar)
        counts = tablet.scan_counts
        counts.started += 1
        counts.add(row_count, plan.column_count, size_bytes, hit_bytes + miss_bytes)
        self.rows_returned_count += row_count
        return message, sidecars


cdef int _add_sidecars(tuple parts, Py_ssize_t first, list sidecars, ByteBuffer* out) except -1:
    """Add the parts from `first` on that are not None. The field of a part's index in the RPC has its position plus 1."""
    cdef Py_ssize_t at
    for at in range(first, len(parts)):
        if parts[at] is not None:
            _append_number(out, <uint32_t> at + 1, <uint64_t> len(sidecars))
            sidecars.append(parts[at])
    return 0


cdef void _put_metrics(ByteBuffer* out, uint64_t hit_bytes, uint64_t miss_bytes, double queue_s,
                       double total_s) noexcept:
    """Append the fields of a ResourceMetricsPB. CPU time is not measured in the loop."""
    cdef uint64_t[7] values = [miss_bytes, hit_bytes, hit_bytes + miss_bytes, <uint64_t> (queue_s * 1e9),
                               <uint64_t> (total_s * 1e9), 0, 0]
    cdef uint32_t at
    for at in range(7):
        _append_number(out, at + 1, values[at])
