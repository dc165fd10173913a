"""A Link that encrypts with TLS. It is a link for the connection above it, and the owner of the socket link below it.

- A frame is encrypted only when the link below can accept it, so until then it can still be dropped.
- Data is decrypted directly into the owner's memory. Only the ciphertext is copied once more, into the TLS session,
  whose API requires that.
- A TLS close_notify is sent before the stream ends, so that the peer does not report a truncated connection.
May not touch: the contents of frames. Runs on the event loop.
"""
import asyncio
import ssl
import threading
from collections import deque
from typing import Final

from kudu_storage._native.base import follow_up
from kudu_storage.common.limits import KIB
from kudu_storage.rpc.core._native import Outgoing
from kudu_storage.rpc.core.framing import Buffer
from kudu_storage.rpc.link import Link, LinkOwner, NoOwner
from kudu_storage.rpc.negotiation.tls import TlsSession

# Bytes that are encrypted at once, and that may be queued in the underlying link before encryption pauses.
_BATCH_BYTES: Final = 256 * KIB
_RECEIVE_BYTES: Final = 256 * KIB


class _Scratch(threading.local):
    """A receive buffer that is used only within one loop iteration, so all links of a thread share it."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(_RECEIVE_BYTES))


_scratch = _Scratch()


class TlsLink:
    """A Link that takes over from another one, which continues below it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, below: Link, session: TlsSession, owner: LinkOwner) -> None:
        self.local_text, self.peer_text, self.peer_host = below.local_text, below.peer_text, below.peer_host
        self.is_local = below.is_local
        self._loop, self._below, self._session, self._owner = loop, below, session, owner
        self._queue: deque[Outgoing] = deque()      # not started, but for the first, which may be the rest of one
        self._waiting_bytes = 0                     # in the queue
        self._notify_below = -1
        self._reading = True
        self._scheduled = False     # a flush is due
        self._corked = False        # the owner is handling received bytes; its responses are sent together afterwards
        self._closing = False
        self._has_ended = False     # nothing more is sent below
        below.hand_over(self)

    @property
    def queued_bytes(self) -> int:
        """The bytes that wait to be encrypted, plus those that wait in the link below."""
        return self._waiting_bytes + self._below.queued_bytes

    @property
    def notify_below(self) -> int:
        """See Link. The link below reports when to check it."""
        return self._notify_below

    @notify_below.setter
    def notify_below(self, size_bytes: int) -> None:
        self._notify_below = size_bytes
        if not self._queue:
            self._below.notify_below = size_bytes

    def hand_over(self, owner: LinkOwner) -> None:
        self._owner = owner

    # -- receiving: what the link below tells --------------------------------------------------------------------------
    def room(self) -> memoryview:
        return _scratch.view

    def received(self, count: int) -> None:
        self._session.received(_scratch.view[:count])
        self._corked = True
        try:
            self._deliver()
        finally:
            self._corked = False
        if self._queue:
            self._flush()

    def received_before(self, data: bytes) -> None:
        """Take bytes that arrived before this link took over. The event loop delivers them to the owner."""
        self._session.received(data)
        self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        """Give the owner what has come, for as long as it wants it."""
        session, owner = self._session, self._owner
        try:
            while self._reading:
                count = session.read_into(owner.room())
                if not count:
                    break
                owner.received(count)
        except ssl.SSLError as error:
            self.abort(error)
            return
        if data := session.taken_outgoing():
            self._send_below(data)
        if session.has_ended and self._reading:
            self.abort()

    def pause_reading(self) -> None:
        self._reading = False
        self._below.pause_reading()

    def resume_reading(self) -> None:
        if not self._reading and not self._closing:
            self._reading = True
            self._below.resume_reading()
            self._loop.call_soon(self._deliver)     # what had come before the pause

    def lost(self, error: Exception | None) -> None:
        self._stop()
        self._owner.lost(error)
        self.hand_over(NoOwner())

    def _stop(self) -> None:
        """Stop encrypting, because the TLS session raises once it has sent its close_notify or met an error."""
        self._closing, self._reading, self._has_ended = True, False, True
        self._queue.clear()
        self._waiting_bytes = 0

    # -- sending -------------------------------------------------------------------------------------------------------
    def send(self, out: Outgoing, *, now: bool) -> None:
        if self._closing:
            return
        self._queue.append(out)
        self._waiting_bytes += out.size_bytes
        if self._corked or self._scheduled:
            return
        if now:
            self._flush()
        else:
            self._scheduled = True
            follow_up(self._loop, self._flush_scheduled)

    def _flush_scheduled(self) -> None:
        self._scheduled = False
        self._flush()

    def _flush(self) -> None:
        below = self._below
        while self._queue and below.queued_bytes < _BATCH_BYTES:
            if buffers := self._gather():
                self._send_below(self._session.encrypted(buffers))
        if self._queue:
            below.notify_below = _BATCH_BYTES // 2
        elif self._closing:
            self._end()
        self._notify_writable()

    def _gather(self) -> list[Buffer]:
        """The next buffers to encrypt, about a batch of them. A frame that is larger goes on next time."""
        queue, size = self._queue, 0
        result: list[Buffer] = []
        while queue and size < _BATCH_BYTES:
            out = queue.popleft()
            self._waiting_bytes -= out.size_bytes
            if out.dropped:
                continue
            out.started = True
            buffers, out.buffers = out.buffers, ()
            for number, buffer in enumerate(buffers):
                view = memoryview(buffer).cast("B")
                room = _BATCH_BYTES - size
                result.append(view[:room])
                size += min(len(view), room)
                if size == _BATCH_BYTES:
                    self._put_back([view[room:], *buffers[number + 1:]])
                    break
            if out.ends_record:
                break
        return result

    def _put_back(self, buffers: list[Buffer]) -> None:
        size = sum(memoryview(buffer).nbytes for buffer in buffers)
        if size:
            rest = Outgoing(buffers, size)
            self._queue.appendleft(rest)
            self._waiting_bytes += size

    def _send_below(self, data: bytes) -> None:
        self._below.send(Outgoing((data,), len(data)), now=True)

    def drained(self) -> None:
        self._flush()

    def _notify_writable(self) -> None:
        if self._notify_below < 0:
            return
        if self.queued_bytes <= self._notify_below:
            self._notify_below = -1
            self._loop.call_soon(self._owner.drained)
        elif not self._queue:
            self._below.notify_below = self._notify_below

    # -- ending --------------------------------------------------------------------------------------------------------
    def close(self) -> None:
        if self._closing:
            return
        self._closing, self._reading = True, False
        self._below.pause_reading()
        self._loop.call_soon(self._flush)

    def _end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._send_below(self._session.farewell())
            self._below.close()

    def abort(self, error: Exception | None = None) -> None:
        says_farewell = error is None and not self._has_ended and not self._below.queued_bytes
        self._stop()
        if says_farewell:
            self._send_below(self._session.farewell())      # as far as the kernel takes it at once
        self._below.abort(error)
