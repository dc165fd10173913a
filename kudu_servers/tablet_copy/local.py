"""Tablet copy from the directories of one stopped server to those of another, without a socket.

It is the client of client.py with another source, so it is as crash-safe, and resumes in the same way.
"""
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from kudu_servers.tablet_copy.client import CopyOptions, CopyProgress, CopyReport, DiskThread, TabletCopy
from kudu_servers.tablet_copy.ports import Held
from kudu_servers.tablet_copy.remote import Begun
from kudu_servers.tablet_copy.wire import FileChunk
from kudu_storage.client.admin.arguments import name_filter
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.tablet_files import FileId
from kudu_storage.errors import CopyRefused, NotFound
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import WALS, TabletFiles
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles
from kudu_storage.tablet.replica.copy.held_files import StoppedReplica
from kudu_storage.tablet.replica.copy.log_end import last_logged_op_id
from kudu_storage.tablet.replica.copy.rules import check_replaceable
from kudu_storage.wal.loss_record import record_losses


class LocalCopies(NamedTuple):
    """The IDs of the tablets to copy, and of those that an earlier run has copied."""

    missing: list[str]
    copied: list[str]


def plan_copies(source: ServerRoots, destination: ServerRoots, patterns: Sequence[str]) -> LocalCopies:
    """Select the source's replicas that match one of the patterns and have data. Changes nothing; does blocking I/O.

    Raises NotFound for a pattern without such a match, and ReplicaPresent if the destination has a different replica.
    """
    takes, there = name_filter(",".join(patterns)), {files.tablet_id: files for files in destination.tablets()}
    wanted = [files for files in source.tablets() if takes(files.tablet_id) and _is_ready(files)]
    for pattern in patterns:
        if not any(map(name_filter(pattern), (files.tablet_id for files in wanted))):
            raise NotFound(f"the source has no replica with data of tablet {pattern}", path=str(source.metadata_root),
                           advice="kudu-storage local_replica list")
    plan = LocalCopies([], [])
    for files in wanted:
        if files.cmeta_path is None or files.log_dir is None:
            raise NotFound(f"the source's replica of tablet {files.tablet_id} has lost its WAL or consensus metadata",
                           path=str(files.wal_dir))
        other = there.get(files.tablet_id)
        if other is not None and _is_ready(other) and last_logged_op_id(other) == last_logged_op_id(files):
            plan.copied.append(files.tablet_id)
            continue
        if other is not None and other.superblock_path is not None:
            check_replaceable(read_superblock(other.superblock_path).message,
                              read_consensus_metadata(files.cmeta_path).current_term)
        plan.missing.append(files.tablet_id)
    return plan


def _is_ready(files: TabletFiles) -> bool:
    return files.superblock_path is not None and read_superblock(files.superblock_path).is_ready


async def copy_local_tablet(replica: StoppedReplica, source_uuid: str, destination: ServerRoots, *,
                            progress: Callable[[CopyProgress], None] | None = None,
                            disk: Disk | None = None) -> CopyReport:
    """Copy a replica. Files of an interrupted copy are kept only if it had the same `source_uuid`, and that is not "".

    Raises as copy_tablet() does.
    """
    with DiskThread() as thread:
        async with thread.opened(partial(CopiedFiles.open, destination, replica.tablet_id, disk=disk)) as target:
            source = _LocalSource(replica, source_uuid)
            copy = _LocalCopy(replica.tablet_id, source, target, thread, CopyOptions(), progress)
            copy.keep_vote_floor = partial(record_losses, str(destination.wal_root / WALS / replica.tablet_id),
                                           disk or Disk(), reached=await thread.run(replica.vote_floor))
            return await copy.run()


class _LocalCopy(TabletCopy):
    """A copy that may take the place of its source, and so must vote as that would (R17)."""

    keep_vote_floor: Callable[[], None]

    async def finish(self, begun: Begun) -> None:
        await self._disk.run(self.keep_vote_floor)
        await super().finish(begun)


class _LocalSource:
    """Implements client.Sessions for a single session."""

    address = "the local file system"
    _held: Held

    def __init__(self, replica: StoppedReplica, uuid: str) -> None:
        self._replica, self._uuid = replica, uuid

    async def begin(self, requestor_uuid: str, tablet_id: str) -> Begun:
        held = self._held = await in_thread(self._replica.hold_files, requestor_uuid)
        return Begun(b"", self._uuid, held.superblock, tuple(held.sequences), held.consensus.current_term,
                     held.consensus.committed_config)

    async def fetch(self, session_id: bytes, file: FileId, offset: int, wanted: int,
                    total: int | None = None) -> FileChunk:
        opened = self._held.open(file)
        if offset >= opened.length:
            raise CopyRefused(f"{file} has only {opened.length} bytes")
        return FileChunk(await in_thread(opened.read, offset, min(wanted, opened.length - offset)),
                         opened.length)

    async def end(self, session_id: bytes, error: str | None = None) -> None:
        self._held.release()
