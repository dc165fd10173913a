"""A server driven by hand that speaks Kudu's TLS: a handshake within the negotiation, then the stream in it or not."""
import asyncio
import contextlib
import socket
import ssl
from typing import Any

from support.rpc.rpc_pair import until

from kudu_storage.common.protos import message_class
from kudu_storage.rpc import ConnectionOptions
from kudu_storage.rpc.connection import ClientConnection
from kudu_storage.rpc.core.framing import (
    NEGOTIATE_CALL_ID,
    Frame,
    FrameReader,
    encode_error,
    encode_response,
    parse_request,
)
from kudu_storage.rpc.link import SocketLink
from kudu_storage.rpc.negotiation import CONNECTION_HEADER

NegotiatePB: Any = message_class("kudu.rpc.NegotiatePB")
RequestHeader: Any = message_class("kudu.rpc.RequestHeader")
SASL_SUCCESS, NEGOTIATE, SASL_INITIATE, SASL_CHALLENGE, SASL_RESPONSE = range(5)
TLS_HANDSHAKE, TOKEN_EXCHANGE, JWT_EXCHANGE = range(5, 8)
PLAIN = ({"mechanism": "PLAIN"},)


def connect_to_peer(options: ConnectionOptions,
                    context: ssl.SSLContext | None = None) -> tuple[ClientConnection, SecurePeer]:
    """A client that negotiates, and the peer that it negotiates with. They are on one machine."""
    near, far = socket.socketpair()
    client = ClientConnection(options)
    client.attach(SocketLink(asyncio.get_running_loop(), near, client))
    return client, SecurePeer(far, context)


class SecurePeer:
    """`context` is for the server's side; without one it offers no TLS."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext | None = None) -> None:
        sock.setblocking(False)
        self.sock, self.ended = sock, False
        self.heard = bytearray()        # all that came, decrypted where it was encrypted
        self._raw, self._clear = bytearray(), bytearray()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True) if context is not None else None
        self.is_wrapped = False
        self.farewell = False           # the client said in TLS that nothing more would come

    def close(self) -> None:
        self.sock.close()

    # -- bytes ---------------------------------------------------------------------------------------------------------
    def receive(self) -> None:
        """Take what has come."""
        try:
            while not self.ended and (data := self.sock.recv(1 << 16)):
                self._raw += data
            self.ended = True
        except BlockingIOError:
            pass
        except ConnectionError:
            self.ended = True
        if not self.is_wrapped:
            new, self._raw = self._raw, bytearray()
        else:
            assert self._tls is not None
            self._incoming.write(bytes(self._raw))
            self._raw.clear()
            new = bytearray()
            try:
                while data := self._tls.read(1 << 16):
                    new += data
                self.farewell = True
            except ssl.SSLWantReadError:
                pass
        self._clear += new
        self.heard += new

    async def take(self, count: int) -> bytes:
        """So many bytes, when they have come."""
        def come() -> bool:
            if len(self._clear) < count:
                self.receive()
            return len(self._clear) >= count or self.ended

        await until(come)
        assert len(self._clear) >= count, "the stream ended"
        taken = bytes(self._clear[:count])
        del self._clear[:count]
        return taken

    async def frame(self) -> Frame:
        size = await self.take(4)
        (frame,) = FrameReader().feed(size + await self.take(int.from_bytes(size, "big")))
        return frame

    async def end(self) -> None:
        """Until the client has ended the stream."""
        def come() -> bool:
            self.receive()
            return self.ended

        await until(come)

    async def send(self, data: bytes) -> None:
        """All of it, as the other side takes it."""
        if self.is_wrapped:
            assert self._tls is not None
            left = memoryview(data)
            while left:
                left = left[self._tls.write(left):]
            data = self._outgoing.read()
        await self.send_raw(data)

    async def send_raw(self, data: bytes) -> None:
        left = memoryview(data)
        while left:
            try:
                left = left[self.sock.send(left):]
            except BlockingIOError:
                await asyncio.sleep(0)

    async def say_goodbye(self) -> None:
        """In TLS; the stream stays open."""
        assert self._tls is not None
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.unwrap()
        await self.send_raw(self._outgoing.read())

    # -- the negotiation -----------------------------------------------------------------------------------------------
    async def heard_step(self, step: int | None = None) -> Any:
        """The client's next NegotiatePB."""
        frame = await self.frame()
        assert RequestHeader.FromString(frame.header).call_id == NEGOTIATE_CALL_ID
        message = NegotiatePB.FromString(bytes(frame.main))
        assert step is None or message.step == step, message
        return message

    async def say(self, **fields: Any) -> None:
        await self.send(b"".join(encode_response(NEGOTIATE_CALL_ID, NegotiatePB(**fields).SerializeToString())))

    async def refuse(self, code: int, text: str) -> None:
        await self.send(b"".join(encode_error(NEGOTIATE_CALL_ID, code, text)))

    async def greet(self, kind: str = "sasl", mechanisms: Any = PLAIN, features: tuple[int, ...] | None = None) -> Any:
        """Respond to the first step, as a server on another machine would; gives what the client offered."""
        assert await self.take(len(CONNECTION_HEADER)) == CONNECTION_HEADER
        offer = await self.heard_step(NEGOTIATE)
        await self.say(step=NEGOTIATE, authn_types=[{kind: {}}], sasl_mechanisms=mechanisms if kind == "sasl" else (),
                       supported_features=features or ((1, 2) if self._tls is not None else (1,)))
        return offer

    async def shake_hands(self, *, wrap: bool = True) -> None:
        """As Kudu's servers do it: what is left to say behind a TLS 1.3 handshake is written as it is."""
        assert self._tls is not None
        while True:
            self._incoming.write(await self.heard_handshake())
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                await self.say(step=TLS_HANDSHAKE, tls_handshake=self._outgoing.read())
        last = self._outgoing.read()
        if self._tls.version() == "TLSv1.2":
            await self.say(step=TLS_HANDSHAKE, tls_handshake=last)
            last = b""
        if wrap:
            await self.send_raw(last)
            # What the client sent behind its last step is inside of TLS already.
            self._raw, self._clear = self._clear, bytearray()
            del self.heard[len(self.heard) - len(self._raw):]
            self.is_wrapped = True

    async def heard_handshake(self) -> bytes:
        return bytes((await self.heard_step(TLS_HANDSHAKE)).tls_handshake)

    async def take_context(self) -> bytes:
        """The connection context, which ends the negotiation."""
        frame = await self.frame()
        assert RequestHeader.FromString(frame.header).call_id == -3
        return bytes(frame.main)

    async def respond(self, change: Any = bytes) -> None:
        """Respond to one call with its own message, or what `change` makes of it, and its sidecars."""
        request = parse_request(await self.frame())
        await self.send(b"".join(encode_response(request.call_id, change(request.message), request.sidecars)))
