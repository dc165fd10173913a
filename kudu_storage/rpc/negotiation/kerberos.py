"""SASL GSSAPI (RFC 4752): a client presents a Kerberos ticket, and verifies that the server holds the service's key.

    client                                  server
    SASL_INITIATE the ticket            ->
                                        <-  SASL_CHALLENGE proof that it decrypted the ticket
    SASL_RESPONSE (empty)               ->
                                        <-  SASL_CHALLENGE the security layers on offer, signed
    SASL_RESPONSE integrity, signed     ->
                                        <-  SASL_SUCCESS a nonce; the channel binding, signed
    connection context: the nonce, signed

- The package gssapi is imported only when a server asks for Kerberos.
- A client's steps may read files and wait for a KDC, and a server's first step reads its keytab. None of them may run
  on the event loop.
- With TLS, the server signs the channel binding of its certificate. If that is not the certificate of the handshake,
  there is a man in the middle.
"""
import hmac
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    AuthenticationRefused,
    KerberosUnavailable,
    NegotiationFailed,
    ServerNotTrusted,
)
from kudu_storage.rpc.negotiation.certificates import end_point_binding
from kudu_storage.rpc.negotiation.keytab import Keytab, kerberos_package, kerberos_text
from kudu_storage.rpc.negotiation.steps import (
    GSSAPI,
    SASL_CHALLENGE,
    SASL_INITIATE,
    SASL_RESPONSE,
    SASL_SUCCESS,
    expect,
    negotiate_pb,
)

# Security layers, as bits: the server's first byte says which it can, ours which one it is.
_INTEGRITY: Final = 2
# The largest signed message that we take; there are two, and both are short.
_MESSAGE_BYTES_MAX: Final = 64 * 1024
_LENGTH_BYTES: Final = 4
_NONCE_BYTES: Final = 8
_LAYER: Final = bytes((_INTEGRITY,)) + (_MESSAGE_BYTES_MAX - 1).to_bytes(3, "big")


class ByKerberos:
    """Authentication to `service`/`host`. `certificate` is the server's from the TLS handshake, or empty without TLS.
    """

    name = "kerberos"
    may_block = True

    def __init__(self, service: str, host: str, certificate: bytes, peer_text: str, keytab: Keytab | None = None
                 ) -> None:
        self._keytab = keytab
        self._principal, self._certificate, self._peer_text = f"{service}@{host}", certificate, peer_text
        self._context: Any = None
        self._has_layer = False     # the server knows that messages are signed
        self._nonce = b""

    def begin(self) -> pb.NegotiatePB:
        gssapi = kerberos_package()
        kerberos = gssapi.MechType.kerberos
        try:
            ticket = self._keytab.ticket() if self._keytab else gssapi.Credentials(usage="initiate", mechs=[kerberos])
            if not ticket.lifetime:
                raise KerberosUnavailable("the Kerberos ticket has expired", advice="kinit")
        except gssapi.exceptions.GSSError as error:
            raise KerberosUnavailable(f"{self._peer_text} requires Kerberos, but this process has no valid ticket: "
                                      f"{kerberos_text(error)}", advice="kinit") from None
        try:
            flags = gssapi.RequirementFlag
            self._context = gssapi.SecurityContext(
                name=gssapi.Name(self._principal, gssapi.NameType.hostbased_service), creds=ticket, mech=kerberos,
                flags=flags.mutual_authentication | flags.integrity | flags.out_of_sequence_detection, usage="initiate")
            message = negotiate_pb(step=SASL_INITIATE, token=self._context.step())
        except gssapi.exceptions.GSSError as error:
            raise AuthenticationRefused(
                f"cannot get a Kerberos service ticket for {self._principal} at {self._peer_text}: "
                f"{kerberos_text(error)}",
                advice="connect to the host name in the server's principal, and set sasl_protocol_name if the "
                "principal does not begin with kudu/") from None
        message.sasl_mechanisms.add(mechanism=GSSAPI)
        return message

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB | None:
        try:
            if message.step == SASL_SUCCESS and self._has_layer:
                self._finish(message)
                return None
            expect(message, SASL_CHALLENGE)
            if self._context.complete:
                return negotiate_pb(step=SASL_RESPONSE, token=self._choose_layer(self._open(message.token)))
            return negotiate_pb(step=SASL_RESPONSE, token=self._context.step(message.token) or b"")
        except kerberos_package().exceptions.GSSError as error:
            raise ServerNotTrusted(f"{self._peer_text} did not prove by Kerberos that it is {self._principal}: "
                                   f"{kerberos_text(error)}") from None

    def sealed_nonce(self) -> bytes:
        return self._nonce

    def _choose_layer(self, offer: bytes) -> bytes:
        if len(offer) != _LENGTH_BYTES or not offer[0] & _INTEGRITY:
            raise NegotiationFailed(f"{self._peer_text} does not support Kerberos integrity protection")
        self._has_layer = True
        return self._sign(_LAYER)

    def _finish(self, success: pb.NegotiatePB) -> None:
        if self._certificate and self._read(success.channel_bindings) != end_point_binding(self._certificate):
            raise ServerNotTrusted(f"{self._peer_text} sent channel bindings that do not match its TLS certificate: a "
                                   "third party may be intercepting the connection")
        if success.nonce:
            self._nonce = _with_length(self._sign(success.nonce))

    def _read(self, data: bytes) -> bytes:
        """Verify and unwrap a signed, length-prefixed message."""
        if int.from_bytes(data[:_LENGTH_BYTES], "big") != len(data) - _LENGTH_BYTES:
            raise ServerNotTrusted(f"{self._peer_text} sent no valid Kerberos channel bindings for its TLS certificate")
        return self._open(data[_LENGTH_BYTES:])

    def _open(self, data: bytes) -> bytes:
        return bytes(self._context.unwrap(data).message)

    def _sign(self, data: bytes) -> bytes:
        return bytes(self._context.wrap(data, False).message)


class TicketCheck:
    """The server's side. `certificate` is its own from the TLS handshake, or empty without TLS.

    `user` and `principal` are proved only when `check_nonce` has passed. All steps raise NegotiationFailed.
    """

    def __init__(self, keytab: Keytab, certificate: bytes) -> None:
        self._keytab, self._certificate = keytab, certificate
        self._context = kerberos_package().SecurityContext(creds=keytab.keys, usage="accept")
        self._has_offered = False
        self._nonce = os.urandom(_NONCE_BYTES)
        self.user = self.principal = ""

    def begin(self, ticket: bytes) -> pb.NegotiatePB:
        """Handle the token of SASL_INITIATE, and return the first challenge. May block."""
        with _refusing():
            proof = self._context.step(ticket) if ticket else None
            if not self._context.complete:
                raise AuthenticationRefused("Kerberos: the client's ticket is incomplete")
            self.principal = str(self._context.initiator_name).rstrip("\0")
            self.user = self._keytab.user_of(self.principal)
            return negotiate_pb(step=SASL_CHALLENGE, token=proof) if proof else self._offer()

    def receive(self, message: pb.NegotiatePB) -> pb.NegotiatePB:
        """Handle a response, and return the next challenge or SASL_SUCCESS."""
        expect(message, SASL_RESPONSE)
        with _refusing():
            if not self._has_offered:
                return self._offer()
            # After its choice a client may name a user to act for. Only the ticket counts.
            if self._context.unwrap(message.token).message[:1] != _LAYER[:1]:
                raise AuthenticationRefused("Kerberos: the client did not agree to integrity protection")
            success = negotiate_pb(step=SASL_SUCCESS, nonce=self._nonce)
            if self._certificate:
                binding = end_point_binding(self._certificate)
                success.channel_bindings = _with_length(self._context.wrap(binding, False).message)
            return success

    def check_nonce(self, sealed: bytes) -> None:
        """Verify the nonce in the connection context. A replayed negotiation fails here at the latest."""
        with _refusing():
            if not sealed or not hmac.compare_digest(self._context.unwrap(sealed[_LENGTH_BYTES:]).message, self._nonce):
                raise AuthenticationRefused("nonce mismatch")

    def _offer(self) -> pb.NegotiatePB:
        self._has_offered = True
        return negotiate_pb(step=SASL_CHALLENGE, token=self._context.wrap(_LAYER, False).message)


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except (kerberos_package().exceptions.GSSError, UnicodeError) as error:
        raise AuthenticationRefused(f"Kerberos: {kerberos_text(error)}") from None


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(_LENGTH_BYTES, "big") + data
