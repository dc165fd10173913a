"""Where a backup is written before it is complete.

 S1  A backup gets its name by one rename, after all its files are durable. Until then it lies one level deeper than
     any reader looks, Kudu's job included.
 S2  One process at a time backs up a table into a directory. It removes what a killed one has left.
"""
from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from kudu_storage._native.base.lock_file import LockFile
from kudu_storage.backup import layout
from kudu_storage.backup.chains import file_sum
from kudu_storage.backup.manifest import FileSum, Manifest
from kudu_storage.backup.metadata import Metadata, encode_metadata
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import DirectoryLocked, DiskError, KuduStorageError

_UNFINISHED: Final = ".unfinished"


class Staging:
    """The unfinished backup of one table. Its methods raise OSError."""

    def __init__(self, root: Path, table_id: str) -> None:
        self._root = root
        self._parent = root / _UNFINISHED / table_id
        self.path = self._parent / "backup"

    def clear(self) -> None:
        shutil.rmtree(self._parent, ignore_errors=True)

    def publish(self, metadata: Metadata, parts: Mapping[str, FileSum], highest_column_id: int,
                applied: Mapping[str, AppliedPoint]) -> Path:
        """Add the metadata and the manifest to the parts, and move the backup to its place, which is returned."""
        table = metadata.definition.table
        (self.path / layout.METADATA).write_bytes(encode_metadata(metadata))
        files = {layout.METADATA: file_sum(self.path / layout.METADATA), **parts}
        (self.path / layout.MANIFEST).write_bytes(Manifest.of(table, files, highest_column_id, applied).encode())
        for path in (*self.path.iterdir(), self.path):
            _sync(path)
        directory = self._root / f"{table.id}-{layout.encoded_name(table.name)}"
        directory.mkdir(exist_ok=True)
        published = self.path.rename(directory / str(metadata.to_ms))
        _sync(directory)
        _sync(self._root)
        return published


@contextmanager
def staging_in(root: Path, table_id: str) -> Iterator[Staging]:
    """Lock the table's backups, and yield an empty staging directory.

    Raises DirectoryLocked, and DiskError for an OSError, also of the block.
    """
    try:
        _make_directory(root / _UNFINISHED)
        with LockFile(str(root / _UNFINISHED / f"{table_id}.lock"), os.O_RDWR | os.O_CREAT) as lock:
            try:
                fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DirectoryLocked("another backup of this table is being written to the directory",
                                      path=str(root), advice="again when that one has ended") from None
            staging = Staging(root, table_id)
            try:
                staging.clear()
                staging.path.mkdir(parents=True)
                yield staging
            finally:
                staging.clear()
    except KuduStorageError:
        raise
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        failed = DiskError(f"cannot write the backup: {os.strerror(error.errno) if error.errno else error}",
                           path=str(root), intact="earlier backups are unchanged",
                           advice="free disk space, or another directory" if is_full else None)
        failed.errno = error.errno
        raise failed from error


def _make_directory(path: Path) -> None:
    """Create a directory and its parents durably."""
    if not path.exists():
        _make_directory(path.parent)
        with suppress(FileExistsError):
            path.mkdir()
        _sync(path.parent)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
