"""Rows as Kudu's tools print them: `(int32 id=1, string name="x")`. Pure: a block in, lines out, written without the GIL.

schema/cell_text.py says what a cell looks like, and is what tests compare with.
"""

cdef enum:
    # Of the years 1 to 9999, in days since 1970.
    DAY_FIRST = -719162
    DAYS_BEFORE_1970 = 719468       # since 0000-03-01, where a year begins whose leap day is its last
    DAYS_AN_ERA = 146097            # of 400 years
    NUMBER_BYTES_MAX = 96

cdef int64_t MICROS_A_DAY = 86400000000

cdef struct KuduTextPlan:
    Form form
    const uint8_t* head             # `, int32 id=`; borrowed from _KuduTextWriter.heads
    size_t head_bytes

cdef dict _FORMS = {"BOOL": FORM_BOOL, "FLOAT": FORM_FLOAT, "DOUBLE": FORM_DOUBLE, "DATE": FORM_DATE,
                    "UNIXTIME_MICROS": FORM_TIME, "STRING": FORM_TEXT, "VARCHAR": FORM_TEXT, "BINARY": FORM_BYTES}


cdef inline void print_raw(ByteBuffer* out, const char* text, size_t size) noexcept nogil:
    buffer_append(out, <const uint8_t*> text, size)


# -- text --------------------------------------------------------------------------------------------------------------
cdef inline const char* named_escape(uint8_t byte) noexcept nogil:
    if byte == c'\n':
        return b"\\n"
    if byte == c'\r':
        return b"\\r"
    if byte == c'\t':
        return b"\\t"
    if byte == c'"':
        return b'\\"'
    if byte == c"'":
        return b"\\'"
    if byte == c'\\':
        return b"\\\\"
    return NULL


cdef inline bint is_hex(uint8_t byte) noexcept nogil:
    return c'0' <= byte <= c'9' or c'a' <= byte <= c'f' or c'A' <= byte <= c'F'


cdef void print_text(ByteBuffer* out, const uint8_t* data, size_t size, bint is_binary) noexcept nogil:
    """Control characters in octal; of binary cells all that is not ASCII in hexadecimal, and the digits behind such an
    escape, which would be read as a part of it."""
    cdef size_t at = 0, first
    cdef uint8_t byte
    cdef bint after_hex = False
    cdef const char* escape
    cdef char[8] number
    print_raw(out, b'"', 1)
    while at < size:
        first = at
        while at < size and 0x20 <= data[at] and (data[at] < 0x7F or (data[at] > 0x7F and not is_binary)) \
                and named_escape(data[at]) == NULL and not (after_hex and is_hex(data[at])):
            at += 1
            after_hex = False
        buffer_append(out, data + first, at - first)
        if at == size:
            break
        byte = data[at]
        escape = named_escape(byte)
        if escape != NULL:
            print_raw(out, escape, 2)
            after_hex = False
        elif is_binary:
            snprintf(number, sizeof(number), b"\\x%02x", <unsigned int> byte)
            print_raw(out, number, 4)
            after_hex = True
        else:
            snprintf(number, sizeof(number), b"\\%03o", <unsigned int> byte)
            print_raw(out, number, 4)
        at += 1
    print_raw(out, b'"', 1)


# -- numbers -----------------------------------------------------------------------------------------------------------
cdef int real_text(double value, int digits, char* text) noexcept nogil:
    """As printf's %g. The decimal separator is the locale's, which strtod() expects."""
    return snprintf(text, NUMBER_BYTES_MAX, b"%.*g", digits, value)


cdef int use_decimal_point(char* text, int size) noexcept nogil:
    """Replace the locale's separator, which is a comma or a character of several bytes. Returns the new size."""
    cdef int i, kept = 0
    for i in range(size):
        if text[i] != c',' and <unsigned char> text[i] < 0x80:
            text[kept] = text[i]
            kept += 1
        elif text[kept - 1] != c'.':        # A digit comes before any separator.
            text[kept] = c'.'
            kept += 1
    return kept


cdef void print_real(ByteBuffer* out, double value, bint is_single) noexcept nogil:
    """Few digits where they give the number back, else many."""
    cdef char[NUMBER_BYTES_MAX] text
    cdef int size
    if isnan(value):
        print_raw(out, b"-nan" if signbit(value) else b"nan", 4 if signbit(value) else 3)
        return
    size = real_text(value, 6 if is_single else 15, text)
    if is_single:
        if strtof(text, NULL) != <float> value:
            size = real_text(value, 8, text)
    elif strtod(text, NULL) != value:
        size = real_text(value, 17, text)
    print_raw(out, text, <size_t> use_decimal_point(text, size))


cdef void put_unscaled_decimal(ByteBuffer* out, const uint8_t* cell, uint32_t width) noexcept nogil:
    """The number without its point, and its width. Of one above 64 bits Kudu prints three groups of digits, without the
    zeros in front of the second."""
    cdef uint8_t[NUMBER_BYTES_MAX] text
    cdef size_t size = <size_t> write_decimal(cell, width, 0, text)
    cdef size_t sign = 1 if text[0] == c'-' else 0
    cdef size_t digits = size - sign, at
    cdef char[8] end
    if digits > 20 or (digits == 20 and is_above_64_bits(text + sign)):
        print_raw(out, <const char*> text, sign)
        if digits == 20:
            print_raw(out, b"0", 1)
        else:
            print_raw(out, <const char*> text + sign, digits - 20)
        at = size - 20
        while at < size - 2 and text[at] == c'0':
            at += 1
        print_raw(out, <const char*> text + at, size - at)
    else:
        print_raw(out, <const char*> text, size)
    print_raw(out, end, <size_t> snprintf(end, sizeof(end), b"_D%u", 8 * width))


cdef bint is_above_64_bits(const uint8_t* digits) noexcept nogil:
    """Of a number of 20 digits."""
    cdef const char* greatest = b"18446744073709551615"
    cdef int i
    for i in range(20):
        if digits[i] != <uint8_t> greatest[i]:
            return digits[i] > <uint8_t> greatest[i]
    return False


cdef int day_text(int64_t days, char* text) noexcept nogil:
    """Year, month and day; the year is not padded."""
    cdef int64_t since = days + DAYS_BEFORE_1970
    cdef int64_t era = since // DAYS_AN_ERA if since >= 0 else -((DAYS_AN_ERA - 1 - since) // DAYS_AN_ERA)
    cdef int64_t day = since - era * DAYS_AN_ERA
    cdef int64_t year = (day - day // 1460 + day // 36524 - day // 146096) // 365
    cdef int64_t month
    day -= 365 * year + year // 4 - year // 100             # of the year, which begins in March
    month = (5 * day + 2) // 153
    day -= (153 * month + 2) // 5
    return snprintf(text, NUMBER_BYTES_MAX, b"%lld-%02d-%02d", <long long> (400 * era + year + (month >= 10)),
                    <int> (month + 3 if month < 10 else month - 9), <int> day + 1)


cdef void put_calendar(ByteBuffer* out, bint is_time, int64_t value) noexcept nogil:
    cdef char[NUMBER_BYTES_MAX] text
    cdef int size
    cdef int64_t days = value, left
    cdef int second
    if is_time:
        days = value // MICROS_A_DAY
        left = value - days * MICROS_A_DAY
        if left < 0:
            days -= 1
            left += MICROS_A_DAY
        second = <int> (left // 1000000)
        size = day_text(days, text)
        size += snprintf(text + size, <size_t> (NUMBER_BYTES_MAX - size), b"T%02d:%02d:%02d.%06dZ",
                         second // 3600, second // 60 % 60, second % 60, <int> (left % 1000000))
    elif DAY_FIRST <= days <= DAY_LAST:
        size = day_text(days, text)
    else:
        size = snprintf(text, NUMBER_BYTES_MAX, b"value %lld out of range for DATE type", <long long> days)
    print_raw(out, text, <size_t> size)


# -- rows --------------------------------------------------------------------------------------------------------------
cdef void print_fixed(ByteBuffer* out, Form form, const ColumnBuffers* column, int64_t row) noexcept nogil:
    cdef const uint8_t* cell = column.values + row * column.width
    cdef uint8_t* room
    cdef float single
    cdef double real
    if form == FORM_INTEGER:
        room = buffer_room(out, NUMBER_TEXT_BYTES_MAX)
        if room != NULL:
            out.size += <size_t> write_int64(integer_cell(column, row), room)
    elif form == FORM_BOOL:
        print_raw(out, b"true" if cell[0] else b"false", 4 if cell[0] else 5)
    elif form == FORM_FLOAT:
        memcpy(&single, cell, 4)
        print_real(out, single, True)
    elif form == FORM_DOUBLE:
        memcpy(&real, cell, 8)
        print_real(out, real, False)
    elif form == FORM_DECIMAL:
        put_unscaled_decimal(out, cell, column.width)
    else:
        put_calendar(out, form == FORM_TIME, integer_cell(column, row))


cdef void put_row_text(ByteBuffer* out, const KuduTextPlan* plans, const BlockBuffers* block, int64_t row) noexcept nogil:
    cdef int32_t i
    cdef const ColumnBuffers* column
    if block.column_count == 0:
        print_raw(out, b"(", 1)
    for i in range(block.column_count):
        column = &block.columns[i]
        buffer_append(out, plans[i].head, plans[i].head_bytes)
        if column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1:
            print_raw(out, b"NULL", 4)
        elif plans[i].form == FORM_TEXT or plans[i].form == FORM_BYTES:
            print_text(out, column.data + column.offsets[row], <size_t> (column.offsets[row + 1] - column.offsets[row]),
                       plans[i].form == FORM_BYTES)
        else:
            print_fixed(out, plans[i].form, column, row)
    print_raw(out, b")\n", 2)


cdef class _KuduTextWriter:
    """Writes the rows of one block. Not to be used by two threads at once."""
    cdef ColumnBlock block
    cdef list heads                 # owns what the plans refer to
    cdef KuduTextPlan* plans
    cdef ByteBuffer out
    cdef int64_t next_row

    def __cinit__(self, ColumnBlock block not None):
        cdef int32_t i
        cdef bytes head
        self.block = block
        self.heads = []
        self.plans = <KuduTextPlan*> calloc(<size_t> block.buffers.column_count + 1, sizeof(KuduTextPlan))
        if self.plans == NULL:
            raise MemoryError("not enough memory to write rows as text")
        for i, column in enumerate(block.schema):
            head = f"{', ' if i else '('}{type_name(column)} {column.name}=".encode("utf-8", "surrogateescape")
            self.heads.append(head)
            self.plans[i].form = FORM_DECIMAL if column.type.is_decimal else _FORMS.get(column.type.name, FORM_INTEGER)
            self.plans[i].head = <const uint8_t*> PyBytes_AS_STRING(head)
            self.plans[i].head_bytes = <size_t> PyBytes_GET_SIZE(head)

    def __dealloc__(self):
        free(self.plans)
        buffer_free(&self.out)

    cdef bytes rows(self, size_t size_max):
        """The next rows, until size_max bytes are reached or the block ends; empty at its end."""
        cdef BlockBuffers* buffers = self.block.buffers
        self.out.size = 0
        with nogil:
            while self.next_row < buffers.row_count and self.out.size < size_max and not self.out.failed:
                put_row_text(&self.out, self.plans, buffers, self.next_row)
                self.next_row += 1
        if self.out.failed:
            raise MemoryError("not enough memory to write rows as text")
        return PyBytes_FromStringAndSize(<const char*> self.out.data, <Py_ssize_t> self.out.size)


def kudu_text_pieces(ColumnBlock block not None, piece_bytes):
    cdef _KuduTextWriter writer = _KuduTextWriter(block)
    if piece_bytes <= 0:
        raise InvalidArgument(f"invalid chunk size: {piece_bytes} bytes")
    while piece := writer.rows(piece_bytes):
        yield piece
