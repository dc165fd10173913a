"""What a power loss leaves of a simulated disk: the changes in its journal (kernel/disk.c) are partly undone.

- Names change in order, as in a journaling file system. Syncing any directory makes all earlier ones durable.
- A file's bytes and size are durable once the file was synced. Syncing a file says nothing about its name.
- Of the later changes, each file keeps a prefix of its own. The first write that it loses may be torn at a sector.
- A file may keep its new size while it loses the bytes, which then read as zeros.
- What is older than WRITEBACK_S is durable without a sync.
- Of a write into preallocated space, one sector may be lost while those after it are kept.
"""
import os
import random
from pathlib import Path

from sim.cluster.disk_journal import Change, Entry, UnsyncedChanges
from sim.cluster.kernel import kernel, nanoseconds

WRITEBACK_S = 35        # Linux's dirty_expire_centisecs plus dirty_writeback_centisecs
SECTOR_BYTES = 512


def lose_unsynced_changes(disk: int, path: Path, removed: Path, rng: random.Random) -> None:
    """removed: the directory that keeps the files which lost their names."""
    unsynced = UnsyncedChanges(disk, oldest_ns=kernel.now_ns() - nanoseconds(WRITEBACK_S)).update()
    names, contents = unsynced.names, unsynced.contents
    for entry in reversed(names[_kept_count(names, rng):]):
        _undo_name(entry, removed)
    for directory, subdirectories, file_names in os.walk(path):
        subdirectories.sort()
        for name in sorted(file_names):
            file = os.path.join(directory, name)
            if changes := contents.get(os.lstat(file).st_ino):
                kept_count = _kept_count(changes, rng)
                _undo_contents(file, changes[kept_count:], rng)
                if kept_count and rng.random() < 0.5:
                    _lose_sector(file, changes[kept_count - 1], changes[kept_count:], rng)
    kernel.restart_journal(disk)        # what is left is durable


def _kept_count(changes: list[Entry], rng: random.Random) -> int:
    return rng.choice((0, len(changes), rng.randint(0, len(changes)), max(0, len(changes) - 1)))


def _undo_name(entry: Entry, removed: Path) -> None:
    path, new_path = map(os.fsdecode, entry.payload.split(b"\0"))
    if entry.change == Change.CREATED:
        (os.rmdir if os.path.isdir(path) else os.unlink)(path)
    elif entry.change == Change.REMOVED_DIRECTORY:
        os.mkdir(path)
    elif entry.change == Change.RENAMED:
        os.rename(new_path, path)
    if entry.inode:
        os.link(removed / str(entry.inode), new_path or path)


def _undo_contents(path: str, lost: list[Entry], rng: random.Random) -> None:
    fd = os.open(path, os.O_RDWR)
    try:
        new_size = os.fstat(fd).st_size
        for entry in reversed(lost):
            _undo_change(fd, entry, _torn_at(entry, rng) if entry is lost[0] else entry.offset)
        if rng.random() < 0.25:
            os.ftruncate(fd, max(new_size, os.fstat(fd).st_size))
    finally:
        os.close(fd)


def _lose_sector(path: str, entry: Entry, lost: list[Entry], rng: random.Random) -> None:
    """Lose one sector of a write into preallocated space. Without a payload, the entry has replaced only zeros."""
    end = entry.offset + entry.size
    if not entry.payload and entry.size and end <= min(entry.old_file_size, os.path.getsize(path)):
        first = _torn_at(entry, rng)
        if lost and lost[0].offset == end and not lost[0].payload:      # A sector has no later write without this one.
            end = min(end + lost[0].size, os.path.getsize(path))
        with open(path, "r+b") as file:
            file.seek(first)
            file.write(bytes(min(end, (first // SECTOR_BYTES + 1) * SECTOR_BYTES) - first))


def _torn_at(entry: Entry, rng: random.Random) -> int:
    boundaries = range((entry.offset // SECTOR_BYTES + 1) * SECTOR_BYTES, entry.offset + entry.size, SECTOR_BYTES)
    return rng.choice(boundaries) if boundaries and rng.random() < 0.5 else entry.offset


def _undo_change(fd: int, entry: Entry, first: int) -> None:
    """Undo it from the offset `first` on."""
    size = os.fstat(fd).st_size
    if size <= entry.offset:        # a truncation, which is never torn
        first = entry.offset
    os.ftruncate(fd, max(entry.old_file_size, first if first > entry.offset else 0))
    end = min(entry.offset + entry.size, entry.old_file_size, size)     # beyond `size` there are zeros already
    old = entry.payload.ljust(end - entry.offset, b"\0")
    os.pwrite(fd, old[first - entry.offset:], first)
