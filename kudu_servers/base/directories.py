"""A server's directories at startup: formatted if they are new, checked, and locked. Does blocking I/O.

- The WAL and metadata directories are formatted only if all directories are empty: a server that started with its old
  UUID but without its logs or votes would break Raft's guarantees. Data directories can be added.
- The top-level directories lose the permissions in --umask, which keeps other users from rows and the masters' keys.
  Only the command sets the process's umask (process.py), since a server may be embedded in another program.
"""
import logging
import os
import re
import stat
from dataclasses import replace
from pathlib import Path

from kudu_storage.errors import (
    BadChecksum,
    BadFormat,
    DirectoryLocked,
    DiskError,
    InvalidArgument,
    MissingKey,
    NotFound,
    Unsupported,
)
from kudu_storage.fs import Disk
from kudu_storage.fs.extension import add_data_directories, has_data_directory, leave_lost_directories
from kudu_storage.fs.file_system import all_roots, contents, format_file_system, server_instance
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, TABLET_META, WALS
from kudu_storage.fs.offline import SERVER
from kudu_storage.fs.ownership import check_owner
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.tenancy import Tenant, open_tenant

_log = logging.getLogger(__name__)


def open_directories(roots: ServerRoots, block_manager: str, umask: str, disk: Disk | None,
                     provider: KeyProvider | None = None, file_key_bits: int = 128) -> tuple[str, Tenant]:
    """Format, check and lock the directories. Returns the server's UUID and its hold on them.

    They are encrypted if there is a key `provider`. Raises InvalidArgument, NotFound, DirectoryLocked, MissingKey,
    WrongKey, CorruptionError, Unsupported or DiskError.
    """
    mask = parse_umask(umask)
    check_owner(roots)
    if not is_formatted(roots):
        _format(roots, block_manager, provider, disk)
    instance = server_instance(roots)
    if instance.key is not None and provider is None:
        raise MissingKey("the server's directories are encrypted", path=str(roots.wal_root),
                         advice="--encrypt_data_at_rest, with the flags that give their key")
    roots.unlock(provider, file_key_bytes=file_key_bits // 8)
    uuid = instance.uuid
    for flag, root, name in (("fs_wal_dir", roots.wal_root, WALS),
                             ("fs_metadata_dir", roots.metadata_root, TABLET_META),
                             ("fs_metadata_dir", roots.metadata_root, CONSENSUS_META)):
        if not os.path.isdir(root / name):
            raise NotFound(f"server {uuid} is missing its directory {name}", path=str(root),
                           advice=f"the --{flag} that the server last ran with; if that directory is lost, start a new "
                                  "server on empty directories")
    try:
        _add_new_data_roots(roots, disk)
        tenant = open_tenant(roots, SERVER, disk=disk)
    except DirectoryLocked as error:
        raise DirectoryLocked("another server or tool has this directory open", path=error.path,
                              advice="stop it first, or give this server directories of its own") from error
    for root in all_roots(roots):
        if os.path.exists(root / INSTANCE):
            restrict_permissions(root, mask)
    for directory in tenant.directories:
        if directory.failure is not None:
            _log.error("a data directory has failed and will not be used; replicas that need it will fail: %s",
                       directory.failure)
    try:
        leave_lost_directories(roots, tenant, disk=disk)
    except DiskError as error:
        _log.warning("cannot unassign replicas from a lost data directory, so they will fail: %s", error)
    record_mount_points(roots, disk)
    tenant.delete_garbage()
    return uuid, tenant


def is_formatted(roots: ServerRoots) -> bool:
    """Whether the directories already give a server its uuid."""
    return any(os.path.exists(root / INSTANCE) for root in all_roots(roots))


def parse_umask(umask: str) -> int:
    """The value of --umask as a number. Raises InvalidArgument."""
    if not re.fullmatch("0*[0-7]{1,2}", umask):
        raise InvalidArgument(f"--umask takes an octal number from 000 to 077, not {umask!r:.80}")
    return int(umask, 8)


def restrict_permissions(path: Path, umask: int) -> None:
    """Remove the permissions in `umask` from a file or directory that exists already."""
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & umask:
            path.chmod(mode & ~umask)
    except OSError as error:
        _log.warning("other users may be able to read %s, in spite of --umask: %s", path, error.strerror)


def _add_new_data_roots(roots: ServerRoots, disk: Disk | None) -> None:
    """Format new and replaced data directories, one at a time: one that cannot be used must not hold up the others."""
    unmounted = unmounted_roots(roots)
    for root in roots.data_roots:
        if has_data_directory(root) and os.path.exists(root / INSTANCE):
            continue
        if root in unmounted:
            _log.error("the data directory %s is not formatted, because no disk is mounted at %s; mount the disk and "
                       "restart the server, or run kudu-storage fs update_dirs --force to use the directory as it is",
                       root, unmounted[root])
            continue
        named = tuple(other for other in roots.data_roots if other == root or has_data_directory(other))
        try:
            if add_data_directories(replace(roots, data_roots=named), force=True, disk=disk):
                _log.info("formatted %s as a new data directory", root)
        except DirectoryLocked:
            raise
        except (InvalidArgument, Unsupported, OSError) as error:
            _log.warning("cannot add the data directory %s: %s", root, error)


def _format(roots: ServerRoots, block_manager: str, provider: KeyProvider | None, disk: Disk | None) -> None:
    try:
        for root in all_roots(roots):
            _check_empty(root)
        for root in all_roots(roots):
            os.makedirs(root.parent, exist_ok=True)
    except OSError as error:
        raise DiskError(f"cannot use this path as a directory: {error.strerror}", path=str(error.filename)) from error
    instance = format_file_system(roots, block_manager=block_manager, disk=disk,
                                  key=None if provider is None else provider.generate())
    _log.info("formatted %s for a new server with UUID %s", ", ".join(map(str, all_roots(roots))), instance.uuid)


def _check_empty(root: Path) -> None:
    if names := contents(root):
        raise InvalidArgument("cannot format this directory for a new server: it is not empty (it contains "
                              f"{names[0]!r})", path=str(root), advice=f"a new directory, such as {root / 'kudu'}")


# Tells a data directory whose disk is not mounted from one whose disk was replaced.
# Both are empty, but the first must not be formatted: blocks written there would be hidden once the disk is mounted
# again. So the server records the mount point of each data directory that is on another file system than its metadata.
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
