from asyncio import AbstractEventLoop
from collections.abc import Callable

from kudu_storage.common.hybrid_clock import HybridClock

class LoopClock:
    timestamp: Callable[[], int]
    reading: Callable[[], int]
    is_plausible: Callable[[int], bool]
    observe: Callable[[int], None]

    def __init__(self, loop: AbstractEventLoop, hybrid: HybridClock | None = None) -> None: ...
    def now_us(self) -> int: ...

def elapsed_us() -> int: ...

class SystemRandom:
    draw: Callable[[], float]
