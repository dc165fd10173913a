"""Where a backup is written before it is complete. These rules are for a mounted directory; see also uploading.py.

- A backup gets its name by one rename, after all its files are durable. Until then it lies one level deeper than any
  reader looks, Kudu's job included.
- One process at a time changes a table's backups in a directory. It removes what a killed one has left.
- A backup is deleted by the reverse rename, so no reader sees a part of it.
"""
import errno
import fcntl
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from kudu_storage._native.base import LockFile
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.manifest import FileSum
from kudu_storage.client.backup.uploading import RemoteStaging
from kudu_storage.errors import DirectoryLocked, DiskError, KuduStorageError
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.replacement import sync_path
from kudu_storage.fs.object_stores.paths import Location, RemotePath

_UNFINISHED: Final = ".unfinished"


class LocalStaging:
    """Changes the backups of one table. Its methods raise OSError."""

    def __init__(self, root: Path, table_id: str) -> None:
        self._root, self._table_id = root, table_id
        self._parent = root / _UNFINISHED / table_id
        self._path = self._parent / "backup"

    def begin(self, table_name: str, to_ms: int) -> Location:
        """Return an empty directory for the parts of a new backup."""
        self._published = self._root / layout.table_directory(self._table_id, table_name) / str(to_ms)
        self._path.mkdir(0o770, parents=True)
        return self._path

    def publish(self, parts: Mapping[str, FileSum], metadata: bytes, manifest: bytes) -> Location:
        """Add the metadata and the manifest to the parts, and move the backup to its place, which is returned."""
        (self._path / layout.METADATA).write_bytes(metadata)
        (self._path / layout.MANIFEST).write_bytes(manifest)
        for name in (*parts, layout.METADATA, layout.MANIFEST):
            sync_path(self._path / name)
        sync_path(self._path)
        self._published.parent.mkdir(exist_ok=True)
        self._path.rename(self._published)
        sync_path(self._published.parent)
        sync_path(self._root)
        return self._published

    def remove(self, backup: Location) -> None:
        """Delete a backup."""
        directory = self._root / backup.parent.name
        self._parent.mkdir(exist_ok=True)
        (directory / backup.name).rename(self._path)
        sync_path(directory)
        shutil.rmtree(self._parent)

    def clear(self) -> None:
        """Remove the unfinished backup, if there is one and that is possible."""
        shutil.rmtree(self._parent, ignore_errors=True)


type Staging = LocalStaging | RemoteStaging


@contextmanager
def staging_in(root: Location, table_id: str, action: str = "write") -> Iterator[Staging]:
    """Lock the table's backups if the store has locks, and remove what killed processes have left.

    Raises DirectoryLocked, and DiskError for an OSError, also of the block. Its message names the `action`.
    """
    if isinstance(root, RemotePath):
        remote = RemoteStaging(root, table_id)
        remote.remove_abandoned()
        try:
            yield remote
        finally:
            remote.clear()
        return
    try:
        _make_directory(root)
        if _make_directory(root / _UNFINISHED):
            with suppress(OSError):     # so that all who may write backups here can, whatever the umask of the first
                shutil.copymode(root, root / _UNFINISHED)
        with LockFile(str(root / _UNFINISHED / f"{table_id}.lock"), os.O_RDWR | os.O_CREAT) as lock:
            try:
                fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DirectoryLocked("another backup of this table is being written to the directory, or deleted",
                                      path=str(root), advice="again when that one has ended") from None
            staging = LocalStaging(root, table_id)
            try:
                staging.clear()
                yield staging
            finally:
                staging.clear()
    except KuduStorageError:
        raise
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        failed = DiskError(f"cannot {action} the backup: {os.strerror(error.errno) if error.errno else error}",
                           path=str(root), intact="earlier backups are unchanged",
                           advice="free disk space, or another directory" if is_full else None)
        failed.errno = error.errno
        raise failed from error


def _make_directory(path: Path) -> bool:
    """Create a directory and its parents durably. Returns False if it existed."""
    if exists(path):
        return False
    _make_directory(path.parent)
    with suppress(FileExistsError):
        path.mkdir()
    sync_path(path.parent)
    return True
