"""Applies writes to a tablet's MemRowSet and delta stores. The invariants are in applier.pxd."""

cdef enum:
    # A write with fewer bytes of rows is not worth looking up in key order.
    SEEK_AHEAD_BYTES_MIN = 512
    # After so many rows a write is assessed by itself, not by the one before.
    ROWS_TRIED = 64
    # How many rows before its turn a row's leaves in the MemRowSets are prefetched.
    PREFETCH_ROWS = 3

# Where the row in hand is live.
cdef enum Place:
    PLACE_NONE = 0
    PLACE_ROWS = 1              # in the MemRowSet
    PLACE_FROZEN = 2            # in the one that is being flushed
    PLACE_STORE = 3             # on disk
    PLACE_SPILLED = 4           # on disk, in place of the MemRowSet

cdef struct Found:
    Place place
    Position position           # in `rows`, unless a COMMIT names another store
    RowState state              # there
    Position frozen_position
    StorePlace* store
    int64_t row


cdef class Applier:
    def __cinit__(self, MemRowSet rows not None, RowLayout layout not None, *, int64_t store_id=0,
                  int64_t failures_max=1000):
        self.scratch = RowScratch()
        self.commit = CommitWriter(failures_max)
        self.ahead = KeysAhead()
        self.spilled, self.spilled_ahead = RowStores(), KeysAhead()
        self.absent = ROW_DEAD
        self.use_layout(layout)
        self.place(rows, store_id)

    def __dealloc__(self):
        buffer_free(&self.change)
        free(self.named_places)

    cdef int use_layout(self, RowLayout layout) except -1:
        self.commit.use_layout(layout)
        self.layout = layout
        self.info = &layout.info
        return self.scratch.reserve(max(layout.info.column_count, 1))

    def place(self, MemRowSet rows not None, int64_t store_id, *, MemRowSet frozen=None, int64_t frozen_id=-1,
              RowStores frozen_outputs=None, RowStores stores=None, RowStores outputs=None):
        if (frozen is None) != (frozen_id < 0) or (frozen is None and frozen_outputs is not None):
            raise InternalError("a MemRowSet must have an id and output rowsets if and only if it is being flushed")
        self.rows, self.frozen = rows, frozen
        self.stores = RowStores() if stores is None else stores
        self.frozen_outputs, self.outputs = frozen_outputs, RowStores() if outputs is None else outputs
        self.rows_tag = memrowset_tag(store_id)
        if frozen is not None:
            self.frozen_tag = memrowset_tag(frozen_id)
        self.named = None               # its places were among the stores of before

    cdef int follow(self, NamedStores named, bint is_log_alone) except -1:
        cdef Py_ssize_t i, j
        free(self.named_places)
        self.named_places = <StorePlace**> calloc(<size_t> named.rowset_count + 1, sizeof(StorePlace*))
        if self.named_places == NULL:
            raise MemoryError()
        by_id = {(<RowStore> self.stores.places[j].store).rowset_id: j for j in range(self.stores.count)}
        for i in range(named.rowset_count):
            j = by_id.get(named.rowsets[i].id, -1)
            self.named_places[i] = NULL if j < 0 else &self.stores.places[j]
        self.named, self.is_log_alone = named, is_log_alone
        return 0

    cdef int raise_trouble(self, int status, int64_t term, int64_t index) except -1:
        if status == APPLY_MEMORY:
            raise MemoryError(f"not enough memory to apply operation {term}.{index}")
        if status == APPLY_MALFORMED:
            raise BadFormat(f"the write of operation {term}.{index} cannot be parsed")
        if status == APPLY_RESULT_COUNT or status == APPLY_CONTRADICTION or status == APPLY_INVALID:
            raise Contradiction(f"operation {term}.{index}: its COMMIT does not match the rows of the write")
        if status == APPLY_NO_OUTPUT:
            raise InternalError(f"operation {term}.{index}: a row is missing in the rowset that is being written")
        return 0

    def take_failures(self):
        return self.commit.take_failures()

    @property
    def failed(self):
        return self.commit.failed_count

    @property
    def counts(self):
        return {"inserted": self.totals.inserted, "updated": self.totals.updated, "deleted": self.totals.deleted,
                "ignored": self.totals.ignored + self.totals.flushed, "failed": self.totals.failed}

    @property
    def operation_counts(self):
        cdef const WriteMetrics* rows = &self.operations.rows
        return {
            "rows_inserted": rows.successful[KIND_INSERT], "insert_ignore_errors": rows.errors_ignored[KIND_INSERT],
            "rows_upserted": rows.successful[KIND_UPSERT], "upsert_ignore_errors": rows.errors_ignored[KIND_UPSERT],
            "rows_updated": rows.successful[KIND_UPDATE], "update_ignore_errors": rows.errors_ignored[KIND_UPDATE],
            "rows_deleted": rows.successful[KIND_DELETE], "delete_ignore_errors": rows.errors_ignored[KIND_DELETE],
            "upserts_as_updates": self.operations.upserts_as_updates,
            "insertions_failed_dup_key": self.operations.duplicate_keys}

    cdef int apply_write(self, const WriteOperation* write) except APPLY_RAISED nogil:
        cdef int status
        self.trouble.detail = 0
        if write.has_commit:
            return _apply_committed(self, write)
        self.commit.begin()
        self.spilled_number = -1
        status = _apply_open(self, write)
        return APPLY_MEMORY if status == APPLIED and self.commit.has_no_memory() else status


cdef inline int _stop(Applier self, int status, int64_t row) noexcept nogil:
    self.trouble.row = row
    return status


cdef inline int _not_decoded(Applier self, DecodeStatus decoded, int64_t row) noexcept nogil:
    self.trouble.detail = decoded
    return _stop(self, APPLY_MEMORY if decoded == DECODE_NO_MEMORY else APPLY_MALFORMED, row)


# -- with a COMMIT -----------------------------------------------------------------------------------------------------
cdef int _apply_committed(Applier self, const WriteOperation* write) except APPLY_RAISED nogil:
    cdef Cursor rows = cursor_of(write.rows.data, write.rows.size)
    cdef Cursor results = cursor_of(write.results.data, write.results.size)
    cdef RowResult said
    cdef DecodeStatus decoded
    cdef int64_t number = 0, counter = write.auto_counter
    cdef int status, marked_ops = 0
    self.scratch.row.indirect_bytes = 0
    while True:
        decoded = decode_row(&rows, write.indirect, write.projection, self.info, &self.scratch.row, &counter)
        if decoded == DECODE_END:
            break
        if decoded != DECODE_OK:
            return _not_decoded(self, decoded, number)
        status = next_row(self.named, &results, &said)
        if status <= 0:
            return _stop(self, APPLY_RESULT_COUNT if status == 0 else APPLY_MALFORMED, number)
        status = _apply_committed_row(self, write, number, &said)
        if status != APPLIED:
            return _stop(self, status, number)
        if said.outcome == OUTCOME_FLUSHED and (self.scratch.row.op != ROW_UPSERT or sets_changeable(self.info, &self.scratch.row)):
            marked_ops |= 1 << self.scratch.row.op
        number += 1
    self.auto_counter = max(self.auto_counter, counter)
    if write.timestamp > self.named.flushed_until and _leaves_deltas(marked_ops) and write.index <= self.named.backup_index:
        self.marked_time = max(self.marked_time, write.timestamp)
    return APPLIED if next_row(self.named, &results, &said) == 0 else _stop(self, APPLY_RESULT_COUNT, number)


cdef inline bint _leaves_deltas(int ops) noexcept nogil:
    """Whether successful row operations of these types, a bit for each, must show in a flushed store. The _IGNORE types may
    have done nothing, and a flush leaves out a row that one write has inserted and deleted."""
    cdef int plain = 1 << ROW_INSERT | 1 << ROW_UPSERT | 1 << ROW_UPDATE
    return ops == 1 << ROW_DELETE or (ops != 0 and ops & ~plain == 0)


cdef inline int _apply_committed_row(Applier self, const WriteOperation* write, int64_t number,
                                     const RowResult* said) except APPLY_RAISED nogil:
    cdef const DecodedRow* row = &self.scratch.row
    cdef Found found
    cdef RowKnowledge known = ROW_LIVE
    cdef Verdict verdict
    cdef int64_t ahead = write.first_ahead + number if write.first_ahead >= 0 else -1
    cdef bint is_of_later_rowset = False, is_spared = False
    cdef bint is_by_key = follows_backup(self.named, write.index, write.timestamp)
    self.spilled_number = ahead
    if said.outcome == OUTCOME_FAILED:
        self.totals.failed += 1
        return APPLIED
    if said.outcome == OUTCOME_NOTHING:
        self.totals.ignored += 1
        return APPLIED
    if row.fault != ROW_VALID:
        if said.outcome == OUTCOME_MUTATED:
            self.trouble.detail = row.fault
            return APPLY_INVALID
        self.totals.ignored += 1
        return APPLIED
    if self.spared is not None:
        self.spared.find(row, &found.position)
        is_spared = found.position.found
    if not self.is_log_alone and not is_by_key:
        if order_of(self.named, said.unlisted) != ORDER_EARLIER and not is_spared:
            is_of_later_rowset = _find_of_unlisted(self, row, said.unlisted, ahead, &found)
        if said.outcome == OUTCOME_FLUSHED or (said.active_count == 0 and not is_of_later_rowset):
            self.totals.flushed += 1
            return APPLIED
        if said.active_count > 1:
            return APPLY_CONTRADICTION
    if is_spared:
        self.totals.unknown += 1
        return APPLIED
    if is_by_key:
        _find_by_key(self, row, ahead, &found)
        if found.place == PLACE_NONE:
            found.place, known = PLACE_ROWS, ROW_DEAD
        if self.named.later_rowset < 0:
            self.named.later_rowset = said.unlisted
    elif is_of_later_rowset:
        if found.place == PLACE_NONE:
            return APPLY_CONTRADICTION
    elif said.rowset >= 0 and not self.is_log_alone:
        _find_in_named(self, row, self.named_places[said.rowset], ahead, &found)
        if found.place == PLACE_NONE:
            known = ROW_DEAD
    else:
        self.rows.find(row, &found.position)
        found.state = self.rows.state_at(&found.position)
        found.place = PLACE_ROWS
        if found.state != STATE_LIVE and not (self.spilled.count and _find_spilled(self, row, &found)):
            known = self.absent if found.state == STATE_ABSENT else ROW_DEAD
    verdict = judge_row(row.op, said.outcome, known, sets_changeable(self.info, row),
                        row.set_count == self.info.column_count - self.info.key_count and not row.immutable_set,
                        row.immutable_set)
    if verdict == VERDICT_INSERT and found.place != PLACE_ROWS:
        return APPLY_CONTRADICTION      # no rowset on disk takes new rows
    self.totals.earlier += known == ROW_UNKNOWN and said.outcome == OUTCOME_MUTATED and not is_insert(row.op) \
        and not is_upsert(row.op)
    # A restart marks rows that did nothing as well; only those that did something are in a flushed store.
    self.totals.flushed += said.outcome == OUTCOME_FLUSHED and verdict != VERDICT_NOTHING and not is_by_key
    return _carry_out(self, write, row, &found, verdict)


cdef int _find_by_key(Applier self, const DecodedRow* row, int64_t ahead, Found* found) except -1 nogil:
    """Find a row in all stores, because its COMMIT does not tell which one has it."""
    cdef const KeyPlace* place = self.ahead.place(ahead) if ahead >= 0 else NULL
    if self.before_search is not None:
        with gil:
            self.before_search()
            self.before_search = None
    # Not every row was looked for ahead, and a place may be from before the deleted rows were marked.
    if place == NULL or place.store == NULL or (<RowStore> place.store.store).live.is_dead(place.row):
        ahead = -1
    _find_row(self, row, ahead, found)
    return 0


cdef bint _find_spilled(Applier self, const DecodedRow* row, Found* found) except -1 nogil:
    """Return whether the row in hand is live in a spilled rowset, and set its place if so."""
    cdef const KeyPlace* place = self.spilled_ahead.place(self.spilled_number) if self.spilled_number >= 0 else NULL
    found.store = NULL
    if place != NULL:
        found.store, found.row = place.store, place.row
    elif self.spilled.spans(row.key, row.key_size):
        self.spilled.find(row.key, row.key_size, city_hash64(row.key, row.key_size), True, &found.store, &found.row)
    if found.store == NULL or (<RowStore> found.store.store).live.is_dead(found.row):
        return False
    found.place = PLACE_SPILLED
    return True


cdef bint _find_of_unlisted(Applier self, const DecodedRow* row, int64_t rowset_id, int64_t ahead,
                            Found* found) except -1 nogil:
    """Find a row that an unlisted rowset held, and return whether that rowset is later than the superblock. Its place is then
    PLACE_NONE if this row, or an earlier one of the rowset, is missing."""
    cdef RowSetOrder before = order_of(self.named, rowset_id)
    _find_by_key(self, row, ahead, found)
    if before == ORDER_LATER:
        return True
    if self.named.judge_unlisted(rowset_id, found.place != PLACE_NONE,
                                 (<RowStore> found.store.store).rowset_id if found.place == PLACE_STORE else -1) != ORDER_LATER:
        return False
    if before == ORDER_ROW_MISSING:
        found.place = PLACE_NONE
    return True


cdef int _find_in_named(Applier self, const DecodedRow* row, StorePlace* store, int64_t number,
                        Found* found) except APPLY_RAISED nogil:
    """The row where its COMMIT says it is. `number`: in `ahead`, or -1."""
    cdef const KeyPlace* place = self.ahead.place(number) if number >= 0 else NULL
    found.place, found.store = PLACE_NONE, store
    if store == NULL:
        return APPLIED
    found.row = find_in(store, row.key, row.key_size) if place == NULL else place.row
    if found.row >= 0 and not (<RowStore> store.store).live.is_dead(found.row):
        found.place = PLACE_STORE
    return APPLIED


# -- without one -------------------------------------------------------------------------------------------------------
cdef int _apply_open(Applier self, const WriteOperation* write) except APPLY_RAISED nogil:
    cdef Cursor rows = cursor_of(write.rows.data, write.rows.size)
    cdef DecodeStatus decoded
    cdef int64_t number = 0, counter = write.auto_counter, first_ahead = write.first_ahead
    cdef int64_t inserted_before = self.totals.inserted
    cdef uint64_t indirect_bytes
    cdef int status
    if first_ahead == FIND_AT_ONCE:
        first_ahead = _find_at_once(self, write)
    elif first_ahead < 0 and self.seeks_ahead and self.stores.count and write.rows.size >= SEEK_AHEAD_BYTES_MIN:
        first_ahead = _seek_ahead(self, write)
    self.sought = 0
    memset(&self.metrics, 0, sizeof(WriteMetrics))
    self.scratch.row.indirect_bytes = 0
    while True:
        decoded = decode_row(&rows, write.indirect, write.projection, self.info, &self.scratch.row, &counter)
        if decoded == DECODE_END:
            break
        if decoded != DECODE_OK:
            return _not_decoded(self, decoded, number)
        if first_ahead >= 0:
            _expect(self, self.ahead.place(first_ahead + number + PREFETCH_ROWS))
        status = _apply_open_row(self, write, number, first_ahead + number if first_ahead >= 0 else -1)
        if status != APPLIED:
            return _stop(self, status, number)
        number += 1
        if number == ROWS_TRIED and first_ahead < 0 and self.sought * 4 > number \
                and cursor_left(&rows) >= SEEK_AHEAD_BYTES_MIN:
            indirect_bytes = self.scratch.row.indirect_bytes
            first_ahead = _seek_ahead(self, write)
            self.scratch.row.indirect_bytes = indirect_bytes
    self.auto_counter = max(self.auto_counter, counter)
    self.seeks_ahead = self.sought * 4 > number
    if first_ahead >= 0 and write.first_ahead < 0:
        self.ahead.clear()
    _add_write(&self.operations, &self.metrics, self.totals.inserted - inserted_before)
    return APPLIED


cdef inline void _expect(Applier self, const KeyPlace* place) noexcept nogil:
    if place != NULL:
        self.rows.expect(place.prefix)
        if self.frozen is not None:
            self.frozen.expect(place.prefix)


cdef inline void _add_write(OperationCounts* counts, const WriteMetrics* write, int64_t new_rows) noexcept nogil:
    cdef int kind
    for kind in range(<int> KIND_COUNT):
        counts.rows.successful[kind] += write.successful[kind]
        counts.rows.errors_ignored[kind] += write.errors_ignored[kind]
    counts.upserts_as_updates += write.successful[KIND_INSERT] + write.successful[KIND_UPSERT] - new_rows


cdef int64_t _seek_ahead(Applier self, const WriteOperation* write) except APPLY_RAISED nogil:
    """Find all rows of the write that are on disk. Returns the first one's number in `ahead`."""
    cdef const DecodedRow* row = &self.scratch.row
    cdef Cursor rows = cursor_of(write.rows.data, write.rows.size)
    cdef int64_t counter = write.auto_counter
    self.ahead.clear()
    self.scratch.row.indirect_bytes = 0
    while decode_row(&rows, write.indirect, write.projection, self.info, &self.scratch.row, &counter) == DECODE_OK:
        if row.fault == ROW_VALID:
            self.ahead.add(NULL, row.key, row.key_size, row.key_prefix)
        else:
            self.ahead.add_none()
    self.ahead.seek(self.stores)
    self.rows.expect_many(self.ahead.count())
    if self.frozen is not None:
        self.frozen.expect_many(self.ahead.count())
    return 0


cdef int64_t _find_at_once(Applier self, const WriteOperation* write) except APPLY_RAISED nogil:
    """As _seek_ahead(), key by key, so that applying the rows reads no file. Returns -1 if the tablet has none."""
    cdef const DecodedRow* row = &self.scratch.row
    cdef Cursor rows = cursor_of(write.rows.data, write.rows.size)
    cdef int64_t counter = write.auto_counter
    cdef KeyPlace* place
    if not self.stores.count and self.frozen_outputs is None:
        return -1
    if write.rows.size >= SEEK_AHEAD_BYTES_MIN or write.may_be_flushed or self.frozen_outputs is not None \
            or self.outputs.count:
        with gil:
            raise BlockingIOError()
    self.ahead.clear()
    self.scratch.row.indirect_bytes = 0
    while decode_row(&rows, write.indirect, write.projection, self.info, &self.scratch.row, &counter) == DECODE_OK:
        self.ahead.add_none()
        if self.ahead.places.failed:
            with gil:
                raise MemoryError()
        if row.fault == ROW_VALID and self.stores.spans(row.key, row.key_size):
            place = <KeyPlace*> self.ahead.place(self.ahead.count() - 1)
            self.stores.find(row.key, row.key_size, city_hash64(row.key, row.key_size), True, &place.store, &place.row)
    return 0


cdef int _apply_open_row(Applier self, const WriteOperation* write, int64_t number,
                         int64_t ahead) except APPLY_RAISED nogil:
    cdef const DecodedRow* row = &self.scratch.row
    cdef Found found
    cdef RowKnowledge known = ROW_LIVE
    cdef Verdict verdict
    cdef int32_t i
    if write.cell_bytes_max:
        for i in range(self.info.column_count):
            # A server does not look at the size of what an update or delete cannot store: keys and immutable cells.
            if row.states[i] == CELL_SET and row.sizes[i] > write.cell_bytes_max and (
                    is_insert(row.op) or is_upsert(row.op) or not (i < self.info.key_count or self.info.columns[i].immutable)):
                return _refuse(self, row, number, VERDICT_CELL_TOO_LARGE)
        # As on a server, a key that is too long for new rows can still be updated and deleted.
        if row.key_size > write.key_bytes_max and (is_insert(row.op) or is_upsert(row.op)):
            return _refuse(self, row, number, VERDICT_KEY_TOO_LONG)
    if row.fault != ROW_VALID:
        return _refuse(self, row, number, judge_fault(row.fault))
    if write.may_be_flushed and self.stores.newest >= write.timestamp \
            and self.stores.has_newer(row.key, row.key_size, city_hash64(row.key, row.key_size), write.timestamp):
        self.totals.flushed += 1
        put_flushed(self.commit)
        return APPLIED
    _find_row(self, row, ahead, &found)
    if found.place == PLACE_NONE:
        known = self.absent if found.state == STATE_ABSENT else ROW_DEAD
    verdict = judge_row(row.op, OUTCOME_OPEN, known, sets_changeable(self.info, row),
                        row.set_count == self.info.column_count - self.info.key_count and not row.immutable_set,
                        row.immutable_set)
    if verdict > VERDICT_CONTRADICTION:
        return _refuse(self, row, number, verdict)
    _count(&self.metrics, row, verdict)
    return _carry_out(self, write, row, &found, verdict)


cdef inline void _count(WriteMetrics* metrics, const DecodedRow* row, Verdict verdict) noexcept nogil:
    """As a server counts (write_op.cc): a row that keeps an immutable cell is both a success and an ignored error."""
    cdef int kind = KIND_INSERT if is_insert(row.op) else KIND_UPSERT if is_upsert(row.op) \
        else KIND_UPDATE if is_update(row.op) else KIND_DELETE
    cdef bint is_ignored = verdict == VERDICT_NOTHING and kind != KIND_UPSERT
    metrics.successful[kind] += not is_ignored
    metrics.errors_ignored[kind] += is_ignored or (row.immutable_set and verdict != VERDICT_INSERT)


cdef int _refuse(Applier self, const DecodedRow* row, int64_t number, Verdict verdict) noexcept nogil:
    self.totals.failed += 1
    self.operations.duplicate_keys += verdict == VERDICT_PRESENT
    self.commit.refuse(number, row, verdict)
    return APPLIED


cdef inline int _find_row(Applier self, const DecodedRow* row, int64_t ahead, Found* found) except APPLY_RAISED nogil:
    """Where the row is live. Memory first: most rows that change were written lately, and it costs no file."""
    cdef const KeyPlace* place
    found.place = PLACE_NONE
    self.rows.find(row, &found.position)
    found.state = self.rows.state_at(&found.position)
    if found.state == STATE_LIVE:
        found.place = PLACE_ROWS
        return APPLIED
    if self.frozen is not None:
        self.frozen.find(row, &found.frozen_position)
        if self.frozen.state_at(&found.frozen_position) == STATE_LIVE:
            found.place = PLACE_FROZEN
            return APPLIED
    if (self.spilled.count and _find_spilled(self, row, found)) or not self.stores.spans(row.key, row.key_size):
        return APPLIED
    self.sought += 1
    place = self.ahead.place(ahead) if ahead >= 0 else NULL
    if place == NULL:
        self.stores.find(row.key, row.key_size, city_hash64(row.key, row.key_size), True, &found.store, &found.row)
    else:
        found.store, found.row = place.store, place.row
        if found.store != NULL and (<RowStore> found.store.store).live.is_dead(found.row):
            found.store = NULL
    if found.store != NULL:
        found.place = PLACE_STORE
    return APPLIED


# -- changes -----------------------------------------------------------------------------------------------------------
cdef inline int _carry_out(Applier self, const WriteOperation* write, const DecodedRow* row, Found* found,
                    Verdict verdict) except APPLY_RAISED nogil:
    cdef int status = 0
    if verdict == VERDICT_INSERT:
        self.totals.inserted += 1
        status = self.rows.insert(&found.position, row, write.timestamp) if found.state == STATE_ABSENT \
            else self.rows.reinsert(&found.position, row, write.timestamp)
        self.rows.note_log_index(write.index)
        if not write.has_commit:
            put_changed(self.commit, &self.rows_tag, NULL)
        return APPLY_MEMORY if status < 0 else APPLIED
    if verdict == VERDICT_UPDATE or verdict == VERDICT_DELETE:
        self.totals.updated += verdict == VERDICT_UPDATE
        self.totals.deleted += verdict == VERDICT_DELETE
        return _change_row(self, write, row, found, verdict)
    if verdict == VERDICT_CONTRADICTION:
        return APPLY_CONTRADICTION
    if verdict == VERDICT_REMEMBER_DEAD:
        self.totals.deleted += 1
        status = self.rows.insert_ghost(&found.position, row, write.timestamp)
    elif verdict == VERDICT_UNKNOWN:
        self.totals.unknown += 1
    else:
        self.totals.ignored += 1
    if not write.has_commit:
        put_nothing(self.commit)
    return APPLY_MEMORY if status < 0 else APPLIED


cdef int _change_row(Applier self, const WriteOperation* write, const DecodedRow* row, Found* found,
                     Verdict verdict) except APPLY_RAISED nogil:
    """Update or delete a live row where it is, and in the rowset that it is being copied to."""
    cdef int status
    if found.place == PLACE_ROWS:
        if not write.has_commit:
            put_changed(self.commit, &self.rows_tag, NULL)
        return _change_memory(self.rows, write, &found.position, row, verdict)
    self.change.size = 0
    if verdict == VERDICT_DELETE:
        change_start(&self.change, CHANGE_DELETE)
    else:
        change_of_row(&self.change, self.info, row)
    if self.change.failed:
        return APPLY_MEMORY
    if found.place == PLACE_FROZEN:
        status = _change_memory(self.frozen, write, &found.frozen_position, row, verdict)
        if status == APPLIED and self.frozen_outputs is not None:
            return _change_output(self, self.frozen_outputs, write, row, &self.frozen_tag, verdict)
        put_changed(self.commit, &self.frozen_tag, NULL)
        return status
    status = _change_store(self, write, found.store.store, found.row, verdict)
    if status == APPLIED and found.store.inherited:
        return _change_output(self, self.outputs, write, row, &(<RowStore> found.store.store).tag, verdict)
    if not write.has_commit:
        put_changed(self.commit, &(<RowStore> found.store.store).tag, NULL)
    return status


cdef inline int _change_memory(MemRowSet rows, const WriteOperation* write, const Position* position,
                               const DecodedRow* row, Verdict verdict) noexcept nogil:
    cdef int status = rows.update(position, row, write.timestamp) if verdict == VERDICT_UPDATE \
        else rows.remove(position, write.timestamp)
    rows.note_log_index(write.index)
    return APPLY_MEMORY if status < 0 else APPLIED


cdef inline int _change_store(Applier self, const WriteOperation* write, void* store, int64_t row,
                              Verdict verdict) noexcept nogil:
    if (<RowStore> store).memory.put(<uint64_t> row, write.timestamp, self.change.data, <uint32_t> self.change.size,
                                     write.index) < 0:
        return APPLY_MEMORY
    if verdict == VERDICT_DELETE and (<RowStore> store).live.mark_dead(row) < 0:
        return APPLY_MEMORY
    return APPLIED


cdef int _change_output(Applier self, RowStores outputs, const WriteOperation* write, const DecodedRow* row,
                        const StoreTag* first, Verdict verdict) except APPLY_RAISED nogil:
    """`first`: the store that has been changed already."""
    cdef int64_t at = -1
    cdef StorePlace* output = NULL
    outputs.find(row.key, row.key_size, city_hash64(row.key, row.key_size), True, &output, &at)
    if output == NULL:
        return APPLY_NO_OUTPUT
    put_changed(self.commit, first, &(<RowStore> output.store).tag)
    return _change_store(self, write, output.store, at, verdict)
