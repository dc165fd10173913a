"""The stored positions of a log's consumers, and the anchors that retain their entries. Does blocking I/O.

A consumer's position is the index of the first entry that it has not committed. It is in a hidden file of the log's
directory (number_file.py), which Kudu ignores. Only a process that has the log open writes these files.

- An anchor moves forward only after the position is durable, so a crash never leads to entries that are gone.
- No position is above the next index. Positions move back before a truncation, and when a log that has lost its tail is
  opened. Otherwise a consumer would skip the entries that reuse those indexes.
- A consumer whose file is corrupt, or missing although the manifest names it, begins at the first retained entry. So
  does one whose position is below that entry, which only an outdated file or a repair explains.
"""
import _thread
import errno
import os
import re
from collections.abc import Callable
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk, uninterrupted
from kudu_storage.common.arguments import text
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.errors import DiskError, InvalidArgument, NotFound
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.anchors import Anchor, AnchorRegistry
from kudu_storage.wal.log_files import listed_names, record_format
from kudu_storage.wal.log_recovery import sync_file
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.manifest import read_log_manifest, record_consumers, record_dropped_consumer, recorded_consumers
from kudu_storage.wal.number_file import NumberFile

_PREFIX: Final = kinds.CONSUMER.name.removesuffix("*")
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}")


class ConsumerLag(NamedTuple):
    """How far a consumer is behind.

    Attributes:
        position: The index of the first entry that it has not committed.
        lag: The number of entries from there to the log's end.
    """

    position: int
    lag: int


def consumer_path(directory: str, name: str) -> str:
    """Return the path of a consumer's file. Raises InvalidArgument or WrongType for an invalid name."""
    if not _NAME.fullmatch(text(name, "a consumer's name")):
        raise InvalidArgument(f"{name!r:.80} is not a valid name for a consumer",
                              advice="at most 32 ASCII letters, digits, underscores, dashes and dots")
    return os.path.join(directory, _PREFIX + name)


def consumer_file(directory: str, name: str) -> NumberFile:
    """Read a consumer's file, which may be missing. Raises DiskError."""
    return NumberFile(consumer_path(directory, name))


def consumer_names(directory: str) -> list[str]:
    """Return the sorted names of a log's consumers, also of those whose files are lost. Raises DiskError."""
    with disk_errors("cannot read the log's directory", directory):
        files = {*os.listdir(directory), *(() if read_log_manifest(directory) else listed_names(directory))}
    names = {name.removeprefix(_PREFIX) for name in files if name.startswith(_PREFIX)}
    return sorted(filter(_NAME.fullmatch, names | recorded_consumers(directory)))


def consumer_files(directory: str) -> dict[str, NumberFile]:
    """Read the files of a log's consumers, by name. Raises DiskError."""
    return {name: consumer_file(directory, name) for name in consumer_names(directory)}


def lags_of(files: dict[str, NumberFile], first_index: int, last_index: int) -> dict[str, ConsumerLag]:
    positions = {name: file.number or first_index for name, file in files.items()}
    return {name: ConsumerLag(position, max(last_index + 1 - position, 0)) for name, position in positions.items()}


def recover_position(file: NumberFile, position: int, disk: Disk) -> None:
    """Correct a position while the log is recovered, which must succeed on a full disk. Raises DiskError.

    Without space the file is emptied. Its consumer may then begin at the first retained entry, and skips none.
    """
    try:
        file.write(position, disk)
    except DiskError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        if file.number:
            file.clear(disk)
        file.number = position


def warn_of_lost_position(file: NumberFile) -> None:
    warn(f"{file.path} is missing or has no intact position in the log, so its consumer begins at the first retained "
         "entry; drop_consumer() removes a consumer")


def remove_consumer(directory: str, name: str, disk: Disk) -> None:
    """Durably remove a consumer, whose file may be missing. Raises DiskError."""
    record_dropped_consumer(directory, name, disk)
    if exists(path := consumer_path(directory, name), follow_symlinks=False):
        disk.unlink(path)
    disk.sync_dir(directory)
    record_format(directory, disk)


class ConsumerPositions:
    """The consumers of an open log. It is thread-safe."""

    def __init__(self, directory: str, anchors: AnchorRegistry, disk: Disk, first_index: int, next_index: int) -> None:
        self._directory, self._registry, self._disk = directory, anchors, disk
        self._lock = _thread.RLock()
        self._files = consumer_files(directory)
        self._anchors: dict[str, Anchor] = {}
        self._uncertain: set[str] = set()       # A commit has failed, so the file may hold a higher position.
        for name, file in self._files.items():
            if file.number < first_index:
                warn_of_lost_position(file)
                recover_position(file, first_index, disk)
            elif file.highest > next_index:
                recover_position(file, min(file.number, next_index), disk)
            else:
                sync_file(file.path, disk)      # A process may have died between the write and the sync (W8).
            self._anchors[name] = anchors.register(max(file.number, first_index), f"consumer {name}")
        if self._files:
            disk.sync_dir(directory)
            record_consumers(directory, self._files, disk)

    def files(self) -> dict[str, NumberFile]:
        return self._files.copy()

    def position(self, name: str, from_index: int | None, start_index: Callable[[int | None], int]) -> int:
        """Return a consumer's position. A new one begins at `start_index(from_index)`, while log GC cannot run."""
        with uninterrupted, self._lock:
            if name not in self._files:
                file, position = consumer_file(self._directory, name), start_index(from_index)
                file.write(position, self._disk)
                self._anchors[name] = self._registry.register(position, f"consumer {name}")
                self._files[name] = file
                record_consumers(self._directory, self._files, self._disk)
                record_format(self._directory, self._disk)
            elif not exists(self._files[name].path):        # Its readers need the file to take turns.
                file = consumer_file(self._directory, name)
                file.write(self._files[name].number, self._disk)
                self._files[name] = file
            return self._files[name].number

    def commit(self, name: str, position: int, is_current: Callable[[], bool]) -> bool:
        """Durably move a position forward. Returns False, and does nothing, unless `is_current()`.

        That is asked where no truncation can move the position back, and where close() waits.
        """
        with uninterrupted, self._lock:
            if not is_current():
                return False
            file = self._file(name)
            if position > file.number:
                self._uncertain.add(name)
                file.write(position, self._disk)
                self._uncertain.discard(name)
                self._anchors[name].move_to(max(position, self._anchors[name].index))
            return True

    def reset(self, name: str, position: int) -> None:
        """Durably set a position. Until then its anchor keeps the entries for both. Raises NotFound, DiskError."""
        with uninterrupted, self._lock:
            file, anchor = self._file(name), self._anchors[name]
            anchor.move_to(min(anchor.index, position))
            self._uncertain.add(name)
            file.write(position, self._disk)
            self._uncertain.discard(name)
            anchor.move_to(position)

    def move_back(self, next_index: int) -> None:
        """Durably lower the positions above `next_index`."""
        with self._lock:
            for name, file in self._files.items():
                if file.highest > next_index or name in self._uncertain:
                    self._anchors[name].move_to(min(self._anchors[name].index, next_index))
                    file.write(min(file.number, next_index), self._disk)

    def drop(self, name: str) -> None:
        """Durably remove a consumer. Raises NotFound or DiskError."""
        with uninterrupted, self._lock:
            self._file(name)
            remove_consumer(self._directory, name, self._disk)
            del self._files[name]
            self._anchors.pop(name).release()

    def wait_for_commits(self) -> None:
        """Return when no commit that began earlier is still writing."""
        with self._lock:
            pass

    def _file(self, name: str) -> NumberFile:
        if name not in self._files:
            raise NotFound(f"the log has no consumer named {name!r}", path=self._directory,
                           advice=", ".join(self._files) or None)
        return self._files[name]
