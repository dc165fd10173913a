"""The native base of CleanTime (clean_time.py), which advances a replica's clean time after each applied batch.

Hooks that the subclass provides: _wake(), called when the time advances while readers wait. Runs on one loop's thread.
"""

cdef enum:
    # The most safe times that wait for their operations. Beyond this, a new one replaces the last.
    UNAPPLIED_MAX = 64


cdef class CleanTimeBase:
    cdef readonly object time
    cdef readonly dict _waiting
    cdef list unapplied         # (commit index, safe time)

    def __init__(self, time):
        self.time, self._waiting, self.unapplied = time, {}, []

    cdef int safe_behind(self, int64_t index, timestamp) except -1:
        """Make `timestamp` clean once the operation `index` is applied."""
        if len(self.unapplied) == UNAPPLIED_MAX:
            self.unapplied.pop()
        self.unapplied.append((index, timestamp))
        return 0

    cdef int applied(self, int64_t index, timestamp) except -1:
        """Record that operations up to `index` are applied, and that none will follow at or below `timestamp`."""
        while self.unapplied and <int64_t> self.unapplied[0][0] <= index:
            timestamp = max(timestamp, self.unapplied[0][1])
            del self.unapplied[0]
        if timestamp >= self.time and timestamp:
            self.time = timestamp + 1
            if self._waiting:
                self._wake()
        return 0
