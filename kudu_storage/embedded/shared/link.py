"""One process's link to a shared tablet: it owns the directory, or sends requests to the process that does.

- Requests reach an owner in the order in which they were submitted. When the owner ends, those without a response are
  sent to the next one in that order, each with the last announcement that was received for it.
- An owner puts a request's announcement into the socket before the request has any effect, and all that it sent is read
  before the link connects again. So a request without an announcement can be repeated.
- `local` is set only while no withdrawn request is in flight, so that calls to it do not overtake that.
- If no owner can be found or elected, the waiting requests fail, and the next request tries again.
- A request that its caller has given up is withdrawn. The owner reads the withdrawal before any later request, and from
  then on does not begin the withdrawn one. A later owner only looks up what was announced for it.
"""
import _thread
import itertools
import os
from typing import Any, Final

from kudu_storage._native.base import finalizer, uninterrupted
from kudu_storage._native.tablet import message
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import start_thread
from kudu_storage.embedded.shared.call import GuestCall
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.election import OwnerElection
from kudu_storage.embedded.shared.messages import ANNOUNCEMENT, DESCRIPTION, FAILURE, REQUEST, RESULT, decode, encode
from kudu_storage.embedded.shared.receiver import Receiver
from kudu_storage.embedded.shared.service import Arguments, OwnerService
from kudu_storage.embedded.shared.status import owner_text, transaction_text
from kudu_storage.embedded.shared.waits import WaitWatch
from kudu_storage.errors import KuduStorageError, OutcomeUnknown, RequestWithdrawn, TabletClosed

_log = get_logger(__name__)
_PATIENCE_S: Final = 1.0            # for another process to take over, if this one cannot open the files


class OwnerLink[S: OwnerService]:
    """It is thread-safe, and belongs to one process.

    Attributes:
        local: The service, while this process owns it.
        description: The newest one that an owner has sent of a tablet.
        heard_count: The number of messages that were received.
    """

    def __init__(self, directory: str, service_type: type[S], arguments: Arguments) -> None:
        self.directory = directory
        self.local: S | None = None
        self.description: tuple[Any, ...] | None = None
        self.heard_count = 0
        self.is_closed = False
        self.is_inherited = False
        self._election = OwnerElection(directory, service_type, arguments, self._receive, self.reconsider)
        self._ids = itertools.count(1)
        self._lock = _thread.RLock()        # Guards the attributes above, and those that follow.
        self._calls: dict[int, GuestCall] = {}
        self._withdrawn_count = 0           # of those
        self._unreported: BaseException | None = None       # a possible loss of entries, until it is raised
        self._standing: dict[int, bytes] = {}
        self._connection: UnixConnection | None = None
        self._receiver: Receiver | None = None
        self._has_thread = False
        self._is_cut_off = False            # No owner was found, and that has been logged.
        self._probe: GuestCall | None = None     # the last request for the owner's status

    @property
    def arguments(self) -> Arguments:
        """With which another process opens the same tablet."""
        return self._election.arguments

    def successor(self) -> OwnerLink[S]:
        """Return another link to the same tablet, which connects at its first request."""
        return OwnerLink(self.directory, self._election.service_type, self.arguments)

    def for_child(self) -> OwnerLink[S]:
        """Return a link that takes this one's place in a forked child."""
        link = self.successor()
        link.is_closed, self.is_closed, self.is_inherited, self.local = self.is_closed, True, True, None
        self._lock, self._connection, self._receiver = _thread.RLock(), None, None
        for call in self._calls.values():
            call.fail_in_child(self.closed_error())
        self._calls.clear()
        return link

    def open(self, timeout_s: float | None) -> None:
        """Find or become the owner, in the calling thread. Raises what opening the tablet raises."""
        connection = self._election.connect(WaitWatch(self, "open", timeout_s).check, may_be_local=True)
        if connection is None:
            self.local = self._election.service
        else:
            self._has_thread = True
            start_thread(lambda: self._run(connection))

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
            self._election.close(left_by)

    def closed_error(self) -> KuduStorageError:
        if self.is_inherited:
            return TabletClosed("this object was created before a fork, and belongs to the parent process",
                               path=self.directory, advice="create it again in this process")
        return TabletClosed("the tablet is closed", path=self.directory)

    # -- requests ------------------------------------------------------------------------------------------------------
    def submit(self, name: str, *arguments: object) -> GuestCall:
        """Send a request without waiting."""
        call = self._new_call(name, arguments)
        with uninterrupted, self._lock:
            self._send(call)
        return call

    def call(self, name: str, *arguments: object, timeout: float | None = None) -> Any:
        """Return or raise a request's outcome. It is withdrawn after a timeout or an interrupt."""
        call = self._new_call(name, arguments)
        try:
            with uninterrupted:
                with self._lock:
                    self._send(call)
                self.receive_for(call, timeout)
            if not call.is_done:
                call.wait(timeout)
        except BaseException:
            self.withdraw(call)
            raise
        return call.result()

    def ask(self, name: str, *arguments: object) -> Any:
        """Return the result of a quick request that has no effect, or None if the caller has to use call().

        It keeps no record of the request, which would take longer than the owner does.
        """
        if (receiver := self._receiver) is None or self.is_closed:
            return None
        result = receiver.ask(next(self._ids), encode((name, arguments)))
        return None if result is None else decode(result)

    def withdraw(self, call: GuestCall) -> None:
        """Give a request up. Its outcome is RequestWithdrawn, unless it has begun."""
        with uninterrupted, self._lock:
            if call.is_withdrawn or call.id not in self._calls:
                return
            call.is_withdrawn, self.local = True, None
            self._withdrawn_count += 1
            if self._connection is not None:
                self._connection.send(_notice("withdraw", call.id, False))
                self.hurry()
            elif not call.announcement:
                self._finish(call, None, _withdrawn())

    def raise_unreported(self) -> None:
        """Raise the error with which a log has failed since the last call, if that may have lost entries."""
        error, self._unreported = self._unreported, None
        if error is not None:
            raise error

    def new_handle(self) -> GuestHandle:
        return GuestHandle(self, next(self._ids))

    def keep(self, handle: GuestHandle, name: str, *arguments: object) -> Any:
        """Like call(), and repeat the request for each later owner until the handle is released."""
        result = self.call(name, handle.id, *arguments)
        self._standing[handle.id] = _notice(name, handle.id, *arguments)
        return result

    def release(self, handle_id: int) -> None:
        """Let the owner close what it holds under a handle. A finalizer may call it."""
        self._standing.pop(handle_id, None)
        if not self.is_closed and (connection := self._connection) is not None:
            with uninterrupted:
                connection.send(_notice("release", handle_id))

    def _new_call(self, name: str, arguments: tuple[object, ...]) -> GuestCall:
        request_id = next(self._ids)
        return GuestCall(self, request_id, name, message(REQUEST, request_id, encode((name, arguments))))

    def _send(self, call: GuestCall) -> None:
        if self.is_closed:
            raise self.closed_error()
        if not self._has_thread:
            start_thread(lambda: self._run(None))
            self._has_thread = True
        self._calls[call.id] = call
        if self._connection is not None:
            self._connection.send(call.request)
            if len(self._calls) > 1:
                self.hurry()

    # -- waiting -------------------------------------------------------------------------------------------------------
    def receive_for(self, call: GuestCall, timeout_s: float | None) -> None:
        if (receiver := self._receiver) is not None:
            receiver.receive_for(call, timeout_s)

    def hurry(self) -> None:
        if (receiver := self._receiver) is not None:
            receiver.hurry()

    def probe(self) -> None:
        with uninterrupted, self._lock:
            if self._connection is not None and not self.is_closed and (self._probe is None or self._probe.is_done):
                self._probe = self.submit("status")

    def obstacle(self, *, is_silent: bool) -> str | None:
        if is_silent:
            return owner_text(self.directory)
        probe = self._probe
        return transaction_text(probe.result()) if probe and probe.is_done and probe.error is None else None

    # -- responses -----------------------------------------------------------------------------------------------------
    def _run(self, connection: UnixConnection | None) -> None:
        patience_s = 0.0
        try:
            while True:
                connection = connection or self._election.connect(self._require_open, may_be_local=False,
                                                                  patience_s=patience_s)
                patience_s, self._is_cut_off = _PATIENCE_S, False
                assert connection is not None
                try:
                    self._resend(connection).run()
                finally:
                    with self._lock:
                        self._connection = self._receiver = None
                    connection.close()
                    connection = None
        except Exception as error:      # The waiting requests fail, and the next one tries again.
            if not self.is_closed:
                if not self._is_cut_off:        # A handler that writes to this log would cause the next warning.
                    _log.warning("cannot reach or become the owner of a shared directory: %s", error)
                self._is_cut_off = True
                self._fail_calls(error)

    def _require_open(self) -> None:
        if self.is_closed:
            raise self.closed_error()

    def _resend(self, connection: UnixConnection) -> Receiver:
        with self._lock:
            self._require_open()
            for call in [call for call in self._calls.values() if call.is_withdrawn and not call.announcement]:
                self._finish(call, None, _withdrawn())
            messages = list(self._standing.values())
            for call in self._calls.values():
                if call.is_withdrawn:
                    messages.append(_notice("withdraw", call.id, True))
                if call.announcement:
                    messages.append(message(ANNOUNCEMENT, call.id, call.announcement))
                messages.append(call.request)
            connection.send(b"".join(messages))
            self._connection, self._receiver = connection, Receiver(connection, self._receive, self._calls)
            self._use_local()
            return self._receiver

    def _receive(self, kind: int, request_id: int, body: bytes) -> None:
        self.heard_count += 1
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
            if (call := self._calls.get(request_id)) is not None:
                self._finish(call, value, error)

    def _finish(self, call: GuestCall, value: Any, error: BaseException | None) -> None:
        del self._calls[call.id]
        self._withdrawn_count -= call.is_withdrawn
        if self._connection is not None:
            self._use_local()
        call.finish(value, error)

    def _use_local(self) -> None:
        if not (self._withdrawn_count or self.is_closed):      # No call may overtake a withdrawn request.
            self.local = self._election.service

    def _fail_calls(self, error: Exception) -> None:
        unknown = OutcomeUnknown(f"the outcome of a write cannot be looked up: {error}",
                                 advice="check whether it took effect")
        with self._lock:
            calls = list(self._calls.values())
            self._calls.clear()
            self._withdrawn_count, self._has_thread = 0, False
        for call in calls:
            call.finish(None, unknown if call.announcement else error)

    def reconsider(self, service: S) -> None:
        """Stop using a local service that has failed. The next request opens it again."""
        with self._lock:
            if self._election.service is service:
                self.local = self._election.service = None
                if service.log._writer.is_poisoned:     # The tokens of this process may have failed unnoticed.
                    self._unreported = self._unreported or service.log._writer.poisoned()


def _notice(name: str, *arguments: object) -> bytes:
    """Return a request whose response nothing waits for."""
    return message(REQUEST, 0, encode((name, arguments)))


def _withdrawn() -> RequestWithdrawn:
    return RequestWithdrawn("the request was withdrawn before an owner began it")


def _outcome_of(kind: int, body: bytes) -> tuple[Any, BaseException | None]:
    try:
        value = decode(body)
    except Exception as error:
        return None, error
    return (value, None) if kind in (RESULT, DESCRIPTION) else (None, value)


class GuestHandle:
    """The name of something that an owner holds for this process. It is released when it is dropped."""

    _pid = 0        # if __init__() was interrupted

    def __init__(self, link: OwnerLink[Any], handle_id: int) -> None:
        self.link, self.id, self._pid = link, handle_id, os.getpid()

    @finalizer
    def __del__(self) -> None:
        if os.getpid() == self._pid:
            self.link.release(self.id)
