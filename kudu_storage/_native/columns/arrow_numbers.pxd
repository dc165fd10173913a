"""Converts numbers to cells of another numeric type. A conversion is exact, or it fails.

What comes out is the number that went in, or a fault says why not. Nothing is rounded, but for decimals in DOUBLE (15
digits) and FLOAT (6), which read back as the same decimal.
"""

cdef extern from *:
    """
    #ifndef KUDU_I128
    #define KUDU_I128
    typedef __int128 kudu_i128;
    typedef unsigned __int128 kudu_u128;
    #endif
    """
    ctypedef long long kudu_i128
    ctypedef unsigned long long kudu_u128

cdef enum Fault:
    FAULT_NONE = 0
    FAULT_MEMORY
    FAULT_RANGE
    FAULT_NULL
    FAULT_TOO_LARGE
    FAULT_TOO_LONG
    FAULT_INEXACT               # a number whose last digits the cell has no place for
    FAULT_FRACTION              # 3.5 for a column of whole numbers
    FAULT_NAN
    FAULT_INDEX                 # outside of its dictionary
    FAULT_UNREADABLE            # a time outside the years 1 to 9999, or text that is not UTF-8

cdef enum Number:
    NUMBER_SIGNED
    NUMBER_UNSIGNED
    NUMBER_REAL

cdef struct Conversion:
    Number source
    uint32_t source_width       # bytes: integers and decimals up to 32, reals up to 8
    int32_t source_scale        # of a decimal
    bint to_real
    uint32_t width              # of the cell
    kudu_i128 multiply          # to the cell's scale
    kudu_i128 divide
    kudu_i128 limit             # decimals: absolute values are below it; 0: no limit

cdef int plan_conversion(Conversion* how, object source_format, object column) except -1
# The cell in `out`, which has 16 bytes.
cdef Fault convert(const Conversion* how, const uint8_t* number, uint8_t* out) noexcept nogil
