"""Reads and truncates Kudu's log index, which maps each operation to its segment and batch.

The native writer fills it while appending. The layout and rules are in docs/formats/log_index.md.

The index is a hint. It is never synced while the log is written, so after a crash a slot may be missing, stale, or
refer to a replaced operation. A reader must therefore check the OpId that it finds. Invariants:
- read_slots() never raises because of a file: one that is missing, short or unreadable gives fewer slots.
- After clear_above(), no slot lies beyond the log's end.

Does blocking I/O. May not touch: segments. Only the process that has the log open for writing may call clear_above()
and remove_below().
"""
import errno
import os
import re
import struct
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError, InvalidArgument, NotFound
from kudu_storage.fs.files.encryption import MAGIC

_SLOT: Final = struct.Struct("<qQQ")
SLOT_BYTES: Final = _SLOT.size
SLOTS_PER_CHUNK: Final = 1_000_000
CHUNK_BYTES: Final = SLOTS_PER_CHUNK * SLOT_BYTES
_BLOCK_BYTES: Final = 4096      # Zeroing a part of a block would free nothing, and may need space.
_CHUNK_NAME: Final = re.compile(r"index\.([0-9]{9,18})\Z")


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
def read_slots(directory: str | os.PathLike[str], first: int, last: int) -> bytes:
    """Return the slots of the operations `first` to `last` in their file layout, as far as one chunk has them."""
    size = min((last - first + 1) * SLOT_BYTES, CHUNK_BYTES - slot_offset(first))
    try:
        # O_NONBLOCK: a pipe of this name must not hold us up.
        fd = os.open(os.path.join(directory, chunk_name(chunk_of(first))), os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            return os.pread(fd, size, slot_offset(first))
        finally:
            os.close(fd)
    except OSError:
        return b""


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
