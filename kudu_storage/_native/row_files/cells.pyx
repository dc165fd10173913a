"""Converts text fields to the cells of one column, for a run of rows at a time and without the GIL. Pure.

 L1  A cell holds exactly what its field says, or the field's row is the first that is not put, and a fault says why.
 L2  What could be read in two ways is a fault until the plan says which one it is (`decimal_mark`, `date_order`).

Most fields go a short way of their type in a loop of its own; what it does not know (blanks, groups of digits, words) goes through
`slow_cell`, which knows everything.
"""

cdef enum CellForm:
    FORM_INTEGER
    FORM_BOOL
    FORM_FLOAT
    FORM_DOUBLE
    FORM_DECIMAL
    FORM_DATE
    FORM_TIME
    FORM_TEXT
    FORM_BASE64
    FORM_HEX
    FORM_BYTES                      # BINARY whose bytes are the text's

cdef enum CellFault:
    CELL_PUT = 0
    CELL_MEMORY
    CELL_NULL                       # nothing there, and the column is not nullable
    CELL_OTHER                      # no value of that type
    CELL_RANGE
    CELL_FRACTION                   # 3.5 for a column of whole numbers
    CELL_DIGITS                     # more digits behind the point than the column has, or than 38 in all
    CELL_CUT                        # 1.23E+15: digits that are not in the file
    CELL_MARK                       # 1,234 while the decimal mark is not known
    CELL_ORDER                      # 01/02/2026 while the order of day and month is not known
    CELL_SHORT_YEAR
    CELL_CALENDAR
    CELL_FINE                       # parts of a microsecond
    CELL_TIME_OF_DAY                # in a column of dates
    CELL_NUMBER                     # a bare number in a column of times, dates or text
    CELL_SKIPPED                    # a local time that the zone's clocks skipped
    CELL_TWICE                      # a local time that they showed twice
    CELL_NO_ZONE                    # a time whose zone neither the file nor an option gives
    CELL_LONG                       # characters of a VARCHAR
    CELL_WORD                       # the word that means NULL in other columns, in one of text
    CELL_EMPTY                      # quotes with nothing in them, which mean NULL in other columns
    CELL_ESCAPE                     # a backslash with what no JSON has behind it

cdef enum EmptyText:
    EMPTY_IS_NULL
    EMPTY_IS_TEXT
    EMPTY_IS_MISSING                # a fault

# Local time of a zone from `first_s` on; in seconds since 1970 as its clocks show them.
cdef enum PieceKind:
    PIECE_USUAL = CELL_PUT
    PIECE_SKIPPED = CELL_SKIPPED
    PIECE_TWICE = CELL_TWICE
    PIECE_NO_ZONE = CELL_NO_ZONE

cdef struct ZonePiece:
    int64_t first_s
    int32_t offset_s                # east of UTC
    PieceKind kind

cdef struct Words:
    const uint8_t* data             # each as a byte with its size and then its bytes
    const uint8_t* end

cdef struct CellPlan:
    CellForm form
    uint32_t width                  # bytes of a fixed cell
    bint nullable
    int32_t scale                   # decimals
    kudu_i128 limit                 # decimals: absolute values are below it
    uint32_t characters_max         # VARCHAR; 0: any number
    uint8_t decimal_mark            # 0: not known
    DateOrder date_order
    int32_t century                 # moments.pyx; 0: not known
    int32_t epoch_multiply          # bare numbers in a column of times: microseconds = number * multiply / divide
    int32_t epoch_divide            # 0: there are no such numbers
    EmptyText empty                 # text without quotes and without anything else
    bint quoted_empty_is_null
    bint quoted_empty_is_suspect    # other columns of the file write NULL so
    bint guarded                    # the apostrophe before = + - @ comes off
    bint json                       # fields are JSON's: bare ones are numbers and words, escapes are backslashes
    bint backslash                  # a quote within quotes has a backslash in front, and is not written twice
    Words nulls                     # words that stand for NULL in this column
    Words suspects                  # words that do so in other columns of the file
    const ZonePiece* zone           # of times without one
    int32_t zone_count              # 0: UTC

# What the field tells about its column: bits of numerals.pyx and moments.pyx, and these.
cdef enum:
    SIGN_VALUE = 512                # there is something
    SIGN_NULL_WORD = 1024           # NULL, in a column that is not of text
    SIGN_MICROS = 2048              # bare numbers in a column of times: microseconds since 1970 in the years 1973 to 9999
    SIGN_EPOCH_UNSURE = 4096        # or any other number
    SIGN_QUOTED_EMPTY = 8192        # quotes with nothing in them, in a column that is not of text

cdef enum:
    SHORT_BYTES = 512               # the longest text of a value that is no text
    COPIED_BYTES = 16               # short texts are copied so many at a time

cdef int64_t DAY_MIN = DAYS.start, DAY_MAX = DAYS.stop - 1
cdef int64_t MICROS_PER_DAY = 86400000000
cdef int64_t MICROS_PER_SECOND = 1000000
# Bare numbers between these are microseconds since 1970 beyond doubt: as milliseconds they were thousands of years ahead.
cdef int64_t MICROS_SURE_MIN = 100000000000000          # 1973
cdef int64_t MICROS_SURE_MAX = 253402300799999999       # 9999
cdef int64_t MICROS_TINY = 100000000                    # the first 100 seconds of 1970, or 1973 in seconds: test data

# The calendar repeats after 400 years, with its weekdays. So do a zone's rules from 2100 on, which ends their first cycle
# at the start of 2500.
cdef int64_t CALENDAR_S = 12622780800
cdef int64_t CALENDAR_END_S = 16725225600
CYCLE_S, CYCLE_END_S = CALENDAR_S, CALENDAR_END_S

cdef kudu_i128 EPOCH_MAX = <kudu_i128> INT64_MAX * 1000000

cdef kudu_u128[DIGITS_MAX + 1] _tens
cdef uint64_t[20] _short_tens


cdef void fill_tens() noexcept nogil:
    cdef int i
    cdef kudu_u128 ten = 1
    for i in range(DIGITS_MAX + 1):
        _tens[i] = ten
        if i < 20:
            _short_tens[i] = <uint64_t> ten
        ten *= 10


fill_tens()

CELL_FAULTS = {CELL_NULL: "null", CELL_OTHER: "other", CELL_RANGE: "range", CELL_FRACTION: "fraction", CELL_DIGITS: "digits",
               CELL_CUT: "cut off", CELL_MARK: "mark", CELL_ORDER: "order", CELL_SHORT_YEAR: "short year",
               CELL_CALENDAR: "calendar", CELL_FINE: "fine", CELL_TIME_OF_DAY: "time of day", CELL_NUMBER: "number",
               CELL_SKIPPED: "skipped", CELL_TWICE: "twice", CELL_NO_ZONE: "no zone", CELL_LONG: "long",
               CELL_WORD: "word", CELL_EMPTY: "empty", CELL_ESCAPE: "escape"}
_FORMS = {"BOOL": FORM_BOOL, "FLOAT": FORM_FLOAT, "DOUBLE": FORM_DOUBLE, "DATE": FORM_DATE, "UNIXTIME_MICROS": FORM_TIME,
          "STRING": FORM_TEXT, "VARCHAR": FORM_TEXT, "BINARY": FORM_BASE64}


cdef int plan_type(CellPlan* plan, object column) except -1:
    """Sets what the column's type decides in a plan that is otherwise zero."""
    cdef int32_t i
    plan.form = FORM_DECIMAL if column.type.is_decimal else _FORMS.get(column.type.name, FORM_INTEGER)
    plan.width = column.type.width_bytes
    plan.nullable = column.nullable
    plan.scale = column.scale
    plan.characters_max = column.length
    if column.type.is_decimal:
        plan.limit = 1
        for i in range(column.precision or {4: 9, 8: 18, 16: 38}[plan.width]):
            plan.limit *= 10
    return 0


# -- words -------------------------------------------------------------------------------------------------------------
cdef inline bint is_among(const Words* words, const uint8_t* text, size_t size) noexcept nogil:
    cdef const uint8_t* at = words.data
    while at < words.end:
        if at[0] == size and memcmp(at + 1, text, size) == 0:
            return True
        at += 1 + at[0]
    return False


cdef bint is_word(const uint8_t* text, size_t size, const char* words) noexcept nogil:
    """Whether it is one of some words in small letters with a blank behind each, in any letter case."""
    cdef size_t i
    while words[0]:
        i = 0
        while i < size and (text[i] | 0x20 if c'A' <= text[i] <= c'Z' else text[i]) == <uint8_t> words[i] and words[i] != c' ':
            i += 1
        if i == size and words[i] == c' ':
            return True
        while words[0] != c' ':
            words += 1
        words += 1
    return False


cdef int truth_of(const uint8_t* text, size_t size) noexcept nogil:
    """1, 0, or -1: neither. People and their spreadsheets write it in their own language."""
    if is_word(text, size, b"true 1 yes t y on wahr ja vrai oui verdadero vero si s\xc3\xad sim 1.0 "):
        return 1
    return 0 if is_word(text, size, b"false 0 no f n off falsch nein faux non falso n\xc3\xa3o 0.0 ") else -1


cdef size_t blank_before(const uint8_t* text, size_t size) noexcept nogil:
    if size and (text[0] == c' ' or text[0] == c'\t' or text[0] == c'\r' or text[0] == c'\n'):
        return 1
    return 2 if size > 1 and text[0] == 0xC2 and text[1] == 0xA0 else 0


cdef size_t blank_behind(const uint8_t* text, size_t size) noexcept nogil:
    if size and (text[size - 1] == c' ' or text[size - 1] == c'\t' or text[size - 1] == c'\r' or text[size - 1] == c'\n'):
        return 1
    return 2 if size > 1 and text[size - 2] == 0xC2 and text[size - 1] == 0xA0 else 0


cdef void trim(const uint8_t** text, size_t* size) noexcept nogil:
    cdef size_t blank = blank_before(text[0], size[0])
    while blank:
        text[0] += blank
        size[0] -= blank
        blank = blank_before(text[0], size[0])
    blank = blank_behind(text[0], size[0])
    while blank:
        size[0] -= blank
        blank = blank_behind(text[0], size[0])


# -- values that are no text -------------------------------------------------------------------------------------------
cdef inline CellFault of_numeral(NumeralFault fault) noexcept nogil:
    return CELL_MARK if fault == NUMERAL_UNDECIDED else CELL_DIGITS if fault == NUMERAL_DIGITS else CELL_OTHER


cdef CellFault whole_at_scale(const Numeral* numeral, int32_t scale, kudu_i128* out) noexcept nogil:
    """The number times ten to `scale`, which must be whole."""
    cdef int32_t shift = numeral.exponent + scale
    cdef kudu_u128 most = 1
    out[0] = 0
    if numeral.digits == 0:
        return CELL_PUT
    if numeral.last_place > 0:
        return CELL_CUT
    if shift < 0:
        return CELL_DIGITS if scale else CELL_FRACTION
    most = (most << 127) - 1
    if shift > DIGITS_MAX or numeral.digits > most // _tens[shift]:
        return CELL_RANGE
    out[0] = <kudu_i128> (numeral.digits * _tens[shift])
    if numeral.negative:
        out[0] = -out[0]
    return CELL_PUT


cdef CellFault exact_cell(const CellPlan* plan, const uint8_t* text, size_t size, uint8_t mark, kudu_i128* out) noexcept nogil:
    """Integers and decimals."""
    cdef Numeral numeral
    cdef NumeralFault read = read_numeral(text, size, mark, &numeral)
    cdef CellFault fault
    cdef kudu_i128 bound = 1
    if read != NUMERAL_READ:
        return of_numeral(read)
    fault = whole_at_scale(&numeral, plan.scale, out)
    if fault != CELL_PUT:
        return fault
    if plan.limit != 0 and (out[0] >= plan.limit or out[0] <= -plan.limit):
        return CELL_RANGE
    if plan.width < 16:
        bound = bound << (8 * plan.width - 1)
        if out[0] >= bound or out[0] < -bound:
            return CELL_RANGE
    return CELL_PUT


cdef CellFault real_cell(const CellPlan* plan, const uint8_t* text, size_t size, uint8_t mark, uint8_t* cell) noexcept nogil:
    cdef bint single = plan.form == FORM_FLOAT
    cdef double real = 0
    cdef float narrow
    cdef bint negative = size > 0 and text[0] == c'-'
    cdef NumeralFault read = read_real(text, size, mark, single, &real)
    if read == NUMERAL_READ:
        if real - real != 0:
            return CELL_RANGE
    elif is_word(text, size, b"nan "):
        real = NAN
    elif is_word(text + negative, size - negative, b"infinity inf "):
        real = -INFINITY if negative else INFINITY
    else:
        return of_numeral(read)
    narrow = <float> real
    if single:
        memcpy(cell, &narrow, 4)
    else:
        memcpy(cell, &real, 8)
    return CELL_PUT


cdef CellFault to_utc(const CellPlan* plan, int64_t* micros) noexcept nogil:
    """From the time that the zone's clocks show."""
    cdef int32_t low = 0, high = plan.zone_count, middle
    cdef int64_t second = micros[0] // MICROS_PER_SECOND
    if micros[0] % MICROS_PER_SECOND < 0:
        second -= 1
    if second >= CALENDAR_END_S:
        second = CALENDAR_END_S - CALENDAR_S + (second - CALENDAR_END_S) % CALENDAR_S
    while high - low > 1:
        middle = (low + high) // 2
        if plan.zone[middle].first_s <= second:
            low = middle
        else:
            high = middle
    if plan.zone[low].kind != PIECE_USUAL:
        return <CellFault> plan.zone[low].kind
    micros[0] -= plan.zone[low].offset_s * MICROS_PER_SECOND
    return CELL_PUT


cdef inline CellFault of_moment(MomentFault fault, const uint8_t* text, size_t size) noexcept nogil:
    cdef size_t i
    if fault == MOMENT_UNDECIDED:
        return CELL_ORDER
    if fault == MOMENT_SHORT_YEAR:
        return CELL_SHORT_YEAR
    if fault == MOMENT_FINE:
        return CELL_FINE
    for i in range(size):
        if <uint8_t> (text[i] - c'0') >= 10 and text[i] != c'.' and text[i] != c'-':
            return CELL_CALENDAR if fault == MOMENT_CALENDAR else CELL_OTHER
    return CELL_CALENDAR if fault == MOMENT_CALENDAR else CELL_NUMBER


cdef inline bint is_in_calendar(kudu_i128 micros) noexcept nogil:
    return DAY_MIN * MICROS_PER_DAY <= micros < (DAY_MAX + 1) * MICROS_PER_DAY


cdef CellFault moment_cell(const CellPlan* plan, const uint8_t* text, size_t size, int64_t* out) noexcept nogil:
    cdef Moment moment
    cdef MomentFault read = read_moment(text, size, plan.date_order, plan.century, &moment)
    if read != MOMENT_READ:
        return of_moment(read, text, size)
    if plan.form == FORM_DATE:
        out[0] = moment.days
        return CELL_TIME_OF_DAY if moment.micros or moment.offset_s else CELL_PUT
    out[0] = moment.days * MICROS_PER_DAY + moment.micros - moment.offset_s * MICROS_PER_SECOND
    cdef CellFault fault = CELL_PUT if moment.has_zone or plan.zone_count == 0 else to_utc(plan, out)
    if fault == CELL_NO_ZONE and moment.micros == 0 and memchr(text, c':', size) == NULL:
        fault = CELL_PUT            # A date means its midnight in UTC.
    return CELL_RANGE if fault == CELL_PUT and not is_in_calendar(out[0]) else fault


cdef CellFault epoch_cell(const CellPlan* plan, const uint8_t* text, size_t size, int64_t* out) noexcept nogil:
    """A number of the plan's unit since 1970, as microseconds."""
    cdef Numeral numeral
    cdef kudu_i128 number = 0
    cdef CellFault fault
    if read_numeral(text, size, c'.', &numeral) != NUMERAL_READ:
        return CELL_OTHER
    if plan.epoch_divide == 0:
        return CELL_NUMBER
    fault = whole_at_scale(&numeral, 6, &number)
    if fault != CELL_PUT:
        return CELL_FINE if fault == CELL_DIGITS else fault
    if number > EPOCH_MAX or number < -<kudu_i128> EPOCH_MAX:
        return CELL_RANGE
    number *= plan.epoch_multiply                           # both from millionths of the unit
    if number % (<kudu_i128> MICROS_PER_SECOND * plan.epoch_divide) != 0:
        return CELL_FINE
    number = number // (<kudu_i128> MICROS_PER_SECOND * plan.epoch_divide)
    if not is_in_calendar(number):
        return CELL_RANGE
    out[0] = <int64_t> number
    return CELL_PUT


cdef bint is_compact_date(const uint8_t* text, size_t size) noexcept nogil:
    """Whether a number also reads as a recent date, perhaps with a time: 20261231, 20261231235959."""
    cdef Moment moment
    return (size == 8 or size == 14) and (memcmp(text, b"19", 2) == 0 or memcmp(text, b"20", 2) == 0) \
        and read_moment(text, size, ORDER_YEAR_FIRST, 0, &moment) == MOMENT_READ


cdef bint is_epoch(const CellPlan* plan, const uint8_t* text, size_t size, bint bare) noexcept nogil:
    """Whether a time is a number of a unit since 1970: JSON's numbers, and others where the plan has a unit."""
    cdef size_t i
    if plan.json and bare:
        return not (plan.date_order == ORDER_YEAR_FIRST and is_compact_date(text, size))
    if plan.epoch_divide == 0:
        return False
    for i in range(size):
        if <uint8_t> (text[i] - c'0') >= 10 and text[i] != c'.' and (i or text[i] != c'-'):
            return False
    return True


cdef CellFault date_cell(const CellPlan* plan, const uint8_t* text, size_t size, bint bare, int64_t* out) noexcept nogil:
    """A number is the first of these that fits: a date (20261231), a midnight in the plan's unit, JSON's days since 1970.

    No date is also a midnight, which ends with two zeros in every unit, or a count of days, which has at most seven digits.
    """
    cdef Numeral numeral
    cdef kudu_i128 days = 0
    cdef int64_t micros = 0
    cdef bint is_json_number = plan.json and bare
    # pandas writes 20261231.0 in a column of integers that has missing values.
    cdef CellFault fault = moment_cell(plan, text, 8 if size == 10 and memcmp(text + 8, b".0", 2) == 0 else size, out)
    if fault == CELL_PUT or not (is_json_number or plan.epoch_divide) or read_numeral(text, size, c'.', &numeral) != NUMERAL_READ:
        return fault
    fault = epoch_cell(plan, text, size, &micros)
    if fault == CELL_PUT and micros % MICROS_PER_DAY == 0:
        days = micros // MICROS_PER_DAY
    elif not (is_json_number and whole_at_scale(&numeral, 0, &days) == CELL_PUT and DAY_MIN <= days <= DAY_MAX):
        return CELL_TIME_OF_DAY if fault == CELL_PUT or fault == CELL_FINE else fault
    out[0] = <int64_t> days
    return CELL_PUT


cdef CellFault slow_cell(const CellPlan* plan, const Field* field, const uint8_t* window, uint8_t* cell, bint* is_null) noexcept nogil:
    """Any field of a column that is no text: 16 bytes of `cell`, or a fault, or a NULL."""
    cdef const uint8_t* text = window + field.at
    cdef size_t size = field.size & FIELD_SIZE
    cdef uint8_t[SHORT_BYTES] plain
    cdef int64_t number = 0
    cdef int truth
    cdef CellFault fault
    cdef kudu_i128 wide = 0
    cdef bint bare = not field.size & FIELD_QUOTED
    cdef uint8_t mark = c'.' if plan.json and bare else plan.decimal_mark
    is_null[0] = False
    if field.size & FIELD_ESCAPED:
        number = -1 if size > SHORT_BYTES else unescaped_json(text, size, plain) if plan.json else unquoted(text, size, plan.backslash, plain)
        if number < 0:
            return CELL_OTHER
        text, size = plain, <size_t> number
    trim(&text, &size)
    if size == 0 or is_among(&plan.nulls, text, size):
        is_null[0] = True
        return CELL_PUT
    if plan.form == FORM_INTEGER or plan.form == FORM_DECIMAL:
        fault = exact_cell(plan, text, size, mark, &wide)
        memcpy(cell, &wide, 16)
        return fault
    if plan.form == FORM_FLOAT or plan.form == FORM_DOUBLE:
        return real_cell(plan, text, size, mark, cell)
    if plan.form == FORM_BOOL:
        truth = truth_of(text, size)
        cell[0] = truth == 1
        return CELL_OTHER if truth < 0 else CELL_PUT
    if plan.form == FORM_DATE:
        fault = date_cell(plan, text, size, bare, &number)
    elif is_epoch(plan, text, size, bare):
        fault = epoch_cell(plan, text, size, &number)
    else:
        fault = moment_cell(plan, text, size, &number)
    memcpy(cell, &number, 8)
    return fault


# -- columns -----------------------------------------------------------------------------------------------------------
cdef inline CellFault put_null(const CellPlan* plan, ColumnBuffers* column, int64_t row) noexcept nogil:
    if not plan.nullable:
        return CELL_NULL
    column.validity[row >> 3] &= <uint8_t> ~(1 << (row & 7))
    column.null_count += 1
    if column.width:
        memset(column.values + row * column.width, 0, column.width)
    return CELL_PUT


cdef CellFault put_slowly(const CellPlan* plan, const Field* field, const uint8_t* window, ColumnBuffers* column,
                          int64_t row) noexcept nogil:
    cdef uint8_t[16] cell
    cdef bint is_null
    cdef CellFault fault = slow_cell(plan, field, window, cell, &is_null)
    if fault != CELL_PUT:
        return fault
    if is_null:
        return put_null(plan, column, row)
    memcpy(column.values + row * column.width, cell, column.width)
    return CELL_PUT


cdef inline uint8_t mark_of(const CellPlan* plan, const Field* field) noexcept nogil:
    return c'.' if plan.json and not field.size & FIELD_QUOTED else plan.decimal_mark


cdef int64_t put_integers(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                          int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i, number
    cdef int64_t most = INT64_MAX >> (64 - 8 * plan.width)
    cdef uint64_t digits = 0
    cdef int32_t fraction = 0
    cdef bint negative = False
    cdef uint8_t* cell
    for i in range(count):
        if fields[i].size & FIELD_ESCAPED or not read_plain(window + fields[i].at, fields[i].size & FIELD_SIZE, 0, &digits,
                                                            &fraction, &negative) or digits > <uint64_t> most:
            fault[0] = put_slowly(plan, &fields[i], window, column, first_row + i)
            if fault[0] != CELL_PUT:
                return i
            continue
        number = -<int64_t> digits if negative else <int64_t> digits
        cell = column.values + (first_row + i) * column.width
        if plan.width == 8:
            memcpy(cell, &number, 8)
        elif plan.width == 4:
            memcpy(cell, &number, 4)
        else:
            memcpy(cell, &number, plan.width)
    return count


cdef int64_t put_reals(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                       int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i
    cdef uint64_t digits = 0
    cdef int32_t fraction = 0
    cdef bint negative = False
    cdef double real
    cdef float single
    for i in range(count):
        if fields[i].size & FIELD_ESCAPED or not read_plain(window + fields[i].at, fields[i].size & FIELD_SIZE,
                                                            mark_of(plan, &fields[i]), &digits, &fraction, &negative):
            fault[0] = put_slowly(plan, &fields[i], window, column, first_row + i)
            if fault[0] != CELL_PUT:
                return i
        elif plan.form == FORM_FLOAT:
            single = nearest_float(digits, -fraction)
            if negative:
                single = -single
            memcpy(column.values + (first_row + i) * 4, &single, 4)
        else:
            # Both are exact, so that their quotient is rounded once.
            if fraction <= 15 and digits <= <uint64_t> 1 << 53:
                real = <double> digits / <double> _short_tens[fraction]
            else:
                real = nearest_double(digits, -fraction)
            if negative:
                real = -real
            memcpy(column.values + (first_row + i) * 8, &real, 8)
    return count


cdef int64_t put_decimals(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                          int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i
    cdef uint64_t digits = 0
    cdef int32_t fraction = 0
    cdef bint negative = False
    cdef kudu_i128 number
    for i in range(count):
        if not fields[i].size & FIELD_ESCAPED and read_plain(window + fields[i].at, fields[i].size & FIELD_SIZE,
                                                             mark_of(plan, &fields[i]), &digits, &fraction, &negative) \
                and fraction <= plan.scale and plan.scale - fraction < 19:
            number = <kudu_i128> digits * <kudu_i128> _short_tens[plan.scale - fraction]
            if number < plan.limit:
                if negative:
                    number = -number
                if plan.width == 8:
                    memcpy(column.values + (first_row + i) * 8, &number, 8)
                elif plan.width == 4:
                    memcpy(column.values + (first_row + i) * 4, &number, 4)
                else:
                    memcpy(column.values + (first_row + i) * 16, &number, 16)
                continue
        fault[0] = put_slowly(plan, &fields[i], window, column, first_row + i)
        if fault[0] != CELL_PUT:
            return i
    return count


cdef int64_t put_moments(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                         int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i, number = 0
    cdef bint has_numbers = plan.json or plan.epoch_divide != 0         # which may look like 20261231
    for i in range(count):
        if fields[i].size & FIELD_ESCAPED or (fields[i].size & FIELD_SIZE) < 8 \
                or (has_numbers and window[fields[i].at + 4] != c'-') \
                or moment_cell(plan, window + fields[i].at, fields[i].size & FIELD_SIZE, &number) != CELL_PUT:
            fault[0] = put_slowly(plan, &fields[i], window, column, first_row + i)
            if fault[0] != CELL_PUT:
                return i
        elif plan.width == 8:
            memcpy(column.values + (first_row + i) * 8, &number, 8)
        else:
            memcpy(column.values + (first_row + i) * 4, &number, 4)
    return count


cdef int64_t put_truths(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                        int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i
    cdef size_t size
    cdef const uint8_t* text
    for i in range(count):
        text, size = window + fields[i].at, fields[i].size & ~<uint32_t> FIELD_QUOTED
        if size == 4 and memcmp(text, b"true", 4) == 0:
            column.values[first_row + i] = 1
        elif size == 5 and memcmp(text, b"false", 5) == 0:
            column.values[first_row + i] = 0
        else:
            fault[0] = put_slowly(plan, &fields[i], window, column, first_row + i)
            if fault[0] != CELL_PUT:
                return i
    return count


# -- text --------------------------------------------------------------------------------------------------------------
cdef bint has_guard(const uint8_t* text, size_t size) noexcept nogil:
    """The apostrophe that our own files have before text that a spreadsheet would compute (docs/formats/rows.md)."""
    cdef size_t at = 0
    while at < size and text[at] == c"'":
        at += 1
    return 0 < at < size and (text[at] == c'=' or text[at] == c'+' or text[at] == c'-' or text[at] == c'@' or text[at] == c'\t'
                              or text[at] == c'\r')


cdef CellFault put_bytes(const CellPlan* plan, const Field* field, const uint8_t* window, ColumnBuffers* column) noexcept nogil:
    """Text of any form behind the bytes that are there; put_texts() made room."""
    cdef const uint8_t* text = window + field.at
    cdef size_t size = field.size & FIELD_SIZE
    cdef uint8_t* out = column.data + column.data_bytes
    cdef int64_t written
    cdef size_t guard
    if plan.json and not field.size & FIELD_QUOTED:
        return CELL_NUMBER
    if field.size & FIELD_ESCAPED:
        written = unescaped_json(text, size, out) if plan.json else unquoted(text, size, plan.backslash, out)
        if written < 0:
            return CELL_ESCAPE
        text, size = out, <size_t> written
    guard = plan.guarded and size and text[0] == c"'" and has_guard(text, size)
    text += guard
    size -= guard
    if plan.form == FORM_BASE64 or plan.form == FORM_HEX:
        trim(&text, &size)
        written = from_base64(text, size, out) if plan.form == FORM_BASE64 else from_hex(text, size, out)
        if written < 0:
            return CELL_OTHER
        column.data_bytes += <size_t> written
        return CELL_PUT
    if plan.characters_max and size > plan.characters_max and characters_of(text, size) > plan.characters_max:
        return CELL_LONG
    memmove(out, text, size)
    column.data_bytes += size
    return CELL_PUT


cdef CellFault put_empty(const CellPlan* plan, bint quoted, ColumnBuffers* column, int64_t row) noexcept nogil:
    if quoted and plan.quoted_empty_is_suspect and plan.nullable:
        return CELL_EMPTY
    if plan.quoted_empty_is_null if quoted else plan.empty == EMPTY_IS_NULL:
        return put_null(plan, column, row)
    return CELL_PUT if quoted or plan.empty == EMPTY_IS_TEXT else CELL_NULL


cdef int64_t put_texts(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window, ColumnBuffers* column,
                       int64_t first_row, CellFault* fault) noexcept nogil:
    cdef int64_t i
    cdef size_t size, total = COPIED_BYTES
    cdef const uint8_t* text
    cdef bint has_words = plan.nulls.data != plan.nulls.end or plan.suspects.data != plan.suspects.end
    cdef bint is_plain = plan.form == FORM_TEXT and not has_words and plan.characters_max == 0 and not plan.json
    for i in range(count):
        total += fields[i].size & FIELD_SIZE
    if block_reserve_bytes(column, total):
        fault[0] = CELL_MEMORY
        return 0
    for i in range(count):
        size = fields[i].size & FIELD_SIZE
        text = window + fields[i].at
        if size == 0:
            fault[0] = put_empty(plan, fields[i].size & FIELD_QUOTED, column, first_row + i)
        elif is_plain and not fields[i].size & FIELD_ESCAPED and text[0] != c"'":
            if size <= COPIED_BYTES:
                memcpy(column.data + column.data_bytes, text, COPIED_BYTES)
            else:
                memcpy(column.data + column.data_bytes, text, size)
            column.data_bytes += size
        elif has_words and not fields[i].size & FIELD_QUOTED and is_among(&plan.nulls, text, size):
            fault[0] = put_null(plan, column, first_row + i)
        elif has_words and not fields[i].size & FIELD_QUOTED and is_among(&plan.suspects, text, size):
            fault[0] = CELL_WORD
        else:
            fault[0] = put_bytes(plan, &fields[i], window, column)
        if fault[0] != CELL_PUT:
            return i
        column.offsets[first_row + i + 1] = <int32_t> column.data_bytes
    return count


# -- any column --------------------------------------------------------------------------------------------------------
cdef int64_t put_cells(const CellPlan* plan, const Field* fields, int64_t count, const uint8_t* window,
                       ColumnBuffers* column, int64_t first_row, CellFault* fault) noexcept nogil:
    """Puts the fields as rows first_row.. of the column, which has room for them. Returns how many fit before the
    first that does not; `fault` says what is wrong with that one. `window` has 32 readable bytes behind each field.
    """
    fault[0] = CELL_PUT
    if plan.form >= FORM_TEXT:
        return put_texts(plan, fields, count, window, column, first_row, fault)
    if plan.form == FORM_INTEGER:
        return put_integers(plan, fields, count, window, column, first_row, fault)
    if plan.form == FORM_DECIMAL:
        return put_decimals(plan, fields, count, window, column, first_row, fault)
    if plan.form == FORM_BOOL:
        return put_truths(plan, fields, count, window, column, first_row, fault)
    if plan.form == FORM_DATE or plan.form == FORM_TIME:
        return put_moments(plan, fields, count, window, column, first_row, fault)
    return put_reals(plan, fields, count, window, column, first_row, fault)


cdef void drop_cells(ColumnBuffers* column, int64_t first_row, int64_t end_row) noexcept nogil:
    """Takes rows from `first_row` up to `end_row` out again."""
    cdef int64_t row
    if column.kind == KIND_BINARY:
        column.data_bytes = <size_t> column.offsets[first_row]
    if column.validity == NULL:
        return
    for row in range(first_row, end_row):
        column.null_count -= not (column.validity[row >> 3] >> (row & 7)) & 1
        column.validity[row >> 3] |= <uint8_t> (1 << (row & 7))


# -- what fields tell about their column -------------------------------------------------------------------------------
cdef uint32_t signs_of_epoch(const uint8_t* text, size_t size) noexcept nogil:
    cdef Numeral numeral
    cdef kudu_i128 number = 0
    if read_numeral(text, size, c'.', &numeral) != NUMERAL_READ or whole_at_scale(&numeral, 0, &number) != CELL_PUT:
        return SIGN_EPOCH_UNSURE
    if is_compact_date(text, size):
        return SIGN_EPOCH_UNSURE
    if number < 0:
        number = -number
    return SIGN_MICROS if MICROS_SURE_MIN <= number <= MICROS_SURE_MAX else SIGN_EPOCH_UNSURE if number >= MICROS_TINY else 0


cdef uint32_t signs_of_field(const CellPlan* plan, const Field* field, const uint8_t* window) noexcept nogil:
    cdef const uint8_t* text = window + field.at
    cdef size_t size = field.size & FIELD_SIZE
    cdef bint bare = not field.size & FIELD_QUOTED
    if size == 0 and bare:
        return 0
    if plan.form >= FORM_TEXT or plan.form == FORM_BOOL or field.size & FIELD_ESCAPED:
        return SIGN_VALUE
    trim(&text, &size)
    if size == 0:
        return SIGN_VALUE | (0 if bare else SIGN_QUOTED_EMPTY)
    if is_among(&plan.nulls, text, size):
        return SIGN_VALUE | SIGN_NULL_WORD
    if plan.form == FORM_DATE or plan.form == FORM_TIME:
        if plan.json and bare:
            return SIGN_VALUE | (signs_of_epoch(text, size) if plan.form == FORM_TIME and is_epoch(plan, text, size, bare) else 0)
        return SIGN_VALUE | signs_of_date(text, size)
    return SIGN_VALUE if plan.json and bare else SIGN_VALUE | signs_of_numeral(text, size)


# -- arrays of text ----------------------------------------------------------------------------------------------------
cdef CellFault lone_cell(const CellPlan* plan, const uint8_t* text, size_t size, uint8_t* cell,
                         uint8_t* is_local) noexcept nogil:
    """Parse a text that has no file around it to show how it is written, and in which nothing stands for NULL."""
    cdef Field field
    cdef Moment moment
    cdef bint is_null
    cdef CellFault fault
    trim(&text, &size)
    if size == 0 or size > FIELD_SIZE:
        return CELL_OTHER
    field.at, field.size = 0, <uint32_t> size
    fault = slow_cell(plan, &field, text, cell, &is_null)
    if fault == CELL_PUT and plan.form == FORM_TIME:
        read_moment(text, size, plan.date_order, plan.century, &moment)
        is_local[0] = not moment.has_zone
    elif plan.form <= FORM_DECIMAL and memchr(text, c',', size) and signs_of_numeral(text, size) & SIGN_COMMA_UNSURE:
        return CELL_MARK
    return fault


def parsed_cells(bytes offsets not None, bytes data not None, column):
    cdef CellPlan plan
    memset(&plan, 0, sizeof(CellPlan))
    plan_type(&plan, column)
    plan.decimal_mark = c'.'
    if plan.form > FORM_TIME:
        raise InternalError(f"a column of {column.type.name} needs no parsing")
    cdef Py_ssize_t i, count = max(len(offsets) // 8 - 1, 0), width = 16 if column.type.is_decimal else plan.width
    cdef bytes cells = bytes(count * width + 16), faults = bytes(count + 2), locals_ = bytes(count + 2)
    cdef const char* bounds = PyBytes_AS_STRING(offsets)
    cdef const uint8_t* text = <const uint8_t*> PyBytes_AS_STRING(data)
    cdef uint8_t* out = <uint8_t*> PyBytes_AS_STRING(cells)
    cdef uint8_t* fault = <uint8_t*> PyBytes_AS_STRING(faults)
    cdef uint8_t* is_local = <uint8_t*> PyBytes_AS_STRING(locals_)
    cdef int64_t[2] span
    cdef int64_t data_bytes = len(data)
    with nogil:
        for i in range(count):
            memcpy(span, bounds + 8 * i, 16)
            fault[i] = <uint8_t> CELL_OTHER
            if 0 <= span[0] <= span[1] <= data_bytes:
                fault[i] = <uint8_t> lone_cell(&plan, text + span[0], <size_t> (span[1] - span[0]), out + i * width,
                                               is_local + i)
    return cells, faults, locals_
