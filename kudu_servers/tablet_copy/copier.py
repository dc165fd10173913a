"""Handles StartTabletCopy, sent by a leader whose peer has no replica or by `kudu remote_replica copy`.

    copier = FolderCopier(lambda tablet_id: server_roots(base / tablet_id), on_end=opened)
    endpoint = Endpoint("a", "127.0.0.1:7050", copier=copier)

Tablets may share directories, also with those that this process has open. Runs on one loop's thread.
"""
import asyncio
import logging
from collections.abc import Callable
from functools import partial

from consensus.transport.codes import CopyDenial
from consensus.transport.ports import CopyRequest
from kudu_servers.tablet_copy.client import CopyOptions, CopyReport, DiskThread, TabletCopy
from kudu_servers.tablet_copy.remote import RemoteSource
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.errors import DirectoryLocked, InvalidArgument, KuduStorageError, ReplicaNewer, ReplicaPresent
from kudu_storage.fs.files.layout import is_tablet_id
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles

_log = logging.getLogger(__name__)
OnEnd = Callable[[str, "CopyReport | KuduStorageError"], None]


class FolderCopier:
    """Runs the tablet copies that peers or tools request of this server.

    Implements `consensus.transport.ports.TabletCopier`.

    Args:
        roots_of: Returns a tablet's directories, already formatted (`fs format`). Called in an executor.
        on_end: Called in the event loop with a tablet id and the copy's report or error. Must not block.
        copies_max: The most copies in progress at once, like Kudu's --num_tablets_to_copy_simultaneously.
        options: The options of each copy.
    """

    def __init__(self, roots_of: Callable[[str], ServerRoots], *, on_end: OnEnd | None = None, copies_max: int = 10,
                 options: CopyOptions | None = None) -> None:
        self._roots_of, self._on_end, self._copies_max = roots_of, on_end, copies_max
        self._options = options or CopyOptions()
        self._running: dict[str, asyncio.Task[None]] = {}

    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        """Start a tablet copy. Returns once it is known whether anything on this server prevents it."""
        tablet_id = request.tablet_id
        if not is_tablet_id(tablet_id):         # it becomes a directory's name
            raise InvalidArgument(f"{tablet_id[:80]!r} is not a valid tablet id")
        if tablet_id in self._running:
            return CopyDenial.UNDER_WAY
        if len(self._running) >= self._copies_max:
            return CopyDenial.TOO_MANY
        loop = asyncio.get_running_loop()
        begun: asyncio.Future[None] = loop.create_future()
        self._running[tablet_id] = start_task(self._copy(request, begun), loop)
        try:
            await shielded(begun)         # the copy continues even if the RPC is cancelled
        except ReplicaNewer:
            return CopyDenial.NEWER_TERM
        except (ReplicaPresent, DirectoryLocked):       # locked: the replica is open
            return CopyDenial.PRESENT
        return None

    def _open(self, request: CopyRequest) -> CopiedFiles:
        target = CopiedFiles.open(self._roots_of(request.tablet_id), request.tablet_id)
        try:
            target.check_replaceable(request.caller_term)
        except BaseException:
            target.close()
            raise
        return target

    async def _copy(self, request: CopyRequest, begun: asyncio.Future[None]) -> None:
        """Run a copy. `begun` notifies the caller that requested it, and the later outcome goes to `on_end`."""
        outcome: CopyReport | KuduStorageError
        try:
            outcome = await self._run(request, begun)
        except Exception as error:
            if not begun.done():
                begun.set_exception(error)
                return
            if not isinstance(error, KuduStorageError):
                raise
            _log.warning("tablet %s: tablet copy from %s failed: %s", request.tablet_id, request.source_address, error)
            outcome = error
        finally:
            del self._running[request.tablet_id]
            begun.cancel()              # does nothing to one that is done
        if self._on_end is not None:
            self._on_end(request.tablet_id, outcome)

    async def _run(self, request: CopyRequest, begun: asyncio.Future[None]) -> CopyReport:
        with DiskThread() as disk:
            async with disk.opened(partial(self._open, request)) as target:
                source = RemoteSource(request.source_address, self._options.patience)
                begun.set_result(None)
                try:
                    return await TabletCopy(request.tablet_id, source, target, disk, self._options).run()
                finally:
                    await source.close()

    async def close(self) -> None:
        """Stop the copies in progress. Their downloaded files are kept for the next attempt."""
        tasks = list(self._running.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
