"""A guest's iterators over a shared tablet's log. They keep their place themselves, so they continue with any owner."""
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, Protocol, Self

from kudu_storage._native.wal import Entry, seconds_of
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.embedded.shared.call import GuestCall
from kudu_storage.embedded.shared.link import OwnerLink
from kudu_storage.errors import InvalidArgument, LogClosed, NotYetWritten
from kudu_storage.wal.abandoned import waiting_thread

_WAIT_SLICE_S: Final = 1.0      # The owner's thread that waits for a reader ends at most so long after the reader.


class _LinkedLog(Protocol):
    @property
    def _link(self) -> OwnerLink[Any]: ...


def read_entries(log: _LinkedLog, from_index: int | None, max_bytes: int | None) -> Iterator[Entry]:
    """Like Log.read(). The first part is read at once, so that a wrong index is refused by this call."""
    def parts(entries: list[Entry], left_bytes: float) -> Iterator[Entry]:
        while entries:
            yield from entries
            last = entries[-1]
            left_bytes -= sum(map(len, entries))
            if last.index == end or left_bytes <= 0:
                return
            entries = log._link.call("read", last.index + 1, (last.index, last.timestamp), end,
                                     None if max_bytes is None else int(left_bytes), 0)[2]

    _, end, first_part = log._link.call("read", from_index, None, None, max_bytes, 0)
    return parts(first_part, math.inf if max_bytes is None else max_bytes)


class GuestFollower(Iterator[Entry], AsyncIterator[Entry]):
    """What `tail()` returns in a guest. Use it from one thread or task at a time."""

    def __init__(self, log: _LinkedLog, from_index: int | None, timeout: Duration | None) -> None:
        self._log: _LinkedLog | None = log       # None once it has ended
        self._index = from_index
        self._after: tuple[int, int] | None = None      # the index and timestamp of the entry that was read last
        self._timeout = seconds_of(timeout)
        self._part: deque[Entry] = deque()
        self._has_begun = False
        self._is_awaited = False
        self._pacer = Pacer()

    def begin_after(self, index: int, timestamp: int) -> Self:
        self._index, self._after = index + 1, (index, timestamp)
        return self

    def close(self) -> None:
        """Release the log. Further iteration ends at once."""
        self._log = None
        self._part.clear()

    async def aclose(self) -> None:
        self.close()

    def __next__(self) -> Entry:
        if not self._part:
            with waiting_thread(for_ever=self._timeout is None) as thread, limited(self._timeout):
                for call in self._requests():
                    call.wait()
                    if thread.is_abandoned():
                        break
        if not self._part:
            self.close()
            raise StopIteration
        return self._part.popleft()

    async def __anext__(self) -> Entry:
        if self._is_awaited:
            raise InvalidArgument("another task is already awaiting the next entry of this reader",
                                  advice="a separate tail() for each task")
        self._is_awaited = True
        try:
            if self._pacer.is_due():
                running_loop()
                await self._pacer.pause()
            if not self._part:
                with limited(self._timeout):
                    for call in self._requests():
                        await call.settled()
        finally:
            self._is_awaited = False
        if not self._part:
            self.close()
            raise StopAsyncIteration
        return self._part.popleft()

    def _requests(self) -> Iterator[GuestCall]:
        """Yield requests for the caller to wait for, until there are entries, the time is up or the log is closed."""
        until = math.inf if self._timeout is None else time.monotonic() + self._timeout
        while (log := self._log) is not None:
            wait_s = min(max(until - time.monotonic(), 0), _WAIT_SLICE_S)
            try:
                call = log._link.submit("read", self._index, self._after, None, None, wait_s)
                yield call
                self._take(*call.result())
            except LogClosed:
                if self._has_begun:
                    return
                raise
            except NotYetWritten:
                if not self._has_begun or self._after is not None or wait_s == 0:
                    raise
                # The log was truncated below a reader that has returned nothing, and may grow again.
                yield (last := log._link.submit("log", "last", (), {}))
                yield log._link.submit("read", last.result().index + 1, None, None, 1, wait_s)
            if self._part or wait_s < _WAIT_SLICE_S:
                return

    def _take(self, first_index: int, _: int, entries: list[Any]) -> None:
        self._has_begun, self._index = True, first_index + len(entries)
        if entries:
            self._after = entries[-1].index, entries[-1].timestamp
            self._part.extend(entries)
