"""Shares a file system's block manager among the tablets ("tenants") that this process has open in it.

- A process has one block manager, and one set of directory locks, for each file system. The last tablet closes it.
- A tablet is open, or being copied, at most once.
- Blocks are deleted as garbage only if a crashed operation provably created them: it journaled them for this metadata
  root (kudu_storage.fs.blocks.unfinished), and no superblock needs them. They are identified before the first tenant
  writes. If a superblock is unreadable, or a tablet has none, nothing is deleted. Other unneeded blocks are only
  logged, and left to `fs check --repair`, because the metadata may be outdated or from elsewhere. Blocks that
  superblocks in another of the roots need are never deleted, even by compactions, because those superblocks may be the
  newest; if they cannot be read, that holds for all existing blocks. An interrupted tablet copy keeps its blocks, so
  that it can resume.

Thread-safe, and stays consistent whatever a signal handler raises. An opener waits for other openers, and for a last
tenant that is closing. Does blocking I/O. May not touch: logs, the contents of blocks.
"""
import _thread
import contextlib
import functools
import os
from collections.abc import Sequence
from typing import Final

from kudu_storage._native.base import Disk, StepEvent, StepLock, interruptible, uninterrupted
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.errors import DirectoryLocked, KuduStorageError
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.directories import DATA, INSTANCE_FILE, DataDirectory
from kudu_storage.fs.named_blocks import NamedBlocks, named_elsewhere, read_named_blocks, required_blocks
from kudu_storage.fs.roots import ServerRoots

_logger = get_logger("kudu_storage")

# (device, inode) of an instance file, to detect its replacement. An inode is not reused while the file is open.
_Identity = tuple[int, int]


class _OpenFileSystem:
    """The state that tenants share. _lock guards the counts, flags and `garbage`."""

    def __init__(self, roots: ServerRoots, disk: Disk | None) -> None:
        self.disk = disk
        self.tablets: set[str] = set()
        self.tenant_count = 0
        self.is_closing = False                 # the last tenant has left
        self.closed = StepEvent()         # and the directories are free again
        self.changing = StepLock("adding a tablet to the file system", held_long=True)
        named = functools.cache(lambda: _named_blocks(roots))
        self.blocks = open_block_manager(roots.data_roots, disk=disk, needed=lambda: required_blocks(roots, named()))
        try:
            self.directories: Sequence[DataDirectory] = self.blocks.directories.all
            self.identities = frozenset(_identity_of(os.fstat(d.lock_fd)) for d in self.directories if d.lock_fd >= 0)
            self.garbage = _garbage(roots, self.blocks, named())
            _log_corruption(self.blocks)
        except BaseException:
            self.blocks.close()
            raise

    def admit(self, tablet_id: str | None) -> Tenant:
        """Add a tenant. The caller holds _lock. Raises DirectoryLocked."""
        if tablet_id in self.tablets:
            raise DirectoryLocked(f"tablet {tablet_id} is already open in this process, or a tablet copy of it is "
                                  "in progress",
                                  path=str(self.directories[0].path),
                                  advice="use or close the open tablet, open both with shared=True, or wait for the "
                                         "tablet copy to finish")
        self.tenant_count += 1
        if tablet_id is not None:
            self.tablets.add(tablet_id)
        return Tenant(self, tablet_id)


class Tenant:
    """One user of a file system's block manager, created by open_tenant()."""

    def __init__(self, shared: _OpenFileSystem, tablet_id: str | None) -> None:
        self._shared: _OpenFileSystem | None = shared
        self._tablet_id = tablet_id
        self.blocks: BlockManager = shared.blocks
        self.directories = shared.directories

    @property
    def changing(self) -> StepLock:
        """The lock to hold while adding a tablet to the file system."""
        assert self._shared is not None
        return self._shared.changing

    def delete_garbage(self) -> None:
        """Delete the blocks that crashes left, after the file system was opened. Failures are left for the next open.
        """
        if self._shared is None:
            return
        with _lock:
            garbage, self._shared.garbage = self._shared.garbage, ()
        if garbage:
            with contextlib.suppress(KuduStorageError):
                self.blocks.delete_blocks(garbage)

    def close(self) -> None:
        """Release the block manager; the last tenant closes it. Idempotent, and safe in finalizers."""
        with uninterrupted:
            self._close()

    def _close(self) -> None:
        with _lock:
            shared, self._shared = self._shared, None
            if shared is None:
                return
            shared.tenant_count -= 1
            if self._tablet_id is not None:
                shared.tablets.discard(self._tablet_id)
            if shared.tenant_count:
                return
            shared.is_closing = True
        # Not under _lock: a thread may hold the block store's own while the collector makes it close another tablet.
        try:
            shared.blocks.close()
        finally:
            with _lock:
                if shared in _open:
                    _open.remove(shared)
            shared.closed.set()

    def __enter__(self) -> Tenant:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def open_tenant(roots: ServerRoots, tablet_id: str | None = None, *, disk: Disk | None = None) -> Tenant:
    """Open the block manager of these roots, or share it with the tablets of this process that have it open.

    Args:
        tablet_id: The tablet that is being opened, or None if the caller opens none.
        disk: The Disk that all writes go through. Only tenants with the same Disk share a block manager.

    Raises DirectoryLocked if another process has the file system open or this one has the tablet open, and the errors
    of open_block_manager().
    """
    with uninterrupted:
        while True:
            with _lock:
                shared = _find(roots, disk)
                if shared is None:
                    shared = _OpenFileSystem(roots, disk)
                    _open.append(shared)
                if not shared.is_closing:
                    return shared.admit(tablet_id)
            with interruptible:
                shared.closed.wait(None)


# Reentrant: the garbage collector may close a tablet that was left open, in any line here.
_lock = _thread.RLock()
_open: Final[list[_OpenFileSystem]] = []       # under _lock


def _find(roots: ServerRoots, disk: Disk | None) -> _OpenFileSystem | None:
    """Find an open file system by its files' identity, not just their names: a directory may have been recreated."""
    wanted = set()
    for root in roots.data_roots:
        with contextlib.suppress(OSError):
            wanted.add(_identity_of(os.stat(root / DATA / INSTANCE_FILE)))
    return next((shared for shared in _open if shared.disk is disk and shared.identities & wanted), None)


def _identity_of(found: os.stat_result) -> _Identity:
    return found.st_dev, found.st_ino


def _named_blocks(roots: ServerRoots) -> NamedBlocks | None:
    try:
        return read_named_blocks(roots.metadata_root)
    except KuduStorageError:
        return None


def _garbage(roots: ServerRoots, blocks: BlockManager, named: NamedBlocks | None) -> tuple[int, ...]:
    """Return the blocks that a crash left, and reserve all ids that superblocks reference."""
    noted = blocks.note_unfinished(roots.metadata_root)
    blocks.keep_blocks(_needed_elsewhere(roots, blocks))
    if named is None:
        return ()
    blocks.notify_block_id(max(named.named, default=0))
    try:
        is_known = bool(noted) and not named.troubles and all(files.superblock_path is not None
                                                              for files in roots.tablets())
    except KuduStorageError:
        is_known = False
    blocks.note_named(block_id for block_id in noted if block_id in named.needed)
    garbage = tuple(sorted(set(noted) - named.needed)) if is_known else ()
    unnamed = blocks.live_blocks()
    for block_id in (*named.named, *garbage):
        unnamed.pop(block_id, None)
    if unnamed:
        _logger.warning("%s: no tablet in %s references %d orphaned blocks (%d bytes), which are kept. Check that "
                        "this is the right metadata directory; kudu-storage fs check reports the blocks and can "
                        "remove them",
                        blocks.report.data_dirs[0], roots.metadata_root, len(unnamed), sum(unnamed.values()))
    return garbage


def _needed_elsewhere(roots: ServerRoots, blocks: BlockManager) -> set[int]:
    """Return the blocks that other roots need. A failed disk does not count, or no other could free space."""
    failed = {directory.path.parent for directory in blocks.directories.all if directory.failure is not None}
    needed: set[int] = set()
    for root, there in named_elsewhere(roots).items():
        if there.troubles and root not in failed:
            _logger.warning("%s: no existing block will be deleted, because the superblocks here may need it, and "
                            "cannot be read (%s)", root, str(there.troubles[0]))
            return set(blocks.live_blocks())
        needed |= there.needed
    return needed


def _log_corruption(blocks: BlockManager) -> None:
    for entry in blocks.report.damaged:
        _logger.warning("%s: corruption in the metadata of a log block container (%s); tablets with missing blocks "
                        "will fail to open, and other tablets are not affected. kudu-storage fs check lists them",
                        entry.container, str(entry.error))      # A handler that keeps records would keep its frames.


def _forget_parent() -> None:
    """Forget the parent's tablets in a forked child. Their descriptors stay open: closing them would free nothing."""
    global _lock
    _lock = _thread.RLock()
    _open.clear()


after_fork_in_child(_forget_parent)
