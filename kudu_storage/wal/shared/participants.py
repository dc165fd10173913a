"""The processes that have a shared log open. Each has a numbered record in the lock file (layout.py)."""
import fcntl
import os
import secrets
from collections.abc import Iterator
from typing import Any, NamedTuple

from kudu_storage._native.base import LockFile
from kudu_storage._native.wal import SharedPage
from kudu_storage.common.process.process_state import is_stopped
from kudu_storage.errors import LimitExceeded
from kudu_storage.fs.files.byte_locks import is_locked, set_lock
from kudu_storage.wal.lock_space import PARTICIPANT_BYTES, PARTICIPANTS_MAX, reserve_lock_space
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.shared.layout import Cell, Field, Lock, field_of
from kudu_storage.wal.shared.locks import holder_of, holder_text


class Participants:
    """This process's view of them. Raises OSError."""

    def __init__(self, directory: str) -> None:
        self._path = directory
        self._directory = LockFile(directory, os.O_RDONLY | os.O_DIRECTORY)
        self.id = secrets.randbits(62) + 1
        self.number = 0
        self.directory_inode = os.fstat(self._directory.fd).st_ino % (1 << 63)

    def has_others(self) -> bool:
        return is_locked(self._directory.fd, 0, PARTICIPANTS_MAX)

    def others(self, page: SharedPage) -> list[int]:
        """Return the numbers of the other processes that are alive."""
        return [number for number in range(page.load(Cell.PARTICIPANT_COUNT)) if is_locked(self._directory.fd, number)]

    def pids(self, page: SharedPage) -> list[int]:
        return sorted({page.load(field_of(number, Field.PID)) for number in [self.number, *self.others(page)]})

    def enter(self, page: SharedPage, fd: int) -> None:
        """Take a free record. The caller holds the lock JOINING. Raises LimitExceeded."""
        free = (number for number in range(PARTICIPANTS_MAX) if not is_locked(self._directory.fd, number))
        if (number := next(free, None)) is None:
            raise LimitExceeded(f"a shared log can be open at most {PARTICIPANTS_MAX} times at once", path=self._path)
        reserve_lock_space(fd, participant_count=number)
        os.pwrite(fd, bytes(PARTICIPANT_BYTES), field_of(number, Field.ID))      # This allocates it.
        page.store(field_of(number, Field.ID), self.id)
        page.store(field_of(number, Field.PID), os.getpid())
        page.store(Cell.PARTICIPANT_COUNT, max(page.load(Cell.PARTICIPANT_COUNT), number + 1))
        set_lock(fd, Lock.PRESENCE, fcntl.F_RDLCK)
        set_lock(self._directory.fd, number, fcntl.F_RDLCK)
        self.number = number

    def leave(self) -> bool:
        """Give up the record. Returns whether no other process has one."""
        set_lock(self._directory.fd, self.number, fcntl.F_UNLCK)
        return not self.has_others()

    def close(self) -> None:
        self._directory.close()


class LogStatus(NamedTuple):
    """The ids of the processes that have a log open, as each sees its own, and of the holders of its locks."""

    processes: list[int]
    holders: dict[Lock, int]

    @property
    def is_held_up(self) -> bool:
        return any(map(is_stopped, self.holders.values()))

    def lines(self) -> Iterator[str]:
        yield f"The log needs no owner. These processes have it open: {', '.join(map(str, self.processes))}."
        for lock, pid in self.holders.items():
            yield f"They may be waiting for {holder_text(pid, lock)}."

    def to_json(self) -> dict[str, Any]:
        return {"is_shared": True, "processes": self.processes,
                "locks": {lock.name.lower(): pid for lock, pid in self.holders.items()}}


def status_of(directory: str) -> LogStatus:
    """It takes no lock, and needs only the right to read. Raises OSError."""
    with LockFile(directory, os.O_RDONLY | os.O_DIRECTORY) as participants:
        if not is_locked(participants.fd, 0, PARTICIPANTS_MAX):
            return LogStatus([], {})
        with LockFile(os.path.join(directory, LOCK_NAME), os.O_RDONLY) as file:
            def cell(offset: int) -> int:
                return int.from_bytes(os.pread(file.fd, 8, offset), "little")

            numbers = [number for number in range(min(cell(Cell.PARTICIPANT_COUNT), PARTICIPANTS_MAX))
                       if is_locked(participants.fd, number)]
            return LogStatus(sorted({cell(field_of(number, Field.PID)) for number in numbers}),
                             {lock: holder_of(file.fd, lock) for lock in Lock
                              if lock < Lock.ARCHIVE and is_locked(file.fd, lock)})
