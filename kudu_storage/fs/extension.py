"""Adds data directories to an existing file system, as `kudu fs update_dirs` and starting servers do.

The new directories are created first, and then the instance files that list them are replaced one by one. All
directories stay locked until the last is done, so no process opens a subset for writing. A crash in between leaves a
file system that opens, and repeating the call finishes the work.

A directory that is no longer specified, or whose disk was replaced, is lost. Its replacement gets a new uuid, and the
instance files keep listing the old one. New block ids then avoid those on the lost disk, so that it can come back if it
was only unmounted (blocks/log_manager.py).

Does blocking I/O. May not touch: the contents of blocks.
"""
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import pb
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, Unsupported
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks.directories import (
    DATA,
    INSTANCE_FILE,
    LOG,
    DataDirectories,
    create_directories,
    open_directories,
    read_directory_instance,
)
from kudu_storage.fs.file_system import server_instance, superblock_paths
from kudu_storage.fs.files.layout import INSTANCE, TEMPORARY_INFIX
from kudu_storage.fs.files.pb_container import as_text, read_single, write_single
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.instance import write_instance
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import write_superblock
from kudu_storage.fs.tenancy import Tenant


def has_data_directory(root: Path) -> bool:
    return os.path.exists(root / DATA / INSTANCE_FILE)


def add_data_directories(roots: ServerRoots, *, force: bool = False, disk: Disk | None = None) -> list[Path]:
    """Durably format the data roots that are missing or empty, and return them.

    Args:
        force: Continue even if tablets use a lost or failed directory.

    Raises:
        InvalidArgument: A directory holds something else, or tablets use a lost directory.
        Unsupported: The store uses the file block manager, whose block ids depend on the directories.
        DirectoryLocked, DirectoryFailed, DiskError, NotFound.
    """
    disk = Disk() if disk is None else disk
    instance = server_instance(roots)
    with _checked(roots, force, disk) as (there, new):
        uuids = list({uuid for directory in there.healthy() for uuid in directory.all_uuids})
        for root in new:        # each lists those that are there: one that a crash kept from coming would be missed
            _make_root(root, disk)
            added = uuid4().hex
            create_directories([root], [added], LOG, disk, others=uuids)
            uuids.append(added)
        # A file that is replaced is locked no more: the last one is of those that keep others out.
        for path in (*(root / DATA for root in new), *(directory.path for directory in there.healthy())):
            _list_all(path / INSTANCE_FILE, sorted(uuids), disk)
        for root in (*new, *(directory.path.parent for directory in there.healthy())):
            if not exists(root / INSTANCE):
                write_instance(root / INSTANCE, instance, disk=disk)
                disk.sync_dir(str(root.parent))
        return new


def plan_update(roots: ServerRoots, *, force: bool = False) -> tuple[list[Path], list[str]]:
    """Return the roots that add_data_directories() would format, and the tablets that use a lost directory.

    Changes nothing, and raises as that function does.
    """
    server_instance(roots)
    with _checked(roots, force, Disk()) as (there, new):
        return new, list(_users_of_lost(roots, there))


@contextlib.contextmanager
def _checked(roots: ServerRoots, force: bool, disk: Disk) -> Iterator[tuple[DataDirectories, list[Path]]]:
    """Lock the existing data directories, and yield them with the roots that can be added."""
    new = [root for root in roots.data_roots if not has_data_directory(root)]
    if len(new) == len(roots.data_roots):
        raise InvalidArgument(f"none of {', '.join(map(str, new))} is a data directory of the file system",
                              path=str(roots.wal_root),
                              advice="list all existing data directories as well as the new ones")
    there = open_directories([root for root in roots.data_roots if root not in new], read_only=False, disk=disk)
    try:
        _check(there, new)
        if not force:
            _check_none_lost(roots, there)
        yield there, new
    finally:
        there.close()


def leave_lost_directories(roots: ServerRoots, tenant: Tenant, *, disk: Disk | None = None) -> None:
    """Remove lost directories from the groups of the tablets that have no block there, so that those still open.

    No tablet may be open. Raises DiskError.
    """
    present = {directory.uuid for directory in tenant.directories}
    if all(present.issuperset(directory.all_uuids) for directory in tenant.directories):
        return
    for path, superblock in _superblocks(roots):
        group = [as_text(uuid) for uuid in superblock.data_dir_group.uuids]
        if not present.issuperset(group) and \
                all(tenant.blocks.find_path(reference.block_id) for reference in live_references(superblock)):
            kept = [uuid for uuid in group if uuid in present] or tenant.blocks.create_group(1)
            superblock.data_dir_group.uuids[:] = [uuid.encode() for uuid in kept]
            write_superblock(path, superblock, disk=disk)


def _superblocks(roots: ServerRoots) -> Iterator[tuple[Path, pb.TabletSuperBlockPB]]:
    """Yield the readable superblocks with their paths. The other tablets cannot be opened anyway."""
    for path in superblock_paths(roots):
        with contextlib.suppress(KuduStorageError):
            yield path, read_single(path, pb.TabletSuperBlockPB)


def _users_of_lost(roots: ServerRoots, there: DataDirectories) -> dict[str, set[str]]:
    """Return the UUIDs of the lost directories that each tablet uses, by tablet id."""
    lost = {uuid for directory in there.all for uuid in directory.all_uuids} - {d.uuid for d in there.healthy()}
    users = {}
    for path, superblock in _superblocks(roots) if lost else ():
        group = set(map(as_text, superblock.data_dir_group.uuids))
        # Without a group, which old servers did not record, blocks may be in any directory.
        if used := (lost & group if group or not superblock.rowsets else lost):
            users[path.name] = used
    return users


def _check_none_lost(roots: ServerRoots, there: DataDirectories) -> None:
    for directory in there.all:
        directory.check()
    for tablet_id, used in _users_of_lost(roots, there).items():
        raise InvalidArgument(
            f"tablet {tablet_id} uses data directory {', '.join(sorted(used))}, which is not among those specified",
            path=str(there.all[0].path),
            advice="list all data directories; an empty one may be a disk that is not mounted. If the disk is "
                   "lost, `fs update_dirs --force` continues without it, and tablets with blocks on it fail")


def _check(there: DataDirectories, new: list[Path]) -> None:
    if there.dir_type != LOG:
        raise Unsupported(f"cannot change the data directories of block manager type {there.dir_type!r}",
                          path=str(there.all[0].path))
    for root in new:
        # A call that a crash cut short may have left the directory `data`, and in it a file that was being written.
        # A root with this server's instance file may hold its logs and metadata, and a new disk has `lost+found`.
        found = [*(root / DATA).glob("*"), *(() if exists(root / INSTANCE) else root.glob("*"))]
        left = [path for path in found
                if path not in (root / DATA, root / "lost+found") and TEMPORARY_INFIX not in path.name]
        if left or (exists(root) and not is_dir(root)):
            raise InvalidArgument("the new data directory is not empty", path=str(root),
                                  advice="an empty or new directory")


def _make_root(root: Path, disk: Disk) -> None:
    try:
        os.makedirs(root, exist_ok=True)
        if is_dir(root / DATA):
            for left in (root / DATA).iterdir():
                disk.unlink(str(left))
            (root / DATA).rmdir()
    except DiskError:
        raise
    except OSError as error:
        raise DiskError(f"cannot create the directory: {error.strerror}", path=str(root)) from error


def _list_all(path: Path, uuids: list[str], disk: Disk) -> None:
    message = read_directory_instance(path)
    wanted = [uuid.encode() for uuid in uuids]
    if list(message.dir_set.all_uuids) != wanted:
        del message.dir_set.all_uuids[:]
        message.dir_set.all_uuids.extend(wanted)
        write_single(path, message, disk=disk)
