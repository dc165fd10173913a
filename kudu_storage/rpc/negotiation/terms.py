"""A client's policy for encryption and authentication: what it offers and accepts. Pure; it builds no messages.

    server offers TLS   on the loopback, and not REQUIRED       the stream
    no                                                          unencrypted; rejected unless OPTIONAL
    yes                 yes                                     a TLS handshake, then unencrypted
    yes                 no                                      encrypted
"""
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum

from kudu_storage.errors import AuthenticationRefused, NegotiationFailed, TlsRequired
from kudu_storage.rpc.negotiation.credentials import NOTHING_HELD, Held
from kudu_storage.rpc.negotiation.steps import (
    APPLICATION_FEATURE_FLAGS,
    GSSAPI,
    PLAIN,
    TLS,
    TLS_AUTHENTICATION_ONLY,
)


class EncryptionPolicy(IntEnum):
    """Which connections a client requires to be encrypted. The numbers are kudu-python's."""

    OPTIONAL = 0            # encrypted where the server can, and plain elsewhere
    REQUIRED_REMOTE = 1     # all servers must speak TLS; what stays on one machine may go plain after the handshake
    REQUIRED = 2            # always


@dataclass(frozen=True, slots=True)
class Terms:
    """A client's policy for one connection.

    Args:
        offers_tls: Without TLS, only PLAIN over an unencrypted stream is possible.
        is_local: Both ends are on this machine.
        host: The server's host name for Kerberos. If it is empty, Kerberos is not used.
        service: The first part of the server's principal.
        held: The tokens, and the servers that may see them.
        shows_token: If False, the authentication token is not sent. Only then does a master issue a new one.
    """

    offers_tls: bool = True
    encryption: EncryptionPolicy = EncryptionPolicy.OPTIONAL
    require_authentication: bool = False
    is_local: bool = False
    host: str = ""
    service: str = "kudu"
    held: Held = NOTHING_HELD
    shows_token: bool = True

    @property
    def features(self) -> list[int]:
        """The RPC feature flags for the first step."""
        if not self.offers_tls:
            return [APPLICATION_FEATURE_FLAGS]
        alone = [TLS_AUTHENTICATION_ONLY] if self._may_go_plain else []
        return [APPLICATION_FEATURE_FLAGS, TLS, *alone]

    @property
    def _may_go_plain(self) -> bool:
        return self.is_local and self.encryption is not EncryptionPolicy.REQUIRED

    @property
    def is_mutual(self) -> bool:
        """Whether only certificates authenticate, on both sides."""
        return self.held.check_server is not None

    @property
    def kinds(self) -> list[str]:
        """The authentication types to offer, as field names of AuthenticationTypePB."""
        if self.is_mutual:
            return ["certificate"]
        result = ["sasl"]
        if self.offers_tls and self.held.certified is not None:
            result.append("certificate")
        if self.offers_tls and self.shows_token and self.held.authn_token and self.held.trusted_for_token:
            result.append("token")
        if self.offers_tls and self.held.jwt and self.held.trusted_certificates:
            result.append("jwt")
        return result

    def uses_tls(self, server_features: Collection[int], peer_text: str) -> bool:
        """Return whether a TLS handshake follows. Raises TlsRequired if one is required and the server has no TLS."""
        if self.offers_tls and TLS in server_features:
            return True
        if self.encryption is not EncryptionPolicy.OPTIONAL:
            raise TlsRequired(f"{peer_text} offers no TLS, which this client requires (encryption policy "
                              f"{self.encryption.name})",
                              advice="start the server with --rpc_encryption=optional (or required), or use the "
                                     "encryption policy OPTIONAL")
        return False

    def is_encrypted(self, server_features: Collection[int]) -> bool:
        """Return whether the stream stays encrypted after a handshake."""
        return not (self._may_go_plain and TLS_AUTHENTICATION_ONLY in server_features)

    def choose_kind(self, kinds: Sequence[str], uses_tls: bool, peer_text: str) -> str:
        """Return the authentication type that the server chose. An old server that names none supports only SASL."""
        kind = next((kind for kind in ("certificate", "token", "jwt", "sasl") if kind in (kinds or ["sasl"])), None)
        if kind is None or kind not in self.kinds:
            raise AuthenticationRefused(
                f"{peer_text} requires authentication by {', '.join(kinds)}, which this client did not offer",
                advice="start the server with --rpc_authentication=optional (or disabled)")
        if kind != "sasl" and not uses_tls:
            raise NegotiationFailed(f"{peer_text} asked for a {kind} on a connection without TLS")
        return kind

    def choose_mechanisms(self, offered: Sequence[str], peer_text: str) -> list[str]:
        """Return the SASL mechanisms to try, best first. If there is none, raise AuthenticationRefused or `too_early`.
        """
        wanted = [GSSAPI] if self.host else []
        if not self.require_authentication:
            wanted.append(PLAIN)
        common = [mechanism for mechanism in wanted if mechanism in offered]
        if common:
            return common
        names = ", ".join(offered) or "unknown mechanisms"
        if (error := self.too_early(f"it supports only {names}", peer_text)) is not None:
            raise error
        if self.require_authentication:
            raise AuthenticationRefused(
                "client requires authentication, but server does not have Kerberos enabled: "
                f"{peer_text} supports only {names}"
                f"{self._unused}", advice="start the server with --keytab_file, or do not require authentication")
        raise AuthenticationRefused(f"{peer_text} requires authentication by {names}; this client supports "
                                    f"{' and '.join(wanted)} only{self._unused}",
                                    advice="start the server with --rpc_authentication=optional (or disabled)")

    def too_early(self, otherwise: str, peer_text: str) -> NegotiationFailed | None:
        """Return the error for a server that asks for SASL although a token was offered, or None if none was."""
        if "token" not in self.kinds:
            return None
        return NegotiationFailed(f"{peer_text} does not accept this client's authentication token yet, and {otherwise}",
                                 advice="retry shortly: a server accepts tokens once it has registered with a master")

    @property
    def _unused(self) -> str:
        """Explain why an available authentication token or JWT was not used, or return ""."""
        if self.held.jwt and not self.held.trusted_certificates:
            return "; its JWT was not offered, because no trusted certificate was given to verify the server"
        if self.held.authn_token and not self.shows_token:
            return "; its authentication token was not offered, because it is acquiring a new one"
        if "jwt" in self.kinds:
            return "; the server does not accept JWTs, or is not ready to yet"
        return ""


# A client that only says its name, on a plain stream.
PLAIN_ONLY = Terms(offers_tls=False)
