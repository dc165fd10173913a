"""Iterates over the structural characters of a text, examining 64 bytes at a time.

The text has to end with one of the marks. Up to 64 bytes behind it are read.
"""

cdef extern from * nogil:
    """
    #ifndef KUDU_MARKS
    #define KUDU_MARKS
    typedef struct kudu_mark_set { uint8_t a, b, c, d; } kudu_mark_set;

    /* A bit for each of 64 bytes that is one of the set, the first byte's the lowest. */
    #if defined(__SSE2__)
    #include <emmintrin.h>
    static inline uint64_t kudu_marks_among(const uint8_t* at, kudu_mark_set set) {
        const __m128i a = _mm_set1_epi8((char) set.a), b = _mm_set1_epi8((char) set.b);
        const __m128i c = _mm_set1_epi8((char) set.c), d = _mm_set1_epi8((char) set.d);
        uint64_t found = 0;
        for (int i = 0; i < 4; i++) {
            const __m128i bytes = _mm_loadu_si128((const __m128i*) (at + 16 * i));
            const __m128i same = _mm_or_si128(_mm_or_si128(_mm_cmpeq_epi8(bytes, a), _mm_cmpeq_epi8(bytes, b)),
                                              _mm_or_si128(_mm_cmpeq_epi8(bytes, c), _mm_cmpeq_epi8(bytes, d)));
            found |= (uint64_t) (uint32_t) _mm_movemask_epi8(same) << (16 * i);
        }
        return found;
    }
    #else
    static inline uint64_t kudu_marks_among(const uint8_t* at, kudu_mark_set set) {
        uint64_t found = 0;
        for (int i = 0; i < 64; i++)
            found |= (uint64_t) (at[i] == set.a || at[i] == set.b || at[i] == set.c || at[i] == set.d) << i;
        return found;
    }
    #endif
    #define kudu_lowest_bit(x) __builtin_ctzll(x)
    #endif
    """
    cdef struct MarkSet "kudu_mark_set":
        uint8_t a
        uint8_t b
        uint8_t c
        uint8_t d
    uint64_t marks_among "kudu_marks_among"(const uint8_t* at, MarkSet set) noexcept
    int lowest_bit "kudu_lowest_bit"(uint64_t x) noexcept


cdef struct Marks:
    const uint8_t* base         # of the 64 bytes looked at
    uint64_t left               # those of them that are marks and were not taken yet
    MarkSet set


cdef inline void look_from(Marks* marks, const uint8_t* at) noexcept nogil:
    marks.base = at
    marks.left = marks_among(at, marks.set)


cdef inline const uint8_t* next_mark(Marks* marks) noexcept nogil:
    cdef const uint8_t* found
    while marks.left == 0:
        marks.base += 64
        marks.left = marks_among(marks.base, marks.set)
    found = marks.base + lowest_bit(marks.left)
    marks.left &= marks.left - 1
    return found
