"""Rows of JSON, found in one pass over the text. Opens nothing.

 J1  Names are compared as they are written, escapes and all: what the same name in other writing means is asked again.
 J2  Most objects have their names in the order of the one before: the next name of that one is tried first.
"""

cdef enum:
    SHOWN_BYTES = 40                # of a text that is no JSON
    LEFT_OUT = -1

cdef enum Outside:
    OUTSIDE_BEFORE                  # nothing was read yet
    OUTSIDE_LINES                   # objects stand by themselves
    OUTSIDE_ARRAY
    OUTSIDE_BEHIND                  # behind the array's end


cdef struct Key:
    const uint8_t* name
    size_t size
    int32_t column


cdef inline bint is_space(uint8_t byte) noexcept nogil:
    return byte == c' ' or byte == c'\n' or byte == c'\r' or byte == c'\t'


cdef inline const uint8_t* behind_spaces(const uint8_t* at, const uint8_t* end) noexcept nogil:
    while at < end and is_space(at[0]):
        at += 1
    return at


cdef class JsonRows(TextRows):
    cdef Key* keys
    cdef int32_t key_count
    cdef int32_t expected           # the key that comes next if names keep their order
    cdef int64_t* seen              # for each column the last row that has it
    cdef int64_t row_number         # of all rows looked at
    cdef Outside outside
    cdef Marks marks                # quotes, backslashes, line ends

    def __cinit__(self, schema):
        cdef int32_t i
        self.seen = <int64_t*> calloc(<size_t> self.column_count + 1, sizeof(int64_t))
        if self.seen == NULL:
            raise MemoryError("not enough memory to read rows")
        self.marks.set.a, self.marks.set.b, self.marks.set.c, self.marks.set.d = c'"', c'\\', c'\n', c'\n'
        for i in range(self.column_count):
            self.plans[i].json = True

    def __init__(self, *args, **named):
        pass

    def __dealloc__(self):
        free(self.keys)
        free(self.seen)

    def add_key(self, bytes key not None, int32_t column):
        cdef Key* keys = <Key*> realloc(self.keys, <size_t> (self.key_count + 1) * sizeof(Key))
        if keys == NULL:
            raise MemoryError("not enough memory to read rows")
        if not LEFT_OUT <= column < self.column_count:
            raise InternalError(f"column {column} is out of range")
        self.kept.append(key)
        self.keys = keys
        keys[self.key_count].name = <const uint8_t*> PyBytes_AS_STRING(key)
        keys[self.key_count].size = <size_t> PyBytes_GET_SIZE(key)
        keys[self.key_count].column = column
        self.key_count += 1

    # -- faults ----------------------------------------------------------------------------------------------------
    cdef const uint8_t* _stop(self, const uint8_t* at, const uint8_t* end) noexcept nogil:
        """What is at `at` is no JSON, or the text ends there."""
        self.row_fault = ROW_CUT if at >= end else ROW_SYNTAX
        self.fault_field.at = <uint32_t> (at - self.window.data)
        self.fault_field.size = <uint32_t> min(<Py_ssize_t> SHOWN_BYTES, end - at) if at < end else 0
        return NULL

    # -- values ----------------------------------------------------------------------------------------------------
    cdef inline const uint8_t* _string(self, const uint8_t* at, const uint8_t* end, Field* out) noexcept nogil:
        """From its opening quote on. Returns what is behind the closing one, or NULL."""
        cdef const uint8_t* first = at + 1
        cdef uint32_t flags = FIELD_QUOTED
        cdef const uint8_t* mark = next_mark(&self.marks)
        while mark < at:
            mark = next_mark(&self.marks)       # line ends before it
        mark = next_mark(&self.marks)
        while mark[0] != c'"':
            if mark + 1 >= end:
                return self._stop(end, end)
            if mark[0] == c'\n':
                return self._stop(mark, end)
            flags |= FIELD_ESCAPED
            if mark[1] == c'"' or mark[1] == c'\\':
                next_mark(&self.marks)
            mark = next_mark(&self.marks)
        out.at, out.size = <uint32_t> (first - self.window.data), <uint32_t> (mark - first) | flags
        return mark + 1

    cdef const uint8_t* _nested(self, const uint8_t* at, const uint8_t* end) noexcept nogil:
        """An object or array within a row. Returns what is behind it, or NULL."""
        cdef int32_t depth = 0
        cdef Field ignored
        while at < end:
            if at[0] == c'"':
                at = self._string(at, end, &ignored)
                if at == NULL:
                    return NULL
                continue
            depth += (at[0] == c'{' or at[0] == c'[') - (at[0] == c'}' or at[0] == c']')
            at += 1
            if depth == 0:
                return at
        return self._stop(end, end)

    cdef inline const uint8_t* _value(self, const uint8_t* at, const uint8_t* end, Field* out) noexcept nogil:
        cdef const uint8_t* first = at
        if at[0] == c'"' and at < end:
            return self._string(at, end, out)
        if at[0] == c'{' or at[0] == c'[':
            at = self._nested(at, end)
            if at == NULL:
                return NULL
        else:
            while at < end and at[0] != c',' and at[0] != c'}' and at[0] != c']' and not is_space(at[0]):
                at += 1
            if at == end or at == first:
                return self._stop(at, end)
        out.at, out.size = <uint32_t> (first - self.window.data), <uint32_t> (at - first)
        if at - first == 4 and memcmp(first, b"null", 4) == 0:
            out.size = 0
        return at

    # -- rows ------------------------------------------------------------------------------------------------------
    cdef inline const Key* _key_of(self, const Field* name) noexcept nogil:
        """NULL: it is new."""
        cdef const uint8_t* text = self.window.data + name.at
        cdef size_t size = name.size & FIELD_SIZE
        cdef int32_t i, number = self.expected
        for i in range(self.key_count):
            if number >= self.key_count:
                number = 0
            if self.keys[number].size == size and memcmp(self.keys[number].name, text, size) == 0:
                self.expected = number + 1
                return &self.keys[number]
            number += 1
        return NULL

    cdef const uint8_t* _object(self, const uint8_t* at, const uint8_t* end, int32_t row) noexcept nogil:
        """From its brace on. Returns what is behind it, or NULL."""
        cdef Field name, value
        cdef const Key* key
        memset(&name, 0, sizeof(Field))
        cdef int32_t found = 0, i
        self.row_number += 1
        self.expected = 0
        at = behind_spaces(at + 1, end)
        while at < end and at[0] == c'"':
            at = self._string(at, end, &name)
            if at == NULL:
                return NULL
            at = behind_spaces(at, end)
            if at == end or at[0] != c':':
                return self._stop(at, end)
            at = self._value(behind_spaces(at + 1, end), end, &value)
            if at == NULL:
                return NULL
            key = self._key_of(&name)
            if key == NULL or (key.column >= 0 and self.seen[key.column] == self.row_number):
                self.row_fault = ROW_NEW_KEY if key == NULL else ROW_SAME_KEY
                self.fault_column, self.fault_field = 0 if key == NULL else key.column, name
                return NULL
            if key.column >= 0:
                self.seen[key.column] = self.row_number
                self.fields[<size_t> key.column * <size_t> self.group_rows + <size_t> row] = value
                found += 1
            at = behind_spaces(at, end)
            if at < end and at[0] == c',':
                at = behind_spaces(at + 1, end)
            elif at == end or at[0] != c'}':
                return self._stop(at, end)
        if at == end or at[0] != c'}':
            return self._stop(at, end)
        if found < self.column_count:
            for i in range(self.column_count):
                if self.seen[i] != self.row_number:
                    self.fields[<size_t> i * <size_t> self.group_rows + <size_t> row].size = 0
        return at + 1

    cdef const uint8_t* _next_object(self, const uint8_t* at, const uint8_t* end) noexcept nogil:
        """Its brace; `end`: there is none; NULL: there is something else."""
        at = behind_spaces(at, end)
        if self.outside == OUTSIDE_BEFORE and at < end:
            self.outside = OUTSIDE_ARRAY if at[0] == c'[' else OUTSIDE_LINES
            at += at[0] == c'['
        while self.outside == OUTSIDE_ARRAY and at < end and (is_space(at[0]) or at[0] == c',' or at[0] == c']'):
            if at[0] == c']':
                self.outside = OUTSIDE_BEHIND
            at += 1
        at = behind_spaces(at, end)
        if at == end or (at[0] == c'{' and self.outside != OUTSIDE_BEHIND):
            return at
        self._stop(at, end)
        self.row_fault = ROW_NO_OBJECT
        return NULL

    cdef void find_rows(self) noexcept nogil:
        cdef const uint8_t* text = self.window.data
        cdef const uint8_t* end = text + self.window.size
        cdef const uint8_t* first = text + self.next
        cdef const uint8_t* at
        cdef int32_t row = 0
        cdef Outside outside
        look_from(&self.marks, first)
        while row < self.group_rows:
            outside = self.outside
            at = self._next_object(first, end)
            if row and (at == NULL or at == end):
                self.outside = outside              # what stands between here and there is read again
                break
            first = text + self.fault_field.at if at == NULL else at
            if row == 0:
                self.next = <size_t> (first - text)
            if at == NULL or at == end:
                break
            self.starts[row] = <uint32_t> (first - text)
            at = self._object(first, end, row)
            if at == NULL:
                if self.row_fault == ROW_CUT and not self.ended:
                    self.row_fault = ROW_LONG if end - first > ROW_MAX else ROW_FOUND
                break
            first = at
            row += 1
        self.starts[row] = <uint32_t> (first - text)
        self.found_end = self.starts[row]
        self.row_count = row
        if row:
            self.row_fault = ROW_FOUND          # it is reported when that row is the next one
