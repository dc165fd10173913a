"""Builds the COMMIT message of a write, with the result of each row operation. Declared in commit_writer.pxd."""

FailedRow = namedtuple("FailedRow", "number code reason key", module=__name__)

cdef enum:
    # kudu.AppStatusPB.ErrorCode
    STATUS_NOT_FOUND = 1
    STATUS_INVALID_ARGUMENT = 4
    STATUS_ALREADY_PRESENT = 6
    STATUS_IMMUTABLE = 20

cdef enum:
    # Behind so many bytes of results, refusals name no column: long names must not make a response outgrow its frame.
    DETAILED_BYTES_MAX = 256 * 1024
    # Behind so many, no reason is longer than that of a duplicate, by which the rows of a write are limited.
    WORDY_BYTES_MAX = 1024 * 1024

cdef struct Failure:
    int64_t number
    int32_t verdict
    uint32_t key_bytes          # the key follows


cdef const char* _reason_of(int32_t verdict) noexcept nogil:
    if verdict == VERDICT_PRESENT:
        return b"a row with this key exists"
    if verdict == VERDICT_ABSENT:
        return b"there is no row with this key"
    if verdict == VERDICT_IMMUTABLE:
        return b"an immutable column cannot be changed"
    if verdict == VERDICT_KEY_MISSING:
        return b"a key column has no value"
    if verdict == VERDICT_KEY_TOO_LONG:
        return b"the encoded key is longer than max_key_size allows"
    if verdict == VERDICT_NULL_FORBIDDEN:
        return b"a column that is not nullable has no value"
    if verdict == VERDICT_AUTO_INCREMENT:
        return b"the auto-incrementing column cannot take this value"
    if verdict == VERDICT_NOTHING_SET:
        return b"an update sets no column"
    if verdict == VERDICT_DELETE_WITH_VALUES:
        return b"a delete sets columns that are not key columns"
    return b"a cell is larger than max_cell_size allows"


cdef const char* _logged_reason_of(int32_t verdict, int32_t op, bint is_null) noexcept nogil:
    """What a COMMIT says, and so a server's response. Programs of Kudu's users look for these words."""
    if verdict == VERDICT_PRESENT:
        return b"key already present"
    if verdict == VERDICT_ABSENT:
        return b"key not found"
    if verdict == VERDICT_IMMUTABLE:
        return b"UPDATE not allowed for immutable column"
    if verdict == VERDICT_KEY_TOO_LONG:
        return b"encoded primary key too large (above --max_encoded_key_size_bytes)"
    if verdict == VERDICT_CELL_TOO_LARGE:
        return b"value too large for column (above --max_cell_size_bytes)"
    if verdict == VERDICT_NOTHING_SET:
        return b"No fields updated"
    if verdict == VERDICT_DELETE_WITH_VALUES:
        return b"DELETE should not have a value for column"
    if verdict != VERDICT_KEY_MISSING and verdict != VERDICT_NULL_FORBIDDEN:
        return _reason_of(verdict)
    if is_insert(op) or is_upsert(op):
        if is_null:
            return b"NULL values not allowed for non-nullable column"
        return b"No value provided for required column"
    if verdict == VERDICT_NULL_FORBIDDEN:
        return b"NULL value not allowed for non-nullable column"
    if is_null:
        return b"NULL values not allowed for key column"
    return b"No value provided for key column"


cdef int32_t _subject_of(int32_t verdict, const DecodedRow* row, const LayoutInfo* layout) noexcept nogil:
    """The first column that the refusal is about; column_count: the key; -1: none."""
    cdef int32_t i
    cdef bint is_set, is_needed
    if verdict == VERDICT_PRESENT or verdict == VERDICT_ABSENT:
        return -1
    if verdict == VERDICT_NOTHING_SET:
        return layout.column_count
    for i in range(layout.key_count):
        if verdict == VERDICT_KEY_MISSING and row.states[i] != CELL_SET:
            return i
    for i in range(layout.key_count, layout.column_count):
        is_set = row.states[i] != CELL_UNSET
        if is_set and (verdict == VERDICT_DELETE_WITH_VALUES or (verdict == VERDICT_IMMUTABLE and layout.columns[i].immutable)):
            return i
        is_needed = is_set or ((is_insert(row.op) or is_upsert(row.op)) and not layout.columns[i].has_write_default)
        if verdict == VERDICT_NULL_FORBIDDEN and is_needed and row.states[i] != CELL_SET and not layout.columns[i].nullable:
            return i
    return -1


cdef int32_t _status_of(int32_t verdict) noexcept nogil:
    if verdict == VERDICT_PRESENT:
        return STATUS_ALREADY_PRESENT
    if verdict == VERDICT_ABSENT:
        return STATUS_NOT_FOUND
    return STATUS_IMMUTABLE if verdict == VERDICT_IMMUTABLE else STATUS_INVALID_ARGUMENT


cdef class CommitWriter:
    def __cinit__(self, int64_t failures_max):
        self.failures_max = failures_max

    def __dealloc__(self):
        buffer_free(&self.results)
        buffer_free(&self.failures)
        buffer_free(&self.subjects)
        buffer_free(&self.subject_starts)

    cdef int use_layout(self, RowLayout layout) except -1:
        cdef bytes data
        if layout is self.layout:
            return 0
        columns = layout.schema.columns
        key = ", ".join([f"{type_name(column)} {column.name}=<redacted>" for column in columns[:layout.info.key_count]])
        texts = [f": {column_text(column)}" for column in columns] + [f", key is: ({key})", ""]
        texts = [text.encode(errors="replace") for text in texts]
        # Room comes first, so that a failure leaves the texts of the old layout whole.
        if buffer_room(&self.subjects, sum(map(len, texts))) == NULL \
                or buffer_room(&self.subject_starts, len(texts) * sizeof(size_t)) == NULL:
            raise MemoryError()
        self.subjects.size = self.subject_starts.size = 0
        for data in texts:
            buffer_append(&self.subject_starts, <const uint8_t*> &self.subjects.size, sizeof(size_t))
            buffer_append(&self.subjects, data, len(data))
        self.layout = layout
        return 0

    cdef void begin(self) noexcept nogil:
        self.results.size = self.failures.size = 0
        self.results.failed = self.failures.failed = False
        self.failures_kept = self.failed_count = 0

    cdef bint has_no_memory(self) noexcept nogil:
        return self.results.failed or self.failures.failed

    cdef void refuse(self, int64_t number, const DecodedRow* row, Verdict verdict) noexcept nogil:
        """ops = 1 { failed_status = 2 { code = 1, message = 2 } }"""
        cdef int32_t subject = _subject_of(verdict, row, &self.layout.info)
        cdef const char* reason = _logged_reason_of(verdict, row.op, row.states[subject] == CELL_NULL
                                                    if 0 <= subject < self.layout.info.column_count else False)
        cdef const size_t* starts = <const size_t*> self.subject_starts.data
        if self.results.size >= WORDY_BYTES_MAX and verdict != VERDICT_PRESENT and verdict != VERDICT_ABSENT:
            reason = b"invalid row"
        cdef size_t size = strlen(reason), more = 0
        if subject >= 0 and self.results.size < DETAILED_BYTES_MAX:
            more = starts[subject + 1] - starts[subject]
        cdef size_t status_size = 3 + varint_size(size + more) + size + more
        cdef Failure failure
        cdef uint8_t* out = buffer_room(&self.results, status_size + 24)
        self.failed_count += 1
        if out == NULL:
            return
        out[0] = 0x0A
        out = put_varint(out + 1, 1 + varint_size(status_size) + status_size)
        out[0] = 0x12
        out = put_varint(out + 1, status_size)
        out[0], out[1], out[2] = 0x08, <uint8_t> _status_of(verdict), 0x12
        out = put_bytes(put_varint(out + 3, size + more), <const uint8_t*> reason, size)
        if more:
            out = put_bytes(out, self.subjects.data + starts[subject], more)
        self.results.size = <size_t> (out - self.results.data)
        if self.failures_kept < self.failures_max:
            memset(&failure, 0, sizeof(Failure))
            failure.number = number
            failure.verdict = verdict
            failure.key_bytes = <uint32_t> row.key_size
            buffer_append(&self.failures, <const uint8_t*> &failure, sizeof(Failure))
            buffer_append(&self.failures, row.key, row.key_size)
            self.failures_kept += 1

    cdef size_t message_size(self, int32_t op_type, int64_t term, int64_t index) noexcept nogil:
        cdef size_t size = 6 + varint_size(<uint64_t> term) + varint_size(<uint64_t> index)
        return size + 1 + varint_size(self.results.size) + self.results.size if op_type == OP_WRITE else size

    cdef uint8_t* put_message(self, uint8_t* out, int32_t op_type, int64_t term, int64_t index) noexcept nogil:
        out[0] = 0x08
        out[1] = <uint8_t> op_type
        out[2] = 0x12
        out[3] = <uint8_t> (2 + varint_size(<uint64_t> term) + varint_size(<uint64_t> index))
        out[4] = 0x08
        out = put_varint(out + 5, <uint64_t> term)
        out[0] = 0x10
        out = put_varint(out + 1, <uint64_t> index)
        if op_type != OP_WRITE:
            return out
        out[0] = 0x1A
        out = put_varint(out + 1, self.results.size)
        return put_bytes(out, self.results.data, self.results.size) if self.results.size else out

    cdef void put_entry(self, ByteBuffer* out, int32_t op_type, int64_t term, int64_t index) noexcept nogil:
        """entry = 1 { type = 1, commit = 3 }"""
        cdef size_t message = self.message_size(op_type, term, index)
        cdef size_t entry = 3 + varint_size(message) + message
        cdef uint8_t* end = buffer_room(out, 1 + varint_size(entry) + entry)
        if end == NULL:
            return
        end[0] = 0x0A
        end = put_varint(end + 1, entry)
        end[0], end[1], end[2] = 0x08, ENTRY_COMMIT, 0x1A
        end = self.put_message(put_varint(end + 3, message), op_type, term, index)
        out.size = <size_t> (end - out.data)

    def take_failures(self):
        cdef size_t at = 0
        cdef Failure failure
        found = []
        while at < self.failures.size:
            memcpy(&failure, self.failures.data + at, sizeof(Failure))
            at += sizeof(Failure)
            found.append(failed_row(failure.number, failure.verdict,
                                    PyBytes_FromStringAndSize(<const char*> self.failures.data + at, failure.key_bytes)))
            at += failure.key_bytes
        self.failures.size = 0
        return found


def failed_row(int64_t number, int32_t verdict, bytes key not None):
    return FailedRow(number, _status_of(verdict), (<bytes> _reason_of(verdict)).decode("ascii"), key)
