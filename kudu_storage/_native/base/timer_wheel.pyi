from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable, Hashable
from typing import Any, final

@final
class TimerWheel:
    """Expires keys at their deadlines, at most one tick late and never early. Used on one loop's thread.

    A timer for each RPC or proposal would cost more than the rest of its work. Keys are grouped by their deadline,
    rounded up to a tick, and share one timer. The keys of one tick expire in the order in which they were added.

    Args:
        loop: The event loop that runs the timer.
        time: Reads the clock of the deadlines. None stands for the kernel's monotonic clock.
        ticks_per_s: The resolution. It must be a power of two, so that the time of a tick is exact.
        on_expired: Called with each key that expires, after the key was removed.
    """

    def __init__(self, loop: AbstractEventLoop, time: Callable[[], float] | None, ticks_per_s: float,
                 on_expired: Callable[[Any], object]) -> None: ...
    def __len__(self) -> int: ...
    @property
    def timer(self) -> TimerHandle | None:
        """The loop's timer for the earliest tick, if one is set."""
    def add(self, key: Hashable, deadline: float) -> int:
        """Watch a deadline. Returns its tick, which `discard` needs."""
    def discard(self, key: Hashable, tick: int) -> None:
        """Stop watching a key. The timer stays set, and finds nothing to expire."""
    def clear(self) -> None:
        """Stop watching all keys. The wheel can be used again."""
    def close(self) -> None:
        """Stop for good and release `on_expired`, which usually forms a reference cycle with the wheel's owner."""
