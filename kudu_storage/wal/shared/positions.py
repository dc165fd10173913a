"""The positions of a shared log's consumers. Any process may write their files, so each use reads them again.

The invariants are those of wal/consumer_positions.py. The holder of a consumer's turn is the only one that commits.
"""
import contextlib
from collections.abc import Callable

from kudu_storage._native.base import Disk
from kudu_storage.errors import NotFound
from kudu_storage.wal.consumer_positions import (
    consumer_file,
    consumer_files,
    consumer_names,
    recover_position,
    remove_consumer,
    warn_of_lost_position,
)
from kudu_storage.wal.log_files import record_format
from kudu_storage.wal.log_recovery import sync_file
from kudu_storage.wal.manifest import record_consumers
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.shared.layout import Lock
from kudu_storage.wal.shared.locks import Locks


class SharedPositions:
    """It has the methods of ConsumerPositions, and is thread-safe."""

    def __init__(self, directory: str, disk: Disk, locks: Locks) -> None:
        self._directory, self._disk, self._locks = directory, disk, locks
        self._uncertain: set[str] = set()       # A commit has failed, so the file may not be durable.

    def files(self) -> dict[str, NumberFile]:
        return consumer_files(self._directory)

    def position(self, name: str, from_index: int | None, start_index: Callable[[int | None], int]) -> int:
        if (file := consumer_file(self._directory, name)).number:
            self._make_durable(file)
            return file.number
        with self._locks.holding(Lock.RETENTION):
            if not (file := consumer_file(self._directory, name)).number:
                if is_lost := name in consumer_names(self._directory):
                    warn_of_lost_position(file)
                file.write(start_index(None if is_lost else from_index), self._disk)
                record_consumers(self._directory, [name], self._disk)
                record_format(self._directory, self._disk)
            return file.number

    def commit(self, name: str, position: int, is_current: Callable[[], bool]) -> bool:
        with self._locks.holding(Lock.POSITIONS, is_shared=True):
            if not is_current():
                return False
            file = self._existing(name)
            if position > file.number or name in self._uncertain:
                self._uncertain.add(name)
                file.write(max(position, file.number), self._disk)
                self._uncertain.discard(name)
            return True

    def reset(self, name: str, position: int) -> None:
        """This and drop() need the lock RETENTION."""
        self._existing(name).write(position, self._disk)

    def drop(self, name: str) -> None:
        self._existing(name)
        remove_consumer(self._directory, name, self._disk)

    def move_back(self, next_index: int, write: Callable[[NumberFile, int, Disk], None] = NumberFile.write) -> None:
        """A failed commit may still reach the disk, but its position is in the page cache too."""
        if any(file.highest > next_index for file in self.files().values()):
            with self._locks.holding(Lock.POSITIONS):
                for file in self.files().values():
                    if file.highest > next_index:
                        write(file, min(file.number, next_index), self._disk)

    def move_up(self, first_index: int) -> None:
        """Correct the positions below the first entry, while no process has the log open."""
        for file in self.files().values():
            if 0 < file.number < first_index:
                warn_of_lost_position(file)
                recover_position(file, first_index, self._disk)

    def record(self) -> None:
        """Name all consumers in a manifest that may be new. It needs the lock RETENTION."""
        record_consumers(self._directory, consumer_names(self._directory), self._disk)

    def make_durable(self) -> None:
        """Sync the positions that were read before, since log GC is about to rely on them."""
        stored = {name: file for name, file in self.files().items() if file.number}
        for file in stored.values():
            sync_file(file.path, self._disk)
        record_consumers(self._directory, stored, self._disk)       # Release 0.5 has recorded none.

    def _make_durable(self, file: NumberFile) -> None:
        """Its writer may have died before the sync."""
        with contextlib.suppress(FileNotFoundError):
            sync_file(file.path, self._disk)
        self._disk.sync_dir(self._directory)

    def _existing(self, name: str) -> NumberFile:
        if not (file := consumer_file(self._directory, name)).number and name not in consumer_names(self._directory):
            raise NotFound(f"the log has no consumer named {name!r}", path=self._directory,
                           advice=", ".join(self.files()) or None)
        return file
