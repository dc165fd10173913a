"""A server's RPC statistics: the latency of each method, a recent sample of each, and the slow RPCs.

- No request, response or error text is kept, since these may contain rows.
- Memory is bounded. Only the server's own methods are counted, so callers cannot add names.
Runs on the event loop, whose clock gives all times.
"""
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from kudu_storage.rpc.core._native import CallCounts, MethodLog, Request, Requests

SLOW_CALLS_MAX: Final = 100
SAMPLE_EVERY_S: Final = 1.0
_USER_CHARACTERS_MAX: Final = 256


class CallRecord(NamedTuple):
    """One RPC, or several that arrived together. `steps` have seconds since its arrival; `refusal` is an RpcCode."""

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


class CallLog(CallCounts):
    """The value for ServerOptions.call_log. `on_record` receives each sample and each slow RPC."""

    def __init__(self, on_record: Callable[[CallRecord], None], slow_s: float = 1.0) -> None:
        self.slow_s = slow_s
        self.slow: deque[CallRecord] = deque(maxlen=SLOW_CALLS_MAX)     # the latest first
        self._on_record = on_record

    def _record(self, method: MethodLog, call: Request | Requests, now: float, refusal: int | None) -> None:
        record = CallRecord.of(call, now, refusal)
        method.sample, method.sample_due = record, now + SAMPLE_EVERY_S
        if record.seconds >= self.slow_s:
            self.slow.appendleft(record)
        self._on_record(record)
