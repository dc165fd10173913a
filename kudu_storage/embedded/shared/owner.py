"""The process that owns a shared directory: it has the tablets open, and serves the other processes.

- The owner is the holder of a lock on a file in the directory, so ownership ends with its process.
- The lock is released only after all that the owner opened is closed.
- The locked file stays unless the owner closes without guests, and awaits none of the previous owner. So a new owner
  knows that guests may come back, and keeps the log's entries until they have had time to look up their writes and to
  register their anchors. So does an owner that opens a failed tablet again.
- The owner keeps itself reachable. It restores its socket and its locked file if they are removed, and gives the socket
  the directory's rights when those change.
- While it accepts guests, it also locks a byte of that file. So a process that cannot connect knows whether the owner
  is still opening the files, or is out of its reach.
"""
import _thread
import contextlib
import fcntl
import os
import select
import socket
import time
from collections import Counter
from typing import Any, Final

from kudu_storage._native.base import LockFile
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import sleep, start_thread
from kudu_storage.common.process.unpatched import original
from kudu_storage.embedded.shared import sockets
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.guest_server import GuestServer
from kudu_storage.embedded.shared.service import Arguments, OwnerService
from kudu_storage.embedded.shared.sockets import Socket
from kudu_storage.errors import DirectoryLocked, InvalidArgument, KuduStorageError, LogClosed, LogLocked
from kudu_storage.fs.files.byte_locks import is_locked, set_lock
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME, OWNER_SOCKET_NAME
from kudu_storage.fs.files.rights import Rights

_log = get_logger(__name__)
_GRACE_S: Final = 3.0           # for guests to come back
_OTHER_LOCKS_S: Final = 1.0     # A process that was killed releases its locks one after the other.
_RESPONSES_S: Final = 0.1       # for the responses to the requests that closing has ended
_POLL_S: Final = 0.005
_SHORTAGE_POLL_S: Final = 0.1
_LOOK_EVERY_S: Final = 1.0      # The owner checks this often that guests can still reach it.
_LISTENING_BYTE: Final = 0      # The owner locks this byte while it accepts guests.


class DirectoryOwner:
    """Use `DirectoryOwner.elect()`. It is thread-safe."""

    def __init__(self, directory: str, service_type: type[OwnerService], lock: LockFile, is_successor: bool) -> None:
        self._directory = directory
        self._service_type = service_type
        self._lock = lock
        self._took_over_at = time.monotonic() if is_successor else None
        self._grace_until = 0.0
        self._had_failure = False
        self._mutex = _thread.RLock()       # Guards what follows, and is held while a service opens or closes.
        self._services: dict[str, OwnerService] = {}
        self._users: Counter[OwnerService] = Counter()
        self._guests: set[GuestServer] = set()
        self._listener: Socket | None = None
        self._rights: Rights | None = None      # that the listener has
        self._is_closed = False

    @classmethod
    def elect(cls, directory: str, service_type: type[OwnerService]) -> DirectoryOwner | None:
        """Become the owner. Returns None if there is one. Raises OSError."""
        is_successor = os.path.lexists(os.path.join(directory, OWNER_LOCK_NAME))
        lock = _take_lock(directory)
        return None if lock is None else cls(directory, service_type, lock, is_successor)

    @property
    def is_current(self) -> bool:
        """Whether the locked file is still the directory's. The last owner, or a user, may have removed it."""
        return _is_current(self._lock, self._directory)

    def status(self) -> dict[str, dict[str, Any]]:
        return {key: service.status() for key, service in self._services.copy().items()}

    def attach(self, kind: str, arguments: Arguments) -> tuple[OwnerService, Arguments]:
        """Return the service that a process asks for, and what its admit() returns. It is opened if necessary."""
        if kind != self._service_type.kind:
            raise InvalidArgument(f"another process shares the directory as a {self._service_type.kind}, not as a "
                                  f"{kind}", path=self._directory)
        with self._mutex:
            if self._is_closed:
                raise LogClosed("the owner of the shared directory is closing", path=self._directory)
            located = self._service_type.located(arguments, self._services.values())
            service = self._services.get(self._service_type.find(self._directory, located) or "")
            if service is not None and service.has_failed:
                self._retire(service)
                service = None
            if service is None:
                service = self._open(located)
                self._services[service.key] = service
            self._users[service] += 1
            try:
                return service, service.admit(arguments)
            except BaseException:
                self._detach(service)
                raise

    def listen(self) -> None:
        """Begin to accept guests, unless it has begun. Raises OSError."""
        if self._listener is None:
            self._listen_again()

    def close(self, own: OwnerService | None = None, left_by: str | None = None) -> None:
        """Close everything and let another process take over. Raises the errors of closing `own`."""
        with self._mutex:
            self._is_closed = True
            self._show_listening(fcntl.F_UNLCK)
            services, self._services = list(self._services.values()), {}
        has_guests = any(not guest.is_own for guest in tuple(self._guests))
        awaits_guests = self._took_over_at is not None and (
            self._listener is None or time.monotonic() < self._grace_until)
        try:
            if own in services:
                services.remove(own)
                own.close(left_by)
        finally:
            try:
                for service in services:
                    _close_for_guests(service)
                self._end_connections()
                if self.is_current:
                    self._remove(OWNER_SOCKET_NAME)
                    if not has_guests and not awaits_guests:
                        self._remove(OWNER_LOCK_NAME)
            finally:
                self._lock.close()

    def _open(self, arguments: Arguments) -> OwnerService:
        while True:
            try:
                service = self._service_type.open(self._directory, arguments)
                break
            except (LogLocked, DirectoryLocked) as error:
                if self._took_over_at is None or time.monotonic() > self._took_over_at + _OTHER_LOCKS_S:
                    error.advice = "close it where it was opened without shared=True"
                    raise
                sleep(_POLL_S)
        anchor = service.anchor_for_guests()
        if self._took_over_at is None and not self._had_failure:
            anchor.release()
        else:
            self._grace_until = time.monotonic() + _GRACE_S

            def release() -> None:
                sleep(_GRACE_S)
                anchor.release()

            start_thread(release)
        return service

    def _detach(self, service: OwnerService) -> None:
        with self._mutex:
            self._users[service] -= 1
            if not self._users[service]:
                del self._users[service]
                if self._services.get(service.key) is service:
                    self._retire(service)

    def _retire(self, service: OwnerService) -> None:
        """Close a service that has failed or is unused. Its guests connect again. The caller holds the mutex."""
        del self._services[service.key]
        self._had_failure |= service.has_failed
        _close_for_guests(service)
        for connection in tuple(service.connections):
            service.dismiss(connection)

    def _listen_again(self) -> None:
        """Replace the socket. The thread that accepted on the previous one ends."""
        rights = Rights.of(self._directory)
        listener = sockets.listen(self._directory, rights)
        try:
            start_thread(lambda: self._accept_guests(listener))
        except BaseException:
            listener.close()
            raise
        self._listener, self._rights = listener, rights
        self._show_listening(fcntl.F_RDLCK)

    def _show_listening(self, kind: int) -> None:
        with contextlib.suppress(OSError, ValueError):      # Guests then only wait longer.
            set_lock(self._lock.fd, _LISTENING_BYTE, kind)

    def _accept_guests(self, listener: Socket) -> None:
        poller, has_warned = original(select, "poll")(), False
        look_at, was_intact = time.monotonic() + _LOOK_EVERY_S, True
        with contextlib.closing(listener):
            poller.register(listener.fileno(), select.POLLIN)
            while not self._is_closed:
                try:
                    if poller.poll(_LOOK_EVERY_S * 1000) and not self._is_closed:
                        self._welcome(UnixConnection(sockets.accept(listener)))
                    if time.monotonic() >= look_at:
                        look_at, is_intact = time.monotonic() + _LOOK_EVERY_S, self._is_intact()
                        # At first sight, the whole directory may be in the midst of its removal.
                        if not is_intact and not was_intact and self._restore():
                            return
                        was_intact = is_intact
                    has_warned = False
                except BlockingIOError:
                    pass
                except (OSError, RuntimeError, MemoryError) as error:
                    if not has_warned:
                        _log.warning("%s: cannot serve another process now: %s", self._directory, error)
                    has_warned = True
                    sleep(_SHORTAGE_POLL_S)

    def _is_intact(self) -> bool:
        return self.is_current and os.path.lexists(os.path.join(self._directory, OWNER_SOCKET_NAME)) \
            and Rights.of(self._directory) == self._rights

    def _restore(self) -> bool:
        """Listen on a new socket, unless the directory is gone or is another's. Returns whether it does."""
        with self._mutex:
            if self._is_closed or not any(service.log._backend.writable().directory.is_own
                                          for service in self._services.values()):
                return False
            if not self.is_current:
                if (lock := _take_lock(self._directory)) is None:
                    return False
                self._lock, lost = lock, self._lock
                lost.close()
            self._listen_again()
            return True

    def _welcome(self, connection: UnixConnection) -> None:
        guest = GuestServer(connection, self)

        def serve() -> None:
            try:
                guest.serve()
            finally:
                self._guests.discard(guest)
                if guest.service is not None:
                    self._detach(guest.service)

        self._guests.add(guest)
        try:
            start_thread(serve)
        except BaseException:
            self._guests.discard(guest)
            connection.close()
            raise

    def _end_connections(self) -> None:
        if self._listener is not None:
            with contextlib.suppress(OSError):      # This wakes the accepting thread, which closes the socket.
                self._listener.shutdown(socket.SHUT_RDWR)
        until = time.monotonic() + _RESPONSES_S
        while any(guest.in_flight for guest in tuple(self._guests)) and time.monotonic() < until:
            sleep(_POLL_S)
        for guest in tuple(self._guests):
            guest.end()

    def _remove(self, name: str) -> None:
        with contextlib.suppress(OSError):
            os.unlink(os.path.join(self._directory, name))


def is_listening(directory: str) -> bool:
    """Return whether an owner says that it accepts guests."""
    try:
        with LockFile(os.path.join(directory, OWNER_LOCK_NAME), os.O_RDONLY | os.O_NOFOLLOW) as lock:
            return is_locked(lock.fd, _LISTENING_BYTE)
    except OSError:
        return False


def _take_lock(directory: str) -> LockFile | None:
    """Return None if another process has it. Raises OSError."""
    lock = LockFile(os.path.join(directory, OWNER_LOCK_NAME), os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW)
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if _is_current(lock, directory):
            return lock
    lock.close()
    return None


def _is_current(lock: LockFile, directory: str) -> bool:
    try:
        return os.path.samestat(os.fstat(lock.fd), os.stat(os.path.join(directory, OWNER_LOCK_NAME)))
    except OSError:
        return False


def _close_for_guests(service: OwnerService) -> None:
    """Close a service whose errors belong to other processes, which learn the outcome of each write by themselves."""
    try:
        service.close()
    except KuduStorageError as error:
        _log.warning("closed a shared %s that had failed: %s", service.kind, error)
