"""Records the last RPC failure of each peer, with its time. Opens nothing.

- Only changes are logged, not each attempt: when a peer starts failing, fails differently, or responds again. A peer
  that loses only some RPCs changes with each of them, so its recovery is logged at most once in five seconds.
- The last failure is kept after the peer recovers, so that an operator can see later what went wrong.
Runs on one loop's thread.
"""
import logging
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from consensus.raft.inputs import SendFailed
from consensus.raft.messages import UpdateResponse, VoteResponse
from consensus.raft.refusals import UpdateError

_log = logging.getLogger(__name__)
RESPONSE_TYPES: Final = frozenset({SendFailed, UpdateResponse, VoteResponse})
_LOGGED_TEXTS_KEPT: Final = 4
_RECOVERY_LOG_INTERVAL: Final = timedelta(seconds=5)
_TEXTS: Final = {
    UpdateError.CANNOT_PREPARE: "the peer lacks the disk space or memory to accept operations",
    UpdateError.MALFORMED: "the peer rejects updates as invalid: check its log, and the clocks of both machines",
    UpdateError.EMPTIED: "the peer is new or has lost its data, and will be added as a learner",
    UpdateError.DIVERGED: "the replicas have diverged: the peer committed operations that this leader lacks",
    UpdateError.TOMBSTONED: "the peer's replica is tombstoned",
}


class PeerFailure(NamedTuple):
    """The last failure of a peer. `over` is True if the peer has responded since."""

    name: str
    text: str
    at: datetime
    over: bool


class PeerFailures:
    """The last failure of each of one replica's peers.

    Args:
        patience_s: For this long, failures are not logged as warnings, because the peers may still be starting too.
    """

    def __init__(self, me: str, now: Callable[[], datetime] = lambda: datetime.now(UTC), patience_s: float = 0) -> None:
        self._me = me
        self._now = now
        self._patient_until = now() + timedelta(seconds=patience_s) if patience_s else None
        self._last: dict[str, PeerFailure] = {}
        self._failing: dict[str, deque[str]] = {}       # the texts that were last logged of each
        self._recovery_logged_at: dict[str, datetime] = {}

    def all(self) -> tuple[PeerFailure, ...]:
        return tuple(self._last.values())

    def of(self, peer: str) -> PeerFailure | None:
        return self._last.get(peer)

    def follow(self, members: frozenset[str]) -> None:
        """Forget the peers that are no longer members."""
        for name in self._last.keys() - members:
            del self._last[name]
            self._failing.pop(name, None)
            self._recovery_logged_at.pop(name, None)

    def failed(self, peer: str, text: str) -> None:
        """Record a failed RPC of any kind."""
        self._last[peer] = PeerFailure(peer, text, self._now(), False)
        if self._patient_until is not None and self._last[peer].at >= self._patient_until:
            self._patient_until = None
            for texts in self._failing.values():
                texts.clear()
        # Failures may alternate: an update finds no replica, and then the tablet copy is rejected.
        logged = self._failing.setdefault(peer, deque(maxlen=_LOGGED_TEXTS_KEPT))
        if text not in logged:
            logged.append(text)
            _log.log(logging.WARNING if self._patient_until is None else logging.INFO,
                     "%s: Raft RPCs to peer %s are failing: %s", self._me, peer, text)

    def heard(self, peer: str, message: object) -> None:
        """Record a response, or the transport's notice that there will be none."""
        kind = type(message)
        if kind is SendFailed:
            if peer not in self._failing or self._last[peer].over:      # the transport gave no details
                self.failed(peer, message.failure.value)    # type: ignore[attr-defined]  # as just found
        elif kind is UpdateResponse:
            text = _TEXTS.get(message.error)    # type: ignore[attr-defined]
            if text is not None:
                self.failed(peer, text)
            elif self._failing:
                self._recovered(peer)
        elif kind is VoteResponse and self._failing:
            self._recovered(peer)

    def _recovered(self, peer: str) -> None:
        if peer not in self._failing:
            return
        self._last[peer] = self._last[peer]._replace(over=True)
        now, logged_at = self._now(), self._recovery_logged_at.get(peer)
        if logged_at is None or abs(now - logged_at) >= _RECOVERY_LOG_INTERVAL:     # The clock may have been set back.
            self._recovery_logged_at[peer] = now
            del self._failing[peer]
            _log.info("%s: peer %s is responding again", self._me, peer)
