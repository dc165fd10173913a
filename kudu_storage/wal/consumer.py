"""Consumer: tails a log from a stored position, and takes turns with the other readers of its name.

The turn is a lock on the consumer's file, so it ends with the process that holds it. The position is read only once the
lock is held, because the previous reader may commit until then. If the file is lost, a second reader can begin on
a new one, and the first gives way at its next commit.
"""
import contextlib
import fcntl
import math
import os
import time
from collections.abc import AsyncIterator, Iterator
from typing import Final, Protocol, Self

from kudu_storage._native.base import LockFile
from kudu_storage._native.wal import Entry, seconds_of
from kudu_storage.common.background.blocking import withdrawable
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.errors import DiskError, InvalidArgument, LogClosed, NotFound, NotYetWritten, WrongType
from kudu_storage.wal.asyncio_support import sleep
from kudu_storage.wal.consumer_positions import consumer_names, consumer_path
from kudu_storage.wal.stopped_waits import unless_stopped

# How often a reader that waits for its turn tries the lock. A blocking flock() could be neither cancelled nor timed.
_POLL_S: Final = 0.1


class Follower(Protocol):
    def __next__(self) -> Entry: ...

    async def __anext__(self) -> Entry: ...


class ConsumedLog(Protocol):
    """What a consumer needs of its log."""

    _path: str

    @property
    def _closed(self) -> bool: ...

    def tail(self, from_index: int | None = None, timeout: Duration | None = None) -> Follower: ...

    def _tail_after(self, index: int, timestamp: int, timeout: Duration | None) -> Follower: ...

    def _holder_pid(self) -> int | None: ...

    def _consumer_position(self, name: str, from_index: int | None) -> int: ...

    def _commit_consumer(self, name: str, index: int, timestamp: int) -> None: ...


class Consumer(Iterator[Entry], AsyncIterator[Entry]):
    """The iterator that `Log.consumer()` returns, for `for` and `async for`. Use it from one thread or task at a time.

    Its first step waits until no other consumer of this name is reading, in any process. It keeps that turn until it is
    closed or its process ends. It is a context manager.
    """

    def __init__(self, log: ConsumedLog, name: str, from_index: int | None, timeout: Duration | None) -> None:
        self._path = consumer_path(log._path, name)
        self._timeout = seconds_of(timeout)
        self.name = name
        """The consumer's name."""
        self._log: ConsumedLog | None = log     # None once it is closed
        self._turn: LockFile | None = None
        self._follower: Follower | None = None
        self._last: tuple[int, int] | None = None       # the index and timestamp of the entry that was returned last
        self._store_position(log, from_index)

    def _store_position(self, log: ConsumedLog, from_index: int | None) -> None:
        """Create the consumer's file, unless it exists."""
        with limited(self._timeout):
            unless_stopped(lambda: log._consumer_position(self.name, from_index), log._holder_pid, log._path,
                           advice="await log.aconsumer()")

    def commit(self, entry: Entry | None = None) -> None:
        """Durably record that all entries up to `entry` are processed. By default, that is the one returned last.

        Entries that are not committed are returned again to the next reader. The position never moves back.

        Raises:
            NotYetWritten: The entry was truncated since it was read.
            InvalidArgument: The consumer is closed, or has not returned the entry yet.
            DiskError: The position may or may not have been stored. Commit again.
            LogClosed: The log is closed.
        """
        if entry is not None and not isinstance(entry, Entry):
            raise WrongType(f"commit() takes an entry of the log, not {type(entry).__name__}")
        if self._log is None:
            raise InvalidArgument(f"consumer {self.name} is closed")
        self._require_own()
        last = self._last
        if entry is not None:
            if last is None or entry.index > last[0]:
                raise InvalidArgument(f"consumer {self.name} has not returned entry {entry.index}")
            last = entry.index, entry.timestamp
        if last is not None:
            self._log._commit_consumer(self.name, *last)
            self._renew_turn()

    async def acommit(self, entry: Entry | None = None) -> None:
        """Like `commit()`, but without blocking the event loop."""
        await withdrawable(lambda: self.commit(entry))

    def close(self) -> None:
        """Let another reader take over. This does not commit, and the log keeps the consumer's entries."""
        self._log = self._follower = None
        if self._turn is not None:
            self._turn.close()

    # -- reading -------------------------------------------------------------------------------------------------------
    def __next__(self) -> Entry:
        if self._follower is None:
            for pause_s in self._pauses():
                time.sleep(pause_s)
        try:
            follower = self._follower = self._follower or self._follow()
            if follower is None:
                raise StopIteration
            return self._returned(next(follower))
        except (StopIteration, NotYetWritten) as ending:
            self._ended(ending)
            raise

    async def __anext__(self) -> Entry:
        if self._follower is None:
            for pause_s in self._pauses():
                await sleep(pause_s)
        try:
            follower = self._follower = self._follower or await withdrawable(self._follow)
            if follower is None:
                raise StopAsyncIteration
            return self._returned(await anext(follower))
        except (StopAsyncIteration, NotYetWritten) as ending:
            self._ended(ending)
            raise

    def _returned(self, entry: Entry) -> Entry:
        self._require_own()
        self._last = entry.index, entry.timestamp
        return entry

    def _ended(self, ending: Exception) -> None:
        """Another loop continues after the last entry, or after a truncation at the stored position."""
        self._follower = None
        if isinstance(ending, NotYetWritten):
            self._last = None

    def _follow(self) -> Follower | None:
        log = self._log
        if log is None or log._closed or self._turn is None:
            return None
        self._require_own()
        with limited(self._timeout):
            if self._last is None:
                return log.tail(log._consumer_position(self.name, None), self._timeout)
            return log._tail_after(*self._last, self._timeout)

    # -- taking turns --------------------------------------------------------------------------------------------------
    def _pauses(self) -> Iterator[float]:
        """Yield the times to sleep until it is this reader's turn, the timeout has expired or the log is closed."""
        until = math.inf if self._timeout is None else time.monotonic() + self._timeout
        while self._turn is None and self._log is not None and not self._log._closed:
            self._turn = self._take_turn(self._log)
            left_s = until - time.monotonic()
            if self._turn is not None or left_s <= 0:
                return
            yield min(left_s, _POLL_S)

    def _take_turn(self, log: ConsumedLog) -> LockFile | None:
        try:
            return take_turn(self._path)
        except NotFound:
            if not os.path.isdir(log._path) or self.name not in consumer_names(log._path):
                raise
        self._store_position(log, None)     # The file is lost (consumer_positions.py).
        return take_turn(self._path)

    def _renew_turn(self) -> None:
        """The lock on a file that was replaced excludes no reader, so lock the new one, or else wait for it again."""
        with contextlib.suppress(OSError, NotFound):        # The next commit looks again.
            if (held := self._turn) is None or os.path.samestat(os.fstat(held.fd), os.stat(self._path)):
                return
            self._turn = take_turn(self._path)
            held.close()
            if self._turn is None:
                self._follower = self._last = None
            elif self._log is None:     # It was closed after a cancelled acommit().
                self._turn.close()

    def _require_own(self) -> None:
        if self._turn is not None and self._turn.fd < 0 and self._log is not None:
            raise LogClosed(f"consumer {self.name} was reading before a fork, and belongs to the parent process",
                            advice="call consumer() in the process that reads")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def take_turn(path: str) -> LockFile | None:
    """Lock a consumer's file. Returns None if a reader holds it. Raises NotFound or DiskError."""
    try:
        turn = LockFile(path, os.O_RDWR)
    except FileNotFoundError:
        raise NotFound("the consumer does not exist, or was dropped", path=path) from None
    except OSError as error:
        raise DiskError(f"cannot open the consumer's file: {error.strerror}", path=path) from error
    try:
        fcntl.flock(turn.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.fstat(turn.fd).st_nlink:      # Otherwise it was dropped after it was opened here.
            return turn
    except BlockingIOError:
        pass
    turn.close()
    return None
