"""Parses numbers such as 1234.5, -1.234,50, 1 234 and 1.2345E+03, without a locale. Pure.

 N1  Nothing is rounded here: what was written is digits * 10**exponent, to the last digit.
 N2  A comma or point is read only with a decimal mark that is known. Which one it is, `signs_of_numeral` helps to find out.
"""

cdef enum:
    NUMERAL_BYTES_MAX = 1200        # the smallest double has 1,074 digits when it is written in full

cdef enum NumeralFault:
    NUMERAL_READ = 0
    NUMERAL_NONE                    # no number, or one whose groups of digits are not of three
    NUMERAL_UNDECIDED               # it has a comma or point, and `mark` is 0
    NUMERAL_DIGITS                  # more than 38 digits count

cdef struct Numeral:
    kudu_u128 digits                # the first 38 that count
    int32_t exponent
    int32_t last_place              # power of ten of the last digit that stands there: 13 for 1.23E+15
    bint negative

# What a number tells about its column's decimal mark. Bits.
cdef enum:
    SIGN_POINT = 1                  # the point is the decimal mark: 12.5, 1,234.5, 1,234,567
    SIGN_COMMA = 2
    SIGN_POINT_UNSURE = 4           # 1.234
    SIGN_COMMA_UNSURE = 8           # 1,234


cdef extern from * nogil:
    """
    #ifndef KUDU_EIGHT_DIGITS
    #define KUDU_EIGHT_DIGITS
    #include <string.h>
    /* Eight digits in one go, the first in the lowest byte: pairs, then fours, then all of them. */
    static inline int kudu_eight_digits(const uint8_t* text, uint64_t* value) {
        uint64_t x;
        memcpy(&x, text, 8);
        if (((x & 0xF0F0F0F0F0F0F0F0ull) | (((x + 0x0606060606060606ull) & 0xF0F0F0F0F0F0F0F0ull) >> 4)) != 0x3333333333333333ull)
            return 0;
        x = (x & 0x0F0F0F0F0F0F0F0Full) * 2561 >> 8;
        x = (x & 0x00FF00FF00FF00FFull) * 6553601 >> 16;
        *value = *value * 100000000 + ((x & 0x0000FFFF0000FFFFull) * 42949672960001ull >> 32);
        return 1;
    }
    #endif
    """
    bint kudu_eight_digits(const uint8_t* text, uint64_t* value) noexcept


cdef inline const uint8_t* read_digits(const uint8_t* at, const uint8_t* end, uint64_t* value) noexcept nogil:
    """Adds the digits from `at` on to `value`, which may overflow. Returns the first byte that is none."""
    while end - at >= 8 and kudu_eight_digits(at, value):
        at += 8
    while at < end and <uint8_t> (at[0] - c'0') < 10:
        value[0] = value[0] * 10 + <uint8_t> (at[0] - c'0')
        at += 1
    return at


cdef inline bint read_plain(const uint8_t* text, size_t size, uint8_t mark, uint64_t* digits, int32_t* fraction,
                            bint* negative) noexcept nogil:
    """The short way for what most numbers look like: a minus, up to 19 digits, the decimal mark somewhere. Else False."""
    cdef const uint8_t* end = text + size
    cdef const uint8_t* at
    cdef const uint8_t* point
    negative[0] = size > 0 and text[0] == c'-'
    text += negative[0]
    digits[0] = 0
    fraction[0] = 0
    at = read_digits(text, end, digits)
    if at < end:
        if at[0] != mark or mark == 0 or at == text:
            return False
        point = at + 1
        if read_digits(point, end, digits) != end:
            return False
        fraction[0] = <int32_t> (end - point)
        return end - text <= 20
    return 0 < end - text <= 19

cdef enum:
    DIGITS_MAX = 38
    WORD_DIGITS = 19                # always fit 64 bits
    EXPONENT_MAX = 100000           # all that is above it is infinite or zero
    GROUP_NONE = 0


# -- groups of digits --------------------------------------------------------------------------------------------------
cdef inline size_t group_mark(const uint8_t* at, const uint8_t* end, uint8_t mark) noexcept nogil:
    """Bytes of what may stand between thousands: a blank of any width, an apostrophe, a point or comma that is not the
    decimal mark. 0: something else."""
    if at[0] == c' ' or at[0] == c"'":
        return 1
    if at[0] == c'.' or at[0] == c',':
        return 1 if at[0] != mark else 0
    if at[0] == 0xC2 and end - at > 1 and at[1] == 0xA0:                                    # no-break space
        return 2
    if at[0] == 0xE2 and end - at > 2 and at[1] == 0x80 and (at[2] == 0xAF or at[2] == 0x89 or at[2] == 0x99):
        return 3                                                                            # narrow, thin; U+2019
    return 0


cdef inline size_t minus_sign(const uint8_t* at, const uint8_t* end) noexcept nogil:
    if at[0] == c'-':
        return 1
    return 3 if end - at > 2 and at[0] == 0xE2 and at[1] == 0x88 and at[2] == 0x92 else 0   # U+2212


cdef const uint8_t* whole_part(const uint8_t* at, const uint8_t* end, uint8_t mark, uint8_t* digits, size_t* count) noexcept nogil:
    """Copies the digits before the decimal mark. NULL: groups that are not of three digits, or all but the last of two,
    as in India, or not with the same mark between them."""
    cdef const uint8_t* first = at              # of the group
    cdef const uint8_t* between = NULL          # the first mark
    cdef size_t between_bytes = 0, size, length, middle = 0
    while at < end:
        if <uint8_t> (at[0] - c'0') < 10:
            digits[count[0]] = at[0]
            count[0] += 1
            at += 1
            continue
        size = group_mark(at, end, mark)
        if size == 0 or end - at == <Py_ssize_t> size:
            break
        length = <size_t> (at - first)
        if between == NULL:
            if length < 1 or length > 3:
                return NULL
            between, between_bytes = at, size
        elif size != between_bytes or at[size - 1] != between[size - 1] or (length != 3 and length != 2) \
                or (middle and length != middle):
            return NULL
        else:
            middle = length
        at += size
        first = at
    if between != NULL and at - first != 3:
        return NULL
    return at


# -- one number --------------------------------------------------------------------------------------------------------
# A number taken apart: its digits without marks, and where the point stands among them.
cdef struct Parts:
    uint8_t[NUMERAL_BYTES_MAX + 16] digits
    size_t count
    size_t whole
    int32_t power               # behind the E
    bint negative


cdef bint read_power(const uint8_t* at, const uint8_t* end, int32_t* power) noexcept nogil:
    cdef bint negative = False
    if at < end and (at[0] == c'+' or at[0] == c'-'):
        negative = at[0] == c'-'
        at += 1
    if at == end:
        return False
    while at < end:
        if <uint8_t> (at[0] - c'0') >= 10:
            return False
        if power[0] < EXPONENT_MAX:
            power[0] = power[0] * 10 + <uint8_t> (at[0] - c'0')
        at += 1
    if negative:
        power[0] = -power[0]
    return True


cdef NumeralFault take_apart(const uint8_t* text, size_t size, uint8_t mark, Parts* parts) noexcept nogil:
    cdef const uint8_t* at = text
    cdef const uint8_t* end = text + size
    cdef size_t i, sign
    parts.count = parts.whole = 0
    parts.power = 0
    parts.negative = False
    if size == 0 or size > NUMERAL_BYTES_MAX:
        return NUMERAL_NONE
    sign = minus_sign(at, end)
    parts.negative = sign > 0
    at += sign if sign else at[0] == c'+'
    if mark == 0:
        for i in range(size):
            if text[i] == c'.' or text[i] == c',':
                return NUMERAL_UNDECIDED if signs_of_numeral(text, size) else NUMERAL_NONE
    at = whole_part(at, end, mark, parts.digits, &parts.count)
    if at == NULL:
        return NUMERAL_NONE
    parts.whole = parts.count
    if at < end and at[0] == mark and mark != 0:
        at += 1
        while at < end and <uint8_t> (at[0] - c'0') < 10:
            parts.digits[parts.count] = at[0]
            parts.count += 1
            at += 1
    if parts.count == 0:
        return NUMERAL_NONE
    if at < end and (at[0] == c'e' or at[0] == c'E'):
        return NUMERAL_READ if read_power(at + 1, end, &parts.power) else NUMERAL_NONE
    return NUMERAL_READ if at == end else NUMERAL_NONE


cdef NumeralFault read_numeral(const uint8_t* text, size_t size, uint8_t mark, Numeral* out) noexcept nogil:
    """`mark`: the decimal mark, or 0 where none is known. Blanks around the number are the caller's to take off."""
    cdef Parts parts
    cdef size_t i = 0, last
    cdef NumeralFault fault = take_apart(text, size, mark, &parts)
    if fault != NUMERAL_READ:
        return fault
    out.negative = parts.negative
    out.last_place = parts.power - <int32_t> (parts.count - parts.whole)
    out.digits = 0
    last = parts.count
    while last > 0 and parts.digits[last - 1] == c'0':
        last -= 1
    while i < last and parts.digits[i] == c'0':
        i += 1
    if last - i > DIGITS_MAX:
        return NUMERAL_DIGITS
    out.exponent = out.last_place + <int32_t> (parts.count - last)
    while i < last:
        out.digits = out.digits * 10 + <uint8_t> (parts.digits[i] - c'0')
        i += 1
    return NUMERAL_READ


cdef NumeralFault read_real(const uint8_t* text, size_t size, uint8_t mark, bint single, double* out) noexcept nogil:
    """The nearest binary float of what read_numeral() takes, also of more than 38 digits; `single`: rounded to 32 bits.

    Of more than 19 digits the first 19 decide, unless the next number up is another one: then the C library reads all.
    """
    cdef Parts parts
    cdef uint64_t digits = 0
    cdef size_t first = 0, end
    cdef int32_t power
    cdef NumeralFault fault = take_apart(text, size, mark, &parts)
    if fault != NUMERAL_READ:
        return fault
    while first < parts.count and parts.digits[first] == c'0':
        first += 1
    end = min(parts.count, first + WORD_DIGITS)
    read_digits(parts.digits + first, parts.digits + end, &digits)
    power = parts.power + <int32_t> parts.whole - <int32_t> end
    out[0] = nearest_float(digits, power) if single else nearest_double(digits, power)
    if end < parts.count and out[0] != (nearest_float(digits + 1, power) if single else nearest_double(digits + 1, power)):
        # Digits and an exponent have no point, which is another letter in some locales.
        snprintf(<char*> parts.digits + parts.count, 16, "e%d", parts.power + <int32_t> parts.whole - <int32_t> parts.count)
        out[0] = strtof(<char*> parts.digits, NULL) if single else strtod(<char*> parts.digits, NULL)
    if parts.negative:
        out[0] = -out[0]
    return NUMERAL_READ


# -- which mark it is --------------------------------------------------------------------------------------------------
cdef uint32_t signs_of_numeral(const uint8_t* text, size_t size) noexcept nogil:
    cdef const uint8_t* at = text
    cdef const uint8_t* end = text + size
    cdef size_t digits = 0, marks = 0, other_marks = 0, group = 0, length
    cdef size_t before = 0                      # digits before the last mark
    cdef uint8_t last = 0                       # the last mark
    cdef bint zero, grouped = False, power = False
    if size == 0:
        return 0
    length = minus_sign(at, end)
    at += length if length else at[0] == c'+'
    zero = at < end and at[0] == c'0'
    while at < end:
        if <uint8_t> (at[0] - c'0') < 10:
            digits += 1
            group += 1
            at += 1
        elif at[0] == c'.' or at[0] == c',':
            if last != 0 and at[0] != last:
                other_marks, marks = other_marks + marks, 0
            last = at[0]
            marks += 1
            before, group = digits, 0
            at += 1
        elif (at[0] == c'e' or at[0] == c'E') and digits:
            power = True
            break
        else:
            length = group_mark(at, end, 0)
            if length == 0 or marks:
                return 0                        # no number
            grouped = True
            at += length
    if marks == 0 or digits == 0:
        return 0
    if marks > 1:                               # 1,234,567: the other one is the decimal mark
        return 0 if other_marks else SIGN_COMMA if last == c'.' else SIGN_POINT
    if other_marks or grouped or power or zero or group != 3 or before == 0 or before > 3:
        return SIGN_POINT if last == c'.' else SIGN_COMMA
    return SIGN_POINT_UNSURE if last == c'.' else SIGN_COMMA_UNSURE


# -- for tests ---------------------------------------------------------------------------------------------------------
_NUMERAL_FAULTS = {NUMERAL_NONE: "none", NUMERAL_UNDECIDED: "undecided", NUMERAL_DIGITS: "digits"}


def numeral(bytes text not None, str mark not None):
    cdef Numeral out
    cdef NumeralFault fault = read_numeral(<const uint8_t*> PyBytes_AS_STRING(text), <size_t> PyBytes_GET_SIZE(text),
                                           ord(mark) if mark else 0, &out)
    if fault != NUMERAL_READ:
        return _NUMERAL_FAULTS[fault]
    return (bool(out.negative), (int(<uint64_t> (out.digits >> 64)) << 64) | int(<uint64_t> out.digits), out.exponent,
            out.last_place)


def real(bytes text not None, str mark not None, bint single=False):
    cdef double out = 0
    cdef NumeralFault fault = read_real(<const uint8_t*> PyBytes_AS_STRING(text), <size_t> PyBytes_GET_SIZE(text),
                                        ord(mark) if mark else 0, single, &out)
    return out if fault == NUMERAL_READ else _NUMERAL_FAULTS[fault]


def signs(bytes text not None):
    return signs_of_numeral(<const uint8_t*> PyBytes_AS_STRING(text), <size_t> PyBytes_GET_SIZE(text))
