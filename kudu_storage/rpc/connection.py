"""A client connection: many RPCs in flight, each of which completes, expires, is cancelled or is lost exactly once.

    NEW --open--> CONNECTING --socket--> NEGOTIATING --SASL_SUCCESS--> OPEN --close--> CLOSING --> CLOSED
    and from each of them to CLOSED when the stream ends.        `_set_open`, `close` and `lost` are the transitions.

- An RPC's `on_done` is called exactly once, by the event loop: never within `start_call`, and never after `cancel`.
- An RPC has no task and no timer of its own. The connection's callbacks dispatch responses and timeouts.
- RPCs that start before the connection is open wait in it, subject to their deadlines, and are sent as it opens.
- An error's `maybe_sent` is False only if no byte of the request was offered to the kernel.
- RPCs in flight and unsent bytes are bounded (ConnectionOptions). Beyond a limit an RPC is rejected, not queued.
- The response to an abandoned RPC is dropped. A response to an RPC that was never sent ends the connection.
The code that runs for each RPC is in core/outbound_call.pyx.
May not touch: files. Runs on the event loop.
"""
import asyncio
import copy
import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

from kudu_storage.common.background.blocking import in_daemon_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.errors import (
    BadFrame,
    CallTimeout,
    ConnectionClosed,
    ConnectionLost,
    HostUnknown,
    InvalidArgument,
    NegotiationFailed,
    RpcBackpressure,
    RpcError,
)
from kudu_storage.rpc.core._native import Call, Calling, Outgoing
from kudu_storage.rpc.core.codes import is_fatal
from kudu_storage.rpc.core.framing import CALL_ID_MAX, Frame, Method, Payload, parse_response
from kudu_storage.rpc.core.remote_errors import remote_error
from kudu_storage.rpc.core.values import ClientState as State
from kudu_storage.rpc.core.values import Reply
from kudu_storage.rpc.dialer import Dialer
from kudu_storage.rpc.link import Link, SocketLink, os_text
from kudu_storage.rpc.negotiation import Agreed, ClientNegotiation, EncryptionPolicy, Terms, Work
from kudu_storage.rpc.negotiation import State as NegotiationState
from kudu_storage.rpc.negotiation.credentials import NOTHING_HELD
from kudu_storage.rpc.options import ConnectionOptions
from kudu_storage.rpc.tls_link import TlsLink

__all__ = ["Call", "ClientConnection", "OnDone", "Reply", "State", "connect"]

_log = logging.getLogger(__name__)

# From the loop; must not block. An exception it raises goes to the loop's handler.
type OnDone = Callable[[Reply | RpcError], None]


class ClientConnection(Calling):
    """One connection to a server. Create it with `connect()`, or give it a byte stream with `attach()`."""

    def __init__(self, options: ConnectionOptions | None = None, *, loop: asyncio.AbstractEventLoop | None = None,
                 call_id_end: int = CALL_ID_MAX + 1) -> None:
        self.options = options or ConnectionOptions()
        """The connection's options."""
        super().__init__(self.options, loop or asyncio.get_running_loop(), call_id_end)
        self.state = State.NEW
        self.peer_text = "the server"
        self.error: RpcError | None = None      # why it is closed, if not by `close`
        self.was_open = False
        credentials = self.options.credentials
        self.credentials_held = credentials.held if credentials is not None else NOTHING_HELD   # when it was negotiated
        self.on_end: Callable[[ClientConnection], None] | None = None   # called once, before the RPCs fail
        self.on_open: Callable[[ClientConnection], None] | None = None
        self.dialed_address = ""    # the IP address as resolved; the kernel reports 0.0.0.0 as 127.0.0.1
        self._socket_link: SocketLink | None = None     # the link below TLS, if `open` made it
        self._host = ""             # as the caller named it; what a socket pair leads to has no name
        self._negotiation: ClientNegotiation | None = None
        self._opened: asyncio.Future[None] = self._loop.create_future()
        self._closed: asyncio.Future[None] = self._loop.create_future()
        self._open_task: asyncio.Task[None] | None = None
        self._setup_timer: asyncio.TimerHandle | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._overdue_ids: set[int] = set()     # of calls that stay in flight although their callers have given up

    # -- what can be asked ---------------------------------------------------------------------------------------------
    @property
    def agreed(self) -> Agreed | None:
        """The negotiated authentication and encryption, or None before the connection is open."""
        return self._negotiation.agreed if self._negotiation is not None and self.was_open else None

    @property
    def peer_certificate(self) -> bytes:
        """The server's certificate in DER, verified or not. It is empty without TLS, or before the connection opens."""
        return self._negotiation.peer_certificate if self._negotiation is not None and self.was_open else b""

    @property
    def last_received_at(self) -> float:
        """When bytes last arrived, by the loop's clock."""
        return self._last_active

    @property
    def unreachable_s(self) -> float:
        """See SocketLink.unreachable_s."""
        return self._socket_link.unreachable_s if self._socket_link is not None else 0.0

    def calls_in_flight(self) -> list[Call]:
        """The RPCs that have no outcome yet."""
        return list(self._calls.values())

    def is_in_flight(self, call: Call) -> bool:
        """Whether the call has no outcome yet and was not cancelled."""
        return self._calls.get(call.call_id) is call

    def _mark_overdue(self, call: Call) -> None:
        self._overdue_ids = self._calls.keys() & self._overdue_ids | {call.call_id}

    def _is_awaited(self, call: Call) -> bool:
        return self.is_in_flight(call) and call.call_id not in self._overdue_ids

    async def opened(self) -> None:
        """Wait until the connection is open, or raise the error that prevented it."""
        await shielded(self._opened)

    async def closed(self) -> None:
        """Wait until the connection has ended. `error` has the reason."""
        await shielded(self._closed)

    def check(self) -> None:
        """Assert the connection's invariants. Tests call this after each step."""
        assert all(call_id == call.call_id for call_id, call in self._calls.items())
        assert len(self._deadlines) == sum(call.tick >= 0 for call in self._calls.values())
        assert self._early_bytes == sum(call.size_bytes for call in self._early)
        assert self.state is not State.CLOSED or not (self._calls or self._early)
        assert len(self._calls) <= self.options.calls_max
        assert not (self._early and self.state is State.OPEN)

    # -- opening -------------------------------------------------------------------------------------------------------
    def open(self, host: str, port: int, dialer: Dialer | None = None) -> None:
        """Start connecting. Calls may be made at once. `dialer` is that of earlier connections to this host."""
        assert self.state is State.NEW, "opened twice"
        if not 0 < port < 1 << 16:
            raise InvalidArgument(f"cannot connect to {host}: {port} is not a valid port")
        self.state = State.CONNECTING
        self._host = host
        self.peer_text = f"{host}:{port}"
        self._setup_timer = self._loop.call_later(self.options.connect_s, self._setup_expired)
        self._open_task = start_task(self._connect(dialer or Dialer(self._loop, host, port)), self._loop,
                                     name=f"connect to {self.peer_text}")

    async def _refresh_credentials(self, refresh: Callable[[], None]) -> None:
        refreshed = asyncio.Event()
        try:
            in_daemon_thread(self._loop, refresh, refreshed.set)
        except RuntimeError:        # the interpreter is exiting and starts no more threads
            refresh()
        else:
            await refreshed.wait()

    async def _connect(self, dialer: Dialer) -> None:
        if self.options.refresh_credentials is not None:
            await self._refresh_credentials(self.options.refresh_credentials)
        try:
            sock, self.dialed_address = await dialer.connect()
        except UnicodeError:
            self._end(HostUnknown(f"cannot connect to {self.peer_text}: the host name is not valid"))
            return
        except OSError as error:
            # A name that has resolved before is not misspelled: DNS forgets a container's name while it restarts.
            is_unknown = isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME
            kind = HostUnknown if is_unknown and not dialer.addresses else ConnectionLost
            self._end(kind(f"cannot connect to {self.peer_text}: {os_text(error)}"))
            return
        if self.state is not State.CONNECTING or self.error is not None:    # It was aborted or has just timed out.
            sock.close()
            return
        try:
            link = self._socket_link = SocketLink(self._loop, sock, self)
        except OSError as error:    # it was reset before anything could be asked of it
            sock.close()
            self._end(ConnectionLost(f"cannot connect to {self.peer_text}: {os_text(error)}"))
            return
        self.attach(link)

    def attach(self, link: Link) -> None:
        """Take a connected byte stream and begin to negotiate."""
        assert self.state in (State.NEW, State.CONNECTING)
        self.state = State.NEGOTIATING
        self.peer_text = link.peer_text
        if self._setup_timer is None:
            self._setup_timer = self._loop.call_later(self.options.connect_s, self._setup_expired)
        self._link = link
        options = self.options
        if options.credentials is not None:
            self.credentials_held = options.credentials.held
        self._negotiation = ClientNegotiation(options.user, options.password, self.peer_text, Terms(
            encryption=EncryptionPolicy(options.encryption_policy), is_local=link.is_local, held=self.credentials_held,
            require_authentication=options.require_authentication, shows_token=options.show_token,
            host=self._host, service=options.sasl_protocol_name, offers_tls=options.offer_tls))
        link.resume_reading()
        self._send_bytes(self._negotiation.start())

    def _setup_expired(self) -> None:
        what = "connecting to" if self.state is State.CONNECTING else "negotiating with"
        self._fail(NegotiationFailed(f"{what} {self.peer_text} took longer than {self.options.connect_s:g} s"))

    def _negotiate(self, negotiation: ClientNegotiation, reply: bytes) -> None:
        """Send a negotiation step and handle what is due, until the server must respond or the connection is open."""
        while negotiation.state is not NegotiationState.DONE:
            if reply:
                self._send_bytes(reply)
            due = negotiation.due
            if due is None:
                return
            if isinstance(due, Work):
                in_daemon_thread(self._loop, due.run, self._worked)
                return
            if self._reader.pending_bytes:
                raise BadFrame("the server sent unencrypted bytes after the TLS handshake")
            assert self._link is not None
            self._link = TlsLink(self._loop, self._link, due, self)
            reply = negotiation.go_on()
        self._set_open(reply)

    def _worked(self) -> None:
        """Continue the negotiation after a step that ran in a worker thread."""
        if self.state is not State.NEGOTIATING or self._negotiation is None:
            return
        try:
            self._negotiate(self._negotiation, self._negotiation.go_on())
        except RpcError as error:
            self._fail(error)
        except Exception as error:      # a bug of ours or of a library; this connection cannot go on
            self._loop.call_exception_handler({"message": "unexpected error in the RPC negotiation with "
                                               f"{self.peer_text}",
                                               "exception": error})
            self._fail(NegotiationFailed(f"the negotiation with {self.peer_text} failed with an internal error: "
                                         f"{error!r}"))

    def _set_open(self, context: bytes) -> None:
        self.state = State.OPEN
        self.was_open = True
        self._reader.frame_bytes_max = self._frame_bytes_max
        self._cancel_timers()
        # A server that negotiates reads no further than this. What came in the same record of TLS, it would not see
        # before more bytes arrive.
        self._send_bytes(context, ends_record=True)
        assert self._link is not None
        self._early_bytes = 0
        while self._early:
            self._link.send(self._early.popleft(), now=False)
        if self.options.idle_s:
            self._idle_timer = self._loop.call_later(self.options.idle_s, self._check_idle)
        self._opened.set_result(None)
        self._wake_for_room()
        if self.on_open is not None:
            self.on_open(self)

    def _send_bytes(self, data: bytes, *, ends_record: bool = False) -> None:
        assert self._link is not None
        self._link.send(Outgoing((data,), len(data), ends_record=ends_record), now=True)

    # -- calls ---------------------------------------------------------------------------------------------------------
    async def call(self, method: Method, message: Payload, *, sidecars: Sequence[Payload] = (),
                   timeout_s: float | None = None, required_flags: Sequence[int] = (),
                   request_id: bytes = b"") -> Reply:
        """Send a request and wait for its response, first waiting for space in the queue if necessary.

        Cancelling the wait cancels the RPC.
        """
        future: asyncio.Future[Reply] = self._loop.create_future()

        def on_done(outcome: Reply | RpcError) -> None:
            if future.cancelled():
                return
            if isinstance(outcome, Reply):
                future.set_result(outcome)
            else:
                future.set_exception(outcome)

        while True:
            try:
                call = self.start_call(method, message, on_done, sidecars=sidecars, timeout_s=timeout_s,
                                       required_flags=required_flags, request_id=request_id)
                break
            except RpcBackpressure:
                timeout_s = await self._wait_within(timeout_s)
        try:
            return await future
        except asyncio.CancelledError:
            call.cancel()
            raise

    async def _wait_within(self, timeout_s: float | None) -> float | None:
        """Wait until another RPC can be accepted, and return the remaining time."""
        start = self._loop.time()
        try:
            async with asyncio.timeout(timeout_s):
                await self.wait_for_room()
        except TimeoutError:
            raise CallTimeout(f"timed out waiting for space in the queue of RPCs to {self.peer_text}",
                              maybe_sent=False) from None
        return None if timeout_s is None else max(timeout_s - (self._loop.time() - start), 0.001)

    async def wait_for_room(self) -> None:
        """Wait until the connection can accept another RPC, or has ended. Waiters are woken in order."""
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._room_waiters.append(waiter)
        self._wake_for_room()
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter in self._room_waiters:
                self._room_waiters.remove(waiter)
            elif waiter.done():
                self._wake_for_room()   # it was woken in vain; the next one takes its place
            raise

    def _wake_for_room(self) -> None:
        """Wake one waiter for each call that may be accepted now, as far as numbers tell."""
        low_bytes = self.options.queue_bytes_max // 2
        if self.is_usable and self.queued_bytes > low_bytes:
            if self._link is not None:
                self._link.notify_below = low_bytes
            return      # otherwise `_set_open` sees to it
        places = self.options.calls_max - len(self._calls) if self.is_usable else len(self._room_waiters)
        while places > 0 and self._room_waiters:
            waiter = self._room_waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                places -= 1

    def _why_full(self) -> RpcError:
        return RpcBackpressure(f"the connection to {self.peer_text} is full: {self.in_flight} RPCs are in flight and "
                               f"{self.queued_bytes} bytes are queued",
                               advice="wait for earlier RPCs to complete, then retry")

    def forget(self, call: Call) -> bool:
        """Drop an RPC without an outcome. `Call.cancel()` uses this."""
        if not self.is_in_flight(call):
            return False
        self._remove(call)
        return True

    def _remove(self, call: Call) -> None:
        del self._calls[call.call_id]
        if call.tick >= 0:
            self._deadlines.discard(call.call_id, call.tick)
        if not call.started:
            call.dropped = True
            call.buffers = ()
            if self._early:
                self._early.remove(call)
                self._early_bytes -= call.size_bytes
        self._call_gone()

    def _call_gone(self) -> None:
        if self._room_waiters:
            self._wake_for_room()
        if self.state is State.CLOSING and not self._calls and self._link is not None:
            self._link.close()

    def _expired(self, call_id: int) -> None:
        call = self._calls.get(call_id)
        if call is None:
            return      # cancelled by the `on_done` of one that expired with it
        self._remove(call)
        self._complete(call, CallTimeout(f"{call.method} on {self.peer_text}: timed out waiting for the "
                                         "response", maybe_sent=call.started))

    # -- what the link tells -------------------------------------------------------------------------------------------
    def _take_frame(self) -> bool:
        """Handle any frame but an ordinary response on an open connection. False means: stop reading for now."""
        frame = self._reader.next_frame()
        if frame is None:
            return False
        if self.state is State.OPEN or self.state is State.CLOSING:
            self._on_response(frame)
        elif self.state is State.NEGOTIATING and self._negotiation is not None:
            self._negotiate(self._negotiation, self._negotiation.receive(frame))
        else:
            return False
        return True

    def _on_response(self, frame: Frame) -> None:
        response = parse_response(frame)
        call = self._calls.get(response.call_id)
        if call is None or not response.is_error:
            self._on_outcome(response.call_id, Reply(response.message, response.sidecars))
            return
        error = remote_error(response.message, f"{call.method} on {self.peer_text}")
        if is_fatal(error.code) and self.state is State.OPEN:
            self.state = State.CLOSING      # this side closes once the other RPCs have their responses
            self.error = ConnectionLost(f"{self.peer_text} reported a fatal error: {error.detail}")
        self._on_outcome(call.call_id, error)

    def drained(self) -> None:
        """Called by the link when it can accept more bytes."""
        self._wake_for_room()

    def lost(self, error: Exception | None) -> None:
        """Called by the link when the byte stream has ended."""
        if self.error is None and not isinstance(error, RpcError):
            if self.state is State.NEGOTIATING:
                why = f": {error}" if error else "; it may be overloaded, or not be a Kudu RPC server"
                error = NegotiationFailed(f"{self.peer_text} closed the connection during the negotiation{why}")
            elif self.state is not State.CLOSING:
                error = ConnectionLost(f"{self.peer_text} closed the connection{f': {error}' if error else ''}")
        self._end(error if isinstance(error, RpcError) else None)

    # -- ending --------------------------------------------------------------------------------------------------------
    async def close(self, grace_s: float = 0.0) -> None:
        """Accept no more RPCs, and close after those in flight or after `grace_s` seconds.

        RPCs that are still in flight then fail with `ConnectionLost`.
        """
        if self.state in (State.NEW, State.CLOSED):
            self._end(None)
            return
        if self._calls and grace_s > 0 and self.state in (State.OPEN, State.CLOSING):
            self.state = State.CLOSING
            with suppress(TimeoutError):
                async with asyncio.timeout(grace_s):
                    await shielded(self._closed)
        self.abort()
        await self.closed()

    def retire(self) -> None:
        """Accept no more calls, and end the open connection after the last one in flight."""
        self.state = State.CLOSING
        self._call_gone()

    def drop(self, reason: str) -> None:
        """End the connection at once. Calls in flight get ConnectionLost: the server's address, then `reason`."""
        self.state = State.CLOSING
        self._fail(ConnectionLost(f"{self.peer_text} {reason}"))

    def abort(self) -> None:
        """Close immediately. RPCs in flight fail with `ConnectionLost`, delivered by the event loop."""
        if self.state is State.CLOSED:
            return
        self.state = State.CLOSING
        if self._link is not None:
            self._link.abort()
        else:
            self._loop.call_soon(self._end, None)

    def _fail(self, error: RpcError) -> None:
        """End because of `error`, which each call gets the reason from."""
        if self.error is None:
            self.error = error
        if self._link is not None:
            self._link.abort(error)
        else:
            self._loop.call_soon(self._end, error)

    def _end(self, error: RpcError | None) -> None:
        if self.state is State.CLOSED:
            return
        self.state = State.CLOSED
        self.error = self.error or error
        if self._open_task is not None and self._open_task is not asyncio.current_task(self._loop):
            self._open_task.cancel()
        self._cancel_timers()
        calls, self._calls = self._calls, {}
        self._early.clear()
        self._early_bytes = 0
        self._deadlines.close()
        if not self._opened.done():
            self._opened.set_exception(self.error or ConnectionClosed(f"the connection to {self.peer_text} was closed"))
            self._opened.exception()    # no caller has to wait for it
        self._closed.set_result(None)
        _log.debug("connection to %s ended: %s", self.peer_text, self.error or "closed by this client")
        self._wake_for_room()
        if self.on_end is not None:
            try:
                self.on_end(self)
            except Exception as failed:
                self._loop.call_exception_handler({"message": f"unexpected error while closing the RPC connection to "
                                                              f"{self.peer_text}", "exception": failed})
        for call in calls.values():
            self._complete(call, self._loss_of(call))

    def _loss_of(self, call: Call) -> RpcError:
        if isinstance(self.error, NegotiationFailed):
            return copy.copy(self.error)
        why = self.error.detail if self.error else f"the connection to {self.peer_text} was closed"
        return ConnectionLost(f"{call.method}: {why}", maybe_sent=call.started)

    def _why_unusable(self) -> RpcError:
        if isinstance(self.error, NegotiationFailed):
            return copy.copy(self.error)
        if self.error is not None:
            return ConnectionLost(self.error.detail)
        return ConnectionClosed(f"the connection to {self.peer_text} is {self.state.value}")

    def _cancel_timers(self) -> None:
        for timer in (self._setup_timer, self._idle_timer):
            if timer is not None:
                timer.cancel()
        self._setup_timer = self._idle_timer = None

    def _check_idle(self) -> None:
        left = self._last_active + self.options.idle_s - self._loop.time()
        if self._calls or left > 0:
            self._idle_timer = self._loop.call_later(left if left > 0 else self.options.idle_s, self._check_idle)
            return
        self.state = State.CLOSING
        if self._link is not None:
            self._link.close()


async def connect(host: str, port: int, options: ConnectionOptions | None = None) -> ClientConnection:
    """Connect to a server, negotiate, and return the open connection.

    Raises:
        ConnectionLost: The server cannot be reached.
        NegotiationFailed: The negotiation failed. Its subclasses include `TlsRequired` and `AuthenticationRefused`.
    """
    connection = ClientConnection(options)
    connection.open(host, port)
    try:
        await connection.opened()
    except BaseException:
        connection.abort()
        raise
    return connection
