"""Pauses: the times in which a transaction, a schema change or a statement's hold has a tablet's writes to itself."""
import math
import os
import time
from dataclasses import dataclass

from kudu_storage._native.base import StepEvent
from kudu_storage.common.background.deferred_logging import DEFERRED, get_logger
from kudu_storage.common.time_limits import LONG_WAIT_S, require_wanted, wait_slice_s
from kudu_storage.errors import WaitTimeout

_log = get_logger(__name__)


@dataclass(slots=True, eq=False)
class Pause:
    """A time in which only its holder appends. The last three fields change under the leader's `_order`."""

    thread: int | None                  # 0 for a hold, and None for a transaction, which may be another process's
    guest: int | None = None            # that process
    holder: int | None = None           # the statement that holds the tablet (table/row_changes.py)
    until: float = math.inf             # when a hold expires
    began: float = 0.0
    is_over: bool = False
    ended: StepEvent | None = None      # made by the first thread that waits

    @property
    def process(self) -> int:
        return os.getpid() if self.guest is None else self.guest

    @property
    def seconds(self) -> float:
        return time.monotonic() - self.began

    def wait(self, tablet_id: str, timeout: float | None) -> None:
        """Wait for `ended`, or until a hold expires. Raises WaitTimeout."""
        if self._ends_within(LONG_WAIT_S if timeout is None else timeout):
            return
        if timeout is not None:
            raise WaitTimeout("a transaction is still open on the tablet" if self.thread is None
                              else "the tablet's schema is still being changed, or a statement holds its writes")
        if self.thread is None:
            _log.warning("tablet %s: a write waits for a transaction that process %d has had open for %.0f s",
                         tablet_id, self.process, self.seconds, extra=DEFERRED)
        self._ends_within(math.inf)

    def _ends_within(self, timeout_s: float) -> bool:
        assert self.ended is not None
        until = min(time.monotonic() + timeout_s, self.until)
        while True:
            slice_s = wait_slice_s(left_s := max(until - time.monotonic(), 0))
            has_ended = self.ended.wait(None if slice_s == math.inf else slice_s)
            require_wanted()
            if has_ended or slice_s == left_s:
                return has_ended or until == self.until
