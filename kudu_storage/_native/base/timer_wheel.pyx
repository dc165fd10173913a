"""A timer wheel: the deadlines of many RPCs or proposals, watched by one timer of the event loop."""

cdef double DEADLINE_MAX = 1e12     # later ones count as this, so that their tick fits into 64 bits


@cython.final
@cython.boundscheck(True)
@cython.nonecheck(True)
cdef class TimerWheel:
    """Expires keys at their deadlines. See the stub."""

    def __init__(self, loop, time, double ticks_per_s, on_expired):
        self.loop, self.time, self.ticks_per_s, self.on_expired = loop, time, ticks_per_s, on_expired
        self.by_tick = {}
        self.armed_tick = INT64_MAX

    def __len__(self):
        return sum(map(len, self.by_tick.values()))

    cpdef int64_t add(self, key, double deadline) except -1:
        cdef int64_t tick = <int64_t> (min(deadline, DEADLINE_MAX) * self.ticks_per_s) + 1 if deadline > 0 else 0
        cdef object number = tick
        cdef dict members = self.by_tick.get(number)
        if members is not None:
            members[key] = None
        else:
            self.by_tick[number] = {key: None}
            if tick < self.armed_tick:
                self.arm(tick)
        return tick

    cpdef object discard(self, key, tick):
        cdef dict members = self.by_tick.get(tick)
        if members is not None:
            members.pop(key, None)
            if not members:
                del self.by_tick[tick]

    def clear(self):
        self.by_tick.clear()
        self.arm(INT64_MAX)

    def close(self):
        self.clear()
        self.on_expired = None

    cdef int arm(self, int64_t tick) except -1:
        """Set the timer for a tick, or cancel it for INT64_MAX."""
        if self.timer is not None:
            self.timer.cancel()
        self.armed_tick = tick
        self.timer = None if tick == INT64_MAX else self.loop.call_at(tick / self.ticks_per_s, self._fire)
        return 0

    def _fire(self):
        cdef list expired = []
        self.timer, self.armed_tick = None, INT64_MAX
        now = loop_time(self.time) * self.ticks_per_s
        for tick in sorted(self.by_tick):
            if tick > now:
                self.arm(tick)
                break
            expired.extend(self.by_tick.pop(tick))
        for key in expired:
            if self.on_expired is not None:
                self.on_expired(key)
