"""The thread with which a process competes for a node's directory, and runs its servers while it has it."""
import asyncio
import contextlib
import logging
import os
import socket
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import Any, Final

from consensus.transport.addresses import split_address
from kudu_servers.base.event_loop import ServerLoop
from kudu_servers.node.copies import refuse_copy
from kudu_servers.node.directory import NodeLock, Record, read_arguments, read_record, write_arguments, write_record
from kudu_servers.node.local_reads import LocalReplicas
from kudu_servers.node.servers import NodeServers
from kudu_servers.node.settings import DEFAULT_NAME, Settings
from kudu_storage.common.background.lasting_executor import LastingExecutor
from kudu_storage.common.process.parent_sockets import own_socket
from kudu_storage.common.process.process_end import Finalizer
from kudu_storage.errors import InvalidArgument, KuduStorageError, NoSpace

_EXECUTOR_THREADS: Final = 16       # They wait for disks, however few cores there are.
_POLL_S: Final = 0.05
_RETRY_S: Final = 1.0
_log = logging.getLogger(__name__)


class Supervisor:
    """Serves the directory whenever no other process does, until stop() or the end of this process.

    If it serves at once, the constructor waits until the servers listen, and raises their error.

    Args:
        overrides: With these, it takes all other arguments from the programs, also when those change.
        is_dedicated: Whether this is `node run`, to which other processes leave the directory.
    """

    def __init__(self, directory: str, settings: Settings, replicas: LocalReplicas,
                 overrides: Mapping[str, Any] | None, *, is_dedicated: bool) -> None:
        self._directory, self._settings, self._replicas = directory, settings, replicas
        self._overrides, self._is_dedicated, self._pid = overrides, is_dedicated, os.getpid()
        self._lock = NodeLock(directory, is_dedicated=self._is_dedicated)
        self._should_stop = threading.Event()
        self._end_servers: Callable[[], object] = lambda: None
        self._first_attempt: Future[Exception | None] = Future()
        self._thread = threading.Thread(target=self._run, name="kudu-storage-node", daemon=True)
        self.stop = Finalizer(self, self._stop, is_early=True)      # A replica whose log is closed first would fail.
        try:
            self._thread.start()
            if (error := self._first_attempt.result()) is not None:
                raise error
        except BaseException:
            self.stop()
            raise

    def _stop(self) -> None:
        if self._pid == os.getpid():
            self._should_stop.set()
            with contextlib.suppress(RuntimeError):     # The loop is closed.
                self._end_servers()
            if self._thread.is_alive():
                self._thread.join()
            self._lock.close()

    def _note_attempt(self, error: Exception | None) -> None:
        with contextlib.suppress(InvalidStateError):
            self._first_attempt.set_result(error)

    def _run(self) -> None:
        said = ""
        while not self._should_stop.is_set():
            try:
                self._compete()
            except Exception as error:
                self._note_attempt(error)
                if not self._should_stop.wait(_RETRY_S) and said != (said := str(error)):
                    _log.error("this process cannot serve its node: %s", error,
                               exc_info=None if isinstance(error, KuduStorageError) else error)

    def _compete(self) -> None:
        if not self._lock.is_current:
            self._lock, former = NodeLock(self._directory, is_dedicated=self._is_dedicated), self._lock
            former.close()
        if self._lock.acquire():
            try:
                if self._overrides is None or read_arguments(self._directory) is None:
                    write_arguments(self._directory, self._settings.to_json())
                arguments = read_arguments(self._directory)
                if self._overrides is not None and arguments is not None:
                    self._settings = Settings.from_json(arguments, **self._overrides)
                with contextlib.ExitStack() as held:
                    self._serve(claim(self._directory, self._settings, held), partial(self._may_go_on, arguments))
            finally:
                self._lock.release()
        elif not self._is_dedicated:
            self._note_attempt(None)
        self._should_stop.wait(_POLL_S)

    def _may_go_on(self, arguments: object) -> bool:
        return self._lock.may_serve and (self._overrides is None or read_arguments(self._directory) == arguments)

    def _serve(self, record: Record, may_go_on: Callable[[], bool]) -> None:
        loop = ServerLoop()
        loop.set_default_executor(LastingExecutor(_EXECUTOR_THREADS, "node"))
        servers = NodeServers(self._directory, self._settings, record, self._replicas, self._note_attempt)
        self._end_servers = lambda: loop.call_soon_threadsafe(servers.end)
        try:
            if not self._should_stop.is_set():
                loop.run_until_complete(servers.run(may_go_on))
        finally:
            for task in asyncio.all_tasks(loop):
                task.cancel()
            loop.run_until_complete(_until_idle())
            loop.close()


async def _until_idle() -> None:
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)


def name_in(directory: str, settings: Settings, record: Record | None) -> str:
    """Return the node's name. Raises InvalidArgument if the directory is that of another member of a group."""
    if record is not None and settings.me not in (None, record.name) \
            and len(record.members or (read_arguments(directory) or {}).get("peers", ())) > 1:
        raise InvalidArgument(f"this directory belongs to node {record.name}, not to {settings.me}", path=directory,
                              advice=f"me={record.name!r}, or an empty directory")
    return settings.me or (DEFAULT_NAME if record is None else record.name)


def claim(directory: str, settings: Settings, held: contextlib.ExitStack) -> Record:
    """Store the name and the address under which the lock's holder serves the directory.

    Ports that the node chooses itself stay reserved until `held` is closed, or an outgoing connection could take one.
    """
    before = read_record(directory)
    members = {} if before is None else dict(before.members)
    address = settings.address or (None if before is None else before.address)
    is_alone = len(members) < 2
    if address is None or (settings.address is None and is_alone and not _reserve(address, held)):
        address = _reserve_any(held)
    settings.bind_address(address)
    if before is not None and before.address != address and is_alone:
        refuse_copy(directory, settings, before.address)
    if before is not None and before.address in members:
        members[address] = members.pop(before.address)
    record = Record(name_in(directory, settings, before), address, members)
    if record != before:
        try:
            write_record(directory, record)
        except NoSpace:
            if before is None or before.address != address:
                raise
    return record


def _placeholder(held: contextlib.ExitStack) -> socket.socket:
    """Return a socket that, once bound, keeps the kernel from giving its port away, but lets a server listen there."""
    placeholder = held.enter_context(own_socket(socket.socket))
    placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return placeholder


def _reserve(address: str, held: contextlib.ExitStack) -> bool:
    """Reserve this port and the next one, or neither of them."""
    host, port = split_address(address)
    with contextlib.ExitStack() as attempt:
        tserver, master = _placeholder(attempt), _placeholder(attempt)
        try:
            tserver.bind((host, port))
            master.bind((host, port + 1))
        except (OSError, OverflowError):
            return False
        held.push(attempt.pop_all())
    return True


def _reserve_any(held: contextlib.ExitStack) -> str:
    """Return an address of the loopback whose port and the next one are now reserved."""
    while True:
        with contextlib.ExitStack() as attempt:
            probe = _placeholder(attempt)
            probe.bind(("127.0.0.1", 0))
            if _reserve(address := f"127.0.0.1:{probe.getsockname()[1]}", held):
                return address
