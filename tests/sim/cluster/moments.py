"""Moments inside the calls of workloads, at which an action makes something happen. faults/inside_calls.py has those.

The steps of any call are its RPCs: the batches of a scan, the parts of a backup, a round of a change stream. So
messages.py offers each request as a moment, and each response to a write. The caller stands still while an action uses
the moment, as a process that is not scheduled would.
"""
import contextlib
import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from sim.cluster.world import note, now

if TYPE_CHECKING:
    from sim.cluster.run import Run
    from sim.cluster.workloads.excuses import Call

BEFORE_RETRY = "the retry of a write"
_CHANCES = {"Scan": 0.4, "Write": 0.15, BEFORE_RETRY: 0.15}
_OTHER_CHANCE = 0.08
_FIRST_STEP_SHARE = 0.1     # What happens before a call's first RPC also happens between calls.


class Moment(NamedTuple):
    """step: the method of the RPC that comes next, or BEFORE_RETRY. address: of its server."""

    call: Call
    step: str
    address: str


class _Calls(threading.local):
    """A thread's calls, the innermost last."""

    def __init__(self) -> None:
        self.open: list[Call] = []


_calls = _Calls()
_waiting: list[Listener] = []


@contextlib.contextmanager
def inside(call: Call) -> Iterator[None]:
    _calls.open.append(call)
    try:
        yield
    finally:
        _calls.open.pop()


def are_wanted() -> bool:
    return bool(_waiting and _calls.open)


def offer(step: str, address: str) -> bool:
    """Returns whether something has happened."""
    if not _calls.open:
        return False
    moment = Moment(_calls.open[-1], step, address)
    moment.call.step_count += 1
    return any(listener.take(moment) for listener in list(_waiting))


class Listener:
    """It prefers the steps that it has met least, so that frequent calls do not crowd out rare ones."""

    def __init__(self, run: Run, rng: random.Random) -> None:
        self._run, self._rng = run, random.Random(rng.random())
        self._counts: Counter[tuple[str, str]] = Counter()
        self._taking = threading.Lock()

    @contextlib.contextmanager
    def next_moment(self, wants: Callable[[Moment], bool], hold_s: float) -> Iterator[Moment | None]:
        """None once the plan's duration is over. The call goes on when the block ends, or after `hold_s`."""
        self._wants, self._hold_s, self._moment = wants, hold_s, None
        self._came, self._passed = threading.Event(), threading.Event()
        _waiting.append(self)
        while not self._came.wait(4 * self._run.plan.settings.heartbeat_s) and not self._run.is_calm:
            pass
        with self._taking:
            if self._moment is None:
                _waiting.remove(self)
        yield self._moment
        self._passed.set()

    def take(self, moment: Moment) -> bool:
        """In the thread of the call."""
        call, kind = moment.call, (moment.call.what, moment.step)
        chance = _CHANCES.get(moment.step, _OTHER_CHANCE) * (_FIRST_STEP_SHARE if call.step_count == 1 else 1)
        with self._taking:
            if self not in _waiting or self._run.is_calm or not self._wants(moment) \
                    or self._rng.random() > chance / (1 + self._counts[kind]) ** 2:
                return False
            _waiting.remove(self)
            self._moment, passed, hold_s, began_s = moment, self._passed, self._hold_s, now()
        note(f"{call.what} stands still before {moment.step} to {moment.address}")
        self._counts[kind] += 1
        self._run.counts[f"moments inside {call.what}"] += 1
        self._run.counts["moments before the retry of a write"] += moment.step == BEFORE_RETRY
        self._came.set()
        passed.wait(hold_s)
        call.held_s += now() - began_s
        return True
