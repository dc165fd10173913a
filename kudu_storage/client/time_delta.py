"""kudu-python's TimeDelta: a duration in nanoseconds. Pure."""
from functools import total_ordering


@total_ordering
class TimeDelta:
    """A duration, created by `timedelta()` or one of the `from_` methods."""

    __slots__ = ("_nanos",)

    def __init__(self) -> None:
        self._nanos: int | None = None

    @staticmethod
    def from_nanos(ns: int) -> TimeDelta:
        """Return a duration of `ns` nanoseconds."""
        found = TimeDelta()
        found._nanos = int(ns)
        return found

    @staticmethod
    def from_seconds(seconds: float) -> TimeDelta:
        """Return a duration of `seconds` seconds."""
        return TimeDelta.from_nanos(round(seconds * 10**9))

    @staticmethod
    def from_millis(ms: int) -> TimeDelta:
        """Return a duration of `ms` milliseconds."""
        return TimeDelta.from_nanos(ms * 10**6)

    @staticmethod
    def from_micros(us: int) -> TimeDelta:
        """Return a duration of `us` microseconds."""
        return TimeDelta.from_nanos(us * 10**3)

    def to_nanos(self) -> int:
        """Return the duration in nanoseconds."""
        return self._nanos or 0

    def to_micros(self) -> int:
        """Return the duration in microseconds, rounded down."""
        return self.to_nanos() // 10**3

    def to_millis(self) -> int:
        """Return the duration in milliseconds, rounded down."""
        return self.to_nanos() // 10**6

    def to_seconds(self) -> float:
        """Return the duration in seconds."""
        return self.to_nanos() / 10**9

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TimeDelta) and self.to_nanos() == other.to_nanos()

    def __lt__(self, other: TimeDelta) -> bool:
        return self.to_nanos() < other.to_nanos()

    def __hash__(self) -> int:
        return hash(self.to_nanos())

    def __repr__(self) -> str:
        return "kudu.TimeDelta()" if self._nanos is None else f"kudu.TimeDelta({self.to_seconds():.3f}s)"


def timedelta(seconds: float = 0, millis: int = 0, micros: int = 0, nanos: int = 0) -> TimeDelta:
    """Return a TimeDelta that is the sum of the given durations."""
    return TimeDelta.from_nanos(round(seconds * 10**9) + int(millis * 10**6 + micros * 10**3 + nanos))
