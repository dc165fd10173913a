"""Client authentication mechanisms: a user name, an authentication token, a JWT or a certificate. Pure."""
from typing import Protocol

from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame
from kudu_storage.rpc.negotiation.steps import (
    JWT_EXCHANGE,
    PLAIN,
    SASL_INITIATE,
    SASL_SUCCESS,
    TOKEN_EXCHANGE,
    expect,
    negotiate_pb,
)


class Way(Protocol):
    """An authentication mechanism, for one connection. A client sends what `begin` and `receive` return."""

    name: str
    # Its steps may ask other machines (a KDC): call `begin` and `receive` in a thread that may wait.
    may_block: bool

    def begin(self) -> pb.NegotiatePB | None:
        """Return the first message, or None if the server needs none."""

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB | None:
        """Handle the server's message, and return the next one, or None once the server has accepted the client."""

    def sealed_nonce(self) -> bytes:
        """Return the signed nonce for the connection context. It is empty if none is needed."""


class ByName:
    """SASL PLAIN: a user name, which the server accepts without proof."""

    name = "plain"
    may_block = False

    def __init__(self, user: str, password: str) -> None:
        self._token = b"\0" + user.encode() + b"\0" + password.encode()

    def begin(self) -> pb.NegotiatePB:
        message = negotiate_pb(step=SASL_INITIATE, token=self._token)
        message.sasl_mechanisms.add(mechanism=PLAIN)
        return message

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB | None:
        expect(message, SASL_SUCCESS)
        return None

    def sealed_nonce(self) -> bytes:
        return b""


class ByCertificate:
    """Authentication by the client certificate of the TLS handshake, which servers use with each other."""

    name = "certificate"
    may_block = False

    def begin(self) -> None:
        return None

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB | None:
        raise BadFrame("unexpected negotiation step after certificate authentication")

    def sealed_nonce(self) -> bytes:
        return b""


class ByToken:
    """Authentication by the master's token or a JWT. Only for servers whose certificate was verified."""

    may_block = False

    def __init__(self, name: str, authn_token: bytes = b"", jwt: bytes = b"") -> None:
        self.name = name
        self._message = negotiate_pb(step=TOKEN_EXCHANGE if authn_token else JWT_EXCHANGE)
        if authn_token:
            self._message.authn_token.MergeFromString(authn_token)
        else:
            self._message.jwt_raw.jwt_data = jwt

    def begin(self) -> pb.NegotiatePB:
        return self._message

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB | None:
        expect(message, self._message.step)
        return None

    def sealed_nonce(self) -> bytes:
        return b""
