"""One end of a connection between a guest and its owner. Any thread may send without waiting, and one receives."""
from __future__ import annotations

import _thread
import contextlib
import functools
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final, TypeVar

from kudu_storage.shared._sending import send_numbers, send_some, shut_down
from kudu_storage.shared.messages import ANNOUNCEMENT, HEADER, NUMBERS, take_messages
from kudu_storage.shared.threads import Socket, Threads

Announce = Callable[[int, int, int], object]

_RECEIVE_BYTES: Final = 64 << 10
_FULL_POLL_S: Final = 0.001
_T = TypeVar("_T")


class Connection:
    """A failure to send ends the connection, which its receiver notices. Only the receiver may call close()."""

    def __init__(self, sock: Socket, threads: Threads) -> None:
        self._socket = sock
        self.threads = threads
        self._pid = os.getpid()
        self._received = bytearray()
        # It guards what follows. A finalizer may send while its thread holds it. No greenlet yields while it does.
        self._lock = _thread.RLock()
        self._unsent: deque[bytes] = deque()
        self._is_sending = False            # A call of send() or the draining thread is taking from `_unsent`.
        self._is_closed = False

    def receive(self) -> list[tuple[int, int, bytes]]:
        """Wait for at least one message. Returns none once the connection has ended."""
        # A greenlet goes on in a forked child, where it must not act for the parent.
        with contextlib.suppress(OSError):
            while (data := self._socket.recv(_RECEIVE_BYTES)) and os.getpid() == self._pid:
                self._received += data
                if messages := take_messages(self._received):
                    return messages
        return []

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
                        self.threads.start(self._drain)
                        return
                    self._unsent.popleft()
            except (OSError, RuntimeError, MemoryError):
                self._abandon()
            self._is_sending = False

    def announcing(self, request_id: int, act: Callable[[Announce], _T]) -> _T:
        """Call `act` with a function that puts an announcement into the socket, where it survives this process.

        That function keeps the GIL. If the socket is full it raises, and `act` is called again. Raises OSError if the
        connection has ended.
        """
        header = HEADER.pack(NUMBERS.size, request_id, ANNOUNCEMENT)
        while True:
            with self._lock, contextlib.suppress(BlockingIOError):
                if self._is_closed:
                    raise BrokenPipeError("the guest's connection has ended")
                if not self._is_sending:
                    return act(functools.partial(send_numbers, self._socket.fileno(), header))
            self.threads.sleep(_FULL_POLL_S)

    def end(self) -> None:
        """Make both ends stop receiving, after the messages that they have already been sent."""
        with self._lock:
            if os.getpid() == self._pid:
                # gevent's shutdown() would cancel a waiting receive(), and unread announcements would be lost.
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
