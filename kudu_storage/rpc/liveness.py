"""Detects an open connection that has gone silent: its peer lost power or moved, or a middlebox dropped its state.

- A connection is watched from a call until the next bytes arrive, and for as long as calls are in flight. An idle
  connection has no timer here, and a busy one has two timer callbacks per second.
- After half of `silence_s` without a byte it sends a probe, which every krpc server rejects at once without running a
  handler. A server with slow handlers is therefore never silent.
- The connection is silent when the peer's kernel has stopped acknowledging data, or when the probe has had no response
  for the other half of `silence_s` plus the time that the calls ahead of it need on a slow network.
- Silence alone ends no call, because a paused server is silent too. The channel first proves that a new connection
  works and calls `replaced`. Even then the calls in flight are failed only after TCP has had time to retransmit once
  more (`recovery_s` at most), and not at all if a byte arrives.
May not touch: files. Runs on one loop's thread.
"""
import asyncio
from collections.abc import Callable
from typing import Final

from kudu_storage.common.limits import KIB
from kudu_storage.rpc.connection import Call, ClientConnection
from kudu_storage.rpc.core.framing import Method

# No server has this service. Kudu's reactor thread responds with ERROR_NO_SUCH_SERVICE, however busy its handlers are.
PROBE: Final = Method("kudu_storage.rpc.LivenessProbe", "Probe")
CHECK_EVERY_S: Final = 0.5
SLOW_NETWORK_BYTES_PER_S: Final = 64 * KIB


class SilenceWatch:
    """Watches one open connection. `on_silent` is called at every check for as long as it is silent."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: ClientConnection,
                 on_silent: Callable[[], None]) -> None:
        self._loop, self._connection, self._on_silent = loop, connection, on_silent
        self._since = 0.0                       # bytes have been expected from this time on
        self._probed_at: float | None = None
        self._ahead_of_probe: list[Call] = []
        self._give_up_at: float | None = None   # set by `replaced`
        self._timer: asyncio.TimerHandle | None = None
        self._restart()

    @property
    def silent_s(self) -> float:
        """For how long bytes have been expected and none arrived; 0 if none are expected."""
        if self._timer is None or self._connection.last_received_at >= self._since:
            return 0.0
        return self._loop.time() - self._since

    def replaced(self) -> None:
        """A new connection to the same server works: fail the calls of this one unless it recovers."""
        # TCP doubles its wait after each retransmission, so the next one is due within the length of the silence.
        wait_s = min(self.silent_s, self._connection.options.recovery_s)
        self._give_up_at = self._loop.time() + wait_s + CHECK_EVERY_S

    def stop(self) -> None:
        self._connection.on_next_call = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _restart(self) -> None:
        self._timer, self._probed_at, self._ahead_of_probe = None, None, []
        if self._connection.in_flight:
            self._expect_bytes()
        else:
            self._connection.on_next_call = self._expect_bytes

    def _expect_bytes(self) -> None:
        self._since = self._loop.time()
        self._timer = self._loop.call_later(CHECK_EVERY_S, self._check)

    def _check(self) -> None:
        connection, now = self._connection, self._loop.time()
        if connection.last_received_at >= self._since:
            self._give_up_at = None
            self._restart()
            return
        self._timer = self._loop.call_later(CHECK_EVERY_S, self._check)
        half_s = connection.options.silence_s / 2
        if self._probed_at is None and now - self._since >= half_s:
            self._probed_at, self._ahead_of_probe = now, connection.calls_in_flight()
            connection.send_probe(PROBE)
        if not connection.unreachable_s and not self._is_probe_overdue(now - half_s):
            return
        if self._give_up_at is None:
            self._on_silent()
        elif now >= self._give_up_at:
            connection.drop(f"sent nothing for {now - self._since:.1f} s, although it responds on a new connection")

    def _is_probe_overdue(self, due_before: float) -> bool:
        """Calls that have missed their deadlines or were cancelled no longer excuse a late response."""
        if self._probed_at is None:
            return False
        ahead_bytes = sum(call.size_bytes for call in self._ahead_of_probe if self._connection._is_awaited(call))
        return self._probed_at + ahead_bytes / SLOW_NETWORK_BYTES_PER_S <= due_before
