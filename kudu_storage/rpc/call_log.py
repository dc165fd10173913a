"""What a server remembers of its calls: how long each method takes, a recent call of each, and the slow ones.

C1  Nothing of a call's message, answer or error text is kept: these may hold rows.
C2  Memory is bounded. Only methods that the server has are counted, so callers cannot make up names.
Runs on one loop's thread; times are of that loop's clock.
"""
from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from kudu_storage.common.durations import Durations
from kudu_storage.rpc.services import Request, Requests

SLOW_CALLS_MAX: Final = 100
SAMPLE_EVERY_S: Final = 1.0
_USER_CHARACTERS_MAX: Final = 256


class CallRecord(NamedTuple):
    """A call, or those that came together. steps: each with the seconds since it was received. refusal: an RpcCode."""

    service: str
    method: str
    peer: str
    user: str
    size_bytes: int
    received: float
    seconds: float
    timeout_s: float | None
    tablet_id: str | None
    steps: tuple[tuple[str, float], ...]
    refusal: int | None

    @classmethod
    def of(cls, call: Request | Requests, now: float, refusal: int | None = None) -> CallRecord:
        received = call.received
        tablet_id, steps = call.trace or (None, ())
        return cls(call.service, call.method, call.peer.peer_text, call.peer.user[:_USER_CHARACTERS_MAX],
                   call.size_bytes, received, now - received,
                   None if call.deadline is None else call.deadline - received, tablet_id,
                   tuple((step, max(0.0, at - received)) for step, at in steps), refusal)


class MethodLog:
    """The calls of one method that have ended."""

    __slots__ = ("durations", "refused_count", "sample", "sample_due")

    def __init__(self) -> None:
        self.durations = Durations()
        self.refused_count = 0
        self.sample: CallRecord | None = None
        self.sample_due = -math.inf


class CallLog:
    """For ServerOptions.call_log. on_record: gets each sample and each slow call."""

    def __init__(self, on_record: Callable[[CallRecord], None], slow_s: float = 1.0) -> None:
        self.slow_s = slow_s
        self.methods: defaultdict[tuple[str, str], MethodLog] = defaultdict(MethodLog)
        self.slow: deque[CallRecord] = deque(maxlen=SLOW_CALLS_MAX)     # the latest first
        self._on_record = on_record

    def ended(self, call: Request | Requests, now: float, refusal: int | None = None) -> None:
        method, seconds = self.methods[call.service, call.method], now - call.received
        method.durations.add(seconds)
        if refusal is not None:
            method.refused_count += 1
        if now >= method.sample_due or seconds >= self.slow_s:
            method.sample, method.sample_due = CallRecord.of(call, now, refusal), now + SAMPLE_EVERY_S
            if seconds >= self.slow_s:
                self.slow.appendleft(method.sample)
            self._on_record(method.sample)
