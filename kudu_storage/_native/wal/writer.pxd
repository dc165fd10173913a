"""The writer of one log, for Python and for native code that encodes operations in the log's memory. See writer.pyx."""


cdef class Append:
    cdef LogWriter writer
    cdef Epoch* epoch
    cdef int64_t serial
    cdef Ids* ids               # of a shared log, until they are known; the next four are a guess until then
    cdef int64_t _first_term
    cdef int64_t _first_index
    cdef int64_t _last_index
    cdef int64_t _term
    cdef Append _numbered(self)
    cdef int _take_ids(self) except -1
    cdef str _name(self)
    cdef int _state(self, bint arms=*) except -1
    cdef bint _outcome(self, int state) except -1
    cdef bint _settle(self, int state) except -1

# The payloads of a batch, which the caller holds: bytes objects, or else rows of one size in a buffer.
cdef struct Payloads:
    Py_ssize_t count
    PyObject** objects
    const uint8_t* rows
    size_t row_bytes

cdef class LogWriter:
    cdef LogCore* core
    cdef Disk disk
    cdef readonly str path
    cdef readonly Truncations truncations       # what was cut off or replaced
    cdef readonly object waiters    # makes the futures of awaited tokens (wal/log_waiters.py)
    cdef public bint follows_tokens    # the log's owner does, and hears of each loss by them: raise_if_lost() is silent
    cdef public object directory_lock       # goes after this, which writes until it goes
    cdef public object waiter_factory       # makes them when the first token is awaited
    cdef public object admit        # is called before each operation unless `is_admitted`, and may refuse it by raising
    cdef int64_t* admitted          # is `own_admitted`, or a cell of a shared log's page
    cdef int64_t own_admitted
    cdef Append predecessor         # while it is set, an operation is queued only if that append has not been dropped
    cdef bint compresses_here
    cdef bint is_left_alone         # appends wake no thread: their caller goes on with write_here() or hurry()
    cdef bint closed
    cpdef Append append_many(self, list payloads, uint64_t timestamp=*)
    cdef Append append_one(self, payload)
    cdef Append append_rows(self, const Py_buffer* view)
    # An operation that its caller encodes in place: reserve() gives a batch of one REPLICATE and, in *message, where the caller
    # writes its ReplicateMsg of exactly so many bytes, with this id and timestamp. Then queue_reserved() takes the batch over.
    # NULL, or None: `index` is not the next one, or not any more. Both raise as append_many(), reserve() also BadFormat,
    # queue_reserved() also NoSpace if `after` is lost: nothing may stand behind its gap.
    cdef Batch* reserve(self, int64_t term, int64_t index, uint64_t timestamp, size_t message_bytes,
                        uint8_t** message) except? NULL
    cdef Append queue_reserved(self, Batch* batch, Append after)
    cdef Append _append_payloads(self, const Payloads* payloads, uint64_t timestamp)
    cdef Append _append_body(self, bytes body, bint replace, bint lazy)
    cdef Append _queue(self, Batch* batch, int64_t next_index, int64_t first_term, bint lazy=*, Append after=*,
                       bint replace=*)
    cdef Append _queue_shared(self, Batch* batch, int64_t first_term, uint64_t timestamp, bint is_given, bint replace)
    cdef Append _token_of_queue(self)
    cdef object _full(self, size_t queued)
    cdef int _compress(self, Batch* batch) except -1
    cdef int _check_size(self, size_t body) except -1
    cdef uint64_t _next_timestamp(self) noexcept
    cdef object _loss(self, int error, str what, str intact, str advice)
    cdef int _check_usable(self) except -1
    cdef int _check_admitted(self) except -1
    cdef bint is_foreign(self) noexcept
    cdef object _foreign(self)
    cdef int raise_for(self, int state) except -1
    cdef bint _listen(self, int event_fd, const Epoch* epoch, int64_t serial, int64_t index) except -1
    cdef int _wait(self, const Epoch* epoch, int64_t serial, int64_t index, timeout) except -1
