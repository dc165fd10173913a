"""What a server has last tried for each tablet, and why that failed, for `cluster doctor`. Opens nothing.

Runs on the event loop.
"""
import time
from typing import Final

from kudu_servers.base.generic import printable
from kudu_storage.common.protos import pb
from kudu_storage.errors import RpcError

_TABLETS_MAX: Final = 10_000        # The oldest failures are forgotten first.
_ERROR_LENGTH_MAX: Final = 1000
_STREAK_S: Final = 3600.0           # A later failure begins a new count. A tablet copy can take long to fail.


class FailedAttempts:
    """The last failure of each tablet."""

    def __init__(self) -> None:
        self._failures: dict[str, tuple[pb.FailedAttemptPB, float]] = {}     # with their times

    def failed(self, tablet_id: str, action: str, error: BaseException) -> None:
        """`action` completes the sentence "The server has failed to"."""
        before, now = self._failures.pop(tablet_id, None), time.monotonic()
        # An error's advice is for the owner of an embedded tablet or an offline command. The doctor gives its own.
        text = printable(str(error)).partition("; try: ")[0][:_ERROR_LENGTH_MAX]
        self._failures[tablet_id] = pb.FailedAttemptPB(
            tablet_id=tablet_id, action=action, error=text, error_kind=getattr(error, "kind", None),
            is_local=isinstance(error, OSError) and not isinstance(error, RpcError),
            count=before[0].count + 1 if before and now - before[1] < _STREAK_S else 1), now
        if len(self._failures) > _TABLETS_MAX:
            del self._failures[next(iter(self._failures))]

    def forget(self, tablet_id: str) -> None:
        self._failures.pop(tablet_id, None)

    def messages(self) -> list[pb.FailedAttemptPB]:
        for message, at in self._failures.values():
            message.age_ms = round(1000 * (time.monotonic() - at))
        return [message for message, _ in self._failures.values()]
