"""The real file system behind the DiskOps table of disk.pxd. Tests substitute testing/recording_disk.pyx."""

cdef double AWAITED_S = 0.1         # after a sync of a log, the next one is expected for so long

cdef enum:
    BEHIND_BYTES = 1 << 20

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char* path, int flags, ...)
    int fallocate(int fd, int mode, int64_t offset, int64_t size)
    enum: O_RDONLY
    enum: O_DIRECTORY
    enum: O_CLOEXEC
    enum: FALLOC_FL_KEEP_SIZE
    enum: FALLOC_FL_PUNCH_HOLE
    int sync_file_range(int fd, int64_t offset, int64_t size, unsigned int flags)
    enum: SYNC_FILE_RANGE_WRITE

cdef extern from "<unistd.h>" nogil:
    int c_close "close"(int fd)
    int fdatasync(int fd)
    int fsync(int fd)
    int ftruncate(int fd, int64_t size)
    int c_unlink "unlink"(const char* path)
    int c_link "link"(const char* source, const char* target)
    int c_rmdir "rmdir"(const char* path)
    int64_t c_pwrite "pwrite"(int fd, const void* data, size_t size, int64_t offset)

cdef extern from "<sys/stat.h>" nogil:
    int c_mkdir "mkdir"(const char* path, unsigned int mode)

cdef extern from "<sys/uio.h>" nogil:
    int64_t c_pwritev "pwritev"(int fd, const iovec* parts, int count, int64_t offset)

cdef extern from "<stdio.h>" nogil:
    int c_rename "rename"(const char* source, const char* target)

cdef extern from * nogil:
    """
    #include <fcntl.h>
    #include <sys/syscall.h>
    #include <time.h>
    #include <unistd.h>
    /* renameat2() with RENAME_EXCHANGE, which not every C library declares */
    static int kudu_exchange_names(const char* one, const char* other) {
        return (int) syscall(SYS_renameat2, AT_FDCWD, one, AT_FDCWD, other, 2);
    }
    /* Lets the kernel write 16 bytes there, which makes the page writable or fails with EFAULT. No call does it faster. */
    static int kudu_touch(void* address) {
        return (int) syscall(SYS_clock_gettime, CLOCK_MONOTONIC_COARSE, address);
    }
    """
    int kudu_exchange_names(const char* one, const char* other)
    int kudu_touch(void* address)


cdef int real_open(void* context, const char* path, int flags) noexcept nogil:
    cdef int fd = c_open(path, flags | O_CLOEXEC, 0o644)
    return fd if fd >= 0 else -errno


cdef int real_close(void* context, int fd) noexcept nogil:
    return 0 if c_close(fd) == 0 else -errno


cdef int64_t real_pwritev(void* context, int fd, const iovec* parts, int count, int64_t offset) noexcept nogil:
    """Goes on after short writes; `parts` is not changed."""
    cdef int64_t written, done = 0
    cdef int first = 0
    cdef size_t inside = 0
    while first < count:
        if inside or count - first == 1:
            written = c_pwrite(fd, <uint8_t*> parts[first].iov_base + inside, parts[first].iov_len - inside, offset + done)
        else:
            written = c_pwritev(fd, parts + first, min(count - first, 1024), offset + done)
        if written < 0:
            if errno == EINTR:
                continue
            return done if done else -errno
        if written == 0:
            return done if done else -ENOSPC
        done += written
        while first < count and <size_t> written >= parts[first].iov_len - inside:
            written -= <int64_t> (parts[first].iov_len - inside)
            inside = 0
            first += 1
        inside += <size_t> written
    return done


cdef void real_start_writing(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    sync_file_range(fd, offset, size, SYNC_FILE_RANGE_WRITE)       # a failure is reported by the next sync


cdef int real_sync(void* context, int fd) noexcept nogil:
    while fdatasync(fd) != 0:
        if errno != EINTR:          # a signal says nothing of the disk
            return -errno
    return 0


cdef int real_allocate(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    return 0 if fallocate(fd, 0, offset, size) == 0 else -errno


cdef int real_truncate(void* context, int fd, int64_t size) noexcept nogil:
    return 0 if ftruncate(fd, size) == 0 else -errno


cdef int real_rename(void* context, const char* source, const char* target) noexcept nogil:
    return 0 if c_rename(source, target) == 0 else -errno


cdef int real_unlink(void* context, const char* path) noexcept nogil:
    return 0 if c_unlink(path) == 0 else -errno


cdef int real_sync_dir(void* context, const char* path) noexcept nogil:
    cdef int fd = c_open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
    cdef int status
    if fd < 0:
        return -errno
    status = 0 if fsync(fd) == 0 else -errno
    c_close(fd)
    return status


cdef int real_punch_hole(void* context, int fd, int64_t offset, int64_t size) noexcept nogil:
    return 0 if fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, size) == 0 else -errno


cdef int real_make_dir(void* context, const char* path) noexcept nogil:
    return 0 if c_mkdir(path, 0o755) == 0 else -errno


cdef int real_store(void* context, const char* directory, const char* name, uint8_t* mapped, int64_t offset, const void* data,
                    size_t size) noexcept nogil:
    if kudu_touch(mapped + offset) != 0:
        return -errno
    memcpy(mapped + offset, data, size)
    return 0


cdef DiskOps REAL
REAL.open = real_open
REAL.close = real_close
REAL.pwritev = real_pwritev
REAL.start_writing = real_start_writing
REAL.sync = real_sync
REAL.allocate = real_allocate
REAL.truncate = real_truncate
REAL.rename = real_rename
REAL.unlink = real_unlink
REAL.sync_dir = real_sync_dir
REAL.punch_hole = real_punch_hole
REAL.make_dir = real_make_dir
REAL.store = real_store


cdef class Disk:
    """The file system. Its methods raise DiskError; those that may wait for the disk let other threads run."""

    def __cinit__(self, *arguments, **named):
        self.ops = &REAL
        self.context = NULL

    def open(self, str path not None, int flags):
        """A descriptor. `flags` as for os.open; new files get mode 0644."""
        encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int status
        with nogil:
            status = self.ops.open(self.context, name, flags)
        return self._checked(status, "open", path)

    def close(self, int fd):
        cdef int status
        with nogil:
            status = self.ops.close(self.context, fd)
        self._checked(status, "close", None)

    def pwrite(self, int fd, bytes data not None, int64_t offset):
        """Write all of it."""
        self.write(fd, data, offset)

    def write(self, int fd, data, int64_t offset, str path=None):
        """Write all of any bytes-like object. `path` is for the text of an error."""
        cdef iovec part
        cdef int64_t done, written = 0, size
        cdef Py_buffer view
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            size = view.len
            while written < size:
                part.iov_base = <uint8_t*> view.buf + written
                part.iov_len = <size_t> (size - written)
                with nogil:
                    done = self.ops.pwritev(self.context, fd, &part, 1, offset + written)
                written += self._checked(done, "write", path)
        finally:
            PyBuffer_Release(&view)

    def write_behind(self, int fd, data, int64_t offset, str path=None):
        """write() for a file that is written from front to back: the disk begins with each MiB that is now whole."""
        cdef int64_t first = offset - offset % BEHIND_BYTES
        cdef int64_t end = offset + memoryview(data).nbytes
        self.write(fd, data, offset, path)
        end -= end % BEHIND_BYTES
        if end > first:
            with nogil:
                self.ops.start_writing(self.context, fd, first, end - first)

    def is_awaited(self, device):
        """Whether writers of this process are waiting for syncs of a log on this device (st_dev), or were just now."""
        return awaited_ago_s(device) < AWAITED_S

    def sync(self, int fd, str path=None):
        """Make a file's bytes and size durable. A failure is EIO whatever the system said: space would not help."""
        cdef int status
        with nogil:
            status = self.ops.sync(self.context, fd)
        self._final(status, "sync", path)

    def allocate(self, int fd, int64_t offset, int64_t size, str path=None):
        """Reserve space; the file grows to the end of it."""
        cdef int status
        with nogil:
            status = self.ops.allocate(self.context, fd, offset, size)
        self._checked(status, "allocate", path)

    def punch_hole(self, int fd, int64_t offset, int64_t size, str path=None):
        """Give back the space of a range, which then reads as zeros."""
        cdef int status
        with nogil:
            status = self.ops.punch_hole(self.context, fd, offset, size)
        self._checked(status, "punch a hole", path)

    def make_dir(self, str path not None):
        """A new directory, mode 0755. Its name is durable after sync_dir() of the directory that holds it."""
        encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int status
        with nogil:
            status = self.ops.make_dir(self.context, name)
        self._checked(status, "create the directory", path)

    def truncate(self, int fd, int64_t size):
        cdef int status
        with nogil:
            status = self.ops.truncate(self.context, fd, size)
        self._checked(status, "truncate", None)

    def rename(self, str source not None, str target not None):
        encoded_source, encoded_target = os.fsencode(source), os.fsencode(target)
        cdef const char* old = encoded_source
        cdef const char* new = encoded_target
        cdef int status
        with nogil:
            status = self.ops.rename(self.context, old, new)
        self._checked(status, "rename", source)

    def unlink(self, str path not None):
        encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int status
        with nogil:
            status = self.ops.unlink(self.context, name)
        self._checked(status, "remove", path)

    def sync_dir(self, str path not None):
        """Make the names in a directory durable. A failure is EIO, as in sync(), unless descriptors have run out."""
        encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int status
        with nogil:
            status = self.ops.sync_dir(self.context, name)
        if status == -EMFILE or status == -ENFILE:      # no sync was attempted, so a later one can be trusted
            self._checked(status, "sync the directory", path)
        self._final(status, "sync the directory", path)

    # No native code needs the next three, so they are not in the table, and the recording disk overrides them.
    def link(self, str source not None, str target not None):
        """Give a file another name."""
        encoded_source, encoded_target = os.fsencode(source), os.fsencode(target)
        cdef const char* old = encoded_source
        cdef const char* new = encoded_target
        cdef int status
        with nogil:
            status = 0 if c_link(old, new) == 0 else -errno
        self._checked(status, "create a hard link", target)

    def exchange(self, str one not None, str other not None):
        """Swap two names atomically. The errno is EINVAL or ENOSYS where the file system or the kernel cannot."""
        encoded_one, encoded_other = os.fsencode(one), os.fsencode(other)
        cdef const char* first = encoded_one
        cdef const char* second = encoded_other
        cdef int status
        with nogil:
            status = 0 if kudu_exchange_names(first, second) == 0 else -errno
        self._checked(status, "replace", other)

    def remove_dir(self, str path not None):
        """Remove an empty directory."""
        encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int status
        with nogil:
            status = 0 if c_rmdir(name) == 0 else -errno
        self._checked(status, "remove the directory", path)

    def _final(self, int status, str what, path):
        try:
            self._checked(status, what, path)
        except DiskError as error:
            error.errno = EIO
            raise

    def _checked(self, int64_t status, str what, path):
        if status < 0:
            error = DiskError(f"cannot {what}: {os.strerror(-status)}", path=path)
            error.errno = -status
            raise error
        return status
