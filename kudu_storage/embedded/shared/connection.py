"""One end of a connection between a guest and its owner. Any thread may send without waiting, and one receives."""
import _thread
import contextlib
import functools
import os
import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import may_yield
from kudu_storage._native.tablet import receive_messages, send_numbers, send_some, shut_down
from kudu_storage.common.background.threads import sleep, start_thread
from kudu_storage.embedded.shared.messages import ANNOUNCEMENT
from kudu_storage.embedded.shared.sockets import Socket

Announce = Callable[[int, int, int], object]

_POLL_S: Final = 0.001
_CREDENTIALS: Final = struct.Struct("=iII")


class UnixConnection:
    """A failure to send ends the connection, which its receiver notices. Only the receiver may call close()."""

    def __init__(self, sock: Socket) -> None:
        self._socket, self._fd = sock, sock.fileno()
        self._pid = os.getpid()
        # The process at the other end, or 0 if it is in a container that this one cannot see into.
        self.peer_pid: int = _CREDENTIALS.unpack(
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))[0]
        self._received = bytearray()
        # It guards what follows. A finalizer may send while its thread holds it. No greenlet yields while it does.
        self._lock = _thread.RLock()
        self._unsent: deque[bytes] = deque()
        self._is_sending = False            # A call of send() or the draining thread is taking from `_unsent`.
        self._is_closed = False

    def receive(self, timeout_s: float | None = None) -> list[tuple[int, int, bytes]] | None:
        """Wait for data, and return the messages that it completes. Returns None once the connection has ended."""
        return receive_messages(self._socket.fileno(), self._received, timeout_s)

    def receive_yielding(self, timeout_s: float) -> list[tuple[int, int, bytes]] | None:
        """Like receive(), but a greenlet lets others run."""
        if may_yield():
            sleep(_POLL_S)
            timeout_s = 0
        return self.receive(timeout_s)

    def send(self, data: bytes) -> None:
        """Send messages. A thread sends what the socket does not take at once."""
        with self._lock:
            if self._is_closed:
                return
            self._unsent.append(data)
            if self._is_sending:
                return
            self._is_sending = True
            try:
                while self._unsent:
                    sent = send_some(self._socket.fileno(), self._unsent[0])
                    if sent < len(self._unsent[0]):
                        self._unsent[0] = self._unsent[0][sent:]
                        start_thread(self._drain)
                        return
                    self._unsent.popleft()
            except (OSError, RuntimeError, MemoryError):
                self._abandon()
            self._is_sending = False

    def announcing[T](self, request_id: int, act: Callable[[Announce], T]) -> T:
        """Call `act` with a function that puts an announcement into the socket, where it survives this process.

        That function keeps the GIL. If the socket is full it raises, and `act` is called again. Raises OSError if the
        connection has ended.
        """
        while True:
            with self._lock, contextlib.suppress(BlockingIOError):
                if self._is_closed:
                    raise BrokenPipeError("the guest's connection has ended")
                if not self._is_sending:
                    return act(functools.partial(send_numbers, self._socket.fileno(), ANNOUNCEMENT, request_id))
            sleep(_POLL_S)

    def end(self) -> None:
        """Make both ends stop receiving, after the messages that they have already been sent."""
        with self._lock:
            if os.getpid() == self._pid:
                shut_down(self._socket.fileno())

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self.end()
            if not self._is_sending:        # Otherwise the draining thread, which uses the descriptor, closes it.
                self._socket.close()

    def _drain(self) -> None:
        while True:
            with self._lock:
                if not self._unsent:
                    self._is_sending = False
                    if self._is_closed:
                        self._socket.close()
                    return
                data = self._unsent.popleft()
            try:
                self._socket.sendall(data, socket.MSG_NOSIGNAL)
            except OSError:
                with self._lock:
                    self._abandon()

    def _abandon(self) -> None:
        self._unsent.clear()
        self.end()
