"""An incoming tablet copy: downloads a replica from a peer into a running server.

- The replica votes during the download: the group may need that vote to elect the leader that finishes the copy. The
  voter stops before the copy writes the consensus metadata, which keeps its term and vote.
- The source's session, which anchors the source's log, lasts until the replica is running and can follow that log.
- If the source fails, the downloaded files are kept for the next attempt. If this server's disk fails, they are
  deleted.
- A copy ends with its next chunk once the replica has been evicted, as the target of a cancelled move is.
Runs on one loop's thread.
"""
import asyncio
import logging
import time
from functools import partial

from kudu_servers.tablet_copy.client import CopyOptions, CopyProgress, DiskThread, TabletCopy
from kudu_servers.tablet_copy.remote import Begun, RemoteSource
from kudu_servers.tablet_manager.replica import Host, ManagedReplica, State
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.common.tablet_files import WRITE_RESULTS
from kudu_storage.errors import CopyRefused, KuduStorageError, RpcError
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles
from kudu_storage.tablet.replica.copy.rules import TOMBSTONED
from kudu_storage.tablet.replica.replicated.results_file import write_results

_log = logging.getLogger(__name__)


class IncomingCopy:
    """One attempt to copy into a replica without data. `begun` completes when the source agrees, or with the error."""

    def __init__(self, host: Host, replica: ManagedReplica, address: str, options: CopyOptions) -> None:
        """Raises InvalidArgument for an invalid address."""
        self.host, self.replica, self._options = host, replica, options
        self._source = RemoteSource(address, options.patience, host.shared.endpoint.peers.options)
        self.begun: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self.config: pb.RaftConfigPB | None = None      # the source's, when the session began
        self.is_evicted = False

    def note_eviction(self, config_index: int) -> None:
        """Note a master's request to tombstone the replica unless its configuration is later than this."""
        if (config := self.config) is not None:
            uuid = self.host.shared.endpoint.uuid.encode()
            # If that very configuration lacks this server, the copy is for a later change that adds it again.
            self.is_evicted |= config.opid_index < config_index or (
                config.opid_index == config_index and any(peer.permanent_uuid == uuid for peer in config.peers))

    async def abandon(self) -> None:
        """Make run() end soon, by failing the next RPC to the source. No disk operation is interrupted."""
        await self._source.close()

    async def run(self) -> None:
        """Copy until the replica is running, has failed, or is tombstoned."""
        replica, shared = self.replica, self.host.shared
        _log.info("%s: starting a tablet copy from %s", replica, self._source.address)
        replica.enter(State.INITIALIZED, f"Tablet Copy: starting a session with {self._source.address}")
        try:
            with DiskThread() as disk:
                opening = partial(CopiedFiles.open, shared.roots, replica.tablet_id, disk=shared.disk)
                async with disk.opened(opening) as target:
                    report = await _ServersCopy(self, self._source, target, disk, self._options).run()
        except (KuduStorageError, OSError) as error:
            _log.warning("%s: tablet copy from %s failed: %s", replica, self._source.address, error)
            self.host.attempts.failed(replica.tablet_id, f"copy a tablet from {self._source.address}", error)
            await self._leave(error)
            self.report_begun(error)
        else:
            _log.info("%s: finished tablet copy from %s: %d files, %.1f MiB", replica, self._source.address,
                      report.files, report.bytes_fetched / MIB)
        finally:
            await self._source.close()

    def report_begun(self, error: BaseException | None) -> None:
        if not self.begun.done():
            self.begun.set_result(error)

    async def _leave(self, error: Exception) -> None:
        """Keep the downloaded files for the next attempt, unless this server's own disk has failed."""
        replica = self.replica
        if is_shortage(error):      # giving up frees the space, and an attempt at once would only fill it again
            replica.copy_backoff.next_delay_s(error, time.monotonic())
        await replica.stop()
        await replica.reload()
        if replica.stored.data_state == READY:      # only the last sync failed
            replica.fail(error)
            return
        if not isinstance(error, RpcError) and replica.stored.data_state not in (None, TOMBSTONED):
            await replica.remove(TOMBSTONED)
        await replica.become_tombstone(f"Tablet Copy failed: {error}")


class _ServersCopy(TabletCopy):
    """A tablet copy whose first and last steps also update the running server."""

    def __init__(self, owner: IncomingCopy, source: RemoteSource, target: CopiedFiles, disk: DiskThread,
                 options: CopyOptions) -> None:
        super().__init__(target.tablet_id, source, target, disk, options, self._show)
        self._owner, self._replica = owner, owner.replica

    def _show(self, progress: CopyProgress) -> None:
        """Update the replica's status after each chunk.

        Ends the copy with NoSpace if a disk is at its reserve, and with CopyRefused after an eviction.
        """
        if self._owner.is_evicted:
            raise CopyRefused("the replica was evicted from the tablet's Raft configuration")
        self._owner.host.require_space()
        self._replica.text = (f"Tablet Copy: {progress.files_done} of {progress.files_total} files "
                              f"({progress.bytes_fetched / MIB:.1f} MiB)")

    async def begin(self, begun: Begun, superblock: pb.TabletSuperBlockPB) -> None:
        self._owner.config = begun.config
        await super().begin(begun, superblock)
        await self._disk.run(self._owner.host.files.ensure_consensus, self.tablet_id, begun.term, begun.config)
        await self._replica.reload()
        await self._replica.stop()                  # a tombstone's voter would have leaders ask for more copies
        await self._replica.vote()                  # The group may need this vote to finish the copy.
        self._replica.enter(State.INITIALIZED, "Tablet Copy: downloading files")
        self._owner.report_begun(None)

    async def finish(self, begun: Begun) -> None:
        if begun.has_write_results:
            shared = self._owner.host.shared
            await self._disk.run(write_results, str(shared.roots.wal_root / WALS / self.tablet_id),
                                 await self._fetch_container(begun, WRITE_RESULTS), shared.disk)
        await self._replica.stop()                  # No vote may come while the copy writes the metadata.
        last = self._replica.last
        await super().finish(begun)
        await self._disk.run(self._target.close)    # a tablet is open or being copied, never both
        await self._replica.reload()
        await self._replica.open()                  # The source's session anchors its log until the replica runs.
        self._replica.is_corrupt = False            # If it does not open, it has nothing that the source lacks.
        if self._replica.awaits_copy and self._replica.failure is not None:     # The source's log may be corrupt.
            self._replica.copy_backoff.next_delay_s(self._replica.failure, time.monotonic())
            await self._replica.discard_copy(last)
