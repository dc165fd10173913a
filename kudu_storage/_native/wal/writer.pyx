"""The Python interface to a log's write side: batches, tokens and waiting. The work is done in core.pyx."""

cdef enum:
    WAIT_SLICE_US = 100000          # how long a wait may hold up Ctrl-C
    AWAIT_POLL_MS = 2
    FETCH_AHEAD_BYTES = 4096
    FOREVER_S = 1000000000          # timeouts above it are none
    IDS_BYTES_MAX = 20              # by which an entry of a shared log can grow when it gets its ids
    SHORT_BYTES_MAX = 16 << 10      # is copied to the kernel before another thread would be awake

cdef size_t BATCH_BYTES_MAX = ENTRY_BATCH_BYTES_MAX
assert <int> ENVELOPE_BYTES_MAX <= <int> BATCH_SLACK_BYTES      # put_entry() may write behind the last entry


# -- tokens ------------------------------------------------------------------------------------------------------------
# No cycle goes through a token for good: the waiters let go of theirs when the log is closed, at the latest.
@cython.no_gc
@cython.freelist(64)
@cython.final
cdef class Append:
    """The token that append() returns, with the operations' ids. Any thread may wait for it, and any loop may await it."""

    def __dealloc__(self):
        epoch_release(self.epoch)
        ids_release(self.ids)

    @property
    def first(self):
        """OpId of the first entry."""
        return OpId(_with_ids(self)._first_term, self._first_index)

    @property
    def last(self):
        """OpId of the last entry."""
        return OpId(_with_ids(self)._term, self._last_index)

    @property
    def first_index(self):
        return _with_ids(self)._first_index

    @property
    def last_index(self):
        return _with_ids(self)._last_index

    @property
    def term(self):
        return _with_ids(self)._term

    @property
    def done(self):
        """Whether it is acknowledged: durable as the log's durability says. Raises what wait() would."""
        return self._outcome(self._state())

    def wait(self, timeout=None):
        """Until acknowledged. Returns self.

        Args:
            timeout: Seconds, or None for no limit. It does not end a write or sync that this thread has begun.
        Raises:
            WaitTimeout: it may still be acknowledged later. NoSpace, OutOfMemory: it is not in the log. LogPoisoned:
            unknown.
        """
        if timeout is not None:
            _seconds(timeout)           # what is no timeout is refused, whether or not there is anything to wait for
        # To let go of the GIL and ask for it back may take as long as the write did, where other threads want it.
        if self._outcome(self._state()):
            return self
        if not self._outcome(self.writer._wait(self.epoch, self.serial, 0, timeout)):
            raise WaitTimeout(f"{self._name()} is not acknowledged after {timeout} s",
                              advice="wait again; the operation may still be acknowledged")
        return self

    def __await__(self):
        while not self._outcome(self._state()):
            try:
                if self.writer.waiters is None:
                    self.writer.waiter_factory(self.writer)         # calls set_async
                future = self.writer.waiters.future_of(self)
            except OSError as error:
                if error.errno not in (EMFILE, ENFILE):
                    raise
                # The entries are queued, so an error would mislead the caller. Without an eventfd, the task polls.
                yield from sys.modules["asyncio"].sleep(AWAIT_POLL_MS / 1000.0).__await__()
            except RuntimeError:
                if sys.modules["asyncio"]._get_running_loop() is not None:
                    raise
                yield from _trio().to_thread.run_sync(_wait_briefly, self, abandon_on_cancel=True).__await__()
            else:
                if future is not None:
                    try:
                        yield future
                    except BaseException:
                        if self.ids != NULL:
                            self.writer.note_given_up(self)
                        raise
        return self

    def add_done_callback(self, callback, *, context=None):
        raise WrongType("a token is awaitable, but it is not a future, which asyncio.wait() needs",
                        advice="asyncio.gather(*tokens), or asyncio.wait(map(asyncio.ensure_future, tokens))")

    cdef int _state(self, bint arms=False) except -1:
        """With `arms`, the writer of a pending token signals the eventfd when the next group ends."""
        cdef TokenState state
        if self.writer is None:
            raise _no_token()
        if self.writer.is_foreign():
            return TOKEN_CLOSED
        pthread_mutex_lock(&self.writer.core.mutex)
        state = core_token_state(self.writer.core, self.epoch, self.serial, 0)
        if arms and state == TOKEN_PENDING:
            self.writer.core.async_waiters = 1
        pthread_mutex_unlock(&self.writer.core.mutex)
        return state

    cdef bint _outcome(self, int state) except -1:
        """_settle(), where its error goes to the token's holder."""
        if state == TOKEN_NO_SPACE:
            epoch_release(core_take_unreported(self.writer.core, self.epoch))
        return self._settle(state)

    cdef bint _settle(self, int state) except -1:
        if state == TOKEN_DONE:
            if self.ids != NULL:
                self._take_ids()
            return True
        if state == TOKEN_NO_SPACE:
            raise self.writer._loss(self.epoch.error, self._name(),
                                    f"the log holds everything up to index {self.epoch.last_index}", "append again")
        self.writer.raise_for(state)
        return False

    cdef Append _numbered(self):
        return self if self.ids == NULL else self.wait()

    cdef int _take_ids(self) except -1:
        cdef Ids* ids = self.ids
        if ids.is_refused and ids.first_term < ids.least_term and ids.first_index == ids.next_index:
            raise _older_term(ids.first_term, ids.least_term)
        if ids.is_refused:
            raise _other_index(ids.first_index, ids.next_index)
        self._last_index += ids.first_index - self._first_index
        self._first_index, self._first_term, self._term = ids.first_index, ids.first_term, ids.term
        self.ids = NULL
        ids_release(ids)
        return 0

    cdef str _name(self):
        return f"operation {self.last}" if self.ids == NULL else "the batch"

    def __repr__(self):
        if self.ids != NULL and (self._state() != TOKEN_DONE or self.ids.is_refused):
            return "<Append, not acknowledged>"
        return f"<Append {self.first}..{self.last}>"


cdef inline Append _with_ids(Append token):
    if token.ids != NULL:
        token.writer.wait_for_ids(token)
    return token._numbered()


cdef object _trio():
    try:
        sys.modules["trio"].lowlevel.current_task()
    except (KeyError, RuntimeError):
        raise Unsupported("a token can be awaited only in a task of asyncio or trio", intact="its entries are queued",
                          advice="token.wait()") from None
    return sys.modules["trio"]


def _wait_briefly(Append token):
    """The thread of a task that trio has cancelled ends soon."""
    token.writer._wait(token.epoch, token.serial, 0, WAIT_SLICE_US / 1e6)


cdef object _no_token():
    return InvalidArgument("this token belongs to no log", advice="tokens are made by append()")


cdef object _older_term(int64_t term, int64_t former):
    return BadFormat(f"an entry of term {term} comes after one of term {former}")


cdef object _other_index(int64_t index, int64_t next_index):
    return BadFormat(f"an entry has index {index}, but the log's next index is {next_index}")


cdef object _too_large(size_t size, size_t limit):
    return InvalidArgument(f"the batch of {size} bytes is above the limit of {limit}", advice="append several smaller batches")


# -- arguments ---------------------------------------------------------------------------------------------------------
cdef double _seconds(timeout) except? -1:
    """Validate a timeout that is not None. The usual floats and ints are accepted without a Python call."""
    if (type(timeout) is float or type(timeout) is int) and 0 <= timeout < FOREVER_S:
        return timeout
    checked = _arguments.seconds(timeout)
    return FOREVER_S if checked is None else checked


cdef inline Payloads _listed(list held) noexcept:
    return Payloads(PyList_GET_SIZE(held), (<PyListObject*> held).ob_item, NULL, 0)


cdef inline size_t _size_of(const Payloads* payloads, Py_ssize_t i) noexcept:
    return payloads.row_bytes if payloads.objects == NULL else <size_t> PyBytes_GET_SIZE(<object> payloads.objects[i])


cdef inline const uint8_t* _data_of(const Payloads* payloads, Py_ssize_t i) noexcept:
    if payloads.objects == NULL:
        return payloads.rows + <size_t> i * payloads.row_bytes
    return <const uint8_t*> PyBytes_AS_STRING(<object> payloads.objects[i])


def seconds_of(timeout):
    """Normalize a timeout to seconds, or to None for no limit. Raises WrongType, InvalidArgument."""
    cdef double seconds
    if timeout is None:
        return None
    seconds = _seconds(timeout)
    return None if seconds >= FOREVER_S else max(seconds, 0.0)


# -- the writer --------------------------------------------------------------------------------------------------------
cdef class LogWriter:
    """The single writer of a log directory. Threads may share it: the GIL and the core's mutex serialise appends.

    Args:
        path: the directory, which exists.
        header_before, header_after: LogSegmentHeaderPB, serialised, before and after its sequence_number.
        codec: kudu.CompressionType number.
        durability: 0 fsync, 1 os, 2 interval.
        interval_s: for durability 2.
        segment_bytes: at which a segment is closed.
        queued_bytes_max: bound of what is not written yet.
        cache_bytes_max: bound of the cache.
        sequence: number of the last segment that exists.
        term, last_term, next_index: where the log goes on: terms of new entries and of the last one.
        idle_s: without a group for so long, or up to twice that, the log lets go of space beyond 64 KiB.
        zero_ahead: write zeros ahead of small groups.
        has_spare_core: the process can run two threads at once, so the pool may write those zeros for a log without syncs.
        lock: device and inode of the directory's lock file, if the caller holds it: the log notices when the directory is gone.
        truncations: where to tell what was replaced. Default: one of its own.
        disk: the file system.
        key: the server key, if new segments are encrypted.
        writer_id: the one that the headers have (wal/segment_writers.py).
    """

    def __cinit__(self, str path not None, *, bytes header_before not None, bytes header_after not None, int codec=1,
                  int durability=0, double interval_s=0.05, int64_t segment_bytes=8 << 20,
                  size_t queued_bytes_max=4 << 20, size_t cache_bytes_max=16 << 20, int64_t sequence=0, int64_t term=1,
                  int64_t last_term=0, int64_t next_index=1, uint64_t last_timestamp=0, double idle_s=5.0,
                  bint zero_ahead=True, bint has_spare_core=False, tuple lock=(0, 0), Truncations truncations=None,
                  Disk disk not None=Disk(), ServerKey key=None, uint64_t writer_id=0):
        cdef bytes encoded = os.fsencode(path)
        self.path = path
        self.disk = disk
        self.admitted = &self.own_admitted
        self.core = core_new(disk.ops, disk.context, PyBytes_AS_STRING(encoded))
        if self.core == NULL:
            raise MemoryError()
        self.core.header_before = <uint8_t*> malloc(len(header_before) + 1)
        self.core.header_after = <uint8_t*> malloc(len(header_after) + 1)
        if self.core.header_before == NULL or self.core.header_after == NULL:
            raise MemoryError()
        memcpy(self.core.header_before, PyBytes_AS_STRING(header_before), len(header_before))
        memcpy(self.core.header_after, PyBytes_AS_STRING(header_after), len(header_after))
        self.core.header_before_bytes = len(header_before)
        self.core.header_after_bytes = len(header_after)
        if key is not None:
            self.core.server_key, self.core.file_key_bytes = key.key, key.file_key_bytes
        self.core.codec, self.core.writer_id = codec, writer_id
        self.core.durability = <Durability> durability
        self.core.interval_us = <int64_t> (interval_s * 1e6)
        self.core.segment_bytes = segment_bytes
        self.core.idle_us = max(<int64_t> (idle_s * 1e6), 1000)
        self.core.zero_ahead, self.core.has_spare_core = zero_ahead, has_spare_core
        self.core.lock_device, self.core.lock_inode = lock
        self.truncations = Truncations() if truncations is None else truncations
        truncations_retain(self.truncations.list)
        self.core.truncations = self.truncations.list
        self.core.queued_bytes_max = queued_bytes_max
        self.core.sequence = sequence
        self.core.seen_sequence = sequence
        self.core.plain_from_sequence = sequence + 1
        self.core.term = term
        self.core.last_term = self.core.written_term = self.core.durable_term = last_term
        self.core.next_index = next_index
        self.core.written_index = next_index - 1
        self.core.durable_index = next_index - 1
        self.core.end_term, self.core.end_index = last_term, next_index - 1
        self.core.last_timestamp = last_timestamp
        cache_init(&self.core.cache, cache_bytes_max, True)
        # Snappy and zlib need the GIL, which the pool's threads must not wait for.
        self.compresses_here = codec > 1 and codec != 3

    def __dealloc__(self):
        if self.core == NULL:
            return
        if not self.closed and self.disk is not None and not self.is_foreign():
            # The pool may be at work with the disk, which goes when this does.
            with nogil:
                core_close(self.core, True)
        core_release(self.core)

    # -- appending -------------------------------------------------------------------------------------------------
    cpdef Append append_many(self, list payloads, uint64_t timestamp=0):
        """Queue opaque entries as one batch. Returns an Append at once; never waits for the disk.

        timestamp: The entries' timestamp. 0 means the current time, raised above that of every earlier entry.

        With durability "os", when much is queued and no thread writes it, it gives that to the kernel before it returns.

        Raises:
            LogBackpressure, LogPoisoned, LogClosed, InvalidArgument (too large, or no entry). As raise_if_lost().
        """
        cdef Py_ssize_t i, count = PyList_GET_SIZE(payloads)
        cdef list held = payloads
        cdef Append token = None
        if count == 0:
            raise InvalidArgument("a batch must have at least one entry")
        for i in range(count):
            if not PyBytes_CheckExact(<object> PyList_GET_ITEM(held, i)):
                held = [p if type(p) is bytes else payload_bytes(p) for p in payloads]
                break
        if self.compresses_here and held is payloads:
            held = list(held)       # other threads may run meanwhile
        cdef Payloads batch = _listed(held)
        while token is None:
            token = self._append_payloads(&batch, timestamp)
        return token

    cdef Append append_one(self, payload):
        """append_many() of one."""
        cdef bytes held = payload if type(payload) is bytes else payload_bytes(payload)
        cdef PyObject* item = <PyObject*> held
        cdef Payloads batch = Payloads(1, &item, NULL, 0)
        cdef Append token = None
        while token is None:
            token = self._append_payloads(&batch, 0)
        return token

    cdef Append append_rows(self, const Py_buffer* view):
        """append_many() of the rows of a buffer that get_rows() has accepted."""
        cdef Payloads batch = Payloads(view.shape[0], NULL, <const uint8_t*> view.buf, <size_t> (view.len // view.shape[0]))
        cdef Append token = None
        while token is None:
            token = self._append_payloads(&batch, 0)
        return token

    cdef Append _append_payloads(self, const Payloads* payloads, uint64_t timestamp):
        """Returns None if the next index has changed meanwhile."""
        cdef Py_ssize_t i, count = payloads.count
        cdef size_t body = 0, size, fetched = FETCH_AHEAD_BYTES // 2
        cdef int64_t term = self.core.term, index
        cdef Batch* batch
        cdef uint8_t* out
        cdef Envelope envelope
        self._check_usable()
        self._check_admitted()
        index = kudu_load(&self.core.next_index)
        if timestamp == 0:
            timestamp = self._next_timestamp()
        else:
            self.core.last_timestamp = max(self.core.last_timestamp, timestamp)
        envelope.index_end = 0
        for i in range(count):
            size = _size_of(payloads, i)
            if index + i >= envelope.index_end or size != envelope.payload_bytes:
                make_envelope(&envelope, term, index + i, timestamp, size)
            body += envelope.bytes + size
        self._check_size(body if self.core.sharing.page == NULL else body + IDS_BYTES_MAX * <size_t> count)
        batch = batch_new(body)
        if batch == NULL:
            raise MemoryError()
        out = batch.bytes + ENTRY_HEADER_BYTES
        # The envelope is the last entry's now; where all are alike it fits every entry.
        if varint_size(<uint64_t> index) != varint_size(<uint64_t> (index + count - 1)):
            envelope.index_end = 0
        for i in range(count):
            size = _size_of(payloads, i)
            if index + i >= envelope.index_end or size != envelope.payload_bytes:
                make_envelope(&envelope, term, index + i, timestamp, size)
            # The memory of an evicted batch has long left the CPU's cache.
            while fetched < min(<size_t> (out - batch.bytes) + FETCH_AHEAD_BYTES, body):
                prefetch(batch.bytes + fetched)
                fetched += CACHE_LINE_BYTES
            out = put_entry(out, &envelope, index + i, _data_of(payloads, i))
        batch.first_index = index
        batch.term = term
        batch.count = <int32_t> count
        batch.kind = ENTRY_REPLICATE
        if self.core.sharing.page != NULL:
            return self._queue_shared(batch, term, timestamp, False, False)
        return self._queue(batch, index, term)

    def append_entries(self, bytes body not None, *, bint replace=False, bint lazy=False):
        """Queue a serialised LogEntryBatchPB as it is: all REPLICATEs, the first at the next index, or all COMMITs.

        replace: the first may have an index that the log has: that operation and all above it are replaced.
        lazy: write it with what comes next, or when told to hurry(); for what no caller waits for.
        Raises:
            BadFormat: not parsable, kinds mixed, an index that is not the next one. As append_many().
        """
        cdef Append token = None
        while token is None:
            token = self._append_body(body, replace, lazy)
        return token._numbered()        # The indexes of a shared log are checked only when it is written.

    cdef Append _append_body(self, bytes body, bint replace, bint lazy):
        """None: the next index is another by now."""
        cdef Batch* batch
        cdef Cursor cursor = cursor_of(<const uint8_t*> PyBytes_AS_STRING(body), PyBytes_GET_SIZE(body))
        cdef LogEntry entry
        cdef int status, kind = 0, count = 0
        cdef int64_t first = 0, first_term = 0, term = 0, next_index
        cdef uint64_t timestamp = 0
        cdef bint is_shared = self.core.sharing.page != NULL
        self._check_usable()
        next_index = kudu_load(&self.core.next_index)
        self._check_size(<size_t> len(body))
        while True:
            status = next_entry(&cursor, &entry)
            if status == 0:
                break
            if status < 0:
                raise BadFormat("a log entry batch cannot be parsed")
            if kind and entry.type != kind:
                raise BadFormat("a batch must hold only one type of entry", advice="append REPLICATEs and COMMITs separately")
            kind = entry.type
            if kind == ENTRY_REPLICATE:
                if not (self.follows_tokens and entry.op_type == OP_NO_OP):     # A tablet's NO_OP changes no row.
                    self._check_admitted()
                if count == 0:
                    first, first_term = entry.index, entry.term
                if count == 0 and not is_shared:
                    if not 0 < first <= next_index or (first < next_index and not replace):
                        raise _other_index(first, next_index)
                    # What an operation replaces may be of a later term than itself. So may have been what a full disk
                    # took back, whose term new entries would get; a caller that replaces checks the terms itself.
                    term = 0 if first < next_index else self.core.last_term if replace else self.core.term
                if entry.index != first + count:
                    raise _other_index(entry.index, first + count)
                timestamp = max(timestamp, entry.timestamp)
                if entry.term < term:
                    raise _older_term(entry.term, term)
            term = entry.term
            count += 1
        if count == 0:
            raise InvalidArgument("a batch must have at least one entry")
        batch = batch_new(<size_t> len(body))
        if batch == NULL:
            raise MemoryError()
        memcpy(batch.bytes + ENTRY_HEADER_BYTES, PyBytes_AS_STRING(body), len(body))
        batch.first_index = first if kind == ENTRY_REPLICATE else next_index - 1
        batch.term = term if kind == ENTRY_REPLICATE else self.core.term
        batch.count = count
        batch.kind = kind
        if kind != ENTRY_REPLICATE:
            first_term = batch.term
        if is_shared:
            return self._queue_shared(batch, first_term, timestamp, True, replace)
        # Later entries of append_many() get higher timestamps.
        self.core.last_timestamp = max(self.core.last_timestamp, timestamp)
        return self._queue(batch, next_index, first_term, lazy, None, replace)

    # -- operations encoded in place -------------------------------------------------------------------------------
    cdef Batch* reserve(self, int64_t term, int64_t index, uint64_t timestamp, size_t message_bytes,
                        uint8_t** message) except? NULL:
        # LogEntryBatchPB.entry = 1 { type = 1, replicate = 2: the message }
        cdef size_t entry = 2 + 1 + varint_size(message_bytes) + message_bytes
        cdef size_t body = 1 + varint_size(entry) + entry, queued
        cdef Batch* batch
        cdef uint8_t* out
        self._check_usable()
        self._check_admitted()
        if index != kudu_load(&self.core.next_index):
            return NULL
        if term < self.core.term:
            raise _older_term(term, self.core.term)
        self._check_size(body)
        pthread_mutex_lock(&self.core.mutex)
        queued = self.core.queued_bytes
        pthread_mutex_unlock(&self.core.mutex)
        if queued and queued + body > self.core.queued_bytes_max:
            raise self._full(queued)        # core_append() would say so after all the copying
        batch = batch_new(body)
        if batch == NULL:
            raise MemoryError()
        # Later entries of append_many() get higher timestamps.
        self.core.last_timestamp = max(self.core.last_timestamp, timestamp)
        out = batch.bytes + ENTRY_HEADER_BYTES
        out[0] = 0x0A
        out = put_varint(out + 1, entry)
        out[0] = 0x08
        out[1] = ENTRY_REPLICATE
        out[2] = 0x12
        message[0] = put_varint(out + 3, message_bytes)
        batch.first_index = index
        batch.term = term
        batch.count = 1
        batch.kind = ENTRY_REPLICATE
        return batch

    cdef Append queue_reserved(self, Batch* batch, Append after):
        return self._queue(batch, batch.first_index, batch.term, False, after)

    # -- into the queue --------------------------------------------------------------------------------------------
    cdef Append _queue(self, Batch* batch, int64_t next_index, int64_t first_term, bint lazy=False, Append after=None,
                       bint replace=False):
        """Takes over the batch's reference. None: the log's next index is not `next_index` any more (another thread
        appended while this one compressed, or the disk was full and indexes were taken back), or its term is higher.
        Raises an earlier loss that no call has raised yet, and queues nothing then."""
        cdef Append token = Append.__new__(Append)
        cdef AppendStatus status
        cdef size_t queued = 0
        cdef bint moved = False, lost
        if after is None and batch.kind == ENTRY_REPLICATE:
            after = self.predecessor
        if self.compresses_here:
            try:
                self._compress(batch)
            except BaseException:
                batch_release(batch)
                raise
        token.writer = self
        token._first_index = batch.first_index
        token._last_index = batch.first_index + batch.count - 1 if batch.kind == ENTRY_REPLICATE else batch.first_index
        token._term = batch.term
        token._first_term = first_term
        if batch.ids != NULL:
            token.ids = batch.ids
            kudu_add(&token.ids.references, 1)
        pthread_mutex_lock(&self.core.mutex)
        lost = after is not None and after.epoch != NULL and after.epoch.ended and after.serial > after.epoch.last_serial
        if lost or (self.core.unreported != NULL and not self.follows_tokens) or batch.ids == NULL and (
                self.core.next_index != next_index
                or (batch.kind == ENTRY_REPLICATE and batch.term < self.core.term and not replace)):
            moved = True
            status = APPEND_FULL
        else:
            status = core_append(self.core, batch, not lazy and not self.is_left_alone)
            token.epoch = self.core.epoch
            kudu_add(&token.epoch.references, 1)
            token.serial = self.core.next_serial - 1
            queued = self.core.queued_bytes
        pthread_mutex_unlock(&self.core.mutex)
        if status == APPEND_OK:
            return token
        if status == APPEND_MUCH:
            with nogil:
                core_pump(self.core)
            return token
        batch_release(batch)
        if lost:
            after._outcome(TOKEN_NO_SPACE)      # raises
        if moved:
            self.raise_if_lost()
            return None
        if status == APPEND_FULL:
            raise self._full(queued)
        if status == APPEND_POISONED:
            raise self.poisoned()
        raise LogClosed("the log is closed", path=self.path)

    cdef Append _queue_shared(self, Batch* batch, int64_t first_term, uint64_t timestamp, bint is_given, bint replace):
        """Like _queue(), for a batch whose ids are a guess, or are checked when it is written."""
        cdef Ids* ids = <Ids*> calloc(1, sizeof(Ids))
        if ids == NULL:
            batch_release(batch)
            raise MemoryError()
        ids.references, ids.first_index, ids.first_term, ids.term = 1, batch.first_index, first_term, batch.term
        ids.timestamp = ids.encoded_timestamp = timestamp
        ids.is_given, ids.may_replace = is_given, replace
        batch.ids = ids
        return self._queue(batch, 0, first_term)

    cdef Append _token_of_queue(self):
        """Return a token that is settled with the last batch that is queued now."""
        cdef Append token = Append.__new__(Append)
        token.writer = self
        pthread_mutex_lock(&self.core.mutex)
        token._term = token._first_term = self.core.term
        token._first_index = token._last_index = self.core.next_index - 1
        token.serial = self.core.next_serial - 1
        token.epoch = self.core.epoch
        kudu_add(&token.epoch.references, 1)
        pthread_mutex_unlock(&self.core.mutex)
        return token

    cdef object _full(self, size_t queued):
        return LogBackpressure(f"the log's append queue is full: {queued} bytes are queued, and the limit is "
                               f"{self.core.queued_bytes_max}", path=self.path,
                               advice="wait for an earlier append, or use a larger queue")

    cdef int _compress(self, Batch* batch) except -1:
        cdef bytes packed = compress(
            PyBytes_FromStringAndSize(<const char*> batch.bytes + ENTRY_HEADER_BYTES, batch.body_bytes), self.core.codec)
        if <size_t> len(packed) > BATCH_BYTES_MAX:
            raise _too_large(len(packed), BATCH_BYTES_MAX)
        batch.stored = <uint8_t*> malloc(ENTRY_HEADER_BYTES + <size_t> len(packed))
        if batch.stored == NULL:
            raise MemoryError()
        memcpy(batch.stored + ENTRY_HEADER_BYTES, PyBytes_AS_STRING(packed), len(packed))
        batch.stored_bytes = <size_t> len(packed)
        return 0

    cdef int _check_size(self, size_t body) except -1:
        # What LZ4 cannot compress grows by a 255th; readers refuse what is stored above the limit.
        cdef size_t limit = BATCH_BYTES_MAX - BATCH_BYTES_MAX // 128 if self.core.codec == 3 or self.core.sharing.page != NULL \
            else BATCH_BYTES_MAX
        if body > limit:
            raise _too_large(body, limit)
        return 0

    cdef uint64_t _next_timestamp(self) noexcept:
        """Hybrid time: now, but above the last one. A coarse clock would date an entry before its append began."""
        cdef uint64_t now = (<uint64_t> realtime_us()) << 12
        self.core.last_timestamp = max(now, self.core.last_timestamp + 1)
        return self.core.last_timestamp

    cdef int _check_usable(self) except -1:
        if self.core.poison_errno:
            raise self.poisoned()
        if self.closed:
            raise LogClosed("the log is closed", path=self.path)
        if self.is_foreign():
            raise self._foreign()
        return 0

    cdef int _check_admitted(self) except -1:
        if self.admit is not None and not kudu_load(self.admitted):
            self.admit()
        return 0

    @property
    def is_admitted(self):
        return kudu_load(self.admitted) != 0

    @is_admitted.setter
    def is_admitted(self, bint value):
        kudu_store(self.admitted, value)

    cdef bint is_foreign(self) noexcept:
        """In a child of the process that opened the log. Its locks may be held for ever there."""
        return self.core.fork_generation != fork_generation()

    cdef object _foreign(self):
        return LogClosed("the log was opened before a fork", path=self.path,
                         advice="open the log in the process that uses it")

    cdef int raise_for(self, int state) except -1:
        """The error of a state that says nothing of one token alone."""
        if state == TOKEN_POISONED:
            raise self.poisoned()
        if state == TOKEN_CLOSED:
            raise self._foreign() if self.is_foreign() else LogClosed("the log is closed", path=self.path)
        return 0

    cdef int _wait(self, const Epoch* epoch, int64_t serial, int64_t index, timeout) except -1:
        """As core_wait(), with a timeout as people give it, and open to Ctrl-C."""
        cdef int64_t deadline = INT64_MAX
        cdef double seconds
        cdef TokenState state
        if self.is_foreign():
            return TOKEN_CLOSED
        if timeout is not None:
            seconds = _seconds(timeout)
            if seconds < FOREVER_S:
                deadline = monotonic_us() + (<int64_t> (seconds * 1e6) if seconds > 0 else 0)
        while True:
            with nogil:
                state = core_wait(self.core, epoch, serial, index, deadline, WAIT_SLICE_US)
            if state != TOKEN_PENDING:
                return state
            PyErr_CheckSignals()
            if deadline != INT64_MAX and monotonic_us() >= deadline:
                return state

    @property
    def is_poisoned(self):
        return self.core.poison_errno != 0

    @property
    def awaits_recovery(self):
        """Whether a shared log is being rewritten, or one of its syncs has failed since it was last recovered."""
        return False

    def poisoned(self):
        """The error that stands for a poisoned log."""
        what = (<bytes> self.core.poison_what).decode() if self.core.poison_what != NULL else "it was closed"
        cdef int number = self.core.poison_errno
        advice = "reopen the log to recover what is on disk"
        if self.core.sharing.page != NULL and number == 0:
            number, advice = kudu_load(&self.core.sharing.page.failure_errno), "call it again; a shared log recovers by itself"
        error = LogPoisoned(f"{what}: {os.strerror(number)}", path=self.path,
                            intact=f"everything up to index {self.core.durable_index} is in the log", advice=advice)
        if number:
            error.__cause__ = OSError(number, os.strerror(number))
        return error

    def poison(self, int error):
        """Work on the log's files outside of this object failed: it is as after a failed sync."""
        with nogil:
            core_poison(self.core, error, b"a sync, a log truncation or log GC failed")

    # -- waiting ---------------------------------------------------------------------------------------------------
    def set_async(self, int event_fd, waiters):
        """Where to tell an event loop: an eventfd, and the object whose `future_of(token)` gives a future that it resolves."""
        pthread_mutex_lock(&self.core.mutex)
        self.core.event_fd = event_fd
        pthread_mutex_unlock(&self.core.mutex)
        self.waiters = waiters

    def arm(self, Append token not None):
        """Ask for one word on the eventfd when a group ends; True: no need to wait, the token is settled."""
        return token._settle(token._state(arms=True))

    def hurry(self):
        """A caller waits: let the pool write now."""
        if self.is_foreign():
            raise self._foreign()
        cdef bint alone = False
        pthread_mutex_lock(&self.core.mutex)
        self.core.urgent = True
        self.core.eager_serial = self.core.next_serial - 1
        if self.core.queue_first != NULL:
            core_schedule(self.core)
            alone = not self.core.scheduled
        pthread_mutex_unlock(&self.core.mutex)
        pthread_cond_signal(&self.core.work)        # the thread that wakes finds the mutex free
        if alone:                       # the system gives no thread
            with nogil:
                core_pump(self.core)

    def leave_alone(self):
        """With durability "os": appends wake no thread from now on, their caller goes on with write_here() or hurry(). False, and
        nothing changed, with any other."""
        self.is_left_alone = self.core.durability == DURABILITY_OS
        return self.is_left_alone

    def write_here(self):
        """Write what is queued in this thread if that is a short copy to the kernel and nothing else: no sync, no new segment, no
        space to allocate, no other thread at it. Whether that was so; hurry() otherwise."""
        cdef LogCore* core = self.core
        cdef bint short
        if self.is_foreign():
            raise self._foreign()
        pthread_mutex_lock(&core.mutex)
        # What the group-commit leader owns can be read here while there is none.
        short = core.durability == DURABILITY_OS and not (core.pumping or core.scheduled or core.closing) \
            and core.queued_bytes <= SHORT_BYTES_MAX and core.fd >= 0 \
            and core.offset + <int64_t> core.queued_bytes <= core.allocated
        pthread_mutex_unlock(&core.mutex)
        if short:
            with nogil:
                core_pump(core)
        return short

    def write_by_hand(self):
        """From now on nothing is written but by pump(), and by threads that wait: a simulation says when the disk is at work."""
        pthread_mutex_lock(&self.core.mutex)
        self.core.scheduled = True          # as if the pool had it in its list already
        pthread_mutex_unlock(&self.core.mutex)

    def pump(self):
        """Write what is queued, in this thread."""
        if self.is_foreign():
            raise self._foreign()
        with nogil:
            core_pump(self.core)

    def prepare(self):
        """Make the next segment now, in this thread, as the pool does for busy logs. Whether there is one made ahead."""
        cdef bint ready
        if self.is_foreign():
            raise self._foreign()
        with nogil:
            ready = ahead_prepare(self.core)
        return ready

    def note_sync(self):
        """The caller syncs the active segment itself. That takes its zeros to the disk, so the log does not count as fast."""
        kudu_store(&self.core.fast_until_us, 0)

    def roll(self, int64_t sequence):
        """Close the segment `sequence` if it is the active one and has entries. The next append starts a new segment.

        Returns False if another thread kept the log busy for 0.1 s; call it again then. Raises NoSpace, LogPoisoned.
        """
        cdef int status
        if self.is_foreign():
            raise self._foreign()
        with nogil:
            status = core_roll(self.core, sequence, WAIT_SLICE_US)
        if self.core.poison_errno:
            raise self.poisoned()
        if status < 0 and status != -ENOSPC and status != -EDQUOT:
            raise self._loss(-status, f"the footer of segment {sequence}", None, "try again")
        if status < 0:
            raise NoSpace(f"no space to close segment {sequence}: {os.strerror(-status)}", path=self.path,
                          advice="free space")
        return status == 0

    @property
    def segment_progress(self):
        """The number of the last closed segment, and for how many seconds the one after it has had entries, or None."""
        cdef int64_t closed, since_us
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        closed, since_us = self.core.seen_sequence - (1 if self.core.seen_open else 0), self.core.seen_since_us
        pthread_mutex_unlock(&self.core.mutex)
        return closed, (monotonic_us() - since_us) / 1e6 if since_us else None

    def set_header(self, bytes header_after not None):
        """Give segments that are begun from now on another header behind its sequence number. Waits for a group that is being
        written; a segment that was made ahead is made again."""
        cdef uint8_t* fresh
        cdef uint8_t* old
        cdef size_t size = <size_t> len(header_after)
        cdef bint closing
        self._check_usable()
        fresh = <uint8_t*> malloc(size + 1)
        if fresh == NULL:
            raise MemoryError()
        memcpy(fresh, PyBytes_AS_STRING(header_after), size)
        with nogil:
            pthread_mutex_lock(&self.core.mutex)
            while not self.core.closing:
                if self.core.ahead.fd >= 0 or self.core.ahead.state == AHEAD_BUSY:
                    self.core.ahead.unwanted = True
                if not self.core.pumping and self.core.ahead.state != AHEAD_BUSY:
                    break
                # Threads that pump or make a segment read the header without the mutex.
                self.core.sync_waiters += 1
                pthread_cond_wait(&self.core.progress, &self.core.mutex)
                self.core.sync_waiters -= 1
            closing = self.core.closing
            old = fresh
            if not closing:
                old = self.core.header_after
                self.core.header_after = fresh
                self.core.header_after_bytes = size
            pthread_mutex_unlock(&self.core.mutex)
        free(old)
        if closing:
            raise LogClosed("the log is closed", path=self.path)

    def flush(self, timeout=None):
        """Wait until all that is queued is acknowledged.

        Raises as Append.wait() does. Earlier failures are raised by raise_if_lost().
        """
        self._check_usable()
        self._token_of_queue().wait(timeout)

    def raise_if_lost(self):
        """Raises NoSpace or OutOfMemory, once, if batches failed so and none of their tokens has raised it to a caller.

        In a shared log, they can also have failed with LogPoisoned.
        """
        cdef Epoch* lost = NULL if self.follows_tokens or self.is_foreign() else core_take_unreported(self.core, NULL)
        if lost != NULL:
            error, index = lost.error, lost.last_index
            epoch_release(lost)
            raise self._loss(error, f"the entries that were appended after index {index}",
                             f"the log holds everything up to index {index}", "append them again")

    cdef object _loss(self, int error, str what, str intact, str advice):
        """Return the error of batches that have failed with this errno. `advice` applies after a shortage."""
        if error == ENOMEM:
            return OutOfMemory(f"not enough memory to write {what}", path=self.path, intact=intact,
                               advice=f"free memory and {advice}")
        if error == ENOSPC or error == EDQUOT:
            return NoSpace(f"no space for {what}: {os.strerror(error)}", path=self.path, intact=intact,
                           advice=f"free space and {advice}")
        if error == EMFILE or error == ENFILE:
            failure = NoSpace(f"no file descriptor to write {what}: {os.strerror(error)}", path=self.path, intact=intact,
                              advice=f"close files or raise their limit (ulimit -n), and {advice}")
            failure.errno = error
            return failure
        if error == ECANCELED:
            return RequestWithdrawn(f"the log was closed without {what}, because another process held its lock",
                                    path=self.path, intact=intact, advice=advice)
        if error == EILSEQ:
            return LogPoisoned(f"cannot write {what}: the shared log is corrupt", path=self.path,
                               advice="kudu-storage wal verify DIR, which says what is lost")
        failure = LogPoisoned(f"{what} may or may not be in the log: {(<bytes> self.core.poison_what).decode()}: "
                              f"{os.strerror(error)}", path=self.path, intact=intact,
                              advice="check what the log has; a shared log recovers by itself")
        failure.__cause__ = OSError(error, os.strerror(error))
        return failure

    def wait_written(self, int64_t index, timeout=None):
        """Until the operation `index` is acknowledged, by any appender.

        Raises:
            WaitTimeout, LogPoisoned, LogClosed.
        """
        cdef int state = self._wait(NULL, 0, index, timeout)
        self.raise_for(state)
        if state == TOKEN_PENDING:
            raise WaitTimeout(f"operation {index} was not written within {timeout} s")

    def notify_written(self, int event_fd, int64_t index):
        """Signal this eventfd once, as soon as wait_written(index) would not wait.

        Returns True, and signals nothing, if that is so already.
        """
        return self._listen(event_fd, NULL, 0, index)

    cdef bint _listen(self, int event_fd, const Epoch* epoch, int64_t serial, int64_t index) except -1:
        cdef Listener* listener
        cdef bint settled
        if self.is_foreign():
            raise self._foreign()
        listener = <Listener*> malloc(sizeof(Listener))
        if listener == NULL:
            raise MemoryError()
        listener.fd, listener.epoch, listener.serial, listener.index = event_fd, epoch, serial, index
        core_lock(self.core)
        settled = core_listen(self.core, listener)
        pthread_mutex_unlock(&self.core.mutex)
        if settled:
            free(listener)
        return settled

    def forget(self, int event_fd):
        """Tell this eventfd nothing any more: it may be closed."""
        if not self.is_foreign():
            core_forget(self.core, event_fd)

    def close(self, *, bint seal=True):
        """Write and sync all that is queued and close the segment with a footer. Once; later calls only raise.

        Raises:
            LogPoisoned: what was queued may not be in the log. NoSpace, OutOfMemory: what was queued is not in the log.
        """
        cdef int64_t refusals = self.core.refusals
        if self.closed:
            if self.core.poison_errno:
                raise self.poisoned()
            return
        self.closed = True
        if self.is_foreign():
            return                  # the parent's log is the parent's
        with nogil:
            core_close(self.core, seal)
        if self.core.poison_errno:
            raise self.poisoned()
        if self.core.refusals != refusals:
            raise self._loss(self.core.refusal_errno, "the queued entries",
                             f"the log holds everything up to index {self.core.written_index}",
                             "append the rest again after opening the log")

    # -- reading ---------------------------------------------------------------------------------------------------
    def cached(self, int64_t index, *, bint unwritten=False):
        """The batch that holds `index` as (LogEntryBatchPB bytes holder), or None: read it from disk.

        unwritten: also one that is not acknowledged yet, as Raft sends it to peers.
        """
        cdef Batch* batch
        cdef CachedBatch found
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        batch = cache_find(&self.core.cache, index)
        if batch != NULL and not unwritten and batch.serial > self.core.written_serial:
            batch_release(batch)
            batch = NULL            # what it replaces is what is acknowledged
        if batch != NULL:
            cache_note_read(&self.core.cache, index, batch.first_index + batch.count - 1, True)
        pthread_mutex_unlock(&self.core.mutex)
        if batch == NULL:
            return None
        found = CachedBatch.__new__(CachedBatch)
        found.batch = batch
        return found

    def cached_to(self, int64_t index, size_t max_bytes):
        """Return the index up to which a read from `index`, of about `max_bytes`, would not miss the cache."""
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        cdef BatchCache* cache = &self.core.cache
        cdef size_t first = max(_slots_up_to(cache, index), <size_t> 1) - 1, position, size = 0
        cdef int64_t last = index - 1
        cdef CacheSlot* slot
        for position in range(first, cache.count):
            slot = _at(cache, position)
            if slot.batch == NULL or slot.first_index - 1 > last or slot.batch.serial > self.core.written_serial \
                    or size >= max_bytes:
                break
            last, size = max(last, _last(slot)), size + slot.batch.body_bytes
        pthread_mutex_unlock(&self.core.mutex)
        return last

    def wrote_plain(self, int64_t sequence):
        """Whether this writer knows that the closed segment replaces none of its own operations."""
        return sequence >= kudu_load(&self.core.plain_from_sequence)

    def evict(self, int64_t index):
        """Evict the written batches up to `index`, which no reader will ask for soon."""
        if self.is_foreign():
            raise self._foreign()
        pthread_mutex_lock(&self.core.mutex)
        cache_evict_to(&self.core.cache, min(index, core_evictable(self.core)))
        pthread_mutex_unlock(&self.core.mutex)

    @property
    def state(self):
        """A consistent view: next_index, written_index, durable_index, term, sequence and so on, by name."""
        # Taken under the mutex, made objects of without it: these can start the collector, and that runs anything.
        cdef int64_t next_index, written_index, durable_index, term, sequence, offset, first_index, replacements
        cdef int64_t bytes_written, groups, batches, no_space, hits, misses, rolls_ahead
        cdef size_t queued, cache_bytes, cache_bytes_max
        cdef bint is_open, poisoned, is_ahead
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        next_index, written_index, durable_index = self.core.next_index, self.core.written_index, self.core.durable_index
        term, sequence, is_open = self.core.term, self.core.seen_sequence, self.core.seen_open
        offset, first_index = self.core.seen_offset, self.core.seen_min_index
        replacements, queued = self.core.seen_replacements, self.core.queued_bytes
        bytes_written, groups, batches = self.core.bytes_written, self.core.groups, self.core.batches_written
        no_space, poisoned = self.core.no_space_count, self.core.poison_errno != 0
        cache_bytes, cache_bytes_max = self.core.cache.bytes, self.core.cache.bytes_max
        hits, misses = self.core.cache.hits, self.core.cache.misses
        rolls_ahead, is_ahead = self.core.rolls_ahead, self.core.ahead.state == AHEAD_READY
        pthread_mutex_unlock(&self.core.mutex)
        return {
            "next_index": next_index, "written_index": written_index, "durable_index": durable_index, "term": term,
            # Of the segment being written, as far as it is acknowledged; of none when there is none.
            "sequence": sequence, "open": is_open, "offset": offset if is_open else 0,
            "segment_first_index": first_index if is_open else 0, "segment_replacements": replacements if is_open else 0,
            "queued_bytes": queued, "bytes_written": bytes_written, "groups": groups,
            "syncs": kudu_load(&self.core.syncs if self.core.sharing.page == NULL else &self.core.sharing.page.sync_count),
            "batches_written": batches, "no_space_count": no_space, "cache_bytes": cache_bytes,
            "cache_bytes_max": cache_bytes_max, "kept_bytes": kept_batch_bytes(), "cache_hits": hits,
            "cache_misses": misses,
            "poisoned": poisoned,
            # Segments that were made before they were needed, and whether there is one.
            "segments_made_ahead": rolls_ahead, "segment_ahead": is_ahead,
        }

    def durations(self, *, bint of_syncs):
        """How long the writes of groups took, or the syncs: the arguments of a common.durations.Durations."""
        cdef Durations* kept = &self.core.sync_durations if of_syncs else &self.core.append_durations
        cdef int bucket
        return [kudu_load(&kept.counts[bucket]) for bucket in range(BOUND_COUNT + 1)], kudu_load(&kept.total_us) / 1e6

    @property
    def next_index(self):
        return kudu_load(&self.core.next_index)

    @property
    def last(self):
        """OpId of the last entry appended."""
        cdef int64_t term, index
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        term, index = self.core.last_term, self.core.next_index - 1
        pthread_mutex_unlock(&self.core.mutex)
        return OpId(term, index)

    @property
    def durable(self):
        """OpId of the last entry that is synced."""
        cdef int64_t term, index
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        term, index = self.core.durable_term, self.core.durable_index
        pthread_mutex_unlock(&self.core.mutex)
        return OpId(term, index)

    @property
    def written_end(self):
        """The segment, offset, term and index after the last acknowledged entry. The offset of a closed segment is 0."""
        cdef int64_t sequence, offset = 0, term, index
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        sequence, term, index = self.core.seen_sequence, self.core.written_term, self.core.written_index
        if self.core.seen_since_us:
            offset = self.core.seen_offset
        elif self.core.seen_open:
            sequence -= 1
        pthread_mutex_unlock(&self.core.mutex)
        return sequence, offset, term, index

    @property
    def durable_index(self):
        return self.state["durable_index"]

    @property
    def written_index(self):
        cdef int64_t index
        if self.is_foreign():
            raise self._foreign()
        core_lock(self.core)
        index = self.core.written_index
        pthread_mutex_unlock(&self.core.mutex)
        return index

    @property
    def last_timestamp(self):
        """The highest hybrid time of an entry so far."""
        return self.core.last_timestamp

    @property
    def term(self):
        return self.core.term

    @term.setter
    def term(self, int64_t value):
        if value < self.core.term:
            raise InvalidArgument(f"term {value} is below the log's term {self.core.term}")
        self.core.term = value


# -- the face ----------------------------------------------------------------------------------------------------------
cdef class LogAppender:
    """The native base class of Log, which appends a batch without a Python frame."""
    cdef public LogWriter _writer
    cdef public bint _waits_for_room        # if the queue is full; the subclass has _append_many_with_room()
    cdef public LogAppender _joined          # of a shared log, which has no writer: the log that this process has joined

    def append(self, payload, *, timeout=None):
        """Queue one opaque entry. Returns at once a token: `.wait(timeout=)`, or await it.

        Raises:
            NoSpace, OutOfMemory: Earlier entries have failed, and no call has raised that yet. This one is not queued.
            LogBackpressure, LogPoisoned, LogClosed, InvalidArgument.
        """
        cdef LogWriter writer = _writer_of(self)
        if timeout is not None:
            return self._append_many_with_room([payload], seconds_of(timeout))
        if writer is None:
            return self._append_without_writer([payload])
        if self._waits_for_room:
            try:
                return writer.append_one(payload)
            except LogBackpressure:
                pass
            return self._append_many_with_room([payload])
        return writer.append_one(payload)

    def append_many(self, payloads, *, timeout=None):
        """Queue opaque entries as one batch, acknowledged together. As append()."""
        cdef Py_buffer view
        cdef LogWriter writer = _writer_of(self)
        if timeout is not None:
            return self._append_many_with_room(payload_list(payloads), seconds_of(timeout))
        if type(payloads) is not list and writer is not None and get_rows(payloads, &view):
            try:
                return writer.append_rows(&view)
            except LogBackpressure:
                if not self._waits_for_room:
                    raise
            finally:
                PyBuffer_Release(&view)
        cdef list batch = payloads if type(payloads) is list else payload_list(payloads)
        writer = _writer_of(self)       # An iterator may have let another thread replace it.
        if writer is None:
            return self._append_without_writer(batch)
        if self._waits_for_room:
            try:
                return writer.append_many(batch)
            except LogBackpressure:
                pass
            return self._append_many_with_room(batch)
        return writer.append_many(batch)

    def _append_without_writer(self, list payloads):
        raise LogClosed("the log was not opened", advice="Log.open() makes one")


cdef inline LogWriter _writer_of(LogAppender log):
    """Return the writer that a log appends to in this process, or None."""
    cdef LogWriter writer
    if log._joined is None:
        return log._writer
    writer = log._joined._writer
    return None if writer.closed or writer.core.poison_errno or writer.is_foreign() else writer
