"""The byte stream under a connection: a non-blocking socket that reads into its owner's memory and writes by sendmsg.

asyncio's transports are not used: nothing can be withdrawn from their buffers, and they do not tell what was sent.
Here a buffer is referenced until the kernel has it, and everything sent in one callback or loop iteration leaves in one
system call. The system calls are in core/stream.pyx.

- The owner's `lost` is called exactly once, by the event loop and never within `send`, `close` or `abort`.
- Frames are written intact and in the order of `send`. One that is dropped before the kernel sees it is never sent.
- After `close`, the queued frames arrive even if the peer is still sending: our side is shut down, and read for at most
  LINGER_S until the peer closes. Closing with unread bytes would reset the connection and lose responses.
- `queued_bytes` counts all unsent bytes. The link does not limit it; the owner does, by `notify_below` and `drained`.
- On either side, a link is lost when the peer's machine has acknowledged nothing for UNREACHABLE_S.
May not touch: the contents of frames. Runs on the event loop.
"""
import asyncio
import errno
import ipaddress
import os
import socket
import struct
from typing import Any, Final, Protocol

from kudu_storage.common.limits import KIB
from kudu_storage.common.process.parent_sockets import keep_from_children
from kudu_storage.rpc.core._native import Outgoing, Stream

LINGER_S: Final = 1.0
_DISCARD_BYTES: Final = 64 * KIB
# As Kudu's --tcp_keepalive_* flags: a peer whose machine is gone is noticed after 90 s, without any call.
_KEEPALIVE: Final = (("TCP_KEEPIDLE", 60), ("TCP_KEEPINTVL", 3), ("TCP_KEEPCNT", 10))
# The kernel sends no keepalive probes while data is unacknowledged, and retransmits for 15 minutes. TCP_USER_TIMEOUT
# would shorten that, but it also ends connections to a live peer that has stopped reading, such as a paused process.
UNREACHABLE_S: Final = 90.0
_UNREACHABLE_CHECK_S: Final = 15.0
# From Linux's struct tcp_info: tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv (in milliseconds).
_TCP_INFO: Final = struct.Struct("2xBB52xI")


class LinkOwner(Protocol):
    """The callbacks through which a link notifies its connection."""

    def room(self) -> memoryview:
        """Return the buffer for the next bytes. It is never empty unless reading is paused."""

    def received(self, count: int) -> None:
        """Handle `count` bytes that were received into `room()`."""

    def drained(self) -> None:
        """Called when `queued_bytes` has fallen to `notify_below`, which is then reset to -1."""

    def lost(self, error: Exception | None) -> None:
        """Called when the stream has ended: closed by the peer (None), by an error, or by this side."""


class NoOwner:
    """The owner of a link that was lost.

    A link and its connection refer to each other. That cycle would keep their buffers until a full garbage collection.
    """

    def room(self) -> memoryview:
        return memoryview(bytearray())

    def received(self, count: int) -> None:
        pass

    def drained(self) -> None:
        pass

    def lost(self, error: Exception | None) -> None:
        pass


class Link(Protocol):
    """The byte stream that a connection needs. Tests provide their own."""

    notify_below: int
    local_text: str
    peer_text: str
    peer_host: str
    is_local: bool      # both ends are on this machine

    @property
    def queued_bytes(self) -> int:
        """The number of bytes that wait to be sent."""

    def hand_over(self, owner: LinkOwner) -> None:
        """Notify another owner from now on."""

    def send(self, out: Outgoing, *, now: bool) -> None:
        """Queue a frame. `now` means that no other is likely to follow in this loop iteration."""

    def pause_reading(self) -> None:
        """Receive nothing until `resume_reading`."""

    def resume_reading(self) -> None:
        """Receive again after `pause_reading`."""

    def close(self) -> None:
        """Send what is queued, then end the stream. Nothing is received any more."""

    def abort(self, error: Exception | None = None) -> None:
        """End the stream at once, and pass `error` to the owner's `lost`."""


def prepare(sock: socket.socket) -> None:
    """Configure a stream socket for RPCs: non-blocking, TCP_NODELAY and keepalive probes."""
    sock.setblocking(False)
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE:
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def address_text(address: Any) -> str:
    """Format a socket address, as host:port if it has them."""
    if isinstance(address, tuple):
        host, port = address[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return str(address) or "a local socket"


def is_loopback(host: str) -> bool:
    """Return whether traffic to this IP address never leaves the machine."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return bool((getattr(address, "ipv4_mapped", None) or address).is_loopback)


def os_text(error: OSError) -> str:
    """Return the operating system's text for an error, which asyncio replaces with its own."""
    return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)


class SocketLink(Stream):
    """A Link over a connected socket, which it owns."""

    def __init__(self, loop: asyncio.AbstractEventLoop, sock: socket.socket, owner: LinkOwner) -> None:
        prepare(sock)
        keep_from_children(sock)
        super().__init__(loop, sock, owner)
        local, peer = sock.getsockname(), sock.getpeername()
        self.local_text, self.peer_text = address_text(local), address_text(peer)
        self.peer_host = str(peer[0]) if isinstance(peer, tuple) else ""
        self.is_local = not isinstance(peer, tuple) or is_loopback(self.peer_host) or peer[0] == local[0]
        self._linger_timer: asyncio.TimerHandle | None = None
        self._reachable_timer = None if self.is_local else loop.call_later(_UNREACHABLE_CHECK_S, self._check_reachable)

    @property
    def unreachable_s(self) -> float:
        """Seconds since the peer's kernel last acknowledged anything, if TCP has retried twice in vain; otherwise 0.

        The kernel acknowledges for a process that is slow or paused, so this is about the machine and the network.
        """
        try:
            retransmits, probes, silent_ms = _TCP_INFO.unpack(
                self._sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
        except (OSError, struct.error):     # not a TCP socket, or a kernel that does not report it
            return 0.0
        return float(silent_ms) / 1000 if max(retransmits, probes) >= 2 else 0.0

    def _check_reachable(self) -> None:
        if self.unreachable_s >= UNREACHABLE_S:
            self.abort(OSError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)))
        else:
            self._reachable_timer = self._loop.call_later(_UNREACHABLE_CHECK_S, self._check_reachable)

    def pause_reading(self) -> None:
        if self._reading:
            self._reading = False
            self._loop.remove_reader(self._sock)

    def resume_reading(self) -> None:
        if not self._reading and not self._closing and not self._closed:
            self._reading = True
            self._loop.add_reader(self._sock, self._readable)

    # -- ending --------------------------------------------------------------------------------------------------------
    def _report(self, error: Exception) -> None:
        self._loop.call_exception_handler({"message": f"unexpected error on the RPC connection to {self.peer_text}",
                                           "exception": error})

    def _broke(self, error: Exception) -> None:
        self._blocked = True        # no more I/O; the event loop reports the loss
        self._loop.call_soon(self._lose, error)

    def close(self) -> None:
        if self._closing or self._closed:
            return
        self.pause_reading()
        self._closing = True
        if not self._blocked:
            self._loop.call_soon(self._flush)

    def _linger(self) -> None:
        """Shut down the sending side, now that all is sent, and wait for the peer to end the stream too."""
        if self._linger_timer is not None:
            return
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            self._loop.call_soon(self._lose, error)
            return
        self._loop.add_reader(self._sock, self._discard)
        self._linger_timer = self._loop.call_later(LINGER_S, self._lose, None)

    def _discard(self) -> None:
        try:
            if self._sock.recv(_DISCARD_BYTES):
                return
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            pass
        self._lose(None)

    def abort(self, error: Exception | None = None) -> None:
        self.pause_reading()
        self._closing = True
        self._loop.call_soon(self._lose, error)

    def _lose(self, error: Exception | None) -> None:
        if self._closed:
            return
        self._closed = True
        self._reading = False
        self._loop.remove_reader(self._sock)
        self._loop.remove_writer(self._sock)
        for timer in (self._linger_timer, self._reachable_timer):
            if timer is not None:
                timer.cancel()
        self._drop_all()
        self._sock.close()
        self._owner.lost(error)
        self.hand_over(NoOwner())
