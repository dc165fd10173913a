"""Records a log's truncations and replacements since it was opened, so that older readers stop at them.

Each cut or replacement has a number, 1, 2, ..., and the index up to which operations stayed. A truncation adds one, and so does
the log's group-commit leader in the moment in which a group that replaces is written (core.pyx, with the log's mutex held). Readers
remember how many there were when they began. The mutex is the last one taken, for some instructions only.

The list of a shared log follows the cuts in its page, and has the same numbers.
"""

cdef enum:
    TRUNCATIONS_HELD = 64

cdef struct TruncationList:
    int64_t references              # kudu_add
    pthread_mutex_t mutex
    int64_t count                   # written under the mutex; read by kudu_load, too
    int held
    int64_t numbers[TRUNCATIONS_HELD]     # only those behind which none cut deeper: rising, as `stayed`
    int64_t stayed[TRUNCATIONS_HELD]


cdef class Truncations:
    """Python's handle on a TruncationList. Any thread."""
    cdef TruncationList* list
    cdef SharedPage page            # None unless the log is shared
    cdef const int64_t* counted     # the current number of cuts, for kudu_load
    cdef void _follow(self) noexcept
