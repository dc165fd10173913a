"""The unit of a scrub's work, and the rule that tells a fault of a file from the work of its store.

- A scrub pins nothing. An error counts only if the store needed the same bytes before and after the read.
- A shortage of descriptors or memory says nothing about a file. It interrupts the pass.
"""
import copy
import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from kudu_storage.common.disk_errors import disk_error
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import InvalidArgument, KuduStorageError, LogClosed, NotFound
from kudu_storage.wal.scrub.reader import DiskReader


class Item(NamedTuple):
    """A segment, a block, a snapshot or a file of metadata.

    Attributes:
        key: Unique in its store, and the same after a restart. A pass goes in the order of the keys.
        verify: Reloads the item through the reader, and raises if it is corrupt, missing or unreadable.
        version: Returns None once the store does not need the item. The value changes if the store rewrites the item.
    """

    key: str
    verify: Callable[[DiskReader], object]
    version: Callable[[], object] = lambda: True


type Listing = Callable[[], Iterable[Item]]


def file_item(key: str, path: str | os.PathLike[str], read: Callable[[str], object]) -> Item:
    """Return the item of a file that always exists, and is only replaced atomically. `read` verifies it."""
    def verify(reader: DiskReader) -> None:
        reader.reload(os.fspath(path))
        read(os.fspath(path))

    return Item(key, verify)


def problem_of(item: Item, reader: DiskReader) -> KuduStorageError | None:
    """Verify an item. Returns None if it is intact or no longer needed, and raises if that is unknown."""
    while (version := item.version()) is not None:
        try:
            item.verify(reader)
            break
        except (KuduStorageError, OSError) as error:
            if is_shortage(error) or isinstance(error, (LogClosed, InvalidArgument)):       # of a closed store
                raise
            if item.version() == version:
                return _described(error)
    return None


def _described(error: KuduStorageError | OSError) -> KuduStorageError:
    """Return a new error, without the traceback that would keep the store alive."""
    if isinstance(error, KuduStorageError):
        error = copy.copy(error)
        error.advice = None     # The repair depends on the kind of store, which a verifier does not know.
        return error
    if isinstance(error, FileNotFoundError):
        return NotFound("the file is missing", path=error.filename)
    return disk_error("cannot read the file", error, error.filename)


def file_identity(path: str | os.PathLike[str]) -> tuple[int, ...]:
    """Return a value that changes when the file is replaced. It is empty if the file is missing. Raises OSError."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns
