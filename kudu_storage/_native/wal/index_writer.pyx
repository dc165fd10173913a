"""Writes the log index, which locates each operation's batch. It is only a hint: losing it costs a scan, never an entry.
Its layout is in docs/formats/log_index.md.

Slots are gathered and written 4,096 at a time. Only the group-commit leader does that, and errors are not reported. May wait for the disk.
"""

cdef enum:
    INDEX_SLOT_BYTES = 24
    CHUNK_SLOTS = 1000000
    BUFFER_SLOTS = 4096


cdef void index_flush(LogCore* core) noexcept nogil:
    """Write the slots that are gathered."""
    cdef char name[PATH_BYTES]
    cdef iovec part
    cdef int64_t chunk, slot, count
    cdef uint8_t* slots = core.index_slots
    while core.index_count > 0:
        chunk = core.index_first // CHUNK_SLOTS
        slot = core.index_first % CHUNK_SLOTS
        count = min(core.index_count, CHUNK_SLOTS - slot)
        if core.index_fd < 0 or core.index_chunk != chunk:
            if core.index_fd >= 0:
                core.ops.close(core.disk, core.index_fd)
            snprintf(name, PATH_BYTES, b"%s/index.%09lld", core.directory, <long long> chunk)
            core.index_fd = core.ops.open(core.disk, name, O_RDWR | O_CREAT) if is_own_directory(core) else -ESTALE
            core.index_chunk = chunk
        if core.index_fd >= 0:
            part.iov_base = slots
            part.iov_len = <size_t> (count * INDEX_SLOT_BYTES)
            core.ops.pwritev(core.disk, core.index_fd, &part, 1, slot * INDEX_SLOT_BYTES)
        slots += count * INDEX_SLOT_BYTES
        kudu_store(&core.index_count, core.index_count - count)
        kudu_store(&core.index_first, core.index_first + count)


cdef void index_batch(LogCore* core, const Batch* batch, int64_t offset) noexcept nogil:
    """Note that `batch` begins at this offset of the open segment."""
    cdef int64_t i, count, done = 0
    cdef int64_t term = batch.term, sequence = core.sequence
    cdef int64_t* slot
    if batch.kind != ENTRY_REPLICATE:
        return
    if core.index_slots == NULL:
        core.index_slots = <uint8_t*> malloc(BUFFER_SLOTS * INDEX_SLOT_BYTES)
        if core.index_slots == NULL:
            return
    while done < batch.count:
        if core.index_count == BUFFER_SLOTS \
                or (core.index_count and batch.first_index + done != core.index_first + core.index_count):
            index_flush(core)
        if core.index_count == 0:
            kudu_store(&core.index_first, batch.first_index + done)
        count = min(batch.count - done, BUFFER_SLOTS - core.index_count)
        slot = <int64_t*> (core.index_slots + core.index_count * INDEX_SLOT_BYTES)
        for i in range(count):
            kudu_store(&slot[3 * i], term)
            kudu_store(&slot[3 * i + 1], sequence)
            kudu_store(&slot[3 * i + 2], offset)
        kudu_store(&core.index_count, core.index_count + count)
        done += count


cdef bint index_find(const LogCore* core, int64_t index, int64_t* slot) noexcept nogil:
    """Copy an operation's slot, which is three numbers, if it is among those gathered. Any thread may call it with
    the mutex held. The group-commit leader may be reusing the buffer meanwhile, so the caller verifies the slot as
    it does one from the file.
    """
    cdef int64_t first = kudu_load(&core.index_first)
    cdef int i
    if core.closing or index < first or index - first >= kudu_load(&core.index_count):
        return False
    for i in range(3):
        slot[i] = kudu_load(<int64_t*> (core.index_slots + (index - first) * INDEX_SLOT_BYTES) + i)
    return True


cdef void index_drop(LogCore* core) noexcept nogil:
    """Close its file and free the slots: nothing is noted any more."""
    if core.index_fd >= 0:
        core.ops.close(core.disk, core.index_fd)
        core.index_fd = -1
    free(core.index_slots)
    core.index_slots = NULL
