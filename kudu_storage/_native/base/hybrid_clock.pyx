"""The hybrid clock: timestamps that only rise, made of this machine's clock and of what other processes say. Opens
nothing. What a timestamp is made of: hybrid_time.py.

- A timestamp is above all that were given or observed before. When the machine's clock was set back, timestamps stand
  still but for their lowest bits until it has caught up.
- A timestamp of another process is checked against this machine's clock or the latest timestamp here, whichever is
  later: clocks that were ahead together and were set right have left later ones behind.
- When the machine's clock leaps ahead while the process runs, timestamps follow at a pace that other processes accept,
  or as soon as another's timestamp shows that the leap was right. So a leader whose clock alone is wrong leads on. Only
  where `elapsed_us` is given: a process that talks to no other follows a leap at once.
- It is safe to read at `latest` and at all times below it: whatever this clock orders later lies above.
- Threads share it without a lock, which would cost more than all else here. Between reading `_latest` and writing it
  the GIL is held and no Python runs, so neither does another thread, a signal handler or a finalizer.
- After keep_bound(), no timestamp is returned or observed before a bound at or above it is recorded.
- A machine's clock that is ahead of the first reference counts as having leaped, unless timestamps have passed that
  reference already. Given a reference, the timestamps after a leap keep to it, and no longer gain on it.
- Without any reference, the time that seems to have passed since the previous process can count as a leap too.
- A leap may be right, as after a virtual machine was paused. If its owner looks for references, the clock is
  unconfirmed from each leap until it gets one: its timestamps may lie in the past, so no write and no new snapshot may
  take one.
"""

_log = logging.getLogger("kudu_storage.hybrid_clock")
# A machine's clock that leaps ahead by more is not followed at once: half of what other processes accept.
LEAP_US_MAX = AHEAD_US_MAX // 2
# So far the machine's clock goes on before it is compared with `elapsed_us` again: each step of a replica reads it.
LOOK_US = 1_000_000
# How much faster than time passes timestamps go after such a leap.
PACE = 1.1


def system_us():
    """The machine's clock: microseconds since 1970."""
    return <int64_t> time.time_ns() // 1000


cdef class HybridClock:
    """Gives hybrid timestamps to any number of threads.

    Its owners, and what they use it for:

    tablet server   One for all its tablets, with `elapsed_us`. It observes the last timestamp of each log that it
                    opens. A request with a propagated timestamp is refused unless is_plausible() accepts it, and is
                    served after observe(). Responses carry `latest`.
    client          One for all its sessions. It observes the timestamp of each response, and sends `latest` with the next
                    request, so that it reads what it wrote at any server. timestamp() and is_plausible() are not for
                    clients: their machines' clocks say nothing about a cluster.
    embedded tablet One each: what one tablet's log says of the time is no other tablet's business.

    Args:
        wall_us: the machine's clock, microseconds since 1970; may be set back and forth.
        elapsed_us: one that is never set, also microseconds, from any beginning.
    """

    cdef object _wall_us, _elapsed_us
    cdef object _latest         # a Python int, so that no timestamp from outside makes it wrap around
    # Where the machine's clock stood when it was last followed, and where `elapsed_us` did. Replaced together.
    cdef int64_t _followed_us, _followed_at_us
    cdef bint _leaped, _has_reference, _was_compared
    cdef public bint expects_references     # After a leap, it is unconfirmed until it gets a reference.
    cdef int64_t _known_error_us            # how far the last reference has shown the machine's clock to be ahead
    cdef object _bound, _raise_bound        # both None without keep_bound()
    cdef object _bound_before_restart

    def __init__(self, wall_us=system_us, *, elapsed_us=None):
        self._wall_us = wall_us
        self._elapsed_us = elapsed_us
        self._latest = self._bound_before_restart = 0

    def keep_bound(self, before_restart, raise_bound):
        """Continue from the bound that the previous process recorded, and record one from now on.

        Args:
            raise_bound: is given a timestamp, records a bound at or above it and returns that bound. None: stop.
        """
        self._bound_before_restart, self._raise_bound = before_restart, raise_bound
        self._bound = None if raise_bound is None else 0
        self.resume()

    def resume(self):
        """Observe the previous process's bound if it is accepted, which may take the timestamps of a log.

        Returns the floor for a replica that is opened: that bound, or the latest timestamp if others have pushed it
        ahead of the machine's clock. A timestamp that other machines would not accept does not count.
        """
        bound = self._bound_before_restart
        if self.is_plausible(bound):
            self.observe(bound)
        if 0 < (self._latest >> LOGICAL_BITS) - self._wall_us() <= AHEAD_US_MAX:
            return self._latest
        return 0 if self.is_far_ahead(bound) else bound

    def is_far_ahead(self, timestamp):
        """Whether a timestamp is further ahead of the machine's clock than clocks may differ."""
        return (timestamp >> LOGICAL_BITS) - self._wall_us() > AHEAD_US_MAX

    def is_ahead_of(self, reference_us):
        """Whether the machine's clock is too far ahead of another clock's reading to be followed."""
        return self._wall_us() > reference_us + LEAP_US_MAX

    def is_held_back(self):
        """Whether timestamps stay behind the machine's clock."""
        self._believable_us()
        return self._leaped

    @property
    def is_unconfirmed(self):
        """Whether the present is unknown."""
        if not self.expects_references:
            return False
        believable_us = self._believable_us()
        if not self._leaped:
            return False
        return not self._known_error_us or self._wall_us() - believable_us > self._known_error_us + LEAP_US_MAX

    def time_us(self):
        """The present in microseconds since 1970, for measuring ages: the machine's clock, unless it is held back."""
        return self._believable_us()

    def hold_back(self, reference_us):
        """Go by a reference for as long as the machine's clock is ahead of it. Needs `elapsed_us`.

        Only the first reference is compared with the machine's clock. If a later one is behind, it was set back.
        """
        is_first, self._was_compared = not self._was_compared, True
        if not self.is_held_back() and is_first and self.is_ahead_of(reference_us):
            ahead_s = (self._wall_us() - reference_us) / 1e6
            if (self._latest >> LOGICAL_BITS) > reference_us + AHEAD_US_MAX:
                # Either the reference is behind, or timestamps of the future were given and cannot be taken back.
                # Peers that agree with the reference would ignore a vote that carries the bound.
                self._bound_before_restart = 0
                _log.warning("this machine's clock is %.0f s ahead of the masters', and so are timestamps that this "
                             "server has already used: keeping the local clock; correct the clock that is wrong", ahead_s)
                return
            at_us = self._elapsed_us()
            self._leaped, self._followed_us, self._followed_at_us = True, reference_us, at_us
            _log.warning("this machine's clock is %.0f s ahead of the masters': timestamps follow theirs until one of the "
                         "clocks is corrected", ahead_s)
        if self._leaped:
            self._advance_to(reference_us)
            self._has_reference, self._known_error_us = True, self._wall_us() - self._followed_us

    def hold_at_latest(self):
        """Go on from the latest timestamp, until a reference or another's timestamp confirms the machine's clock.

        Needs `elapsed_us`.
        """
        at_us = self._elapsed_us()
        self._followed_us, self._followed_at_us = self._latest >> LOGICAL_BITS, at_us
        self._leaped = self._has_reference = True

    cdef int _advance_to(self, confirmed_us) except -1:
        """After a leap: go on from a time that is known to have come, unless timestamps have passed it."""
        elapsed_us = self._elapsed_us()
        self._followed_us, self._followed_at_us = max(confirmed_us, self._paced_us(elapsed_us)), elapsed_us
        return 0

    cdef object _paced_us(self, elapsed_us):
        return self._followed_us + int((elapsed_us - self._followed_at_us) * (1 if self._has_reference else PACE))

    cdef inline int _keep_below_bound(self, timestamp) except -1:
        if self._bound is not None and timestamp > self._bound:
            bound = self._raise_bound(timestamp)
            if self._bound is not None:
                self._bound = bound
        return 0

    @property
    def latest(self):
        """The highest timestamp given or observed; 0: none yet. Safe to read at."""
        return self._latest

    def timestamp(self):
        """A new one, for an operation or for reading all that came before it."""
        now = self._believable_us() << LOGICAL_BITS
        self._latest = now = now if now > self._latest else self._latest + 1
        self._keep_below_bound(now)
        return now

    def reading(self):
        """What timestamp() would give, for callers that give it to no one: a wrong clock that is set right in time
        leaves no trace."""
        now, latest = self._believable_us() << LOGICAL_BITS, self._latest
        return now if now > latest else latest + 1

    def settle(self, timestamp):
        """Make it safe to read at `timestamp`. False: that is a time to come, and nothing was changed."""
        if timestamp > self._latest:
            if timestamp > self._believable_us() << LOGICAL_BITS:
                return False
            self.observe(timestamp)
        return True

    def is_plausible(self, timestamp):
        """Whether a working clock can have given another process's timestamp. This clock stays as it is."""
        latest = self._latest
        if timestamp <= latest:
            return True
        return (timestamp >> LOGICAL_BITS) - max(latest >> LOGICAL_BITS, self._wall_us()) <= AHEAD_US_MAX

    def observe(self, timestamp):
        """Go on above a timestamp that is accepted, or that a log of this process has."""
        if timestamp > self._latest:
            self._latest = timestamp
            if self._leaped:
                self._advance_to(min(timestamp >> LOGICAL_BITS, self._wall_us()))
            self._keep_below_bound(timestamp)

    cdef object _believable_us(self):
        """The machine's clock, but for leaps ahead."""
        wall_us = self._wall_us()
        if self._elapsed_us is None:
            return wall_us
        cdef int64_t followed_us = self._followed_us
        if 0 <= <int64_t> wall_us - followed_us < <int64_t> LOOK_US and not self._leaped:
            return wall_us          # no leap, however little time has passed: the other clock need not be asked
        elapsed_us = self._elapsed_us()
        paced_us = self._paced_us(elapsed_us)
        if followed_us and wall_us > paced_us + LEAP_US_MAX:
            if not self._leaped:
                self._leaped = True
                _log.warning("this machine's clock jumped ahead by %.1f s: timestamps catch up gradually, unless another "
                             "process's clock confirms the jump", (wall_us - paced_us) / 1e6)
            return paced_us
        self._leaped = self._has_reference = False
        self._known_error_us = 0
        self._followed_us, self._followed_at_us = wall_us, elapsed_us
        return wall_us
