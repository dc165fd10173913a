"""Finds a log's operations for all its readers: in the log cache, or else in an extent of a segment (extent.pyx).

Python runs only to open an extent, to read the log index and to describe an error (wal/log_reader.py).

- An extent belongs to the history in which it was opened. A truncation, a replacement or a recovery, by any process, begins
  another. What was read is returned only if the history is the same afterwards.
- A log keeps no extent of a segment that log GC has removed, and none once it is closed. A reader that is within such a
  segment holds its own reference.
- The process keeps at most EXTENTS_MAX extents, no more than a quarter of its limit on descriptors, and MARKS_BYTES_MAX of
  their indexes. The least recently used go first.
- The GIL guards the lists of extents. Nothing that could run Python is called while one is being changed.
- A reader enters a kept extent only if the segment's path still names the same file. find() spares a closed segment that
  check, which costs as much as its read.
- No reader enters an active extent once its segment is closed. The segment is opened again, as a closed one.
"""

cdef enum:
    EXTENTS_MAX = 256
    MARKS_BYTES_MAX = 32 << 20
    HINTS_AT_ONCE = 4096
    HINTED_BYTES_MIN = 4096         # Reading fewer bytes too many costs less than asking the log index.
    FIRST_READ_BYTES = 64 << 10     # An iterator's caller may want only a few entries.
    RESUMING_BYTES_MIN = 16 << 10   # For a smaller cached batch, a reader stays in its file, where one part has many.

cdef uint64_t _extent_clock = 0     # counts the uses of extents
cdef list _kept_extents = []        # of all logs


# -- the extents that are kept -----------------------------------------------------------------------------------------
cdef int _forget_extent(Extent extent) except -1:
    if extent.home is not None:
        extent.home.remove(extent)
        extent.home = None
        _kept_extents.remove(extent)
    return 0


cdef inline int _leave_extent(Extent extent) except -1:
    """A pass over a long log must not fill the process with open files."""
    return 0 if extent.is_active or extent.serves_lookups else _forget_extent(extent)


cdef int _forget_extents(list extents, int64_t below_sequence) except -1:
    cdef Py_ssize_t i
    for i in range(len(extents) - 1, -1, -1):
        if (<Extent> extents[i]).sequence < below_sequence:
            _forget_extent(extents[i])
    return 0


cdef int _bound_extents() except -1:
    cdef Extent extent, oldest
    cdef size_t size, count_max = EXTENTS_MAX
    cdef rlimit limit
    if getrlimit(RLIMIT_NOFILE, &limit) == 0:
        count_max = min(count_max, <size_t> limit.rlim_cur // 4)
    while len(_kept_extents) > 1:
        size, oldest = 0, _kept_extents[0]
        for extent in _kept_extents:
            size += <size_t> extent.mark_capacity * sizeof(uint64_t)
            if extent.used_at < oldest.used_at:
                oldest = extent
        if <size_t> len(_kept_extents) <= count_max and size <= MARKS_BYTES_MAX:
            break
        _forget_extent(oldest)
    return 0


cdef inline void _note_use(Extent extent) noexcept:
    global _extent_clock
    _extent_clock += 1
    extent.used_at = _extent_clock


def _close_inherited_extents():
    """A forked child cannot use these files, and would keep log GC from freeing their space."""
    _forget_extents(_kept_extents, INT64_MAX)


after_fork_in_child(_close_inherited_extents)


@cython.no_gc_clear
cdef class LogLookup:
    """See the stub."""

    cdef public LogWriter writer
    cdef readonly Truncations truncations
    cdef list extents                   # by first operation; their operations do not overlap
    cdef int64_t extents_history
    cdef const int64_t* first_sequence  # that log GC has retained: in a shared log's page, or else the next field
    cdef int64_t own_first_sequence
    cdef bint is_closed

    def __cinit__(self):
        self.extents = []
        self.truncations = Truncations()
        self.first_sequence = &self.own_first_sequence

    def __init__(self, LogWriter writer, first_sequence_offset=None):
        self.writer = writer
        if writer is not None:
            self.truncations = writer.truncations
        if self.truncations.page is not None:
            self.first_sequence = self.truncations.page._cell(first_sequence_offset)

    def __dealloc__(self):
        if self.extents is not None:
            _forget_extents(self.extents, INT64_MAX)

    def collected(self, int64_t first_sequence):
        self.own_first_sequence = first_sequence
        _forget_extents(self.extents, first_sequence)

    def truncated(self):
        self.own_first_sequence = 0
        _forget_extents(self.extents, INT64_MAX)

    def close(self):
        self.is_closed = True
        _forget_extents(self.extents, INT64_MAX)

    def source(self, view, truncation_count=None, *, uses_cache=True, is_sequential=True):
        return Source.__new__(Source, self, view, truncation_count, uses_cache, is_sequential)

    def is_known(self, index, last):
        return type(index) is int and 0 < index <= last and (self.is_active(index) or self.extent_of(index) is not None)

    def find(self, int64_t index):
        cdef int64_t history = self.history()
        cdef Extent extent = self.extent_of(index) if index > 0 else None
        cdef SegmentDescriptor descriptor
        cdef ExtentChunk chunk = None
        cdef SearchEnd end
        cdef Cursor cursor
        cdef Found found
        if extent is None:
            return None
        extent.serves_lookups = True
        cdef CachedBatch cached = self.cached(index, False) if extent.is_active else None
        if cached is not None:
            cursor = cursor_of(cached.batch.bytes + ENTRY_HEADER_BYTES, cached.batch.body_bytes)
        else:
            descriptor = extent.open(not extent.has_footer)
            if descriptor is not None:
                chunk = self.read(extent, descriptor, index, index, 1, &end)
            if chunk is None:
                return None
            cursor = cursor_of(chunk.data + chunk.batches.data_offset, chunk.batches.data_bytes)
        while take_entry(&cursor, &found) == 1:
            if found.index == index and history == self.history():
                entry = make_entry(chunk, chunk.data_capacity, &found) if cached is None \
                    else make_entry(cached, batch_memory(cached.batch), &found)
                _detach(entry)
                return entry
        return None

    @cython.final
    cdef inline int64_t history(self) noexcept:
        """Both counts only rise, so their sum changes whenever one does."""
        cdef int64_t count = kudu_load(self.truncations.counted)
        return count if self.truncations.page is None else count + kudu_load(&self.truncations.page.page.history)

    @cython.final
    cdef bint is_active(self, int64_t index) noexcept:
        """Whether a written operation is in an unshared log's active segment, which log GC never removes."""
        if self.writer is None or self.writer.is_foreign() or _is_shared(self.writer.core):
            return False
        cdef LogCore* core = self.writer.core
        pthread_mutex_lock(&core.mutex)
        cdef bint is_there = core.seen_open and 0 < core.seen_min_index <= index
        pthread_mutex_unlock(&core.mutex)
        return is_there

    @cython.final
    cdef CachedBatch cached(self, int64_t index, bint is_sequential):
        """Return the acknowledged batch of the cache that holds an operation, or None. Not for a forked child."""
        if self.writer is None:
            return None
        cdef CachedBatch found = CachedBatch.__new__(CachedBatch)
        cdef LogCore* core = self.writer.core
        core_lock(core)
        found.batch = cache_find(&core.cache, index)
        cdef bint is_written = found.batch != NULL and found.batch.serial <= core.written_serial
        if is_written and is_sequential:
            cache_note_read(&core.cache, index, found.batch.first_index + found.batch.count - 1, True)
        pthread_mutex_unlock(&core.mutex)
        return found if is_written else None

    @cython.final
    cdef int64_t hole_last(self, int64_t index) noexcept:
        """Return up to which operation a reader that has missed the cache should read its file."""
        cdef LogCore* core = self.writer.core
        pthread_mutex_lock(&core.mutex)
        cdef CacheSlot* slot = cache_next(&core.cache, index)
        cdef int64_t last = INT64_MAX if slot == NULL or slot.size.bytes < RESUMING_BYTES_MIN else slot.first_index - 1
        pthread_mutex_unlock(&core.mutex)
        return last

    @cython.final
    cdef void note_miss(self, int64_t first, int64_t last) noexcept:
        cdef LogCore* core = self.writer.core
        pthread_mutex_lock(&core.mutex)
        cache_note_use(&core.cache)
        cache_note_read(&core.cache, first, last, False)
        pthread_mutex_unlock(&core.mutex)

    @cython.final
    cdef Py_ssize_t count_up_to(self, int64_t index) except -1:
        """Return how many extents of the current history begin at or below an operation."""
        cdef int64_t history = self.history()
        if history != self.extents_history:
            _forget_extents(self.extents, INT64_MAX)
            self.extents_history = history
        cdef Py_ssize_t low = 0, high = len(self.extents), middle
        while low < high:
            middle = (low + high) // 2
            if (<Extent> self.extents[middle]).first <= index:
                low = middle + 1
            else:
                high = middle
        return low

    @cython.final
    cdef Extent extent_of(self, int64_t index):
        if self.writer is not None and self.writer.is_foreign():
            return None
        cdef Py_ssize_t count = self.count_up_to(index)
        if count == 0:
            return None
        cdef Extent extent = self.extents[count - 1]
        cdef LogCore* core
        cdef bint is_current
        if extent.sequence < kudu_load(self.first_sequence):
            return None
        if extent.is_active and self.writer is not None:
            core = self.writer.core
            core_lock(core)
            is_current = core.seen_open and core.seen_sequence == extent.sequence and self.history() == self.extents_history
            if is_current:
                extent.last, extent.end_offset = max(extent.last, core.written_index), core.seen_offset
            pthread_mutex_unlock(&core.mutex)
            if not is_current:
                _forget_extent(extent)      # Its segment was closed, and must be opened as such.
                return None
        return extent if index <= extent.last else None

    @cython.final
    cdef int close_passed(self, int64_t index) except -1:
        """Close the extent that ends just before an operation. A follower has a new Source for each of its reads."""
        cdef Py_ssize_t count = self.count_up_to(index - 1)
        if count and (<Extent> self.extents[count - 1]).last == index - 1:
            _leave_extent(self.extents[count - 1])
        return 0

    @cython.final
    cdef int keep(self, Extent extent, int64_t history) except -1:
        """It takes the place of an earlier extent with its operations, such as one from when its segment was active."""
        cdef Py_ssize_t count = self.count_up_to(extent.last)
        if self.is_closed or history != self.extents_history or extent.sequence < kudu_load(self.first_sequence):
            return 0
        while count and (<Extent> self.extents[count - 1]).last >= extent.first:
            count -= 1
            _forget_extent(self.extents[count])
        _kept_extents.append(extent)
        try:
            self.extents.insert(count, extent)
        except MemoryError:
            _kept_extents.pop()
            raise
        extent.home = self.extents
        _note_use(extent)
        return _bound_extents()

    @cython.final
    cdef ExtentChunk read(self, Extent extent, SegmentDescriptor descriptor, int64_t index, int64_t last,
                          int64_t wanted_bytes, SearchEnd* end):
        """Like Extent.read(). After a failure the file is opened again, since it may have been restored."""
        cdef Py_ssize_t capacity = extent.mark_capacity
        cdef ExtentChunk chunk = None
        cdef int64_t needed = index         # A reader that goes on to the extent's end needs no mark at which to stop.
        if last < extent.last and wanted_bytes >= HINTED_BYTES_MIN and last - index < HINTS_AT_ONCE:
            needed = last + 1
        _note_use(extent)
        try:
            while needed > max(extent.last_marked(), extent.hinted_to, extent.unhinted_to):
                if not self.add_hints(extent):
                    extent.unhinted_to = needed + min(extent.last - needed, <int64_t> HINTS_AT_ONCE)
            chunk = extent.read(descriptor.fd, index, min(last, extent.last), wanted_bytes, end)
        finally:
            if chunk is None:
                _forget_extent(extent)
        if extent.mark_capacity != capacity:
            _bound_extents()
        return chunk

    @cython.final
    cdef bint add_hints(self, Extent extent) except -1:
        """Extend an extent's index from the log index, which spares a scan. Returns False if that has nothing to add."""
        cdef int64_t first = max(extent.last_marked(), extent.hinted_to + 1), taken = 0
        cdef int64_t count = min(extent.last - first, <int64_t> HINTS_AT_ONCE) + 1
        cdef int64_t slot[3]
        cdef bytes slots
        if self.writer is not None and extent.is_active:
            pthread_mutex_lock(&self.writer.core.mutex)
            while taken < count and index_find(self.writer.core, first + taken, slot) \
                    and extent.add_hint(first + taken, slot[1], slot[2]):
                taken += 1
            pthread_mutex_unlock(&self.writer.core.mutex)
        if taken == 0:
            slots = self.slots(first, first + count - 1)
            while taken < len(slots) // <Py_ssize_t> sizeof(slot):
                memcpy(slot, PyBytes_AS_STRING(slots) + taken * sizeof(slot), sizeof(slot))
                if not extent.add_hint(first + taken, slot[1], slot[2]):
                    break
                taken += 1
        extent.hinted_to = max(extent.hinted_to, first + taken - 1)
        return taken > 0


# -- one reader --------------------------------------------------------------------------------------------------------
# The operations that Source.batches() has yet to take.
cdef struct Wanted:
    int64_t index
    int64_t left_bytes
    bint is_ended


@cython.final
cdef class Source:
    """See the stub."""

    cdef LogLookup lookup
    cdef object view                    # refers to the log, which stays open while it is read
    cdef readonly Truncations truncations
    cdef readonly int64_t truncation_count
    cdef bint uses_cache
    cdef bint is_sequential
    cdef int64_t begin                  # the first index that was asked for, or -1; 0 if the reader continues another
    cdef Extent extent                  # of the last read from a file
    cdef SegmentDescriptor descriptor
    cdef int64_t extent_history
    cdef int64_t hole_last              # Up to this operation, it stays in that file.
    cdef int64_t valid_to               # the last operation that counts in the last part

    def __cinit__(self, LogLookup lookup not None, view, truncation_count, bint uses_cache, bint is_sequential):
        self.lookup, self.view, self.truncations = lookup, view, lookup.truncations
        self.uses_cache, self.is_sequential = uses_cache, is_sequential
        if truncation_count is None:
            self.truncations._follow()
            self.begin, self.truncation_count = -1, kudu_load(&self.truncations.list.count)
        else:
            self.truncation_count = truncation_count

    def __call__(self, int64_t index, int64_t last, int64_t max_bytes):
        if max_bytes == INT64_MAX and self.extent is None:
            max_bytes = FIRST_READ_BYTES
        part = self.part(index, last, max_bytes)
        return part, self.valid_to

    def batches(self, first, last, max_bytes):
        cdef int64_t end = max(min(last, INT64_MAX - 1), -1)
        cdef Wanted wanted = Wanted(PyNumber_Index(first), max(min(max_bytes, INT64_MAX), 0), False)
        cdef list parts = []
        cdef ExtentChunk chunk
        cdef Batch* batch
        cdef Py_ssize_t i
        while wanted.index <= end and not wanted.is_ended and (wanted.left_bytes > 0 or not parts):
            part = self.part(wanted.index, end, wanted.left_bytes)
            if type(part) is not CachedBatch:
                chunk = part
                for i in range(chunk.count):
                    _copy_wanted(parts, chunk.data + chunk.batches[i].data_offset, chunk.batches[i].data_bytes,
                                 min(end, self.valid_to), &wanted)
                PyErr_CheckSignals()
                continue
            batch = (<CachedBatch> part).batch
            if batch.first_index == wanted.index and self.valid_to <= end and (
                    <int64_t> batch.body_bytes <= wanted.left_bytes or batch.count == 1 and not parts):
                parts.append(part)
                wanted.index += batch.count
                wanted.left_bytes -= <int64_t> batch.body_bytes
            else:
                _copy_wanted(parts, batch.bytes + ENTRY_HEADER_BYTES, batch.body_bytes, end, &wanted)
        return parts

    def prepared(self, int64_t first, int64_t last, max_bytes, maker):
        cdef int64_t left = max(min(max_bytes, INT64_MAX), 0), size
        cdef list pieces = []
        while first <= last and (not pieces or left >= (<int> READ_BYTES_MAX if self.extent is None else 1)):
            part = self.part(first, last, left)
            piece, runs, is_all = maker(part, first, min(last, self.valid_to), left)
            size = 0
            for _, _, run_last, _, run_bytes, _ in runs:
                first, size = run_last + 1, size + run_bytes
            if not runs or pieces and size > left:
                break
            pieces.append((piece, runs))
            left -= size
            if not is_all:
                break
        return pieces

    cdef object part(self, int64_t index, int64_t last, int64_t max_bytes):
        cdef int64_t history
        if self.lookup.writer is not None and self.lookup.writer.is_foreign():
            raise self.lookup.writer._foreign()
        if self.begin < 0:
            self.begin = index
        while True:
            history = self.lookup.history()
            if kudu_load(self.truncations.counted) != self.truncation_count:
                self.truncation_count = self.lookup.check_follows(index, self.truncation_count) if index > self.begin \
                    else self.truncations.count
            try:
                part = self.part_of_history(history, index, last, max_bytes)
            except (KuduStorageError, OSError):
                self.extent = self.descriptor = None
                if self.lookup.history() == history:
                    raise
            else:
                if self.lookup.history() == history:
                    return part

    cdef object part_of_history(self, int64_t history, int64_t index, int64_t last, int64_t max_bytes):
        cdef SearchEnd end
        if self.extent is not None and (history != self.extent_history or not self.extent.first <= index <= self.extent.last):
            _leave_extent(self.extent)
            self.extent = self.descriptor = None
        cdef bint has_cache = self.uses_cache and self.lookup.writer is not None
        cdef CachedBatch cached
        if has_cache:
            if self.extent is None or index > self.hole_last:
                cached = self.lookup.cached(index, self.is_sequential)
                if cached is not None:
                    self.valid_to = cached.batch.first_index + cached.batch.count - 1
                    return cached
                self.hole_last = self.lookup.hole_last(index)
        cdef Extent extent = self.extent
        cdef SegmentDescriptor descriptor = self.descriptor
        if extent is None:
            self.lookup.close_passed(index)
            extent = self.lookup.extent_of(index)
            descriptor = None if extent is None else extent.open(True)
            if descriptor is None:
                if extent is not None:
                    _forget_extent(extent)
                extent = self.lookup.locate(index, self.view)
                if extent is None:
                    raise self.lookup.gone(index, self.view)
                descriptor = extent.open(False)
                self.lookup.keep(extent, history)
            self.extent, self.descriptor, self.extent_history = extent, descriptor, history
        self.valid_to = extent.last
        chunk = self.lookup.read(extent, descriptor, index, min(last, self.hole_last) if has_cache else last, max_bytes, &end)
        if chunk is None:
            raise self.lookup.failure(extent, descriptor.fd, index, end.offset, end.found)
        if has_cache and self.is_sequential:
            self.lookup.note_miss(index, min(last, extent.last, _last_operation(chunk)))
        return chunk


cdef int _copy_wanted(list parts, const uint8_t* body, size_t size, int64_t last, Wanted* wanted) except -1:
    """Add the wanted operations of a batch, up to `last`, as one part. The byte limit or a gap ends the read."""
    cdef Cursor cursor = cursor_of(body, size)
    cdef Found found
    cdef const uint8_t* begin = body
    cdef const uint8_t* end = NULL
    cdef int status
    while wanted.index <= last and not wanted.is_ended:
        if end == NULL:
            begin = cursor.pos
        status = take_entry(&cursor, &found)
        if status < 0:
            raise BadFormat("a batch of operations cannot be parsed")
        if status == 0:
            break
        if found.type != ENTRY_REPLICATE or found.index < wanted.index:
            continue
        if found.index > wanted.index or cursor.pos - begin > wanted.left_bytes and (end != NULL or len(parts)):
            wanted.is_ended = True
        else:
            wanted.index, end = wanted.index + 1, cursor.pos
    if end != NULL:
        parts.append(PyBytes_FromStringAndSize(<const char*> begin, end - begin))
        wanted.left_bytes -= end - begin
    return 0
