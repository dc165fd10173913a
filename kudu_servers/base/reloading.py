"""Reloads files that an operator replaces while the server runs, such as certificates.

- A reload that fails changes nothing. It is retried until it succeeds, even if the files stay as they are.
- A change is loaded once the files have been the same for one interval, and the result is dropped if they change while
  they are read. A writer that does not pause is therefore never caught halfway.
The files are polled, because inotify misses changes on network file systems and swaps of a parent's symbolic link.
Runs on one loop's thread; an executor does the file I/O.
"""
import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import KuduStorageError

_INTERVAL_S: Final = 1.0
_RETRY_INTERVALS_MAX: Final = 60
type _Versions = list[tuple[int, ...] | None]
_log = logging.getLogger(__name__)


class Watch[Loaded]:
    """Files that are loaded together.

    Attributes:
        value: The result of the last successful load.
        failure: Why the last reload failed, or None if it succeeded.
    """

    def __init__(self, name: str, paths: Iterable[str | os.PathLike[str]], load: Callable[[], Loaded],
                 apply: Callable[[Loaded], None] | None) -> None:
        self.name, self.paths = name, [os.fspath(path) for path in paths]
        self.failure: str | None = None
        self._load, self._apply = load, apply
        self._requested = asyncio.Event()
        self._retry_intervals = self._intervals_left = 0

    async def open(self) -> None:
        self._seen = self._tried = await in_thread(self._versions)
        self._adopt(await in_thread(self._load))

    def request(self) -> None:
        """Reload now, whether or not the files have changed."""
        self._requested.set()

    async def run(self, interval_s: float) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval_s):
                    await self._requested.wait()
            is_requested = self._requested.is_set()
            self._requested.clear()
            try:
                if await self._is_due() or is_requested:
                    await self._reload()
            except Exception as error:      # whatever a parser raises for a bad file, the next file may be good
                self._note_failure(error)

    async def _is_due(self) -> bool:
        self._intervals_left -= 1
        before, self._seen = self._seen, await in_thread(self._versions)
        should_retry = self.failure is not None and self._intervals_left <= 0
        return self._seen == before and (self._seen != self._tried or should_retry)

    async def _reload(self) -> None:
        self._tried = self._seen
        value = await in_thread(self._load)
        if await in_thread(self._versions) != self._tried:      # The files changed while they were read.
            self._tried = []
            return
        self._adopt(value)
        _log.info("reloaded %s from %s", self.name, ", ".join(self.paths))

    def _adopt(self, value: Loaded) -> None:
        if self._apply is not None:
            self._apply(value)
        self.value, self.failure, self._retry_intervals = value, None, 0

    def _note_failure(self, error: Exception) -> None:
        failure = str(error) or type(error).__name__
        if failure != self.failure:
            _log.error("cannot reload %s, so the last good version stays in use: %s", self.name, failure,
                       exc_info=None if isinstance(error, KuduStorageError | OSError) else error)
        self.failure = failure
        self._retry_intervals = self._intervals_left = min(2 * self._retry_intervals or 1, _RETRY_INTERVALS_MAX)

    def _versions(self) -> _Versions:
        return [_version(path) for path in self.paths]


class Reloader:
    """The watched files of a server. Each watch has its own task, so one that hangs does not delay the others."""

    def __init__(self, interval_s: float = _INTERVAL_S) -> None:
        self.watches: list[Watch[Any]] = []
        self._interval_s = interval_s
        self._tasks: list[asyncio.Task[None]] = []

    async def watch[Loaded](self, name: str, paths: Iterable[str | os.PathLike[str]], load: Callable[[], Loaded],
                            apply: Callable[[Loaded], None] | None = None) -> Watch[Loaded]:
        """Load files now, and again whenever one of them changes. Raises whatever the first load raises.

        Args:
            name: Identifies the files in logs and metrics. By convention it is the name of their main flag.
            paths: The files that `load` reads.
            load: Reads and validates the files in another thread, without changing the server's state.
            apply: Receives each result of `load`, including the first, on the loop's thread.
        """
        watch = Watch(name, paths, load, apply)
        await watch.open()
        if await in_thread(lambda: any(Path(path).is_fifo() for path in watch.paths)):
            return watch        # a pipe can be read only once
        self.watches.append(watch)
        self._tasks.append(start_task(watch.run(self._interval_s)))
        return watch

    def request(self) -> None:
        """Reload all files now, whether or not they have changed."""
        for watch in self.watches:
            watch.request()

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()


def _version(path: str) -> tuple[int, ...] | None:
    """The inode reveals a swapped link, and the change time a copy that preserved the modification time."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
