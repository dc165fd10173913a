"""Encodes primary keys from Python values for lookups: a fast version of schema/keys.py. The GIL serialises callers."""

# Keys of these types have no fields, and need no Python code to find that out.
cdef frozenset NAMELESS = frozenset({int, str, bytes, list, dict, datetime.date, datetime.datetime, Decimal})


cdef class KeyEncoder:
    cdef RowLayout layout
    cdef RowScratch scratch
    cdef list described
    cdef list names
    cdef list plain             # by key column: it is an INT8 to INT64

    def __cinit__(self, RowLayout layout not None):
        self.layout = layout
        self.scratch = RowScratch()
        self.scratch.reserve(max(layout.info.column_count, 1))
        self.described = list(layout.schema.key_columns)
        self.names = [column.name for column in self.described]
        self.plain = [c.type.name in ("INT8", "INT16", "INT32", "INT64") for c in self.described]

    def encode(self, key):
        return self.encode_cells(self.cells_of(key))

    cpdef tuple cells_of(self, key):
        cdef int32_t i
        if type(key) is not tuple and type(key) not in NAMELESS:
            key = key_by_name(key, self.layout.schema)
        if not isinstance(key, (tuple, list)):
            key = (key,) if isinstance(key, (int, str)) or not isinstance(key, Mapping) else self._in_order(key)
        if len(key) != len(self.described):
            raise InvalidArgument(f"the primary key has {len(self.described)} columns, got {len(key)} values")
        return tuple([self._cell(i, key[i]) for i in range(<int32_t> len(self.described))])

    cdef list _in_order(self, by_name):
        if by_name.keys() != set(self.names):
            raise InvalidArgument(f"the primary key columns are {', '.join(self.names)}, got "
                                  f"{', '.join(map(str, by_name))}")
        return [by_name[name] for name in self.names]

    cpdef bytes encode_cells(self, tuple cells):
        cdef int32_t i
        cdef bytes cell
        if len(cells) != len(self.described):
            raise InvalidArgument(f"the primary key has {len(self.described)} columns, got {len(cells)} cells")
        # No Python code runs from here on until the key is copied: the scratch is this call's.
        for i in range(<int32_t> len(cells)):
            cell = cells[i]
            if self.layout.info.columns[i].width not in (0, len(cell)):
                raise InvalidArgument(f"key column {self.names[i]!r} has a cell of the wrong size: {len(cell)} bytes")
            self.scratch.row.cells[i] = <const uint8_t*> PyBytes_AS_STRING(cell)
            self.scratch.row.sizes[i] = <uint32_t> PyBytes_GET_SIZE(cell)
        if not encode_key(&self.layout.info, &self.scratch.row):
            raise MemoryError()
        return PyBytes_FromStringAndSize(<const char*> self.scratch.row.key, <Py_ssize_t> self.scratch.row.key_size)

    cdef bytes _cell(self, int32_t i, object value):
        cdef long long number
        cdef int overflow = 0
        cdef uint32_t width = self.layout.info.columns[i].width
        if self.plain[i] and PyLong_CheckExact(value):
            number = PyLong_AsLongLongAndOverflow(value, &overflow)
            if not overflow and (width == 8 or -(1LL << (8 * width - 1)) <= number < 1LL << (8 * width - 1)):
                return PyBytes_FromStringAndSize(<const char*> &number, width)
        if value is None:
            raise InvalidArgument(f"key column {self.described[i].name!r} cannot be NULL")
        if width == 0:
            return stored_bytes(self.described[i], -1, value)
        return stored_integer(self.described[i], -1, value).to_bytes(width, "little", signed=True)
