"""Rows of CSV and the like, found in one pass over the text. Opens nothing.

 V1  A field in quotes ends with a quote that is not doubled. Quotes within a field without them are text.
 V2  LF, CR and both end a row. Rows of nothing but empty fields are none, and so are those of blanks, unless they may be a key.
 V3  A row has as many fields as there are positions; more, if they are empty.
"""

cdef enum:
    ROW_MAX = 16777216

ROW_BYTES_MAX = ROW_MAX

ctypedef Field* FieldList


# How fields are told apart, and where reading stands.
cdef struct Form:
    uint8_t separator
    bint skip_blanks
    bint backslash
    Marks marks                 # separators, line ends, quotes; backslashes are looked for in quotes only


cdef void start_at(Form* form, const uint8_t* at) noexcept nogil:
    form.marks.set.a, form.marks.set.b, form.marks.set.c, form.marks.set.d = form.separator, c'\n', c'\r', c'"'
    look_from(&form.marks, at)


cdef const uint8_t* behind_quotes(Form* form, const uint8_t* text, const uint8_t* at, const uint8_t* end, Field* field,
                                  RowFault* fault) noexcept nogil:
    """A field from behind its opening quote on: what ends it, or NULL."""
    cdef const uint8_t* first = at
    cdef uint32_t flags = FIELD_QUOTED
    field.at, field.size = <uint32_t> (first - text), 0
    while True:
        at = next_mark(&form.marks)
        while at < end and at[0] != c'"':
            at = next_mark(&form.marks)
        if at >= end:
            fault[0] = ROW_OPEN_QUOTE
            return NULL
        if form.backslash:
            if not is_escaped(first, at):
                break
            flags |= FIELD_ESCAPED
        elif at[1] == c'"' and at + 1 < end:
            next_mark(&form.marks)
            flags |= FIELD_ESCAPED
        else:
            break
    if form.backslash and memchr(first, c'\\', <size_t> (at - first)) != NULL:
        flags |= FIELD_ESCAPED
    field.size = <uint32_t> (at - first) | flags
    first = next_mark(&form.marks)
    at += 1
    while at < first and at[0] == c' ':
        at += 1
    if at != first or at[0] == c'"':
        fault[0] = ROW_BEHIND_QUOTE
        return NULL
    return at


cdef bint is_escaped(const uint8_t* first, const uint8_t* at) noexcept nogil:
    """Whether an odd number of backslashes stands before it."""
    cdef const uint8_t* before = at
    while before > first and (before - 1)[0] == c'\\':
        before -= 1
    return (at - before) & 1


cdef inline const uint8_t* next_field(Form* form, const uint8_t* text, const uint8_t* at, const uint8_t* end, Field* field,
                                      RowFault* fault) noexcept nogil:
    """The field that begins at `at`. Returns the mark that ends it, which is `end` for the last one; NULL: a fault."""
    cdef const uint8_t* mark = next_mark(&form.marks)
    if form.skip_blanks:
        while at < mark and at[0] == c' ':
            at += 1
    if mark[0] == c'"':
        if mark == at and mark < end:
            return behind_quotes(form, text, at + 1, end, field, fault)
        while mark[0] == c'"':                  # 5" pipe
            mark = next_mark(&form.marks)
    field.at, field.size = <uint32_t> (at - text), <uint32_t> (mark - at)
    return mark


cdef bint is_empty(const uint8_t* at, const uint8_t* end, uint8_t separator, bint is_blank_empty) noexcept nogil:
    """Whether a row has nothing but separators, and blanks where they count as nothing."""
    while at < end and (at[0] == separator or (is_blank_empty and (at[0] == c' ' or at[0] == c'\t'))):
        at += 1
    return at == end


cdef class CsvRows(TextRows):
    cdef int32_t position_count
    cdef FieldList* targets         # where the fields of each position go
    cdef Field* left_out            # where those go that no column wants
    cdef Form form
    cdef bint short_rows
    cdef bint is_blank_empty        # no row has nothing but blanks: its key would be missing

    def __cinit__(self, schema, positions, bytes separator not None, *, bint skip_blanks=False, bint backslash=False,
                  bint short_rows=False):
        cdef int32_t i
        if sorted(position for position in positions if position >= 0) != list(range(self.column_count)):
            raise InternalError(f"field positions {positions} do not match {self.column_count} columns")
        self.position_count = <int32_t> len(positions)
        self.targets = <FieldList*> calloc(<size_t> self.position_count + 1, sizeof(FieldList))
        self.left_out = <Field*> calloc(<size_t> self.group_rows, sizeof(Field))
        if self.targets == NULL or self.left_out == NULL:
            raise MemoryError("not enough memory to read rows")
        for i, position in enumerate(positions):
            self.targets[i] = self.left_out if position < 0 else self.fields + <size_t> position * <size_t> self.group_rows
        self.form.separator = separator[0]
        self.form.skip_blanks, self.form.backslash, self.short_rows = skip_blanks, backslash, short_rows
        self.is_blank_empty = any(not column.type.is_binary for column in schema.key_columns or schema)

    def __init__(self, *args, **named):
        pass

    def __dealloc__(self):
        free(self.targets)
        free(self.left_out)

    cdef const uint8_t* _surplus(self, Form* form, const uint8_t* at, const uint8_t* end) noexcept nogil:
        """Fields behind the last that has a name, which must be empty. Returns what ends the row, or NULL."""
        cdef const uint8_t* text = self.window.data
        cdef int32_t number = self.position_count
        cdef Field field
        while at < end and at[0] == self.form.separator:
            at = next_field(form, text, at + 1, end, &field, &self.row_fault)
            if at != NULL and not is_empty(text + field.at, text + field.at + (field.size & FIELD_SIZE), c' ', True):
                self.row_fault = ROW_MORE_FIELDS
                at = NULL
            if at == NULL:
                self.fault_column, self.fault_field = number, field
                return NULL
            number += 1
        return at

    cdef const uint8_t* _lacking(self, int32_t number, int32_t row, const uint8_t* first, const uint8_t* at,
                                 const uint8_t* end) noexcept nogil:
        """The row ends behind so many fields. Returns what ends it, or NULL."""
        cdef int32_t i
        if not is_empty(first, at, self.form.separator, True) and (not self.short_rows or at == end):
            self.row_fault = ROW_CUT if at == end else ROW_FEWER_FIELDS
            self.fault_column = number
            self.fault_field.at, self.fault_field.size = <uint32_t> (at - self.window.data), 0
            return NULL
        for i in range(number, self.position_count):
            self.targets[i][row].size = 0
        return at

    cdef void find_rows(self) noexcept nogil:
        cdef const uint8_t* text = self.window.data
        cdef const uint8_t* end = text + self.window.size
        cdef const uint8_t* first = text + self.next
        cdef const uint8_t* at
        cdef int32_t row = 0, number = 0, count = self.position_count
        cdef uint8_t separator = self.form.separator
        cdef Form form = self.form
        start_at(&form, first)
        while row < self.group_rows and first < end:
            at = first - 1
            for number in range(count):
                at = next_field(&form, text, at + 1, end, &self.targets[number][row], &self.row_fault)
                if at == NULL:
                    self.fault_column, self.fault_field = number, self.targets[number][row]
                    break
                if at[0] != separator or at == end:
                    if number + 1 < count:
                        at = self._lacking(number + 1, row, first, at, end)
                    break
            else:
                at = self._surplus(&form, at, end)
            if not self.ended and (at == end or self.row_fault == ROW_OPEN_QUOTE or self.row_fault == ROW_CUT
                                   or (at != NULL and at + 1 == end and at[0] == c'\r')):
                # Its end may come with more text. CR may be half of a line end.
                self.row_fault = ROW_FOUND
                if end - first > ROW_MAX:
                    self.row_fault = ROW_OPEN_QUOTE if at == NULL else ROW_LONG
                break
            if at == NULL:
                break
            self.starts[row] = <uint32_t> (first - text)
            row += not ((first[0] == separator or first[0] <= c' ')
                        and is_empty(first, at, separator, self.is_blank_empty or number + 1 < count))
            first = at
            if at < end:
                first += 1
                if at[0] == c'\r' and first[0] == c'\n' and first < end:
                    next_mark(&form.marks)
                    first += 1
        self.starts[row] = <uint32_t> (first - text)
        self.next = self.starts[0]              # An error names the line of its row, not an empty one before it.
        self.found_end = self.starts[row]
        self.row_count = row
        if row:
            self.row_fault = ROW_FOUND          # it is reported when that row is the next one


def first_rows(bytes text not None, bytes separator not None, int32_t count, bint skip_blanks=False):
    cdef bytes padded = text + b"\n" + bytes(WINDOW_PADDING)
    cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(padded)
    cdef const uint8_t* end = data + PyBytes_GET_SIZE(text)
    cdef const uint8_t* at = data
    cdef const uint8_t* first
    cdef Field field
    cdef Form form
    cdef RowFault fault = ROW_FOUND
    cdef int64_t line = 1
    cdef list rows = [], fields
    form.separator, form.skip_blanks, form.backslash = separator[0], skip_blanks, False
    start_at(&form, at)
    while at < end and len(rows) < count:
        fields, first = [], at
        at -= 1
        while True:
            at = next_field(&form, data, at + 1, end, &field, &fault)
            if at == NULL:
                return rows
            fields.append(PyBytes_FromStringAndSize(<const char*> data + field.at, field.size & FIELD_SIZE))
            if at == end or at[0] != form.separator:
                break
        if at < end:
            at += 1
            if at[0] == c'\n' and at < end and (at - 1)[0] == c'\r':
                next_mark(&form.marks)
                at += 1
        rows.append((line, at - data, fields))
        line += line_ends(first, <size_t> (at - first))
    return rows
