"""How a wait for the owner of a shared directory ends, or says why it goes on.

- A wait with a timeout of its own ends then.
- Within `limited()`, the owner applies the timeout, because only it knows which waits that covers. Once the time is up,
  every wait ends as soon as the owner has been silent for `_SILENT_TICKS`.
- Any other wait logs once what it waits for, and which process holds that.
- Every wait ends once the task that it serves has given it up.
"""
import logging
import math
import time
from typing import Final, Protocol

from kudu_storage.common.background.deferred_logging import DEFERRED, get_logger
from kudu_storage.common.time_limits import LONG_WAIT_S, deadline, require_wanted, wait_slice_s
from kudu_storage.errors import WaitTimeout

_log = get_logger(__name__)
_TICK_S: Final = 0.5
_SILENT_TICKS: Final = 4        # They are counted, so that a pause of this process is not taken for the owner's.


class AwaitedPeer(Protocol):
    """The way to an owner."""

    directory: str
    heard_count: int

    def probe(self) -> None:
        """Ask the owner for its status, unless that has been asked. The response raises `heard_count`."""

    def obstacle(self, *, is_silent: bool) -> str | None:
        """Return what is being waited for, or None if the owner is at work."""


class WaitWatch:
    """Watches one wait, which calls check() at least after each `slice_s()`."""

    def __init__(self, peer: AwaitedPeer, name: str, timeout_s: float | None) -> None:
        self._peer, self._name = peer, name
        self._began = now = time.monotonic()
        self._until = math.inf if timeout_s is None else now + timeout_s
        self._deadline = deadline()
        self._report_at = now + LONG_WAIT_S if self._until == self._deadline == math.inf else math.inf
        self._tick_at = now + _TICK_S
        self._heard_count, self._silent_ticks = peer.heard_count, 0
        self._has_probed = False

    def slice_s(self) -> float:
        return wait_slice_s(max(min(self._tick_at, self._until) - time.monotonic(), 0))

    def check(self) -> None:
        """Raises WaitTimeout."""
        now = time.monotonic()
        if now >= self._until:
            raise self._timed_out(now)
        require_wanted()
        if now < self._tick_at:
            return
        self._tick_at, heard_count = now + _TICK_S, self._peer.heard_count
        self._silent_ticks = self._silent_ticks + 1 if heard_count == self._heard_count else 0
        self._heard_count = heard_count
        if now >= self._deadline and self._silent_ticks >= _SILENT_TICKS:
            raise self._timed_out(now)
        if now >= self._report_at:
            self._report_at = math.inf
            self._report(now)
        if min(self._until, self._deadline, self._report_at) - now < (_SILENT_TICKS + 1) * _TICK_S:
            self._has_probed = True
            self._peer.probe()

    def _timed_out(self, now: float) -> WaitTimeout:
        obstacle = self._peer.obstacle(is_silent=self._silent_ticks >= _SILENT_TICKS) if self._has_probed else None
        return WaitTimeout(f"waited {now - self._began:.1f} s for {obstacle or 'the owner of the shared directory'}",
                           path=self._peer.directory, advice="wait again; the request may still succeed")

    def _report(self, now: float) -> None:
        obstacle = self._peer.obstacle(is_silent=self._silent_ticks >= _SILENT_TICKS)
        _log.log(logging.INFO if obstacle is None else logging.WARNING, "%s: the request %r has waited %.0f s for %s",
                 self._peer.directory, self._name, now - self._began, obstacle or "the owner, which is at work",
                 extra=DEFERRED)
