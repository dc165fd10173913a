"""A tablet server's part in changes of address (docs/decisions/0015-servers-at-new-addresses.md).

- A server whose Raft configs have another address for it may be a copy of one that still runs there. It starts no
  election until the leader master has accepted it, so two processes never campaign under one UUID.
- A server that the leader master has found to be a duplicate exits, and does not start again on those directories. It
  would otherwise take over, with old data, the next time that the original is restarted.
Runs on the event loop; an executor does the file I/O.
"""
import asyncio
import logging
from collections.abc import Callable

from consensus.transport.addresses import join_address, split_address
from kudu_servers.base.heartbeat_extras import announced_of, cursor_of
from kudu_servers.base.server import ServerBase
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import DiskError, InvalidArgument
from kudu_storage.fs.erasure import erase_command
from kudu_storage.fs.files.checked_json import replace_record
from kudu_storage.fs.files.kinds import DUPLICATE_UUID
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import READY

_log = logging.getLogger(__name__)


def check_not_duplicate(roots: ServerRoots) -> None:
    """Raise InvalidArgument if these directories were found to be a copy. Blocks."""
    if exists(DUPLICATE_UUID.path(roots.wal_root)):
        raise _duplicate_error(roots, "an earlier start has found another tablet server with the same UUID")


def _duplicate_error(roots: ServerRoots, why: str) -> InvalidArgument:
    return InvalidArgument(
        f"this server's directories are a copy of another server's: {why}", path=str(roots.wal_root),
        advice=f"empty directories for a new server, as after {erase_command(roots)}; if the other one is gone for "
               f"good and these have its latest data, delete the file {DUPLICATE_UUID.name}")


class Relocation:
    """What the heartbeats to all masters share. Create it before the server listens.

    Attributes:
        cursor: Tells the leader master which addresses this server has.
    """

    def __init__(self, base: ServerBase, manager: TabletManager, give_up: Callable[[Exception], None]) -> None:
        self._base, self._manager, self._give_up = base, manager, give_up
        self.cursor = b""
        self.is_duplicate = False
        self._timer: asyncio.TimerHandle | None = None
        base.endpoint.service.has_just_moved = True     # its address is known only once it listens

    def start(self, *, has_masters: bool) -> None:
        """Find out whether this server has moved. Call this before any replica is opened."""
        base, service = self._base, self._base.endpoint.service
        former = sorted(self._stored_addresses() - set(base.advertised)) if has_masters else []
        service.has_just_moved = self._manager.host.awaits_master = bool(former)
        if former:
            _log.info("this server has moved from %s to %s; it starts no election until the leader master accepts it",
                      ", ".join(join_address(*address) for address in former), join_address(*base.advertised[0]))
            self._timer = base.loop.call_later(base.flags["follower_unavailable_considered_failed_sec"],
                                               setattr, service, "has_just_moved", False)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _stored_addresses(self) -> set[tuple[str, int]]:
        """Return this server's addresses in the configs of its replicas. Those of tombstones are never updated."""
        me = self._base.uuid.encode()
        return {(peer.last_known_addr.host, peer.last_known_addr.port) for replica in self._manager.replicas.values()
                if replica.stored.consensus is not None and replica.stored.data_state == READY
                for peer in replica.stored.consensus.committed_config.peers
                if peer.permanent_uuid == me and peer.HasField("last_known_addr")}

    async def accepted(self, sent_cursor: bytes, response: pb.TSHeartbeatResponsePB) -> None:
        """Handle the response of a leader master that has accepted a heartbeat. Raises BadFrame or InvalidArgument."""
        endpoint, cursor = self._base.endpoint, cursor_of(response)
        if self._manager.host.awaits_master:
            self._manager.allow_elections()
        if cursor is None:      # this master will not say when an address becomes wrong
            self.cursor = b""
            endpoint.peers.announced.clear()
        elif sent_cursor == self.cursor:        # else another master has responded meanwhile
            addresses = {name: join_address(address.host, address.port) for server in announced_of(response)
                         if (name := endpoint.names.name(server.permanent_uuid))
                         for address in server.rpc_addresses[:1]}
            for address in addresses.values():
                split_address(address)
            self.cursor = cursor
            await endpoint.peers.announce(addresses)

    async def rejected_as_duplicate(self, why: str) -> None:
        """Mark the directories, and have the server stopped."""
        self.is_duplicate, wal_root = True, self._base.roots.wal_root
        try:
            await in_thread(replace_record, DUPLICATE_UUID, DUPLICATE_UUID.path(wal_root), why, self._base.disk)
        except DiskError as error:
            _log.warning("cannot mark this server's directories as a copy: %s", error)
        self._give_up(_duplicate_error(self._base.roots, why))
