"""The lifecycle of a server in this process: it is started once and shut down in order. Runs on one event loop."""
import asyncio
from abc import ABC, abstractmethod
from contextlib import AsyncExitStack, suppress
from typing import Any, Self

from consensus.transport.addresses import join_address
from kudu_servers.base.process_memory import ProcessMemory
from kudu_servers.base.server import ServerBase
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.errors import InvalidArgument


class Server(ABC):
    """Base class of `TabletServer` and `Master`."""

    def __init__(self, base: ServerBase) -> None:
        self._base = base
        self.flags = base.flags
        """The server's flags, indexed by name."""
        self.failure: Exception | None = None
        """The fatal error that the server has hit, or None."""
        self.should_stop = asyncio.Event()
        """An event that is set on a fatal error. The owner must still call `stop()`."""
        self._parts = AsyncExitStack()
        self._starting: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None

    @property
    def uuid(self) -> str:
        """The server's permanent UUID. Available after `start()`."""
        return self._base.uuid

    @property
    def address(self) -> str:
        """The advertised RPC address, as `host:port`. Available after `start()`."""
        return join_address(*self._base.advertised[0])

    @property
    def pages_url(self) -> str | None:
        """The URL of the server's web pages, or None if it serves none. Available after `start()`."""
        return self._base.web.url

    @property
    @abstractmethod
    def has_bootstrapped(self) -> bool:
        """Whether each replica that the server found at its start runs or has failed. Available after `start()`."""

    def why_not_ready(self) -> str | None:
        """Return why the server cannot serve clients now, or None if it can. The page `/readyz` shows this."""
        if self._stopping is not None or self.should_stop.is_set():
            return "the server is stopping"
        if self._starting is None or not self._starting.done():
            return "the server has not started yet"
        return self._why_not_serving() or self._base.space.shortage

    @abstractmethod
    def _why_not_serving(self) -> str | None:
        """The part of `why_not_ready()` that is particular to masters or to tablet servers."""

    def own_process(self) -> None:
        """Declare that the process runs nothing but this server, as it does under the `run` commands.

        The memory limit then covers the whole process, and the server tunes malloc. Call it before `start()`, and
        before the process starts a thread.
        """
        with suppress(OSError):     # without /proc, the limit covers only unflushed rows and the block cache
            self._base.memory.process = ProcessMemory()

    def reload_files(self) -> None:
        """Start reloading the files that the server watches, as SIGHUP does under the `run` commands."""
        self._base.reloader.request()

    def pages(self) -> Any:
        """Return the web pages and metrics as an ASGI app, which another app can mount.

        It works under any prefix, in the server's event loop or another asyncio loop.

        Raises:
            InvalidArgument: The server has not been started.
            MissingExtra: The extra `pages` is not installed.
        """
        self._base.web.require_app_possible()
        return self._make_pages()

    @abstractmethod
    def _make_pages(self) -> Any:
        """Import the pages' libraries and build the app. May be called from any thread."""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start the server, and return once it listens for RPCs. `async with` calls this.

        Raises:
            DirectoryLocked: Another server or tool has one of the directories open.
            ConnectionLost: The server cannot bind to its address.
            InvalidArgument: The server was started before, or a directory does not belong to it.
            DiskError: A directory cannot be read or written.
        """
        if self._starting is not None or self._stopping is not None:
            raise InvalidArgument("a server can be started only once",
                                  advice=f"a new {type(self).__name__} with the same flags")
        self._starting = start_task(self._start())
        try:
            await shielded(self._starting)    # a thread that is locking the directories cannot be cancelled
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Shut the server down, and return once its directories and ports are released.

        Rows in memory are not flushed. The next start replays them from the WAL.
        """
        self._stopping = self._stopping or start_task(self._stop())
        await shielded(self._stopping)

    async def _stop(self) -> None:
        if self._starting is not None:
            await asyncio.wait([self._starting])
        await self._parts.aclose()

    @abstractmethod
    async def _start(self) -> None:
        """Start the server's components, and push their cleanup onto `_parts`."""

    def check_directories(self) -> None:
        """Raise the error of a data directory that has failed. The server uses that one again only after a restart."""
        for directory in self._base.tenant.directories:
            if directory.failure is not None:
                raise directory.failure

    def _give_up(self, error: Exception) -> None:
        self.failure = error
        self.should_stop.set()
