"""The bytes of a connection, between its socket and its frames. The rules of rpc/link.py hold here too.

A Stream and a Side call each other in C. Any other link or owner (TLS) is called by the protocols of rpc/link.py.
Runs on one loop's thread.
"""

cdef extern from "<sys/socket.h>" nogil:
    enum:
        MSG_DONTWAIT
        MSG_NOSIGNAL
    struct msghdr:
        iovec* msg_iov
        size_t msg_iovlen
    ssize_t recv(int fd, void* room, size_t size, int flags)
    ssize_t send(int fd, const void* data, size_t size, int flags)
    ssize_t sendmsg(int fd, const msghdr* message, int flags)

cdef enum:
    PARTS_MAX = 1024                # Linux's IOV_MAX
    # One sendmsg is offered no more frames than make this: above it calls cost nothing beside the copying, and what has
    # been offered can no longer be dropped.
    BATCH_BYTES = 1 << 20
    BURST_BYTES = 256 << 10         # after so much one callback reads no more: other sockets have their turn
    # Up to it a system call keeps the GIL: it never waits, and getting the GIL back can take far longer than the copy.
    WITH_GIL_BYTES_MAX = 256 << 10


cdef Py_ssize_t as_limit(number) except? -1:
    """A limit from the options, which may be any large number."""
    return int(number) if number < PY_SSIZE_T_MAX else PY_SSIZE_T_MAX


cdef inline ssize_t _receive(int fd, void* room, size_t size) noexcept nogil:
    """Bytes received, or -errno."""
    cdef ssize_t count = recv(fd, room, size, MSG_DONTWAIT)
    return count if count >= 0 else -errno


cdef ssize_t _send(int fd, iovec* parts, size_t count) noexcept nogil:
    """Bytes sent, or -errno."""
    cdef msghdr message
    cdef ssize_t sent
    if count == 1:
        sent = send(fd, parts[0].iov_base, parts[0].iov_len, MSG_DONTWAIT | MSG_NOSIGNAL)
    else:
        memset(&message, 0, sizeof(message))
        message.msg_iov, message.msg_iovlen = parts, count
        sent = sendmsg(fd, &message, MSG_DONTWAIT | MSG_NOSIGNAL)
    return sent if sent >= 0 else -errno


cdef inline iovec _memory_of(part) noexcept:
    """Of an item of Stream.offered."""
    if type(part) is bytes:
        return iovec(PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
    return iovec(PyMemoryView_GET_BUFFER(part).buf, PyMemoryView_GET_BUFFER(part).len)


cdef class Outgoing:
    """One frame that is queued to be sent."""

    def __init__(self, buffers, size_bytes, *, ends_record=False):
        self.buffers, self.size_bytes, self.ends_record = buffers, size_bytes, ends_record


cdef class Stream:
    """The native base of SocketLink, which moves bytes to and from the socket. See the stub."""

    def __init__(self, loop, sock, owner):
        self._loop, self._sock, self.fileno = loop, sock, sock.fileno
        self.queue, self.offered = [], []
        self.notify_below = -1
        self.hand_over(owner)

    def hand_over(self, owner):
        self._owner = owner
        self.side = owner if isinstance(owner, Side) else None

    # -- receiving -----------------------------------------------------------------------------------------------------
    def _readable(self):
        if not self._reading:
            return      # paused earlier in the same turn
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            self.receive()
        finally:
            if is_outermost:
                run_follow_ups()

    cdef int receive(self) except -1:
        """What was sent together is taken together, also where the owner's memory or a packet ends within it. Otherwise a
        burst of proposals would become two batches with a sync each, and their callers would stay apart from then on."""
        cdef Py_ssize_t left_bytes = BURST_BYTES
        self.is_corked = True
        try:
            while self.receive_once(&left_bytes) and left_bytes > 0 and self._reading:
                pass
        except Exception as error:      # a bug above: this connection cannot go on, the loop's handler tells of it
            self._report(error)
            self._lose(error)
        finally:
            self.is_corked = False
        return follow_up_first(self._loop, self._flush) if self.queue and not self._blocked else 0

    cdef bint receive_once(self, Py_ssize_t* left_bytes) except -1:
        """Whether more is likely to be there: the room was filled, or a frame is not whole."""
        cdef Side side = self.side
        cdef Py_buffer room
        cdef Py_ssize_t count, room_bytes
        cdef bint is_first = left_bytes[0] == BURST_BYTES
        if side is not None:
            room_bytes = side._reader.capacity - side._reader.end
            count = self.read(side._reader.base + side._reader.end, room_bytes, is_first)
            if count:
                side.took(count)
        else:
            PyObject_GetBuffer(self._owner.room(), &room, PyBUF_WRITABLE)
            try:
                room_bytes = room.len
                count = self.read(room.buf, room_bytes, is_first)
            finally:
                PyBuffer_Release(&room)
            if count:
                self._owner.received(count)
        left_bytes[0] -= count
        return count > 0 and (count == room_bytes or (side is not None and side._reader.start < side._reader.end))

    cdef Py_ssize_t read(self, void* room, Py_ssize_t room_bytes, bint is_first) except -1:
        """Bytes received. 0: none have come, or the stream has ended. Only a callback's first read tells the owner that the
        peer has ended it: responses to earlier reads have yet to leave, and the socket stays readable."""
        cdef int fd = self.fileno()
        cdef ssize_t count
        if room_bytes <= WITH_GIL_BYTES_MAX:
            count = _receive(fd, room, room_bytes)
        else:
            with nogil:
                count = _receive(fd, room, room_bytes)
        if count > 0 or (count == 0 and not is_first):
            return count
        if count != -EAGAIN and count != -EINTR:
            self._lose(OSError(-count, os.strerror(-count)) if count else None)
        return 0

    # -- sending -------------------------------------------------------------------------------------------------------
    def send(self, Outgoing out not None, *, now):
        self.put(out, now)

    cdef int put(self, Outgoing out, bint now) except -1:
        if self._closed or self._closing:
            return 0
        self.queue.append(out)
        self.queued_bytes += out.size_bytes
        if self.is_corked or self._blocked:
            return 0
        if now and (not self.is_scheduled or len(self.queue) == 1):
            self.flush()
        elif not self.is_scheduled:
            self.is_scheduled = True
            follow_up(self._loop, self._flush)
        return 0

    def _flush(self):
        self.is_scheduled = False
        if not self._blocked and not self._closed:
            self.flush()

    cdef int flush(self) except -1:
        cdef int failure = 0
        self._blocked = True        # a finalizer that runs in here and sends only adds to the queue
        try:
            while not failure and (self.offered or self.gather()):
                failure = self.write()
        except Exception as error:      # a buffer was changed or released while it waited: its frame cannot be whole
            self._report(error)
            self._broke(error)
            return 0
        if not failure:
            self._blocked = False
        elif failure == EAGAIN or failure == EINTR:
            self._loop.add_writer(self._sock, self._writable)
        else:
            self._broke(OSError(failure, os.strerror(failure)))
            return 0
        if self.queued_bytes <= self.notify_below:
            self.notify_below = -1
            self._loop.call_soon(self._owner.drained)
        if self._closing and not self._blocked:
            self._linger()
        return 0

    def _writable(self):
        self._loop.remove_writer(self._sock)
        self.flush()

    cdef bint gather(self) except -1:
        """Refill `offered` from the queue. False if the queue is empty."""
        cdef Outgoing out
        cdef Py_ssize_t count = 0, size = 0, promised = 0
        if not self.queue:
            return False
        while count < len(self.queue) and size < BATCH_BYTES and len(self.offered) < PARTS_MAX:
            out = <Outgoing> self.queue[count]
            count += 1
            if out.dropped:
                self.queued_bytes -= out.size_bytes
                continue
            out.started = True
            for part in out.buffers:
                if type(part) is not bytes:
                    part = PyMemoryView_FromObject(part)    # from now on its memory stays where it is
                    if not PyBuffer_IsContiguous(PyMemoryView_GET_BUFFER(part), b"C"):
                        raise BufferError("a buffer to be sent is not contiguous")
                size += _memory_of(part).iov_len
                self.offered.append(part)
            out.buffers = ()
            promised += out.size_bytes
            if size != promised:
                raise BufferError("a buffer changed its size while it waited to be sent")
        del self.queue[:count]
        return True

    cdef int write(self) except -1:
        """One system call for the front of `offered`. Gives 0 or errno."""
        cdef iovec[PARTS_MAX] parts
        cdef int fd = self.fileno()
        cdef Py_ssize_t at, sent, size = -self.taken_bytes, count = min(len(self.offered), <Py_ssize_t> PARTS_MAX)
        if not count:
            return 0        # all were dropped
        for at in range(count):
            parts[at] = _memory_of(self.offered[at])
            size += parts[at].iov_len
        parts[0] = iovec(<char*> parts[0].iov_base + self.taken_bytes, parts[0].iov_len - self.taken_bytes)
        if size <= WITH_GIL_BYTES_MAX:
            sent = _send(fd, parts, count)
        else:
            with nogil:
                sent = _send(fd, parts, count)
        if sent < 0:
            return <int> -sent
        self.queued_bytes -= sent
        at = 0
        while at < count and <size_t> sent >= parts[at].iov_len:
            sent -= parts[at].iov_len
            at += 1
        self.taken_bytes = sent if at else self.taken_bytes + sent
        del self.offered[:at]
        return 0

    def _drop_all(self):
        self.queued_bytes = self.taken_bytes = 0
        self.queue, self.offered = [], []


cdef class Side:
    """The native base of client and server connections, which handles their link. See the stub."""

    def __init__(self, loop, frame_bytes_max):
        self._loop, self.clock = loop, own_time(loop)
        self._last_active = loop_time(self.clock)
        self._reader = FrameReader(RPC_NEGOTIATION_FRAME_BYTES_MAX)
        self._frame_bytes_max = as_limit(frame_bytes_max)

    def _set_frame_bytes_max(self, frame_bytes_max):
        self._frame_bytes_max = as_limit(frame_bytes_max)

    @property
    def _link(self):
        return self.link

    @_link.setter
    def _link(self, link):
        self.link = link
        self.stream = link if isinstance(link, Stream) else None

    def room(self):
        return self._reader.room()

    def received(self, count):
        self.took(count)

    cdef int took(self, Py_ssize_t count) except -1:
        self._last_active = loop_time(self.clock)
        self._reader.received(count)
        return self.pump()

    def _pump(self):
        self.pump()

    cdef int pump(self) except -1:
        try:
            while self.take_next():     # no view of a frame outlives its step, so that the reader finds its memory free
                pass
        except RpcError as error:
            self._fail(error)
        return 0

    cdef bint take_next(self) except -1:
        return self._take_frame()

    cdef int put(self, Outgoing out, bint now) except -1:
        cdef Stream stream = self.stream
        if stream is not None:
            return stream.put(out, now)
        self.link.send(out, now=now)
        return 0

    cdef Py_ssize_t link_bytes(self) except -1:
        if self.stream is not None:
            return self.stream.queued_bytes
        return 0 if self.link is None else self.link.queued_bytes
