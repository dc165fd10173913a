"""The page of a shared log: its tail, the lock on that, and its events. Declared in page.pxd. May not touch: segments."""

cdef extern from * nogil:
    """
    #include <fcntl.h>
    #include <linux/futex.h>
    #include <sys/mman.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    static int kudu_lock_first_byte(int fd, int is_locked) {
        struct flock range = {.l_type = is_locked ? F_WRLCK : F_UNLCK, .l_whence = SEEK_SET, .l_len = 1};
        return fcntl(fd, F_OFD_SETLK, &range);
    }
    /* MADV_POPULATE_WRITE of Linux 5.14, which not every C library declares */
    #define kudu_prefault(at) madvise((void*) ((size_t) (at) & -(size_t) getpagesize()), 1, 23)
    #define kudu_futex_wait(word, value, until, mask) syscall(SYS_futex, word, FUTEX_WAIT_BITSET, value, until, NULL, mask)
    #define kudu_futex_wake(word, count, mask) syscall(SYS_futex, word, FUTEX_WAKE_BITSET, count, NULL, NULL, mask)
    """
    int kudu_lock_first_byte(int fd, bint is_locked)
    int kudu_prefault(const void* at)
    long kudu_futex_wait(uint32_t* word, uint32_t value, const timespec* until, uint32_t mask)
    long kudu_futex_wake(uint32_t* word, int count, uint32_t mask)

cdef enum:
    LOCK_SLICE_US = 5000        # The kernel releases the lock of a dead process, but nothing signals that.
    PATIENCE_US = 1000          # After it, a waiter goes before the processes that have not waited.

PAGE_BYTES = 1536
assert sizeof(Page) <= PAGE_BYTES

# After each snapshot, btrfs copies even a file that is written in place, so there any store may need space.
cdef bint _has_page_on_btrfs = False


cdef inline bint _would_fault(const void* at) noexcept nogil:
    """Whether a store would raise SIGBUS. If not, the file system has now reserved the space for it."""
    return kudu_prefault(at) != 0 and errno == EFAULT


cdef inline bint _lacks_space(const void* at) noexcept nogil:
    return _has_page_on_btrfs and _would_fault(at)


cdef object _no_space():
    error = NoSpace("no space to write the lock file of the shared log",
                    advice="free space, or run log GC in a single process without shared=True")
    error.errno = ENOSPC
    return error


# -- events ------------------------------------------------------------------------------------------------------------
cdef void wait_for_event(uint32_t* event, uint32_t seen, uint32_t mask, int64_t until_us) noexcept nogil:
    """Read `seen` from the event before looking at what it announces. `until_us` is a monotonic time."""
    cdef timespec until = timespec_of(until_us)
    if _lacks_space(event):
        kudu_futex_wait(event, seen, &until, mask)
    elif seen & 1 or not mask & EVERY_WAITER or swap_word_if(event, seen, seen | 1):
        kudu_futex_wait(event, seen | (mask & EVERY_WAITER), &until, mask)


cdef void signal_event(uint32_t* event) noexcept nogil:
    cdef uint32_t seen = load_acquire(event)
    while not swap_word_if(event, seen, (seen | 1) + 1):
        seen = load_acquire(event)
    if seen & 1:
        kudu_futex_wake(event, INT_MAX, EVERY_WAITER)


cdef void interrupt_event(uint32_t* event, uint32_t bit) noexcept nogil:
    """Ends the waits whose masks have this bit, and by chance a few others."""
    cdef uint32_t seen = load_acquire(event)
    while not _lacks_space(event) and not swap_word_if(event, seen, seen + 2):
        seen = load_acquire(event)
    kudu_futex_wake(event, INT_MAX, bit)


# -- the tail ----------------------------------------------------------------------------------------------------------
cdef void read_tail(const Page* page, Tail* tail) noexcept nogil:
    cdef int64_t published
    while True:
        published = kudu_load(&page.published)
        memcpy(tail, &page.tails[published & 1], sizeof(Tail))
        fence()
        if kudu_load(&page.published) == published:
            return


cdef void publish_tail(Page* page, const Tail* tail) noexcept nogil:
    page.tails[(page.published + 1) & 1] = tail[0]
    kudu_add(&page.published, 1)


cdef void add_cut(Page* page, int64_t stayed) noexcept nogil:
    kudu_store(&page.cuts.stayed[page.cuts.count % CUTS_HELD], stayed)
    kudu_add(&page.cuts.count, 1)


cdef void raise_synced(Page* page, int64_t position) noexcept nogil:
    cdef int64_t synced = kudu_load(&page.synced)
    while synced < position and not swap_if(&page.synced, synced, position):
        synced = kudu_load(&page.synced)


cdef void note_failure(Page* page, int64_t known_count, int error) noexcept nogil:
    """Does nothing if another failure was noted after the first `known_count`."""
    kudu_store(&page.failure_errno, error)
    swap_if(&page.failure_count, known_count, known_count + 1)
    signal_event(&page.acknowledged)


cdef int lock_tail(Page* page, int fd, int64_t pid, int64_t since_us) noexcept nogil:
    """Waits for a few milliseconds at most. `since_us` is 0, or when the earlier calls began that failed. 0, -EAGAIN
    or -errno.
    """
    cdef uint32_t seen = load_acquire(&page.unlocked)
    cdef int64_t now_us, until_us = 0
    if _lacks_space(page):
        return -ENOSPC
    if since_us == 0 and kudu_load(&page.is_wanted):
        wait_for_event(&page.unlocked, seen, EVERY_WAITER, monotonic_us() + PATIENCE_US)
        kudu_store(&page.is_wanted, 0)      # That process may have died.
    while True:
        seen = load_acquire(&page.unlocked)
        if kudu_lock_first_byte(fd, True) == 0:
            kudu_store(&page.holder_pid, pid)
            if since_us:
                kudu_store(&page.is_wanted, 0)
            return 0
        if errno != EAGAIN and errno != EACCES and errno != EINTR:
            return -errno
        now_us = monotonic_us()
        since_us = since_us or now_us
        until_us = until_us or now_us + LOCK_SLICE_US
        if now_us - since_us >= PATIENCE_US:
            kudu_store(&page.is_wanted, 1)
        if now_us >= until_us:
            return -EAGAIN
        wait_for_event(&page.unlocked, seen, EVERY_WAITER, until_us)


cdef void unlock_tail(Page* page, int fd) noexcept nogil:
    kudu_store(&page.holder_pid, 0)
    kudu_lock_first_byte(fd, False)
    signal_event(&page.unlocked)


# -- for Python --------------------------------------------------------------------------------------------------------
cdef class SharedPage:
    def __cinit__(self, int fd, size_t size_bytes):
        global _has_page_on_btrfs
        cdef void* mapped
        if size_bytes < PAGE_BYTES:
            raise InvalidArgument(f"the page of a shared log has at least {PAGE_BYTES} bytes")
        mapped = mmap(NULL, size_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0)
        if mapped == MAP_FAILED:
            raise OSError(errno, os.strerror(errno))
        self.page, self.size_bytes, self.fork_generation = <Page*> mapped, size_bytes, fork_generation()
        _has_page_on_btrfs = _has_page_on_btrfs or is_on_btrfs(fd)
        if _would_fault(mapped):
            raise _no_space()

    def __dealloc__(self):
        if self.page != NULL:
            munmap(self.page, self.size_bytes)

    def reset(self):
        cdef int64_t history = (self.page.history & 0xFFFFFFFFFFFF) | 1
        memset(self.page, 0, sizeof(Page))
        self.page.history, self.page.published = history, realtime_us()

    def leave(self):
        self.is_left = True

    cdef int64_t* _cell(self, Py_ssize_t offset) except NULL:
        if offset % 8 or not <Py_ssize_t> sizeof(Page) <= offset < <Py_ssize_t> self.size_bytes:
            raise InvalidArgument(f"the page has no cell at offset {offset}")
        return <int64_t*> (<char*> self.page + offset)

    def load(self, Py_ssize_t offset):
        return kudu_load(self._cell(offset))

    def store(self, Py_ssize_t offset, int64_t value):
        if not self.is_left and self.fork_generation == fork_generation():
            if _lacks_space(self._cell(offset)):
                raise _no_space()
            kudu_store(self._cell(offset), value)
            fence()

    def try_lock(self, int fd, double waited_s):
        cdef int64_t pid = os.getpid(), since_us = monotonic_us() - <int64_t> (waited_s * 1e6) if waited_s else 0
        cdef int status
        with nogil:
            status = lock_tail(self.page, fd, pid, since_us)
        if status == -ENOSPC:
            raise _no_space()
        if status and status != -EAGAIN:
            raise OSError(-status, os.strerror(-status))
        return status == 0

    def unlock(self, int fd):
        unlock_tail(self.page, fd)

    @property
    def tail(self):
        cdef Tail tail
        read_tail(self.page, &tail)
        return tail

    @property
    def published(self):
        return kudu_load(&self.page.published)

    @property
    def history(self):
        return kudu_load(&self.page.history)

    @property
    def synced(self):
        return kudu_load(&self.page.synced)

    @property
    def failures(self):
        return kudu_load(&self.page.failure_count), kudu_load(&self.page.failure_errno)

    @property
    def needs_recovery(self):
        cdef Tail tail
        read_tail(self.page, &tail)
        return bool(kudu_load(&self.page.is_dirty) or kudu_load(&self.page.history) & 1
                    or kudu_load(&self.page.failure_count) != tail.failure_count)

    def note_failure(self, int error):
        note_failure(self.page, kudu_load(&self.page.failure_count), error)

    def publish(self, Tail tail):
        publish_tail(self.page, &tail)

    def begin_rewrite(self, stayed=None):
        kudu_store(&self.page.history, self.page.history | 1)
        fence()
        if stayed is not None:
            add_cut(self.page, stayed)

    def end_rewrite(self, Tail tail):
        raise_synced(self.page, tail.position)
        publish_tail(self.page, &tail)
        kudu_store(&self.page.is_dirty, 0)
        kudu_store(&self.page.history, (self.page.history | 1) + 1)
        signal_event(&self.page.acknowledged)


def holder_pid_in(bytes start not None):
    cdef Page page
    if len(start) < PAGE_BYTES:
        return 0
    memcpy(&page, <const char*> start, sizeof(Page))
    return page.holder_pid
