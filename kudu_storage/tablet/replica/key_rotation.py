"""Replaces the server key of stopped directories by rewriting each file's header. Does blocking I/O.

A header does not show which server key wraps it, so a rotation is journaled. Each step is durable before the next:

    1. Each root gets a journal with the new wrapped key and the new header of each of its files.
    2. The instance files get a key that nothing can use. From the first of them on, the rotation can only go forward.
    3. The headers are overwritten from the journals, which also repairs one that a crash has torn.
    4. The instance files get the new key.
    5. The journals are removed.

Kudu takes the key from the root that sorts first, so that root is the first in step 2 and the last in step 4.
"""
import contextlib
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from kudu_storage._native.base import Disk, ServerKey
from kudu_storage.errors import Contradiction, InternalError, InvalidArgument, MissingKey, NotFound
from kudu_storage.fs.blocks.directories import open_directories
from kudu_storage.fs.file_system import all_roots, server_instance
from kudu_storage.fs.files.checked_json import parse_record, replace_record
from kudu_storage.fs.files.encryption import HEADER_BYTES, MAGIC
from kudu_storage.fs.files.key_providers import ROTATING_VERSION, KeyProvider, WrappedKey
from kudu_storage.fs.files.kinds import KEY_ROTATION
from kudu_storage.fs.files.layout import (
    ARCHIVED_KEYS,
    CONSENSUS_META,
    INSTANCE,
    LOG_INSTANCE,
    RECOVERY_SUFFIX,
    TABLET_META,
    WALS,
    superblocks_in,
)
from kudu_storage.fs.files.presence import exists, is_dir, is_file, is_symlink
from kudu_storage.fs.files.server_keys import ENCRYPTED_DIRECTORIES, instance_file_of, not_encrypted, unlock
from kudu_storage.fs.instance import read_instance, write_instance
from kudu_storage.fs.ownership import check_owner_of
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.missing_log import is_log

_UNUSABLE: Final = WrappedKey(b"\0", b"", ROTATING_VERSION)


class _Journal(NamedTuple):
    """One root's part of a rotation."""

    key: WrappedKey
    root_count: int
    headers: dict[str, bytes]       # by path, relative to the root

    @classmethod
    def from_json(cls, stored: Any) -> _Journal:
        (material, iv, version), root_count, headers = stored
        return cls(WrappedKey(bytes.fromhex(material), bytes.fromhex(iv), version), root_count,
                   {name: bytes.fromhex(header) for name, header in headers.items()})


def rotate_key(roots: ServerRoots, old: KeyProvider | None, new: KeyProvider, *, force: bool = False,
               disk: Disk | None = None) -> int:
    """Give a server, tablet, replica or log a server key from `new`, and return the number of its encrypted files.

    After a crash or an error, the same call first finishes the interrupted rotation.

    Args:
        old: The provider of the current key, or None for the default provider.
        force: Continue although some data directories or logs are absent. Their files become unreadable.

    Raises MissingKey, WrongKey, InvalidArgument, NotFound, DirectoryLocked, LogLocked, CorruptionError or OSError.
    """
    disk = Disk() if disk is None else disk
    with contextlib.ExitStack() as locks:
        instances = sorted({path.parent.resolve() / path.name for path in _lock(roots, force, disk, locks)},
                           key=lambda path: os.fsencode(path.parent))
        for path in filter(is_symlink, instances):
            raise InvalidArgument("the instance file is a symbolic link, and its target would keep the old key",
                                  path=str(path), advice="replace the link by a copy of the file")
        if any(read_instance(path).key == _UNUSABLE for path in instances):
            _apply_journals(instances, disk)
        old_key = _current_key(instances, old, new)
        if not force:
            _require_logs(roots)
        wrapped = new.generate()
        if (secret := new.unwrap(wrapped)) is None:
            raise InternalError("the key provider cannot decrypt the key that it generated")
        journals = [_Journal(wrapped, len(instances), _new_headers(path, old_key, ServerKey(secret), disk))
                    for path in instances]
        for path, journal in zip(instances, journals, strict=True):
            replace_record(KEY_ROTATION, KEY_ROTATION.path(path.parent), journal, disk, _mode_of(path))
        _apply_journals(instances, disk)
        return sum(len(journal.headers) for journal in journals)


def _lock(roots: ServerRoots, force: bool, disk: Disk, locks: contextlib.ExitStack) -> list[Path]:
    """Keep writers out, check that no directory was left out, and return the instance files."""
    own = roots.wal_root / LOG_INSTANCE
    if all_roots(roots) == [roots.wal_root] and exists(own) and instance_file_of(roots.wal_root) == str(own):
        check_owner_of(own)
        locks.callback(LogDirectory(str(roots.wal_root), True, disk).close)
        return [own]
    if is_dir(roots.wal_root) and not exists(roots.wal_root / INSTANCE) and is_log(roots.wal_root):
        raise InvalidArgument(f"the log has no key of its own to rotate, since it has no file {LOG_INSTANCE}",
                              path=str(roots.wal_root),
                              advice="a log that was created with a key, or the directory of its tablet or server")
    server_instance(roots)
    for directory in (roots.wal_root / WALS, roots.metadata_root / CONSENSUS_META):
        if not is_dir(directory):
            raise NotFound("no such directory", path=str(directory),
                           advice="the server's --fs_wal_dir, --fs_data_dirs and --fs_metadata_dir")
    if exists(_reachable(roots.metadata_root / TABLET_META)):
        data = open_directories(roots.data_roots, read_only=False, disk=disk)
        locks.callback(data.close)
        for specified in data.all:
            specified.check()
        if len(data.all) < data.count and not force:
            raise InvalidArgument(f"only {len(data.all)} of the server's {data.count} data directories were specified, "
                                  "and the others would become unreadable", path=str(roots.wal_root),
                                  advice="all of them in --fs_data_dirs, or --force if the others are lost")
    else:       # A RaftReplica has no data directory.
        for log in (roots.wal_root / WALS).iterdir():
            locks.callback(LogDirectory(str(_reachable(log)), True, disk).close)
    return [root / INSTANCE for root in all_roots(roots)]


def _require_logs(roots: ServerRoots) -> None:
    """Raise NotFound if a replica has no log segment, as it seems while its disk is not mounted."""
    for path in superblocks_in(roots.metadata_root) if is_dir(roots.metadata_root / TABLET_META) else ():
        log = _reachable(roots.wal_root / WALS / path.name)
        directories = filter(os.path.isdir, (str(log), f"{log}{RECOVERY_SUFFIX}"))
        names = (name for directory in directories for name in os.listdir(directory))
        if not any(name.startswith("wal-") for name in names) and read_superblock(path).is_ready:
            raise NotFound("the replica has no log segments, and any that are absent now would become unreadable",
                           path=str(log), advice="mount their disk, or --force if there are none")


def _current_key(instances: Sequence[Path], old: KeyProvider | None, new: KeyProvider) -> ServerKey:
    try:
        key = unlock(instances, old)
    except MissingKey as error:
        try:
            key = unlock(instances, new)        # An earlier attempt may have got that far.
        except MissingKey:
            raise error from None
    if key is None:
        raise not_encrypted(str(instances[0].parent))
    return key.server_key


def _reachable(path: Path) -> Path:
    """Return the path. Raises NotFound for a broken link, since files behind it would be left with a discarded key."""
    if is_symlink(path) and not exists(path):
        raise NotFound("the symbolic link is broken, and any files behind it would become unreadable", path=str(path),
                       advice="mount or restore its target, or remove the link")
    return path


def _files_in(paths: Iterable[Path], instance: Path) -> Iterator[Path]:
    for path in map(_reachable, paths):
        if is_file(path):
            yield path
        elif is_dir(path) and path.name != "lost+found" and not _has_other_key(path, instance):
            yield from _files_in(path.iterdir(), instance)


def _has_other_key(directory: Path, instance: Path) -> bool:
    """Return whether a directory is of a nested store or an archive, whose file keys a new header would destroy."""
    own = Path(instance_file_of(directory))
    return own != instance and (is_file(own) or is_dir(directory / ARCHIVED_KEYS))


def _headers_under(instance: Path) -> dict[str, bytes]:
    """Return the header of each file that this instance file has the key of, by its path relative to the root."""
    root, headers = instance.parent, {}
    files = filter(is_file, map(_reachable, root.iterdir())) if instance.name == LOG_INSTANCE else \
        _files_in((root / name for name in ENCRYPTED_DIRECTORIES), instance)
    for path in files:
        with open(path, "rb") as file:
            header = file.read(HEADER_BYTES)
        if header.startswith(MAGIC) and len(header) == HEADER_BYTES:
            headers[str(path.relative_to(root))] = header
    return headers


def _new_headers(instance: Path, old: ServerKey, new: ServerKey, disk: Disk) -> dict[str, bytes]:
    root, headers = instance.parent, _headers_under(instance)
    for name in headers:
        if (root / name).stat().st_nlink > 1:
            raise InvalidArgument("the file has another hard link, and the copy that holds it would become unreadable",
                                  path=str(root / name), advice="remove that copy, or replace it by a full one")
        disk.close(disk.open(str(root / name), os.O_WRONLY))        # Fail while the old key still works.
    # A killed writer may have left renames that a power loss would undo, and bring back files with other keys.
    for directory in sorted({(root / name).parent for name in headers}):
        disk.sync_dir(str(directory))
    return {name: new.header_of(old.cipher_of(header, str(root / name))) for name, header in headers.items()}


def _apply_journals(instances: Sequence[Path], disk: Disk) -> None:
    """Perform steps 2 to 5, which need no key and can be repeated."""
    files = [KEY_ROTATION.path(path.parent) for path in instances]
    journals = [parse_record(KEY_ROTATION, Path(file).read_bytes(), file, _Journal.from_json,
                             "the journal of the key rotation") for file in files]
    key = journals[0].key
    for path, journal in zip(instances, journals, strict=True):
        if (journal.key, journal.root_count) != (key, len(instances)):
            raise InvalidArgument("the interrupted key rotation was started with other directories",
                                  path=str(path.parent), advice="the same directories")
        for name in _headers_under(path).keys() - journal.headers.keys():
            raise Contradiction("the file was created after the key rotation began", path=str(path.parent / name))
    for path in instances:
        _store_key(path, _UNUSABLE, disk)
    for path, journal in zip(instances, journals, strict=True):
        for name, header in journal.headers.items():
            _write_header(str(path.parent / name), header, disk)
    for path in reversed(instances):
        _store_key(path, key, disk)
    for file in files:
        disk.unlink(file)
        disk.sync_dir(os.path.dirname(file))


def _store_key(instance: Path, key: WrappedKey, disk: Disk) -> None:
    write_instance(instance, read_instance(instance)._replace(key=key), disk=disk, mode=_mode_of(instance))


def _mode_of(instance: Path) -> int:
    """Return the permissions for a file with the wrapped key, since the command's umask need not be the server's."""
    return stat.S_IMODE(instance.stat().st_mode)


def _write_header(path: str, header: bytes, disk: Disk) -> None:
    fd = disk.open(path, os.O_WRONLY)
    try:
        disk.write(fd, header, 0, path)
        disk.sync(fd, path)
    finally:
        disk.close(fd)
