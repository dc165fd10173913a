"""Where the time of a tablet's writes goes, measured once a batch.

    received --queue--> proposed --replicate--> committed --apply--> answered
                           └──append, sync──> logged            (the log measures these two itself)

The calls of a batch share one trace. Runs on one loop's thread.
"""
from __future__ import annotations

from collections import deque
from collections.abc import Callable

from consensus.replica.rounds import Call
from kudu_storage.common.durations import Durations
from kudu_storage.rpc.services import Steps, Trace


class Stages:
    """Implements replica.member.BatchWatcher. clock: the loop's. The tablet's machine adds to `apply`."""

    __slots__ = ("_clock", "_uncommitted", "_unlogged", "apply", "queue", "replicate", "waiting")

    def __init__(self, tablet_id: str, clock: Callable[[], float]) -> None:
        self.queue, self.replicate, self.apply = Durations(), Durations(), Durations()
        self.waiting: Trace = (tablet_id, ())                       # of writes that are not proposed yet
        self._clock = clock
        self._unlogged: deque[tuple[int, Steps]] = deque()          # by the batch's number
        self._uncommitted: deque[tuple[int, Steps]] = deque()       # by its last index

    def proposed(self, batch: int, last: int, calls: list[Call]) -> None:
        first_received = now = self._clock()
        steps = [("proposed", now)]
        trace = (self.waiting[0], steps)
        for call in calls:
            for request in getattr(call.future, "requests", ()):    # a schema change has none
                request.trace = trace
                if request.received < first_received:
                    first_received = request.received
        self.queue.add(now - first_received)
        self._unlogged.append((batch, steps))
        self._uncommitted.append((last, steps))

    def logged(self, batch: int) -> None:
        unlogged = self._unlogged
        while unlogged and unlogged[0][0] <= batch:
            unlogged.popleft()[1].append(("logged", self._clock()))

    def committed(self, index: int, now: float) -> None:
        uncommitted = self._uncommitted
        while uncommitted and uncommitted[0][0] <= index:
            steps = uncommitted.popleft()[1]
            steps.append(("committed", now))
            self.replicate.add(now - steps[0][1])

    def replaced(self, first: int) -> None:
        """What is committed at these indexes will be another leader's."""
        while self._uncommitted and self._uncommitted[-1][0] >= first:
            self._uncommitted.pop()[1].append(("replaced", self._clock()))
