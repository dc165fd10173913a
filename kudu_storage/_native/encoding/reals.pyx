"""Converts decimal digits and an exponent to the nearest binary float. Declared in reals.pxd. Pure.

D. Lemire, "Number parsing at a gigabyte per second", and N. Mushtak and D. Lemire, "Fast number parsing without fallback": the
digits, shifted up to 64 bits, times the upper 128 bits of the power of ten give more bits than the number has, and enough to
round it right. Below, `bits` are those of the fraction: 52 and 23.
"""

cdef extern from * nogil:
    """
    typedef unsigned __int128 kudu_product;

    static inline uint64_t kudu_multiply_64(uint64_t a, uint64_t b, uint64_t* low) {
        kudu_product product = (kudu_product) a * b;
        *low = (uint64_t) product;
        return (uint64_t) (product >> 64);
    }
    #define kudu_leading_zeros(x) __builtin_clzll(x)
    """
    uint64_t kudu_multiply_64(uint64_t a, uint64_t b, uint64_t* low) noexcept
    int kudu_leading_zeros(uint64_t x) noexcept

cdef enum:
    DOUBLE_BITS = 52
    DOUBLE_BIAS = 1023
    DOUBLE_INFINITE = 0x7FF
    DOUBLE_POWER_MAX = 308      # 1e309 is above all doubles, 1e-343 times 64 bits below half of the smallest
    FLOAT_BITS = 23
    FLOAT_BIAS = 127
    FLOAT_INFINITE = 0xFF
    FLOAT_POWER_MIN = -65
    FLOAT_POWER_MAX = 38
    # Powers that 128 bits hold exactly; numbers.pyx rounds the others up, and this algorithm wants those of 55 on, and
    # those below -27, rounded down.
    EXACT_MIN = -27
    EXACT_MAX = 55

cdef uint64_t[POWER_COUNT] _high
cdef uint64_t[POWER_COUNT] _low


cdef void fill_powers() noexcept nogil:
    cdef int power
    cdef uint64_t high, low
    for power in range(POWER_MIN, POWER_MAX + 1):
        power_of_ten(power, &high, &low)
        if power < EXACT_MIN or power > EXACT_MAX:
            high -= low == 0
            low -= 1
        _high[power - POWER_MIN], _low[power - POWER_MIN] = high, low


fill_powers()


cdef inline uint64_t fraction_and_exponent(uint64_t digits, int32_t power, int bits, int bias, int infinite,
                                           int even_min, int even_max) noexcept nogil:
    """The number's bits but for its sign. `digits` is not 0, `power` within the tables. From even_min to even_max a
    product can lie exactly between two numbers."""
    cdef int zeros = kudu_leading_zeros(digits), shift, exponent
    cdef uint64_t high, low, more, ignored, fraction
    cdef uint64_t undecided = <uint64_t> 0xFFFFFFFFFFFFFFFF >> (bits + 3)
    digits <<= zeros
    high = kudu_multiply_64(digits, _high[power - POWER_MIN], &low)
    if high & undecided == undecided:       # the lower half of the power may carry over
        more = kudu_multiply_64(digits, _low[power - POWER_MIN], &ignored)
        low += more
        high += more > low
    shift = <int> (high >> 63) + 64 - bits - 3
    fraction = high >> shift
    exponent = ((217706 * power) >> 16) + 63 + <int> (high >> 63) - zeros + bias
    if exponent <= 0:                       # a number with fewer bits, or 0
        if 1 - exponent >= 64:
            return 0
        fraction >>= 1 - exponent
        fraction = (fraction + (fraction & 1)) >> 1
        return fraction                     # one more than fits is the exponent's first bit
    if low <= 1 and even_min <= power <= even_max and fraction & 3 == 1 and fraction << shift == high:
        fraction &= ~<uint64_t> 1
    fraction = (fraction + (fraction & 1)) >> 1
    if fraction >> (bits + 1):
        fraction >>= 1
        exponent += 1
    if exponent >= infinite:
        return <uint64_t> infinite << bits
    return (fraction & ~(<uint64_t> 1 << bits)) | <uint64_t> exponent << bits


cdef double nearest_double(uint64_t digits, int32_t exponent) noexcept nogil:
    cdef uint64_t found = 0
    cdef double number
    if digits != 0 and exponent >= POWER_MIN:
        if exponent > DOUBLE_POWER_MAX:
            found = <uint64_t> DOUBLE_INFINITE << DOUBLE_BITS
        else:
            found = fraction_and_exponent(digits, exponent, DOUBLE_BITS, DOUBLE_BIAS, DOUBLE_INFINITE, -4, 23)
    memcpy(&number, &found, 8)
    return number


cdef float nearest_float(uint64_t digits, int32_t exponent) noexcept nogil:
    cdef uint32_t found = 0
    cdef float number
    if digits != 0 and exponent >= FLOAT_POWER_MIN:
        if exponent > FLOAT_POWER_MAX:
            found = <uint32_t> FLOAT_INFINITE << FLOAT_BITS
        else:
            found = <uint32_t> fraction_and_exponent(digits, exponent, FLOAT_BITS, FLOAT_BIAS, FLOAT_INFINITE, -17, 10)
    memcpy(&number, &found, 4)
    return number


def double_of(digits, int32_t exponent):
    return nearest_double(digits, exponent)


def float_of(digits, int32_t exponent):
    return nearest_float(digits, exponent)
