"""The I/O of a log's group-commit leader (core.pyx): it encodes a group, writes it, syncs, and rolls segments.
The format is Kudu's (docs/formats/wal.md).

Only the thread that has set `pumping` calls these, and never with the log's mutex held.

May not touch: the queue, tokens, waiters.
"""

cdef enum:
    GROUP_BATCHES_MAX = 1000                # IOV_MAX is 1024

cdef struct Group:
    int count
    int64_t bytes                           # in the file
    bint is_begun                           # some of it may be in the file
    Batch* batches[GROUP_BATCHES_MAX]       # an appending thread may write the last one's `next` meanwhile
    iovec parts[GROUP_BATCHES_MAX]
    int64_t sizes[GROUP_BATCHES_MAX]        # of each entry in the file

cdef enum:
    FOOTER_ROOM = 64
    PIECE_BYTES = 512 << 10             # of a group, encoded and written before the next
    SCRATCH_BYTES_MAX = 8 << 20         # room for a compressed group
    BULK_BYTES = 256 << 10              # maintenance does not give way to groups of this size, nor to COMMITs alone
    UNUSED_SHARE = 32                   # Keeping a group together leaves at most this fraction of a segment unused.
    CODEC_LZ4 = 3
    SAMPLE_BYTES_MIN = 4 << 10          # a smaller batch says little of whether a log's payloads can be compressed
    VAIN_TRIES = 8


# -- the open segment --------------------------------------------------------------------------------------------------
cdef void _note_duration(Durations* durations, int64_t began_us) noexcept nogil:
    cdef int64_t took_us = monotonic_us() - began_us
    cdef int bucket = 0
    while bucket < BOUND_COUNT and took_us > (<int64_t> FIRST_BOUND_US << bucket):
        bucket += 1
    kudu_store(&durations.counts[bucket], durations.counts[bucket] + 1)
    kudu_store(&durations.total_us, durations.total_us + took_us)


cdef int sync_segment(LogCore* core) noexcept nogil:
    """0 or -errno."""
    cdef int64_t began_us = monotonic_us()
    cdef int status = of_sync(core.ops.sync(core.disk, core.fd))
    _note_duration(&core.sync_durations, began_us)
    cdef int64_t sync_count = kudu_add(&core.syncs, 1)
    cdef bint is_trusted = True
    if core.sharing.page != NULL:
        sync_count = kudu_add(&core.sharing.page.sync_count, 1)
        if status < 0:
            note_failure(core.sharing.page, core.sharing.tail.failure_count, -status)
        is_trusted = kudu_load(&core.sharing.page.failure_count) == core.sharing.tail.failure_count
    if status == 0 and core.lock_inode and is_unlinked(core):
        status = -ESTALE            # The directory was deleted or replaced.
    if status == 0:
        core.unsynced_since_us = 0
        # With durability "os", the earlier segments and this one's name may still be lost.
        if is_trusted and core.segment_entries and core.durability != DURABILITY_OS:
            note_synced(core, sync_count, core.sequence, core.offset, core.end_term, core.end_index)
    return status


cdef int _cut_back(LogCore* core) noexcept nogil:
    """Nothing behind the last whole entry stays, nor comes back after a crash: its waiters were told so. 0 or -EIO."""
    if cut_segment(core, core.offset) < 0:
        return -EIO
    if sync_segment(core) < 0:
        return -EIO
    if core.key.size:
        _abandon_segment(core)
    return 0


cdef void _abandon_segment(LogCore* core) noexcept nogil:
    """End an encrypted segment without a footer, since the keystream after its last entry is used up. Recovery adds one."""
    if core.segment_entries == 0:
        drop_segment(core)
    else:
        index_flush(core)
        core.ops.close(core.disk, core.fd)
        core.fd = -1


cdef int _write_footer(LogCore* core) noexcept nogil:
    """LogSegmentFooterPB | "closedls" | u32 size, and the file ends there."""
    cdef uint8_t footer[FOOTER_ROOM]
    cdef uint8_t* out = footer
    cdef uint8_t* start
    cdef iovec part
    cdef int64_t status
    out[0] = 0x08
    out = put_varint(out + 1, <uint64_t> core.segment_entries)
    if core.segment_min_index > 0:
        out[0] = 0x10
        out = put_varint(out + 1, <uint64_t> core.segment_min_index)
        out[0] = 0x18
        out = put_varint(out + 1, <uint64_t> core.segment_max_index)
    out[0] = 0x20
    out = put_varint(out + 1, <uint64_t> realtime_us())
    start = out
    out = put_bytes(out, <const uint8_t*> b"closedls", 8)
    out = put_fixed32(out, <uint32_t> (start - footer))
    part.iov_base = footer
    part.iov_len = <size_t> (out - footer)
    status = write_segment(core, &part, 1, <int64_t> part.iov_len, core.offset)
    if status == 0:
        status = cut_segment(core, core.offset + (out - footer))
    return -ENOMEM if status == OUT_OF_MEMORY else <int> status


cdef int close_segment(LogCore* core) noexcept nogil:
    """Footer and sync. 0 or -errno; without space for the footer the segment stays open."""
    cdef int status = 0
    if core.unsynced_since_us:
        # A footer on the disk says that all before it is there: it must not arrive first.
        status = sync_segment(core)
        if status < 0:
            return status
    status = _write_footer(core)
    if status < 0 and is_no_space(status):
        # Without a footer the segment is again one that goes on.
        if _cut_back(core) < 0:
            return -EIO
    if status == 0 and core.durability != DURABILITY_OS:
        status = sync_segment(core)
    if status == 0:
        index_flush(core)
        core.ops.close(core.disk, core.fd)
        core.fd = -1
    return status


cdef int _open_segment(LogCore* core) noexcept nogil:
    """The next segment with its header, under its own name: the one made ahead, or one made now. 0, -errno or
    OUT_OF_MEMORY."""
    cdef int64_t sequence = core.sequence + 1
    cdef int64_t header = header_bytes(core, sequence), allocated = header, zeroed = 0
    cdef int status = 0, fd
    if not is_own_directory(core):
        return -ESTALE              # Another log may have taken the directory's place.
    attach_manifest(core)
    note_begun(core, sequence)
    fd = ahead_take(core, sequence, &allocated, &zeroed)
    if fd < 0:
        fd = make_segment(core, sequence)
    if fd < 0:
        return fd
    core.fd = fd
    core.sequence = sequence
    if core.durability != DURABILITY_OS:
        status = of_sync(core.ops.sync_dir(core.disk, core.directory))
    if status < 0:
        drop_segment(core)
        core.sequence = sequence - 1        # If the file is still there, the next one replaces it.
        return status
    ahead_note_roll(core)
    core.offset = header
    core.allocated = allocated
    core.zeroed = zeroed
    core.calm_offset = 0
    core.segment_groups = 0
    core.segment_entries = 0
    core.segment_min_index = 0
    core.segment_max_index = 0
    core.segment_last_index = 0
    core.segment_replacements = 0
    return 0


cdef void drop_segment(LogCore* core) noexcept nogil:
    """Removes the open segment, in which nothing was written (the disk was full). If it comes back after a crash,
    opening removes it.
    """
    cdef char name[PATH_BYTES]
    segment_name(core, core.sequence, name)
    core.ops.close(core.disk, core.fd)
    core.fd = -1
    if is_own_directory(core) and core.ops.unlink(core.disk, name) == 0:
        core.sequence -= 1


cdef int _make_room(LogCore* core, int64_t size) noexcept nogil:
    """Allocate ahead of the write: little for a log that is used little, the whole segment for a busy one, in which more than
    that came since it was idle, or was new."""
    cdef int64_t wanted = core.offset + size, target
    cdef int status
    if wanted <= core.allocated:
        return 0
    target = core.calm_offset + FIRST_ALLOCATION
    if wanted > target or target > core.segment_bytes:
        target = max(core.segment_bytes, wanted)
    status = core.ops.allocate(core.disk, core.fd, core.allocated, target - core.allocated)
    if status < 0:
        # A file system without fallocate: the write itself finds out whether there is room.
        return status if is_no_space(status) else 0
    core.allocated = target
    return 0


# -- encoding ----------------------------------------------------------------------------------------------------------
cdef inline void _fill_header(uint8_t* header, uint32_t stored, uint32_t length, const uint8_t* body) noexcept nogil:
    put_fixed32(header, stored)
    put_fixed32(header + 4, length)
    put_fixed32(header + 8, crc32c_extend(0, body, stored))
    put_fixed32(header + 12, crc32c_extend(0, header, 12))


cdef int _piece_end(const Group* group, int first) noexcept nogil:
    """One past the last batch of the piece that begins with `first`: about PIECE_BYTES."""
    cdef size_t size = 0
    cdef int i
    for i in range(first, group.count):
        size += group.batches[i].body_bytes
        if size >= PIECE_BYTES:
            return i + 1
    return group.count


cdef Py_ssize_t _compress(LogCore* core, const Batch* batch, uint8_t* out, size_t room) noexcept nogil:
    """As lz4_compress(). Payloads that are compressed or encrypted already cost more to search than to write: after
    VAIN_TRIES batches in a row that did not shrink by a sixteenth, only one in so many is tried, until one does."""
    cdef const uint8_t* body = batch.bytes + ENTRY_HEADER_BYTES
    cdef size_t size = batch.body_bytes
    cdef Py_ssize_t stored
    if size < SAMPLE_BYTES_MIN or batch.kind != ENTRY_REPLICATE:
        return lz4_compress(body, size, out, room)
    core.unshrunk_batches += 1
    if core.unshrunk_batches > VAIN_TRIES and core.unshrunk_batches % VAIN_TRIES:
        # An LZ4 block of literals alone: their number is 15, and the sum of bytes up to the first below 255.
        stored = 1 + (size - 15) // 255
        memset(out, 255, stored)
        out[0], out[stored] = 15 << 4, (size - 15) % 255
        return put_bytes(out + stored + 1, body, size) - out
    stored = lz4_compress(body, size, out, room)
    if stored < <Py_ssize_t> (size - size // 16):
        core.unshrunk_batches = 0
    return stored


cdef int _encode(LogCore* core, Group* group, int first, int end) noexcept nogil:
    """Headers, checksums, LZ4 of batches [first, end), in memory that the next piece uses again. 0 or OUT_OF_MEMORY."""
    cdef Batch* batch
    cdef size_t need = 0, used = 0, room
    cdef Py_ssize_t stored
    cdef uint8_t* out
    cdef int i
    if core.codec == CODEC_LZ4:
        for i in range(first, end):
            need += ENTRY_HEADER_BYTES + lz4_bound(group.batches[i].body_bytes)
        if need > core.scratch_bytes:
            out = <uint8_t*> realloc(core.scratch, need)
            if out == NULL:
                return OUT_OF_MEMORY
            core.scratch = out
            core.scratch_bytes = need
    for i in range(first, end):
        batch = group.batches[i]
        if batch.stored != NULL:
            out = batch.stored
            stored = <Py_ssize_t> batch.stored_bytes
        elif core.codec == CODEC_LZ4:
            out = core.scratch + used
            room = core.scratch_bytes - used - ENTRY_HEADER_BYTES
            stored = _compress(core, batch, out + ENTRY_HEADER_BYTES, room)
            if stored < 0:
                return OUT_OF_MEMORY
            used += ENTRY_HEADER_BYTES + <size_t> stored
        else:
            out = batch.bytes
            stored = <Py_ssize_t> batch.body_bytes
        _fill_header(out, <uint32_t> stored, <uint32_t> batch.body_bytes, out + ENTRY_HEADER_BYTES)
        group.parts[i].iov_base = out
        group.parts[i].iov_len = <size_t> (ENTRY_HEADER_BYTES + stored)
        group.sizes[i] = ENTRY_HEADER_BYTES + stored
    return 0


cdef void drop_scratch(LogCore* core) noexcept nogil:
    """The memory in which groups are compressed."""
    free(core.scratch)
    core.scratch = NULL
    core.scratch_bytes = 0


# -- writing -----------------------------------------------------------------------------------------------------------
cdef int64_t _indivisible_bytes(const LogCore* core, const Group* group, int end) noexcept nogil:
    """Return how much of a group, which is encoded up to `end`, must go into one segment.

    A roll does not split a small synced group, because its producers would go on in two groups with a sync each.
    """
    cdef int64_t size = 0
    cdef int i
    for i in range(end):
        size += group.sizes[i]
    if core.durability == DURABILITY_FSYNC and size <= core.segment_bytes // UNUSED_SHARE:
        return size
    return group.sizes[0]


cdef int _ensure_segment(LogCore* core, int64_t size) noexcept nogil:
    """An open segment with room for so many bytes. 0, -errno or OUT_OF_MEMORY."""
    cdef int status
    if core.fd >= 0 and core.segment_entries and core.offset + size > core.segment_bytes:
        status = close_segment(core)
        if status < 0:
            return status
        core.rolls += 1
    return 0 if core.fd >= 0 else _open_segment(core)


cdef int64_t _write_piece(LogCore* core, Group* group, int first, int end) noexcept nogil:
    """Write encoded batches behind the group's first `bytes`; the group is cut where the segment would be over its size."""
    cdef int64_t status, size = 0
    cdef int i
    for i in range(first, end):
        if i and core.offset + group.bytes + size + group.sizes[i] > core.segment_bytes:
            group.count = i
            break
        size += group.sizes[i]
    if size == 0:
        return 0
    status = _make_room(core, group.bytes + size)
    if status == 0:
        status = zero_ahead(core, core.offset + group.bytes, size)
    if status == 0:
        group.is_begun = True
        status = write_segment(core, group.parts + first, min(end, group.count) - first, size, core.offset + group.bytes)
    if status == 0:
        group.bytes += size
    return status


cdef int64_t _write_pieces(LogCore* core, Group* group) noexcept nogil:
    """Encode and write the group, piece by piece: of a large one the disk has one piece at work while the next is encoded."""
    cdef int64_t status, before
    cdef int first = 0, end
    group.bytes = 0
    group.is_begun = False
    while first < group.count:
        end = _piece_end(group, first)
        status = _encode(core, group, first, end)
        if status == 0 and first == 0:
            status = _ensure_segment(core, _indivisible_bytes(core, group, end))
        if status < 0:
            return status
        before = group.bytes
        status = _write_piece(core, group, first, end)
        if status < 0:
            return status
        if core.durability == DURABILITY_FSYNC and end < group.count:
            core.ops.start_writing(core.disk, core.fd, core.offset + before, group.bytes - before)
        first = end
    return 0


cdef void _start_writeback(LogCore* core, int64_t offset) noexcept nogil:
    """Hand the disk the pieces that a group up to `offset` has completed, so that the next sync holds up appends only briefly."""
    cdef int64_t begin = core.offset - core.offset % PIECE_BYTES, end = offset - offset % PIECE_BYTES
    if end > begin:
        core.ops.start_writing(core.disk, core.fd, begin, end - begin)


cdef int64_t _write_and_index(LogCore* core, Group* group) noexcept nogil:
    cdef int64_t status, offset, last_index
    cdef Batch* batch
    cdef int i
    status = _write_pieces(core, group)
    if status < 0:
        if group.is_begun and (is_no_space(status) or status == OUT_OF_MEMORY):
            # What was written of the group is cut off, and the preallocated rest with it.
            if _cut_back(core) < 0:
                return -EIO
        return status
    offset, last_index = core.offset, core.segment_last_index
    for i in range(group.count):
        batch = group.batches[i]
        index_batch(core, batch, offset)
        offset += group.sizes[i]
        core.segment_entries += batch.count
        if batch.kind == ENTRY_REPLICATE:
            if batch.first_index <= core.segment_last_index:
                core.segment_replacements += 1
                kudu_store(&core.plain_from_sequence, core.sequence + 1)
            core.segment_last_index = core.end_index = batch.first_index + batch.count - 1
            core.end_term = batch.term
            if core.segment_min_index == 0 or batch.first_index < core.segment_min_index:
                core.segment_min_index = batch.first_index
            core.segment_max_index = max(core.segment_max_index, batch.first_index + batch.count - 1)
    if core.durability == DURABILITY_INTERVAL:
        _start_writeback(core, offset)
    core.offset = offset
    core.segment_groups += 1
    if core.durability == DURABILITY_FSYNC and group.bytes < BULK_BYTES and core.segment_last_index != last_index:
        note_awaited(core.lock_device)
    return 0


cdef int64_t write_group(LogCore* core, Group* group) noexcept nogil:
    """Lowers `count` where the segment would be over its size. 0, -errno or OUT_OF_MEMORY; for want of space or memory
    the file is cut back.
    """
    cdef int64_t began_us = monotonic_us()
    cdef int64_t status = _write_and_index(core, group)
    _note_duration(&core.append_durations, began_us)
    if core.scratch_bytes > SCRATCH_BYTES_MAX:
        drop_scratch(core)          # one huge batch is no reason to keep as much for ever
    return status


cdef int sync_group(LogCore* core) noexcept nogil:
    """After write_group(): syncs if the log's durability asks for it now. 0 or -errno."""
    cdef int64_t now
    if core.durability == DURABILITY_FSYNC:
        return sync_segment(core)
    if core.durability == DURABILITY_INTERVAL:
        now = monotonic_us()
        if core.unsynced_since_us == 0:
            core.unsynced_since_us = now
        elif now - core.unsynced_since_us >= core.interval_us:
            return sync_segment(core)
    return 0
