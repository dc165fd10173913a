"""A histogram of durations that is cheap enough for the write path. Pure; one thread adds to it."""

# Upper bounds, from 16 us to 17 s, each twice the one before. A log counts in the same (_native/wal/state.pxd).
cdef double FIRST_BOUND_S = 16e-6
BOUNDS_S = tuple([FIRST_BOUND_S * (1 << doubling) for doubling in range(BOUNDS_COUNT)])


@cython.final
@cython.auto_pickle(True)
cdef class Durations:
    """A histogram of durations with exponential buckets. See the stub."""

    def __init__(self, counts=None, double total_s=0.0):
        if counts is not None:
            self.buckets = counts
        self.total_s = total_s

    cpdef void add(self, double seconds) noexcept:
        cdef int at = 0
        cdef double bound_s = FIRST_BOUND_S
        while at < BOUNDS_COUNT and bound_s < seconds:
            at += 1
            bound_s *= 2
        self.buckets[at] += 1
        self.total_s += seconds

    def add_growth(self, Durations before not None, Durations now not None):
        cdef int at
        for at in range(BOUNDS_COUNT + 1):
            self.buckets[at] += now.buckets[at] - before.buckets[at]
        self.total_s += now.total_s - before.total_s

    def copy(self):
        return Durations(self.counts, self.total_s)

    @property
    def counts(self):
        return self.buckets

    @property
    def count(self):
        return sum(self.counts)

    def bound_s(self, double share):
        cdef double left = share * self.count
        cdef int at
        for at in range(BOUNDS_COUNT):
            left -= self.buckets[at]
            if self.buckets[at] and left <= 0:
                return BOUNDS_S[at]
        return None
