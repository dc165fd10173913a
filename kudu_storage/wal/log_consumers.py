"""The methods of `Log` for durable consumers: the public ones, and those that a Consumer calls.

An entry is identified by its index and its timestamp, so a commit is refused if a truncation has replaced the entry.
"""
from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING

from kudu_storage._native.wal.entries import Entry
from kudu_storage._native.wal.writer import LogWriter
from kudu_storage.background.blocking import withdrawable
from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import Collected, LogLocked, NotYetWritten
from kudu_storage.wal.consumer import Consumer, take_turn
from kudu_storage.wal.consumer_positions import ConsumerLag, ConsumerPositions, consumer_path, lags_of
from kudu_storage.wal.log_reader import LogReading
from kudu_storage.wal.readable_log import ReadableLog
from kudu_storage.wal.tail_reader import LogFollower


class LogConsumers(ReadableLog):
    """A base class of Log, whose attributes it uses."""

    _consumers: ConsumerPositions
    _mutex: threading.RLock
    _reading: LogReading

    if TYPE_CHECKING:
        _writer: LogWriter

        def get(self, index: int) -> Entry: ...

        def tail(self, from_index: int | None = None, timeout: Duration | None = None) -> LogFollower: ...

        def _require_directory(self) -> None: ...

    def consumer(self, name: str, *, from_index: int | None = None, timeout: Duration | None = None) -> Consumer:
        """Return an iterator like `tail()` that begins after the last entry committed under this name.

        A consumer is stored when it is first asked for. From then on log GC keeps its uncommitted entries, also while
        nothing reads them and after a restart, until `drop_consumer()`.

        Args:
            name: At most 32 ASCII letters, digits, underscores, dashes and dots.
            from_index: Where a new consumer begins. By default, that is the first retained entry. It does not move an
                existing one; `reset_consumer()` does.
            timeout: Seconds to wait for the turn to read, or for the next entry; None means no limit. A loop ends
                without an error when it expires, and another loop continues where that one ended.

        Raises:
            WaitTimeout: In an event loop, it would wait for a stopped process. Use `aconsumer()` there.
        """
        return Consumer(self, name, from_index, timeout)

    async def aconsumer(self, name: str, *, from_index: int | None = None, timeout: Duration | None = None) -> Consumer:
        """Like `consumer()`, but without blocking the event loop while the consumer is stored or looked up."""
        return await withdrawable(lambda: self.consumer(name, from_index=from_index, timeout=timeout))

    def consumers(self) -> dict[str, ConsumerLag]:
        """Return the position and the lag of each consumer, by name."""
        return lags_of(self._consumers.files(), self.first_index, self._writer.written_index)

    def drop_consumer(self, name: str) -> None:
        """Forget a consumer, so that log GC may remove its entries.

        Raises:
            NotFound: There is no such consumer.
            LogLocked: The consumer is being read. Close it first.
        """
        with self._idle_consumer(name):
            self._consumers.drop(name)

    def reset_consumer(self, name: str, index: int) -> None:
        """Durably move a consumer back or ahead, so that its next reader begins at `index`.

        Raises:
            Collected, NotYetWritten: The index is below the first retained entry, or above the next one.
            NotFound, LogLocked: As for `drop_consumer()`.
        """
        index = whole_number(index, "the index of an entry")
        with self._idle_consumer(name):
            self._consumers.reset(name, self._start(index, self._writer.written_index))

    @contextlib.contextmanager
    def _idle_consumer(self, name: str) -> Iterator[None]:
        """Within the block, nothing reads the consumer, and neither log GC nor a truncation runs."""
        self._require_open()
        path = consumer_path(self._path, name)
        with self._mutex:
            self._require_open()
            self._require_directory()
            turn = take_turn(path) if os.path.exists(path) else contextlib.nullcontext()
            if turn is None:
                raise LogLocked(f"consumer {name} is being read", path=self._path, advice="close its reader first")
            with turn:
                yield

    def _holder_pid(self) -> int | None:
        """Return the other process that a look at the log's segments or consumers would wait for."""
        return None

    def _consumer_position(self, name: str, from_index: int | None) -> int:
        self._require_open()
        with self._mutex:
            self._require_open()
            self._require_directory()
            return self._consumers.position(name, lambda: self._start(from_index, self._writer.written_index))

    def _commit_consumer(self, name: str, index: int, timestamp: int) -> None:
        def is_current() -> bool:
            self._require_open()
            self._require_directory()
            return self._reading.truncations.count == count

        while True:
            count = self._require_entry(index, timestamp)
            if self._consumers.commit(name, index + 1, is_current):
                return

    def _tail_after(self, index: int, timestamp: int, timeout: Duration | None) -> LogFollower:
        return self.tail(None, timeout).begin_after(index, self._require_entry(index, timestamp))

    def _require_entry(self, index: int, timestamp: int) -> int:
        """Raise NotYetWritten if an entry that was read has been truncated since. Returns the number of truncations."""
        self._require_open()
        with self._mutex, contextlib.suppress(Collected):       # No truncation is in progress.
            count = self._reading.truncations.count
            if index > self._writer.written_index or self.get(index).timestamp != timestamp:
                raise NotYetWritten(f"entry {index} was truncated or replaced after it was read", path=self._path,
                                    advice="read again from the consumer's position")
        return count
