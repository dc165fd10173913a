"""Numbers as decimal text, without the GIL and without the locale. Every writer returns the number of bytes written."""

cdef enum:
    NUMBER_TEXT_BYTES_MAX = 48      # the longest text below: a sign, 39 digits, "0." in front
    POWER_MIN = -342                # of ten: reading the smallest double takes it; writing starts at -292
    POWER_MAX = 324                 # writing the smallest takes it

# 10**power, from POWER_MIN to POWER_MAX, as the upper 128 bits of it: the first bit is set, what is behind them is rounded up.
cdef void power_of_ten(int power, uint64_t* high, uint64_t* low) noexcept nogil

# The shortest decimal that reads back as the same number of 64 bits, or of 32 with `single`, is digits * 10**exponent. The
# digits end with no zero. `value` is finite and above zero.
cdef uint64_t shortest_digits(double value, bint single, int* exponent) noexcept nogil

cdef int write_int64(int64_t value, uint8_t* out) noexcept nogil
# `cell`: a little-endian two's complement number of 4, 8 or 16 bytes. All `scale` (0..38) digits after the point.
cdef int write_decimal(const uint8_t* cell, uint32_t width, int scale, uint8_t* out) noexcept nogil
# The shortest text that reads back as the same 64-bit (32-bit) number and is nearest to it, formatted like repr(), but
# "NaN", "Infinity" and "-Infinity".
cdef int write_double(double value, uint8_t* out) noexcept nogil
cdef int write_float(float value, uint8_t* out) noexcept nogil
