"""More data directories for a file system that has some, as `kudu fs update_dirs` and starting servers make them.

The new directories come first, then the instance files that list them are replaced, one by one. All directories are
locked until the last one is, so none opens a part of them for writing. A crash in between leaves a file system that
opens, and the same call does what is left.
Blocks on the disk. May not touch: blocks.
"""
from __future__ import annotations

import os
from pathlib import Path
from uuid import uuid4

from kudu_storage._native.base.disk import Disk
from kudu_storage.errors import DiskError, InvalidArgument, Unsupported
from kudu_storage.fs.blocks.directories import (
    DATA,
    INSTANCE_FILE,
    LOG,
    DataDirectories,
    create_directories,
    open_directories,
    read_directory_instance,
)
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files.layout import INSTANCE, TEMPORARY_INFIX
from kudu_storage.fs.files.pb_container import write_single
from kudu_storage.fs.instance import write_instance
from kudu_storage.fs.roots import ServerRoots


def add_data_directories(roots: ServerRoots, *, disk: Disk | None = None) -> list[Path]:
    """Lay out the data roots that have no data directory yet: missing or empty folders. Which ones; durable then.

    Raises:
        InvalidArgument: a folder holds something else, or one of the directories that the file system has was not
        named. Unsupported: block numbers of the file kind depend on the directories. DirectoryLocked, DirectoryFailed,
        DiskError, NotFound.
    """
    disk = Disk() if disk is None else disk
    instance = server_instance(roots)
    new = [root for root in roots.data_roots if not (root / DATA / INSTANCE_FILE).exists()]
    if len(new) == len(roots.data_roots):
        raise InvalidArgument(f"none of {', '.join(map(str, new))} is a data directory of the file system",
                              path=str(roots.wal_root), advice="name all that there are, and the new ones")
    there = open_directories([root for root in roots.data_roots if root not in new], read_only=False, disk=disk)
    try:
        _check(there, new)
        uuids = [directory.uuid for directory in there.all]
        for root in new:        # each lists those that are there: one that a crash kept from coming would be missed
            _make_root(root, disk)
            added = uuid4().hex
            create_directories([root], [added], LOG, disk, others=uuids)
            uuids.append(added)
        # A file that is replaced is locked no more: the last one is of those that keep others out.
        for path in (*(root / DATA for root in new), *(directory.path for directory in there.all)):
            _list_all(path / INSTANCE_FILE, sorted(uuids), disk)
        for root in roots.data_roots:
            if not (root / INSTANCE).exists():
                write_instance(root / INSTANCE, instance, disk=disk)
                disk.sync_dir(str(root.parent))
        return new
    finally:
        there.close()


def _check(there: DataDirectories, new: list[Path]) -> None:
    for directory in there.all:
        directory.check()
    if there.dir_type != LOG:
        raise Unsupported(f"block manager {there.dir_type!r} with other directories", path=str(there.all[0].path))
    missing = {uuid for directory in there.all for uuid in directory.all_uuids} - {d.uuid for d in there.all}
    if missing:
        raise InvalidArgument(f"the file system has data directory {', '.join(sorted(missing))}, too",
                              path=str(there.all[0].path),
                              advice="name all of them; an empty folder may be a disk that is not mounted")
    for root in new:
        # A call that a crash cut short may have left the folder `data`, and in it a file that was being written.
        left = [path for path in root.rglob("*") if path != root / DATA and TEMPORARY_INFIX not in path.name]
        if left or (root.exists() and not root.is_dir()):
            raise InvalidArgument("not empty", path=str(root), advice="an empty folder, or another one")


def _make_root(root: Path, disk: Disk) -> None:
    try:
        os.makedirs(root, exist_ok=True)
        if (root / DATA).is_dir():
            for left in (root / DATA).iterdir():
                disk.unlink(str(left))
            (root / DATA).rmdir()
    except DiskError:
        raise
    except OSError as error:
        raise DiskError(f"cannot make the folder: {error.strerror}", path=str(root)) from error


def _list_all(path: Path, uuids: list[str], disk: Disk) -> None:
    message = read_directory_instance(path)
    wanted = [uuid.encode() for uuid in uuids]
    if list(message.dir_set.all_uuids) != wanted:
        del message.dir_set.all_uuids[:]
        message.dir_set.all_uuids.extend(wanted)
        write_single(path, message, disk=disk)
