"""Plans, once for each stream, whether a column accepts an Arrow type and how it is converted.

The rules are those of schema/cell_rules.py, except that a time or a date cannot be given as text or as a number. A
dictionary counts as its values. A type that does not fit is planned as SOURCE_NONE.
"""

cdef enum:
    MICROS_PER_SECOND = 1000000
    SECONDS_PER_DAY = 86400

_LAYOUTS = {"u": SOURCE_BYTES32, "U": SOURCE_BYTES64, "vu": SOURCE_VIEW,
            "z": SOURCE_BYTES32, "Z": SOURCE_BYTES64, "vz": SOURCE_VIEW}


cdef int plan_column(Plan* plan, object column, object field, int64_t child) except -1:
    """`column`: a ColumnSchema; `field`: an ArrowField. Raises InvalidArgument, naming both, for a type that does not fit."""
    memset(plan, 0, sizeof(Plan))
    plan.child = child
    plan.multiply = plan.divide = 1
    if field.indices:
        plan.index_signed = field.indices in SIGNED
        plan.index_width = SIGNED.get(field.indices) or UNSIGNED[field.indices]
    if field.is_foreign:
        plan.source = SOURCE_NONE
    elif field.format == "n":
        plan.source = SOURCE_NULL
    elif column.type.is_binary:
        plan_bytes(plan, column.type.name == "BINARY", field)
    elif column.type.name == "BOOL":
        plan.source = SOURCE_BIT if field.format == "b" else SOURCE_NONE
    elif column.type.name == "UNIXTIME_MICROS":
        plan_time(plan, field.format)
        plan.checks_readable, plan.least, plan.greatest = True, MICROS.start, MICROS.stop - 1
    elif column.type.name == "DATE":
        plan_date(plan, field.format)
        plan.checks_readable, plan.least, plan.greatest = True, DAYS.start, DAYS.stop - 1
    else:
        plan_number(plan, column, field.format)
    return 0


cdef int plan_bytes(Plan* plan, bint bytes_only, object field) except -1:
    cdef str format = field.format
    plan.checks_readable = not (bytes_only or format in TEXTS or field.is_uuid)     # Arrow's text is UTF-8 by definition.
    if field.is_uuid and not bytes_only:
        plan.source = SOURCE_UUID
    elif format in BINARIES or (format in TEXTS and not bytes_only):
        plan.source = _LAYOUTS[format]
    elif format.startswith("w:"):
        plan.source, plan.source_width = SOURCE_FIXED, int(format[2:])
    return 0


cdef int plan_time(Plan* plan, str format) except -1:
    if is_time(format):
        plan.source, plan.source_width = SOURCE_SIGNED, 8
        plan.multiply = max(MICROS_PER_SECOND // PER_SECOND[format[2:3]], 1)
        plan.divide = max(PER_SECOND[format[2:3]] // MICROS_PER_SECOND, 1)
    elif format == "tdD":
        plan.source, plan.source_width, plan.multiply = SOURCE_SIGNED, 4, <int64_t> SECONDS_PER_DAY * MICROS_PER_SECOND
    elif format == "tdm":
        plan.source, plan.source_width, plan.multiply = SOURCE_SIGNED, 8, 1000
    return 0


cdef int plan_date(Plan* plan, str format) except -1:
    if format == "tdD":
        plan.source, plan.source_width = SOURCE_SIGNED, 4
    elif format == "tdm":
        plan.source, plan.source_width, plan.divide = SOURCE_SIGNED, 8, 1000 * SECONDS_PER_DAY
    elif is_time(format) and format[4:] in UTC_NAMES:
        plan.source, plan.source_width = SOURCE_SIGNED, 8
        plan.divide = PER_SECOND[format[2:3]] * SECONDS_PER_DAY
    return 0


cdef int plan_number(Plan* plan, object column, str format) except -1:
    """Types that fit as they are go the short way, all others through arrow_numbers."""
    cdef bint is_real = column.type.name in ("FLOAT", "DOUBLE")
    cdef bint is_integer = not is_real and not column.type.is_decimal
    if is_real and (format == "f" or format == "g"):
        plan.source = SOURCE_FLOAT if format == "f" else SOURCE_DOUBLE
        plan.source_width = REALS[format]
    elif is_integer and format in SIGNED:
        plan.source, plan.source_width = SOURCE_SIGNED, SIGNED[format]
    elif is_integer and format in UNSIGNED:
        plan.source, plan.source_width = SOURCE_UNSIGNED, UNSIGNED[format]
    elif format.startswith("d:") or format in REALS or format in SIGNED or format in UNSIGNED:
        plan_converted(plan, column, format)
    return 0


cdef int plan_converted(Plan* plan, object column, str format) except -1:
    if format.startswith("d:"):
        _, scale, width = decimal_of(format)
        if column.type.is_decimal and scale == column.scale and width <= 16:
            plan.source, plan.source_width = SOURCE_DECIMAL if width == 16 else SOURCE_SIGNED, width
            limit = 10 ** (column.precision or 38)
            plan.digits_limit[0] = limit & 0xFFFFFFFFFFFFFFFF
            plan.digits_limit[1] = limit >> 64
            return 0
        if not -38 <= column.scale - scale <= 38:       # no value but zero could be both
            return 0
    plan_conversion(&plan.conversion, format, column)
    plan.source, plan.source_width = SOURCE_CONVERTED, plan.conversion.source_width
    return 0
