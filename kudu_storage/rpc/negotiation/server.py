"""The server's side of a negotiation. Pure: messages in, bytes out. It offers no TLS and knows SASL PLAIN only."""
from __future__ import annotations

from typing import Any, Final

from kudu_storage.errors import AuthenticationRefused, BadFrame, NegotiationFailed, TlsRequired
from kudu_storage.protos import message_class
from kudu_storage.rpc.codes import RpcCode
from kudu_storage.rpc.framing import (
    CONNECTION_CONTEXT_CALL_ID,
    NEGOTIATE_CALL_ID,
    Buffer,
    Frame,
    encode_error,
    encode_response,
)
from kudu_storage.rpc.negotiation.steps import (
    APPLICATION_FEATURE_FLAGS,
    MAGIC,
    NEGOTIATE,
    PLAIN,
    RPC_VERSION,
    SASL_INITIATE,
    SASL_SUCCESS,
    TLS_HANDSHAKE,
    State,
    context_pb,
    expect,
    mechanisms_of,
    negotiate_pb,
    parse,
)

_HTTP_VERBS: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI", b"DELE", b"CONN", b"PATC", b"TRAC")
_request_header: Any = message_class("kudu.rpc.RequestHeader")


class ServerNegotiation:
    """The server's side. Give it the connection header, then each frame, and send what it gives, until DONE."""

    def __init__(self, *, trusted: bool = True) -> None:
        self.trusted = trusted
        self.state = State.START
        self.user = ""
        self.client_features: frozenset[int] = frozenset()
        self.farewell = b""

    def check_connection_header(self, header: bytes) -> None:
        """The first seven bytes. Raises BadFrame; no answer is due to a peer that speaks something else."""
        if header[:4] in _HTTP_VERBS:
            raise BadFrame("an HTTP request on the RPC port", advice="use the web server's port")
        if header[:4] != MAGIC:
            raise BadFrame(f"the connection starts with {header[:4]!r}, not with {MAGIC!r}")
        if header[4] != RPC_VERSION:
            raise BadFrame(f"RPC version {header[4]}; this is version {RPC_VERSION}")

    def receive(self, frame: Frame) -> bytes:
        """Take the client's next frame. After an exception send `farewell`, if there is one, and close."""
        before, self.state = self.state, State.FAILED
        try:
            header = parse(_request_header, frame.header)
            if before is State.CONTEXT:
                self._take_context(header.call_id, frame.main)
                self.state = State.DONE
                return b""
            if header.call_id != NEGOTIATE_CALL_ID:
                raise BadFrame(f"call id {header.call_id} during the negotiation")
            message = parse(negotiate_pb, frame.main)
            if before is State.START:
                reply, self.state = self._choose(message), State.AUTHENTICATE
            elif before is State.AUTHENTICATE:
                reply, self.state = self._authenticate(message), State.CONTEXT
            else:
                raise BadFrame(f"a negotiation step when it was {before.value}")
        except BadFrame as error:
            self._refuse(RpcCode.FATAL_DESERIALIZING_REQUEST, f"Invalid argument: {error}")
            raise
        except NegotiationFailed as error:
            self._refuse(RpcCode.FATAL_UNAUTHORIZED, f"Not authorized: {error}")
            raise
        return reply

    def _refuse(self, code: RpcCode, text: str) -> None:
        self.farewell = b"".join(encode_error(NEGOTIATE_CALL_ID, code, text))

    def _choose(self, message: Any) -> bytes:
        expect(message, NEGOTIATE)
        self.client_features = frozenset(message.supported_features)
        kinds = {authn.WhichOneof("type") for authn in message.authn_types}
        if kinds and "sasl" not in kinds:
            raise AuthenticationRefused("no authentication type in common; this server knows SASL PLAIN only")
        reply = negotiate_pb(step=NEGOTIATE, supported_features=[APPLICATION_FEATURE_FLAGS])
        reply.authn_types.add().sasl.SetInParent()
        reply.sasl_mechanisms.add(mechanism=PLAIN)
        return self._encode(reply)

    def _authenticate(self, message: Any) -> bytes:
        if not self.trusted:
            raise AuthenticationRefused("unencrypted connections from public addresses are not served")
        if message.step == TLS_HANDSHAKE:
            raise TlsRequired("this server does not speak TLS")
        expect(message, SASL_INITIATE)
        mechanisms = mechanisms_of(message)
        if mechanisms != [PLAIN]:
            raise AuthenticationRefused(f"expected the mechanism PLAIN, not {', '.join(mechanisms) or 'none'}")
        parts = message.token.split(b"\0")
        if len(parts) != 3 or not parts[1]:
            raise AuthenticationRefused("a PLAIN token that is not: identity, NUL, user, NUL, password")
        try:
            self.user = parts[1].decode()
        except UnicodeDecodeError:
            raise AuthenticationRefused("a user name that is not UTF-8") from None
        return self._encode(negotiate_pb(step=SASL_SUCCESS))

    def _take_context(self, call_id: int, main: Buffer) -> None:
        if call_id != CONNECTION_CONTEXT_CALL_ID:
            raise BadFrame(f"call id {call_id} in place of the connection context")
        parse(context_pb, main)    # who it names was told already, by SASL

    def _encode(self, message: Any) -> bytes:
        return b"".join(encode_response(NEGOTIATE_CALL_ID, message.SerializeToString()))
