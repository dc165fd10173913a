"""The process that owns a shared directory: it has the logs or tablets open, and serves the other processes.

O1  The owner is the holder of a lock on a file in the directory, so ownership ends with its process.
O2  The lock is released only after all that the owner opened is closed.
O3  The locked file stays unless the owner closes without guests, and awaits none of the previous owner. So a new owner
    knows that guests may come back, and keeps the log's entries until they have had time to look up their writes and
    to register their anchors.
"""
from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import select
import socket
import time
from collections import Counter
from typing import Final

from kudu_storage._native.base.lock_file import LockFile
from kudu_storage.errors import DirectoryLocked, InvalidArgument, KuduStorageError, LogClosed, LogLocked
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME, OWNER_SOCKET_NAME
from kudu_storage.shared import sockets
from kudu_storage.shared.connection import Connection
from kudu_storage.shared.guest_server import GuestServer
from kudu_storage.shared.service import Arguments, Service
from kudu_storage.shared.threads import Socket

_log = logging.getLogger(__name__)
_GRACE_S: Final = 3.0           # for guests to come back (O3)
_OTHER_LOCKS_S: Final = 1.0     # A process that was killed releases its locks one after the other.
_RESPONSES_S: Final = 0.1       # for the responses to the requests that closing has ended
_POLL_S: Final = 0.005
_SHORTAGE_POLL_S: Final = 0.1


class Owner:
    """Use `Owner.elect()`. It is thread-safe."""

    def __init__(self, directory: str, service_type: type[Service], lock: LockFile, is_successor: bool) -> None:
        self._directory = directory
        self._service_type = service_type
        self._threads = service_type.threads
        self._lock = lock
        self._pid = os.getpid()     # A greenlet goes on in a forked child, where it must not act for the parent.
        self._took_over_at = time.monotonic() if is_successor else None
        self._grace_until = 0.0
        self._mutex = self._threads.new_lock()      # Guards what follows, and is held while a service opens or closes.
        self._services: dict[str, Service] = {}
        self._users: Counter[Service] = Counter()
        self._guests: set[GuestServer] = set()
        self._listener: Socket | None = None
        self._is_closed = False

    @classmethod
    def elect(cls, directory: str, service_type: type[Service]) -> Owner | None:
        """Become the owner. Returns None if there is one. Raises OSError."""
        path = os.path.join(directory, OWNER_LOCK_NAME)
        is_successor = os.path.lexists(path)
        lock = LockFile(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW)
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if (owner := cls(directory, service_type, lock, is_successor)).is_current:
                return owner
        lock.close()
        return None

    @property
    def is_current(self) -> bool:
        """Whether the locked file is still the directory's. The last owner, or a user, may have removed it."""
        try:
            return os.path.samestat(os.fstat(self._lock.fd), os.stat(os.path.join(self._directory, OWNER_LOCK_NAME)))
        except OSError:
            return False

    def attach(self, kind: str, arguments: Arguments) -> tuple[Service, Arguments]:
        """Return the service that a process asks for, and what Service.admit() returns. It is opened if necessary."""
        if kind != self._service_type.kind:
            raise InvalidArgument(f"another process shares the directory as a {self._service_type.kind}, not as a "
                                  f"{kind}", path=self._directory)
        with self._mutex:
            if self._is_closed:
                raise LogClosed("the owner of the shared directory is closing", path=self._directory)
            service = self._services.get(self._service_type.find(self._directory, arguments) or "")
            if service is not None and service.has_failed:
                self._retire(service)
                service = None
            if service is None:
                service = self._open(arguments)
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
            self._listener = listener = sockets.listen(self._directory, self._threads)
            self._threads.start(lambda: self._accept_guests(listener))

    def close(self, own: Service | None = None, left_by: str | None = None) -> None:
        """Close everything and let another process take over. Raises the errors of closing `own`."""
        with self._mutex:
            self._is_closed = True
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

    def _open(self, arguments: Arguments) -> Service:
        while True:
            try:
                service = self._service_type.open(self._directory, arguments)
                break
            except (LogLocked, DirectoryLocked) as error:
                if self._took_over_at is None or time.monotonic() > self._took_over_at + _OTHER_LOCKS_S:
                    error.advice = "close it where it was opened without shared=True"
                    raise
                self._threads.sleep(_POLL_S)
        if self._took_over_at is not None:
            anchor = service.log.anchors.register(service.log.first_index, "guests of the previous owner")
            self._grace_until = time.monotonic() + _GRACE_S

            def release() -> None:
                self._threads.sleep(_GRACE_S)
                if os.getpid() == self._pid:
                    anchor.release()

            self._threads.start(release)
        return service

    def _detach(self, service: Service) -> None:
        with self._mutex:
            self._users[service] -= 1
            if not self._users[service]:
                del self._users[service]
                if self._services.get(service.key) is service:
                    self._retire(service)

    def _retire(self, service: Service) -> None:
        """Close a service that has failed or is unused. Its guests connect again. The caller holds the mutex."""
        del self._services[service.key]
        _close_for_guests(service)
        for connection in tuple(service.connections):
            service.dismiss(connection)

    def _accept_guests(self, listener: Socket) -> None:
        if os.getpid() != self._pid:
            return
        poller, has_warned = self._threads.new_poller(), False
        with contextlib.closing(listener):
            poller.register(listener.fileno(), select.POLLIN)
            while poller.poll() and not self._is_closed and os.getpid() == self._pid:
                try:
                    self._welcome(Connection(sockets.accept(listener, self._threads), self._threads))
                    has_warned = False
                except BlockingIOError:
                    pass
                except (OSError, RuntimeError, MemoryError) as error:
                    if not has_warned:
                        _log.warning("%s: cannot serve another process now: %s", self._directory, error)
                    has_warned = True
                    self._threads.sleep(_SHORTAGE_POLL_S)

    def _welcome(self, connection: Connection) -> None:
        guest = GuestServer(connection, self.attach)

        def serve() -> None:
            try:
                guest.serve()
            finally:
                self._guests.discard(guest)
                if guest.service is not None and os.getpid() == self._pid:
                    self._detach(guest.service)

        self._guests.add(guest)
        try:
            self._threads.start(serve)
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
            time.sleep(_POLL_S)
        for guest in tuple(self._guests):
            guest.end()

    def _remove(self, name: str) -> None:
        with contextlib.suppress(OSError):
            os.unlink(os.path.join(self._directory, name))


def _close_for_guests(service: Service) -> None:
    """Close a service whose errors belong to other processes, which learn the outcome of each write by themselves."""
    try:
        service.close()
    except KuduStorageError as error:
        _log.warning("closed a shared %s that had failed: %s", service.kind, error)
