"""A log's manifest: the hidden file that records where the log starts, and how far it is synced. Does blocking I/O.

Without it, lost entries look like a crash or like log GC. The layout is in docs/formats/wal.md, the writer's part in
_native/wal/manifest.pyx, and the reasons are in decision 0036.

- It never claims more than the disk has. A range grows after the sync of its entries, and needs no sync itself. It
  shrinks durably before log GC or a truncation removes anything.
- Records count only if they have the epoch of the first one. Each recovery and truncation starts an epoch, so that a
  delayed process of a shared log cannot record entries that are gone.
- It has the name of a temporary file. So Kudu and earlier releases, which would not keep it true, remove it before they
  change the log.
- A manifest that is corrupt or unreadable counts as none. One that must shrink and cannot be written is removed.
- It names the log's consumers, so that a lost position does not look like a dropped consumer. It never names one that
  the disk lacks.
"""
import contextlib
import enum
import errno
import os
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk, crc32c, write_in_place
from kudu_storage._native.wal import MANIFEST_NAME
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.presence import exists, status_of
from kudu_storage.wal.log_warnings import warn

__all__ = ["MANIFEST_NAME", "UNFINISHED_SEQUENCE", "WAY_OUT", "LogManifest", "Position", "encode_manifest",
           "read_log_manifest", "record_consumers", "record_dropped_consumer", "record_failed_sync", "record_recovery",
           "record_start", "record_sync", "record_truncation", "recorded_consumers", "remove_manifest"]

WAY_OUT: Final = ("kudu-storage repair for an embedded log or tablet; otherwise restore a backup, replace the replica "
                  "if it has peers, or let kudu-storage wal repair --out DIR copy what is intact")
UNFINISHED_SEQUENCE: Final = 1 << 62        # The output of a repair claims this segment until it is complete.

_FIELDS: Final = struct.Struct("<5qQ")
_SLOT_BYTES: Final = 64
_RECORDS_BYTES: Final = 512
_FILE_BYTES: Final = 4096       # btrfs would need space for each write to a shorter file.
_NAMES_HEAD: Final = struct.Struct("<II")       # the size and the CRC of the consumers' names
_NAMES_BYTES_MAX: Final = 1 << 20       # That is over 30,000 consumers. A longer list counts as corrupt.
_UNWRITABLE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EACCES, errno.EPERM, errno.ELOOP)


class _Slot(enum.IntEnum):
    START = 0
    WRITER = 1
    FAILED_SYNC = 2
    SYNCED = 3      # Slots 4 to 7 are of this kind too, and belong to the native writer.
    CONSUMERS = 8   # The names fill the rest of the file, and belong to no epoch.


class Position(NamedTuple):
    """An offset in a segment, and the last operation before it. Any part is 0 if it is not known."""

    sequence: int = 0
    offset: int = 0
    term: int = 0
    op_index: int = 0
    writer_id: int = 0      # of the segment, which tells a repair this log from a restored copy of it


class LogManifest(NamedTuple):
    """What a manifest records.

    Attributes:
        first_sequence, first_index: The first retained segment and operation. The index is 0 if it is not known.
        synced: All entries before this position are on the disk. During a truncation, only its index is known.
        newest_sequence: The last segment that a writer has begun.
        closed: Where the log ended when it was closed, or None. It need not have been synced.
        has_failed_sync: Whether segments before the last one may have bytes that are only in the page cache.
    """

    epoch: int
    first_sequence: int
    first_index: int
    synced: Position
    newest_sequence: int
    closed: Position | None
    has_failed_sync: bool = False

    @property
    def has_had_entries(self) -> bool:
        return 0 < self.acknowledged.sequence < UNFINISHED_SEQUENCE or self.first_index > 1

    @property
    def acknowledged(self) -> Position:
        """How far the log is known to have reached. Beyond `synced`, a power loss explains missing entries too."""
        closed = self.closed
        return closed if closed is not None and closed.op_index and closed[:2] > self.synced[:2] else self.synced


# -- reading -----------------------------------------------------------------------------------------------------------
def read_log_manifest(directory: str | os.PathLike[str], name: str = MANIFEST_NAME) -> LogManifest | None:
    """Return the manifest of a log that may be in use, or None. Raises DiskError for lack of descriptors."""
    return _decode(_read(os.path.join(directory, name), 0, _RECORDS_BYTES))


def recorded_consumers(directory: str) -> set[str]:
    """Return the consumers that the manifest names. Raises DiskError for lack of descriptors."""
    return set((_read_names(directory) or b"").decode(errors="replace").split())


def has_intact_names(directory: str) -> bool:
    return _read_names(directory) is not None


def _read_names(directory: str) -> bytes | None:
    data = _read(_path(directory), _RECORDS_BYTES, _FILE_BYTES)
    if len(data) == _FILE_BYTES:
        data = _read(_path(directory), _RECORDS_BYTES, _NAMES_BYTES_MAX)
    size, checksum = _NAMES_HEAD.unpack_from(data.ljust(_NAMES_HEAD.size, b"\0"))
    names = data[_NAMES_HEAD.size:_NAMES_HEAD.size + size]
    return names if crc32c(names) == checksum else None


def _read(path: str, offset: int, size: int) -> bytes:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            return os.pread(fd, size, offset)
        finally:
            os.close(fd)
    except OSError as error:
        if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
            return b""
        raise disk_error("cannot read the log's manifest", error, path) from error


def _path(directory: str | os.PathLike[str]) -> str:
    return os.path.join(directory, MANIFEST_NAME)


def _decode(data: bytes) -> LogManifest | None:
    if len(data) < _RECORDS_BYTES:
        return None
    epoch, records = _FIELDS.unpack_from(data)[0], {}
    for slot, offset in enumerate(range(0, _RECORDS_BYTES, _SLOT_BYTES)):
        position = Position(*_FIELDS.unpack_from(data, offset)[1:])
        if data.startswith(_record(epoch, position), offset):
            records[slot] = position
    if (start := records.get(_Slot.START)) is None:
        return None
    synced = max((position for slot, position in records.items() if slot >= _Slot.SYNCED), default=Position())
    writer = records.get(_Slot.WRITER, Position())
    return LogManifest(epoch, start.sequence, start.op_index, synced, max(writer.sequence, synced.sequence),
                       writer if writer.offset else None, _Slot.FAILED_SYNC in records)


def _record(epoch: int, position: Position) -> bytes:
    fields = _FIELDS.pack(epoch, *position)
    return fields + crc32c(fields).to_bytes(8, "little")


def encode_manifest(manifest: LogManifest, consumers: Iterable[str] = ()) -> bytes:
    """Return the contents of a file."""
    closed = manifest.closed
    records = {
        _Slot.START: Position(manifest.first_sequence, op_index=manifest.first_index),
        _Slot.WRITER: Position(manifest.newest_sequence) if closed is None
        else closed._replace(sequence=manifest.newest_sequence, offset=closed.offset or 1),
        _Slot.FAILED_SYNC: Position() if manifest.has_failed_sync else None,
        _Slot.SYNCED: manifest.synced}
    slots = b"".join((b"" if position is None else _record(manifest.epoch, position)).ljust(_SLOT_BYTES, b"\0")
                     for position in records.values())
    return (slots.ljust(_RECORDS_BYTES, b"\0") + _encode_names(consumers)).ljust(_FILE_BYTES, b"\0")


# -- writing, for callers that have locked the log. Each raises DiskError. ---------------------------------------------
def record_recovery(directory: str, recovered: LogManifest, disk: Disk) -> None:
    """Replace the manifest by one of the log that recovery has synced."""
    previous, status = read_log_manifest(directory), status_of(_path(directory), follow_symlinks=False)
    data = encode_manifest(recovered, recorded_consumers(directory))
    if status is not None and (previous is None or not has_intact_names(directory)
                               or status.st_nlink > 1       # A copy made of hard links shares it.
                               or not os.access(_path(directory), os.W_OK, effective_ids=True)):
        remove_manifest(directory, disk)
    shrinks = previous is not None and (recovered.first_sequence != previous.first_sequence
                                        or recovered.synced[:2] < previous.synced[:2]
                                        or (previous.synced.op_index > 0 and not previous.synced.sequence))
    size = _RECORDS_BYTES if exists(_path(directory)) else len(data)        # The consumers stay.
    _write_or_remove(directory, data[:size], disk, sync=shrinks, flags=os.O_CREAT)


def record_start(directory: str, sequence: int, index: int, disk: Disk) -> None:
    """Call it before log GC removes the segments below `sequence`. `index` is the first that stays, or 0."""
    if (manifest := read_log_manifest(directory)) is None:
        remove_manifest(directory, disk)
    else:
        sequence, index = max((sequence, index), (manifest.first_sequence, manifest.first_index))
        _write_or_remove(directory, _record(manifest.epoch, Position(sequence, op_index=index)), disk, sync=True)


def record_truncation(directory: str, index: int, disk: Disk) -> None:
    """Call it before the operations above `index` are removed. No writer may be at work."""
    if (manifest := read_log_manifest(directory)) is None:
        remove_manifest(directory, disk)
        return
    narrowed = manifest._replace(
        epoch=manifest.epoch + 1, synced=Position(op_index=min(index, manifest.synced.op_index)),
        closed=None if manifest.closed is None else Position())
    _write_or_remove(directory, encode_manifest(narrowed)[:_RECORDS_BYTES], disk, sync=True)


def record_sync(directory: str, before: LogManifest | None, end: Position, disk: Disk) -> None:
    """Record a sync of all segments. `before` was read before `end` was taken. Never raises."""
    if before is not None and end.sequence and end > before.synced:
        with contextlib.suppress(DiskError):
            _write(directory, _record(before.epoch, end), _Slot.SYNCED, disk)


def record_failed_sync(directory: str, disk: Disk) -> None:
    """Fail later syncs, and tell the next recovery to write all unsynced segments again. Never raises."""
    with contextlib.suppress(DiskError):
        if (manifest := read_log_manifest(directory)) is not None:
            _write(directory, _record(manifest.epoch, Position()), _Slot.FAILED_SYNC, disk)


def record_consumers(directory: str, names: Iterable[str], disk: Disk) -> None:
    """Add consumers that have files. Never raises."""
    with contextlib.suppress(DiskError):
        recorded = recorded_consumers(directory)
        if (wanted := recorded.union(names)) != recorded:
            _write(directory, _encode_names(wanted), _Slot.CONSUMERS, disk)


def record_dropped_consumer(directory: str, name: str, disk: Disk) -> None:
    """Call it before the consumer's file is removed."""
    if read_log_manifest(directory) is None:
        remove_manifest(directory, disk)
    else:
        _write_or_remove(directory, _encode_names(recorded_consumers(directory) - {name}), disk, sync=True,
                         slot=_Slot.CONSUMERS)


def _encode_names(names: Iterable[str]) -> bytes:
    data = " ".join(sorted(names)).encode()
    return _NAMES_HEAD.pack(len(data), crc32c(data)) + data


def remove_manifest(directory: str, disk: Disk) -> None:
    """Durably remove the manifest, if there is one. Call it before the whole log is deleted."""
    if exists(_path(directory), follow_symlinks=False):
        disk.unlink(_path(directory))
        disk.sync_dir(directory)


def _write_or_remove(directory: str, data: bytes, disk: Disk, *, sync: bool, flags: int = 0,
                     slot: _Slot = _Slot.START) -> None:
    try:
        _write(directory, data, slot, disk, sync=sync, flags=flags)
    except DiskError as error:
        if error.errno not in _UNWRITABLE:
            raise
        remove_manifest(directory, disk)
        warn(f"{error}; until the log is opened again, it has no manifest, and would not notice the loss of its oldest "
             "or newest entries")


def _write(directory: str, data: bytes, slot: _Slot, disk: Disk, *, sync: bool = False, flags: int = 0) -> None:
    path = _path(directory)
    fd = disk.open(path, os.O_WRONLY | os.O_NOFOLLOW | flags)
    try:
        if flags & os.O_CREAT:
            write_in_place(fd)
        disk.write(fd, data, slot * _SLOT_BYTES, path)
        if sync:
            disk.sync(fd, path)
    finally:
        disk.close(fd)
