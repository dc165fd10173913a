"""What the segments of a log do not show: in which directory they are, and what truncations have removed.

Archives and backups need both, to tell a log that was truncated from a copy that went its own way. A truncation is
announced before it begins, and the log's next recovery records how far it has come. If a full disk prevents that, they
see two histories and ask.
"""
from __future__ import annotations

import contextlib
import errno
import os
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from kudu_storage._native.base.disk import Disk
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.identity import identity_of
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_rewrite import PENDING_TRUNCATION, TEMPORARY_PREFIX

TRUNCATIONS_NAME: Final = ".kudu-storage.truncations"
RESTORED: Final = ".kudu-storage.restored"      # written once, into the root that `archive restore` makes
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


def directory_id(log_directory: str) -> str:
    """Return the identity of a log's directory. Raises OSError.

    For a tablet it is that of `wals`, because a starting Kudu server and a tablet copy replace the log's own. A restore
    makes a new directory even where it fills the old one, as on a mount point.
    """
    parent = os.path.dirname(os.path.abspath(log_directory))
    is_tablet = os.path.basename(parent) == WALS
    identity = identity_of(parent if is_tablet else log_directory)
    with contextlib.suppress(FileNotFoundError):
        restored = Path(os.path.dirname(parent) if is_tablet else log_directory, RESTORED).read_bytes()
        return f"{identity}-{zlib.crc32(restored):08x}"
    return identity


def read_truncations(log_directory: str, name: str = TRUNCATIONS_NAME) -> tuple[Truncation, ...]:
    """Return a log's latest truncations, oldest first. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        return decode_checked(Path(log_directory, name).read_bytes(), truncations_of) or ()
    return ()


# -- writing, for callers that have locked the log. Each raises DiskError if the disk has failed. ----------------------
def announce_truncation(log_directory: str, truncation: Truncation, disk: Disk) -> bool:
    """Durably store a truncation that is about to begin. Returns False if the disk has no space for that."""
    return _store(log_directory, PENDING_TRUNCATION, [truncation], disk) is None


def settle_truncation(log_directory: str, segments: Sequence[SegmentFacts], last_index: int, disk: Disk) -> None:
    """Record what the announced truncation has removed, given the recovered log."""
    for cut in read_truncations(log_directory, PENDING_TRUNCATION):
        if cut.kept_index < last_index:     # It was interrupted, so it has emptied only whole segments.
            cut = cut._replace(kept_index=last_index,
                               sequence=max(facts.sequence for facts in segments if facts.last_index) + 1)
        if cut.kept_index < cut.last_index:
            add_truncation(log_directory, cut, disk)
    disk.unlink(os.path.join(log_directory, PENDING_TRUNCATION))
    disk.sync_dir(log_directory)


def add_truncation(log_directory: str, truncation: Truncation, disk: Disk) -> None:
    """Durably record a truncation that has happened."""
    truncations = list(dict.fromkeys([*read_truncations(log_directory), truncation]))
    if error := _store(log_directory, TRUNCATIONS_NAME, truncations[-_TRUNCATIONS_MAX:], disk):
        warn(f"{log_directory}: cannot record the truncation, so an archive will show it as a fork: {error}")


def _store(log_directory: str, name: str, truncations: list[Truncation], disk: Disk) -> OSError | None:
    path = os.path.join(log_directory, name)
    try:
        with replacing(path, disk, temporary=os.path.join(log_directory, f"{TEMPORARY_PREFIX}truncations")) as fd:
            disk.write(fd, encode_checked(truncations), 0, path)
    except OSError as error:
        if isinstance(error, DiskError) and error.errno == errno.EIO:
            raise
        return error
    disk.sync_dir(log_directory)
    return None
