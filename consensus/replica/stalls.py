"""Notices a state machine that has stopped applying operations, so that its replica does not keep the leadership.

Runs in the replica's event loop. A state machine that blocks that loop loses the leadership without this.
"""
import asyncio
import logging
from collections.abc import Callable
from typing import Final

from consensus.member.member import Member
from consensus.raft.inputs import AvoidLeading
from consensus.replica.state_machine import MachineApplier

_log = logging.getLogger(__name__)
CHECK_S: Final = 1.0
# Checks are counted instead of seconds, so that a process that was suspended is not taken for stalled.
_CHECKS_MAX: Final = 10
# Followers decline earlier, so that an operation that is slow on every member does not change the leader.
_FOLLOWERS_CHECKS_MAX: Final = 5


class StallWatch:
    """Watches one replica. `note` is called with a sentence when a stall begins or ends."""

    def __init__(self, me: str, note: Callable[[str], None]) -> None:
        self._me, self._note = me, note
        self._checks = 0        # in a row, at which the same operation was waiting

    @property
    def stalled_s(self) -> float:
        return self._checks * CHECK_S if self._checks >= _CHECKS_MAX else 0.0

    async def run(self, member: Member, applier: MachineApplier, is_current: Callable[[], bool],
                  on_check: Callable[[], object]) -> None:
        """Watch until the member has ended."""
        self._checks, waiting, avoids_leading = 0, 0, False
        while True:
            await asyncio.sleep(CHECK_S)
            if not is_current():
                return
            on_check()
            before, waiting = waiting, applier.applied + 1 if applier.committed > applier.applied else 0
            self._count(waiting, applier, is_same=0 < waiting == before)
            if avoids_leading != (self._checks >= (_CHECKS_MAX if member.leader == self._me and not avoids_leading
                                                   else _FOLLOWERS_CHECKS_MAX)):
                avoids_leading = not avoids_leading
                member.driver.feed(AvoidLeading(avoids_leading))

    def _count(self, waiting: int, applier: MachineApplier, *, is_same: bool) -> None:
        if self.stalled_s and not is_same:
            self._note(f"the state machine of {self._me} applies operations again")
        self._checks = self._checks + 1 if is_same else 0
        if self._checks == _CHECKS_MAX:
            cause = "no majority of the voters has confirmed an outcome" if applier.awaits_peers \
                else "apply() or a snapshot has not returned"
            text = (f"the state machine of {self._me} has not applied operation {waiting} within {self.stalled_s:g} s, "
                    f"because {cause}")
            _log.warning("%s; until it does, this replica hands the leadership over to any member that can take it",
                         text)
            self._note(text)
