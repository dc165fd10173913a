"""A channel to one server: connects on demand and reconnects after a loss. It never retries an RPC.

- One connection at a time accepts RPCs. If none is usable, an RPC opens a new one and waits in it.
- Failed connection attempts are followed by a bounded exponential backoff. RPCs during the backoff fail at once with
  the last attempt's error, so that a caller with other replicas to try does not wait for a dead one. A connection that
  was open and is lost is reopened by the next RPC. New credentials are tried at once.
- While the connection is silent, the channel keeps trying to open a replacement, resolving the host name each time.
  RPCs stay on the old connection until the server has responded on the new one, so a paused server loses none. If the
  name no longer resolves to the old connection's address, that connection is dropped at once.
May not touch: files. Runs on the event loop.
"""
import asyncio
import copy
import logging
from collections.abc import Callable, Sequence
from functools import partial

from kudu_storage.common.backoff import backoff_s
from kudu_storage.errors import ConnectionClosed, NegotiationFailed
from kudu_storage.rpc.connection import Call, ClientConnection, OnDone, Reply, State
from kudu_storage.rpc.core.framing import Method, Payload
from kudu_storage.rpc.dialer import Dialer
from kudu_storage.rpc.liveness import SilenceWatch
from kudu_storage.rpc.options import ConnectionOptions

BACK_OFF_S_MIN = 0.05
BACK_OFF_S_MAX = 2.0

_log = logging.getLogger(__name__)


class Channel:
    """Sends RPCs to one address, connecting and reconnecting as needed. Create and use it in one event loop."""

    def __init__(self, host: str, port: int, options: ConnectionOptions | None = None) -> None:
        self.host = host
        """The host to which it connects."""
        self.port = port
        """The port to which it connects."""
        self.options = options or ConnectionOptions()
        """The options of its connections."""
        self._loop = asyncio.get_running_loop()
        # Called when a connection ends or fails to open, before its RPCs fail.
        self.on_end: Callable[[ClientConnection], None] | None = None
        self._connection: ClientConnection | None = None
        self._replacement: ClientConnection | None = None       # being opened while `_connection` is silent
        self._silent_since = 0.0        # when `_connection` had last received bytes as the replacement was begun
        self._watches: dict[ClientConnection, SilenceWatch] = {}    # `_connection` if open, and those it has replaced
        self._unended: dict[ClientConnection, None] = {}        # also retired ones, whose sockets may linger
        self._dialer = Dialer(self._loop, host, port)
        self._closed = False
        self._failures = 0
        self._not_before = 0.0

    @property
    def connection(self) -> ClientConnection | None:
        """The current connection, whether or not it is usable."""
        return self._connection

    def start_call(self, method: Method, message: Payload, on_done: OnDone, *, sidecars: Sequence[Payload] = (),
                   timeout_s: float | None = None, required_flags: Sequence[int] = (), request_id: bytes = b"") -> Call:
        """Send a request without waiting. See `ClientConnection.start_call()`."""
        return self._usable().start_call(method, message, on_done, sidecars=sidecars, timeout_s=timeout_s,
                                         required_flags=required_flags, request_id=request_id)

    async def call(self, method: Method, message: Payload, *, sidecars: Sequence[Payload] = (),
                   timeout_s: float | None = None, required_flags: Sequence[int] = (),
                   request_id: bytes = b"") -> Reply:
        """Send a request and wait for its response. See `ClientConnection.call()`."""
        return await self._usable().call(method, message, sidecars=sidecars, timeout_s=timeout_s,
                                         required_flags=required_flags, request_id=request_id)

    async def close(self, grace_s: float = 0.0) -> None:
        """Accept no more RPCs, and close the connection. See `ClientConnection.close()`."""
        self._closed = True
        if self._replacement is not None:
            await self._replacement.close()
        for connection in list(self._unended):
            await connection.close(grace_s)

    def _usable(self) -> ClientConnection:
        connection = self._connection
        if connection is not None and connection.is_usable:
            return connection
        if self._closed:
            raise ConnectionClosed(f"the channel to {self.host}:{self.port} is closed")
        if connection is not None and self._loop.time() < self._not_before and not self._has_news_for(connection):
            raise copy.copy(connection.error) if connection.error is not None else ConnectionClosed(
                f"the channel to {self.host}:{self.port} is backing off before it reconnects")
        self._abandon_replacement()
        self._connection = connection = self._open()
        return connection

    def _open(self) -> ClientConnection:
        connection = ClientConnection(self.options, loop=self._loop)
        connection.on_open, connection.on_end = self._opened, self._ended
        connection.open(self.host, self.port, self._dialer)
        self._unended[connection] = None
        return connection

    def _has_news_for(self, connection: ClientConnection) -> bool:
        """Whether the credentials have changed since it was made."""
        credentials = self.options.credentials
        return credentials is not None and credentials.held is not connection.credentials_held

    def _opened(self, connection: ClientConnection) -> None:
        self._failures, self._not_before = 0, 0.0
        if connection is self._replacement:
            self._finish_replacing(connection, has_responded=True)
        if connection is not self._connection:
            connection.retire()
        elif self.options.silence_s:
            self._watches[connection] = SilenceWatch(self._loop, connection, partial(self._start_replacing, connection))

    def _ended(self, connection: ClientConnection) -> None:
        self._forget(connection)
        if (watch := self._watches.pop(connection, None)) is not None:
            watch.stop()
        if not connection.was_open:
            self._not_before = self._loop.time() + backoff_s(BACK_OFF_S_MIN, self._failures, BACK_OFF_S_MAX)
            self._failures += 1
        elif connection is self._connection:
            self._abandon_replacement()
            self._failures, self._not_before = 0, 0.0
        if connection is self._replacement:
            self._finish_replacing(connection, has_responded=_is_rejection(connection.error))
        if self.on_end is not None:
            self.on_end(connection)

    def _forget(self, connection: ClientConnection) -> None:
        self._unended.pop(connection, None)

    # -- replacing a silent connection ---------------------------------------------------------------------------------
    def _start_replacing(self, silent: ClientConnection) -> None:
        if silent is not self._connection or not silent.is_usable or self._closed:
            return
        if silent.last_received_at > self._silent_since:
            self._abandon_replacement()     # it was begun in an earlier silence, and proves nothing about this one
        if self._replacement is None and self._loop.time() >= self._not_before:
            self._replacement, self._silent_since = self._open(), silent.last_received_at

    def _finish_replacing(self, replacement: ClientConnection, *, has_responded: bool) -> None:
        """The replacement has opened or failed. If it takes over after a failure, callers get its error."""
        self._replacement, old = None, self._connection
        if old is None or old.state is not State.OPEN or self._closed or old.last_received_at > self._silent_since:
            return
        silent_s = self._watches[old].silent_s
        if old.dialed_address not in self._dialer.addresses:
            old.drop(f"sent nothing for {silent_s:.1f} s, and {self.host} no longer resolves to that address")
        elif has_responded:
            self._watches[old].replaced()
            old.retire()
        else:
            return
        _log.info("replacing the connection to %s:%d (%s): it has been silent for %.1f s",
                  self.host, self.port, old.dialed_address, silent_s)
        self._connection = replacement

    def _abandon_replacement(self) -> None:
        replacement, self._replacement = self._replacement, None
        if replacement is not None:
            replacement.on_open, replacement.on_end = None, self._forget
            replacement.abort()


def _is_rejection(error: Exception | None) -> bool:
    """Whether a live server rejected a connection, say for an expired token, which its caller must learn of."""
    return isinstance(error, NegotiationFailed) and (type(error) is not NegotiationFailed or error.code is not None)
