"""One TLS session as bytes in and bytes out: first within the negotiation, and then possibly for the entire stream.

- As in Kudu, host names are not verified: a peer with a certificate from the cluster's CA belongs to the cluster.
- A context trusts only the given CAs. The machine's own trust store is never read.
May not touch: sockets, files.
"""
import contextlib
import ssl
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from kudu_storage.common.limits import KIB
from kudu_storage.rpc.core.framing import Buffer

# The payload size of a TLS record. Smaller buffers are joined up to it, because a record costs more than a copy.
_RECORD_BYTES: Final = 16 * KIB


def is_certificate(der: bytes) -> bool:
    """Return whether these bytes are exactly one DER certificate."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=der)
    except (ssl.SSLError, ValueError):
        return False
    return True


@lru_cache(maxsize=32)
def client_context(trusted: tuple[bytes, ...] | None) -> ssl.SSLContext:
    """Return a context that accepts servers certified by one of these CAs, or any server if `trusted` is None."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    if trusted is None:
        context.verify_mode = ssl.CERT_NONE
    for certificate in trusted or ():
        context.load_verify_locations(cadata=certificate)
    return context


class TlsSession:
    """One end of a TLS session."""

    def __init__(self, context: ssl.SSLContext, *, server_side: bool = False) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._object = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self.is_ready = False       # the handshake is done
        self.has_ended = False      # the peer said that nothing more will come

    @property
    def version(self) -> str:
        """TLSv1.2 or TLSv1.3."""
        return self._object.version() or ""

    @property
    def peer_certificate(self) -> bytes:
        """The peer's certificate in DER, whether or not it was verified."""
        return self._object.getpeercert(binary_form=True) or b""

    def shake_hands(self, data: bytes = b"") -> bytes:
        """Take the peer's handshake bytes and return ours, which may be none. Raises ssl.SSLError."""
        self._incoming.write(data)
        try:
            self._object.do_handshake()
            self.is_ready = True
        except ssl.SSLWantReadError:
            pass
        return self._outgoing.read()

    # -- around the stream ---------------------------------------------------------------------------------------------
    def received(self, data: Buffer) -> None:
        """Take encrypted bytes from the stream."""
        self._incoming.write(data)

    def read_into(self, room: memoryview) -> int:
        """Decrypt received data into `room`, and return its size, which may be 0. Raises ssl.SSLError."""
        read, incoming, at, end = self._object.read, self._incoming, 0, len(room)
        try:
            while at < end:
                count = read(end - at, room[at:])
                if not count:
                    self.has_ended = True
                    break
                at += count     # type: ignore[operator]  # a number, since there was a buffer
                if not incoming.pending and not self._object.pending():
                    break       # asking again would only raise
        except ssl.SSLWantReadError:
            pass
        return at

    def encrypted(self, buffers: Sequence[Buffer]) -> bytes:
        """Encrypt the buffers, and return the bytes to send."""
        write = self._object.write
        for buffer in _joined(buffers):
            left = memoryview(buffer).cast("B") if isinstance(buffer, memoryview) else memoryview(buffer)
            while left:
                left = left[write(left):]
        return self._outgoing.read()

    def taken_outgoing(self) -> bytes:
        """Return the bytes that the session itself must send, such as the response to a key update."""
        return self._outgoing.read() if self._outgoing.pending else b""

    def farewell(self) -> bytes:
        """Return the close_notify alert, by which the peer knows that the stream was not truncated."""
        with contextlib.suppress(ssl.SSLError):     # it would wait for the peer's, which is not needed
            self._object.unwrap()
        return self._outgoing.read()


def try_handshake(context: ssl.SSLContext, trusted: tuple[bytes, ...] | None) -> None:
    """Check the chain, dates, key and ciphers as a client would, with an in-memory handshake. Raises ssl.SSLError."""
    try_handshake_between(client_context(trusted), context)


def try_handshake_between(calling: ssl.SSLContext, serving: ssl.SSLContext) -> None:
    """Complete an in-memory handshake. Raises ssl.SSLError."""
    client, server = TlsSession(calling), TlsSession(serving, server_side=True)
    said = client.shake_hands()
    while said:
        said = client.shake_hands(server.shake_hands(said))


def _joined(buffers: Sequence[Buffer]) -> list[Buffer]:
    """Join adjacent small buffers, up to the size of a TLS record."""
    if len(buffers) == 1:
        return list(buffers)
    result: list[Buffer] = []
    small: list[Buffer] = []
    size = 0
    for buffer in buffers:
        count = buffer.nbytes if isinstance(buffer, memoryview) else len(buffer)
        if size + count > _RECORD_BYTES and small:
            result.append(b"".join(small))
            small, size = [], 0
        if count >= _RECORD_BYTES:
            result.append(buffer)
        else:
            small.append(buffer)
            size += count
    if small:
        result.append(b"".join(small))
    return result
