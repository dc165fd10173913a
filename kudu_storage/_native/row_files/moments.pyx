"""Parses dates and times such as 2026-12-31, 31.12.2026, 12/31/2026 11:59 PM and 20261231T235959+0100. Pure.

Year, month and day in this order are read as they stand, and so are days beside a month's English name. In all others the order
of day and month is the column's (`order`), which `signs_of_date` helps to find out. Years have four digits, or two where `century`
says which hundred years they are of.
"""

cdef enum DateOrder:
    ORDER_UNKNOWN = 0
    ORDER_DAY_FIRST
    ORDER_MONTH_FIRST
    ORDER_YEAR_FIRST                # years of two digits in front; those of four are known by their length

cdef enum MomentFault:
    MOMENT_READ = 0
    MOMENT_NONE                     # neither a date nor a time
    MOMENT_UNDECIDED                # the order of day and month is not known
    MOMENT_SHORT_YEAR               # a year of two digits, and `century` is 0
    MOMENT_CALENDAR                 # the 31st of February, 25 o'clock
    MOMENT_FINE                     # parts of a microsecond

cdef struct Moment:
    int32_t days                    # since 1970, as written
    int64_t micros                  # of that day
    bint has_zone
    int32_t offset_s                # of the zone, east of UTC

# What a date tells about the order in its column. Bits.
cdef enum:
    SIGN_DAY_FIRST = 16             # 31/12/2026
    SIGN_MONTH_FIRST = 32           # 12/31/2026
    SIGN_ORDER_UNSURE = 64          # 01/02/2026
    SIGN_DOTS_UNSURE = 128          # 01.02.2026, where the day is first by custom
    SIGN_SHORT_YEAR = 256           # 31.12.26; 31/12/26 may also be the 26th of December 2031

cdef enum:
    DAYS_BEFORE_1970 = 719468       # since 0000-03-01, where a year begins whose leap day is its last
    MICRO_DIGITS = 6

# Eight bytes, the first the lowest: "0000-00-" and "00:00:00", and what read_eight() wants with them.
cdef uint64_t YEAR_MONTH = 0x2D30302D30303030
cdef uint64_t YEAR_MONTH_BOUNDS = 0x7F76767F76767676
cdef uint64_t CLOCK = 0x30303A30303A3030
cdef uint64_t CLOCK_BOUNDS = 0x76767F76767F7676

cdef const char* _MONTHS = b"janfebmaraprmayjunjulaugsepoctnovdec"
cdef const char* _MONTH_ENDS = b"uary\0ruary\0ch\0il\0\0e\0y\0ust\0tember\0ober\0ember\0ember\0"     # behind the three letters
cdef const char* _MONTH_DAYS = b"\x1f\x1c\x1f\x1e\x1f\x1e\x1f\x1f\x1e\x1f\x1e\x1f"


# Where reading stands in a text.
cdef struct Place:
    const uint8_t* at
    const uint8_t* end


# A part of a date: a number with its digits, or a month by its name.
cdef struct Part:
    int32_t number
    int32_t digits              # 0: a month's name


cdef inline bint is_digit(uint8_t byte) noexcept nogil:
    return <uint8_t> (byte - c'0') < 10


cdef inline int32_t two(const uint8_t* at) noexcept nogil:
    return 10 * (at[0] - c'0') + at[1] - c'0'


cdef inline bint skip_blanks(Place* place) noexcept nogil:
    """Also no-break spaces, which some programs write before AM and PM."""
    cdef const uint8_t* first = place.at
    while place.at < place.end:
        if place.at[0] == c' ':
            place.at += 1
        elif place.at[0] == 0xC2 and place.end - place.at > 1 and place.at[1] == 0xA0:
            place.at += 2
        elif place.at[0] == 0xE2 and place.end - place.at > 2 and place.at[1] == 0x80 and place.at[2] == 0xAF:
            place.at += 3
        else:
            break
    return place.at != first


# -- dates -------------------------------------------------------------------------------------------------------------
cdef inline int32_t days_of_month(int32_t year, int32_t month) noexcept nogil:
    return _MONTH_DAYS[month - 1] + (month == 2 and year % 4 == 0 and (year % 100 != 0 or year % 400 == 0))


cdef inline MomentFault put_days(int32_t year, int32_t month, int32_t day, Moment* out) noexcept nogil:
    cdef int32_t era, of_era
    if year < 1 or year > 9999 or month < 1 or month > 12 or day < 1 or (day > 28 and day > days_of_month(year, month)):
        return MOMENT_CALENDAR
    year -= month <= 2
    era = year // 400
    of_era = year - 400 * era
    out.days = era * 146097 + of_era * 365 + of_era // 4 - of_era // 100 \
        + (153 * (month - 3 if month > 2 else month + 9) + 2) // 5 + day - 1 - DAYS_BEFORE_1970
    return MOMENT_READ


cdef int32_t month_named(Place* place) noexcept nogil:
    """Jan, January, JAN. with what is read of it; 0: none."""
    cdef size_t size = 0, rest
    cdef int32_t month
    cdef const char* end = _MONTH_ENDS
    cdef uint8_t[12] word
    while place.end - place.at > <Py_ssize_t> size and size < 12 and c'a' <= place.at[size] | 0x20 <= c'z':
        word[size] = place.at[size] | 0x20
        size += 1
    for month in range(12):
        rest = 0
        while end[rest]:
            rest += 1
        if size >= 3 and memcmp(word, _MONTHS + 3 * month, 3) == 0 and (
                size == 3 or (size == 3 + rest and memcmp(word + 3, end, rest) == 0) or (month == 8 and size == 4 and word[3] == c't')):
            place.at += size
            if place.at < place.end and place.at[0] == c'.':
                place.at += 1
            return month + 1
        end += rest + 1
    return 0


cdef bint read_part(Place* place, Part* out) noexcept nogil:
    cdef const uint8_t* first = place.at
    out.number = 0
    while place.at < place.end and is_digit(place.at[0]) and place.at - first < 14:
        if place.at - first < 8:
            out.number = 10 * out.number + place.at[0] - c'0'
        place.at += 1
    out.digits = <int32_t> (place.at - first)
    if out.digits == 0:
        out.number = month_named(place)
    return out.digits > 0 or out.number > 0


cdef uint8_t skip_separator(Place* place) noexcept nogil:
    """One of - / . or blanks, a comma and a dot with blanks behind them; 0: none."""
    cdef uint8_t found = 0
    if place.at < place.end and (place.at[0] == c'-' or place.at[0] == c'/' or place.at[0] == c'.' or place.at[0] == c','):
        found = place.at[0]
        place.at += 1
        if found == c'-' or found == c'/':
            return found
    return found if not skip_blanks(place) or found else c' '


cdef bint read_parts(Place* place, Part* parts, uint8_t* separator) noexcept nogil:
    """Three parts with the same separator between them; beside a name it may change (Jan 31, 2026)."""
    cdef uint8_t second
    if not read_part(place, &parts[0]):
        return False
    separator[0] = skip_separator(place)
    if separator[0] == 0 or not read_part(place, &parts[1]):
        return False
    second = skip_separator(place)
    if second == 0 or not read_part(place, &parts[2]):
        return False
    if parts[0].digits and parts[1].digits:
        return parts[2].digits > 0 and second == separator[0] and second != c' ' and second != c','
    return parts[0].digits + parts[1].digits > 0 and parts[2].digits > 0


cdef inline int32_t in_century(int32_t year, int32_t century) noexcept nogil:
    """The year of the hundred from `century` on that ends with these two digits."""
    return century + (year - century % 100 + 100) % 100


cdef MomentFault read_date(Place* place, DateOrder order, int32_t century, Moment* out) noexcept nogil:
    cdef Part[3] parts
    cdef uint8_t separator
    cdef int32_t year, month, day
    cdef const uint8_t* first = place.at
    if place.end - first >= 8 and read_part(place, &parts[0]) and (parts[0].digits == 8 or parts[0].digits == 14):
        place.at = first + 8            # 20261231, with the time right behind it perhaps
        return put_days(parts[0].number // 10000, parts[0].number // 100 % 100, parts[0].number % 100, out)
    place.at = first
    if not read_parts(place, parts, &separator):
        return MOMENT_NONE
    if parts[0].digits == 4:
        if parts[2].digits > 2 or parts[1].digits > 2:
            return MOMENT_NONE
        place.at += place.at < place.end and place.at[0] == c'.'        # 2026. 1. 5.
        return put_days(parts[0].number, parts[1].number, parts[2].number, out)
    if parts[0].digits > 2 or parts[1].digits > 2 or (parts[2].digits != 4 and parts[2].digits != 2):
        return MOMENT_NONE
    if parts[0].digits == 0:
        order = ORDER_MONTH_FIRST
    elif parts[1].digits == 0:
        order = ORDER_DAY_FIRST
    if order == ORDER_UNKNOWN:
        return MOMENT_UNDECIDED
    year, month, day = parts[2].number, parts[1].number, parts[0].number
    if order == ORDER_MONTH_FIRST:
        month, day = day, month
    if parts[2].digits == 2:
        if century == 0:
            return MOMENT_SHORT_YEAR
        if order == ORDER_YEAR_FIRST:
            year, day = day, year
        year = in_century(year, century)
    elif order == ORDER_YEAR_FIRST:
        return MOMENT_UNDECIDED
    return put_days(year, month, day, out)


# -- times -------------------------------------------------------------------------------------------------------------
cdef bint read_two(Place* place, int32_t* out) noexcept nogil:
    if place.end - place.at < 2 or not is_digit(place.at[0]) or not is_digit(place.at[1]):
        return False
    out[0] = two(place.at)
    place.at += 2
    return True


cdef MomentFault read_fraction(Place* place, int64_t* micros) noexcept nogil:
    cdef int digits = 0
    cdef int64_t found = 0
    while place.at < place.end and is_digit(place.at[0]):
        if digits < MICRO_DIGITS:
            found = 10 * found + place.at[0] - c'0'
        elif place.at[0] != c'0':
            return MOMENT_FINE
        digits += 1
        place.at += 1
    if digits == 0:
        return MOMENT_NONE
    while digits < MICRO_DIGITS:
        found *= 10
        digits += 1
    micros[0] = found
    return MOMENT_READ


cdef MomentFault read_half(Place* place, int32_t* hour) noexcept nogil:
    """AM or PM, where it is."""
    cdef uint8_t letter
    cdef const uint8_t* at = place.at
    if place.end - at < 2:
        return MOMENT_READ
    letter = at[0] | 0x20
    if letter != c'a' and letter != c'p':
        return MOMENT_READ
    at += 1
    if at[0] == c'.':
        at += 1
    if at >= place.end or at[0] | 0x20 != c'm':
        return MOMENT_NONE
    at += 1
    if at < place.end and at[0] == c'.':
        at += 1
    if hour[0] < 1 or hour[0] > 12:
        return MOMENT_CALENDAR
    hour[0] = hour[0] % 12 + (12 if letter == c'p' else 0)
    place.at = at
    skip_blanks(place)
    return MOMENT_READ


cdef bint read_zone(Place* place, Moment* out) noexcept nogil:
    """Z, UTC, GMT, +01, +0100, +01:00, or nothing."""
    cdef int32_t hours = 0, minutes = 0
    cdef bint west
    cdef Py_ssize_t left = place.end - place.at
    out.has_zone = left > 0
    if left == 0:
        return True
    if left == 1:
        return place.at[0] | 0x20 == c'z'
    if left == 3 and (memcmp(place.at, b"UTC", 3) == 0 or memcmp(place.at, b"GMT", 3) == 0):
        return True
    west = place.at[0] == c'-'
    if not west and place.at[0] != c'+':
        return False
    place.at += 1
    if not read_two(place, &hours):
        return False
    if place.at < place.end:
        place.at += place.at[0] == c':'
        if not read_two(place, &minutes):
            return False
    out.offset_s = 3600 * hours + 60 * minutes
    if west:
        out.offset_s = -out.offset_s
    return place.at == place.end and hours <= 18 and minutes < 60


cdef MomentFault read_time(Place* place, Moment* out) noexcept nogil:
    cdef int32_t hour = 0, minute = 0, second = 0
    cdef int64_t fraction = 0
    cdef MomentFault fault
    cdef bint colons
    if place.end - place.at > 1 and place.at[1] == c':' and is_digit(place.at[0]):
        hour = place.at[0] - c'0'                   # 9:30
        place.at += 1
    elif not read_two(place, &hour):
        return MOMENT_NONE
    colons = place.at < place.end and place.at[0] == c':'
    place.at += colons
    if not read_two(place, &minute):
        return MOMENT_NONE
    if place.at < place.end and (place.at[0] == c':' if colons else is_digit(place.at[0])):
        place.at += colons
        if not read_two(place, &second):
            return MOMENT_NONE
        if place.at < place.end and (place.at[0] == c'.' or place.at[0] == c','):
            place.at += 1
            fault = read_fraction(place, &fraction)
            if fault != MOMENT_READ:
                return fault
    skip_blanks(place)
    fault = read_half(place, &hour)
    if fault != MOMENT_READ:
        return fault
    if not read_zone(place, out):
        return MOMENT_NONE
    if hour > 23 or minute > 59 or second > 59:
        return MOMENT_CALENDAR
    out.micros = <int64_t> (3600 * hour + 60 * minute + second) * MICROS_PER_SECOND + fraction
    return MOMENT_READ


# -- both --------------------------------------------------------------------------------------------------------------
cdef inline bint read_eight(const uint8_t* text, uint64_t pattern, uint64_t bounds, uint64_t* digits) noexcept nogil:
    """Whether eight bytes are as in the pattern, digits in place of its zeros. `bounds` are such that a digit that is none, or
    another sign, sets the first bit of its byte."""
    memcpy(digits, text, 8)
    digits[0] ^= pattern
    return ((digits[0] + bounds) | digits[0]) & <uint64_t> 0x8080808080808080 == 0


cdef inline int32_t pair(uint64_t digits, int place) noexcept nogil:
    return <int32_t> (10 * (digits >> (8 * place) & 15) + (digits >> (8 * place + 8) & 15))


cdef inline bint read_usual(const uint8_t* text, size_t size, Moment* out, MomentFault* fault) noexcept nogil:
    """The short way for 2026-12-31 and 2026-12-31T23:59:59, with a fraction and Z perhaps. False: it is something else."""
    cdef uint64_t date, time, fraction = 0
    cdef int32_t hour, minute, second
    if size < 10 or not read_eight(text, YEAR_MONTH, YEAR_MONTH_BOUNDS, &date) or not is_digit(text[8]) or not is_digit(text[9]):
        return False
    if size != 10:
        if size < 19 or (text[10] != c'T' and text[10] != c' ') or not read_eight(text + 11, CLOCK, CLOCK_BOUNDS, &time):
            return False
        hour, minute, second = pair(time, 0), pair(time, 3), pair(time, 6)
        out.has_zone = text[size - 1] == c'Z'
        size -= out.has_zone
        if hour > 23 or minute > 59 or second > 59 or (size != 19 and not read_micros(text, size, &fraction)):
            return False
        out.micros = <int64_t> (3600 * hour + 60 * minute + second) * MICROS_PER_SECOND + <int64_t> fraction
    fault[0] = put_days(100 * pair(date, 0) + pair(date, 2), pair(date, 5), two(text + 8), out)
    return True


cdef inline bint read_micros(const uint8_t* text, size_t size, uint64_t* fraction) noexcept nogil:
    """Six digits behind a point, as the last of 26 bytes."""
    cdef uint64_t digits
    if size != 26 or text[19] != c'.' or not read_eight(text + 18, 0x3030303030302E30, 0x7676767676767F76, &digits):
        return False
    fraction[0] = <uint64_t> (10000 * pair(digits, 2) + 100 * pair(digits, 4) + pair(digits, 6))
    return True


cdef MomentFault read_moment(const uint8_t* text, size_t size, DateOrder order, int32_t century, Moment* out) noexcept nogil:
    """`century`: the first of the hundred years that years of two digits are of; 0: not known. No blanks around the text."""
    cdef Place place
    cdef MomentFault fault = MOMENT_READ
    memset(out, 0, sizeof(Moment))
    if read_usual(text, size, out, &fault):
        return fault
    place.at, place.end = text, text + size
    fault = read_date(&place, order, century, out)
    if fault != MOMENT_READ or place.at == place.end:
        return fault
    if place.at[0] == c'T' or place.at[0] == c't':
        place.at += 1
    elif not is_digit(place.at[0]):                 # right behind 20261231 the time may begin
        place.at += place.at[0] == c','
        if not skip_blanks(&place):
            return MOMENT_NONE
    return read_time(&place, out)


cdef uint32_t signs_of_date(const uint8_t* text, size_t size) noexcept nogil:
    cdef Place place
    cdef Part[3] parts
    cdef uint8_t separator = 0
    cdef uint32_t signs = 0
    place.at, place.end = text, text + size
    if not read_parts(&place, parts, &separator) or parts[0].digits > 2 or parts[0].digits == 0 or parts[1].digits > 2 \
            or parts[1].digits == 0:
        return 0
    if parts[2].digits == 2:
        if separator != c'.':
            return SIGN_SHORT_YEAR | SIGN_ORDER_UNSURE      # any part may be the year
        signs = SIGN_SHORT_YEAR
    elif parts[2].digits != 4:
        return 0
    if parts[0].number == parts[1].number:
        return signs
    if parts[0].number > 12 or parts[1].number > 12:
        return signs | (SIGN_DAY_FIRST if parts[1].number <= 12 else SIGN_MONTH_FIRST if parts[0].number <= 12 else 0)
    return signs | (SIGN_DOTS_UNSURE if separator == c'.' else SIGN_ORDER_UNSURE)


# -- for tests ---------------------------------------------------------------------------------------------------------
_MOMENT_ORDERS = {"": ORDER_UNKNOWN, "dmy": ORDER_DAY_FIRST, "mdy": ORDER_MONTH_FIRST, "ymd": ORDER_YEAR_FIRST}
_MOMENT_FAULTS = {MOMENT_NONE: "none", MOMENT_UNDECIDED: "undecided", MOMENT_SHORT_YEAR: "short year", MOMENT_CALENDAR: "calendar",
           MOMENT_FINE: "fine"}


def moment(bytes text not None, str order="", int32_t century=0):
    cdef Moment out
    cdef MomentFault fault = read_moment(<const uint8_t*> PyBytes_AS_STRING(text), <size_t> PyBytes_GET_SIZE(text),
                                         _MOMENT_ORDERS[order], century, &out)
    if fault != MOMENT_READ:
        return _MOMENT_FAULTS[fault]
    return out.days, out.micros, out.offset_s if out.has_zone else None


def date_signs(bytes text not None):
    return signs_of_date(<const uint8_t*> PyBytes_AS_STRING(text), <size_t> PyBytes_GET_SIZE(text))
