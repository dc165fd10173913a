"""What a log's group-commit leader (core.pyx) does differently if other processes append too.

It takes the tail's lock, goes on where the page says, numbers and writes its group, publishes the new tail, and unlocks.
Then it waits for a sync, which one process runs for all.

- A batch is encoded with a guess of its ids. If another process has appended meanwhile, it is encoded again.
- A group is published only once it is written, and acknowledged only if no sync has failed between its write and its sync.
- A segment is synced before the next one is published, so one sync of the open segment covers all that is published.
- Of the writers that a sync has released, the last to return syncs. The others wait for it, for at most half a sync.
  Otherwise the first would sync alone, and the others would all wait for the next sync.
May not touch: the queue, tokens, waiters.
"""

# Statuses that are no errno. Nothing was written, and the queue stays as it is.
cdef enum:
    LOCK_IS_BUSY = -(1 << 21)
    APPEND_THREAD_IS_NEEDED = -(1 << 22)       # to recover the log or to adopt its settings, which takes Python

cdef enum:
    LEASE_US = 10000            # After it any process may sync, because the holder may be stopped or dead.
    GATHER_US_MAX = 2000


# -- the tail ----------------------------------------------------------------------------------------------------------
cdef int _take_tail(LogCore* core) noexcept nogil:
    """Lock the tail, and make the core's segment that of the page. After a success, call _give_tail() or unlock."""
    cdef Sharing* own = &core.sharing
    cdef Page* page = own.page
    cdef int status = lock_tail(page, own.lock_fd, own.pid, own.blocked_since_us)
    if status == -EAGAIN:
        kudu_store(&own.blocked_since_us, own.blocked_since_us or monotonic_us())
        return LOCK_IS_BUSY
    kudu_store(&own.blocked_since_us, 0)
    if status < 0:
        return status
    read_tail(page, &own.tail)
    if page.is_dirty or page.history & 1 or own.tail.failure_count != kudu_load(&page.failure_count) \
            or own.tail.generation != own.generation:
        status = APPEND_THREAD_IS_NEEDED
    else:
        status = _adopt_segment(core)
        if status == -ENOENT:       # Something else has removed the segment.
            note_failure(page, own.tail.failure_count, ENOENT)
            status = APPEND_THREAD_IS_NEEDED
    if status < 0:
        unlock_tail(page, own.lock_fd)
        return status
    own.history = page.history
    kudu_store(&page.is_dirty, 1)
    return 0


cdef int _adopt_segment(LogCore* core) noexcept nogil:
    cdef Sharing* own = &core.sharing
    cdef const Tail* tail = &own.tail
    cdef int status
    if own.file_id != tail.file_id:
        forget_segment(core)
        if tail.file_id:
            status = _open_shared_segment(core, tail.sequence)
            if status < 0:
                return status
        own.file_id, own.opened_position = tail.file_id, tail.position
    core.sequence, core.offset, core.allocated, core.zeroed = tail.sequence, tail.offset, tail.allocated, tail.zeroed
    core.small_groups, core.calm_offset, core.segment_entries = tail.small_groups, tail.calm_offset, tail.segment_entries
    core.segment_min_index, core.segment_max_index = tail.segment_min_index, tail.segment_max_index
    core.segment_last_index, core.segment_replacements = tail.segment_last_index, tail.segment_replacements
    core.plain_from_sequence, core.end_term, core.end_index = tail.plain_from_sequence, tail.last_term, tail.last_index
    if core.durability == DURABILITY_OS or kudu_load(&own.page.synced) >= tail.position:
        core.unsynced_since_us = 0
    elif core.unsynced_since_us == 0:
        core.unsynced_since_us = monotonic_us()
    return 0


cdef int _open_shared_segment(LogCore* core, int64_t sequence) noexcept nogil:
    cdef char name[PATH_BYTES]
    cdef uint8_t header[ENCRYPTION_HEADER_BYTES]
    cdef int fd, status = 0
    if not is_own_directory(core):
        return -ESTALE
    attach_manifest(core)
    segment_name(core, sequence, name)
    fd = core.ops.open(core.disk, name, O_RDWR)
    if fd < 0:
        return fd
    core.fd = fd
    if core.server_key.size:
        status = read_file_key(&core.server_key, header, &core.key) \
            if pread(fd, header, ENCRYPTION_HEADER_BYTES, 0) == ENCRYPTION_HEADER_BYTES else -EIO
    if status < 0:
        forget_segment(core)
    return status


cdef void forget_segment(LogCore* core) noexcept nogil:
    if core.fd >= 0:
        core.ops.close(core.disk, core.fd)
    core.fd, core.sharing.file_id = -1, 0


cdef void _give_tail(LogCore* core, int64_t former_position) noexcept nogil:
    """Publish the core's segment with `sharing.tail`, and unlock."""
    cdef Sharing* own = &core.sharing
    cdef Tail* tail = &own.tail
    cdef bint has_rolled = core.fd < 0 or core.sequence != tail.sequence or tail.file_id == 0
    if has_rolled:
        if core.durability != DURABILITY_OS:
            raise_synced(own.page, former_position)         # A segment is synced before the next one is published.
        own.file_id = tail.file_id = 0 if core.fd < 0 else own.page.published
        own.opened_position = former_position
    tail.sequence, tail.offset, tail.allocated, tail.zeroed = core.sequence, core.offset, core.allocated, core.zeroed
    tail.small_groups, tail.calm_offset, tail.segment_entries = core.small_groups, core.calm_offset, core.segment_entries
    tail.segment_min_index, tail.segment_max_index = core.segment_min_index, core.segment_max_index
    tail.segment_last_index, tail.segment_replacements = core.segment_last_index, core.segment_replacements
    tail.plain_from_sequence = core.plain_from_sequence
    publish_tail(own.page, tail)
    if own.page.history & 1:
        own.history = kudu_add(&own.page.history, 1)
    kudu_store(&own.page.is_dirty, 0)
    unlock_tail(own.page, own.lock_fd)
    if core.durability != DURABILITY_OS:
        raise_synced(own.page, tail.settled_position)
    if has_rolled or core.durability != DURABILITY_FSYNC or tail.settled_position == tail.position:
        signal_event(&own.page.acknowledged)


cdef int64_t _end_turn(LogCore* core, int64_t status, int64_t former_position) noexcept nogil:
    """After an error other than a shortage, the files are left for recovery, as if this process had died."""
    if status == 0 or is_shortage(status):
        _give_tail(core, former_position)
    else:
        forget_segment(core)
        unlock_tail(core.sharing.page, core.sharing.lock_fd)
    return status


# -- numbering ---------------------------------------------------------------------------------------------------------
cdef size_t _encode_again(const Batch* batch, const Ids* ids, uint8_t* out) noexcept nogil:
    """Write the entries with other ids, and return their size. If `out` is NULL, only return the size."""
    cdef Cursor cursor = cursor_of(batch.bytes + ENTRY_HEADER_BYTES, batch.body_bytes)
    cdef Found found
    cdef Envelope envelope
    cdef int64_t index = ids.first_index
    cdef size_t size = 0
    envelope.index_end = 0
    while take_entry(&cursor, &found) == 1:
        if index >= envelope.index_end or <size_t> found.size != envelope.payload_bytes:
            make_envelope(&envelope, ids.term, index, ids.timestamp, <size_t> found.size)
        if out != NULL:
            put_entry(out + size, &envelope, index, found.data)
        size += envelope.bytes + <size_t> found.size
        index += 1
    return size


cdef bint _compress_shared(Batch* batch, int codec) noexcept with gil:
    cdef bytes packed
    try:
        packed = compress(
            PyBytes_FromStringAndSize(<const char*> batch.bytes + ENTRY_HEADER_BYTES, batch.body_bytes), codec)
        if len(packed) > ENTRY_BATCH_BYTES_MAX:
            return False
    except BaseException:       # Nothing may leave a noexcept function.
        return False
    batch.stored_bytes = <size_t> PyBytes_GET_SIZE(packed)
    batch.stored = <uint8_t*> malloc(ENTRY_HEADER_BYTES + batch.stored_bytes)
    if batch.stored != NULL:
        memcpy(batch.stored + ENTRY_HEADER_BYTES, PyBytes_AS_STRING(packed), batch.stored_bytes)
    return batch.stored != NULL


cdef Batch* _numbered(const LogCore* core, Batch* batch, const Tail* before) noexcept nogil:
    """Return a reference to the batch as it is written after that tail, or NULL if memory is short."""
    cdef Ids* ids = batch.ids
    cdef bint is_compressed_here = core.codec == CODEC_SNAPPY or core.codec == CODEC_ZLIB
    cdef Batch* copy
    if not ids.is_given:
        ids.first_index, ids.first_term, ids.term = before.last_index + 1, before.term, before.term
        ids.timestamp = max(ids.encoded_timestamp, before.last_timestamp + 1)
    elif batch.kind != ENTRY_REPLICATE:
        ids.first_index, ids.first_term, ids.term = before.last_index, before.term, before.term
    if not is_compressed_here and (ids.is_given or (
            ids.first_index == batch.first_index and ids.term == batch.term and ids.timestamp == ids.encoded_timestamp)):
        batch_retain(batch)
        return batch
    copy = batch_new(batch.body_bytes if ids.is_given else _encode_again(batch, ids, NULL))
    if copy == NULL:
        return NULL
    if ids.is_given:
        memcpy(copy.bytes + ENTRY_HEADER_BYTES, batch.bytes + ENTRY_HEADER_BYTES, batch.body_bytes)
    else:
        _encode_again(batch, ids, copy.bytes + ENTRY_HEADER_BYTES)
    copy.serial, copy.first_index, copy.term = batch.serial, ids.first_index, ids.term
    copy.count, copy.kind = batch.count, batch.kind
    copy.ids = ids
    kudu_add(&ids.references, 1)
    if is_compressed_here and not _compress_shared(copy, core.codec):
        batch_release(copy)
        return NULL
    return copy


cdef void _advance(Tail* tail, const Batch* batch) noexcept nogil:
    tail.position += batch.count
    tail.batches_written += 1
    if batch.kind == ENTRY_REPLICATE:
        tail.last_index = batch.first_index + batch.count - 1
        tail.last_term = tail.term = batch.term
        tail.last_timestamp = max(tail.last_timestamp, batch.ids.timestamp)


cdef bint _is_refused(Ids* ids, const Tail* tail) noexcept nogil:
    """Check the ids that a caller gave to REPLICATEs, as LogWriter does for an unshared log."""
    ids.next_index = tail.last_index + 1
    ids.least_term = 0 if ids.first_index < ids.next_index else tail.last_term if ids.may_replace else tail.term
    ids.is_refused = not 0 < ids.first_index <= ids.next_index or ids.first_term < ids.least_term \
        or (ids.first_index < ids.next_index and not ids.may_replace)
    return ids.is_refused


cdef void release_group(Group* group, int first, int end) noexcept nogil:
    cdef int i
    for i in range(first, end):
        batch_release(group.batches[i])


cdef int64_t _write_numbered(LogCore* core, Group* group) noexcept nogil:
    cdef Tail tail = core.sharing.tail
    cdef int64_t status = 0
    cdef int count = 0
    while count < group.count and status == 0:
        group.batches[count] = _numbered(core, group.batches[count], &tail)
        if group.batches[count] == NULL:
            status = OUT_OF_MEMORY
        else:
            _advance(&tail, group.batches[count])
            count += 1
    status = status or write_group(core, group)
    release_group(group, 0 if status < 0 else group.count, count)
    return status


# -- writing -----------------------------------------------------------------------------------------------------------
cdef int64_t write_shared(LogCore* core, Group* group) noexcept nogil:
    """The leader calls these without the log's mutex. They return 0, -errno, or one of the statuses above. Like
    write_group(). After a success, the group holds references to the batches as they were written.
    """
    cdef Sharing* own = &core.sharing
    cdef Tail* tail = &own.tail
    cdef Batch* first = group.batches[0]
    cdef int64_t former_position, status = _take_tail(core)
    cdef bint is_plain
    cdef int i
    if status < 0:
        return status
    former_position = own.position = tail.position
    for i in range(1, group.count):     # A batch with given ids is a group of its own.
        if first.ids.is_given or group.batches[i].ids.is_given:
            group.count = i
            break
    if first.count == 0 or (first.ids.is_given and first.kind == ENTRY_REPLICATE and _is_refused(first.ids, tail)):
        batch_retain(first)
        return _end_turn(core, 0, former_position)
    is_plain = not first.ids.is_given and tail.term == tail.last_term
    status = _write_numbered(core, group)
    if status == 0 and not is_plain and core.durability != DURABILITY_OS:
        status = sync_segment(core)
        if status < 0:
            release_group(group, 0, group.count)
    if status < 0:
        return _end_turn(core, status, former_position)
    if first.ids.is_given and first.kind == ENTRY_REPLICATE and first.first_index <= tail.last_index:
        kudu_add(&own.page.history, 1)
        add_cut(own.page, first.first_index - 1)
    for i in range(group.count):
        _advance(tail, group.batches[i])
    own.position = tail.position
    tail.bytes_written += group.bytes
    tail.groups += 1
    if core.durability != DURABILITY_OS:
        if is_plain:
            core.unsynced_since_us = core.unsynced_since_us or monotonic_us()
        else:
            tail.settled_position, tail.settled_index, tail.settled_term = tail.position, tail.last_index, tail.last_term
    if kudu_load(own.participant_count) > 1:
        index_flush(core)           # Their readers have no cache of these entries.
    _give_tail(core, former_position)
    return 0


cdef int close_shared_segment(LogCore* core, int64_t sequence) noexcept nogil:
    """0: whichever is open."""
    cdef int status = _take_tail(core)
    if status < 0:
        return status
    if core.fd >= 0 and sequence in (0, core.sequence):
        if core.segment_entries:
            status = close_segment(core)
        elif sequence == 0:
            drop_segment(core)
    if sequence == 0 and status == 0 and is_own_directory(core):
        attach_manifest(core)
        note_closed(core)
    return <int> _end_turn(core, status, core.sharing.tail.position)


cdef int trim_shared_segment(LogCore* core, int64_t groups) noexcept nogil:
    """Unless a later group was written."""
    cdef int status = _take_tail(core)
    if status < 0:
        return status
    if core.fd >= 0 and core.sharing.tail.groups == groups:
        core.calm_offset = core.offset
        if core.allocated > core.offset + FIRST_ALLOCATION:
            cut_segment(core, core.offset + FIRST_ALLOCATION)
    return <int> _end_turn(core, 0, core.sharing.tail.position)


# -- syncing -----------------------------------------------------------------------------------------------------------
cdef int _sync_for_all(LogCore* core) noexcept nogil:
    cdef Page* page = core.sharing.page
    cdef Tail tail, after
    cdef int64_t began_us
    cdef int status
    read_tail(page, &tail)
    if tail.file_id != core.sharing.file_id:        # The segment was closed, and so synced.
        return 0
    # The manifest is to record what the others have written too.
    core.offset, core.segment_entries = tail.offset, tail.segment_entries
    core.end_term, core.end_index = tail.last_term, tail.last_index
    began_us = monotonic_us()
    status = sync_segment(core)
    read_tail(page, &after)
    if status == -ESTALE:
        if after.file_id == tail.file_id and kudu_load(&page.history) == core.sharing.history:
            note_failure(page, tail.failure_count, ENOENT)
            status = -ENOENT if is_own_directory(core) else status
        else:
            status = 0      # Log GC, a truncation or a recovery has removed or replaced the file meanwhile.
    if status < 0 or kudu_load(&page.failure_count) != tail.failure_count:
        return status
    kudu_store(&page.sync_us, monotonic_us() - began_us)
    if core.durability == DURABILITY_FSYNC:
        kudu_store(&page.expected_groups, after.groups + tail.groups - kudu_load(&page.synced_groups))
    kudu_store(&page.synced_groups, tail.groups)
    raise_synced(page, tail.position)
    return 0


cdef int sync_shared(LogCore* core) noexcept nogil:
    """All that the last write_shared() saw."""
    cdef Sharing* own = &core.sharing
    cdef Page* page = own.page
    cdef int64_t synced, lease, now_us, watched = -1, until_us = 0, gather_until_us = 0
    cdef uint32_t seen
    cdef int status = 0
    while status == 0 and core.fd >= 0:     # Without a segment, a write has failed, and recovery syncs.
        seen = load_acquire(&page.acknowledged)
        synced = kudu_load(&page.synced)
        fence()
        if kudu_load(&page.failure_count) != own.tail.failure_count:        # A sync has failed since the write.
            status = -<int> kudu_load(&page.failure_errno) or -EIO
            break
        if synced >= own.position:
            break
        lease, now_us = kudu_load(&page.lease), monotonic_us()
        # Wait briefly for the other writers, so that one sync serves all.
        if not lease and synced >= own.opened_position and own.tail.groups < kudu_load(&page.expected_groups):
            gather_until_us = gather_until_us or now_us + min(kudu_load(&page.sync_us) // 2, <int64_t> GATHER_US_MAX)
            if now_us < gather_until_us:
                wait_for_event(&page.acknowledged, seen, EVERY_WAITER, gather_until_us)
                continue
        if lease != watched:
            watched, until_us = lease, now_us + LEASE_US
        # A descriptor does not report the errors from before it was opened, so the earlier writers sync if they can.
        if (lease or synced < own.opened_position) and now_us < until_us:
            wait_for_event(&page.acknowledged, seen, EVERY_WAITER, until_us)
        elif swap_if(&page.lease, lease, now_us):
            status = _sync_for_all(core)
            swap_if(&page.lease, now_us, 0)
            signal_event(&page.acknowledged)
            watched = -1
    core.unsynced_since_us = 0
    return status


# -- what readers see --------------------------------------------------------------------------------------------------
cdef void follow_page(LogCore* core) noexcept nogil:
    """Brings what readers see up to date with the page. Call with the mutex held."""
    cdef Sharing* own = &core.sharing
    cdef Tail tail
    cdef int64_t synced = kudu_load(&own.page.synced), history
    read_tail(own.page, &tail)
    history = kudu_load(&own.page.history)
    if history != own.cached_history:
        cache_clear(&core.cache)
        own.cached_history = history
    if synced > tail.settled_position and core.durability != DURABILITY_OS:
        core.durable_index, core.durable_term = tail.last_index - max(tail.position - synced, 0), tail.last_term
    else:
        core.durable_index, core.durable_term = min(tail.settled_index, tail.last_index), tail.settled_term
    if core.durability == DURABILITY_FSYNC:
        core.written_index, core.written_term = core.durable_index, core.durable_term
    else:
        core.written_index, core.written_term = tail.last_index, tail.last_term
    if tail.file_id == 0 or tail.segment_entries == 0:
        core.seen_since_us = 0
    elif core.seen_since_us == 0 or core.seen_sequence != tail.sequence:
        core.seen_since_us = monotonic_us()
    core.seen_open, core.seen_sequence, core.seen_offset = tail.file_id != 0, tail.sequence, tail.offset
    core.seen_min_index = tail.segment_min_index if tail.segment_min_index <= core.written_index else 0
    core.seen_replacements = tail.segment_replacements
    core.bytes_written, core.groups, core.batches_written = tail.bytes_written, tail.groups, tail.batches_written
    if not core.pumping:
        core.term, core.last_term = tail.term, tail.last_term
        kudu_store(&core.next_index, tail.last_index + 1 + own.queued_count)
