"""When a replica may serve the reads that are meant for the leader (kudu_storage/leader_reads.proto). Opens nothing.

A linearizable read waits for a read barrier, unless the leader is the only voter. No clock is trusted for that.
A leader that is cut off steps down only after ten seconds, because Kudu's followers are silent while they sync. Its
successor may be elected after one election timeout, so from then on it sends readers away, to look for that one.
Runs on one loop's thread.
"""
import math

from consensus.member.member import Member
from consensus.raft.progress import Progress
from consensus.raft.quorum import majority_value
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.errors import NotLeader, ReplicaClosed, Timeout


class LeaderGate:
    """Turns away the readers that need the leader.

    Attributes:
        open_until_s: Until this time of the loop, require_open() would pass if `member` leads. short_requests.pyx
            reads both.
    """

    def __init__(self, shared: Shared, member: Member) -> None:
        self.member = member
        self.open_until_s = -math.inf
        self._loop, self._now_us = shared.loop, shared.member_clock.now_us
        self._heartbeats = shared.heartbeats
        self._state = member.raft.state     # Only its configs are read, which stay current.

    @property
    def needs_barrier(self) -> bool:
        """Whether another leader could exist. The only voter has all writes once it has caught up."""
        return len(self._state.configs.active.voters) > 1

    def require_open(self) -> None:
        """Raise TabletRefusal unless the replica leads, and has heard from a majority within an election timeout."""
        if not self.member.is_leader:
            raise self._not_leader()
        if (now_s := self._loop.time()) < self.open_until_s:
            return
        state = self.member.raft.state
        silent_us = self._majority_silent_us()
        if (left_us := state.timing.election_timeout_us - silent_us) <= 0:
            raise _refusal(AppStatus.SERVICE_UNAVAILABLE,
                           f"it has not heard from a majority for {silent_us / 1e6:.1f} s, and may have been replaced")
        self.open_until_s = now_s + min(left_us, state.timing.heartbeat_us) / 1e6

    async def confirm(self, timeout_s: float) -> None:
        """Wait until the rows have all writes that any leader has acknowledged before now. Raises TabletRefusal."""
        try:
            await self.member.read_barrier(None if timeout_s == math.inf else timeout_s)
        except NotLeader:
            raise self._not_leader() from None
        except Timeout:
            raise _refusal(AppStatus.SERVICE_UNAVAILABLE, "no majority has confirmed it in time") from None
        except ReplicaClosed as error:
            raise responses.not_running(error.detail) from None

    def _majority_silent_us(self) -> int:
        state, now_us = self.member.raft.state, self._now_us()
        assert state.leadership is not None
        progress = state.leadership.progress
        return now_us - majority_value([now_us if voter == state.me else self._heard_us(progress[voter], now_us)
                                        for voter in state.configs.active.voters])

    def _heard_us(self, peer: Progress, now_us: int) -> int:
        """The core takes a peer for heard as long as it is idle, so the coalesced heartbeats count too."""
        return min(now_us if peer.resting else peer.contact_us,
                   now_us - int(self._heartbeats.silence_s(peer.peer_id) * 1e6))

    def _not_leader(self) -> TabletRefusal:
        if (leader := self.member.leader) is None:
            return _refusal(AppStatus.SERVICE_UNAVAILABLE, "it knows of no leader")
        return _refusal(AppStatus.ILLEGAL_STATE, f"it follows {leader}")


def _refusal(status: AppStatus, why: str) -> TabletRefusal:
    return TabletRefusal(TabletError.NOT_THE_LEADER, status, f"this replica cannot serve a read as the leader: {why}")
