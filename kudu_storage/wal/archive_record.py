"""What a log remembers of its archive. Does blocking I/O in the log's directory, and contacts no store.

The record has files of its own beside the manifest, because earlier releases remove that one.

- It never claims more than the archive was given. It may claim less, as on a full disk.
- Its segment counts only while the log has that very file, so a truncation by any release voids the claim.
- A record that is corrupt still says that the log has an archive.
- A gap is recorded before archiving goes on behind it, and only a reset removes it.
"""
import contextlib
import os
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError, KuduStorageError
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.layout import ARCHIVE_GAP, ARCHIVE_RECORD, segment_name, segment_sequence
from kudu_storage.fs.files.permissions import Permissions, give_away
from kudu_storage.fs.files.presence import exists, status_of
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.wal.log_files import record_format
from kudu_storage.wal.reader import Segment, open_segment
from kudu_storage.wal.retention import ArchiveFacts
from kudu_storage.wal.segment_rewrite import TEMPORARY_PREFIX
from kudu_storage.wal.segment_writers import writer_id_of

_FILE_BYTES_MAX: Final = 1 << 16
_SECTOR_BYTES: Final = 512


class ArchiveRecord(NamedTuple):
    """An archive, and the last segment that it was given. `sequence` is 0 before the first.

    Attributes:
        location: The absolute path, or the URL without its credentials and options.
    """

    location: str
    timeline: str = ""
    sequence: int = 0
    writer_id: int = 0
    size_bytes: int = 0

    @classmethod
    def up_to(cls, segment: Segment, location: str, timeline: str) -> ArchiveRecord:
        return cls(location, timeline, segment.sequence, writer_id_of(segment.header), segment.file_size)


UNKNOWN: Final = ArchiveRecord("a location whose record cannot be read")


def read_record(directory: str | os.PathLike[str]) -> ArchiveRecord | None:
    """Return None if the log remembers no archive. Raises DiskError."""
    if (data := _read(directory, ARCHIVE_RECORD)) is None:
        return None
    record = decode_checked(data, lambda fields: ArchiveRecord(*(fields[name] for name in ArchiveRecord._fields)))
    return record or UNKNOWN       # A corrupt record still says that the log has an archive.


def read_gap(directory: str | os.PathLike[str]) -> str | None:
    """Return the name of the first segment that the archive never got, or None. Raises DiskError."""
    data = _read(directory, ARCHIVE_GAP)
    name = None if data is None else data.decode("ascii", "replace").strip()
    return name if name is None or segment_sequence(name) else "a segment whose record cannot be read"


def recorded_facts(directory: str | os.PathLike[str]) -> ArchiveFacts | None:
    """Return what log GC may rely on without asking the archive, or None if the log has none. Never raises."""
    record: ArchiveRecord | None = UNKNOWN
    with contextlib.suppress(KuduStorageError):
        if (record := read_record(directory)) is not None and record.sequence and read_gap(directory) is None:
            with open_segment(os.path.join(directory, segment_name(record.sequence))) as segment:
                # A truncation may have replaced the segment that was archived.
                if record == ArchiveRecord.up_to(segment, record.location, record.timeline):
                    return ArchiveFacts(record.location, record.sequence)
    return None if record is None else ArchiveFacts(record.location, 0)


def write_record(directory: str, record: ArchiveRecord, disk: Disk) -> None:
    """Durably replace the record, if possible within its one sector, which needs no space. Raises OSError."""
    path, data = os.path.join(directory, ARCHIVE_RECORD), encode_checked(record._asdict()).ljust(_SECTOR_BYTES)
    status = status_of(path, follow_symlinks=False)
    # A copy made of hard links shares the file.
    if status is None or status.st_nlink > 1 or not status.st_size == len(data) == _SECTOR_BYTES \
            or not os.access(path, os.W_OK, effective_ids=True):
        _write(directory, ARCHIVE_RECORD, data, disk)
        return
    fd = disk.open(path, os.O_WRONLY | os.O_NOFOLLOW)
    try:
        disk.write(fd, data, 0, path)
        disk.sync(fd, path)
    finally:
        disk.close(fd)


def write_gap(directory: str, sequence: int, disk: Disk) -> None:
    """Durably record the first segment of a gap. Raises OSError."""
    _write(directory, ARCHIVE_GAP, f"{segment_name(sequence)}\n".encode(), disk)


def forget_archive(directory: str, disk: Disk) -> None:
    """Durably remove the record. The log may be open in any process. Raises DiskError."""
    for name in (ARCHIVE_GAP, ARCHIVE_RECORD):
        path = os.path.join(directory, name)
        try:
            disk.unlink(path)
        except DiskError:
            if exists(path, follow_symlinks=False):
                raise
        else:
            disk.sync_dir(directory)
            record_format(directory, disk)


def _read(directory: str | os.PathLike[str], name: str) -> bytes | None:
    path = os.path.join(directory, name)
    try:
        with open(path, "rb") as file:
            return file.read(_FILE_BYTES_MAX)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DiskError(f"cannot read the record of the log's archive: {error.strerror}", path=path) from error


def _write(directory: str, name: str, data: bytes, disk: Disk) -> None:
    path = os.path.join(directory, name)
    temporary = os.path.join(directory, f"{TEMPORARY_PREFIX}archive.{os.urandom(4).hex()}")      # Recovery removes it.
    with replacing(path, disk, temporary=temporary) as fd:
        give_away(fd, Permissions.of(directory))
        disk.write(fd, data, 0, path)
    disk.sync_dir(directory)
    record_format(directory, disk)
