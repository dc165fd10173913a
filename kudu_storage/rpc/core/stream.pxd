"""The bytes of a connection, between its socket and its frames. See stream.pyx."""


cdef class Outgoing:
    cdef public object buffers
    cdef public Py_ssize_t size_bytes
    cdef public bint started, dropped, ends_record


cdef class Side


cdef class Stream:
    cdef readonly Py_ssize_t queued_bytes
    cdef public Py_ssize_t notify_below
    cdef readonly object _loop, _sock, _owner
    cdef public bint _reading, _blocked, _closing, _closed
    cdef Side side                  # the owner, unless that is written in Python
    cdef object fileno              # asked for each system call: a number that was kept could be another file's by then
    cdef list queue                 # of Outgoing, not started
    cdef list offered               # bytes, and views of our own, which the kernel has not taken all of
    cdef Py_ssize_t taken_bytes     # of the first of them
    cdef bint is_corked         # the owner is being notified of received bytes; its responses leave together afterwards
    cdef bint is_scheduled          # a flush is due

    cdef int put(self, Outgoing out, bint now) except -1
    cdef int receive(self) except -1
    cdef bint receive_once(self, Py_ssize_t* left_bytes) except -1
    cdef Py_ssize_t read(self, void* room, Py_ssize_t room_bytes, bint is_first) except -1
    cdef int flush(self) except -1
    cdef bint gather(self) except -1
    cdef int write(self) except -1


cdef class Side:
    cdef public object state, peer_text
    cdef readonly object _loop
    cdef readonly FrameReader _reader
    cdef readonly double _last_active
    cdef readonly Py_ssize_t _frame_bytes_max
    cdef object clock               # for loop_time()
    cdef object link
    cdef Stream stream              # the link, unless that is written in Python

    cdef int took(self, Py_ssize_t count) except -1
    cdef int pump(self) except -1
    cdef bint take_next(self) except -1     # handle what came next; False: nothing more for now
    cdef int put(self, Outgoing out, bint now) except -1
    cdef Py_ssize_t link_bytes(self) except -1
