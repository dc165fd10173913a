"""The native loop that replays log entries into a MemRowSet, in log order.

It is fed chunks of verified batches in log order and stops, with an event, whenever it needs something that only Python
can make: the mapping of a client's schema not seen before, the next tablet schema, an operation to be read again. Python
therefore runs per chunk and per schema, and never per row. Rows are LoggedWrites' to apply.

- Operations wait in a PendingWindow. Those before its `ready_end` have their COMMIT and are applied together, when a chunk
  was taken in or one of its entries cannot be trusted; entries are checked as if they were applied by then.
- A COMMIT can be written before that of an operation before it, which a crash then loses. A row that such an operation
  without COMMIT names stays as it was before it: what later operations made of it is not known here.
- After a problem nothing more is applied; entries are still counted. Rows of the operation in hand, if some were
  applied, are hidden by `cut_timestamp`.
- The rows on disk that operations change are found before the first of those that are ready is applied (keys_ahead).
- The operations of multi-row transactions are handed to Python (transactions.py), which gives the writes back when their
  transaction commits. Those whose rows are all flushed are passed over here.
- A log can be read from several copies that overlap. Each supplies the operations after the last one of the copy before,
  and the COMMITs that are still missing.
May not touch: files, sockets. One thread at a time.
"""

# What `feed`, `resume` and `finish` return.
cdef enum:
    EVENT_DONE = 0              # the chunk (or the log's end) is dealt with
    EVENT_CLIENT_SCHEMA = 1     # `event_bytes` is a SchemaPB: call add_projection, then resume
    EVENT_ALTER = 2             # `event_bytes` is an AlterSchemaRequestPB: call set_layout or pass_operation, then resume
    EVENT_RELOAD = 3            # call reload with the batch at (event_segment, event_offset), then resume
    EVENT_MEMORY = 4
    EVENT_PROBLEM = 5           # `problem` tells; nothing more is applied
    EVENT_TRANSACTION = 6       # `event_operation` is of a transaction: call pass_operation or fail_transaction, then resume

DONE, CLIENT_SCHEMA, ALTER, RELOAD, PROBLEM = EVENT_DONE, EVENT_CLIENT_SCHEMA, EVENT_ALTER, EVENT_RELOAD, EVENT_PROBLEM
TRANSACTION = EVENT_TRANSACTION

cdef enum ProblemCode:
    PROBLEM_NONE = 0
    PROBLEM_MALFORMED = 1               # an entry whose bytes pass their checksum and do not parse
    PROBLEM_GAP = 2
    PROBLEM_BELOW_APPLIED = 3
    PROBLEM_OVER_COMMITTED = 4
    PROBLEM_COMMIT_WITHOUT_REPLICATE = 5
    PROBLEM_COMMIT_OTHER_TERM = 6
    PROBLEM_COMMIT_TWICE = 7
    PROBLEM_WRITE_MALFORMED = 8
    PROBLEM_TRANSACTION = 9             # set by Python: the rows of a transaction cannot be determined
    PROBLEM_RESULT_COUNT = 10           # a COMMIT with fewer or more results than row operations
    PROBLEM_ROW_CONTRADICTION = 11
    PROBLEM_ROW_INVALID = 12            # a row that succeeded, says its COMMIT, and could not have
    PROBLEM_BAD_INDEX = 13              # an index below 1 or a negative term
    PROBLEM_SCHEMA = 14                 # set by Python: the schema of a write or an ALTER does not fit
    PROBLEM_STOPPED = 15                # set by Python: what follows cannot be trusted
    PROBLEM_ORPHAN_ALTER = 16           # an ALTER took effect whose request is older than this log

PROBLEM_NAMES = {
    PROBLEM_MALFORMED: "malformed", PROBLEM_GAP: "gap", PROBLEM_BELOW_APPLIED: "below_applied",
    PROBLEM_OVER_COMMITTED: "over_committed", PROBLEM_COMMIT_WITHOUT_REPLICATE: "commit_without_replicate",
    PROBLEM_COMMIT_OTHER_TERM: "commit_other_term", PROBLEM_COMMIT_TWICE: "commit_twice",
    PROBLEM_WRITE_MALFORMED: "write_malformed", PROBLEM_TRANSACTION: "transaction",
    PROBLEM_RESULT_COUNT: "result_count", PROBLEM_ROW_CONTRADICTION: "row_contradiction",
    PROBLEM_ROW_INVALID: "row_invalid", PROBLEM_BAD_INDEX: "bad_index", PROBLEM_SCHEMA: "schema",
    PROBLEM_STOPPED: "stopped", PROBLEM_ORPHAN_ALTER: "orphan_alter",
}

cdef struct Problem:
    ProblemCode code
    int32_t detail
    int32_t segment
    int64_t term
    int64_t index
    int64_t row
    int64_t offset

cdef enum:
    ROWS_AHEAD_MAX = 1 << 18    # looked for at a time, each some 80 bytes; one operation may have more


cdef class Replayer:
    """Applies a log to `rows`, whose layout must be set.

    Args:
        rows: the MemRowSet to fill.
        layout: its current layout.
        named: the stores that COMMITs name.
        stores: of the rowsets that `named` knows: what the log has beyond their files goes in there. None: rows come from
            the log alone.
        until: writes and schema changes at or above this hybrid time are left out. None: none is.
        before_search: called before a row is first sought in all of `stores`, to mark the rows that are deleted in their files.
    """
    cdef LoggedWrites writes
    cdef Applier applier                # theirs
    cdef readonly PendingWindow window
    cdef bint applying                  # what is ready
    cdef Problem held                   # of an entry, while what was ready before it is applied
    # where we are
    cdef BatchChunk chunk
    cdef BatchChunk reloaded
    cdef Py_ssize_t batch
    cdef bint in_batch
    cdef Cursor cursor
    cdef int32_t ordinal
    cdef int32_t segment
    cdef int64_t finish_index
    cdef bint finishing
    cdef bint include_pending
    cdef uint64_t until
    # the copy in hand
    cdef int64_t known_term             # of the last operation of the copy before; index 0: there is none
    cdef int64_t known_index
    cdef bint is_repeating              # that operation is still to come
    cdef int64_t last_index             # later operations do not count
    # results
    cdef readonly int64_t left_out_index        # the first write or ALTER that `until` has left out; 0: none
    cdef readonly uint64_t left_out_timestamp
    cdef readonly LogTally tally
    cdef int64_t orphan_commits
    cdef int64_t ops_applied
    cdef int64_t applied_index
    cdef int64_t applied_term
    cdef uint64_t applied_time
    cdef readonly uint64_t ordered_timestamp    # the highest one applied that no later operation can be below
    cdef public bint has_lost_commits   # operations without a COMMIT may be flushed (bootstrap/lost_tail.py)
    cdef Problem trouble                # the first; code 0: none
    cdef readonly object cut_timestamp  # None, or: nothing at or above it may be shown
    cdef bytes event_raw
    cdef int64_t reload_offset
    cdef int32_t reload_segment
    cdef readonly NamedStores named
    cdef int64_t sought_end             # operations below it, of those ready, were looked for
    cdef int64_t orphan_term            # of the first orphaned COMMIT that needs replay; index 0: none
    cdef int64_t orphan_index
    cdef int64_t orphan_alter_term      # of the last COMMIT of an ALTER that is older than this log; index 0: none
    cdef int64_t orphan_alter_index

    def __cinit__(self, MemRowSet rows not None, RowLayout layout not None, NamedStores named not None, *,
                  RowStores stores=None, size_t pending_bytes_max=PENDING_BYTES_MAX, until=None, before_search=None):
        self.until = UINT64_MAX if until is None else until
        self.last_index = INT64_MAX
        self.window = PendingWindow(pending_bytes_max)
        self.named = named
        self.applier = Applier(rows, layout)
        if stores is not None:
            self.applier.place(rows, 0, stores=stores)
        self.writes = LoggedWrites(self.applier)
        self.applier.follow(named, stores is None)
        self.applier.before_search = before_search
        self.tally = LogTally()

    # -- what Python calls -----------------------------------------------------------------------------------------
    def feed(self, BatchChunk chunk not None, int32_t segment):
        """Take the next chunk of the log, of segment number `segment` (as the caller counts). Returns an event."""
        if self.chunk is not None:
            raise InternalError("feed() was called before the previous chunk was consumed")
        self.chunk = chunk
        self.segment = segment
        self.batch = 0
        self.in_batch = False
        return self.resume()

    def begin_copy(self, after, bint repeats, last_index):
        """The next chunks are of a copy that counts from after the OpId `after`, and up to `last_index`. Each may be None.
        `repeats`: the copy has that operation too."""
        self.last_index = INT64_MAX if last_index is None else last_index
        if after is not None:
            self.known_term, self.known_index = after
            self.is_repeating = repeats
            if self.window.first_index >= 0:        # What has no COMMIT in a backup is not in its stores.
                self.named.backup_index = min(self.named.backup_index, self.window.first_pending - 1)

    def resume(self):
        """Go on after an event."""
        cdef int event
        with nogil:
            event = _finish(self) if self.finishing else _run(self)
        if event == EVENT_MEMORY:
            raise MemoryError()
        if event == EVENT_DONE and not self.finishing:
            self.chunk = None
        if event == EVENT_CLIENT_SCHEMA or event == EVENT_ALTER:
            self.event_raw = self._event_bytes(event)
        if event == EVENT_PROBLEM:
            self._note_cut()
        return event

    def finish(self, *, bint include_pending=False):
        """The log has ended: apply what has a COMMIT and waited for an earlier one; with `include_pending` all that is
        pending, in order, worked out from the rows' state. Returns an event."""
        self.include_pending = include_pending
        self.finishing = True
        if not include_pending and self.window.highest_buffered > self.window.first_pending:
            self.applier.spared = MemRowSet()
            self.applier.spared.add_layout(RowLayout(self.applier.layout.schema))
        self.finish_index = self.window.first_pending
        if self.trouble.code != PROBLEM_NONE and self.trouble.code != PROBLEM_STOPPED:
            return EVENT_DONE
        return self.resume()

    def use_stores(self, MemRowSet rows not None, RowStores stores not None, RowStores spilled not None):
        """Between chunks: continue with these stores, after some were written to disk. `stores` are of the same rowsets as
        before."""
        if self.chunk is not None or self.window.first_pending < self.window.ready_end:
            raise InternalError("use_stores() was called while operations were ready to be applied")
        self.applier.ahead.clear()
        self.applier.spilled_ahead.clear()
        self.applier.place(rows, 0, stores=stores)
        self.applier.follow(self.named, self.applier.is_log_alone)
        self.applier.spilled = spilled

    def add_projection(self, Projection projection not None):
        """Reply to CLIENT_SCHEMA."""
        self.writes.add_schema(self.event_raw, projection)

    def set_layout(self, RowLayout layout not None):
        """Reply to ALTER: rows from now on are of this layout."""
        self.use_layout(layout)
        self._front_done()

    def use_layout(self, RowLayout layout not None):
        """Apply writes in this layout from now on. It may be an earlier one."""
        self.applier.rows.add_layout(layout)
        self.writes.use_layout(layout)

    def pass_operation(self):
        """Reply to TRANSACTION, or to an ALTER that changes nothing about columns: go on to the next operation."""
        self._front_done()

    def apply_committed(self, bytes request not None, bytes results, int64_t index, uint64_t timestamp):
        """Apply a write of the transaction that the operation in hand commits, at its commit timestamp. `results` is the
        TxResultPB of its COMMIT, or None. Returns DONE, PROBLEM, or CLIENT_SCHEMA, after which it is called again."""
        cdef WriteOperation write
        cdef Slice whole = _slice_of(request)
        cdef int status
        memset(&write, 0, sizeof(WriteOperation))
        write.index, write.timestamp, write.first_ahead = index, timestamp, -1
        if results is not None:
            write.has_commit, write.results = True, _slice_of(results)
        self.writes.is_committing = True
        try:
            with nogil:
                status = _event_of(self, self.writes.apply(whole, &write), self._in_hand(), self._index_in_hand())
        finally:
            self.writes.is_committing = False
        if status == EVENT_MEMORY:
            raise MemoryError()
        if status == EVENT_CLIENT_SCHEMA:
            self.event_raw = self._event_bytes(status)
        return status

    def reload(self, BatchChunk chunk not None):
        """Reply to RELOAD: the batch read again."""
        self.window.restore(self._in_hand(), chunk)
        self.reloaded = chunk

    def stop(self):
        """Apply nothing that is fed from now on; it is only counted. What is pending stays pending."""
        if self.trouble.code == PROBLEM_NONE:
            _problem(self, PROBLEM_STOPPED, 0, 0, -1, 0)

    def fail_schema(self):
        """Reply to CLIENT_SCHEMA or ALTER that cannot be met: stop here, as at a problem."""
        _write_problem(self, PROBLEM_SCHEMA, self._in_hand(), self._index_in_hand(), -1)
        self._note_cut()

    def fail_transaction(self, uint64_t cut_timestamp):
        """Reply to TRANSACTION: stop here, unless a problem has done so, and hide the rows from that hybrid time on."""
        if self.trouble.code == PROBLEM_NONE or self.trouble.code == PROBLEM_STOPPED:
            _write_problem(self, PROBLEM_TRANSACTION, self._in_hand(), self._index_in_hand(), -1)
        self.cut_timestamp = cut_timestamp

    cdef int64_t _index_in_hand(self) noexcept nogil:
        return self.finish_index if self.finishing else self.window.first_pending

    cdef PendingOp* _in_hand(self) noexcept nogil:
        return slot_of(self.window, self._index_in_hand())

    # -- what Python asks ------------------------------------------------------------------------------------------
    @property
    def event_bytes(self):
        return self.event_raw

    @property
    def event_operation(self):
        """(index, type, timestamp, request, result) of the operation in hand. `result` is None if it has no COMMIT."""
        cdef PendingOp* op = self._in_hand()
        return (self._index_in_hand(), op.op_type, op.timestamp, _copied_slice(op.request),
                _copied_slice(op.result) if op.committed else None)

    @property
    def event_place(self):
        """(segment, offset) of the batch to reload."""
        return self.reload_segment, self.reload_offset

    @property
    def problem(self):
        """None, or a dict: code, segment, offset, term, index, row, detail."""
        if self.trouble.code == PROBLEM_NONE:
            return None
        return {"code": PROBLEM_NAMES[self.trouble.code], "segment": self.trouble.segment,
                "offset": self.trouble.offset, "term": self.trouble.term, "index": self.trouble.index,
                "row": self.trouble.row, "detail": self.trouble.detail}

    @property
    def counts(self):
        """Totals so far, by name."""
        cdef const Counts* rows = &self.applier.totals
        return {"entries": self.tally.entries, "replicates": self.tally.replicates, "commits": self.tally.commits,
                "replaced": self.window.replaced, "orphan_commits": self.orphan_commits, "ops_applied": self.ops_applied,
                "rows_inserted": rows.inserted, "rows_updated": rows.updated, "rows_deleted": rows.deleted,
                "rows_failed": rows.failed, "rows_ignored": rows.ignored, "rows_flushed": rows.flushed,
                "rows_unknown": rows.unknown, "earlier": rows.earlier}

    @property
    def applied_opid(self):
        """(term, index) of the last operation applied in turn, or None."""
        return None if self.applied_index == 0 else (self.applied_term, self.applied_index)

    @property
    def applied_timestamp(self):
        """The highest timestamp of the operations applied in turn; 0 before the first."""
        return self.applied_time

    @property
    def auto_counter(self):
        """The highest id of the auto-incrementing column that the applied operations show."""
        return self.applier.auto_counter

    @property
    def marked_timestamp(self):
        """That of the latest write above `named.flushed_until` whose changes a restart has marked as flushed, or 0."""
        return self.applier.marked_time

    @property
    def starts_at(self):
        """Index of the first REPLICATE, or None."""
        return None if self.window.first_index < 0 else self.window.first_index

    @property
    def orphan_to_replay(self):
        """(term, index) of the first COMMIT without REPLICATE that changed a store which is not flushed, or None."""
        return (self.orphan_term, self.orphan_index) if self.orphan_index else None

    @property
    def orphan_alter(self):
        """(term, index) of the last ALTER whose COMMIT this log has and whose request is older, or None. Only where the tablet's
        metadata is known: whether the header's schema has it is for the caller to check; else it is a problem."""
        return (self.orphan_alter_term, self.orphan_alter_index) if self.orphan_alter_index else None

    def note_pending_stores(self):
        """Have `named` look at the COMMITs whose turn has not come, too."""
        cdef int64_t index
        cdef Cursor results
        cdef RowResult outcome
        for index in range(self.window.first_pending, self.window.next_index):
            if slot_of(self.window, index).committed:
                results = cursor_of(slot_of(self.window, index).result.data, slot_of(self.window, index).result.size)
                while next_row(self.named, &results, &outcome) == 1:
                    pass

    # -- events ----------------------------------------------------------------------------------------------------
    cdef bytes _event_bytes(self, int event):
        cdef Slice wanted = self._in_hand().request if event == EVENT_ALTER else self.writes.wanted_schema
        return _copied_slice(wanted)

    cdef int _front_done(self) except -1:
        """The operation in hand is applied."""
        if self.finishing:
            slot_of(self.window, self.finish_index).applied = True
            self.ops_applied += 1
            self.finish_index += 1
        else:
            _pop_front(self)
        return 0

    cdef int _note_cut(self) except -1:
        cdef PendingOp* op
        if self.trouble.code in (PROBLEM_WRITE_MALFORMED, PROBLEM_RESULT_COUNT, PROBLEM_ROW_CONTRADICTION,
                                 PROBLEM_ROW_INVALID, PROBLEM_SCHEMA) \
                and self.window.first_pending <= self.trouble.index < self.window.next_index:
            op = slot_of(self.window, self.trouble.index)
            self.cut_timestamp = op.timestamp
        return 0


cdef bytes _copied_slice(Slice slice):
    return b"" if slice.data == NULL else PyBytes_FromStringAndSize(<const char*> slice.data, <Py_ssize_t> slice.size)


cdef Slice _slice_of(bytes data) noexcept:
    cdef Slice slice
    slice.data, slice.size = <const uint8_t*> PyBytes_AS_STRING(data), <size_t> PyBytes_GET_SIZE(data)
    return slice


cdef void _pop_front(Replayer self) noexcept nogil:
    cdef PendingOp* op = slot_of(self.window, self.window.first_pending)
    self.applied_index = self.window.first_pending
    self.applied_term = op.term
    self.applied_time = max(self.applied_time, op.timestamp)
    if is_in_timestamp_order(op.op_type, op.request):
        self.ordered_timestamp = max(self.ordered_timestamp, op.timestamp)
    self.ops_applied += 1
    self.window.pop_front()


# -- entries -----------------------------------------------------------------------------------------------------------
cdef int _problem(Replayer self, ProblemCode code, int64_t term, int64_t index, int64_t row, int64_t offset) noexcept nogil:
    if self.trouble.code == PROBLEM_NONE or self.trouble.code == PROBLEM_STOPPED:
        self.trouble.code = code
        self.trouble.term = term
        self.trouble.index = index
        self.trouble.row = row
        self.trouble.offset = offset
        self.trouble.segment = self.segment
    return EVENT_PROBLEM


cdef bint _spoilt(Cursor batch) noexcept nogil:
    """Whether a batch of several entries has one that cannot be parsed. Then none of them counts, as on a server: its
    good ones must not be applied before the bad one shows. A single entry shows itself at once."""
    cdef Cursor rest = batch
    cdef Field field
    cdef LogEntry entry
    cdef int status = 1
    if not cursor_left(&rest) or (read_field(&rest, &field) and not cursor_left(&rest)):
        return False
    while status > 0:
        status = next_entry(&batch, &entry)
    return status < 0


cdef int _run(Replayer self) except -1 nogil:
    """Take entries and apply what is ready by then, until the chunk is used up or an event comes."""
    cdef int status
    cdef LogEntry entry
    while True:
        if self.applying and self.trouble.code == PROBLEM_NONE:
            status = _apply_ready(self)
            if status != EVENT_DONE:
                return status
            self.applying = False
            if self.held.code != PROBLEM_NONE:
                self.trouble = self.held
                return EVENT_PROBLEM
        if not self.in_batch:
            if self.batch >= self.chunk.count:
                if self.window.first_pending < self.window.ready_end and self.trouble.code == PROBLEM_NONE:
                    self.applying = True
                    continue
                return EVENT_MEMORY if self.window.detach() < 0 else EVENT_DONE
            self.cursor = cursor_of(self.chunk.data + self.chunk.batches[self.batch].data_offset,
                                    self.chunk.batches[self.batch].data_bytes)
            self.in_batch = True
            self.ordinal = 0
            status = -1 if _spoilt(self.cursor) else next_entry(&self.cursor, &entry)
        else:
            status = next_entry(&self.cursor, &entry)
        if status == 0:
            self.in_batch = False
            self.batch += 1
            continue
        if status < 0:
            self.in_batch = False
            status = self.trouble.code
            _problem(self, PROBLEM_MALFORMED, 0, 0, -1, self.chunk.batches[self.batch].file_offset)
            self.batch += 1
            if status == PROBLEM_NONE and _hold(self) != EVENT_DONE:
                return EVENT_PROBLEM
            continue
        self.tally.entries += 1
        status = _take_entry(self, &entry)
        self.ordinal += 1
        if status == EVENT_PROBLEM:
            status = _hold(self)
        if status != EVENT_DONE:
            return status


cdef int _hold(Replayer self) noexcept nogil:
    """An entry cannot be trusted. What is ready comes before it, and may have a problem of its own: that is the first."""
    if self.window.first_pending == self.window.ready_end:
        return EVENT_PROBLEM
    self.held = self.trouble
    memset(&self.trouble, 0, sizeof(Problem))
    self.applying = True
    return EVENT_DONE


cdef int _take_entry(Replayer self, const LogEntry* entry) noexcept nogil:
    cdef int64_t offset = self.chunk.batches[self.batch].file_offset
    if entry.index < 1 or entry.term < 0 or entry.index >> 62:      # room for index + 1
        if self.trouble.code == PROBLEM_NONE:
            return _problem(self, PROBLEM_BAD_INDEX, entry.term, entry.index, -1, offset)
        return EVENT_DONE
    if entry.index > self.last_index or (self.known_index and _is_repeated(self, entry)):
        return EVENT_DONE
    count_entry(self.tally, entry)
    if self.trouble.code != PROBLEM_NONE:
        return EVENT_DONE
    return _take_replicate(self, entry, offset) if entry.type == ENTRY_REPLICATE else _take_commit(self, entry, offset)


cdef bint _is_repeated(Replayer self, const LogEntry* entry) noexcept nogil:
    """Whether an earlier copy has supplied this entry."""
    if entry.type != ENTRY_REPLICATE:
        return entry.index <= self.known_index and not (self.window.ready_end <= entry.index < self.window.next_index
                                                        and not slot_of(self.window, entry.index).committed)
    if not self.is_repeating:
        return False
    self.is_repeating = entry.index != self.known_index or entry.term != self.known_term
    return True


cdef inline int _take_replicate(Replayer self, const LogEntry* entry, int64_t offset) noexcept nogil:
    cdef int verdict = self.window.add(entry, self.segment, offset, self.ordinal)
    if verdict == REPLICATE_APPEND or verdict == REPLICATE_REPLACE:
        return EVENT_DONE
    if verdict == REPLICATE_GAP:
        return _problem(self, PROBLEM_GAP, entry.term, entry.index, -1, offset)
    if verdict == REPLICATE_BELOW_APPLIED:
        return _problem(self, PROBLEM_BELOW_APPLIED, entry.term, entry.index, -1, offset)
    if verdict == REPLICATE_OVER_COMMITTED:
        return _problem(self, PROBLEM_OVER_COMMITTED, entry.term, entry.index, -1, offset)
    return EVENT_MEMORY


cdef inline int _take_commit(Replayer self, const LogEntry* entry, int64_t offset) noexcept nogil:
    cdef CommitVerdict verdict = self.window.commit(entry)
    if verdict == COMMIT_BUFFER:
        return EVENT_DONE
    if verdict == COMMIT_ORPHAN:
        self.orphan_commits += 1
        if entry.op_type == OP_ALTER_SCHEMA and not _has_failed(self, entry.result):
            if not self.named.knows_flushed:
                return _problem(self, PROBLEM_ORPHAN_ALTER, entry.term, entry.index, -1, offset)
            self.orphan_alter_term, self.orphan_alter_index = entry.term, entry.index
        _check_orphan(self, entry)
        return EVENT_DONE
    if verdict == COMMIT_WITHOUT_REPLICATE:
        return _problem(self, PROBLEM_COMMIT_WITHOUT_REPLICATE, entry.term, entry.index, -1, offset)
    if verdict == COMMIT_OTHER_TERM:
        return _problem(self, PROBLEM_COMMIT_OTHER_TERM, entry.term, entry.index, -1, offset)
    return _problem(self, PROBLEM_COMMIT_TWICE, entry.term, entry.index, -1, offset)


cdef void _check_orphan(Replayer self, const LogEntry* entry) noexcept nogil:
    """A COMMIT without its REPLICATE is harmless only if what it changed is flushed (tablet_bootstrap.cc)."""
    cdef Cursor results = cursor_of(entry.result.data, entry.result.size)
    cdef RowResult outcome
    if not self.named.knows_flushed or self.orphan_index:
        return
    while next_row(self.named, &results, &outcome) == 1:
        if outcome.outcome == OUTCOME_MUTATED and outcome.active_count:
            self.orphan_term = entry.term
            self.orphan_index = entry.index
            return


# -- applying ----------------------------------------------------------------------------------------------------------
cdef int _apply_ready(Replayer self) except -1 nogil:
    """Apply the operations at the front that have their COMMIT, in order."""
    cdef int status
    _know_absent(self)
    while self.window.first_pending < self.window.ready_end:
        if (self.applier.stores.count or self.applier.spilled.count) and self.window.first_pending >= self.sought_end:
            _seek_ready_rows(self)
        status = _replay_operation(self, slot_of(self.window, self.window.first_pending), self.window.first_pending)
        if status != EVENT_DONE:
            return status
        _pop_front(self)
    return EVENT_DONE


cdef void _know_absent(Replayer self) noexcept nogil:
    """A log alone that begins later than at index 1 does not tell all rows."""
    self.applier.absent = ROW_UNKNOWN if self.applier.is_log_alone and self.window.first_index != 1 else ROW_DEAD


cdef int _seek_ready_rows(Replayer self) except -1 nogil:
    """Find the rows on disk that the operations which are ready change, up to one that changes the schema or cannot be decoded
    now."""
    cdef PendingOp* op
    cdef WriteOperation write
    self.applier.ahead.clear()
    self.applier.spilled_ahead.clear()
    self.sought_end = self.window.first_pending
    while self.sought_end < self.window.ready_end and self.applier.ahead.count() < ROWS_AHEAD_MAX:
        op = slot_of(self.window, self.sought_end)
        if op.op_type == OP_ALTER_SCHEMA:
            break
        if op.op_type == OP_WRITE:
            _describe(op, self.sought_end, &write)
            if not self.writes.look_ahead(op.request, &write):
                break
            op.first_ahead = write.first_ahead
        self.sought_end += 1
    self.applier.ahead.seek(self.applier.stores)
    self.applier.spilled_ahead.seek(self.applier.spilled)
    return 0


cdef inline void _describe(const PendingOp* op, int64_t index, WriteOperation* write) noexcept nogil:
    write.index, write.timestamp = index, op.timestamp
    write.has_commit, write.results = op.committed, op.result
    write.cell_bytes_max, write.may_be_flushed = 0, False
    write.first_ahead = op.first_ahead


cdef int _finish(Replayer self) except -1 nogil:
    cdef PendingOp* op
    cdef int status
    _know_absent(self)
    while self.finish_index < self.window.next_index:
        op = slot_of(self.window, self.finish_index)
        if op.committed or self.include_pending:
            if not op.applied:
                status = _replay_operation(self, op, self.finish_index)
                if status != EVENT_DONE:
                    return status
                op.applied = True
                self.ops_applied += 1
        elif self.finish_index >= self.window.highest_buffered or op.op_type == OP_ALTER_SCHEMA:
            return EVENT_DONE       # no COMMIT follows, or what follows needs a schema that may not be
        elif op.op_type == OP_WRITE or op.op_type == OP_PARTICIPANT:    # a later COMMIT proves that it is committed
            status = _replay_operation(self, op, self.finish_index)
            if status != EVENT_DONE:
                return status
        self.finish_index += 1
    return EVENT_DONE


cdef bint _has_failed(Replayer self, Slice result) noexcept nogil:
    """Whether the COMMIT of an operation without rows says that it failed."""
    cdef Cursor results = cursor_of(result.data, result.size)
    cdef RowResult outcome
    return next_row(self.named, &results, &outcome) == 1 and outcome.outcome == OUTCOME_FAILED


cdef int _replay_operation(Replayer self, PendingOp* op, int64_t index) except -1 nogil:
    if op.timestamp >= self.until and (op.op_type == OP_WRITE or op.op_type == OP_ALTER_SCHEMA):
        if not self.left_out_index:
            self.left_out_index, self.left_out_timestamp = index, op.timestamp
        return EVENT_DONE
    if op.absent:
        self.reload_segment = op.segment
        self.reload_offset = op.file_offset
        return EVENT_RELOAD
    if op.op_type == OP_WRITE:
        return _apply_write(self, op, index)
    if op.op_type == OP_ALTER_SCHEMA:
        if op.committed and _has_failed(self, op.result):
            return EVENT_DONE
        if op.request.data == NULL:
            return _write_problem(self, PROBLEM_WRITE_MALFORMED, op, index, -1)
        return EVENT_ALTER
    return EVENT_TRANSACTION if op.op_type == OP_PARTICIPANT else EVENT_DONE


cdef inline int _apply_write(Replayer self, PendingOp* op, int64_t index) except -1 nogil:
    cdef WriteOperation write
    cdef int status
    _describe(op, index, &write)
    write.may_be_flushed = self.has_lost_commits
    if op.committed or self.include_pending:
        status = self.writes.apply(op.request, &write)
    else:
        # Later operations must leave the rows of this uncommitted one alone.
        status = self.writes.note_keys(op.request, &write, self.applier.spared)
    return _event_of(self, status, op, index)


cdef inline int _event_of(Replayer self, int status, const PendingOp* op, int64_t index) noexcept nogil:
    """The event for what became of a write."""
    cdef ProblemCode code = PROBLEM_WRITE_MALFORMED
    if status == APPLIED:
        return EVENT_DONE
    if status == APPLY_TRANSACTION:
        return EVENT_TRANSACTION
    if status == APPLY_NEEDS_SCHEMA:
        return EVENT_CLIENT_SCHEMA
    if status == APPLY_MEMORY:
        return EVENT_MEMORY
    if status == APPLY_RESULT_COUNT:
        code = PROBLEM_RESULT_COUNT
    elif status == APPLY_CONTRADICTION:
        code = PROBLEM_ROW_CONTRADICTION
    elif status == APPLY_INVALID:
        code = PROBLEM_ROW_INVALID
    self.trouble.detail = self.applier.trouble.detail
    return _write_problem(self, code, op, index, self.applier.trouble.row)


cdef int _write_problem(Replayer self, ProblemCode code, const PendingOp* op, int64_t index, int64_t row) noexcept nogil:
    _problem(self, code, op.term, index, row, op.file_offset)
    self.trouble.segment = op.segment
    return EVENT_PROBLEM
