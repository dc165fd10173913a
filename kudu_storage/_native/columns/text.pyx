"""Rows as text: JSON lines and CSV. Pure: a block in, bytes out; the rows are written without the GIL.

The encodings are described in docs/formats/rows.md. A writer's plan of the columns is made once a block from its schema;
no Python object is made for a cell.
"""

cdef enum:
    OUT_BYTES_FIRST = 65536
    SCALE_MAX = 38


cdef struct Out:
    uint8_t* data
    size_t size
    size_t capacity

cdef struct ColumnPlan:
    Form form
    int scale
    bint guarded                    # text that a spreadsheet would compute gets an apostrophe
    const uint8_t* prefix           # written before the cell; borrowed from Plan.prefixes
    size_t prefix_bytes

cdef const char* _HEX = b"0123456789abcdef"
cdef const char* _BASE64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"


# -- the bytes written so far ------------------------------------------------------------------------------------------
cdef int grow(Out* out, size_t size) noexcept nogil:
    cdef size_t capacity = out.capacity * 2 if out.capacity else OUT_BYTES_FIRST
    cdef uint8_t* data
    if capacity < out.size + size:
        capacity = out.size + size
    data = <uint8_t*> realloc(out.data, capacity)
    if data == NULL:
        return -1
    out.data = data
    out.capacity = capacity
    return 0


cdef inline int reserve(Out* out, size_t size) noexcept nogil:
    """Room for `size` more bytes: 0, or -1 when memory is short."""
    return 0 if out.capacity - out.size >= size else grow(out, size)


cdef inline void put(Out* out, uint8_t byte) noexcept nogil:
    out.data[out.size] = byte
    out.size += 1


cdef inline void put_raw_bytes(Out* out, const void* data, size_t size) noexcept nogil:
    memcpy(out.data + out.size, data, size)
    out.size += size


# -- strings -----------------------------------------------------------------------------------------------------------
cdef void put_escape(Out* out, uint8_t byte) noexcept nogil:
    """At most six bytes."""
    cdef uint8_t letter = 0
    if byte == c'"' or byte == c'\\':
        letter = byte
    elif byte == 8:
        letter = c'b'
    elif byte == 9:
        letter = c't'
    elif byte == 10:
        letter = c'n'
    elif byte == 12:
        letter = c'f'
    elif byte == 13:
        letter = c'r'
    put(out, c'\\')
    if letter:
        put(out, letter)
        return
    put_raw_bytes(out, b"u00", 3)
    put(out, _HEX[byte >> 4])
    put(out, _HEX[byte & 15])


cdef int write_json_string(Out* out, const uint8_t* data, size_t size) noexcept nogil:
    cdef size_t at = 0, first
    if reserve(out, size + 2):
        return -1
    put(out, c'"')
    while at < size:
        first = at
        while at < size and data[at] >= 0x20 and data[at] != c'"' and data[at] != c'\\':
            at += 1
        # Room for this run, one escape, and the closing quote.
        if reserve(out, at - first + 8):
            return -1
        put_raw_bytes(out, data + first, at - first)
        if at == size:
            break
        put_escape(out, data[at])
        at += 1
    if reserve(out, 1):
        return -1
    put(out, c'"')
    return 0


cdef bint needs_quotes(const uint8_t* data, size_t size) noexcept nogil:
    """Empty text too: without quotes it would be a null."""
    cdef size_t i
    for i in range(size):
        if data[i] == c',' or data[i] == c'"' or data[i] == c'\n' or data[i] == c'\r':
            return True
    return size == 0


cdef bint is_signed_number(const uint8_t* data, size_t size) noexcept nogil:
    """Whether it is a sign and digits with at most one point or comma, which is no formula."""
    cdef size_t at, mark_count = 0
    for at in range(1, size):
        if data[at] == c'.' or data[at] == c',':
            mark_count += 1
        elif not c'0' <= data[at] <= c'9':
            return False
    return mark_count <= 1 and size > 1 + mark_count and (data[0] == c'+' or data[0] == c'-')


cdef bint needs_apostrophe(const uint8_t* data, size_t size) noexcept nogil:
    """Whether a spreadsheet would compute it; and what looks as if it had its apostrophe already, so that taking one
    away always gives the text back."""
    cdef size_t at = 0
    while at < size and data[at] == c"'":
        at += 1
    return at < size and (data[at] == c'=' or data[at] == c'+' or data[at] == c'-' or data[at] == c'@'
                          or data[at] == c'\t' or data[at] == c'\r')


cdef int write_csv_string(Out* out, const uint8_t* data, size_t size, bint guarded) noexcept nogil:
    cdef size_t at
    cdef bint quoted = needs_quotes(data, size)
    if reserve(out, 2 * size + 3):
        return -1
    if quoted:
        put(out, c'"')
    if guarded and needs_apostrophe(data, size) and not is_signed_number(data, size):
        put(out, c"'")
    for at in range(size):
        if data[at] == c'"':
            put(out, c'"')
        put(out, data[at])
    if quoted:
        put(out, c'"')
    return 0


cdef int write_base64(Out* out, const uint8_t* data, size_t size, bint quoted) noexcept nogil:
    cdef size_t at = 0
    cdef unsigned int group
    if reserve(out, (size + 2) // 3 * 4 + 2):
        return -1
    if quoted:
        put(out, c'"')
    while at + 3 <= size:
        group = <unsigned int> data[at] << 16 | <unsigned int> data[at + 1] << 8 | data[at + 2]
        put(out, _BASE64[group >> 18])
        put(out, _BASE64[group >> 12 & 63])
        put(out, _BASE64[group >> 6 & 63])
        put(out, _BASE64[group & 63])
        at += 3
    if at < size:
        group = <unsigned int> data[at] << 16
        if at + 1 < size:
            group |= <unsigned int> data[at + 1] << 8
        put(out, _BASE64[group >> 18])
        put(out, _BASE64[group >> 12 & 63])
        put(out, _BASE64[group >> 6 & 63] if at + 1 < size else c'=')
        put(out, c'=')
    if quoted:
        put(out, c'"')
    return 0


# -- dates and times ---------------------------------------------------------------------------------------------------
cdef void put_digits(Out* out, uint32_t number, int count) noexcept nogil:
    cdef int i
    for i in range(count):
        out.data[out.size + count - 1 - i] = <uint8_t> (c'0' + number % 10)
        number //= 10
    out.size += count


cdef void put_date(Out* out, int64_t days) noexcept nogil:
    """YYYY-MM-DD of a day from DAY_FIRST to DAY_LAST."""
    cdef uint32_t since = <uint32_t> (days + DAYS_BEFORE_1970)
    cdef uint32_t era = since // 146097                     # of 400 years
    cdef uint32_t day = since % 146097
    cdef uint32_t year = (day - day // 1460 + day // 36524 - day // 146096) // 365
    cdef uint32_t month
    day -= 365 * year + year // 4 - year // 100             # of the year, which begins in March
    month = (5 * day + 2) // 153
    day -= (153 * month + 2) // 5
    put_digits(out, 400 * era + year + (month >= 10), 4)
    put(out, c'-')
    put_digits(out, month + 3 if month < 10 else month - 9, 2)
    put(out, c'-')
    put_digits(out, day + 1, 2)


cdef void put_time(Out* out, int64_t micros) noexcept nogil:
    """YYYY-MM-DDTHH:MM:SS.ffffffZ of a moment in those days."""
    cdef uint64_t since = <uint64_t> (micros - DAY_FIRST * MICROS_A_DAY)
    cdef uint64_t left = since % <uint64_t> MICROS_A_DAY
    cdef uint32_t seconds = <uint32_t> (left // 1000000)
    put_date(out, <int64_t> (since // <uint64_t> MICROS_A_DAY) + DAY_FIRST)
    put(out, c'T')
    put_digits(out, seconds // 3600, 2)
    put(out, c':')
    put_digits(out, seconds // 60 % 60, 2)
    put(out, c':')
    put_digits(out, seconds % 60, 2)
    put(out, c'.')
    put_digits(out, <uint32_t> (left % 1000000), 6)
    put(out, c'Z')


cdef void write_calendar(Out* out, const ColumnPlan* plan, int64_t value) noexcept nogil:
    """Years that ISO 8601 has no four digits for stay the stored number."""
    if plan.form == FORM_DATE and DAY_FIRST <= value <= DAY_LAST:
        put_date(out, value)
    elif plan.form == FORM_TIME and DAY_FIRST * MICROS_A_DAY <= value < (DAY_LAST + 1) * MICROS_A_DAY:
        put_time(out, value)
    else:
        out.size += write_int64(value, out.data + out.size)


# -- cells -------------------------------------------------------------------------------------------------------------
cdef inline bint is_present(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return column.validity == NULL or (column.validity[row >> 3] >> (row & 7)) & 1


cdef inline void write_bool(Out* out, bint value) noexcept nogil:
    if value:
        put_raw_bytes(out, b"true", 4)
    else:
        put_raw_bytes(out, b"false", 5)


cdef void write_binary_float(Out* out, const ColumnPlan* plan, const uint8_t* cell, bint json) noexcept nogil:
    """JSON has no numbers for NaN and the infinities, so there they are strings."""
    cdef double wide
    cdef float narrow
    cdef bint finite
    if plan.form == FORM_FLOAT:
        memcpy(&narrow, cell, 4)
        wide = narrow
    else:
        memcpy(&wide, cell, 8)
    finite = wide - wide == 0
    if json and not finite:
        put(out, c'"')
    if plan.form == FORM_FLOAT:
        out.size += write_float(narrow, out.data + out.size)
    else:
        out.size += write_double(wide, out.data + out.size)
    if json and not finite:
        put(out, c'"')


cdef int write_fixed(Out* out, const ColumnPlan* plan, const ColumnBuffers* column, int64_t row,
                     bint json) noexcept nogil:
    cdef const uint8_t* cell = column.values + row * column.width
    if reserve(out, NUMBER_TEXT_BYTES_MAX + 2):
        return -1
    if plan.form == FORM_INTEGER:
        out.size += write_int64(integer_cell(column, row), out.data + out.size)
    elif plan.form == FORM_DATE or plan.form == FORM_TIME:
        write_calendar(out, plan, integer_cell(column, row))
    elif plan.form == FORM_BOOL:
        write_bool(out, cell[0] != 0)
    elif plan.form == FORM_DECIMAL:
        if json:
            put(out, c'"')
        out.size += write_decimal(cell, column.width, plan.scale, out.data + out.size)
        if json:
            put(out, c'"')
    else:
        write_binary_float(out, plan, cell, json)
    return 0


cdef int write_cell(Out* out, const ColumnPlan* plan, const ColumnBuffers* column, int64_t row,
                    bint json) noexcept nogil:
    cdef const uint8_t* data
    cdef size_t size
    if plan.form != FORM_TEXT and plan.form != FORM_BYTES:
        return write_fixed(out, plan, column, row, json)
    data = column.data + column.offsets[row]
    size = <size_t> (column.offsets[row + 1] - column.offsets[row])
    if plan.form == FORM_BYTES:
        # The first of its letters may be a plus sign: that of 62, in the upper six bits.
        if plan.guarded and size and data[0] >> 2 == 62:
            if reserve(out, 1):
                return -1
            put(out, c"'")
        return write_base64(out, data, size, json or size == 0)
    return write_json_string(out, data, size) if json else write_csv_string(out, data, size, plan.guarded)


cdef int write_row(Out* out, const ColumnPlan* plans, const BlockBuffers* block, int64_t row, bint json) noexcept nogil:
    cdef int32_t i
    cdef const ColumnBuffers* column
    for i in range(block.column_count):
        column = &block.columns[i]
        if reserve(out, plans[i].prefix_bytes + 4):
            return -1
        put_raw_bytes(out, plans[i].prefix, plans[i].prefix_bytes)
        if is_present(column, row):
            if write_cell(out, &plans[i], column, row, json):
                return -1
        elif json:
            put_raw_bytes(out, b"null", 4)
    if reserve(out, 3):
        return -1
    if json:
        if block.column_count == 0:
            put(out, c'{')
        put(out, c'}')
    put(out, c'\n')
    return 0


# -- plans -------------------------------------------------------------------------------------------------------------
cdef Form form_of(object kind, bint json_form) except *:
    cdef str name = kind.name
    if kind.is_decimal:
        return FORM_DECIMAL
    if not json_form and name in ("DATE", "UNIXTIME_MICROS"):
        return FORM_DATE if name == "DATE" else FORM_TIME
    return {"BOOL": FORM_BOOL, "FLOAT": FORM_FLOAT, "DOUBLE": FORM_DOUBLE, "STRING": FORM_TEXT, "VARCHAR": FORM_TEXT,
            "BINARY": FORM_BYTES}.get(name, FORM_INTEGER)


cdef bytes prefix_of(object column, int32_t position, bint json_form):
    if not json_form:
        return b"," if position else b""
    return (b"," if position else b"{") + json.dumps(column.name, ensure_ascii=False).encode() + b":"


cdef class _Writer:
    """Writes the rows of one block. Not to be used by two threads at once."""
    cdef ColumnBlock block
    cdef bint json_form
    cdef list prefixes              # owns what the plans' prefixes point into
    cdef ColumnPlan* plans
    cdef Out out
    cdef int64_t next_row

    def __cinit__(self, ColumnBlock block not None, bint json_form, bint raw_text, bint strings_as_binary=False):
        cdef int32_t i
        cdef int64_t row
        cdef bytes prefix
        memset(&self.out, 0, sizeof(Out))
        self.block = block
        self.json_form = json_form
        self.prefixes = []
        self.next_row = 0
        self.plans = <ColumnPlan*> calloc(<size_t> block.buffers.column_count + 1, sizeof(ColumnPlan))
        if self.plans == NULL:
            raise MemoryError("not enough memory to write rows as text")
        for i, column in enumerate(block.schema):
            if column.type.is_decimal and not 0 <= column.scale <= SCALE_MAX:
                raise BadFormat(f"column {column.name!r}: a decimal cannot have scale {column.scale}")
            prefix = prefix_of(column, i, json_form)
            self.prefixes.append(prefix)
            self.plans[i].form = form_of(column.type, json_form)
            if self.plans[i].form == FORM_TEXT and strings_as_binary:
                self.plans[i].form = FORM_BYTES
            elif self.plans[i].form == FORM_TEXT:
                with nogil:
                    row = first_not_utf8(&block.buffers.columns[i], block.buffers.row_count)
                if row >= 0:
                    raise BadFormat(f"column {column.name!r}: the bytes of a string are not UTF-8",
                                    advice="--strings-as-binary, which writes all strings in base64")
            self.plans[i].guarded = not json_form and not raw_text
            self.plans[i].scale = column.scale
            self.plans[i].prefix = <const uint8_t*> PyBytes_AS_STRING(prefix)
            self.plans[i].prefix_bytes = <size_t> PyBytes_GET_SIZE(prefix)

    def __dealloc__(self):
        free(self.plans)
        free(self.out.data)
        self.plans = NULL
        self.out.data = NULL

    cdef bytes rows(self, size_t size_max):
        """The next rows, until size_max bytes are reached or the block ends; empty at its end."""
        cdef BlockBuffers* buffers = self.block.buffers
        cdef int failed = 0
        self.out.size = 0
        with nogil:
            while self.next_row < buffers.row_count and self.out.size < size_max and not failed:
                failed = write_row(&self.out, self.plans, buffers, self.next_row, self.json_form)
                self.next_row += 1
        if failed:
            raise MemoryError("not enough memory to write rows as text")
        return PyBytes_FromStringAndSize(<const char*> self.out.data, <Py_ssize_t> self.out.size)


def _pieces(ColumnBlock block not None, bint json_form, piece_bytes, bint raw_text, bint strings_as_binary):
    cdef _Writer writer = _Writer(block, json_form, raw_text, strings_as_binary)
    cdef size_t size_max
    if piece_bytes <= 0:
        raise InvalidArgument(f"invalid chunk size: {piece_bytes} bytes")
    size_max = piece_bytes
    while piece := writer.rows(size_max):
        yield piece


def jsonl(ColumnBlock block not None):
    return (<_Writer> _Writer(block, True, True)).rows(<size_t> -1)


def jsonl_pieces(ColumnBlock block not None, piece_bytes, bint strings_as_binary=False):
    return _pieces(block, True, piece_bytes, True, strings_as_binary)


def csv_text(ColumnBlock block not None, bint header=False, bint raw_text=False):
    cdef bytes rows = (<_Writer> _Writer(block, False, raw_text)).rows(<size_t> -1)
    return csv_header(block.schema, raw_text) + rows if header else rows


def csv_pieces(ColumnBlock block not None, piece_bytes, bint raw_text=False, bint strings_as_binary=False):
    return _pieces(block, False, piece_bytes, raw_text, strings_as_binary)


def csv_header(schema, bint raw_text=False):
    cdef Out out
    cdef bytes name
    cdef list names = []
    for column in schema:
        name = column.name.encode("utf-8", "replace")
        memset(&out, 0, sizeof(Out))
        try:
            if write_csv_string(&out, <const uint8_t*> PyBytes_AS_STRING(name), <size_t> PyBytes_GET_SIZE(name),
                                not raw_text):
                raise MemoryError("not enough memory to write column names")
            names.append(PyBytes_FromStringAndSize(<const char*> out.data, <Py_ssize_t> out.size))
        finally:
            free(out.data)
    return b",".join(names) + b"\n"
