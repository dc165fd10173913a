"""What a server offers a client and insists on, and the identity that a client proved. Pure: decisions, no messages.

    a client proves itself by      if the server has                            and
    a certificate                  one of the same CA                           both speak TLS
    a token, then a JWT            a signed certificate, and keys to check it   both speak TLS
    Kerberos                       a keytab
    nothing (PLAIN)                no need of authentication                    the address is trusted
"""
from __future__ import annotations

import ssl
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kudu_storage.errors import AuthenticationRefused
from kudu_storage.rpc.negotiation.keytab import Keytab
from kudu_storage.rpc.negotiation.steps import GSSAPI, PLAIN


class Identity(NamedTuple):
    """A client's identity.

    Args:
        authentication: "plain" (an unchecked name), "kerberos", "token", "jwt" or "certificate".
        principal: of Kerberos, from a ticket or a certificate; else empty.
    """

    user: str
    authentication: str
    principal: str = ""


UNKNOWN: Final = Identity("", "")


class ServerTls(NamedTuple):
    """A server's certificate, ready for handshakes. The contexts must send no session tickets.

    Args:
        certificate: in DER.
        is_signed: by a CA that clients know, so they will show it their tokens.
        mutual_context: demands a certificate of the client; None: certificates prove nothing to this server.
    """

    certificate: bytes
    context: ssl.SSLContext
    is_signed: bool = False
    mutual_context: ssl.SSLContext | None = None


@dataclass(slots=True, eq=False)
class ServerTerms:
    """A server's terms. Its owner may set fields while it runs; connections that are open stay so.

    The checks raise NegotiationFailed, whose `code` the client is told.

    Args:
        make_tls: sets `tls`, and may block. Called while there is none, for a client whose calls would be encrypted.
        check_certificate: of a client's certificate in DER, after `mutual_context` has verified it.
        check_token: gives the user of a SignedTokenPB.
        check_jwt: gives the user of a JWT, and may block.
    """

    require_authentication: bool = False
    require_encryption: bool = False
    encrypt_loopback: bool = False
    tls: ServerTls | None = None
    make_tls: Callable[[], None] | None = None
    keytab: Keytab | None = None
    check_certificate: Callable[[bytes], Identity] | None = None
    check_token: Callable[[Any], str] | None = None
    check_jwt: Callable[[bytes], str] | None = None

    @property
    def mechanisms(self) -> list[str]:
        """Of SASL."""
        return [*([GSSAPI] if self.keytab else []), *([] if self.require_authentication else [PLAIN])]

    def choose_kind(self, offered: Collection[str], tls: ServerTls | None) -> str:
        """A field of AuthenticationTypePB. tls: of this connection. Raises AuthenticationRefused."""
        checks: dict[str, object] = {}
        if tls is not None and tls.is_signed:
            checks = {"certificate": tls.mutual_context and self.check_certificate, "token": self.check_token,
                      "jwt": self.check_jwt}
        known = [kind for kind, check in {**checks, "sasl": self.mechanisms}.items() if check]
        for kind in known:
            if kind in (offered or ("sasl",)):      # the oldest clients name none
                return kind
        raise AuthenticationRefused(f"no authentication type in common; this server takes {', '.join(known) or 'none'}")
