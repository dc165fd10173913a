"""One process's link to a shared log or tablet: it owns the directory, or sends requests to the process that does.

L1  Requests reach an owner in the order in which they were submitted. When the owner ends, those without a response
    are sent to the next one in that order, each with the last announcement that was received for it.
L2  An owner puts a request's announcement into the socket before the request has any effect, and all that it sent is
    read before the link connects again. So a request without an announcement can be repeated.
L3  `local` is set only while no append is in flight, so that appends to it do not overtake earlier ones.
L4  If no owner can be found or elected, the waiting requests fail, and the next request tries again.
"""
from __future__ import annotations

import itertools
import logging
import os
import threading
import time
from typing import Any, Final, Generic, TypeVar

from kudu_storage._native.base.uninterrupted import finalizer, uninterrupted
from kudu_storage.common.backoff import doubled_s
from kudu_storage.errors import DiskError, KuduStorageError, OutcomeUnknown
from kudu_storage.shared import sockets
from kudu_storage.shared.call import Call
from kudu_storage.shared.connection import Connection
from kudu_storage.shared.messages import (
    ANNOUNCEMENT,
    DESCRIPTION,
    ERROR,
    FAILURE,
    PROTOCOL_VERSION,
    REQUEST,
    RESULT,
    decode,
    encode,
    message,
)
from kudu_storage.shared.owner import Owner
from kudu_storage.shared.service import Arguments, Service
from kudu_storage.shared.threads import PROGRAM_THREADS

_log = logging.getLogger(__name__)
_POLL_FIRST_S: Final = 0.002        # while another process has the lock, but does not listen yet
_POLL_MAX_S: Final = 0.05
_PATIENCE_S: Final = 1.0            # for another process to take over, if this one cannot open the files
_S = TypeVar("_S", bound=Service)


class Link(Generic[_S]):
    """It is thread-safe, and belongs to one process.

    Attributes:
        local: The service, while this process owns it.
        queued_bytes: The size of the appends that have no response yet.
        description: The newest one that an owner has sent of a tablet.
    """

    def __init__(self, directory: str, service_type: type[_S], arguments: Arguments,
                 closed_error: type[KuduStorageError]) -> None:
        self.directory = directory
        self.local: _S | None = None
        self.queued_bytes = 0
        self.description: tuple[Any, ...] | None = None
        self.is_closed = False
        self.is_inherited = False
        self._service_type, self._arguments, self._closed_error = service_type, arguments, closed_error
        self._ids = itertools.count(1)
        self._lock = threading.RLock()      # Guards the attributes above, and the next six.
        self._calls: dict[int, Call] = {}
        self._unreported: BaseException | None = None       # of the first append that failed, until it is raised
        self._standing: dict[int, bytes] = {}
        self._connection: Connection | None = None
        self._has_thread = False
        self._accepts_appends = True
        self._electing: threading.Lock | None = None    # Guards the next two. See _election_lock().
        self._owner: Owner | None = None
        self._service: _S | None = None

    def for_child(self) -> Link[_S]:
        """Return a link that takes this one's place in a forked child, and connects at its first request."""
        link = Link(self.directory, self._service_type, self._arguments, self._closed_error)
        link.is_closed, self.is_closed, self.is_inherited, self.local = self.is_closed, True, True, None
        self._lock = threading.RLock()
        for call in self._calls.values():
            call.fail_in_child(self.closed_error())
        return link

    def open(self) -> None:
        """Find or become the owner, in the calling thread. Raises what opening the log or tablet raises."""
        connection = self._connect(may_be_local=True)
        if connection is not None:
            self._has_thread = True
            PROGRAM_THREADS.start(lambda: self._run(connection))

    def close(self, left_by: str | None = None) -> None:
        """Fail the waiting requests. If this process is the owner, close the service and raise its errors."""
        with uninterrupted:
            with self._lock:
                if self.is_closed:
                    return
                self.is_closed, self.local = True, None
                if self._connection is not None:
                    self._connection.end()
            self._fail_calls(self.closed_error())
            with self._election_lock():
                self._resign(left_by)

    def closed_error(self) -> KuduStorageError:
        if self.is_inherited:
            return self._closed_error("this object was created before a fork, and belongs to the parent process",
                                      path=self.directory, advice="create it again in this process")
        return self._closed_error(f"the {self._service_type.kind} is closed", path=self.directory)

    # -- requests ------------------------------------------------------------------------------------------------------
    def submit(self, name: str, *arguments: object) -> Call:
        """Send a request without waiting."""
        request_id = next(self._ids)
        call = Call(message(REQUEST, request_id, encode((name, arguments))), 0)
        with uninterrupted, self._lock:
            self._send(request_id, call)
        return call

    def submit_append(self, name: str, argument: object, size_bytes: int) -> Call | None:
        """Like submit(), but count the request in `queued_bytes`. Returns None if it has to go to `local` (L3)."""
        request_id = next(self._ids)
        call = Call(message(REQUEST, request_id, encode((name, (argument,)))), size_bytes)
        with uninterrupted, self._lock:
            if self.local is not None:
                return None
            if not self._accepts_appends:
                raise self.closed_error()
            self._send(request_id, call)
        return call

    def finish_appends(self) -> None:
        """Wait for the appends in flight, before close(). Later ones are refused, or the wait might never end."""
        with self._lock:
            self._accepts_appends = False
        while (oldest := self.oldest_append()) is not None:
            oldest.wait()

    def oldest_append(self) -> Call | None:
        with self._lock:
            return next((call for call in self._calls.values() if call.queued_bytes), None)

    def raise_unreported(self) -> None:
        """Raise the error of the first append that has failed since the last call, unless its token has raised it."""
        error, self._unreported = self._unreported, None
        if error is not None:
            raise error

    def note_reported(self, call: Call) -> None:
        if self._unreported is call.error:
            self._unreported = None

    def call(self, name: str, *arguments: object) -> Any:
        return self.submit(name, *arguments).result()

    def new_handle(self) -> Handle:
        return Handle(self, next(self._ids))

    def keep(self, handle: Handle, name: str, *arguments: object) -> Any:
        """Like call(), and repeat the request for each later owner until the handle is released."""
        result = self.call(name, handle.id, *arguments)
        self._standing[handle.id] = message(REQUEST, 0, encode((name, (handle.id, *arguments))))
        return result

    def release(self, handle_id: int) -> None:
        """Let the owner close what it holds under a handle. A finalizer may call it."""
        self._standing.pop(handle_id, None)
        if not self.is_closed and (connection := self._connection) is not None:
            with uninterrupted:
                connection.send(message(REQUEST, 0, encode(("release", (handle_id,)))))

    def _send(self, request_id: int, call: Call) -> None:
        if self.is_closed:
            raise self.closed_error()
        if not self._has_thread:
            PROGRAM_THREADS.start(lambda: self._run(None))
            self._has_thread = True
        self._calls[request_id] = call
        self.queued_bytes += call.queued_bytes
        if self._connection is not None:
            self._connection.send(call.request)

    # -- the thread that receives --------------------------------------------------------------------------------------
    def _run(self, connection: Connection | None) -> None:
        patience_s = 0.0
        try:
            while True:
                connection = connection or self._connect(may_be_local=False, patience_s=patience_s)
                patience_s = _PATIENCE_S
                assert connection is not None
                try:
                    self._resend(connection)
                    while messages := connection.receive():
                        for received in messages:
                            self._receive(*received)
                finally:
                    self._connection = None
                    connection.close()
                    connection = None
        except Exception as error:      # L4
            if not self.is_closed:
                _log.warning("cannot reach or become the owner of a shared directory: %s", error)
                self._fail_calls(error)

    def _resend(self, connection: Connection) -> None:
        with self._lock:
            if self.is_closed:
                raise self.closed_error()
            messages = list(self._standing.values())
            for request_id, call in self._calls.items():
                if call.announcement:
                    messages.append(message(ANNOUNCEMENT, request_id, call.announcement))
                messages.append(call.request)
            connection.send(b"".join(messages))
            self._connection = connection
            if not self.queued_bytes:
                self.local = self._service

    def _receive(self, kind: int, request_id: int, body: bytes) -> None:
        if kind == ANNOUNCEMENT:
            if (call := self._calls.get(request_id)) is not None:
                call.announcement = body
            return
        value, error = _outcome_of(kind, body)
        with self._lock:
            if kind == DESCRIPTION and (self.description is None or self.description[0] < value[0]):
                self.description = value
            elif kind == FAILURE:
                self._unreported = self._unreported or error
            if (call := self._calls.pop(request_id, None)) is None:
                return
            self.queued_bytes -= call.queued_bytes
            if call.queued_bytes:
                self._unreported = self._unreported or error
            if not self.queued_bytes and not self.is_closed:
                self.local = self._service
        call.finish(value, error)

    def _fail_calls(self, error: Exception) -> None:
        unknown = OutcomeUnknown(f"the outcome of a write cannot be looked up: {error}",
                                 advice="check whether it took effect")
        with self._lock:
            calls, self._calls, self.queued_bytes, self._has_thread = self._calls, {}, 0, False
            # When the link is closed, the announcement of a living owner may still be on its way.
            failures = [(call, unknown if call.announcement or (self.is_closed and call.queued_bytes) else error)
                        for call in calls.values()]
            self._unreported = self._unreported or next((own for call, own in failures if call.queued_bytes), None)
        for call, own in failures:
            call.finish(None, own)

    # -- finding the owner ---------------------------------------------------------------------------------------------
    def reconsider(self, service: _S) -> None:
        """Stop using a local service that has failed. The next request opens it again."""
        with self._lock:
            if self._service is service:
                self.local = self._service = None
                if service.log._writer.is_poisoned:     # The tokens of this process may have failed unnoticed.
                    self._unreported = self._unreported or service.log._writer.poisoned()

    def _connect(self, *, may_be_local: bool, patience_s: float = 0) -> Connection | None:
        """Return a connection to the owner. With `may_be_local`, return None if this process has become the owner."""
        pause_s, until = _POLL_FIRST_S, time.monotonic() + patience_s
        while not self.is_closed:
            try:
                if self._owner is not None:
                    self._elect()
                if (connection := self._greet()) is not None:
                    return connection
                if self._elect() and may_be_local:
                    self.local = self._service
                    return None
            except KuduStorageError:
                if time.monotonic() >= until:
                    raise
            except OSError as error:
                if time.monotonic() >= until:
                    raise DiskError(f"cannot share the directory: {error.strerror}", path=self.directory) from error
            time.sleep(pause_s)
            pause_s = doubled_s(pause_s, _POLL_MAX_S)
        raise self.closed_error()

    def _greet(self) -> Connection | None:
        if (sock := sockets.connect(self.directory)) is None:
            return None
        connection = Connection(sock, PROGRAM_THREADS)
        try:
            greeting = PROTOCOL_VERSION, self._service_type.kind, self._arguments, self._owner is not None
            connection.send(message(REQUEST, 0, encode(("greet", greeting))))
            while messages := connection.receive():
                for kind, request_id, body in messages:
                    if kind not in (RESULT, ERROR):     # One of these may also follow the response.
                        self._receive(kind, request_id, body)
                for kind, _, body in messages:
                    if kind == RESULT:
                        self._arguments = decode(body)
                        return connection
                    if kind == ERROR:
                        raise decode(body)
        except BaseException:
            connection.close()
            raise
        connection.close()
        return None

    def _elect(self) -> bool:
        """Become or remain the owner, with an open service, if no other process is. Returns whether it is the owner."""
        with self._election_lock():
            if self.is_closed:
                return False
            if self._owner is not None and not self._owner.is_current:
                self._resign_quietly()
            self._owner = self._owner or Owner.elect(self.directory, self._service_type)
            if self._service is not None and self._service.has_failed:
                self.reconsider(self._service)
            if self._owner is not None and self._service is None:
                try:
                    service, self._arguments = self._owner.attach(self._service_type.kind, self._arguments)
                    assert isinstance(service, self._service_type)
                    self._service = service
                    self._owner.listen()
                except BaseException:
                    self._resign_quietly()
                    raise
            return self._owner is not None

    def _election_lock(self) -> threading.Lock:
        """The lock is made at its first use, because a forked worker may patch `threading` after the link was made."""
        with self._lock:
            self._electing = self._electing or threading.Lock()
            return self._electing

    def _resign(self, left_by: str | None) -> None:
        owner, service = self._owner, self._service
        self.local = self._owner = self._service = None
        if owner is not None and not self.is_inherited:
            owner.close(service, left_by)

    def _resign_quietly(self) -> None:
        self._service = None
        self._resign(None)


def _outcome_of(kind: int, body: bytes) -> tuple[Any, BaseException | None]:
    try:
        value = decode(body)
    except Exception as error:
        return None, error
    return (value, None) if kind in (RESULT, DESCRIPTION) else (None, value)


class Handle:
    """The name of something that an owner holds for this process. It is released when it is dropped."""

    _pid = 0        # if __init__() was interrupted

    def __init__(self, link: Link[Any], handle_id: int) -> None:
        self.link, self.id, self._pid = link, handle_id, os.getpid()

    @finalizer
    def __del__(self) -> None:
        if os.getpid() == self._pid:
            self.link.release(self.id)
