"""Reads and truncates Kudu's log index, which maps each operation to its segment and batch.

The native writer fills it while appending. The layout and rules are in docs/formats/log_index.md.

The index is a hint. It is never synced while the log is written, so after a crash a slot may be missing, stale, or
refer to a replaced operation. A reader must therefore check the OpId that it finds. Invariants:
X1  lookup() never raises because of a file's contents: a missing or short file, and an unused or invalid slot, give
    None.
X2  After clear_above(), no slot lies beyond the log's end.

Does blocking I/O. May not touch: segments. Only the process that has the log open for writing may call clear_above()
and remove_below(). Afterwards, open descriptors of chunks are stale (IndexReader.invalidate()).
"""
from __future__ import annotations

import _thread
import contextlib
import errno
import os
import re
import struct
from collections import OrderedDict
from types import TracebackType
from typing import Final, NamedTuple

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.uninterrupted import finalizer
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError, InvalidArgument, NotFound
from kudu_storage.fs.files.encryption import MAGIC

_SLOT: Final = struct.Struct("<qQQ")
SLOT_BYTES: Final = _SLOT.size
SLOTS_PER_CHUNK: Final = 1_000_000
CHUNK_BYTES: Final = SLOTS_PER_CHUNK * SLOT_BYTES
# A chunk is a million operations: readers that catch up and readers at the tail seldom need more than two at a time.
_OPEN_CHUNKS_MAX: Final = 4
_BLOCK_BYTES: Final = 4096      # Zeroing a part of a block would free nothing, and may need space.
_CHUNK_NAME: Final = re.compile(r"index\.([0-9]{9,18})\Z")
_INT64_MAX: Final = (1 << 63) - 1


class IndexSlot(NamedTuple):
    """An operation's position according to the index. `offset` is that of its batch, which can hold several operations.
    """

    term: int
    segment_sequence: int
    offset: int


def chunk_of(index: int) -> int:
    """Return the number of the chunk that holds an operation's slot."""
    return index // SLOTS_PER_CHUNK


def slot_offset(index: int) -> int:
    """Return the offset of an operation's slot within its chunk."""
    return index % SLOTS_PER_CHUNK * SLOT_BYTES


def chunk_name(chunk: int) -> str:
    return f"index.{chunk:09d}"


def list_chunks(directory: str | os.PathLike[str]) -> list[int]:
    """Return the sorted numbers of the chunks in a log directory. Raises NotFound, DiskError."""
    found = (_CHUNK_NAME.match(name) for name in _names(os.fspath(directory)))
    # A number has one name: leading zeros beyond nine digits are another file's.
    return sorted(int(match[1]) for match in found if match and chunk_name(int(match[1])) == match[0])


# -- reading -----------------------------------------------------------------------------------------------------------
class IndexReader:
    """Looks up slots with pread, opening chunks on first use. It is thread-safe and must be closed."""

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self._directory = os.fspath(directory)
        # The lock is held over the pread too: a descriptor closed by invalidate() could be another file's by then.
        # Reentrant: a finalizer that the collector runs under it may look something up, too.
        self._lock, self._pid = _thread.RLock(), os.getpid()
        self._open: OrderedDict[int, int] = OrderedDict()       # chunk -> descriptor, the longest unused first

    def lookup(self, index: int) -> IndexSlot | None:
        """Return an operation's slot, or None if it has none. Raises InvalidArgument (a negative index), DiskError."""
        if index < 0:
            raise InvalidArgument(f"an operation index must not be negative, got {index}")
        with self._lock:
            descriptor = self._descriptor(chunk_of(index))
            if descriptor is None:
                return None
            try:
                data = os.pread(descriptor, SLOT_BYTES, slot_offset(index))
            except OSError as error:
                raise _disk_error("cannot read the log index", error, self._path(chunk_of(index))) from error
        return _slot(data)

    def slots(self, first: int, last: int) -> bytes:
        """Return the slots of consecutive operations in their file layout, with zeros for missing ones.

        Raises InvalidArgument (a negative index), DiskError.
        """
        if not 0 <= first <= last:
            raise InvalidArgument(f"{first} to {last} is not a valid range of operation indexes")
        parts = []
        with self._lock:
            for chunk in range(chunk_of(first), chunk_of(last) + 1):
                start = max(first, chunk * SLOTS_PER_CHUNK)
                size = (min(last, (chunk + 1) * SLOTS_PER_CHUNK - 1) - start + 1) * SLOT_BYTES
                descriptor = self._descriptor(chunk)
                try:
                    data = b"" if descriptor is None else os.pread(descriptor, size, slot_offset(start))
                except OSError as error:
                    raise _disk_error("cannot read the log index", error, self._path(chunk)) from error
                parts.append(data.ljust(size, b"\0"))
        return b"".join(parts)

    def invalidate(self) -> None:
        """Close all chunks, because they were replaced or removed. The next lookup reopens them."""
        # A fork may have copied the lock while another thread held it.
        with self._lock if os.getpid() == self._pid else contextlib.nullcontext():
            while self._open:
                os.close(self._open.popitem()[1])

    close = invalidate

    def __enter__(self) -> IndexReader:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.close()

    @finalizer
    def __del__(self) -> None:
        with contextlib.suppress(AttributeError):       # __init__ did not get that far
            self.close()

    def __repr__(self) -> str:
        return f"<IndexReader {self._directory!r}, {len(self._open)} chunks open>"

    def _path(self, chunk: int) -> str:
        return os.path.join(self._directory, chunk_name(chunk))

    def _descriptor(self, chunk: int) -> int | None:
        """Return a chunk's descriptor, or None if it does not exist. The caller holds the lock.

        A missing chunk is not cached, because the writer may create it at any time.
        """
        if chunk in self._open:
            self._open.move_to_end(chunk)
            return self._open[chunk]
        try:
            # O_NONBLOCK: a pipe of this name must not hold us up.
            descriptor = os.open(self._path(chunk), os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise _disk_error("cannot open the log index", error, self._path(chunk)) from error
        if len(self._open) >= _OPEN_CHUNKS_MAX:
            os.close(self._open.popitem(last=False)[1])
        self._open[chunk] = descriptor
        return descriptor


def _slot(data: bytes) -> IndexSlot | None:
    if len(data) < SLOT_BYTES:
        return None
    slot = IndexSlot(*_SLOT.unpack(data))
    # Offset 0 is the segment's header: never used. The others are no numbers that a log could have.
    if slot.offset == 0 or slot.term < 0 or slot.offset > _INT64_MAX or slot.segment_sequence > _INT64_MAX:
        return None
    return slot


# -- cutting -----------------------------------------------------------------------------------------------------------
def clear_above(directory: str | os.PathLike[str], index: int, disk: Disk | None = None) -> None:
    """Durably remove all slots above `index`, after the log was truncated.

    Chunks entirely above it are removed, last first. Raises InvalidArgument, NotFound, DiskError.
    """
    if index < 0:
        raise InvalidArgument(f"an operation index must not be negative, got {index}")
    path, first = os.fspath(directory), index + 1
    chunks, disk = list_chunks(path), Disk() if disk is None else disk
    for chunk in reversed([c for c in chunks if c > chunk_of(first)]):
        disk.unlink(os.path.join(path, chunk_name(chunk)))
    if chunk_of(first) in chunks:
        _clear_chunk_from(os.path.join(path, chunk_name(chunk_of(first))), slot_offset(first), disk)
    disk.sync_dir(path)


def _clear_chunk_from(path: str, offset: int, disk: Disk) -> None:
    fd = disk.open(path, os.O_RDWR)
    try:
        if os.fstat(fd).st_size > offset:
            disk.truncate(fd, offset)
        disk.sync(fd, path)
    finally:
        disk.close(fd)


def remove_encrypted(directory: str, disk: Disk) -> None:
    """Remove the chunks that Kudu has encrypted. Ours never are, because slots are overwritten. Raises DiskError."""
    for path in (os.path.join(directory, chunk_name(chunk)) for chunk in list_chunks(directory)):
        try:
            with open(path, "r+b", buffering=0) as file:
                is_encrypted = os.pread(file.fileno(), len(MAGIC), 0) == MAGIC
        except OSError as error:
            raise _disk_error("cannot read the log index", error, path) from error
        if is_encrypted:
            disk.unlink(path)


def remove_below(directory: str | os.PathLike[str], first_kept_index: int, disk: Disk | None = None) -> list[str]:
    """Free the space of the slots below `first_kept_index`. Returns the names of the chunks that were removed.

    Nothing is synced, because slots that reappear after a crash are harmless. The processes of a shared log may call it
    at the same time. Raises NotFound, DiskError.
    """
    path, disk, kept = os.fspath(directory), Disk() if disk is None else disk, chunk_of(first_kept_index)
    names = [chunk_name(chunk) for chunk in list_chunks(path) if chunk < kept]
    for name in names:
        _free_front(os.path.join(path, name), CHUNK_BYTES, disk)        # An idle process may have it open.
        try:
            disk.unlink(os.path.join(path, name))
        except DiskError as error:
            if error.errno != errno.ENOENT:
                raise
    _free_front(os.path.join(path, chunk_name(kept)), slot_offset(first_kept_index), disk)
    return names


def _free_front(path: str, end_offset: int, disk: Disk) -> None:
    """Free a chunk's blocks before an offset. Raises DiskError only for a shortage, since the index is a hint."""
    if not (end_offset := end_offset - end_offset % _BLOCK_BYTES):
        return
    try:
        fd = disk.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            disk.punch_hole(fd, 0, end_offset, path)
        except DiskError:
            # The file system cannot punch holes, or needs space for that. Losing the other slots only costs scans.
            if (found := os.fstat(fd)).st_blocks * 512 > 2 * (found.st_size - end_offset):
                disk.truncate(fd, 0)
        finally:
            disk.close(fd)
    except DiskError as error:
        if is_shortage(error):
            raise


# -- files -------------------------------------------------------------------------------------------------------------
def _names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotFound("the log directory does not exist", path=directory) from error
    except OSError as error:
        raise _disk_error("cannot list the log directory", error, directory) from error


def _disk_error(what: str, error: OSError, path: str) -> DiskError:
    return DiskError(f"{what}: {error.strerror}", path=path)
