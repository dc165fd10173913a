"""When faults lasted, and which hosts they disturbed. Only that excuses an error."""
import contextlib
import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from sim.cluster import journal
from sim.cluster.world import disturbances, now


@dataclass
class _Span:
    begin_s: float
    end_s: float = math.inf


class Trouble:
    """recovery_s: how long after its end a fault may still delay calls."""

    def __init__(self, recovery_s: float) -> None:
        self._recovery_s = recovery_s
        self._spans: list[_Span] = []

    @contextlib.contextmanager
    def lasting(self) -> Iterator[None]:
        self._spans.append(span := _Span(now()))
        yield
        span.end_s = now()

    def has_affected(self, since_s: float, host_names: Collection[str] | None = None) -> bool:
        """Whether a fault has been in effect since then, on one of these hosts if any are given.

        An operator's command counts as disturbing all hosts.
        """
        if any(end_s + self._recovery_s >= since_s and (host_names is None or caller in host_names)
               for caller, end_s in journal.records("message")):
            return True
        spans = [span for span in self._spans if span.end_s + self._recovery_s >= since_s]
        if host_names is None:
            return bool(spans)
        return any(name is None or name in host_names for at_s, name in disturbances
                   if any(span.begin_s <= at_s <= span.end_s for span in spans))
