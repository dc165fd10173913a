"""Exact conversions between numeric types. Declared in arrow_numbers.pxd. Pure; only planning takes the GIL."""

cdef extern from * nogil:
    """
    static inline int kudu_multiply(kudu_i128 a, kudu_i128 b, kudu_i128* out) { return __builtin_mul_overflow(a, b, out); }
    """
    bint kudu_multiply(kudu_i128 a, kudu_i128 b, kudu_i128* out) noexcept

cdef enum:
    DOUBLE_BITS = 53
    FLOAT_BITS = 24

cdef double TWO_TO_127 = 2.0 ** 127

OUT_OF_RANGE = <int> FAULT_RANGE


cdef kudu_i128 wide(object number) except? -1:
    """A Python integer of up to 127 bits."""
    cdef uint64_t low = number & 0xFFFFFFFFFFFFFFFF, high = number >> 64
    return (<kudu_i128> high << 64) | <kudu_i128> low


cdef int plan_conversion(Conversion* how, object source_format, object column) except -1:
    cdef object scale = 0       # Python's integers: powers of ten above 64 bits
    memset(how, 0, sizeof(Conversion))
    how.to_real = column.type.name in ("FLOAT", "DOUBLE")
    how.width = column.type.width_bytes
    how.multiply = how.divide = 1
    if source_format in REALS:
        how.source, how.source_width = NUMBER_REAL, REALS[source_format]
    elif source_format in UNSIGNED:
        how.source, how.source_width = NUMBER_UNSIGNED, UNSIGNED[source_format]
    elif source_format in SIGNED:
        how.source, how.source_width = NUMBER_SIGNED, SIGNED[source_format]
    elif source_format.startswith("d:"):
        how.source = NUMBER_SIGNED
        _, how.source_scale, how.source_width = decimal_of(source_format)
    else:
        raise InternalError(f"Arrow format {source_format} is not numeric")
    if column.type.is_decimal:
        how.limit = wide(10 ** (column.precision or 38))
    if not how.to_real or how.source_scale < 0:
        scale = (0 if how.to_real else column.scale) - how.source_scale
        if not -38 <= scale <= 38:
            raise InternalError(f"unsupported decimal scale: {how.source_scale}")
        how.multiply, how.divide = wide(10 ** max(scale, 0)), wide(10 ** max(-scale, 0))
        how.source_scale = 0
    return 0


cdef double half_of(uint16_t bits) noexcept nogil:
    """A half float: 1 bit sign, 5 exponent, 10 fraction."""
    cdef int exponent = (bits >> 10) & 31
    cdef double fraction = bits & 1023
    cdef double number
    if exponent == 31:
        number = 0.0 if fraction else 1.0
        number = number / 0.0
    elif exponent == 0:
        number = ldexp(fraction, -24)
    else:
        number = ldexp(fraction + 1024, exponent - 25)
    return -number if bits >> 15 else number


cdef double real_of(const uint8_t* cell, uint32_t width) noexcept nogil:
    cdef uint16_t half
    cdef float single
    cdef double real
    if width == 8:
        memcpy(&real, cell, 8)
        return real
    if width == 4:
        memcpy(&single, cell, 4)
        return single
    memcpy(&half, cell, 2)
    return half_of(half)


cdef Fault integer_of(const Conversion* how, const uint8_t* cell, kudu_i128* out) noexcept nogil:
    cdef int64_t big
    cdef int32_t normal
    cdef int16_t small
    cdef uint64_t bits = 0
    cdef kudu_i128[2] halves
    if how.source == NUMBER_UNSIGNED:
        memcpy(&bits, cell, how.source_width)       # little-endian, as the machine
        out[0] = <kudu_i128> bits
    elif how.source_width == 8:
        memcpy(&big, cell, 8)
        out[0] = big
    elif how.source_width == 4:
        memcpy(&normal, cell, 4)
        out[0] = normal
    elif how.source_width == 2:
        memcpy(&small, cell, 2)
        out[0] = small
    elif how.source_width == 1:
        out[0] = (<const int8_t*> cell)[0]
    else:
        memcpy(halves, cell, how.source_width)
        out[0] = halves[0]
        if how.source_width == 32 and halves[1] != (-1 if halves[0] < 0 else 0):
            return FAULT_RANGE
    return FAULT_NONE


cdef Fault whole_of(double real, kudu_i128* out) noexcept nogil:
    if real != real:
        return FAULT_NAN
    if not -TWO_TO_127 < real < TWO_TO_127:
        return FAULT_RANGE
    out[0] = <kudu_i128> real
    return FAULT_NONE if <double> out[0] == real else FAULT_FRACTION


cdef Fault unscaled_of(const Conversion* how, double real, kudu_i128* out) noexcept nogil:
    """A real as a decimal's cell, by its shortest decimal form: 19.9 is 19.90, although no binary fraction equals that."""
    cdef int exponent = 0
    cdef kudu_i128 digits, factor = how.multiply
    out[0] = 0
    if real != real:
        return FAULT_NAN
    if not -TWO_TO_127 < real < TWO_TO_127:
        return FAULT_RANGE
    if real == 0:
        return FAULT_NONE
    digits = shortest_digits(fabs(real), how.source_width == 4, &exponent)
    while exponent < 0:
        if factor == 1:
            return FAULT_INEXACT
        factor = factor // 10
        exponent += 1
    while exponent > 0:
        if kudu_multiply(digits, 10, &digits):
            return FAULT_RANGE
        exponent -= 1
    return FAULT_RANGE if kudu_multiply(-digits if real < 0 else digits, factor, out) else FAULT_NONE


cdef inline kudu_u128 magnitude_of(kudu_i128 number) noexcept nogil:
    return -<kudu_u128> number if number < 0 else <kudu_u128> number


cdef Fault real_from(kudu_i128 number, int32_t scale, bint single, double* out) noexcept nogil:
    """A whole number exactly, a decimal to the digits that come back."""
    cdef kudu_u128 magnitude
    cdef kudu_u128 most = 1
    while scale > 0 and number % 10 == 0 and number != 0:
        number = number // 10
        scale -= 1
    magnitude = magnitude_of(number)
    if scale > 0 and number != 0:
        most = <kudu_u128> (1000000 if single else 1000000000000000)
        if magnitude >= most:
            return FAULT_INEXACT
        out[0] = nearest_float(<uint64_t> magnitude, -scale) if single else nearest_double(<uint64_t> magnitude, -scale)
        if number < 0:
            out[0] = -out[0]
        return FAULT_NONE
    most = most << (FLOAT_BITS if single else DOUBLE_BITS)
    # Zeros behind the last digit that counts need no place.
    if magnitude > most and magnitude // (magnitude & -magnitude) >= most:
        return FAULT_INEXACT
    out[0] = <double> number
    return FAULT_NONE


cdef Fault put_real(const Conversion* how, double real, uint8_t* out) noexcept nogil:
    cdef float single = <float> real
    if how.width == 4:
        memcpy(out, &single, 4)
    else:
        memcpy(out, &real, 8)
    return FAULT_NONE


cdef inline Fault put_whole(const Conversion* how, kudu_i128 whole, uint8_t* out) noexcept nogil:
    cdef kudu_i128 bound = 1
    if how.limit != 0 and (whole >= how.limit or whole <= -how.limit):
        return FAULT_RANGE
    if how.width < 16:
        bound = bound << (8 * how.width - 1)
        if whole >= bound or whole < -bound:
            return FAULT_RANGE
    memcpy(out, &whole, 16)
    return FAULT_NONE


cdef Fault convert(const Conversion* how, const uint8_t* number, uint8_t* out) noexcept nogil:
    cdef kudu_i128 whole = 0
    cdef double real = 0
    cdef Fault fault
    if how.source == NUMBER_REAL:
        real = real_of(number, how.source_width)
        if how.to_real:
            return put_real(how, real, out)
        if how.limit != 0:
            fault = unscaled_of(how, real, &whole)
            return fault if fault != FAULT_NONE else put_whole(how, whole, out)
        fault = whole_of(real, &whole)
    else:
        fault = integer_of(how, number, &whole)
    if fault != FAULT_NONE:
        return fault
    if how.divide != 1:
        if whole % how.divide != 0:
            return FAULT_INEXACT
        whole = whole // how.divide
    if how.multiply != 1 and kudu_multiply(whole, how.multiply, &whole):
        return FAULT_RANGE
    if how.to_real:
        fault = real_from(whole, how.source_scale, how.width == 4, &real)
        return fault if fault != FAULT_NONE else put_real(how, real, out)
    return put_whole(how, whole, out)


def converted(str format not None, bytes number not None, column):
    cdef Conversion how
    cdef uint8_t[16] out
    plan_conversion(&how, format, column)
    if len(number) != how.source_width:
        raise InternalError(f"got {len(number)} bytes for a number that is {how.source_width} bytes wide")
    if convert(&how, <const uint8_t*> PyBytes_AS_STRING(number), out) != FAULT_NONE:
        return None
    return PyBytes_FromStringAndSize(<const char*> out, how.width)


def converted_cells(str format not None, bytes numbers not None, column):
    cdef Conversion how
    plan_conversion(&how, format, column)
    cdef Py_ssize_t i, count = len(numbers) // how.source_width, width = 16 if column.type.is_decimal else how.width
    cdef bytes cells = bytes(count * width + 16), faults = bytes(count + 2)
    cdef const uint8_t* source = <const uint8_t*> PyBytes_AS_STRING(numbers)
    cdef uint8_t* out = <uint8_t*> PyBytes_AS_STRING(cells)
    cdef uint8_t* fault = <uint8_t*> PyBytes_AS_STRING(faults)
    with nogil:
        for i in range(count):
            fault[i] = <uint8_t> convert(&how, source + i * how.source_width, out + i * width)
    return cells, faults
