"""The RPC server: listening sockets, and one ServerConnection for each peer.

    connection:  HEADER --hrpc--> NEGOTIATING --context--> OPEN --stop--> DRAINING --last response--> CLOSED
                 and from each of them to CLOSED when the stream ends, a frame is invalid or a timer expires.

- The resources of a peer are bounded (ServerOptions). Beyond the limit of RPCs being handled it gets SERVER_TOO_BUSY.
  Beyond the limits on bytes of requests and of unsent responses, the server stops reading from it.
- Each request on an open connection gets exactly one response, or the connection ends.
- An RPC has no task unless its handler is a coroutine. A future that a handler returns does not belong to the
  connection, and is not cancelled when that ends.
- Stopping rejects new RPCs (FATAL_SERVER_SHUTTING_DOWN), gives those in flight the grace period, and then closes.
- As in Kudu, an RPC whose deadline has passed before it could be handled gets SERVER_TOO_BUSY.
- A private server (ServerOptions) listens only on the loopback, and checks the user of each peer, whatever its address:
  a local program can connect from any address of the machine.
The code that runs for each request is in core/inbound_call.pyx.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import errno
import inspect
import logging
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from kudu_storage.common.background.blocking import in_daemon_thread, in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.process.parent_sockets import keep_from_children
from kudu_storage.errors import (
    AuthenticationRefused,
    ConnectionLost,
    InternalError,
    KuduStorageError,
    NegotiationFailed,
    RpcError,
)
from kudu_storage.rpc.core._native import Outgoing, Serving
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Buffer, encode_error, parse_request
from kudu_storage.rpc.core.remote_errors import extensions_for
from kudu_storage.rpc.core.values import ServerState as State
from kudu_storage.rpc.large_frames import LargeFrames
from kudu_storage.rpc.link import Link, SocketLink, address_text, os_text
from kudu_storage.rpc.local_users import LocalUsers
from kudu_storage.rpc.negotiation import CONNECTION_HEADER, Identity, ServerNegotiation, Work, is_trusted
from kudu_storage.rpc.negotiation import State as NegotiationState
from kudu_storage.rpc.options import ServerOptions
from kudu_storage.rpc.services import Answer, CallRefused, Request, Requests, ServiceRegistry
from kudu_storage.rpc.tls_link import TlsLink

_log = logging.getLogger(__name__)
# A name may also have addresses that cannot be used, as `localhost` has where IPv6 is off.
_NOT_OF_THIS_MACHINE: Final = errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT
_BACKLOG: Final = 1024
_ACCEPTS_AT_ONCE: Final = 64
# Out of descriptors: the listening socket stays readable, so it is left alone for so long.
_ACCEPT_PAUSE_S: Final = 0.5
_REFUSALS_EVERY_S: Final = 1.0      # in the log, which strangers must not be able to fill
_OUT_OF_DESCRIPTORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class ServerConnection(Serving):
    """The server's side of one connection. Give it a Link with `attach`."""

    def __init__(self, registry: ServiceRegistry, options: ServerOptions, loop: asyncio.AbstractEventLoop,
                 server: Server | None = None) -> None:
        super().__init__(registry, options, loop)
        self.options = options
        self.state = State.HEADER
        self.peer_text = "a peer"
        self.error: Exception | None = None     # why it is closed, if anything was wrong
        self.end_callbacks: list[Callable[[Exception | None], None]] = []
        self._registry, self._server = registry, server
        self._negotiation = ServerNegotiation()
        self.user = self.identity.user
        self._tasks: set[asyncio.Task[None]] = set()
        self._resuming = False
        self._large_frames = LargeFrames(loop) if server is None else server.large_frames
        self._has_large_frame = False
        self._unsent_before = 0     # bytes of unsent responses at the last check for idleness
        self._timer: asyncio.TimerHandle | None = None

    @property
    def identity(self) -> Identity:
        """The peer's identity, and how it was authenticated."""
        return self._negotiation.identity

    @property
    def is_confidential(self) -> bool:
        """Whether secrets may be sent to the peer."""
        return self._negotiation.is_confidential

    @property
    def is_closed(self) -> bool:
        return self.state is State.CLOSED

    @property
    def buffer_bytes(self) -> int:
        """The memory of the requests that are being received or handled, and of the unsent responses."""
        return self._reader.capacity_bytes + self._pending_bytes + self.unsent_bytes

    def check(self) -> None:
        """Assert the connection's invariants. Tests call this after each step."""
        options = self.options
        assert len(self.running) <= self.pending_calls <= options.calls_max
        assert (self.pending_calls == 0) <= (self._pending_bytes == 0)
        assert self._pending_bytes <= options.pending_bytes_max + options.frame_bytes_max
        if self._link is not None and self.state is State.OPEN:
            assert self._paused or self._pending_bytes <= options.pending_bytes_max
            assert self._paused or self._link.queued_bytes <= options.send_bytes_max

    def attach(self, link: Link, distrust: AuthenticationRefused | None = None) -> None:
        """Take a connected byte stream and wait for the peer to start the negotiation. With `distrust`, the peer gets
        that error unless it authenticates."""
        self._link = link
        self.peer_text = link.peer_text
        if not self.options.trust_all and not is_trusted(link.peer_host, self.options.trusted_subnets):
            distrust = distrust or AuthenticationRefused(
                f"unencrypted or unauthenticated connections from {link.peer_host} are not served",
                advice="authenticate, or add that address to the server's --trusted_subnets")
        self._negotiation = ServerNegotiation(self.options.terms, distrust=distrust, is_local=link.is_local)
        self._timer = self._loop.call_later(self.options.negotiation_s, self._negotiation_expired)
        if self.options.terms is not None and self.options.terms.faults.delay_s:
            self._loop.call_later(self.options.terms.faults.delay_s, self._start_reading)
        else:
            self._start_reading()

    def _start_reading(self) -> None:
        if self._link is not None and self.state is State.HEADER:
            self._link.resume_reading()

    def limit_frames(self, frame_bytes_max: int) -> None:
        """Change the largest size of a request or response."""
        self.options = replace(self.options, frame_bytes_max=frame_bytes_max)
        self._set_frame_bytes_max(frame_bytes_max)
        if self.state is State.OPEN:
            self._reader.frame_bytes_max = self._frame_bytes_max

    # -- what the link tells -------------------------------------------------------------------------------------------
    def drained(self) -> None:
        """Called by the link when half of the unsent responses have been sent."""
        self._resume()

    def lost(self, error: Exception | None) -> None:
        """Called by the link when the byte stream has ended."""
        self.state = State.CLOSED
        self.error = self.error or error
        if self._timer is not None:
            self._timer.cancel()
        _log.debug("connection from %s ended: %s", self.peer_text, self.error or "closed")
        if self._server is not None:
            self._large_frame_ended()
            self._server.forget(self)
        callbacks, self.end_callbacks = self.end_callbacks, []
        for callback in callbacks:
            try:
                callback(self.error)
            except Exception as failed:     # one caller's bug is not the others'
                self._loop.call_exception_handler({"message": f"unexpected error while closing the RPC connection from "
                                                              f"{self.peer_text}", "exception": failed})

    def _take_frame(self) -> bool:
        """Process input other than a plain request on an open connection. Returns False to stop reading for now."""
        if self.state is State.HEADER:
            return self._take_header()
        frame = self._reader.next_frame()
        if frame is None or self.state is State.CLOSED:
            return False
        if self.state is State.NEGOTIATING:
            self._negotiate(partial(self._negotiation.receive, frame))
        else:
            self._handle(parse_request(frame))
        return True

    def _take_header(self) -> bool:
        header = self._reader.take(len(CONNECTION_HEADER))
        if header is None:
            return False
        self._negotiation.check_connection_header(header)
        self.state = State.NEGOTIATING
        return True

    def _negotiate(self, step: Callable[[], bytes]) -> None:
        assert self._link is not None
        try:
            reply = step()
        except RpcError as error:
            if farewell := self._negotiation.farewell:
                self._link.send(Outgoing((farewell,), len(farewell)), now=True)
            self.error = error
            self.state = State.CLOSED
            self._link.close()
            status = "Not authorized" if isinstance(error, NegotiationFailed) else "Invalid argument"
            self._log_trace(f"{status}: Server connection negotiation failed: {error}")
            if self._server is not None:
                self._server.note_refusal(self)
            return
        if reply:
            self._link.send(Outgoing((reply,), len(reply)), now=True)
        due = self._negotiation.due
        if isinstance(due, Work):
            in_daemon_thread(self._loop, due.run, self._worked)
        elif due is not None:
            self._link = link = TlsLink(self._loop, self._link, due, self)
            # In TLS 1.3 a client continues without a response. What it sent since counts only if it can be decrypted.
            link.received_before(self._reader.take(self._reader.pending_bytes) or b"")
            self._negotiation.go_on()
        elif self._negotiation.state is NegotiationState.DONE:
            self.state = State.OPEN
            self.user = self.identity.user
            self._log_trace(f"OK, user {self.user}")
            self._reader.frame_bytes_max = self._frame_bytes_max
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            if self.options.idle_s:
                self._timer = self._loop.call_later(self.options.idle_s, self._check_idle)

    def _log_trace(self, outcome: str) -> None:
        if self.options.terms is not None and self.options.terms.logs_traces:
            # The peer chose parts of this text, so it is escaped and cut.
            trace = "; ".join([*self._negotiation.trace, f"Negotiation complete: {outcome}"])
            _log.info("RPC negotiation with %s: %.2000r", self.peer_text, trace)

    def _worked(self) -> None:
        """Continue the negotiation after a step that ran in a worker thread. If that crashed, the timer ends it."""
        if self.state is State.NEGOTIATING:
            self._negotiate(self._negotiation.go_on)

    def _negotiation_expired(self) -> None:
        self._fail(NegotiationFailed(f"{self.peer_text} did not complete the RPC negotiation within "
                                     f"{self.options.negotiation_s:g} s"))

    # -- requests ------------------------------------------------------------------------------------------------------
    def _too_busy(self, request: Request) -> list[Buffer]:
        """The response to a request that exceeds a limit or has expired."""
        text = "Timed out: Call waited in the queue past client deadline"
        is_overflow = self.pending_calls >= self.options.calls_max
        if self._server is not None:
            self._server.overflow_count += is_overflow
            self._server.expired_count += not is_overflow
        if is_overflow:
            text = (f"Service unavailable: {request.method} request on {request.service} from {self.peer_text} dropped "
                    f"due to backpressure: {self.pending_calls} RPCs of this connection are being handled")
        return encode_error(request.call_id, RpcCode.ERROR_SERVER_TOO_BUSY, text)

    def _refuse_unserved(self, request: Request) -> None:
        """Say why no handler gets it, in Kudu's words."""
        service = self._registry.find(request.service)
        if self.state is State.DRAINING:
            self.refuse(request, RpcCode.FATAL_SERVER_SHUTTING_DOWN, "Service unavailable: Service is shutting down")
        elif service is None:
            where = self._link.local_text if self._link is not None else ""
            self.refuse(request, RpcCode.ERROR_NO_SUCH_SERVICE,
                        f"Not found: service {request.service} not registered on {where}")
        elif unknown := [flag for flag in request.required_flags if flag not in service.feature_flags]:
            self.refuse(request, RpcCode.ERROR_INVALID_REQUEST, "unsupported feature flags", unsupported_flags=unknown)
        else:
            self.refuse(request, RpcCode.ERROR_NO_SUCH_METHOD,
                        f"Invalid argument: call on service {request.service} received at {self.peer_text} with an "
                        f"invalid method name: {request.method}")

    def _respond_when_done(self, request: Request, result: Answer | Awaitable[Answer]) -> None:
        if isinstance(result, asyncio.Future):      # a task for it would cost more than the rest of the call
            result.add_done_callback(partial(self._settled, request))
        elif inspect.isawaitable(result):
            self._start(self._wait_for(result, request))
        else:
            self._respond_with(request, result)

    def _finish_together(self, requests: Requests, result: object) -> None:
        """Handle what a handler of several requests has returned, if that is not None."""
        if inspect.iscoroutine(result):
            self._start(self._wait_for_together(result, requests))

    async def _wait_for_together(self, handling: Awaitable[object], requests: Requests) -> None:
        try:
            await handling
        except Exception as error:
            if requests.answered:
                self._report_bug(requests, error)
            else:
                requests.set_exception(error)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = start_task(work, self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _settled(self, request: Request, done: asyncio.Future[Answer]) -> None:
        if request.answered:
            return
        if done.cancelled():
            self.refuse(request, RpcCode.ERROR_UNAVAILABLE, "Service unavailable: the RPC was cancelled")
            return
        error = done.exception()
        if error is None:
            self._respond_with(request, done.result())
        elif isinstance(error, Exception):
            self.refuse_for(request, error)
        else:
            raise error

    async def _wait_for(self, waiting: Awaitable[Answer], request: Request) -> None:
        try:
            response = await waiting
        except asyncio.CancelledError:
            if not request.answered:
                self.refuse(request, RpcCode.ERROR_UNAVAILABLE, "Service unavailable: the RPC was cancelled")
            raise
        except Exception as error:
            self.refuse_for(request, error)
            return
        self._respond_with(request, response)

    def _respond_with(self, request: Request, response: Answer) -> None:
        """The caller gets an error if the handler's result is no message, such as None."""
        try:
            self.answer(request, response)
        except Exception as error:
            self.refuse_for(request, error)

    def refuse_for(self, request: Request, error: Exception) -> None:
        """Send the error response for a handler's exception."""
        if isinstance(error, CallRefused):
            self.refuse(request, error.code, error.detail, error.extensions)
            return
        if isinstance(error, KuduStorageError) and not isinstance(error, InternalError):
            self.refuse(request, RpcCode.ERROR_APPLICATION, str(error), extensions_for(error))
            return
        self._report_bug(request, error)
        if not request.answered:
            self.refuse(request, RpcCode.ERROR_APPLICATION, "Runtime error: the handler failed; see the server's log")

    def _report_bug(self, request: Request | Requests, error: Exception) -> None:
        self._loop.call_exception_handler({"message": "unexpected error in the RPC handler of "
                                           f"{request!r}", "exception": error})

    # -- responses -----------------------------------------------------------------------------------------------------
    def refuse(self, request: Request, code: int, text: str, extensions: Mapping[int, Buffer] | None = None,
               unsupported_flags: Sequence[int] = ()) -> None:
        """Send an ErrorStatusPB in response to a request (Request.fail)."""
        self._finish(request, encode_error(request.call_id, code, text, extensions, unsupported_flags), code)

    def _too_large(self, request: Request, size: int) -> list[Buffer]:
        """The error that is sent in place of a response of this size."""
        return encode_error(request.call_id, RpcCode.ERROR_APPLICATION,
                            f"Runtime error: the response to {request.method} has {size} bytes; the limit is "
                            f"{self.options.frame_bytes_max}")

    # -- backpressure --------------------------------------------------------------------------------------------------
    def _large_frame_began(self, size_bytes: int) -> None:
        self._has_large_frame = True
        self._large_frames.begin(self, size_bytes, self._resume)
        if self._large_frames.is_waiting(self):
            self._pause()

    def _large_frame_ended(self) -> None:
        self._has_large_frame = False
        self._large_frames.end(self)

    def _pause(self) -> None:
        assert self._link is not None
        if not self._paused:
            self._paused = True
            self._link.pause_reading()

    def _resume(self) -> None:
        """Go on receiving if nothing speaks against it any more; from the loop, since a handler may be the caller."""
        if self._paused and not self._resuming and self._may_receive():
            self._resuming = True
            self._loop.call_soon(self._go_on)

    def _may_receive(self) -> bool:
        return (self._link is not None and self.state is not State.CLOSED
                and not self._large_frames.is_waiting(self)
                and self._pending_bytes <= self.options.pending_bytes_max
                and self._link.queued_bytes <= self.options.send_bytes_max)

    def _go_on(self) -> None:
        self._resuming = False
        if not self._paused or not self._may_receive():
            return
        self._paused = False
        self._late = True
        self._pump()        # frames that were received before the pause
        self._late = False
        if not self._paused and self._may_receive():
            self._link.resume_reading()     # type: ignore[union-attr]  # _may_receive looked

    # -- ending --------------------------------------------------------------------------------------------------------
    def drain(self) -> None:
        """Reject new RPCs, and close after the last response."""
        if self.state is State.OPEN and self.pending_calls:
            self.state = State.DRAINING
        elif self._link is not None and self.state is not State.CLOSED:
            self.state = State.DRAINING
            self._link.close()

    def abort(self, error: Exception | None = None) -> None:
        """Close at once, and cancel the handlers that are waiting."""
        for task in list(self._tasks):
            task.cancel()
        if self._link is not None:
            self._link.abort(error)

    def _fail(self, error: RpcError) -> None:
        self.error = error
        self.state = State.CLOSED
        if self._link is not None:
            self._link.abort(error)

    def _check_idle(self) -> None:
        left = self._last_active + self.options.idle_s - self._loop.time()
        unsent = self._link.queued_bytes if self._link is not None else 0
        if left <= 0 and unsent and unsent == self._unsent_before:
            self._fail(ConnectionLost(f"{self.peer_text} is not reading its responses: {unsent} bytes are queued for "
                                      "it"))
        elif left > 0 or unsent or self.pending_calls:
            self._unsent_before = unsent
            self._timer = self._loop.call_later(left if left > 0 else self.options.idle_s, self._check_idle)
        else:
            self.drain()


class Server:
    """An RPC server. Use `await start(host, port)` to listen, and `await stop(grace_s)` to shut down."""

    def __init__(self, registry: ServiceRegistry, options: ServerOptions | None = None) -> None:
        self.registry = registry
        """The services that it offers."""
        self.options = options or ServerOptions()
        """The server's options."""
        self.connections: set[ServerConnection] = set()
        self.accepted_count = 0                         # connections
        self.overflow_count = self.expired_count = 0    # RPCs rejected at a limit, and past their deadline
        self._loop = asyncio.get_running_loop()
        self.large_frames = LargeFrames(self._loop)
        self._listening: list[socket.socket] = []
        self._local_users: LocalUsers | None = None
        self._quiet_until = 0.0
        self._all_gone: asyncio.Future[None] | None = None

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The host and port of each listening socket."""
        return [sock.getsockname()[:2] for sock in self._listening]

    def limit_frames(self, frame_bytes_max: int) -> None:
        """Change the largest size of a request or response, also on the connections that are open."""
        self.options = replace(self.options, frame_bytes_max=frame_bytes_max)
        for connection in self.connections:
            connection.limit_frames(frame_bytes_max)

    async def start(self, host: str = "127.0.0.1", port: int = 0) -> tuple[str, int]:
        """Listen on every address of `host`, and return the first. With port 0, the kernel chooses a port.

        Raises:
            InvalidArgument: The options do not allow this host.
            Unsupported: The options need the users of clients, and this process may not ask the kernel for them.
            ConnectionLost: The address cannot be bound.
        """
        self.options.check_host(host)
        found = dict.fromkeys(await in_thread(
            socket.getaddrinfo, host, port, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, socket.AI_PASSIVE))
        for number, (family, kind, protocol, _, address) in enumerate(found, 1):
            try:
                self._listen(socket.socket(family, kind, protocol), address)
            except OSError as error:
                if error.errno in _NOT_OF_THIS_MACHINE and (self._listening or number < len(found)):
                    continue
                self._stop_listening()
                raise ConnectionLost(f"cannot listen on {address_text(address)}: {os_text(error)}") from error
        return self.addresses[0]

    def _listen(self, sock: socket.socket, address: object) -> None:
        try:
            self._open_local_users()
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind(address)      # type: ignore[arg-type]  # what getaddrinfo gave
            sock.listen(_BACKLOG)
            sock.setblocking(False)
        except BaseException:
            sock.close()
            raise
        self._listening.append(sock)
        self._loop.add_reader(sock, self._accept, sock)

    def _open_local_users(self) -> LocalUsers | None:
        """It stays open, so that a lack of descriptors makes no client a stranger."""
        if self._local_users is None and self.options.is_private:
            self._local_users = LocalUsers()
        return self._local_users

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(_ACCEPTS_AT_ONCE):
            try:
                sock, _address = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in _OUT_OF_DESCRIPTORS:
                    raise
                _log.warning("cannot accept RPC connections: %s", error)
                self._loop.remove_reader(listening)
                self._loop.call_later(_ACCEPT_PAUSE_S, self._accept_again, listening)
                return
            if len(self.connections) >= self.options.connections_max:
                sock.close()
                continue
            self.adopt(sock)

    def _accept_again(self, listening: socket.socket) -> None:
        if listening in self._listening:
            self._loop.add_reader(listening, self._accept, listening)

    def adopt(self, sock: socket.socket) -> ServerConnection | None:
        """Take ownership of a connected socket and serve it. Returns None if it was already reset."""
        users = None if sock.family == socket.AF_UNIX else self._open_local_users()
        connection = ServerConnection(self.registry, self.options, self._loop, self)
        try:
            link = SocketLink(self._loop, sock, connection)
        except OSError:
            sock.close()
            return None
        self.connections.add(connection)
        self.accepted_count += 1
        connection.attach(link, None if users is None else users.refusal_of(sock))
        return connection

    def note_refusal(self, connection: ServerConnection) -> None:
        """Called by a connection whose negotiation failed."""
        if self._loop.time() >= self._quiet_until:
            self._quiet_until = self._loop.time() + _REFUSALS_EVERY_S
            _log.info("rejected an RPC connection from %s: %.300r", connection.peer_text, str(connection.error))

    def forget(self, connection: ServerConnection) -> None:
        """Called by a connection that has ended."""
        self.connections.discard(connection)
        if not self.connections and self._all_gone is not None and not self._all_gone.done():
            self._all_gone.set_result(None)

    async def stop(self, grace_s: float = 5.0) -> None:
        """Stop listening, give RPCs in flight `grace_s` seconds to finish, and close all connections."""
        self._stop_listening()
        for connection in list(self.connections):
            connection.drain()
        await self._wait_until_gone(grace_s)
        for connection in list(self.connections):
            connection.abort()
        await self._wait_until_gone(None)

    def keep_port_from_children(self) -> None:
        """Close the listening sockets in each child of a fork, so that the port is free even after a crash."""
        for sock in self._listening:
            keep_from_children(sock)

    def _stop_listening(self) -> None:
        for sock in self._listening:
            self._loop.remove_reader(sock)
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)     # This frees the port although a forked child has the socket too.
            sock.close()
        self._listening.clear()
        if self._local_users is not None:
            self._local_users.close()
            self._local_users = None

    async def _wait_until_gone(self, timeout_s: float | None) -> None:
        if not self.connections:
            return
        self._all_gone = self._loop.create_future()
        await asyncio.wait([self._all_gone], timeout=timeout_s)
