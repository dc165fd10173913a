"""Tells a data directory whose disk is not mounted from one whose disk was replaced. Does blocking I/O.

Both are empty, but the first must not be formatted: blocks written there would be hidden once the disk is mounted
again. So the server records the mount point of each data directory that is on another file system than its metadata.
"""
import logging
import os
from pathlib import Path

from kudu_storage.errors import BadChecksum, BadFormat, DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.extension import has_data_directory
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.roots import ServerRoots

_log = logging.getLogger(__name__)


def unmounted_roots(roots: ServerRoots) -> dict[Path, str]:
    """The data roots that are empty while nothing is mounted where their disk was, each with that mount point."""
    recorded = _read(roots)
    return {root: mount_point for root in roots.data_roots
            if (mount_point := recorded.get(str(root))) and not os.path.ismount(mount_point)
            and not has_data_directory(root)}


def record_mount_points(roots: ServerRoots, disk: Disk | None) -> None:
    """Record where the data directories are mounted now. One that is not there keeps its record."""
    before, own = _read(roots), _mount_point_of(roots.metadata_root)
    now = {str(root): _mount_point_of(root) if has_data_directory(root) else before.get(str(root), own)
           for root in roots.data_roots}
    now = {root: mount_point for root, mount_point in now.items() if mount_point != own}
    if now != before:
        try:
            replace_record(kinds.MOUNT_POINTS, kinds.MOUNT_POINTS.path(roots.metadata_root), now, disk)
        except OSError as error:
            _log.warning("cannot record the mount points of the data directories: %s", error)


def _read(roots: ServerRoots) -> dict[str, str]:
    try:
        return load_record(kinds.MOUNT_POINTS, kinds.MOUNT_POINTS.path(roots.metadata_root), dict) or {}
    except (DiskError, BadChecksum, BadFormat):
        return {}


def _mount_point_of(path: Path) -> str:
    real = path.resolve()
    return str(next(filter(os.path.ismount, (real, *real.parents)), real.root))
