"""The native base of ReplicaLog, which runs for each batch: appends, durability notices, reads from the log cache.

log_port.py has the other half: the core's own operations, truncation, and reads from disk. Its invariants hold for both.
The subclass provides _append_own() for the Raft core's own operations.
Runs on one loop's thread.
"""

REQUEST_BYTES_MAX = 1 << 20
# How long COMMITs wait to be written together with operations. Alone they would cost a sync that delays the next batch.
COMMITS_S = 0.2
# A kernel with too many dirty pages blocks every writer, even of a few bytes. After a write on the loop takes
# SLOW_WRITE_S, the log's threads do the writing for SLOW_DISK_S.
SLOW_WRITE_S = 0.02
SLOW_DISK_S = 1.0

Applicable = namedtuple("Applicable", "operations runs", module=__name__)
Pending = namedtuple("Pending", "batch first token", module=__name__)
cdef enum:
    TOKEN = 2       # Its position in a Pending is faster than its name.
cdef object new_tuple = getattr(tuple, "__new__")       # a named tuple's own constructor is Python code
cdef object ALL = 1 << 62


@cython.final
cdef class Proposed:
    cdef readonly object payloads, timestamp

    def __cinit__(self, payloads, timestamp):
        self.payloads, self.timestamp = payloads, timestamp

    def write_to(self, log, runs):
        return log.append_payloads(runs[0], self.payloads, self.timestamp)


# The raft.messages.Payload of an update in which every operation is new.
@cython.final
cdef class Entries:
    cdef int64_t first
    cdef bytes entries

    def write_to(self, log, runs):
        return log.append_entries(self.first, self.entries)


def opaque(payloads, timestamp):
    return Proposed.__new__(Proposed, payloads, timestamp), timestamp


cpdef object applicable_in(part, first, last):
    runs = look(part, first, last, ALL)[2]
    return new_tuple(Applicable, (operations(part, first, last), runs)) if runs else None


cdef class ReplicaLogBase:
    cdef readonly object log
    cdef public object events
    cdef readonly LogWriter _writer
    cdef readonly object _loop, _marks
    cdef readonly list _pending
    cdef public object _commit_timer
    cdef public int _fd
    cdef object time
    cdef list commits               # COMMITs that did not fit into the log's queue
    cdef list capacity_waiters      # futures that wait for capacity in that queue
    cdef bint is_settling
    cdef bint writes_here
    cdef bint is_unwritten          # a call of write_short() will follow
    cdef double slow_until_s        # the loop does not write before this time

    def __init__(self, log, loop, marks):
        self.log, self._writer, self._loop, self._marks, self.time = log, log.writer, loop, marks, own_time(loop)
        self._pending, self.commits, self.capacity_waiters = [], [], []
        self.writes_here = self._writer.leave_alone()

    # -- appending -----------------------------------------------------------------------------------------------------
    def append(self, batch, runs, payload, timestamp):
        cdef int64_t size_bytes = 0
        # If the append before this one fails, this one must fail too.
        self._writer.predecessor = predecessor = _last_token(self._pending)
        try:
            token = self._append_own(runs[0], timestamp) if payload is None else payload.write_to(self, runs)
        except KuduStorageError as error:
            if _is_dropped(predecessor):
                token = predecessor
            elif isinstance(error, LogBackpressure):
                return _room_in_queue(self)
            else:
                raise
        finally:
            self._writer.predecessor = None
        for run in runs:
            size_bytes += <int64_t> run.size_bytes
        self._marks.note(run.last, size_bytes, loop_time(self.time))
        self._wait_for(new_tuple(Pending, (batch, runs[0].first, token)))

    def append_payloads(self, run, list payloads not None, uint64_t timestamp):
        if self._writer.next_index != run.first:
            raise _misplaced(self, run.first)
        if self._writer.core.term != <int64_t> run.term:
            self._writer.term = run.term
        return self._writer.append_many(payloads, timestamp)

    def append_entries(self, int64_t first, entries):
        cdef int64_t behind = <int64_t> self._writer.next_index - first
        if behind < 0:
            raise _misplaced(self, first)
        # Only an append that replaces operations goes through the log's readers, where it may wait for a running log
        # GC.
        return (self.log if behind else self._writer).append_entries(entries, replace=True)

    def append_in_place(self, first, encode):
        token = encode(self._writer)
        if token is None:
            raise _misplaced(self, first)
        return token

    def append_commits(self, list runs not None):
        if self.commits:
            runs, self.commits = self.commits + runs, []
        try:
            self._writer.append_entries(encode_commits(runs), lazy=True)
            if self._commit_timer is None:
                self.commits_queued()
        except LogBackpressure:
            self.commits = runs
        except KuduStorageError as error:
            self.events.failed(error)

    def commits_queued(self):
        if self._commit_timer is None:
            self._commit_timer = self._loop.call_later(COMMITS_S, self._write_commits)

    # -- durability ----------------------------------------------------------------------------------------------------
    cpdef object write_short(self):
        if self.is_unwritten:
            _settle(self)

    cpdef object _wait_for(self, pending):
        self._pending.append(pending)
        if self.writes_here:
            self.is_unwritten = True
        elif len(self._pending) > 1:
            # The first append's completion checks the rest, but the log's threads must know that a caller is waiting.
            self._writer.hurry()
        elif pending[TOKEN] is None:
            _settle_soon(self)
        else:
            _arm(self, pending[TOKEN])

    def _on_event(self):
        cdef uint64_t count
        if read(self._fd, &count, sizeof(count)) > 0 and not self.is_settling:
            self._settle()

    def _settle(self):
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            _settle(self)
        finally:
            if is_outermost:
                run_follow_ups()

    def _wake_capacity_waiters(self):
        room, self.capacity_waiters = self.capacity_waiters, []
        for future in room:
            if not future.done():
                future.set_result(None)
        if self.commits:
            self.append_commits([])

    # -- reading -------------------------------------------------------------------------------------------------------
    def applicable(self, first, last):
        part = self._writer.cached(first, unwritten=True)
        return None if part is None else applicable_in(part, first, last)

    cdef bytes cached_ops(self, int64_t first, int64_t at_least, int64_t* last, int64_t* size_bytes):
        """Returns a request's field `ops`, made of complete cached batches from `first` to at most *last, and sets
        *last to where they end. Returns None if batches must be split or read from disk, or if they end before
        `at_least`.
        """
        cdef CachedBatch part
        cdef list parts = []
        cdef int64_t end = first
        cdef size_t size = 0, size_max = REQUEST_BYTES_MAX
        while end <= last[0]:
            part = self._writer.cached(end, unwritten=True)
            if part is None or part.batch.first_index != end or end + part.batch.count - 1 > last[0]:
                break
            if size + part.batch.body_bytes > size_max and (size or part.batch.count > 1):
                break
            parts.append(part)
            size += part.batch.body_bytes
            end += part.batch.count
        if not parts or end <= at_least:
            return None
        last[0], size_bytes[0] = end - 1, size
        return ops_field(parts, first, end - 1)


cdef object _last_token(list pending):
    for append in reversed(pending):
        if append[TOKEN] is not None:
            return append[TOKEN]
    return None


cdef bint _is_dropped(token) except -1:
    try:
        if token is not None:
            token.done
    except (NoSpace, OutOfMemory):
        return True
    return False


cdef object _room_in_queue(ReplicaLogBase tail):
    room = tail._loop.create_future()
    if not tail._pending:       # Only COMMITs are queued, and no event says when they have been written.
        tail._writer.hurry()
        tail._loop.call_later(0.001, room.set_result, None)
        return room
    tail.capacity_waiters.append(room)
    if tail.is_unwritten:
        _settle_soon(tail)      # the driver waits, so it will not come to write_short()
    return room


cdef object _misplaced(ReplicaLogBase tail, first):
    return InternalError(f"cannot append operation {first}: the log ends at index {tail._writer.next_index - 1}")


cdef int _arm(ReplicaLogBase tail, token) except -1:
    cdef bint is_settled
    try:
        is_settled = tail._writer.arm(token)
    except KuduStorageError:
        is_settled = True
    if is_settled:
        _settle_soon(tail)
    else:
        tail._writer.hurry()
    return 0


cdef int _settle_soon(ReplicaLogBase tail) except -1:
    if not tail.is_settling:
        tail.is_settling = True
        tail._loop.call_soon(tail._settle)
    return 0


cdef int _settle(ReplicaLogBase tail) except -1:
    cdef list pending = tail._pending
    cdef Py_ssize_t done = 0
    failure = None
    tail.is_settling = False
    if tail.is_unwritten:
        tail.is_unwritten = False
        _write_here(tail)               # the log's threads are woken below for what remains
    try:
        while done < len(pending) and (pending[done][2] is None or pending[done][2].done):
            done += 1
    except KuduStorageError as error:
        failure = error
    if done:
        batch = pending[done - 1][0]
        del pending[:done]
        if tail.capacity_waiters or tail.commits:
            tail._wake_capacity_waiters()
        tail.events.durable(batch)
    if not pending:                     # also if the report re-entered this function, which then reported the failure
        return 0
    if failure is None:
        if not tail.is_settling and pending[0][TOKEN] is not None:
            _arm(tail, pending[0][TOKEN])
    elif isinstance(failure, NoSpace):
        tail._report_drop()
    else:
        del pending[:]
        tail.events.failed(failure)
    return 0


cdef int _write_here(ReplicaLogBase tail) except -1:
    cdef double begun_s = loop_time(tail.time), ended_s
    if begun_s >= tail.slow_until_s:
        tail._writer.write_here()
        ended_s = loop_time(tail.time)
        if ended_s - begun_s > <double> SLOW_WRITE_S:
            tail.slow_until_s = ended_s + <double> SLOW_DISK_S
    return 0
