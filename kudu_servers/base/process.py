"""A server as a process in the foreground: its log, its limits, and signals.

SIGTERM and SIGINT shut it down gracefully. A second signal ends it at once, which its files survive like any crash.
SIGHUP reopens the log file, and reloads the files that the server watches. It is ignored while no loop runs.
"""
import asyncio
import contextlib
import gc
import logging
import logging.handlers
import os
import queue
import signal
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from kudu_servers.base.directories import parse_umask, restrict_permissions
from kudu_servers.base.event_loop import ServerLoop
from kudu_servers.base.flags import Flags
from kudu_servers.base.lifecycle import Server
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.descriptors import allow_descriptors
from kudu_storage.errors import DiskError
from kudu_storage.fs.ownership import check_owner
from kudu_storage.fs.roots import server_roots

_log = logging.getLogger(__name__)


# Tells systemd when a server with `Type=notify` has started, and what it is doing. See sd_notify(3).
# A start is complete once the server listens and has bootstrapped its replicas. It does not depend on other servers:
# otherwise `systemctl start` of a cluster's first master would wait for the second. Runs on the event loop.
_STARTING_POLL_S: Final = 0.05
_POLL_S: Final = 1.0


async def keep_systemd_informed(server: Server) -> None:
    """Report the state of a started server until cancelled. Returns at once if no service manager asks for it."""
    # The commands that the server runs must not speak for it.
    if not (path := os.environ.pop("NOTIFY_SOCKET", "")):
        return
    sent, has_started, has_warned = "", False, False
    while True:
        has_started = has_started or server.has_bootstrapped
        reason = server.why_not_ready()
        status = "Ready" if reason is None else f"Not ready: {' '.join(reason.split())}"
        if (message := "READY=1\n" * has_started + f"STATUS={status}") != sent:
            try:
                _send(path, message)
                sent = message
            except OSError as error:
                if not has_warned:
                    _log.warning("failed to notify systemd at %s, and will keep trying: %s", path, error)
                has_warned = True
        try:
            await asyncio.sleep(_POLL_S if has_started else _STARTING_POLL_S)
        except asyncio.CancelledError:
            with suppress(OSError):
                _send(path, "STATUS=Not ready: the server is stopping")
            raise


def _send(path: str, message: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message.encode(errors="backslashreplace"), "\0" + path[1:] if path.startswith("@") else path)


_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_LEVELS: Final = (logging.INFO, logging.WARNING, logging.ERROR, logging.CRITICAL)
_FORMAT: Final = "%(levelname).1s%(asctime)s.%(msecs)03d %(module)s] %(message)s"
_LOG_FILE_BYTES: Final = 100 * MIB
_LOG_FILES_KEPT: Final = 9
_OPEN_FILES_WANTED: Final = 8192        # a tablet takes a few, and so does each container of blocks
# They wait for disks: votes of many tablets are synced side by side, however few cores there are.
_EXECUTOR_THREADS: Final = 16
# Each RPC in flight has about ten objects. With Python's default, a burst of RPCs starts collections that free nothing.
_YOUNG_OBJECTS_MAX: Final = 5000
# Older generations are collected after this many collections of the next younger one. With Python's default of ten,
# deleted replicas and closed connections to peers would wait for hours.
_YOUNGER_COLLECTIONS_MAX: Final = 2


def run_until_signal(server: Server, flags: Flags, name: str) -> None:
    """Run a server in the main thread until a signal. `name` names the log file. Raises the server's fatal error."""
    os.umask(parse_umask(flags["umask"]))
    # Before the log file is created, which the service user must be able to open too.
    check_owner(server_roots(flags["fs_wal_dir"], flags.items_of("fs_data_dirs"), flags["fs_metadata_dir"]))
    server.own_process()
    writers = _writers(flags, name)
    with _logging(flags, writers):
        _raise_open_files_limit()
        gc.freeze()     # modules stay for good, so full collections need not look at them
        gc.set_threshold(_YOUNG_OBJECTS_MAX, _YOUNGER_COLLECTIONS_MAX, _YOUNGER_COLLECTIONS_MAX)
        with asyncio.Runner(loop_factory=ServerLoop) as runner:
            runner.run(_serve(server, writers))
        _log.info("the server has stopped")


async def _serve(server: Server, writers: list[logging.Handler]) -> None:
    loop, stopping = asyncio.get_running_loop(), server.should_stop
    loop.set_default_executor(ThreadPoolExecutor(_EXECUTOR_THREADS, "server"))

    def stop(received: signal.Signals) -> None:
        _log.info("received %s: stopping; a second signal exits immediately", received.name)
        stopping.set()
        for number in _SIGNALS:
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_DFL)

    def reload() -> None:
        for writer in writers:
            if isinstance(writer, _LogFile):
                writer.should_reopen = True
        _log.info("received SIGHUP: reopening the log and reloading files")
        server.reload_files()

    for number in _SIGNALS:
        loop.add_signal_handler(number, stop, number)
    with _handling_sighup(loop, reload):
        async with server:
            informing = start_task(keep_systemd_informed(server))
            await stopping.wait()
            informing.cancel()
    if server.failure is not None:
        raise server.failure


@contextlib.contextmanager
def _handling_sighup(loop: asyncio.AbstractEventLoop, handle: Callable[[], None]) -> Iterator[None]:
    """Unlike add_signal_handler(), this does not make the signal fatal again when the loop closes."""
    signal.signal(signal.SIGHUP, lambda *_: loop.call_soon_threadsafe(handle))
    signal.siginterrupt(signal.SIGHUP, False)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)


@contextlib.contextmanager
def _logging(flags: Flags, writers: list[logging.Handler]) -> Iterator[None]:
    """Set up logging. A thread writes the lines, so that a slow terminal or disk does not stall the event loop."""
    for writer in writers:
        writer.setFormatter(logging.Formatter(_FORMAT, "%Y%m%d %H:%M:%S"))
    records: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
    handler, listener = logging.handlers.QueueHandler(records), logging.handlers.QueueListener(records, *writers)
    root = logging.getLogger()
    flags.watch(lambda: root.setLevel(logging.DEBUG if flags["v"] else _LEVELS[flags["minloglevel"]]))
    logging.getLogger("uvicorn").setLevel(logging.WARNING)      # not a line for each scrape
    root.addHandler(handler)
    listener.start()
    try:
        yield
    finally:
        root.removeHandler(handler)
        listener.stop()
        for writer in writers:
            writer.close()


def _writers(flags: Flags, name: str) -> list[logging.Handler]:
    """The current value of --logtostderr decides which of them writes a line."""
    stderr = logging.StreamHandler()
    if not flags["log_dir"]:
        return [stderr]
    file = _file_writer(flags, name)
    stderr.addFilter(lambda _: flags["logtostderr"])
    file.addFilter(lambda _: not flags["logtostderr"])
    return [stderr, file]


class _LogFile(logging.handlers.RotatingFileHandler):
    """A log file that another program may rename. Any thread may set `should_reopen`; the writing thread acts on it."""

    should_reopen = False
    _has_warned = False

    def emit(self, record: logging.LogRecord) -> None:
        if self.should_reopen:
            self.should_reopen = False
            try:
                old, self.stream = self.stream, self._open()
                if old is not None:
                    old.close()
                self._has_warned = False
            except OSError as error:        # the file that is open gets this line, and the next line tries again
                if not self._has_warned:
                    _log.error("cannot reopen the log, so the old file stays in use: %s", error)
                self.should_reopen = self._has_warned = True
        super().emit(record)


def _file_writer(flags: Flags, name: str) -> logging.Handler:
    path = os.path.join(flags["log_dir"], f"{name}.log")
    if os.path.isfile(path):        # an earlier run may have created it under another umask
        restrict_permissions(Path(path), parse_umask(flags["umask"]))
    try:
        return _LogFile(path, maxBytes=_LOG_FILE_BYTES, backupCount=_LOG_FILES_KEPT, encoding="utf-8",
                        errors="backslashreplace", delay=flags["logtostderr"])
    except OSError as error:
        raise DiskError(f"cannot write the server's log file: {error.strerror}", path=path,
                        advice="a --log_dir that exists, or --logtostderr") from error


def _raise_open_files_limit() -> None:
    limit = allow_descriptors()
    if 0 <= limit < _OPEN_FILES_WANTED:
        _log.warning("this process may open %d files, enough for about %d tablets; raise `ulimit -Hn` for more",
                     limit, limit // 8)
