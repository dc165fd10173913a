"""A server's policy for encryption and authentication, and the identity that a client proved. It builds no messages.

    a client authenticates by      if the server has                              and
    a certificate                  one from the same CA                           both support TLS
    a token, then a JWT            a signed certificate, and keys to verify it    both support TLS
    Kerberos                       a keytab
    nothing (PLAIN)                no requirement of authentication               the client is trusted
"""
import random
import ssl
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage.common.protos import pb
from kudu_storage.errors import AuthenticationRefused
from kudu_storage.rpc.negotiation.keytab import Keytab
from kudu_storage.rpc.negotiation.steps import GSSAPI, PLAIN


class Identity(NamedTuple):
    """A client's identity.

    Args:
        authentication: "plain" (an unverified name), "kerberos", "token", "jwt" or "certificate".
        principal: The Kerberos principal from a ticket or a certificate, or empty.
    """

    user: str
    authentication: str
    principal: str = ""


UNKNOWN: Final = Identity("", "")


class ServerTls(NamedTuple):
    """A server's certificate, ready for handshakes. The contexts must send no session tickets.

    Args:
        certificate: The certificate, in DER.
        is_signed: A CA that clients know has signed it, so they will send their tokens.
        mutual_context: The context that requires a client certificate, or None if this server accepts none as proof.
    """

    certificate: bytes
    context: ssl.SSLContext
    is_signed: bool = False
    mutual_context: ssl.SSLContext | None = None


class NegotiationFaults(NamedTuple):
    """Faults that a server injects, so that clients can be tested against them.

    Args:
        delay_s: before the server reads from a new connection.
        invalid_token_ratio: fraction of valid authentication tokens that are rejected.
        invalid_bindings_ratio: fraction of Kerberos negotiations that send corrupt channel bindings.
        omits_bindings: Kerberos negotiations send no channel bindings.
    """

    delay_s: float = 0.0
    invalid_token_ratio: float = 0.0
    invalid_bindings_ratio: float = 0.0
    omits_bindings: bool = False

    def rejects_token(self) -> bool:
        return random.random() < self.invalid_token_ratio

    def certificate_to_bind(self, certificate: bytes) -> bytes:
        """The DER certificate from which the channel bindings are computed. Empty means that none are sent."""
        if self.omits_bindings or not certificate:
            return b""
        if random.random() < self.invalid_bindings_ratio:
            return certificate[:-1] + bytes([certificate[-1] ^ 1])      # flips a bit of the signature
        return certificate


@dataclass(slots=True, eq=False)
class ServerTerms:
    """A server's policy for encryption and authentication.

    Fields may be changed while the server runs; open connections are not affected. The checks reject a client by
    raising `NegotiationFailed`, whose `code` is sent to it.

    Args:
        make_tls: Sets `tls`, and may block. Called while `tls` is None, for a client whose RPCs would be encrypted.
        refresh_tls: May replace `tls`, and must not block. Called at the start of each negotiation.
        check_certificate: Returns the identity in a client's DER certificate, after `mutual_context` has verified it.
        check_token: Returns the user of a SignedTokenPB.
        check_jwt: Returns the user of a JWT, and may block.
        logs_traces: Log the steps and the outcome of every negotiation.
        certificate_advice: What a client should do if its certificate is missing or not trusted.
    """

    require_authentication: bool = False
    require_encryption: bool = False
    encrypt_loopback: bool = False
    tls: ServerTls | None = None
    make_tls: Callable[[], None] | None = None
    keytab: Keytab | None = None
    check_certificate: Callable[[bytes], Identity] | None = None
    check_token: "Callable[[pb.SignedTokenPB], str] | None" = None
    check_jwt: Callable[[bytes], str] | None = None
    logs_traces: bool = False
    faults: NegotiationFaults = field(default_factory=NegotiationFaults)
    refresh_tls: Callable[[], None] | None = None
    certificate_advice: str | None = None

    @property
    def mechanisms(self) -> list[str]:
        """The SASL mechanisms that the server offers."""
        return [*([GSSAPI] if self.keytab else []), *([] if self.require_authentication else [PLAIN])]

    def choose_kind(self, offered: Collection[str], tls: ServerTls | None) -> str:
        """Choose a field of AuthenticationTypePB among those offered, or raise `AuthenticationRefused`."""
        checks: dict[str, object] = {}
        if tls is not None and tls.is_signed:
            checks = {"certificate": tls.mutual_context and self.check_certificate, "token": self.check_token,
                      "jwt": self.check_jwt}
        known = [kind for kind, check in {**checks, "sasl": self.mechanisms}.items() if check]
        for kind in known:
            if kind in (offered or ("sasl",)):      # the oldest clients name none
                return kind
        if known == ["certificate"]:
            raise AuthenticationRefused("this server requires mutual TLS, and the client has no certificate",
                                        advice=self.certificate_advice)
        if set(offered) == {"certificate"}:
            raise AuthenticationRefused("the client requires mutual TLS, and this server has no certificate for that")
        raise AuthenticationRefused("client and server have no authentication type in common; this server accepts "
                                    f"{', '.join(known) or 'none'}")
