"""The common base of the CSV and JSON readers, which turns chunks of text into blocks of typed rows.

 T1  A row is in the block whole or not at all, and rows are in the order of the text.
 T2  `window` holds no more than what one row needs and a piece. Behind its bytes lie a line end, which stops every search, and
     readable ones (WINDOW_PADDING).
 T3  The next row to be read is always the first of its group: what is wrong with a row is reported when all rows before
     it are put.
"""

cdef enum:
    WINDOW_PADDING = 128

cdef enum RowFault:
    ROW_FOUND = 0
    ROW_OPEN_QUOTE                  # a quote that nothing closes
    ROW_BEHIND_QUOTE                # text between a closing quote and the next separator
    ROW_MORE_FIELDS                 # than there are names for
    ROW_FEWER_FIELDS
    ROW_CUT                         # fewer, and the file ends there without a line end
    ROW_LONG                        # above the limit
    ROW_NOT_UTF8
    ROW_NO_OBJECT                   # JSON: something else than an object
    ROW_SYNTAX                      # JSON
    ROW_NEW_KEY                     # JSON: a name that no row before it had
    ROW_SAME_KEY                    # JSON: two values for one column

cdef enum:
    GROUP_CELLS = 16384             # looked at in one go: their places fit the second-level cache
    GROUP_ROWS_MAX = 1024
    GROUP_ROWS_MIN = 16
    BLOCK_CELLS = 524288
    BLOCK_ROWS_MAX = 32768
    BLOCK_ROWS_MIN = 256
    BLOCK_BYTES_MAX = 33554432

SIGNS = {"point": SIGN_POINT, "comma": SIGN_COMMA, "point unsure": SIGN_POINT_UNSURE, "comma unsure": SIGN_COMMA_UNSURE,
         "day first": SIGN_DAY_FIRST, "month first": SIGN_MONTH_FIRST, "order unsure": SIGN_ORDER_UNSURE,
         "dots unsure": SIGN_DOTS_UNSURE, "short year": SIGN_SHORT_YEAR, "value": SIGN_VALUE, "null word": SIGN_NULL_WORD,
         "micros": SIGN_MICROS, "epoch unsure": SIGN_EPOCH_UNSURE, "quoted empty": SIGN_QUOTED_EMPTY}
_ROW_FAULTS = {ROW_OPEN_QUOTE: "open quote", ROW_BEHIND_QUOTE: "behind quote", ROW_MORE_FIELDS: "more fields",
               ROW_FEWER_FIELDS: "fewer fields", ROW_CUT: "cut", ROW_LONG: "long row", ROW_NOT_UTF8: "not utf-8",
               ROW_NO_OBJECT: "no object", ROW_SYNTAX: "syntax", ROW_NEW_KEY: "new key", ROW_SAME_KEY: "same key"}
_BINARY = {"base64": FORM_BASE64, "hex": FORM_HEX, "text": FORM_BYTES}
_ORDERS = {"dmy": ORDER_DAY_FIRST, "mdy": ORDER_MONTH_FIRST, "ymd": ORDER_YEAR_FIRST}
_EPOCHS = {"s": (1000000, 1), "ms": (1000, 1), "us": (1, 1), "ns": (1, 1000)}
_EMPTY = {"null": EMPTY_IS_NULL, "text": EMPTY_IS_TEXT, "missing": EMPTY_IS_MISSING}
_PIECES = {"": PIECE_USUAL, "skipped": PIECE_SKIPPED, "twice": PIECE_TWICE, "no zone": PIECE_NO_ZONE}


cdef int64_t line_ends(const uint8_t* text, size_t size) noexcept nogil:
    """Ends of lines of any kind: LF, or CR without one behind it. A byte behind the text is looked at."""
    cdef size_t at, end = 0
    cdef int64_t count = 0
    cdef uint8_t found
    while end < size:
        found = 0                       # of 240 bytes at a time: the compiler looks at as many of them at once as it can
        at, end = end, min(size, end + 240)
        for at in range(at, end):
            found = <uint8_t> (found + ((text[at] == c'\n') | ((text[at] == c'\r') & (text[at + 1] != c'\n'))))
        count += found
    return count


cdef class TextRows:
    cdef readonly object schema     # of the blocks
    cdef list kept                  # what the plans point into
    cdef ByteBuffer window
    cdef size_t next                # the next row's first byte
    cdef size_t found_end           # behind the rows found
    cdef int64_t line               # of the window's first byte, from 1
    cdef bint ended                 # no more text will come
    cdef bint skipping              # up to the next line end, which may not be here yet
    cdef int32_t column_count
    cdef int32_t group_rows         # rows looked at in one go
    cdef int32_t row_count          # of those, found
    cdef Field* fields              # of a column row after row, then the next column
    cdef uint32_t* starts           # of the rows found, and behind the last
    cdef CellPlan* plans
    cdef BlockBuffers* block        # being filled; NULL: none
    cdef int64_t block_rows
    cdef size_t block_bytes         # of text that its rows took
    cdef RowFault row_fault         # of the next row
    cdef CellFault cell_fault
    cdef int32_t fault_column       # of the file (row_fault) or of the schema (cell_fault)
    cdef Field fault_field

    def __cinit__(self, schema, *args, **named):
        cdef int32_t i
        memset(&self.window, 0, sizeof(ByteBuffer))
        self.schema = schema
        self.kept = []
        self.line = 1
        self.column_count = <int32_t> len(schema)
        self.group_rows = max(GROUP_ROWS_MIN, min(GROUP_ROWS_MAX, GROUP_CELLS // max(self.column_count, 1)))
        self.fields = <Field*> calloc(<size_t> self.group_rows * <size_t> max(self.column_count, 1), sizeof(Field))
        self.starts = <uint32_t*> calloc(<size_t> self.group_rows + 1, sizeof(uint32_t))
        self.plans = <CellPlan*> calloc(<size_t> self.column_count + 1, sizeof(CellPlan))
        if self.fields == NULL or self.starts == NULL or self.plans == NULL or buffer_reserve(&self.window, WINDOW_PADDING):
            raise MemoryError("not enough memory to read rows")
        self._end_window()
        for i, column in enumerate(schema):
            plan_type(&self.plans[i], column)

    def __init__(self, *args, **named):
        raise TypeError("TextRows is abstract: use CsvRows or JsonRows")

    def __dealloc__(self):
        buffer_free(&self.window)
        free(self.fields)
        free(self.starts)
        free(self.plans)
        block_release(self.block)
        self.block = NULL

    # -- plans -----------------------------------------------------------------------------------------------------
    def plan(self, int32_t column, **how):
        cdef CellPlan* plan
        if not 0 <= column < self.column_count:
            raise InternalError(f"column {column} is out of range")
        plan = &self.plans[column]
        for name, value in how.items():
            if name == "decimal_mark":
                plan.decimal_mark = ord(value)
            elif name == "date_order":
                plan.date_order = _ORDERS[value]
            elif name == "century":
                plan.century = value
            elif name == "epoch":
                plan.epoch_multiply, plan.epoch_divide = _EPOCHS[value]
            elif name == "nulls":
                self._keep_words(&plan.nulls, value)
            elif name == "suspects":
                self._keep_words(&plan.suspects, value)
            elif name == "empty":
                plan.empty = _EMPTY[value]
            elif name == "quoted_empty_is_null":
                plan.quoted_empty_is_null = value
            elif name == "quoted_empty_is_suspect":
                plan.quoted_empty_is_suspect = value
            elif name == "guarded":
                plan.guarded = value
            elif name == "backslash":
                plan.backslash = value
            elif name == "binary":
                if plan.form >= FORM_BASE64:
                    plan.form = _BINARY[value]
            elif name == "zone":
                self._keep_zone(plan, value)
            else:
                raise InternalError(f"there is no conversion plan for {name}")

    cdef int _keep_words(self, Words* words, object texts) except -1:
        cdef bytes data = b"".join(bytes([len(text)]) + text for text in texts)
        self.kept.append(data)
        words.data = <const uint8_t*> PyBytes_AS_STRING(data)
        words.end = words.data + PyBytes_GET_SIZE(data)
        return 0

    cdef int _keep_zone(self, CellPlan* plan, object pieces) except -1:
        cdef bytes data = PyBytes_FromStringAndSize(NULL, len(pieces) * <Py_ssize_t> sizeof(ZonePiece))
        cdef ZonePiece* zone = <ZonePiece*> PyBytes_AS_STRING(data)
        cdef int32_t i
        for i, (first, offset, kind) in enumerate(pieces):
            zone[i].first_s, zone[i].offset_s, zone[i].kind = first, offset, _PIECES[kind]
        self.kept.append(data)
        plan.zone, plan.zone_count = zone, <int32_t> len(pieces)
        return 0

    # -- text ------------------------------------------------------------------------------------------------------
    cdef void _end_window(self) noexcept nogil:
        """There is room for it behind the bytes."""
        memset(self.window.data + self.window.size, 0, WINDOW_PADDING)
        self.window.data[self.window.size] = c'\n'

    def feed(self, text):
        cdef Py_buffer view
        cdef int failed
        cdef size_t read = self.next
        self.row_count = 0
        if read and read == self.window.size and self.window.data[read - 1] == c'\r':
            read -= 1                   # whether it ends a line alone, the next byte says
        self.line += line_ends(self.window.data, read)
        self.window.size -= read
        memmove(self.window.data, self.window.data + read, self.window.size)
        self.next -= read
        PyObject_GetBuffer(text, &view, PyBUF_SIMPLE)
        try:
            failed = buffer_reserve(&self.window, <size_t> view.len + WINDOW_PADDING) \
                or buffer_append(&self.window, <const uint8_t*> view.buf, <size_t> view.len)
        finally:
            PyBuffer_Release(&view)
        self._end_window()
        if failed:
            raise MemoryError("not enough memory to read rows")

    def leave_out(self, size_t size):
        if self.next + size > self.window.size:
            raise InternalError(f"cannot skip {size} bytes: only {self.window.size - self.next} are buffered")
        self.next += size

    def finish(self):
        self.ended = True

    @property
    def next_line(self):
        return self.line + line_ends(self.window.data, self.next)

    # -- rows ------------------------------------------------------------------------------------------------------
    cdef void find_rows(self) noexcept nogil:
        """Finds up to group_rows whole rows from `next` on: `fields`, `starts`, `row_count`, and `found_end` behind
        them and what is no row; or row_fault and fault_field, if the first one has it. Neither: it needs more text.
        """
        pass

    cdef void look(self) noexcept nogil:
        """find_rows(), behind what is to be skipped. Where it finds none, what is no row is taken from the text."""
        cdef const uint8_t* text = self.window.data
        self.row_count = 0
        self.row_fault = ROW_FOUND
        self.cell_fault = CELL_PUT
        while self.skipping and self.next < self.window.size:
            if text[self.next] == c'\r' and self.next + 1 == self.window.size and not self.ended:
                break
            self.skipping = text[self.next] != c'\n' and (text[self.next] != c'\r' or text[self.next + 1] == c'\n')
            self.next += 1
        self.found_end = self.next
        if not self.skipping:
            self.find_rows()
        if self.row_count == 0 and self.row_fault == ROW_FOUND:
            self.next = self.found_end

    cdef bint _check_text(self) noexcept nogil:
        """Whether the rows found are UTF-8; if not, those before the first that is not are left. False: none is."""
        cdef const uint8_t* text = self.window.data
        cdef size_t at = self.next, size = 0
        cdef bint valid = True
        cdef int32_t row = 0
        if is_utf8(text + at, self.found_end - at):
            return True
        while valid:
            at += size
            at += ascii_run(text + at, self.found_end - at)
            size = utf8_step(text + at, self.found_end - at, &valid)
        while row + 1 < self.row_count and self.starts[row + 1] <= at:
            row += 1
        self.row_count = row
        self.found_end = self.starts[row]
        if row == 0:
            self.row_fault = ROW_NOT_UTF8
            self.fault_column = 0
            self.fault_field.at, self.fault_field.size = <uint32_t> at, <uint32_t> size
        return row > 0

    cdef int _new_block(self) noexcept nogil:
        cdef int32_t i
        cdef int64_t rows = max(BLOCK_ROWS_MIN, min(BLOCK_ROWS_MAX, BLOCK_CELLS // max(self.column_count, 1)))
        self.block = block_new(self.column_count, rows)
        self.block_rows = 0
        self.block_bytes = 0
        if self.block == NULL:
            return -1
        for i in range(self.column_count):
            if block_init_unset(self.block, i, KIND_FIXED if self.plans[i].width else KIND_BINARY, self.plans[i].width,
                                self.plans[i].nullable):
                block_release(self.block)
                self.block = NULL
                return -1
        return 0

    cdef int put_rows(self) noexcept nogil:
        """Those found, up to the first that has a fault, and takes them from the text. -1: no memory."""
        cdef int32_t i
        cdef int64_t count = self.row_count, put
        cdef CellFault fault
        for i in range(self.column_count):
            put = put_cells(&self.plans[i], self.fields + <size_t> i * <size_t> self.group_rows, count, self.window.data,
                            &self.block.columns[i], self.block_rows, &fault)
            if fault == CELL_PUT:
                continue
            if fault == CELL_MEMORY:
                return -1
            count = put
            self.fault_column = i
            self.fault_field = self.fields[<size_t> i * <size_t> self.group_rows + <size_t> put]
            self.cell_fault = fault
        if count < self.row_count:
            for i in range(self.column_count):
                drop_cells(&self.block.columns[i], self.block_rows + count, self.block_rows + self.row_count)
            self.found_end = self.starts[count]
            if count:
                self.cell_fault = CELL_PUT          # it is reported when that row is the next one (T3)
        self.block_rows += count
        self.block_bytes += self.found_end - self.next
        self.next = self.found_end
        return 0

    cdef bint _is_full(self) noexcept nogil:
        """Whether there may be no room for a group."""
        return self.block_rows + self.group_rows > self.block.row_capacity or self.block_bytes > BLOCK_BYTES_MAX

    def fill(self):
        cdef int failed = 0
        cdef size_t before
        with nogil:
            if self.block == NULL:
                failed = self._new_block()
            while not failed and not self._is_full():
                before = self.next
                self.look()
                if self.row_count and self._check_text():
                    failed = self.put_rows()
                if self.row_fault != ROW_FOUND or self.cell_fault != CELL_PUT or self.next == before:
                    break
        if failed:
            raise MemoryError("not enough memory to read rows")
        if self.row_fault != ROW_FOUND or self.cell_fault != CELL_PUT:
            return "fault"
        if self._is_full():
            return "block"
        return "end" if self.ended else "more"

    def take(self):
        cdef BlockBuffers* block = self.block
        if block == NULL or self.block_rows == 0:
            return None
        block.row_count = self.block_rows
        self.block = NULL
        return ColumnBlock.wrap(block, self.schema)

    @property
    def fault(self):
        cdef const char* text = <const char*> self.window.data + self.fault_field.at
        name = _ROW_FAULTS[self.row_fault] if self.row_fault != ROW_FOUND else CELL_FAULTS[self.cell_fault]
        return name, self.fault_column, PyBytes_FromStringAndSize(text, self.fault_field.size & FIELD_SIZE)

    @property
    def fault_signs(self):
        if self.cell_fault == CELL_PUT:
            return 0
        return signs_of_field(&self.plans[self.fault_column], &self.fault_field, self.window.data)

    def skip_row(self):
        """Where its end was found, up to that. Else up to the first line end behind what is wrong: no better one is known."""
        if self.cell_fault != CELL_PUT or self.row_fault == ROW_NOT_UTF8:
            self.next = self.starts[1]
        else:
            self.next = self.fault_field.at + (self.fault_field.size & FIELD_SIZE)
            self.skipping = True

    # -- what rows tell about their columns ------------------------------------------------------------------------
    def weigh(self, known):
        cdef int32_t i, row
        cdef uint32_t found = 0, all_known
        cdef const Field* field
        cdef bytes text
        while True:
            with nogil:
                self.look()
            if self.row_fault == ROW_NEW_KEY:
                return "fault"
            if self.row_fault != ROW_FOUND:
                self.skip_row()             # fill() says what is wrong
                continue
            if self.row_count == 0:
                return "end" if self.ended else "more"
            for i in range(self.column_count):
                all_known = known[i]
                if all_known == 0xFFFFFFFF:
                    continue
                found = 0
                field = self.fields + <size_t> i * <size_t> self.group_rows
                with nogil:
                    for row in range(self.row_count):
                        found = signs_of_field(&self.plans[i], &field[row], self.window.data) & ~all_known
                        if found:
                            break
                if found:
                    text = PyBytes_FromStringAndSize(<const char*> self.window.data + field[row].at, field[row].size & FIELD_SIZE)
                    return i, found, self.line + line_ends(self.window.data, self.starts[row]), text
            self.next = self.found_end
