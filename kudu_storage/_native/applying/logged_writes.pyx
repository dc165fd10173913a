"""Decodes the write requests in a log and passes them to an Applier. Declared in logged_writes.pxd."""


cdef inline bint _take(LoggedWrites self, const WriteRequest* parsed, WriteOperation* write) noexcept nogil:
    """False: the client's schema is not known."""
    write.rows, write.indirect, write.auto_counter = parsed.rows, parsed.indirect, parsed.auto_counter
    write.projection = projection_of(self.schemas, parsed.schema)
    self.wanted_schema = parsed.schema
    return write.projection != NULL


cdef class LoggedWrites:
    def __cinit__(self, Applier applier not None, NamedStores named=None, *, int64_t found_until=0,
                  uint32_t cell_bytes_max=0, size_t key_bytes_max=0):
        self.cell_bytes_max, self.key_bytes_max = cell_bytes_max, key_bytes_max
        self.applier = applier
        self.schemas = ClientSchemas()
        self.found_until = found_until
        if named is not None:
            applier.follow(named, False)

    # -- one write -------------------------------------------------------------------------------------------------
    cdef int apply(self, Slice request, WriteOperation* write) except APPLY_RAISED nogil:
        cdef WriteRequest parsed
        cdef int status
        self.applier.trouble.row, self.applier.trouble.detail = -1, 0
        if not parse_write(request, &parsed):
            return APPLY_MALFORMED
        # A write that is not decoded still tells which ids were given out before it.
        self.applier.auto_counter = max(self.applier.auto_counter, parsed.auto_counter)
        if write.has_commit and not self.applier.is_log_alone \
                and not follows_backup(self.applier.named, write.index, write.timestamp):
            status = self._pass_over(write.results, parsed.has_transaction or write.timestamp <= self.applier.named.flushed_until)
            if status != 0:
                return APPLIED if status > 0 else APPLY_MALFORMED
        if parsed.has_transaction and not self.is_committing:
            return APPLY_TRANSACTION
        if not _take(self, &parsed, write):
            return APPLY_NEEDS_SCHEMA
        write.cell_bytes_max, write.key_bytes_max = self.cell_bytes_max, self.key_bytes_max
        return self.applier.apply_write(write)

    cdef int _pass_over(self, Slice results, bint trusts_marks) noexcept nogil:
        """1: no row of a committed write changed a store that is active, so its rows need not be looked at. 0: some may
        have. -1: the COMMIT is malformed."""
        cdef Cursor cursor = cursor_of(results.data, results.size)
        cdef Counts* totals = &self.applier.totals
        cdef RowResult said
        cdef int64_t failed = 0, ignored = 0, flushed = 0
        cdef int more
        while True:
            more = next_row(self.applier.named, &cursor, &said)
            if more <= 0:
                break
            if said.outcome == OUTCOME_MUTATED and (said.active_count
                                                    or order_of(self.applier.named, said.unlisted) != ORDER_EARLIER):
                return 0
            if said.outcome == OUTCOME_FLUSHED and not trusts_marks:
                return 0
            failed += said.outcome == OUTCOME_FAILED
            ignored += said.outcome == OUTCOME_NOTHING
            flushed += said.outcome == OUTCOME_FLUSHED or said.outcome == OUTCOME_MUTATED
        if more < 0:
            return -1
        totals.failed += failed
        totals.ignored += ignored
        totals.flushed += flushed
        return 1

    cdef bint look_ahead(self, Slice request, WriteOperation* write) noexcept nogil:
        cdef DecodedRow* row = &self.applier.scratch.row
        cdef WriteRequest parsed
        cdef Cursor rows, results
        cdef RowResult said
        cdef int64_t counter
        cdef bint is_by_key = follows_backup(self.applier.named, write.index, write.timestamp)
        cdef bint has_spilled = self.applier.spilled.count > 0
        if not is_by_key and not has_spilled and not self._changes_rowsets(write.results):
            return True
        if not parse_write(request, &parsed) or not _take(self, &parsed, write):
            return False
        write.first_ahead = self.applier.ahead.count()
        rows = cursor_of(write.rows.data, write.rows.size)
        results = cursor_of(write.results.data, write.results.size)
        counter = write.auto_counter
        row.indirect_bytes = 0
        while next_row(self.applier.named, &results, &said) == 1 \
                and decode_row(&rows, write.indirect, write.projection, self.applier.info, row, &counter) == DECODE_OK:
            if row.fault == ROW_VALID and (said.rowset >= 0 or said.unlisted >= 0 if is_by_key
                                           else order_of(self.applier.named, said.unlisted) == ORDER_LATER):
                self.applier.ahead.add(NULL, row.key, row.key_size, row.key_prefix)
            elif said.rowset < 0 or row.fault != ROW_VALID or self.applier.named_places[said.rowset] == NULL:
                self.applier.ahead.add_none()
            else:
                self.applier.ahead.add(self.applier.named_places[said.rowset], row.key, row.key_size, row.key_prefix)
            if not has_spilled:
                continue
            if row.fault == ROW_VALID and (is_by_key or self.applier.is_log_alone or said.rowset < 0) \
                    and self.applier.spilled.spans(row.key, row.key_size):
                self.applier.spilled_ahead.add(NULL, row.key, row.key_size, row.key_prefix)
            else:
                self.applier.spilled_ahead.add_none()
        return True

    cdef bint _changes_rowsets(self, Slice results) noexcept nogil:
        """Whether a COMMIT names a delta store that is active."""
        cdef Cursor cursor = cursor_of(results.data, results.size)
        cdef RowResult said
        while next_row(self.applier.named, &cursor, &said) == 1:
            if said.rowset >= 0 or order_of(self.applier.named, said.unlisted) == ORDER_LATER:
                return True
        return False

    cdef int note_keys(self, Slice request, WriteOperation* write, MemRowSet keys) except APPLY_RAISED nogil:
        cdef DecodedRow* row = &self.applier.scratch.row
        cdef WriteRequest parsed
        cdef Cursor rows
        cdef Position position
        cdef DecodeStatus decoded
        cdef int64_t counter, number = 0
        self.applier.trouble.row, self.applier.trouble.detail = -1, 0
        if not parse_write(request, &parsed):
            return APPLY_MALFORMED
        if parsed.has_transaction:
            return APPLY_TRANSACTION
        if not _take(self, &parsed, write):
            return APPLY_NEEDS_SCHEMA
        rows = cursor_of(write.rows.data, write.rows.size)
        counter = write.auto_counter
        row.indirect_bytes = 0
        while True:
            decoded = decode_row(&rows, write.indirect, write.projection, self.applier.info, row, &counter)
            if decoded == DECODE_END:
                return APPLIED
            if decoded != DECODE_OK:
                self.applier.trouble.row, self.applier.trouble.detail = number, decoded
                return APPLY_MEMORY if decoded == DECODE_NO_MEMORY else APPLY_MALFORMED
            if row.fault == ROW_VALID:
                keys.find(row, &position)
                if not position.found and keys.insert_ghost(&position, row, write.timestamp) < 0:
                    return APPLY_MEMORY
            number += 1

    # -- clients' schemas ------------------------------------------------------------------------------------------
    cdef int add_schema(self, bytes schema, Projection projection) except -1:
        return self.schemas.add(schema, projection)

    cdef int use_layout(self, RowLayout layout) except -1:
        self.schemas.clear()
        return self.applier.use_layout(layout)

    cdef int add_wanted(self) except -1:
        """Map the schema that apply() asked for, whose request is still there."""
        from google.protobuf.message import DecodeError

        from kudu_storage.common.protos import message_class

        cdef bytes raw = PyBytes_FromStringAndSize(<const char*> self.wanted_schema.data,
                                                   <Py_ssize_t> self.wanted_schema.size)
        try:
            message = message_class("kudu.SchemaPB").FromString(raw)
        except DecodeError as error:
            raise BadFormat(f"the schema of a write cannot be parsed: {error}") from None
        return self.schemas.add(raw, Projection(Schema.from_pb(message), self.applier.layout))

    # -- for Python ------------------------------------------------------------------------------------------------
    cdef int raise_trouble(self, int status, int64_t term, int64_t index) except -1:
        if status == APPLY_TRANSACTION:
            raise Unsupported(f"operation {term}.{index} belongs to a multi-row transaction, which is not supported")
        return self.applier.raise_trouble(status, term, index)

    def apply_request(self, bytes request not None, int64_t term, int64_t index, uint64_t timestamp, bytes results=None):
        cdef WriteOperation write
        cdef Slice whole
        cdef int status = APPLY_NEEDS_SCHEMA
        cdef bytes message
        whole.data, whole.size = <const uint8_t*> PyBytes_AS_STRING(request), <size_t> PyBytes_GET_SIZE(request)
        memset(&write, 0, sizeof(WriteOperation))
        write.index, write.timestamp, write.first_ahead = index, timestamp, -1
        write.may_be_flushed = index <= self.found_until
        if results is not None:
            if self.applier.named is None:
                raise InternalError("cannot apply a write with a COMMIT without knowing which stores are flushed")
            write.has_commit = True
            write.results.data, write.results.size = <const uint8_t*> PyBytes_AS_STRING(results), \
                <size_t> PyBytes_GET_SIZE(results)
        while status == APPLY_NEEDS_SCHEMA:
            with nogil:
                status = self.apply(whole, &write)
            if status == APPLY_NEEDS_SCHEMA:
                self.add_wanted()
        self.raise_trouble(status, term, index)
        if results is not None:
            return None
        message = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> self.applier.commit.message_size(OP_WRITE, term, index))
        self.applier.commit.put_message(<uint8_t*> PyBytes_AS_STRING(message), OP_WRITE, term, index)
        return message
