"""The binary float nearest to digits * 10**exponent, rounded once, half to even. Without the GIL and without the locale."""

cdef double nearest_double(uint64_t digits, int32_t exponent) noexcept nogil
# Not a double rounded again, which may be the float beside it.
cdef float nearest_float(uint64_t digits, int32_t exponent) noexcept nogil
