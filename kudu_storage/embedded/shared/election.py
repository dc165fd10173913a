"""Finds the owner of a shared directory for one link, or makes its process the owner."""
import time
from collections.abc import Callable
from typing import Final

from kudu_storage._native.tablet import message
from kudu_storage.common.background.threads import new_lock, sleep
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.process.process_state import is_stopped
from kudu_storage.embedded.shared import sockets
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.messages import ERROR, PROTOCOL_VERSION, REQUEST, RESULT, decode, encode
from kudu_storage.embedded.shared.owner import DirectoryOwner, is_listening
from kudu_storage.embedded.shared.service import Arguments, OwnerService
from kudu_storage.embedded.shared.status import owner_pid
from kudu_storage.errors import DiskError, KuduStorageError

_POLL_FIRST_S: Final = 0.002        # while another process has the lock, but does not listen yet
_POLL_MAX_S: Final = 0.05
_REFUSALS_MAX: Final = 100          # They take five seconds, and an owner restores a removed socket within three.


class OwnerElection[S: OwnerService]:
    """One thread at a time connects, and any thread may close.

    Args:
        handle: Is called with the messages that come beside the response to a greeting.
        give_up: Is called with `service` when that must no longer be used, and sets it to None.

    Attributes:
        arguments: With which the tablet is opened. An owner replaces them by those that name what it has opened.
        service: The tablet, while this process owns it.
    """

    def __init__(self, directory: str, service_type: type[S], arguments: Arguments,
                 handle: Callable[[int, int, bytes], None], give_up: Callable[[S], None]) -> None:
        self.service_type, self.arguments = service_type, arguments
        self.service: S | None = None
        self._directory, self._handle, self._give_up = directory, handle, give_up
        self._lock = new_lock()     # Guards the next two.
        self._owner: DirectoryOwner | None = None
        self._is_closed = False
        self._refusal: str | None = None        # why the last greeting has failed, unless the owner is only busy

    def connect(self, check: Callable[[], None], *, may_be_local: bool, patience_s: float = 0) -> UnixConnection | None:
        """Return a connection to the owner. With `may_be_local`, return None if this process has become the owner.

        Args:
            check: Is called often, and raises to end the search.
            patience_s: For how long failures are retried.
        """
        pause_s, until = _POLL_FIRST_S, time.monotonic() + patience_s
        refusal_count = 0
        while True:
            try:
                if self._owner is not None:
                    self._elect()
                if (connection := self._greet(check)) is not None:
                    return connection
                if self._elect() and may_be_local:
                    return None
            except KuduStorageError:
                if time.monotonic() >= until:
                    raise
            except OSError as error:
                if time.monotonic() >= until:
                    raise DiskError(f"cannot share the directory: {error.strerror}", path=self._directory) from error
            refusal_count = refusal_count + 1 if self._refusal and is_listening(self._directory) else 0
            if refusal_count >= _REFUSALS_MAX:
                self._require_stopped_owner()
                refusal_count = 0
            check()
            sleep(pause_s)
            pause_s = doubled_s(pause_s, _POLL_MAX_S)

    def close(self, left_by: str | None) -> None:
        """If this process is the owner, close the service and raise its errors."""
        with self._lock:
            owner, service = self._owner, self.service
            self._is_closed, self._owner, self.service = True, None, None
            if owner is not None:
                owner.close(service, left_by)

    def _require_stopped_owner(self) -> None:
        """Only that explains why an owner which listens cannot be reached for so long."""
        if (pid := owner_pid(self._directory)) is None or not is_stopped(pid):
            raise DiskError(f"the owner of the shared directory{f', process {pid},' if pid else ''} accepts guests, "
                            f"but this process cannot use its socket: {self._refusal}", path=self._directory,
                            advice="a sandbox that may use the directory's Unix socket, or read_only=True")

    def _greet(self, check: Callable[[], None]) -> UnixConnection | None:
        self._refusal = None
        if self._is_closed:
            return None
        try:
            sock = sockets.connect_or_raise(self._directory)
        except BlockingIOError:     # The owner's backlog is full.
            return None
        except (FileNotFoundError, ConnectionError) as error:
            self._refusal = error.strerror or type(error).__name__
            return None
        connection = UnixConnection(sock)
        try:
            # Any release can read the version, although it may not know the classes of the rest.
            greeting = PROTOCOL_VERSION, encode((self.service_type.kind, self.arguments, self._owner is not None))
            connection.send(message(REQUEST, 0, encode(("greet", greeting))))
            while (messages := connection.receive_yielding(_POLL_MAX_S)) is not None:
                for kind, request_id, body in messages:
                    if kind not in (RESULT, ERROR):     # One of these may also follow the response.
                        self._handle(kind, request_id, body)
                for kind, _, body in messages:
                    if kind == RESULT:
                        self.arguments = decode(body)
                        return connection
                    if kind == ERROR:
                        raise decode(body)
                check()
        except BaseException:
            connection.close()
            raise
        connection.close()
        self._refusal = "the connection ends without a response"
        return None

    def _elect(self) -> bool:
        """Become or remain the owner, with an open service, if no other process is. Returns whether it is the owner."""
        with self._lock:
            if self._is_closed:
                return False
            if self._owner is not None and not self._owner.is_current:
                self._resign()
            self._owner = self._owner or DirectoryOwner.elect(self._directory, self.service_type)
            if self.service is not None and self.service.has_failed:
                self._give_up(self.service)
            if self._owner is not None and self.service is None:
                try:
                    service, self.arguments = self._owner.attach(self.service_type.kind, self.arguments)
                    assert isinstance(service, self.service_type)
                    self.service = service
                    self._owner.listen()
                except BaseException:
                    self._resign()
                    raise
            return self._owner is not None

    def _resign(self) -> None:
        if self.service is not None:
            self._give_up(self.service)
        owner, self._owner = self._owner, None
        if owner is not None:
            owner.close()
