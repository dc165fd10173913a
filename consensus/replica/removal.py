"""Finds out that a replica was removed from its group, and remembers it.

A leader stops sending to a member as soon as it appends the config that removes it, and a member may be down at that
time. After an unsafe config change, the removed members may even be a majority of the config that they know. So a
replica asks its peers for their committed configs: all of them when it starts and while it has no leader, and as a
leader those that do not follow it. Runs in the replica's event loop.

Only a change of the config removes a replica. An initial config does not, and neither does one that a new member passes
while it catches up.

A config that was forced on a lagging log can have a lower index than those that it replaces. Its leader is known by
the jump of its term (fencing.py), which an old copy of a member's directory lacks.
A replica that was added again stays removed until its own log says so, because it would campaign with its old config.
"""
import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from consensus.member.member import Member
from consensus.member.metadata import make_directory
from consensus.raft.configuration import Config
from consensus.raft.inputs import InitialConfig, Removed
from consensus.raft.origin import Origin
from consensus.replica.fencing import TERM_JUMP_MIN
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.errors import DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.presence import exists

_log = logging.getLogger(__name__)
_ConfigOf = Callable[[str, Origin], Awaitable[tuple[Config, int] | None]]


class _Removal(NamedTuple):
    """The file's fields: the index of the config that lacks the replica, and those of `Removed`."""

    config_index: int
    own_index: int
    peers: list[str]


class RemovalWatch:
    """Watches one replica.

    Args:
        running: returns the replica's member, or None while it is not running.
        on_removed: called with a sentence when `is_removed` becomes true.
    """

    def __init__(self, me: str, path: str, disk: Disk, running: Callable[[], Member | None],
                 on_removed: Callable[[str], None]) -> None:
        self._me, self._path, self._disk, self._running, self._on_removed = me, path, disk, running, on_removed
        self._removal: _Removal | None = None
        self._stored: _Removal | None = None

    @property
    def is_removed(self) -> bool:
        """Whether the newest config that is known lacks this replica."""
        member = self._running()
        return self._removal is not None and not (member and member.raft.state.was_added_after(self._removal.own_index))

    def open(self) -> None:
        """Read what an earlier run has learnt. Blocks, and raises DiskError or CorruptionError."""
        self._removal = self._stored = load_record(
            kinds.REMOVAL, self._path,
            lambda one: _Removal(int(one["config_index"]), int(one["own_index"]), [*map(str, one["peers"])]),
            "the record of this replica's removal", "delete this file, so that the replica asks its peers again")
        if self._removal is not None and self._removal.config_index <= 0:       # Release 0.6.0 has stored such.
            self._removal = None

    def activated(self, config: Config) -> None:
        """A leader that truncates the config of the removal has added this replica again, perhaps at a lower index."""
        if self._removal is not None and config.opid_index < self._removal.own_index:
            self._removal = None

    def resume(self, member: Member) -> None:
        """Pass a known removal to a member that has just started."""
        self.activated(member.raft.state.configs.active)
        if (removal := self._removal) is not None:
            member.driver.feed(Removed(removal.own_index, frozenset(removal.peers)))
            if self.is_removed:
                _log.warning("%s was removed from its group; stop this replica, or add it again with change_config()",
                             self._me)

    def initial_config(self) -> tuple[Config, int] | None:
        """Return the config and the term, if this replica leads with its group's initial config."""
        member = self._running()
        if member is None or not member.is_leader or member.raft.state.configs.active.opid_index >= 0:
            return None
        return member.raft.state.configs.active, member.raft.state.term

    async def run(self, config_of: _ConfigOf, interval_s: float) -> None:
        """Watch until cancelled. `config_of` is KrpcTransport.committed_config_of()."""
        while True:
            if (member := self._running()) is not None:
                if member.raft.state.removal is not None and not self.is_removed:
                    self._removal = None
                    member.driver.feed(Removed(None))
                await self._ask_peers(member, config_of)
                await self._store()
            await asyncio.sleep(interval_s)

    async def _ask_peers(self, member: Member, config_of: _ConfigOf) -> None:
        found: list[tuple[Config, int]] = []

        async def ask(peer: str) -> None:
            if (response := await config_of(peer, member.raft.state.origin)) is not None:
                found.append(response)
                # A voter cannot wait for silent peers, because an election may be over by then.
                if member is self._running() and member.raft.state.is_voter() and self._removal is None:
                    self._learn(member, found)

        await asyncio.gather(*map(ask, self._peers_to_ask(member)))
        if member is self._running() and found:
            self._learn(member, found)

    def _peers_to_ask(self, member: Member) -> list[str]:
        state = member.raft.state
        if state.is_in_no_config and member.leader is not None:
            return [member.leader]
        if state.configs.committed.peer(self._me) is None and not state.terms.last_index:
            return []       # It is waiting to be added.
        if state.leadership is not None:
            return [peer for peer, progress in state.leadership.progress.items()
                    if progress.last_error is not None or progress.match_index < state.commit_index]
        if member.leader is None or self._removal is not None:
            return [peer.peer_id for peer in state.configs.active.peers if peer.peer_id != self._me]
        return []

    def _learn(self, member: Member, found: list[tuple[Config, int]]) -> None:
        state, newest = member.raft.state, member.raft.state.configs.committed
        own_index, terms = state.configs.active.opid_index, state.terms     # The log may have caught up meanwhile.
        for config, term in found:
            if term and state.is_in_no_config:
                member.driver.feed(InitialConfig(config))
            if config.peer(self._me) is None:
                own_term = terms.term_at(max(own_index, terms.base.index)) if config.opid_index <= own_index else 0
            else:       # It may have been added again as a learner before it has learnt of its removal.
                own_term = 0 if self._me in config.voters or state.lacks_acknowledged else terms.last.term
            if state.is_voter() and 0 < own_term <= term - TERM_JUMP_MIN:
                config = Config(tuple(one for one in config.peers if one.peer_id != self._me),
                                max(config.opid_index, own_index) + 1)
            newest = max(newest, config, key=lambda one: one.opid_index)
        was_removed, active = self.is_removed, state.configs.active
        # A leader admits a new member only after the config that adds it.
        if newest.opid_index <= (0 if active.peer(self._me) or was_removed else state.vote_floor.index):
            return
        if (self._removal is not None and newest.opid_index <= self._removal.config_index) \
                or state.was_added_after(newest.opid_index) or (newest.peer(self._me) is not None and not was_removed):
            return
        peers = [peer.peer_id for peer in active.peers if newest.peer(peer.peer_id) is None]
        self._removal = _Removal(newest.opid_index, active.opid_index, peers)
        member.driver.feed(Removed(active.opid_index, frozenset(peers)))
        if not was_removed:
            text = (f"{self._me} was removed from its group: the committed Raft config has the members "
                    f"{', '.join(peer.peer_id for peer in newest.peers)}")
            _log.warning("%s; stop this replica, or add it again with change_config()", text)
            self._on_removed(text)

    async def _store(self) -> None:
        """After a failure, the next round tries again."""
        if (removal := self._removal) != self._stored:
            try:
                await to_the_end(self._write, removal)
                self._stored = removal
            except DiskError as error:
                _log.warning("failed to record whether %s was removed from its group: %s", self._me, error)

    def _write(self, removal: _Removal | None) -> None:
        if removal is not None:
            make_directory(os.path.dirname(self._path), self._disk)
            replace_record(kinds.REMOVAL, self._path, removal._asdict(), self._disk)
        elif exists(self._path):
            self._disk.unlink(self._path)
            self._disk.sync_dir(os.path.dirname(self._path))
