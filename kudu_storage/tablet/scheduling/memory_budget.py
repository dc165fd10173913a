"""The memory that the tablets of a process use, and their budget."""
from collections.abc import Callable
from typing import Final

from kudu_storage.common.process.machine_memory import machine_bytes
from kudu_storage.tablet.maintenance.facts import MemoryFacts

_PRESSURE_SHARE_MIN: Final = 0.6    # Kudu's --memory_pressure_percentage
_PRESSURE_SHARE_MAX: Final = 0.9
_DEFAULT_MEMORY_SHARE: Final = 0.5  # of the machine's
_LEAST_BUDGET_BYTES: Final = 64 << 20


def default_budget_bytes() -> int:
    """Return half of the machine's memory, or of the limit of this process's control group."""
    return max(_LEAST_BUDGET_BYTES, int(machine_bytes() * _DEFAULT_MEMORY_SHARE))


class MemoryBudget:
    """Counts memory against the budget. The scheduler's lock guards all changes; any thread may read a field.

    Raises InvalidArgument for a budget that is not positive.
    """

    def __init__(self, budget_bytes: int, *, is_counted_elsewhere: bool) -> None:
        self.budget_for: Callable[[int], int] | None = None     # derives the budget from the use, at each count
        self._is_counted_elsewhere = is_counted_elsewhere       # callers pass the use to count()
        self.set_budget(budget_bytes)
        self.reset()

    def reset(self) -> None:
        """Forget all use, and keep the budget."""
        self.tablet_bytes = 0       # the sum of what the tablets have reported
        self.largest_bytes = 0      # of one tablet, since the last poll
        self.writer_bytes = 0       # the most that a flush needs, at the last poll
        self.used_bytes = 0         # at the last count
        self.peak_bytes = 0
        self.facts: MemoryFacts | None = None       # of the last count

    def set_budget(self, budget_bytes: int) -> None:
        """Use a fixed budget from now on."""
        MemoryFacts(0, budget_bytes)        # validates it
        self.budget_bytes, self.budget_for = budget_bytes, None

    def resize(self, old_bytes: int, new_bytes: int) -> None:
        """Record that one tablet's memory has changed."""
        self.tablet_bytes += new_bytes - old_bytes
        self.largest_bytes = max(self.largest_bytes, new_bytes)

    def count(self, used_bytes: int | None) -> MemoryFacts:
        """Update and return the use and the budget. `used_bytes` is a new count from elsewhere, if there is one."""
        if used_bytes is None:
            used_bytes = self.used_bytes if self._is_counted_elsewhere else self.tablet_bytes
        self.used_bytes, self.peak_bytes = used_bytes, max(self.peak_bytes, used_bytes)
        pressure_share = _PRESSURE_SHARE_MIN
        if self.budget_for is not None:
            self.budget_bytes = self.budget_for(used_bytes)
            # A flush starts as late as it can: writers add up to half of a tablet's size while that is flushed.
            pressure_share = max(pressure_share,
                                 min(1 - self.largest_bytes / 2 / self.budget_bytes, _PRESSURE_SHARE_MAX))
        self.facts = MemoryFacts(used_bytes, self.budget_bytes, pressure_share)
        return self.facts
