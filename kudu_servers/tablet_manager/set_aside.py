"""Decides whether a replica's files are set aside before they are removed, and deletes the copies that are redundant.

- A replica that is corrupt, has diverged or was evicted may have the only copy of some rows. Its files are kept unless
  a peer confirms that it has its operations (eviction.py).
- If the copy does not fit, the removal fails for a replica that has diverged or may be the only one, and for a corrupt
  one until its peers have responded. A doubt that waiting cannot settle gives way to the repair.
- A copy records where its log ends. It is deleted once a peer has that, and when its table is dropped. The peers
  include those that the master names, because the replica's own config may be lost or outdated.
Runs on one loop's thread; an executor does the file I/O.
"""
import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from typing import Final

from consensus.raft.configuration import Config
from consensus.transport.configs import config_from
from kudu_servers.tablet_manager.eviction import Verdict, compare
from kudu_servers.tablet_manager.replica import Host, ManagedReplica
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.errors import BadFrame, KuduStorageError, NoSpace
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.log_end import LogEnd

_FIRST_DELAY_S: Final = 1.0
_DELAY_MAX_S: Final = 60.0
_log = logging.getLogger(__name__)


class SetAside:
    """The copies of one server. `find` returns a tablet's replica, which knows its peers."""

    def __init__(self, host: Host, find: Callable[[str], ManagedReplica | None]) -> None:
        self._host, self._find = host, find
        self._reviewing: asyncio.Task[None] | None = None

    async def keep_if_unique(self, replica: ManagedReplica, end: LogEnd | None, *, was_evicted: bool,
                             has_peers: bool) -> None:
        """Call it before a stopped replica becomes a tombstone. Raises NoSpace or OSError.

        `end` is that of a replica which ran until it `was_evicted`, if its log could be read. `has_peers` says that
        the request shows the tablet to have other replicas, as an eviction or a tablet copy does.
        """
        host, stored, tablet_id = self._host, replica.stored, replica.tablet_id
        if not stored.is_replica or stored.data_state not in (READY, None):
            return
        is_corrupt = replica.is_corrupt or stored.error is not None
        if replica.has_diverged or await host.in_executor(host.files.has_diverged, tablet_id):
            await self._keep(replica, None, is_needed=True)
            return
        if is_corrupt:
            end = await host.in_executor(host.files.log_end, tablet_id)
        elif not was_evicted:
            return
        config = self._config(replica)
        verdict = await self._compare(tablet_id, config, end, {})
        # Beside Kudu or an earlier release, each eviction would leave a copy.
        if verdict is Verdict.REDUNDANT or (verdict is Verdict.CANNOT_TELL and not is_corrupt and end is not None):
            return
        is_alone = not has_peers if config is None else len(config.peers) == 1
        is_needed = verdict is Verdict.DIVERGED or is_alone or (is_corrupt and verdict is Verdict.UNKNOWN)
        await self._keep(replica, None if verdict is Verdict.DIVERGED else end, is_needed=is_needed)

    async def _keep(self, replica: ManagedReplica, end: LogEnd | None, *, is_needed: bool) -> None:
        try:
            copy = await self._host.in_executor(self._host.files.set_aside, replica.tablet_id, replica.stored, end)
        except NoSpace:
            if is_needed:
                raise
            _log.warning("%s: there is no space to set the files of its replica aside", replica)
        else:
            _log.warning("%s: the replica may have the only copy of some rows, so its files were set aside in %s",
                         replica, copy)
            self.review()

    def review(self) -> None:
        """Start asking the peers about the copies, until each is deleted or is known to have diverged."""
        self.close()
        self._reviewing = start_task(self._review())

    def close(self) -> None:
        if self._reviewing is not None:
            self._reviewing.cancel()

    async def _review(self) -> None:
        host, delay_s = self._host, _FIRST_DELAY_S
        undecided = await host.in_executor(host.files.ends_of_copies)
        while undecided:
            await asyncio.sleep(delay_s)
            delay_s = doubled_s(delay_s, _DELAY_MAX_S)
            for copy, (tablet_id, end) in list(undecided.items()):
                located = {} if host.locate is None else await host.locate(tablet_id)
                replica = self._find(tablet_id)
                verdict = await self._compare(tablet_id, None if replica is None else self._config(replica), end,
                                              located)
                if verdict is Verdict.REDUNDANT:
                    await host.in_executor(host.files.discard_copy, copy, end)
                    _log.info("tablet %s: deleted %s, because the peers have its operations", tablet_id, copy)
                if verdict in (Verdict.REDUNDANT, Verdict.DIVERGED):
                    del undecided[copy]

    async def discard(self, tablet_id: str) -> None:
        """Delete the copies of a dropped tablet."""
        if await self._host.in_executor(self._host.files.discard_copies, tablet_id):
            self.review()

    def _config(self, replica: ManagedReplica) -> Config | None:
        if replica.tablet is not None:
            return replica.tablet.member.raft.state.configs.active
        if (consensus := replica.stored.consensus) is None:
            return None
        try:
            return config_from(consensus.committed_config, self._host.shared.endpoint.names)
        except BadFrame:
            return None

    async def _compare(self, tablet_id: str, config: Config | None, end: LogEnd | None, located: Mapping[str, str]
                       ) -> Verdict:
        """Ask the peers in the replica's config, and the servers in `located`, which has their addresses by UUID."""
        addresses = {**{peer.peer_id: peer.address for peer in (() if config is None else config.peers)}, **located}
        if not addresses or end is None:
            return Verdict.CANNOT_TELL
        endpoint = self._host.shared.endpoint
        for uuid, address in addresses.items():
            if endpoint.peers.address(uuid) is None:        # No replica that has run here has this peer.
                with contextlib.suppress(KuduStorageError):
                    endpoint.set_address(uuid, address)
        return await compare(end, tablet_id, [uuid for uuid in addresses if uuid != endpoint.me],
                             () if config is None else config.voters, endpoint.peers)
