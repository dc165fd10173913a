"""Pins the files of a tablet that another process may be writing, as a crash at one moment could have left them.

- The superblock is the same before the log is listed and after its end is fixed. So the log has every COMMIT that the
  superblock's stores need, and none that only a later superblock explains.
- The consensus metadata and the bound of the read timestamps are no older than the log.
- The log's record of the latest generation is kept only if it shows that the superblock is outdated. Without it, the
  backup of such a source could pass verification and have wrong rows.
"""
import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError, NotFound
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import read_content
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.backends.openable import cmeta_of
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.replica.lifecycle import read_times
from kudu_storage.tablet.replica.lifecycle.open_checks import check_superblock
from kudu_storage.wal.backup.pinned_log import TRIES, PinnedLog, SourceChanged, pause, pinned_log
from kudu_storage.wal.number_file import NumberFile

# What a tablet server keeps beside a replica's log (tablet/replica/replicated/). Each is replaced atomically.
SERVER_FILES: Final = [kind.name for kind in kinds.carried_by(kinds.Carried.BACKUP, kinds.Place.LOG)
                       if kind.loss is kinds.Loss.OWNER]


class SuperblockWatch:
    """A superblock, and whether its file has been replaced. Use it in a `with` block. Raises as read_superblock()."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd = -1

    def __enter__(self) -> SuperblockWatch:
        try:
            self.refresh()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def refresh(self) -> None:
        """Read the file again. It stays open, so that no later superblock can get its inode number."""
        self.__exit__()
        self._fd = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
        self.superblock = read_superblock(self._path)

    @property
    def is_current(self) -> bool:
        return os.path.samestat(os.fstat(self._fd), os.stat(self._path))


@dataclass(frozen=True, slots=True)
class PinnedTablet:
    """A tablet at one moment. Its log stays readable, but the writer may delete its blocks."""

    superblock: Superblock
    superblock_path: Path
    consensus: "pb.ConsensusMetadataPB"
    consensus_path: Path
    log: PinnedLog
    read_time_bound: int
    later_generation: Generation | None     # the log's, if the superblock is older
    server_files: dict[str, bytes]      # plaintext, by name


@contextlib.contextmanager
def pinned_tablet(roots: ServerRoots, tablet_id: str) -> Iterator[PinnedTablet]:
    """Pin a tablet for the block. Raises SourceChanged, Unsupported if it is not READY, and as pinned_log()."""
    for attempt in range(TRIES):
        with contextlib.ExitStack() as held:
            if (pinned := _pin(roots, tablet_id, held)) is not None:
                yield pinned
                return
        pause(attempt)
    raise SourceChanged


def _pin(roots: ServerRoots, tablet_id: str, held: contextlib.ExitStack) -> PinnedTablet | None:
    """Return None if the writer replaced a file meanwhile. A starting Kudu server also moves the log."""
    files = roots.tablet(tablet_id)
    if files.superblock_path is None:
        raise NotFound("the replica's tablet metadata is missing", path=str(files.wal_dir),
                       advice="fs_metadata_dir if the metadata is elsewhere; otherwise the tablet was deleted")
    directory = str(files.log_dir or files.wal_dir)
    with SuperblockWatch(files.superblock_path) as watch:
        check_superblock(watch.superblock, tablet_id, files.superblock_path)
        server_files, generation = _server_files(directory), Generation.of_file(generation_file(directory))
        try:
            log = held.enter_context(pinned_log(directory))
        except KuduStorageError:
            if watch.is_current and roots.tablet(tablet_id) == files:
                raise
            return None
        if not watch.is_current or roots.tablet(tablet_id) != files or _server_files(directory) != server_files:
            return None
    if not log.segments:
        raise NotFound("the replica has no log segments", path=directory, advice="mount their disk, or restore them")
    return PinnedTablet(watch.superblock, files.superblock_path, read_consensus_metadata(cmeta_of(files)).message,
                        cmeta_of(files), log, NumberFile(os.path.join(directory, read_times.FILE)).number,
                        generation if generation.is_after(watch.superblock.message) else None, server_files)


def _server_files(directory: str) -> dict[str, bytes]:
    found = {}
    for name in SERVER_FILES:
        with contextlib.suppress(FileNotFoundError):
            found[name] = read_content(os.path.join(directory, name))
    return found
