"""A Disk for tests that performs every call on real files and records it.

From the recording, a test computes what a crash at any point may have left: unsynced bytes dropped or torn, and unsynced
directory changes undone. The disk can also fail the k-th call, or block calls.
"""

cdef const DiskOps* REAL = Disk().ops       # a static table, which outlives the Disk

cdef enum:
    CALL_OPEN = 1
    CALL_CLOSE = 2
    CALL_WRITE = 3
    CALL_SYNC = 4
    CALL_ALLOCATE = 5
    CALL_TRUNCATE = 6
    CALL_RENAME = 7
    CALL_UNLINK = 8
    CALL_SYNC_DIR = 9
    CALL_PUNCH_HOLE = 10
    CALL_MAKE_DIR = 11
    CALL_LINK = 12
    CALL_EXCHANGE = 13
    CALL_REMOVE_DIR = 14
    CALL_STORE = 15

CALL_NAMES = {CALL_OPEN: "open", CALL_CLOSE: "close", CALL_WRITE: "write", CALL_SYNC: "sync", CALL_ALLOCATE: "allocate",
              CALL_TRUNCATE: "truncate", CALL_RENAME: "rename", CALL_UNLINK: "unlink", CALL_SYNC_DIR: "sync_dir",
              CALL_PUNCH_HOLE: "punch_hole", CALL_MAKE_DIR: "make_dir", CALL_LINK: "link", CALL_EXCHANGE: "exchange",
              CALL_REMOVE_DIR: "remove_dir", CALL_STORE: "store"}

cdef struct Call:
    int kind
    int fd
    int status              # what it returned: 0, a descriptor, or -errno
    int flags
    int64_t offset
    int64_t size
    uint8_t* data           # bytes written, or "path" / "old\0new" / "path\0bytes stored"
    size_t data_bytes

cdef struct Recorder:
    pthread_mutex_t mutex
    Call* calls
    size_t count
    size_t capacity
    int64_t attempts[16]    # by kind
    int64_t fail_at[16]     # the attempt of that kind that fails; 0: none
    int fail_errno[16]
    int64_t fail_partial[16]    # a failing write writes this many bytes first
    bint fail_on[16]        # and every later attempt fails too
    int held[16]            # so many more calls of that kind wait; -1: all
    int64_t releases
    int waiting             # so many do
    pthread_cond_t released


cdef bint _fails(Recorder* recorder, int kind) noexcept nogil:
    """Counts the attempt, after waiting while such calls are held. Call with the mutex held."""
    cdef int64_t release = recorder.releases
    if recorder.held[kind]:
        if recorder.held[kind] > 0:
            recorder.held[kind] -= 1
        recorder.waiting += 1
        while recorder.releases == release:
            pthread_cond_wait(&recorder.released, &recorder.mutex)
        recorder.waiting -= 1
    recorder.attempts[kind] += 1
    if recorder.fail_at[kind] == 0:
        return False
    return recorder.attempts[kind] == recorder.fail_at[kind] \
        or (recorder.fail_on[kind] and recorder.attempts[kind] > recorder.fail_at[kind])


cdef void _note(Recorder* recorder, int kind, int fd, int status, int flags, int64_t offset, int64_t size,
                const uint8_t* data, size_t data_bytes) noexcept nogil:
    cdef Call* call
    cdef Call* calls
    if recorder.count == recorder.capacity:
        calls = <Call*> realloc(recorder.calls, (recorder.capacity * 2 + 64) * sizeof(Call))
        if calls == NULL:
            return
        recorder.calls = calls
        recorder.capacity = recorder.capacity * 2 + 64
    call = &recorder.calls[recorder.count]
    memset(call, 0, sizeof(Call))
    call.kind = kind
    call.fd = fd
    call.status = status
    call.flags = flags
    call.offset = offset
    call.size = size
    if data_bytes:
        call.data = <uint8_t*> malloc(data_bytes)
        if call.data != NULL:
            memcpy(call.data, data, data_bytes)
            call.data_bytes = data_bytes
    recorder.count += 1


cdef int recording_open(void* context, const char* path, int flags) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_OPEN] if _fails(recorder, CALL_OPEN) else REAL.open(NULL, path, flags)
    _note(recorder, CALL_OPEN, status, status, flags, 0, 0, <const uint8_t*> path, strlen(path))
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef int recording_close(void* context, int fd) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    status = REAL.close(NULL, fd)
    _note(recorder, CALL_CLOSE, fd, status, 0, 0, 0, NULL, 0)
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef int64_t recording_pwritev(void* context, int fd, const iovec* parts, int count, int64_t offset) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef size_t total = 0, room
    cdef uint8_t* joined
    cdef int64_t status
    cdef iovec part
    cdef int i
    for i in range(count):
        total += parts[i].iov_len
    joined = <uint8_t*> malloc(total + 1)
    if joined == NULL:
        return -ENOSPC
    room = 0
    for i in range(count):
        memcpy(joined + room, parts[i].iov_base, parts[i].iov_len)
        room += parts[i].iov_len
    pthread_mutex_lock(&recorder.mutex)
    if _fails(recorder, CALL_WRITE):
        total = min(total, <size_t> recorder.fail_partial[CALL_WRITE])
        status = -recorder.fail_errno[CALL_WRITE]
    else:
        status = <int64_t> total
    if total:
        part.iov_base = joined
        part.iov_len = total
        if status < 0:
            REAL.pwritev(NULL, fd, &part, 1, offset)        # a part was written, and the caller is not told how much
        else:
            status = REAL.pwritev(NULL, fd, &part, 1, offset)
    _note(recorder, CALL_WRITE, fd, <int> status, 0, offset, <int64_t> total, joined, total)
    pthread_mutex_unlock(&recorder.mutex)
    free(joined)
    return status


cdef int _file_call(void* context, int kind, int fd, int64_t offset, int64_t size) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    if _fails(recorder, kind):
        status = -recorder.fail_errno[kind]
    elif kind == CALL_SYNC:
        status = 0          # durability is what the recording says; the real call would only cost time
    elif kind == CALL_ALLOCATE:
        status = REAL.allocate(NULL, fd, offset, size)
    elif kind == CALL_PUNCH_HOLE:
        status = REAL.punch_hole(NULL, fd, offset, size)
    else:
        status = REAL.truncate(NULL, fd, size)
    _note(recorder, kind, fd, status, 0, offset, size, NULL, 0)
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef void recording_start_writing(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    """Not noted: after a crash the disk may have any part of what was written, asked or not."""


cdef int recording_sync(void* context, int fd) noexcept nogil:
    return _file_call(context, CALL_SYNC, fd, 0, 0)


cdef int recording_allocate(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    return _file_call(context, CALL_ALLOCATE, fd, offset, size)


cdef int recording_truncate(void* context, int fd, int64_t size) noexcept nogil:
    return _file_call(context, CALL_TRUNCATE, fd, 0, size)


cdef int recording_punch_hole(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    return _file_call(context, CALL_PUNCH_HOLE, fd, offset, size)


cdef int recording_rename(void* context, const char* source, const char* target) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    cdef size_t first = strlen(source), second = strlen(target)
    cdef uint8_t* names = <uint8_t*> malloc(first + second + 1)
    if names == NULL:
        return -ENOSPC
    memcpy(names, source, first + 1)
    memcpy(names + first + 1, target, second)
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_RENAME] if _fails(recorder, CALL_RENAME) else REAL.rename(NULL, source, target)
    _note(recorder, CALL_RENAME, -1, status, 0, 0, 0, names, first + second + 1)
    pthread_mutex_unlock(&recorder.mutex)
    free(names)
    return status


cdef int recording_unlink(void* context, const char* path) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_UNLINK] if _fails(recorder, CALL_UNLINK) else REAL.unlink(NULL, path)
    _note(recorder, CALL_UNLINK, -1, status, 0, 0, 0, <const uint8_t*> path, strlen(path))
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef int recording_sync_dir(void* context, const char* path) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_SYNC_DIR] if _fails(recorder, CALL_SYNC_DIR) else 0
    _note(recorder, CALL_SYNC_DIR, -1, status, 0, 0, 0, <const uint8_t*> path, strlen(path))
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef int recording_make_dir(void* context, const char* path) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef int status
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_MAKE_DIR] if _fails(recorder, CALL_MAKE_DIR) else REAL.make_dir(NULL, path)
    _note(recorder, CALL_MAKE_DIR, -1, status, 0, 0, 0, <const uint8_t*> path, strlen(path))
    pthread_mutex_unlock(&recorder.mutex)
    return status


cdef int recording_store(void* context, const char* directory, const char* name, uint8_t* mapped, int64_t offset,
                         const void* data, size_t size) noexcept nogil:
    cdef Recorder* recorder = <Recorder*> context
    cdef size_t path_bytes = strlen(directory) + strlen(name) + 2
    cdef char* joined = <char*> malloc(path_bytes + size)
    cdef int status
    if joined == NULL:
        return -ENOSPC
    sprintf(joined, b"%s/%s", directory, name)
    memcpy(joined + path_bytes, data, size)
    pthread_mutex_lock(&recorder.mutex)
    status = -recorder.fail_errno[CALL_STORE] if _fails(recorder, CALL_STORE) \
        else REAL.store(NULL, directory, name, mapped, offset, data, size)
    _note(recorder, CALL_STORE, -1, status, 0, offset, <int64_t> size, <const uint8_t*> joined, path_bytes + size)
    pthread_mutex_unlock(&recorder.mutex)
    free(joined)
    return status


cdef DiskOps RECORDING
RECORDING.open = recording_open
RECORDING.close = recording_close
RECORDING.pwritev = recording_pwritev
RECORDING.start_writing = recording_start_writing
RECORDING.sync = recording_sync
RECORDING.allocate = recording_allocate
RECORDING.truncate = recording_truncate
RECORDING.rename = recording_rename
RECORDING.unlink = recording_unlink
RECORDING.sync_dir = recording_sync_dir
RECORDING.punch_hole = recording_punch_hole
RECORDING.make_dir = recording_make_dir
RECORDING.store = recording_store


cdef class RecordingDisk(Disk):
    """A Disk that records every call, and can fail or block chosen ones."""
    cdef Recorder* recorder
    cdef public bint awaited

    def __cinit__(self):
        self.recorder = <Recorder*> malloc(sizeof(Recorder))
        if self.recorder == NULL:
            raise MemoryError()
        memset(self.recorder, 0, sizeof(Recorder))
        pthread_mutex_init(&self.recorder.mutex, NULL)
        pthread_cond_init(&self.recorder.released, NULL)
        self.ops = &RECORDING
        self.context = self.recorder

    def __dealloc__(self):
        cdef size_t i
        if self.recorder != NULL:
            for i in range(self.recorder.count):
                free(self.recorder.calls[i].data)
            free(self.recorder.calls)
            pthread_cond_destroy(&self.recorder.released)
            pthread_mutex_destroy(&self.recorder.mutex)
            free(self.recorder)

    def is_awaited(self, device):
        """What the test has set as `awaited`: a recording must not depend on the time."""
        return self.awaited

    def link(self, str source not None, str target not None):
        self._record(CALL_LINK, Disk.link, (source, target))

    def exchange(self, str one not None, str other not None):
        self._record(CALL_EXCHANGE, Disk.exchange, (one, other))

    def remove_dir(self, str path not None):
        self._record(CALL_REMOVE_DIR, Disk.remove_dir, (path,))

    def _record(self, int kind, method, tuple paths):
        """Perform and record a call that is not in the table."""
        cdef bytes names = b"\0".join([os.fsencode(path) for path in paths])
        cdef const uint8_t* data = names
        cdef size_t size = len(names)
        cdef int status
        with nogil:
            pthread_mutex_lock(&self.recorder.mutex)
            status = -self.recorder.fail_errno[kind] if _fails(self.recorder, kind) else 0
            pthread_mutex_unlock(&self.recorder.mutex)
        if status == 0:
            try:
                method(self, *paths)
            except OSError as error:
                status = -error.errno
        with nogil:
            pthread_mutex_lock(&self.recorder.mutex)
            _note(self.recorder, kind, -1, status, 0, 0, 0, data, size)
            pthread_mutex_unlock(&self.recorder.mutex)
        self._checked(status, CALL_NAMES[kind], paths[0])

    def fail(self, str kind, int64_t attempt, int error, *, int64_t partial=0, bint onwards=False):
        """Let the `attempt`-th call of `kind` from now on fail with `error` (an errno), and all later ones if `onwards`.

        A failing write may write `partial` bytes first. attempt 0 lets calls of the kind succeed again.
        """
        cdef int number = {name: k for k, name in CALL_NAMES.items()}[kind]
        pthread_mutex_lock(&self.recorder.mutex)
        self.recorder.fail_at[number] = self.recorder.attempts[number] + attempt if attempt else 0
        self.recorder.fail_errno[number] = error
        self.recorder.fail_partial[number] = partial
        self.recorder.fail_on[number] = onwards
        pthread_mutex_unlock(&self.recorder.mutex)

    def hold(self, str kind, int calls=-1):
        """Let calls of `kind`, or the next so many, wait until release(): a disk that hangs."""
        pthread_mutex_lock(&self.recorder.mutex)
        self.recorder.held[{name: k for k, name in CALL_NAMES.items()}[kind]] = calls
        pthread_mutex_unlock(&self.recorder.mutex)

    def release(self):
        """Let all calls go on."""
        pthread_mutex_lock(&self.recorder.mutex)
        memset(self.recorder.held, 0, sizeof(self.recorder.held))
        self.recorder.releases += 1
        pthread_cond_broadcast(&self.recorder.released)
        pthread_mutex_unlock(&self.recorder.mutex)

    @property
    def waiting(self):
        """How many calls are held now."""
        pthread_mutex_lock(&self.recorder.mutex)
        try:
            return self.recorder.waiting
        finally:
            pthread_mutex_unlock(&self.recorder.mutex)

    def attempts(self, str kind):
        """How many calls of `kind` were made."""
        cdef int number = {name: k for k, name in CALL_NAMES.items()}[kind]
        cdef int64_t count
        pthread_mutex_lock(&self.recorder.mutex)
        count = self.recorder.attempts[number]
        pthread_mutex_unlock(&self.recorder.mutex)
        return count

    def __len__(self):
        cdef size_t count
        pthread_mutex_lock(&self.recorder.mutex)
        count = self.recorder.count
        pthread_mutex_unlock(&self.recorder.mutex)
        return count

    def calls(self):
        """(kind, fd, status, flags, offset, size, data) of every call so far, in order."""
        cdef size_t i
        cdef Call call
        found = []
        for i in range(<size_t> len(self)):
            # One by one, and objects are made without the mutex: that can start the collector, which may close a log.
            pthread_mutex_lock(&self.recorder.mutex)
            call = self.recorder.calls[i]
            pthread_mutex_unlock(&self.recorder.mutex)
            data = PyBytes_FromStringAndSize(<const char*> call.data, call.data_bytes) if call.data != NULL else b""
            found.append((CALL_NAMES[call.kind], call.fd, call.status, call.flags, call.offset, call.size, data))
        return found
