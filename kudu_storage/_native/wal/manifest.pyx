"""Stores the group-commit leader's records in a log's manifest (docs/formats/wal.md). wal/manifest.py has the rules.

None of these can fail: a record that is not stored leaves an earlier one, which is still true.

It uses a mapping, because that needs no descriptor, and a write() would add several percent to a fast sync.
"""

cdef extern from "<fcntl.h>":
    enum: O_NOFOLLOW

cdef const char* NAME = b".kudutmp.log-manifest"
MANIFEST_NAME = NAME.decode()

cdef enum:
    MANIFEST_SLOT_BYTES = 64
    FILE_BYTES = 512
    SLOT_WRITER = 1
    # Syncs take turns with these, so that neither a kill nor a process that was delayed spoils the latest record.
    SLOT_SYNCED = 4
    SYNCED_SLOT_COUNT = 4

cdef struct Record:
    int64_t epoch
    int64_t sequence
    int64_t offset
    int64_t term
    int64_t index
    uint64_t writer_id
    uint64_t checksum


cdef inline uint64_t _checksum(const Record* record) noexcept nogil:
    return crc32c_extend(0, <const uint8_t*> record, sizeof(Record) - sizeof(uint64_t))


cdef void attach_manifest(LogCore* core) noexcept nogil:
    """Maps the directory's manifest, if it has one. In a shared log, call it under the tail's lock."""
    cdef char path[PATH_BYTES]
    cdef Record start
    cdef void* mapped = MAP_FAILED
    if core.manifest != NULL and core.sharing.page == NULL:     # Only a recovery replaces it, which ends this writer.
        return
    snprintf(path, PATH_BYTES, b"%s/%s", core.directory, NAME)
    cdef int fd = c_open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW)
    if fd < 0:
        return
    if pread(fd, &start, sizeof(Record), 0) == sizeof(Record) and start.checksum == _checksum(&start):
        mapped = mmap(NULL, FILE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0)
    close(fd)
    if mapped != MAP_FAILED:
        detach_manifest(core)
        core.manifest, core.manifest_epoch = <uint8_t*> mapped, start.epoch


cdef void detach_manifest(LogCore* core) noexcept nogil:
    if core.manifest != NULL:
        munmap(core.manifest, FILE_BYTES)
        core.manifest = NULL


cdef void _store(LogCore* core, int slot, int64_t sequence, int64_t offset, int64_t term, int64_t index) noexcept nogil:
    cdef Record record = Record(core.manifest_epoch, sequence, offset, term, index, core.writer_id, 0)
    if core.manifest != NULL:
        record.checksum = _checksum(&record)
        core.ops.store(core.disk, core.directory, NAME, core.manifest, slot * MANIFEST_SLOT_BYTES, &record, sizeof(Record))


cdef void note_synced(LogCore* core, int64_t sync_count, int64_t sequence, int64_t offset, int64_t term,
                      int64_t index) noexcept nogil:
    """The log is synced up to this offset of this segment, and that is the last operation before it."""
    _store(core, SLOT_SYNCED + <int> (sync_count % SYNCED_SLOT_COUNT), sequence, offset, term, index)


cdef void note_begun(LogCore* core, int64_t sequence) noexcept nogil:
    """Before the segment gets its name."""
    _store(core, SLOT_WRITER, sequence, 0, 0, 0)


cdef void note_closed(LogCore* core) noexcept nogil:
    _store(core, SLOT_WRITER, core.sequence, core.offset if core.segment_entries else 1, core.end_term, core.end_index)
