"""The maintenance manager's interfaces to a tablet and to the clock."""
import threading
import time
from typing import Protocol

from kudu_storage.tablet.maintenance.facts import TabletFacts
from kudu_storage.tablet.maintenance.plans import Plan
from kudu_storage.tablet.maintenance.policies import Action


class Maintained(Protocol):
    """The scheduler's interface to a tablet. It is called from the scheduler's threads, and must allow weak references.
    """

    @property
    def tablet_id(self) -> str: ...

    def facts(self) -> TabletFacts | None:
        """Return current statistics, or None if no maintenance will ever be possible. Must be fast: it runs several
        times a second.
        """

    def plan(self, action: Action) -> Plan:
        """Return what the action will do. Called once, before it runs."""

    def run(self, action: Action) -> bool:
        """Run the action to completion. Returns False if there was nothing left to do. Errors are reported and retried.
        """


class SchedulerClock(Protocol):
    """A monotonic clock in seconds, with a way to wait."""

    def now(self) -> float: ...

    def wait(self, condition: threading.Condition, seconds: float) -> None:
        """Wait until notified or for this long. The caller holds the condition's lock."""


class SystemClock:
    """The real monotonic clock."""

    def now(self) -> float:
        return time.monotonic()

    def wait(self, condition: threading.Condition, seconds: float) -> None:
        condition.wait(seconds)
