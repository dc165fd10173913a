"""The iterator that `changes()` returns, for sources whose methods block."""
import math
import threading
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Any, Final, NoReturn, Self

from kudu_storage.common.arguments import seconds
from kudu_storage.common.background.blocking import in_thread, withdrawable
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.errors import InvalidArgument, WaitTimeout, WrongType
from kudu_storage.table.changes.events import Event
from kudu_storage.table.changes.rounds import Rounds

# How often a stream without changes yields a checkpoint, so that the stored one does not expire.
IDLE_CHECKPOINT_S: Final = 5.0


class ChangeStream:
    """The events of a table, for `for` and `async for`. Use it as a context manager, or call close().

    An error, Ctrl-C or a cancellation loses no event: the next call continues. `async for` waits in a thread.
    """

    def __init__(self, rounds: Rounds) -> None:
        self._rounds = rounds
        # Waiting streams would fill the event loop's own executor. This one starts its thread at the first `async for`.
        self._executor = futures.ThreadPoolExecutor(1, "kudu change stream")
        self._lock = threading.RLock()      # held during a step
        self._is_closed = False
        self._pacer = Pacer()

    def _step(self) -> None:
        """Make some progress, which may queue events. A wait for changes ends after about a second."""
        raise NotImplementedError

    def _release(self) -> None:
        """End the scans in progress."""
        raise NotImplementedError

    @property
    def _needs_step(self) -> bool:
        return not (self._rounds.events or self._rounds.has_ended or self._is_closed)

    def _step_if_needed(self) -> None:
        with self._lock:
            if self._needs_step:
                self._step()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        while self._needs_step:
            self._step_if_needed()
        if self._is_closed or not self._rounds.events:
            raise StopIteration
        return self._rounds.events.popleft()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if self._pacer.is_due():
            running_loop()
            await self._pacer.pause()
        while self._needs_step:
            try:        # A step goes on after a cancellation, because the next call needs its events.
                await withdrawable(self._step_if_needed, executor=self._executor, is_given_up=lambda: self._is_closed)
            except WaitTimeout:
                if not self._is_closed:
                    raise
        if self._is_closed or not self._rounds.events:
            raise StopAsyncIteration
        return self._rounds.events.popleft()

    def close(self) -> None:
        """End the stream. Any thread may call this; a loop that waits for the next event then ends too."""
        self._is_closed = True
        with self._lock:
            self._release()
        self._executor.shutdown(wait=False)

    async def aclose(self) -> None:
        """Like close(), without blocking the event loop."""
        if not self._is_closed:
            self._is_closed = True
            await in_thread(self.close, executor=self._executor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __reduce__(self) -> NoReturn:
        raise WrongType("a change stream cannot be pickled or copied", advice="send its last checkpoint instead")


def positive_seconds(value: Any, what: str) -> float:
    """Validate a duration. Raises InvalidArgument or WrongType."""
    number = seconds(value, what)
    if number is None or not 0 < number < math.inf:
        raise InvalidArgument(f"{what} must be a positive number of seconds, not {value!r}")
    return number
