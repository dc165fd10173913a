"""Says whether a member is ready, for `/status`, `ready()` and a client's `status()`. Runs in the replica's event loop.

- A member is ready only if its group could do without any other one instead, so a rollout may go on.
- It has caught up once it has applied what was committed when it found a leader, after its start or a time without one.
  After its start, a follower must also have compared the outcomes of those operations, because its code may be new. A
  member that falls behind later stays ready until it stalls, or a busy group would have no ready member.
"""
import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from consensus.member.member import Member
from consensus.raft.configuration import Config, MemberType
from consensus.raft.state import State
from kudu_storage.common.shell import shell_command
from kudu_storage.errors import CorruptionError, ReplicaError

BEHIND: Final = "it has not applied what its leader has committed yet"


def why_not_ready(facts: Mapping[str, Any]) -> str | None:
    """Judge a member's response to the command "status"."""
    reasons = {
        f"it is {facts['state']}": facts["state"] != "running",
        "it was removed from the group": facts["is_removed"],
        str(facts["corruption"]): facts["corruption"],
        f"its state machine has been stalled for {facts['stalled_s']:g} s": facts["stalled_s"],
        "it has lost operations, and waits for a leader that has them":
            facts["lacks_acknowledged"] and facts["leader"] is None,
        "it knows no leader": facts["leader"] is None,
        "it has not caught up yet": facts["lacks_acknowledged"] or facts["is_joining"],
        BEHIND: facts["is_behind"]}
    return next((text for text, applies in reasons.items() if applies), None)


def corrupt_state(cause: BaseException, outcomes_path: str, *, is_alone: bool) -> CorruptionError:
    """A sole voter has agreed with itself on the errors that the corruption has caused, and must forget that."""
    forget = f", run {shell_command('rm', '-f', outcomes_path)}" if is_alone else ""
    return CorruptionError(
        f"the state machine's files are corrupt: {str(cause).partition('; try: ')[0]}",
        advice=f"stop the member, move those files away{forget} and start it again; it loads its snapshot, if any, and "
               "applies the rest of its log, also the operations that have failed")


def is_joining(name: str, *configs: Config) -> bool:
    """Return whether one of these configs lacks the member, or has it as a learner that is to become a voter."""
    return any((peer := config.peer(name)) is None or (peer.member_type is not MemberType.VOTER and peer.promote)
               for config in configs)


class CatchUpWatch:
    """Follows one member from its start to its end."""

    def __init__(self, member: Member) -> None:
        self._member, self._wanted_index, self._has_compared = member, 0, False

    @property
    def is_behind(self) -> bool:
        member = self._member
        return not 0 < self.update() <= member.machine.applied or not (self._has_compared or member.is_leader)

    async def compare(self, agreement: Callable[[int], Awaitable[None]]) -> None:
        """Wait until the member has first caught up, and has compared those outcomes, or until it has ended."""
        member = self._member
        while not (index := self.update()) and not member.has_ended:
            await asyncio.sleep(member.raft.state.timing.heartbeat_us / 8e6)
        with contextlib.suppress(ReplicaError):
            await member.until_applied(index)
            await agreement(index)
            self._has_compared = True

    def update(self) -> int:
        """Return the operation that the member must have applied, or 0 while that is unknown. Call it regularly."""
        member = self._member
        self._wanted_index = 0 if member.leader is None else self._wanted_index or _committed_index(member.raft.state)
        return self._wanted_index


def _committed_index(state: State) -> int:
    """A leader's commit index may be stale until it has committed an operation of its own term."""
    if state.leadership is not None:
        return state.leadership.first_index
    index = state.leader_commit
    return index if index > state.terms.last_index or state.terms.term_at(index) == state.term else 0
