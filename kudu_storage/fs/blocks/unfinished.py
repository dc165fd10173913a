"""A journal of new blocks that no superblock references yet, which tells a crash's garbage from the blocks of others.

    data/kudu-storage.unfinished    append-only lines: 8 hexadecimal digits (CRC-32C of the rest) | space | JSON
        {"made": {CONTAINER: [[id, offset], ...]}, "metadata": PLACE}       {"ended": [id, ...]}

- An entry is durable before its blocks count. It is ended when a durable superblock references them, or when they are
  gone. That need not be durable: a referenced or missing block is not garbage, whatever the journal says.
- An entry records the metadata directory, relative to this one. Only that directory can show that an operation did not
  finish: an older copy of the metadata elsewhere does not reference the blocks either.
- An entry records each block's position, because a Kudu server may since have reused the id for another block.

The file is empty when no blocks are in flight, and Kudu ignores it. There is one object for each data directory.
Thread-safe. Does blocking I/O.
"""
import contextlib
import json
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kudu_storage._native.base import Disk, StepLock, crc32c, uninterrupted
from kudu_storage.errors import DiskError, KuduStorageError
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.replacement import replacing

FILE_NAME: Final = os.path.basename(kinds.UNFINISHED_BLOCKS.name)
# Notes of other places stay, so the file may not get empty: then it is written anew.
_REWRITE_BYTES: Final = 1 << 20


class Made(NamedTuple):
    """A journaled block: its position, and where its superblock would be."""

    container: str
    offset: int
    metadata: str


class UnfinishedBlocks:
    """The journal of one data directory."""

    def __init__(self, directory: DataDirectory, disk: Disk, metadata_root: str | os.PathLike[str]) -> None:
        self._directory, self._disk = directory, disk
        self._path = str(directory.path / FILE_NAME)
        self._place = os.path.relpath(os.path.realpath(metadata_root), os.path.realpath(directory.path))
        self._lock = StepLock("a block manager operation")
        self._made: dict[int, Made] = {}        # under _lock, as is _end
        self._end = 0
        self._has_durable_name = False          # a killed process may have made the file
        self._rewrite_bytes = _REWRITE_BYTES
        with contextlib.suppress(OSError), open(self._path, "rb") as file:
            for line in file:
                change = _change_of(line)
                if change is None:      # the end of an append that was never durable
                    break
                self._end += len(line)
                self._take(change)

    def _take(self, change: Mapping[str, Any]) -> None:
        for container, blocks in change.get("made", {}).items():
            self._made.update((block_id, Made(container, offset, change["metadata"])) for block_id, offset in blocks)
        for block_id in change.get("ended", ()):
            self._made.pop(block_id, None)

    def check_outside(self) -> None:
        """Raise CalledWithin if this thread is already using the journal."""
        self._lock.check()

    def left(self) -> dict[int, Made]:
        """Return the unfinished blocks that belong to this metadata directory, by id."""
        with uninterrupted, self._lock:
            return {block_id: made for block_id, made in self._made.items() if made.metadata == self._place}

    def note(self, blocks: Mapping[str, Sequence[tuple[int, int]]]) -> None:
        """Durably journal the (id, offset) of new blocks, by container. Raises NoSpace, DirectoryFailed, DiskError."""
        change = {"made": blocks, "metadata": self._place}
        with uninterrupted, self._lock:
            try:
                self._append(change, durably=True)
            except DiskError as error:
                raise self._directory.classify(error) from error
            self._take(change)

    def forget(self, block_ids: Iterable[int]) -> None:
        """End the entries of blocks that are now referenced or gone. Never raises."""
        with uninterrupted, self._lock:
            if not self._made:
                return
            ended = [block_id for block_id in block_ids if block_id in self._made]
            if not ended:
                return
            self._take({"ended": ended})
            with contextlib.suppress(KuduStorageError):
                if not self._made:
                    self._cut(0)
                elif self._end > self._rewrite_bytes:
                    self._write_anew()
                else:
                    self._append({"ended": ended}, durably=False)

    # -- the file, under _lock -----------------------------------------------------------------------------------------
    def _append(self, change: Mapping[str, Any], *, durably: bool) -> None:
        data = _line_of(change)
        fd = self._disk.open(self._path, os.O_RDWR | os.O_CREAT)
        try:
            self._disk.write(fd, data, self._end, self._path)
            if durably:
                self._disk.sync(fd, self._path)
        finally:
            with contextlib.suppress(DiskError):
                self._disk.close(fd)
        if durably and not self._has_durable_name:
            self._disk.sync_dir(str(self._directory.path))
            self._has_durable_name = True
        self._end += len(data)

    def _cut(self, end: int) -> None:
        fd = self._disk.open(self._path, os.O_RDWR)
        try:
            self._disk.truncate(fd, end)
            self._end = end
        finally:
            with contextlib.suppress(DiskError):
                self._disk.close(fd)

    def _write_anew(self) -> None:
        by_place: dict[str, dict[str, list[tuple[int, int]]]] = {}
        for block_id, made in self._made.items():
            by_place.setdefault(made.metadata, {}).setdefault(made.container, []).append((block_id, made.offset))
        data = b"".join(_line_of({"made": blocks, "metadata": place}) for place, blocks in by_place.items())
        with replacing(self._path, self._disk) as fd:
            self._disk.write(fd, data, 0, self._path)
        self._end, self._rewrite_bytes = len(data), max(_REWRITE_BYTES, 2 * len(data))
        self._has_durable_name = False      # if the sync fails, the next durable append repeats it
        self._disk.sync_dir(str(self._directory.path))
        self._has_durable_name = True


def _line_of(change: Mapping[str, Any]) -> bytes:
    body = json.dumps(change, separators=(",", ":")).encode()
    return b"%08x %s\n" % (crc32c(body), body)


def _change_of(line: bytes) -> Mapping[str, Any] | None:
    """Parse a journal line, or return None if it is incomplete or fails its checksum."""
    check, _, body = line.rstrip(b"\n").partition(b" ")
    if not line.endswith(b"\n") or check != b"%08x" % crc32c(body):
        return None
    found: Mapping[str, Any] = json.loads(body)
    return found
