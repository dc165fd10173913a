from collections.abc import Iterable
from typing import Final, final

BOUNDS_S: Final[tuple[float, ...]]

@final
class Durations:
    def __init__(self, counts: Iterable[int] | None = None, total_s: float = 0.0) -> None: ...
    @property
    def counts(self) -> list[int]:
        """A copy: one for each bound, then one for all that took longer."""
    @property
    def count(self) -> int: ...
    @property
    def total_s(self) -> float: ...
    def add(self, seconds: float) -> None: ...
    def add_growth(self, before: Durations, now: Durations) -> None:
        """What another one has counted between two of its copies."""
    def copy(self) -> Durations: ...
    def bound_s(self, share: float) -> float | None:
        """The least bound that this share of them kept. None: there are none, or no bound is so high."""
