"""The clocks and the random draws of a replica that runs in real time."""


cdef class LoopClock:
    """Implements ports.Clock: the loop's time measures durations, and a hybrid clock orders operations.

    The replicas of one server share a hybrid clock. A replica that is given none creates its own.
    """

    cdef object _time
    cdef public object timestamp, reading, is_plausible, observe

    def __init__(self, loop, hybrid=None):
        if hybrid is None:
            hybrid = HybridClock(elapsed_us=elapsed_us)
        self._time = own_time(loop)
        # Bind the hybrid clock's methods directly: each step calls them, and a wrapper would double their cost.
        self.timestamp = hybrid.timestamp
        self.reading = hybrid.reading
        self.is_plausible = hybrid.is_plausible
        self.observe = hybrid.observe

    def now_us(self):
        return <int64_t> (loop_time(self._time) * 1e6)


def elapsed_us():
    """Return monotonic microseconds, including the time during which the machine was suspended."""
    return time.clock_gettime_ns(CLOCK_BOOTTIME) // 1000


cdef class SystemRandom:
    """Implements ports.Random."""

    cdef public object draw

    def __cinit__(self):
        self.draw = random.Random().random
