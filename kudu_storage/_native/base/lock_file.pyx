"""Lock files, which mark a directory as in use. A forked child does not inherit the locks.

A lock belongs to an open file, which a fork shares: it would outlive a parent that was killed for as long as any child lives.
So the child closes its copies within fork() itself, in any caller. Descriptors are listed from the call that opens them on,
and no thread forks in between. What a fork without handlers makes (vfork, posix_spawn) runs exec(), which closes them.
"""

cdef extern from "<fcntl.h>" nogil:
    int fcntl(int fd, int command, ...)
    enum: F_OFD_SETLK
    enum: F_UNLCK
    struct c_flock "flock":
        short l_type

cdef extern from "<sys/file.h>" nogil:
    int lock_whole "flock"(int fd, int operation)
    enum: LOCK_UN

cdef struct Held:
    int fd                  # -1: closed
    Held* next
    Held** link             # what points to this; NULL: it was never opened

cdef pthread_mutex_t _mutex     # the last one taken; the thread that forks holds it
cdef Held* _first = NULL        # under the mutex


cdef void _before_fork() noexcept nogil:
    pthread_mutex_lock(&_mutex)


cdef void _after_fork_in_parent() noexcept nogil:
    pthread_mutex_unlock(&_mutex)


cdef void _after_fork_in_child() noexcept nogil:
    global _first
    while _first != NULL:
        c_close(_first.fd)
        _first.fd = -1
        _first = _first.next
    pthread_mutex_init(&_mutex, NULL)


pthread_mutex_init(&_mutex, NULL)
pthread_atfork(_before_fork, _after_fork_in_parent, _after_fork_in_child)


cdef int _open_held(Held* held, const char* path, int flags, int mode) noexcept nogil:
    """0 or errno."""
    global _first
    cdef int error = 0
    pthread_mutex_lock(&_mutex)
    held.fd = c_open(path, flags | O_CLOEXEC, mode)
    if held.fd < 0:
        error = errno
    else:
        held.next = _first
        held.link = &_first
        if _first != NULL:
            _first.link = &held.next
        _first = held
    pthread_mutex_unlock(&_mutex)
    return error


cdef void _close(Held* held) noexcept nogil:
    cdef c_flock whole
    pthread_mutex_lock(&_mutex)
    if held.link != NULL and held.fd >= 0:
        held.link[0] = held.next
        if held.next != NULL:
            held.next.link = held.link
        # Said, not only left to close(): a child on its way to exec() may have a copy still.
        lock_whole(held.fd, LOCK_UN)
        memset(&whole, 0, sizeof(whole))
        whole.l_type = F_UNLCK
        fcntl(held.fd, F_OFD_SETLK, &whole)
        c_close(held.fd)
        held.fd = -1
    pthread_mutex_unlock(&_mutex)


cdef class LockFile:
    """An open file to be locked with flock() or fcntl(). close() releases both kinds of lock."""

    cdef Held held

    def __cinit__(self, str path not None, int flags, int mode=0o644):
        cdef bytes encoded = os.fsencode(path)
        cdef const char* name = encoded
        cdef int error
        self.held.fd = -1
        with nogil:
            error = _open_held(&self.held, name, flags, mode)
        if error:
            raise OSError(error, os.strerror(error), path)

    def __dealloc__(self):
        _close(&self.held)

    @property
    def fd(self):
        return self.held.fd

    def close(self):
        with nogil:
            _close(&self.held)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
