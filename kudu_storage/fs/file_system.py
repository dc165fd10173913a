"""Formats a server's file system, reads its instance files, and checks it for missing and orphaned blocks.

- The `instance` files come last: once there is one, all roots have their directories. What a crash leaves before that
  holds no data, and the next attempt removes it.
- A check never writes. A repair holds the locks of the data directories.

Does blocking I/O. May not touch: the contents of blocks, logs.
"""
import contextlib
import fcntl
import os
import platform
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from uuid import uuid4

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.errors import BadFormat, DiskError, InvalidArgument, KuduStorageError, NotFound
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.directories import (
    DATA,
    FILE,
    INSTANCE_FILE,
    LOG,
    create_directories,
    open_directories,
    read_directory_instance,
)
from kudu_storage.fs.blocks.report import FsReport, OrphanedBlock
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.layout import (
    CONSENSUS_META,
    INSTANCE,
    TABLET_META,
    TEMPORARY_INFIX,
    WALS,
    superblocks_in,
)
from kudu_storage.fs.files.presence import exists, is_dir, is_symlink
from kudu_storage.fs.instance import Instance, read_instance, write_instance
from kudu_storage.fs.named_blocks import doubts, read_named_blocks, required_blocks
from kudu_storage.fs.roots import ServerRoots

_UUID = re.compile(r"[0-9a-f]{32}\Z")


def all_roots(roots: ServerRoots) -> list[Path]:
    """Return every root once: the data roots, then the WAL root, then the metadata root."""
    return list(dict.fromkeys((*roots.data_roots, roots.wal_root, roots.metadata_root)))


# -- laying out --------------------------------------------------------------------------------------------------------
def format_file_system(roots: ServerRoots, *, uuid: str | None = None, block_manager: str = LOG,
                       disk: Disk | None = None, key: WrappedKey | None = None) -> Instance:
    """Format a Kudu file system in roots that are empty or do not exist. Their parents must exist.

    Args:
        uuid: The server's uuid: 32 hexadecimal digits, with or without dashes. By default a new one is generated.
        block_manager: "log" or "file".
        key: The server key, if the files are to be encrypted.

    Durable on return. Raises InvalidArgument or DiskError, and then removes everything that it created.
    """
    if block_manager not in (LOG, FILE):
        raise InvalidArgument(f"unknown block manager type {block_manager!r}", advice=f"{LOG} or {FILE}")
    instance = Instance(_server_uuid(uuid), _stamp(), key)
    disk = Disk() if disk is None else disk
    with alone_below(roots.wal_root.parent):
        taken = [str(root) for root in all_roots(roots) if exists(root) and (not is_dir(root) or contents(root))]
        if taken:
            is_new_disk = os.path.isdir(taken[0]) and contents(Path(taken[0])) == ["lost+found"]
            raise InvalidArgument(f"cannot format directories that are not empty: {', '.join(taken)}", path=taken[0],
                                  advice="a new directory beside lost+found" if is_new_disk else
                                  "empty or new directories")
        made = _Made(disk)
        try:
            for root in all_roots(roots):
                _clear(root, disk)
            _format_roots(roots, instance, block_manager, made)
        except BaseException:
            made.undo(roots)
            raise
    return instance


def contents(root: Path) -> list[str]:
    """The sorted names in a root, without what `rm -r DIR/*` or an interrupted format leaves. Raises OSError."""
    return sorted(path.name for path in root.iterdir()
                  if not _is_hidden_file(path) and not _is_left_by_format(path)) if exists(root) else []


def _is_hidden_file(path: Path) -> bool:
    return path.name.startswith(".kudu-storage.") and kinds.kind_of(kinds.Place.ROOT, path.name) is not None


def _is_left_by_format(path: Path) -> bool:
    if is_symlink(path):
        return False
    if not is_dir(path):
        return path.name.startswith(INSTANCE + TEMPORARY_INFIX)
    if path.name == DATA:
        return all(file.name.partition(TEMPORARY_INFIX)[0] == INSTANCE_FILE for file in path.iterdir())
    return path.name in (WALS, TABLET_META, CONSENSUS_META) and not any(path.iterdir())


def _clear(root: Path, disk: Disk) -> None:
    """Remove what an interrupted format has left. The empty directories of logs and metadata are used again."""
    for file in (*root.glob(f"{INSTANCE}{TEMPORARY_INFIX}*"), *root.glob(f"{DATA}/{INSTANCE_FILE}*"),
                 *root.glob(kinds.BACKUP.name), *root.glob(kinds.RESTORED.name),
                 *root.glob(kinds.STANDING.name)):
        disk.unlink(str(file))
    with contextlib.suppress(OSError):      # if it stays, creating it fails with the reason
        os.rmdir(root / DATA)


@contextlib.contextmanager
def alone_below(directory: Path) -> Iterator[None]:
    """Wait for and exclude other threads and processes that format there: one that failed would remove the other's
    files.
    """
    try:
        lock = LockFile(str(directory), os.O_RDONLY)
    except OSError as error:
        raise DiskError(f"cannot create directories here: {error.strerror}", path=str(directory)) from error
    with lock:
        fcntl.flock(lock.fd, fcntl.LOCK_EX)
        yield


class _Made:
    """The directories created so far, so that they can be removed after a failure."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self._directories: list[str] = []

    def directory(self, path: Path) -> None:
        if not is_dir(path):
            self.disk.make_dir(str(path))
            self._directories.append(str(path))

    def undo(self, roots: ServerRoots) -> None:
        """Remove what would obstruct another attempt, as far as the disk allows."""
        files = [root / INSTANCE for root in all_roots(roots)] + \
            [root / DATA / INSTANCE_FILE for root in roots.data_roots]
        for file in files:
            with contextlib.suppress(KuduStorageError):
                self.disk.unlink(str(file))
        for directory in [*(str(root / DATA) for root in roots.data_roots), *reversed(self._directories)]:
            with contextlib.suppress(OSError):
                os.rmdir(directory)


def _format_roots(roots: ServerRoots, instance: Instance, block_manager: str, made: _Made) -> None:
    for root in all_roots(roots):
        made.directory(root)
    for directory in (roots.wal_root / WALS, roots.metadata_root / TABLET_META, roots.metadata_root / CONSENSUS_META):
        made.directory(directory)
    create_directories(roots.data_roots, [uuid4().hex for _ in roots.data_roots], block_manager, made.disk)
    for root in all_roots(roots):
        made.disk.sync_dir(str(root))
        made.disk.sync_dir(str(root.parent))
    for root in reversed(all_roots(roots)):     # data roots last, since a server completes those at its start
        write_instance(root / INSTANCE, instance, disk=made.disk)


def _server_uuid(uuid: str | None) -> str:
    if uuid is None:
        return uuid4().hex
    plain = uuid.replace("-", "").lower()
    if not _UUID.match(plain):
        raise InvalidArgument(f"{uuid!r} is not a valid uuid", advice="32 hexadecimal digits")
    return plain


def _stamp() -> str:
    return f"Formatted at {datetime.now(UTC):%Y-%m-%d %H:%M:%S} on {platform.node() or '<unknown host>'}"


# -- whose it is -------------------------------------------------------------------------------------------------------
def server_instance(roots: ServerRoots) -> Instance:
    """Return the identity of the server that all roots belong to. Roots without an instance file are skipped.

    Raises NotFound if none has one, DiskError if none can be read, BadFormat if they disagree, Unsupported,
    CorruptionError.
    """
    found: dict[Path, Instance] = {}
    failure: OSError = NotFound("no instance file was found in any file system root", path=str(all_roots(roots)[0]),
                                advice="kudu-storage fs format to create a new file system")
    for root in all_roots(roots):
        try:
            found[root] = read_instance(root / INSTANCE)
        except NotFound:
            pass
        except DiskError as error:
            failure = error
    if not found:
        raise failure
    first = next(iter(found))
    for root, instance in found.items():
        if instance.uuid != found[first].uuid:
            raise BadFormat(f"the instance file has server uuid {instance.uuid}, but the one in {first} has "
                            f"{found[first].uuid}",
                            path=str(root / INSTANCE), advice="directories that all belong to one server")
    return found[first]


@contextlib.contextmanager
def locked(roots: ServerRoots, *, disk: Disk | None = None) -> Iterator[None]:
    """Lock out servers and other writers for the block. Raises DirectoryLocked if one is active, NotFound, DiskError.
    """
    directories = open_directories(roots.data_roots, read_only=False, disk=Disk() if disk is None else disk)
    try:
        yield
    finally:
        directories.close()


# -- checking ----------------------------------------------------------------------------------------------------------
def superblock_paths(roots: ServerRoots) -> Sequence[Path]:
    """All superblocks, by tablet id. Raises NotFound, DiskError."""
    return superblocks_in(roots.metadata_root)


def check_file_system(roots: ServerRoots, *, repair: bool = False, force: bool = False, disk: Disk | None = None,
                      doubts_of_logs: Callable[[ServerRoots], Iterable[str]] = lambda _: ()) -> FsReport:
    """Run the checks of Kudu's `fs check`. Fatal errors are in the report.

    `repair` removes orphaned blocks, the remains of crashes, and corrupt records that no tablet needs. It removes
    nothing if there are signs that another metadata root is the right one (`doubts` in the report), unless `force` is
    set. With `force`, whatever a corrupt record held is permanently lost, and servers can start again. Raises the
    errors of opening the directories.

    `doubts_of_logs` lists the signs that only the tablets' logs show, which this package does not read.
    """
    server_instance(roots)
    manager = open_block_manager(roots.data_roots, read_only=not repair, disk=disk,
                                 needed=lambda: required_blocks(roots) if repair and not force else ())
    try:
        for directory in manager.directories.healthy():     # Readers do without this file, but a server does not.
            read_directory_instance(directory.path / INSTANCE_FILE)
        report = manager.report
        report.wal_dir, report.metadata_dir = str(roots.wal_root), str(roots.metadata_root)
        named = read_named_blocks(roots.metadata_root)
        there = manager.live_blocks()
        report.missing = [(block_id, named.tablet_of[block_id])
                          for block_id in sorted(named.tablet_of.keys() - there.keys())]
        report.orphaned = [OrphanedBlock(block_id, there[block_id])
                           for block_id in sorted(there.keys() - named.tablet_of.keys())]
        report.unreadable = named.troubles
        report.unreadable_data = list(_unreadable_files(manager, there))
        if report.orphaned or report.broken():
            report.doubts = doubts(roots, named, len(report.missing), {orphan.id for orphan in report.orphaned})
            report.doubts += doubts_of_logs(roots)
            report.doubts += [f"a data file cannot be read: {error}" for error in report.unreadable_data[:1]]
        if repair and (force or not report.doubts):
            _repair(manager, report)
        return report
    finally:
        manager.close()


def _unreadable_files(manager: BlockManager, block_ids: Iterable[int]) -> Iterator[KuduStorageError]:
    """Open each file of these blocks, and read one byte of it."""
    for path, block_id in {manager.find_path(block_id): block_id for block_id in block_ids}.items():
        try:
            with manager.open_block(block_id) as block:
                block.read(0, min(block.length, 1))
        except KuduStorageError as error:
            if path is not None and exists(path):       # A running server may have removed it.
                yield error


def _repair(manager: BlockManager, report: FsReport) -> None:
    manager.rewrite_corrupt_records()
    if report.orphaned:
        deleted = set(manager.delete_blocks(orphan.id for orphan in report.orphaned))
        for orphan in report.orphaned:
            orphan.repaired = orphan.id in deleted
