"""Creates log segment files: name, header and preallocated space. May not touch: the queue, the mutex, the pool.

    .kudutmp.newsegment000007   being made by a roll        \\  renamed to wal-000000007 when all of its header is durable;
    .kudutmp.newsegmentahead    made ahead, one at a time   /   what a crash leaves of them goes when the log is opened
All calls may wait for the disk: never with the log's mutex held.
"""

cdef enum:
    PATH_BYTES = 4096
    FIRST_ALLOCATION = 64 << 10         # what an idle log may hold
    SMALL_GROUPS_MIN = 16               # in a row: COMMITs between large groups are no reason for zeros
    OUT_OF_MEMORY = -(1 << 20)          # a status that is no errno: nothing was written, and it is not the disk's fault

cdef extern from "<sys/stat.h>" nogil:
    struct c_stat "stat":
        uint64_t st_dev
        uint64_t st_ino
        uint64_t st_nlink
    int stat_of_name "stat"(const char* path, c_stat* found)
    int stat_of_file "fstat"(int fd, c_stat* found)

cdef extern from * nogil:
    """
    #include <fcntl.h>
    #include <sys/stat.h>
    /* 0 also where the system cannot tell in this way. */
    static int kudu_has_links(int fd) {
    #ifdef STATX_NLINK
        struct statx found;
        return statx(fd, "", AT_EMPTY_PATH, STATX_NLINK, &found) == 0 && (found.stx_mask & STATX_NLINK) && found.stx_nlink;
    #else
        return 0;
    #endif
    }
    """
    # fstat() also reads the file's times. Since Linux 6.13 the next write must then give it a new time, and on ext4 without a
    # journal the next sync writes the inode too.
    bint kudu_has_links(int fd)

cdef enum:
    MAGIC_BYTES = 12                    # and the header's length
    # Zeros make a group cheaper by a part that does not grow with it. For larger groups they cost as much as they save.
    SMALL_GROUP_BYTES = 32 << 10
    ZEROS_BYTES = 128 << 10             # a step, which one group's sync waits for
    CIPHERTEXT_BYTES = 120 << 10        # encrypted and written at a time; for more, malloc() would map fresh pages

cdef uint8_t ZEROS[ZEROS_BYTES]


cdef bint is_no_space(int64_t status) noexcept nogil:
    return status == -ENOSPC or status == -EDQUOT


cdef bint is_shortage(int64_t status) noexcept nogil:
    """Of space, memory or descriptors, which can pass."""
    return is_no_space(status) or status == OUT_OF_MEMORY or status == -EMFILE or status == -ENFILE


cdef int of_sync(int status) noexcept nogil:
    """A failed sync is final, also one for want of space: what the disk has is unknown."""
    return -EIO if is_no_space(status) else status


cdef int64_t write_all(LogCore* core, int fd, iovec* parts, int count, int64_t total, int64_t offset) noexcept nogil:
    cdef int64_t status, done = 0
    while done < total:
        status = core.ops.pwritev(core.disk, fd, parts, count, offset + done)
        if status < 0:
            return status
        if status == 0:
            return -EIO
        done += status
        while count and <size_t> status >= parts[0].iov_len:
            status -= <int64_t> parts[0].iov_len
            parts += 1
            count -= 1
        if count and status:
            parts[0].iov_base = <uint8_t*> parts[0].iov_base + status
            parts[0].iov_len -= <size_t> status
    return 0


cdef int64_t write_segment(LogCore* core, iovec* parts, int count, int64_t total, int64_t offset) noexcept nogil:
    """Writes to the open segment, encrypted if that is. 0, OUT_OF_MEMORY, or -errno with a part possibly written.
    Changes `parts`.
    """
    if core.key.size:
        return _write_encrypted(core, parts, total, offset)
    return write_all(core, core.fd, parts, count, total, offset)


cdef int64_t _write_encrypted(LogCore* core, iovec* parts, int64_t total, int64_t offset) noexcept nogil:
    """The parts are copied, because the log's cache serves the same memory to readers."""
    cdef uint8_t* buffer = <uint8_t*> malloc(<size_t> min(total, <int64_t> CIPHERTEXT_BYTES))
    cdef int64_t status = 0, end = offset + total
    cdef size_t size, filled, step
    cdef iovec piece
    if buffer == NULL:
        return OUT_OF_MEMORY
    while offset < end and status == 0:
        size, filled = <size_t> min(end - offset, <int64_t> CIPHERTEXT_BYTES), 0
        while filled < size:
            step = min(parts.iov_len, size - filled)
            memcpy(buffer + filled, parts.iov_base, step)
            filled += step
            parts.iov_base = <uint8_t*> parts.iov_base + step
            parts.iov_len -= step
            if parts.iov_len == 0:
                parts += 1
        piece.iov_base, piece.iov_len = buffer, size
        status = apply_keystream(&core.key, buffer, size, offset) or write_all(core, core.fd, &piece, 1, size, offset)
        offset += size
    free(buffer)
    return status


cdef int64_t write_zeros(LogCore* core, int fd, int64_t begin, int64_t allocated) noexcept nogil:
    """Writes zeros from `begin` to the next multiple of 128 KiB, or to `allocated`. Returns their end, or -errno."""
    cdef int64_t end = min(begin - begin % ZEROS_BYTES + ZEROS_BYTES, allocated)
    cdef iovec part = iovec(&ZEROS[0], <size_t> (end - begin))
    return write_all(core, fd, &part, 1, end - begin, begin) or end


cdef int zero_ahead(LogCore* core, int64_t offset, int64_t size) noexcept nogil:
    """The group-commit leader calls it before it writes `size` bytes at this offset of the open segment. Zeros make
    the next groups cheaper (docs/internals/log.md, "Zeros ahead of the entries"). 0 or -errno; no space for zeros is
    no failure.
    """
    cdef int64_t end = offset + size, step = end - end % ZEROS_BYTES, status
    if not core.zero_ahead:
        return 0
    core.small_groups = core.small_groups + 1 if end - core.offset < SMALL_GROUP_BYTES else 0
    if core.small_groups < SMALL_GROUPS_MIN or not core.zeroed < end < core.allocated:
        return 0
    if core.durability == DURABILITY_FSYNC:
        status = write_zeros(core, core.fd, end, core.allocated)
    elif step >= offset:        # A large folio needs the whole step in one write, before the entries reach it.
        status = write_zeros(core, core.fd, step, core.allocated)
    else:
        return 0
    core.zeroed = min(step + ZEROS_BYTES, core.allocated)
    return 0 if status > 0 or is_no_space(status) else <int> status


cdef int cut_segment(LogCore* core, int64_t size) noexcept nogil:
    """The group-commit leader shortens the open segment only with this, so that `allocated` and `zeroed` never lie
    behind its end. 0 or -errno.
    """
    cdef int status = core.ops.truncate(core.disk, core.fd, size)
    if status == 0:
        core.allocated = size
        core.zeroed = min(core.zeroed, size)
    return status


# -- whose directory it is -----------------------------------------------------------------------------------------
cdef bint is_own_directory(const LogCore* core) noexcept nogil:
    """Whether the directory still is the one that was locked: it may have been deleted or moved, and another one
    made in its place.
    """
    cdef char name[PATH_BYTES]
    cdef c_stat found
    if core.lock_inode == 0:
        return True
    if snprintf(name, PATH_BYTES, b"%s/.kudu-storage.lock", core.directory) >= PATH_BYTES:
        return False
    if stat_of_name(name, &found) != 0:
        return errno == EACCES      # Nothing can be written there either, and that error names the cause.
    return found.st_ino == core.lock_inode and found.st_dev == core.lock_device


cdef bint is_unlinked(const LogCore* core) noexcept nogil:
    """Whether the segment being written lost its name: no reader will find what is in it."""
    cdef char name[PATH_BYTES]
    cdef c_stat found, named
    if kudu_has_links(core.fd) or stat_of_file(core.fd, &found) != 0 or found.st_nlink != 0:
        return False
    segment_name(core, core.sequence, name)     # some file systems count no links
    return stat_of_name(name, &named) != 0 or named.st_ino != found.st_ino or named.st_dev != found.st_dev


# -- one file ----------------------------------------------------------------------------------------------------------
cdef inline int64_t _content_offset(const LogCore* core) noexcept nogil:
    return ENCRYPTION_HEADER_BYTES if core.server_key.size else 0


cdef int64_t header_bytes(const LogCore* core, int64_t sequence) noexcept nogil:
    """The bytes of the headers that segment `sequence` begins with."""
    return _content_offset(core) + <int64_t> (
        MAGIC_BYTES + core.header_before_bytes + 1 + varint_size(<uint64_t> sequence) + core.header_after_bytes)


cdef void segment_name(const LogCore* core, int64_t sequence, char* name) noexcept nogil:
    """PATH_BYTES are enough for each name of a log that was opened."""
    snprintf(name, PATH_BYTES, b"%s/wal-%09lld", core.directory, <long long> sequence)


cdef int make_file(LogCore* core, const char* temporary, int64_t sequence, AesKey* key) noexcept nogil:
    """A new file `temporary` with the segment's header, neither synced nor renamed: its descriptor, -errno or
    OUT_OF_MEMORY. In an encrypted log, `key` receives the file's key.
    """
    cdef int64_t size = header_bytes(core, sequence), start = _content_offset(core), status
    cdef uint8_t* header = <uint8_t*> malloc(<size_t> size)
    cdef uint8_t* out
    cdef iovec part
    cdef int fd
    if header == NULL:
        return OUT_OF_MEMORY
    out = put_bytes(header + start, <const uint8_t*> b"kudulogf", 8)
    out = put_fixed32(out, <uint32_t> (size - start - MAGIC_BYTES))
    out = put_bytes(out, core.header_before, core.header_before_bytes)
    out[0] = 0x30                                       # sequence_number = 6
    out = put_varint(out + 1, <uint64_t> sequence)
    out = put_bytes(out, core.header_after, core.header_after_bytes)
    if core.server_key.size:
        status = new_file_key(&core.server_key, core.file_key_bytes, key, header) \
            or apply_keystream(key, header + start, <size_t> (size - start), start)
        if status < 0:
            free(header)
            return <int> status
    core.ops.unlink(core.disk, temporary)               # left by a crash; mostly there is none
    fd = core.ops.open(core.disk, temporary, O_RDWR | O_CREAT | O_EXCL)
    if fd >= 0:
        part.iov_base = header
        part.iov_len = <size_t> size
        status = write_all(core, fd, &part, 1, size, 0)
        if status < 0:
            core.ops.close(core.disk, fd)
            core.ops.unlink(core.disk, temporary)
            fd = <int> status
    free(header)
    return fd


cdef int make_segment(LogCore* core, int64_t sequence) noexcept nogil:
    """The next segment as a roll makes it: header, sync, and its name. Its descriptor, -errno or OUT_OF_MEMORY."""
    cdef char temporary[PATH_BYTES]
    cdef char name[PATH_BYTES]
    cdef int fd, status = 0
    if snprintf(temporary, PATH_BYTES, b"%s/.kudutmp.newsegment%06lld", core.directory, <long long> sequence) >= PATH_BYTES:
        return -ENAMETOOLONG
    segment_name(core, sequence, name)
    fd = make_file(core, temporary, sequence, &core.key)
    if fd < 0:
        return fd
    if core.durability != DURABILITY_OS:
        status = of_sync(core.ops.sync(core.disk, fd))
    if status == 0:
        status = core.ops.rename(core.disk, temporary, name)
    if status < 0:
        core.ops.close(core.disk, fd)
        core.ops.unlink(core.disk, temporary)
        return status
    return fd
