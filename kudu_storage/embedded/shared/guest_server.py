"""The owner's side of one guest's connection. Requests start in the order in which they were sent."""
import contextlib
from typing import Any, Protocol

from kudu_storage._native.tablet import message
from kudu_storage.common.background.threads import start_thread
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.messages import ANNOUNCEMENT, ERROR, NUMBERS, PROTOCOL_VERSION, RESULT, decode, encode
from kudu_storage.embedded.shared.service import AfterLog, Arguments, Aside, GuestRequest, OwnerService
from kudu_storage.errors import InternalError, KuduStorageError, LogClosed, TabletClosed, Unsupported


class GuestHost(Protocol):
    """The methods of Owner that serve a guest's first request."""

    def attach(self, kind: str, arguments: Arguments) -> tuple[OwnerService, Arguments]: ...

    def status(self) -> dict[str, dict[str, Any]]: ...


class GuestServer:
    """A guest's first request says what it opens, which then is `service`, or asks for the owner's status."""

    def __init__(self, connection: UnixConnection, owner: GuestHost) -> None:
        self.connection = connection
        self.service: OwnerService | None = None
        self.is_own = False     # The guest is the link that holds the ownership.
        self.in_flight: dict[int, GuestRequest] = {}
        self._owner = owner
        self._withdrawn_ahead: int | None = None        # a request that is about to be sent again
        self._held: dict[int, Any] = {}
        self._has_ended = False

    def serve(self) -> None:
        """Serve requests until the connection ends."""
        announcement = None
        try:
            while not self._has_ended and (messages := self.connection.receive()) is not None:
                waiting: list[tuple[int, AfterLog]] = []
                for kind, request_id, body in messages:
                    if kind == ANNOUNCEMENT:
                        announcement = NUMBERS.unpack(body)
                    elif self.service is not None and self.service.has_failed:
                        self.end()
                    elif not self._has_ended:
                        request = self.in_flight[request_id] = GuestRequest(
                            request_id, self.connection, self._held, announcement, request_id == self._withdrawn_ahead)
                        self._start(request, body, waiting)
                        announcement = None
                if waiting:
                    self._finish(waiting)
        finally:
            if self.service is not None:
                self.service.connections.discard(self.connection)
            self.connection.close()
            for request in self.in_flight.copy().values():
                request.is_withdrawn = True
            while self._held:
                self._held.popitem()[1].close()

    def end(self) -> None:
        """Start no further request, so that the guest connects again."""
        self._has_ended = True
        if self.service is None:
            self.connection.end()
        else:
            self.service.dismiss(self.connection)

    def _start(self, request: GuestRequest, body: bytes, waiting: list[tuple[int, AfterLog]]) -> None:
        result: Any
        try:
            name, arguments = self._decode(body)
            if self.service is None:
                result = self._owner.status() if name == "status" else self._greet(*arguments)
            elif name == "withdraw":
                result = self._withdraw(*arguments)
            else:
                result = getattr(self.service, f"serve_{name}")(request, *arguments)
            if type(result) is Aside:
                start_thread(lambda: self._finish([(request.id, result)]))
            elif type(result) is AfterLog:
                waiting.append((request.id, result))
            else:
                self.connection.send(message(RESULT, request.id, encode(result)))
                self.in_flight.pop(request.id, None)
        except Exception as error:
            self._fail(request.id, error)

    def _withdraw(self, request_id: int, is_ahead: bool) -> bool:
        if is_ahead:
            self._withdrawn_ahead = request_id
        elif (request := self.in_flight.get(request_id)) is not None:
            request.is_withdrawn = True
        return True

    def _decode(self, body: bytes) -> Any:
        try:
            return decode(body)
        except Unsupported:
            if self.service is None:        # The greeting of release 0.7.0 has its classes beside its version.
                raise _other_release() from None
            raise

    def _greet(self, version: int, *greeting: Any) -> Arguments:
        if version != PROTOCOL_VERSION:
            raise _other_release()
        kind, arguments, self.is_own = decode(*greeting)
        self.service, pinned = self._owner.attach(kind, arguments)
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
        for request_id, _ in waiting:
            self.in_flight.pop(request_id, None)

    def _fail(self, request_id: int, error: Exception) -> None:
        """Respond with an error. If it is the owner's and not the request's, the guest has to connect again."""
        is_leaving = isinstance(error, LogClosed | TabletClosed)
        if not is_leaving:
            self.connection.send(message(ERROR, request_id, _encoded(error)))
        self.in_flight.pop(request_id, None)
        if is_leaving or self.service is None or self.service.has_failed:
            self.end()


def _encoded(error: Exception) -> bytes:
    if isinstance(error, KuduStorageError) or type(error).__module__ == "builtins":
        with contextlib.suppress(Exception):
            return encode(error)
    return encode(InternalError(f"the owner of the shared directory failed with {error!r}"))


def _other_release() -> Unsupported:
    return Unsupported("another process shares the directory with an incompatible release of kudu-storage",
                       advice="stop the processes of the other release first")
