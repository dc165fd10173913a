"""The writer of one process of a shared log. sharing.pyx does its I/O."""

cdef double POLL_S = 0.01
cdef double UNNAMED_S = 2       # for a holder that has not stored its id, and may only lack a CPU


cdef class SharedWriter(LogWriter):
    cdef SharedPage page
    cdef set given_up               # the serials of batches whose awaiting tasks were cancelled
    cdef int64_t stopped_since_us   # when the lock's holder was first seen stopped, or 0
    cdef int64_t stopped_at         # the page's `published` at that time

    def share(self, SharedPage page not None, int lock_fd, Py_ssize_t participant_count_offset, int participant_number,
              Py_ssize_t admitted_offset):
        self.admitted = page._cell(admitted_offset)
        self.core.sharing.participant_count = page._cell(participant_count_offset)
        self.core.sharing.lock_fd, self.core.sharing.pid = lock_fd, os.getpid()
        self.core.sharing.wake_bit = 2u << (participant_number % 31)
        self.page, self.core.sharing.page = page, page.page
        self.compresses_here, self.given_up = False, set()

    def adopt(self, int64_t generation, bytes header_after not None, int codec, int64_t segment_bytes, uint64_t writer_id):
        cdef size_t size = <size_t> len(header_after)
        cdef uint8_t* header = <uint8_t*> malloc(size + 1)
        if header == NULL:
            raise MemoryError()
        memcpy(header, <const char*> header_after, size)
        with nogil:
            header = core_adopt(self.core, generation, header, size, codec, segment_bytes, writer_id)
        free(header)

    def serve(self, double timeout_s):
        cdef int64_t until_us = monotonic_us() + <int64_t> (timeout_s * 1e6)
        cdef bint is_needed
        with nogil:
            is_needed = core_keep(self.core, until_us)
        return is_needed

    def fail_queue(self, int error):
        with nogil:
            core_fail_queue(self.core, error or ENOMEM, b"the log could not be recovered")

    def release_closed_segment(self):
        cdef Tail tail
        cdef int fd = -1
        with nogil:
            pthread_mutex_lock(&self.core.mutex)
            if not self.core.pumping:
                read_tail(self.page.page, &tail)
                if self.core.sharing.file_id != tail.file_id:       # It was synced too.
                    fd, self.core.fd, self.core.sharing.file_id = self.core.fd, -1, 0
            pthread_mutex_unlock(&self.core.mutex)
            if fd >= 0:
                self.core.ops.close(self.core.disk, fd)

    def request_sync(self):
        cdef Tail tail
        cdef Batch* batch
        self._check_usable()
        read_tail(self.page.page, &tail)
        if self.core.durability == DURABILITY_OS or kudu_load(&self.page.page.synced) >= tail.position:
            return
        batch = batch_new(0)
        if batch == NULL:
            raise MemoryError()
        batch.first_index, batch.term, batch.count, batch.kind = 0, 0, 0, 0
        try:
            self._queue_shared(batch, 0, 0, True, False)
        except (LogBackpressure, LogClosed):        # What is queued is synced with all that is before it.
            pass

    cdef int _wait(self, const Epoch* epoch, int64_t serial, int64_t index, timeout) except -1:
        """Another process can make it long, so a greenlet lets others run, and the append thread writes."""
        cdef int state
        if epoch == NULL or self.is_foreign() or not may_yield():
            return LogWriter._wait(self, epoch, serial, index, timeout)
        timeout_s = seconds_of(timeout)
        until_s = None if timeout_s is None else monotonic_us() / 1e6 + timeout_s
        try:
            waiter = EventWaiter()
        except OSError:     # Descriptors are scarce.
            self.hurry()
            while (state := self._state_of(epoch, serial)) == TOKEN_PENDING \
                    and (until_s is None or monotonic_us() / 1e6 < until_s):
                time.sleep(POLL_S)
            return state
        with waiter:
            try:
                self._listen(waiter.fd, epoch, serial, 0)
                self.hurry()
                while (state := self._state_of(epoch, serial)) == TOKEN_PENDING:
                    timeout_s = None if until_s is None else until_s - monotonic_us() / 1e6
                    if timeout_s is not None and timeout_s <= 0:
                        break
                    waiter.wait(timeout_s)
            finally:
                self.forget(waiter.fd)
        return state

    cdef int _state_of(self, const Epoch* epoch, int64_t serial) noexcept:
        pthread_mutex_lock(&self.core.mutex)
        cdef int state = core_token_state(self.core, epoch, serial, 0)
        pthread_mutex_unlock(&self.core.mutex)
        return state

    def wait_for_queue(self, timeout_s=None, *, bint refuses_more=False):
        cdef Append token
        if self.closed or self.is_foreign():
            return True
        if refuses_more:
            pthread_mutex_lock(&self.core.mutex)
            self.core.closing = True
            pthread_mutex_unlock(&self.core.mutex)
        token = self._token_of_queue()
        if refuses_more:        # A finalizer must not yield.
            return LogWriter._wait(self, token.epoch, token.serial, 0, timeout_s) != TOKEN_PENDING
        return token._state() != TOKEN_PENDING or self._wait(token.epoch, token.serial, 0, timeout_s) != TOKEN_PENDING

    def token_of_queue(self):
        self._check_usable()
        return self._token_of_queue()

    # -- properties that are read in an event loop -----------------------------------------------------------------
    def wait_for_last(self):
        if self.closed or self.is_foreign() or current_loop() is None:
            self.wait_for_queue()
            return
        cdef Append token = self._token_of_queue()
        while token._state() == TOKEN_PENDING:
            if self.is_holder_stopped():
                if self.is_queue_given_up:
                    return
                raise self._no_ids("await log.alast()")
            self._wait(token.epoch, token.serial, 0, POLL_S)

    def wait_for_ids(self, Append token not None):
        while token._state() == TOKEN_PENDING and current_loop() is not None:
            if self.is_holder_stopped():
                raise self._no_ids("await the token first")
            self._wait(token.epoch, token.serial, 0, POLL_S)

    cdef object _no_ids(self, str advice):
        return WaitTimeout("the entries have no ids yet, and waiting would block the event loop, because the process that "
                           "holds the log's lock is stopped", path=self.path, intact="they are still queued", advice=advice)

    def is_holder_stopped(self):
        cdef int64_t pid = kudu_load(&self.page.page.holder_pid), published = kudu_load(&self.page.page.published)
        if self.blocked_s >= SILENT_S:
            return True
        # A process that was stopped right after it took the lock has not stored its id.
        if not (self.is_held_up and is_stopped(pid) if pid else self.blocked_s):
            self.stopped_since_us = 0
            return False
        if self.stopped_since_us == 0 or self.stopped_at != published:
            self.stopped_since_us, self.stopped_at = monotonic_us(), published
        return monotonic_us() - self.stopped_since_us >= (STOPPED_S if pid else UNNAMED_S) * 1e6

    # -- appends that no task waits for any more -------------------------------------------------------------------
    def note_given_up(self, Append token not None):
        if self.is_foreign():
            return
        self.given_up.add(token.serial)
        queued = self._queued_serials()
        if len(self.given_up) > 2 * len(queued):
            self.given_up.intersection_update(queued)

    @property
    def is_queue_given_up(self):
        return self.given_up.issuperset(self._queued_serials())

    cdef object _queued_serials(self):
        pthread_mutex_lock(&self.core.mutex)
        cdef int64_t end = self.core.next_serial
        cdef int64_t first = end if self.core.queue_first == NULL else self.core.queue_first.serial
        pthread_mutex_unlock(&self.core.mutex)
        return range(first, end)

    @property
    def is_held_up(self):
        return self.blocked_s > 0 or self.core.sharing.needs_append_thread

    @property
    def awaits_recovery(self):
        cdef Tail tail
        read_tail(self.page.page, &tail)
        return kudu_load(&self.page.page.history) & 1 or tail.failure_count != kudu_load(&self.page.page.failure_count)

    @property
    def is_closed(self):
        return self.core.closed

    @property
    def blocked_s(self):
        cdef int64_t since_us = kudu_load(&self.core.sharing.blocked_since_us)
        return (monotonic_us() - since_us) / 1e6 if since_us and self.core.queue_first != NULL else 0.0

    def wrote_plain(self, int64_t sequence):
        cdef Tail tail
        read_tail(self.page.page, &tail)
        return sequence >= tail.plain_from_sequence
