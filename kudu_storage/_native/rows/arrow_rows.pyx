"""Arrow streams as row operations: no Python per row. The producer's buffers are read in place and never changed.

- An array is released before the next one is asked for, and the stream when this object goes.
- A value that does not fit is an error of its row; nothing of that row is in the batch.
- A column of a type that does not fit is refused at the first array in which it has a value. Libraries have to guess
  the type of a column without values: pandas takes an empty column of a CSV file for doubles.
- Inserts leave the auto-incrementing column to the servers, also when the stream has it.
- Cells that no write may store (schema/cell_rules.py) pass as the keys of updates and deletes, and in a column that a
  scan has marked, so that copies and restores are exact. Another library may keep the mark on new values, so its
  streams and all files warn.
- Times without a zone are refused as in schema/cell_rules.py. The streams of SQL, files and backups have them in UTC.
What fits what: arrow_plans. How cells are read: arrow_cells.
"""

_FAULTS = {FAULT_RANGE: "is out of range", FAULT_NULL: "is NULL, and the column is not nullable",
           FAULT_TOO_LARGE: "is larger than the maximum cell size", FAULT_TOO_LONG: "has too many characters",
           FAULT_INEXACT: "would lose digits", FAULT_FRACTION: "does not fit: it is not an integer",
           FAULT_NAN: "does not fit: only NULL can represent a missing value",
           FAULT_INDEX: "is not in its dictionary", FAULT_UNREADABLE: OUTSIDE_CALENDAR}

# Of the last stream: the tablet's columns, its shape, its plans before they point at an array, its fields. Streams of one
# shape tend to follow each other, and planning costs more than encoding a hundred rows. Replaced as a whole.
cdef tuple _last_planned = (None, None, None, None)


cdef bint has_values(const ArrowArray* parent, int64_t child) noexcept nogil:
    """Whether any row of a struct array has a value in that column. Works for every type."""
    cdef const ArrowArray* column = parent.children[child]
    cdef int64_t at, first = parent.offset + column.offset
    cdef const uint8_t* validity
    if column.null_count == 0 or column.n_buffers == 0 or column.buffers[0] == NULL:
        return parent.length > 0
    validity = <const uint8_t*> column.buffers[0]
    for at in range(first, first + parent.length):
        if (validity[at >> 3] >> (at & 7)) & 1:
            return True
    return False


cdef class ArrowRows:
    cdef ArrowArrayStream stream
    cdef ArrowSchema schema
    cdef ArrowArray array
    cdef Plan* plans
    cdef Rows at                    # in the array in hand
    cdef int32_t column_count
    cdef list described
    cdef dict fields                # by position of the tablet's column
    cdef list misfits               # positions of the columns whose Arrow type does not fit
    cdef int64_t rows_before        # of the arrays before it
    cdef bint ended
    cdef object source              # its `error`, where it has one, is what ended the stream

    def __cinit__(self, data, RowBatch batch not None, int32_t op):
        cdef ArrowArrayStream* given
        memset(&self.stream, 0, sizeof(ArrowArrayStream))
        memset(&self.schema, 0, sizeof(ArrowSchema))
        memset(&self.array, 0, sizeof(ArrowArray))
        memset(&self.at, 0, sizeof(Rows))
        self.described = batch.described
        self.fields = {}
        self.misfits = []
        self.column_count = batch.column_count
        self.plans = <Plan*> calloc(<size_t> batch.column_count + 1, sizeof(Plan))
        if self.plans == NULL:
            raise MemoryError()
        self.at.plans, self.at.column_count, self.at.op = self.plans, self.column_count, op
        capsule = exported(data)
        self.source = data
        given = <ArrowArrayStream*> PyCapsule_GetPointer(capsule, "arrow_array_stream")
        if given.release == NULL:
            raise InvalidArgument("the Arrow stream was consumed already")
        self.stream = given[0]
        given.release = NULL        # moved
        self._read_schema()

    def __dealloc__(self):
        if self.array.release != NULL:
            self.array.release(&self.array)
        if self.schema.release != NULL:
            self.schema.release(&self.schema)
        if self.stream.release != NULL:
            self.stream.release(&self.stream)
        free(self.plans)

    @property
    def rows(self):
        return self.rows_before + self.at.next

    # -- the schema ------------------------------------------------------------------------------------------------
    cdef int _read_schema(self) except -1:
        global _last_planned
        cdef int status
        cdef size_t plans_bytes = <size_t> self.column_count * sizeof(Plan)
        with nogil:
            status = self.stream.get_schema(&self.stream, &self.schema)
        if status:
            raise self._stream_error(status)
        if self.schema.format == NULL or (<bytes> self.schema.format) != b"+s":
            raise InvalidArgument("the Arrow stream has no columns")
        shape = self._shape()
        described, planned_shape, plans, fields = _last_planned
        if described is self.described and shape == planned_shape:
            memcpy(self.plans, <const char*> <bytes> plans, plans_bytes)
            self.fields = fields
            return 0
        self._plan_columns()
        if shape is not None and not self.misfits:
            _last_planned = self.described, shape, PyBytes_FromStringAndSize(<char*> self.plans, plans_bytes), self.fields
        return 0

    cdef list _shape(self):
        """All that the plans depend on besides the tablet's columns. None: a column has more to it than its format."""
        cdef list shape = [self.at.op, self._knows_zone()]
        cdef const ArrowSchema* child
        cdef int64_t i
        for i in range(self.schema.n_children):
            child = self.schema.children[i]
            if child.name == NULL or child.format == NULL or child.metadata != NULL or child.dictionary != NULL:
                return None
            shape.append((<bytes> child.name, <bytes> child.format, child.flags))
        return shape

    cdef int _plan_columns(self) except -1:
        cdef int32_t position
        cdef int64_t i
        cdef dict positions = {c.name: n for n, c in enumerate(self.described)}
        for i in range(self.schema.n_children):
            field = field_of(self.schema.children[i])
            if field.name not in positions:
                if is_nameless_index(field.name):
                    continue
                raise InvalidArgument(f"no column named {field.name!r}", advice=f"one of {', '.join(positions)}")
            position = positions[field.name]
            if position in self.fields:
                raise InvalidArgument(f"the Arrow stream has two columns named {field.name!r}")
            self.fields[position] = field
            if self._is_numbered_by_servers(self.described[position]):
                continue
            plan_column(&self.plans[position], self.described[position], field, i)
            if self.plans[position].source == SOURCE_NONE or self._lacks_zone(position):
                self.plans[position].source, self.plans[position].index_width = SOURCE_NULL, 0
                self.misfits.append(position)
        self._check_columns()
        return 0

    cdef bint _knows_zone(self) except -1:
        return is_local_time_utc() or type(self.source).__module__.startswith("kudu_storage.")

    cdef bint _lacks_zone(self, int32_t i) except -1:
        format = self.fields[i].format
        return self.described[i].type.name == "UNIXTIME_MICROS" and is_time(format) and not format[4:] \
            and not self._knows_zone()

    cdef bint _is_numbered_by_servers(self, object column) except -1:
        return column.auto_incrementing and self.at.op in (RowOp.INSERT, RowOp.INSERT_IGNORE)

    cdef int _check_columns(self) except -1:
        """What every row would be refused for is refused once."""
        cdef int32_t i
        op = RowOp(self.at.op)
        for i, column in enumerate(self.described):
            there = self.plans[i].source != SOURCE_NONE
            if self._is_numbered_by_servers(column):
                continue
            if not there and column.auto_incrementing:
                raise InvalidArgument(f"the Arrow stream has no column {column.name!r}, which identifies a row in a table "
                                      "with a non-unique key", advice="insert the rows, so that the servers number them")
            if not there and (column.is_key or (op.is_insert and not column.nullable and column.write_default is None)):
                raise InvalidArgument(f"the Arrow stream lacks the required column {column.name!r}")
            if there and op.is_delete and not column.is_key:
                raise InvalidArgument(f"a delete takes only key columns, not {column.name!r}")
        return 0

    cdef object _stream_error(self, int status):
        """The exception itself where the stream is one of ours; others leave no more than a text."""
        error = getattr(self.source, "error", None)
        if isinstance(error, BaseException):
            return error
        cdef const char* text = self.stream.get_last_error(&self.stream)
        words = (<bytes> text).decode("utf-8", "replace") if text != NULL else f"error {status}"
        return InvalidArgument(f"the Arrow stream failed: {words}", intact=f"{self.rows} rows before")

    # -- rows ------------------------------------------------------------------------------------------------------
    def stop(self):
        self.ended = True

    def fill(self, RowBatch batch not None, size_t bytes_max, int64_t rows_max=2**62):
        cdef Fault fault
        cdef int64_t end
        batch.check_changeable()
        while batch.rows.size + batch.indirect.size < bytes_max and <int64_t> batch.count < rows_max:
            if self.array.release == NULL or self.at.next >= self.at.end:
                if not self._next_array():
                    return False
                continue
            end = self.at.end
            self.at.end = self.at.next + min(end - self.at.next, rows_max - <int64_t> batch.count)
            with nogil:
                fault = put_rows(&self.at, batch, bytes_max)
            self.at.end = end
            if fault == FAULT_MEMORY:
                raise MemoryError()
            if fault == FAULT_UNREADABLE and self._admits_unreadable(self.at.fault_column):
                self.plans[self.at.fault_column].checks_readable = False
            elif fault != FAULT_NONE:
                raise self._refusal(fault)
        return True

    cdef bint _admits_unreadable(self, int32_t i) except -1:
        """Decide whether a column's cells pass although no write may store them, at the first such cell."""
        column = self.described[i]
        if column.is_key and not RowOp(self.at.op).is_insert:
            return True
        if not self.fields[i].is_copy_for(column.type.name):
            return False
        module = type(self.source).__module__
        if not module.startswith("kudu_storage.") or module.startswith("kudu_storage.table.row_files."):
            warn_of_unreadable(column)
        return True

    cdef object _refusal(self, Fault fault):
        """The error of the value at which put_rows stopped."""
        cdef int32_t i = self.at.fault_column
        cdef const Plan* plan = &self.plans[i]
        cdef int64_t at = value_position(plan, self.at.next)
        column, field = self.described[i], self.fields[i]
        value, words = "", _FAULTS[fault]
        if at >= 0 and plan.source_width:
            value = cell_words(field.format, PyBytes_FromStringAndSize(<const char*> plan.values + at * plan.source_width,
                                                                       plan.source_width))
        if fault == FAULT_UNREADABLE and column.type.is_binary:
            words = NOT_UTF8
        elif fault == FAULT_INEXACT and column.type.name == "DATE":
            words = "does not fit: it has a time of day"
        elif fault == FAULT_INEXACT and field.format.startswith("d:") and column.type.is_decimal:
            words += f": it has scale {decimal_of(field.format)[1]}, the column {column.scale}"
        elif fault == FAULT_INEXACT and column.type.is_decimal:
            words += f": the column has scale {column.scale}"
        return InvalidArgument(f"column {column.name!r} ({column.type.name}) row {self.rows}: the value "
                               f"{value and f'{value} '}{words}")

    cdef bint _next_array(self) except -1:
        cdef int status
        cdef int32_t i
        self.rows_before += self.at.next
        self.at.next = self.at.end = 0
        if self.array.release != NULL:
            self.array.release(&self.array)
            self.array.release = NULL
        if self.ended:
            return False
        with nogil:
            status = self.stream.get_next(&self.stream, &self.array)
        if status:
            self.ended = True
            self.array.release = NULL
            raise self._stream_error(status)
        if self.array.release == NULL:
            self.ended = True
            return False
        if self.array.n_children != self.schema.n_children:
            raise InvalidArgument("the columns of a batch of the Arrow stream do not match its schema")
        if self.array.null_count > 0 and self.array.n_buffers and self.array.buffers[0] != NULL:
            raise InvalidArgument("the Arrow stream has rows that are themselves NULL")
        for i in range(self.column_count):
            if self.plans[i].source != SOURCE_NONE and not point_at(&self.plans[i], &self.array, self.array.length):
                raise InvalidArgument("a column of the Arrow stream has fewer rows than its batch")
        for i in self.misfits:
            if has_values(&self.array, self.plans[i].child):
                column = self.described[i]
                if self._lacks_zone(i):
                    raise InvalidArgument(f"column {column.name!r} ({column.type.name}) of the Arrow stream {NO_ZONE}",
                                          advice="dt.tz_localize() in pandas, dt.replace_time_zone() in polars, "
                                          "assume_timezone() in pyarrow, or AT TIME ZONE in DuckDB")
                raise InvalidArgument(f"column {column.name!r} ({column.type.name}): Arrow's type {self.fields[i].words} "
                                      "does not fit", advice="cast it first")
        self.at.end = self.array.length
        return True
