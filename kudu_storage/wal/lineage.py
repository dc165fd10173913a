"""What the segments of a log do not show: what truncations have removed.

Archives and backups need that, to tell a log that was truncated from a copy that went its own way. A truncation is
announced before it begins, and the log's next recovery records how far it has come. If a full disk prevents that, they
see two histories and ask.
"""
import contextlib
import errno
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_rewrite import PENDING_TRUNCATION, TEMPORARY_PREFIX

TRUNCATIONS_NAME: Final = kinds.TRUNCATIONS.name
_TRUNCATIONS_MAX: Final = 512


class Truncation(NamedTuple):
    """The removal of the operations after `kept_index`, up to `last_index`, at a hybrid time.

    `sequence` is the first segment that it changed, and `writer_ids` wrote that one and the later ones. The log goes on
    with a new writer, so a writer and an index name one operation.
    """

    timestamp: int
    kept_index: int
    last_index: int
    sequence: int
    writer_ids: tuple[int, ...]

    def has_removed(self, writer_id: int, index: int) -> bool:
        return self.kept_index < index <= self.last_index and writer_id in self.writer_ids


def truncations_of(stored: Any) -> tuple[Truncation, ...]:
    """Convert a list from JSON."""
    return tuple(Truncation(timestamp, kept, last, sequence, tuple(writers))
                 for timestamp, kept, last, sequence, writers in stored)


def read_truncations(log_directory: str, name: str = TRUNCATIONS_NAME) -> tuple[Truncation, ...]:
    """Return a log's latest truncations, oldest first. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        return decode_checked((path := Path(log_directory, name)).read_bytes(), truncations_of, str(path)) or ()
    return ()


# -- writing, for callers that have locked the log. Each raises DiskError if the disk has failed. ----------------------
def announce_truncation(log_directory: str, truncation: Truncation, disk: Disk) -> bool:
    """Durably store the list of truncations as it will be after this one. Returns False for lack of space."""
    path = os.path.join(log_directory, PENDING_TRUNCATION)
    with _if_possible():
        data = encode_checked([*read_truncations(log_directory), truncation][-_TRUNCATIONS_MAX:])
        with replacing(path, disk, temporary=os.path.join(log_directory, f"{TEMPORARY_PREFIX}truncations")) as fd:
            disk.write(fd, data, 0, path)
        disk.sync_dir(log_directory)
        return True
    return False


def settle_truncation(log_directory: str, segments: Sequence[SegmentFacts], last_index: int, disk: Disk) -> None:
    """Record what the announced truncation has removed, given the recovered log. It reuses that file's space."""
    path = os.path.join(log_directory, PENDING_TRUNCATION)
    *earlier, cut = read_truncations(log_directory, PENDING_TRUNCATION) or [None]
    if cut is not None and max(last_index, cut.kept_index) < cut.last_index:
        with _if_possible():
            if cut.kept_index < last_index:     # It was interrupted, so it has emptied only whole segments.
                sequence = max(facts.sequence for facts in segments if facts.last_index) + 1
                cut = cut._replace(kept_index=last_index, sequence=sequence)
                _overwrite(path, encode_checked([*earlier, cut]), disk)
            disk.rename(path, os.path.join(log_directory, TRUNCATIONS_NAME))
        if exists(path):
            warn_of_unrecorded_truncation(log_directory)
    if exists(path):
        disk.unlink(path)
    disk.sync_dir(log_directory)


def warn_of_unrecorded_truncation(log_directory: str) -> None:
    warn(f"{log_directory}: cannot record the truncation, as on a full disk, so an archive will show it as a fork")


def _overwrite(path: str, data: bytes, disk: Disk) -> None:
    fd = disk.open(path, os.O_WRONLY | os.O_NOFOLLOW)
    try:
        disk.write(fd, data, 0, path)
        disk.sync(fd, path)
    finally:
        disk.close(fd)


@contextlib.contextmanager
def _if_possible() -> Iterator[None]:
    """Suppress the errors of files, except that of a failed disk."""
    try:
        yield
    except OSError as error:
        if isinstance(error, DiskError) and error.errno == errno.EIO:
            raise
