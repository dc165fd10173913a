"""Tells whether another process has replaced a replica's files while they were being read. Read-only."""
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import interruptible
from kudu_storage.common.backoff import backoff_s
from kudu_storage.errors import DiskError, NotFound, ViewOutdated
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.wal.reader import list_segments

_TRIES: Final = 20
_PAUSE_MAX_S: Final = 0.1

FileIdentity = tuple[int, int, int]


def file_identity(path: Path | None) -> FileIdentity | None:
    """Return a value that changes when a file is replaced or written, or None if the file is gone."""
    try:
        found = None if path is None else path.stat()
    except OSError:
        return None
    return None if found is None else (found.st_ino, found.st_mtime_ns, found.st_size)


def end_of_log(files: TabletFiles) -> list[FileIdentity | None]:
    """Return a value that changes when the log is appended to."""
    with suppress(NotFound, DiskError):
        return [file_identity(Path(file.path)) for file in list_segments(files.log_dir or files.wal_dir)[-1:]]
    return []


class FilesVersion(NamedTuple):
    """Identifies a replica's superblock and log directory. A flush replaces the one, and Kudu's start the other."""

    files: TabletFiles
    superblock: FileIdentity | None
    log: int | None

    @classmethod
    def of(cls, files: TabletFiles) -> FilesVersion:
        log = file_identity(files.log_dir)
        return cls(files, file_identity(files.superblock_path), log and log[0])

    @property
    def is_current(self) -> bool:
        return self == FilesVersion.of(self.files)


class Attempts:
    """Counts the attempts to read the files in `directory`, which a writer keeps replacing."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._count = directory, 0

    def pause(self) -> None:
        """Wait before the next attempt. Raises ViewOutdated if there have been too many."""
        self._count += 1
        if self._count == _TRIES:
            raise ViewOutdated(f"the tablet's files were rewritten {_TRIES} times while they were read",
                               path=str(self._directory),
                               advice="retry when the writer flushes less often, or read a backup of the tablet")
        with interruptible:
            time.sleep(backoff_s(0.001, self._count - 1, _PAUSE_MAX_S))
