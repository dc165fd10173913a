"""Finds out that a replica was removed from its group.

A leader stops sending to a member as soon as it appends the config that removes it, and a member may be down at that
time. So a replica that has no leader asks its peers for their committed configs. Runs in the replica's event loop.
"""
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from consensus.member.member import Member
from consensus.raft.configuration import Config

_log = logging.getLogger(__name__)


class RemovalWatch:
    """Watches one replica.

    Args:
        running: returns the replica's member, or None while it is not running.
        on_removed: called with a sentence when `is_removed` becomes true.
    """

    def __init__(self, me: str, running: Callable[[], Member | None], on_removed: Callable[[str], None]) -> None:
        self._me, self._running, self._on_removed = me, running, on_removed
        self._removed_by: Config | None = None

    @property
    def is_removed(self) -> bool:
        """Whether the newest config that is known lacks this replica."""
        member = self._running()
        if self._removed_by is not None and member is not None:
            active = member.raft.state.configs.active
            if member.leader is not None or active.opid_index > self._removed_by.opid_index:
                self._removed_by = None     # It was added again.
        return self._removed_by is not None

    async def run(self, config_of: Callable[[str], Awaitable[Config | None]], interval_s: float) -> None:
        """Watch until cancelled. `config_of` returns a peer's committed config, or None if it does not tell."""
        while True:
            await asyncio.sleep(interval_s)
            member = self._running()
            if member is None or member.leader is not None or self.is_removed:
                continue
            state = member.raft.state
            own = state.configs.committed
            if own.peer(self._me) is None and not state.terms.last_index:
                continue        # It is waiting to be added.
            peers = [peer.peer_id for peer in state.configs.active.peers if peer.peer_id != self._me]
            found = [config for config in await asyncio.gather(*map(config_of, peers)) if config is not None]
            newest = max([own, *found], key=lambda config: config.opid_index)
            if newest.peer(self._me) is None and found and member.leader is None:
                self._removed_by = newest
                text = (f"{self._me} was removed from its group: the committed Raft config of operation "
                        f"{newest.opid_index} has the members {', '.join(peer.peer_id for peer in newest.peers)}")
                _log.warning("%s; stop this replica, or add it again with change_config()", text)
                self._on_removed(text)
