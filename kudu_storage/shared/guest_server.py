"""The owner's side of one guest's connection. Requests start in the order in which they were sent."""
from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

from kudu_storage.errors import InternalError, KuduStorageError, LogClosed, TabletClosed, Unsupported
from kudu_storage.shared.connection import Connection
from kudu_storage.shared.messages import (
    ANNOUNCEMENT,
    ERROR,
    NUMBERS,
    PROTOCOL_VERSION,
    RESULT,
    decode,
    encode,
    message,
)
from kudu_storage.shared.service import Arguments, Aside, Later, Request, Service


class GuestServer:
    """A guest's first request says what it opens. `attach` is Owner.attach(), and `service` is what it returned."""

    def __init__(self, connection: Connection, attach: Callable[[str, Arguments], tuple[Service, Arguments]]) -> None:
        self.connection = connection
        self.service: Service | None = None
        self.is_own = False     # The guest is the link that holds the ownership.
        self.in_flight: set[int] = set()
        self._attach = attach
        self._held: dict[int, Any] = {}
        self._has_ended = False

    def serve(self) -> None:
        """Serve requests until the connection ends."""
        announcement = None
        try:
            while not self._has_ended and (messages := self.connection.receive()):
                waiting: list[tuple[int, Later]] = []
                for kind, request_id, body in messages:
                    if kind == ANNOUNCEMENT:
                        announcement = NUMBERS.unpack(body)
                    elif self.service is not None and self.service.has_failed:
                        self.end()
                    elif not self._has_ended:
                        self.in_flight.add(request_id)
                        self._start(Request(request_id, self.connection, self._held, announcement), body, waiting)
                        announcement = None
                self._finish(waiting)
        finally:
            if self.service is not None:
                self.service.connections.discard(self.connection)
            self.connection.close()
            while self._held:
                self._held.popitem()[1].close()

    def end(self) -> None:
        """Start no further request, so that the guest connects again."""
        self._has_ended = True
        if self.service is None:
            self.connection.end()
        else:
            self.service.dismiss(self.connection)

    def _start(self, request: Request, body: bytes, waiting: list[tuple[int, Later]]) -> None:
        result: Any
        try:
            name, arguments = decode(body)
            if self.service is None:
                result = self._greet(*arguments)
            else:
                result = getattr(self.service, f"serve_{name}")(request, *arguments)
            if type(result) is Aside:
                self.connection.threads.start(lambda: self._finish([(request.id, result)]))
                return
        except Exception as error:
            self._fail(request.id, error)
            return
        if type(result) is Later:
            waiting.append((request.id, result))
        else:
            self._finish([(request.id, Later(lambda: result))])

    def _greet(self, version: int, *greeting: Any) -> Arguments:
        if version != PROTOCOL_VERSION:
            raise Unsupported("another process shares the directory with an incompatible release of kudu-storage",
                              advice="stop the processes of the other release first")
        kind, arguments, self.is_own = greeting
        self.service, pinned = self._attach(kind, arguments)
        self.service.welcome(self.connection)
        return pinned

    def _finish(self, waiting: list[tuple[int, Any]]) -> None:
        responses = []
        for request_id, operation in waiting:
            try:
                responses.append(message(RESULT, request_id, encode(operation.finish())))
            except Exception as error:
                self._fail(request_id, error)
        if responses:
            self.connection.send(b"".join(responses))
        self.in_flight.difference_update(request_id for request_id, _ in waiting)

    def _fail(self, request_id: int, error: Exception) -> None:
        """Respond with an error. If it is the owner's and not the request's, the guest has to connect again."""
        is_leaving = isinstance(error, LogClosed | TabletClosed)
        if not is_leaving:
            self.connection.send(message(ERROR, request_id, _encoded(error)))
        self.in_flight.discard(request_id)
        if is_leaving or self.service is None or self.service.has_failed:
            self.end()


def _encoded(error: Exception) -> bytes:
    if isinstance(error, KuduStorageError) or type(error).__module__ == "builtins":
        with contextlib.suppress(Exception):
            return encode(error)
    return encode(InternalError(f"the owner of the shared directory failed with {error!r}"))
