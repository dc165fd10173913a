"""Reads a simulated disk's journal (kernel/disk.c), to find the changes that no sync has made durable yet."""
import ctypes
import enum
import struct
from typing import NamedTuple, Self

from sim.cluster.kernel import kernel

_HEADER = struct.Struct("8q")

Change = enum.IntEnum("Change", "CHANGED SYNCED CREATED REMOVED REMOVED_DIRECTORY RENAMED SYNCED_DIRECTORY")


class Entry(NamedTuple):
    """`Entry` of disk.c. For a sync, `offset` is the time at which it began."""

    change: int
    at_ns: int
    inode: int
    offset: int
    size: int
    old_file_size: int
    thread: int
    payload: bytes


class UnsyncedChanges:
    """The changes of `names`, and those of each inode's `contents`, oldest first. power_loss.py has the rules."""

    def __init__(self, disk: int, *, oldest_ns: int = 0) -> None:
        self._disk, self._oldest_ns = disk, oldest_ns
        self._begin = self._size = 0        # of the part of the journal that has been read
        self.names: list[Entry] = []
        self.contents: dict[int, list[Entry]] = {}

    def update(self) -> Self:
        """Read the entries that were recorded since the last call."""
        if (begin := kernel.journal_begin(self._disk)) != self._begin:      # All earlier changes are durable.
            self._begin, self._size, self.names, self.contents = begin, 0, [], {}
        first, self._size = self._size, kernel.journal_size(self._disk)
        journal, end = ctypes.string_at(kernel.journal(self._disk) + first, self._size - first), 0
        while end < len(journal):
            *fields, payload_size = _HEADER.unpack_from(journal, end)
            end += _HEADER.size + payload_size
            if fields[1] >= self._oldest_ns:
                self._add(Entry(*fields, journal[end - payload_size:end]))
        return self

    def _add(self, entry: Entry) -> None:
        if entry.change == Change.SYNCED_DIRECTORY:
            self.names = [change for change in self.names if change.at_ns > entry.offset]
        elif entry.change == Change.SYNCED:
            if left := [change for change in self.contents.pop(entry.inode, ()) if change.at_ns > entry.offset]:
                self.contents[entry.inode] = left
        elif entry.change == Change.CHANGED:
            self.contents.setdefault(entry.inode, []).append(entry)
        else:
            self.names.append(entry)

    def all(self) -> set[Entry]:
        return set(self.names).union(*self.contents.values())
