"""A client's tokens and trusted certificates. They may change while channels are open; each negotiation uses one view.
"""
import math
import ssl
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, InvalidArgument
from kudu_storage.rpc.negotiation.certificates import certificates_of, validity_of
from kudu_storage.rpc.negotiation.keytab import Keytab
from kudu_storage.rpc.negotiation.steps import parse
from kudu_storage.rpc.negotiation.tls import is_certificate

_signed_token = pb.SignedTokenPB
_token = pb.TokenPB


class Held(NamedTuple):
    """An immutable snapshot of Credentials."""

    authn_token: bytes = b""                        # a SignedTokenPB; empty: none
    ca_certificates: tuple[bytes, ...] = ()         # DER, from the master's response with the token
    jwt: bytes = b""
    trusted_certificates: tuple[bytes, ...] = ()    # DER, given by the user
    keytab: Keytab | None = None                    # of a server; None: the ticket of the process's user
    certified: ssl.SSLContext | None = None         # of a server: shows its certificate, and checks the other's
    # If it is set, only certificates authenticate. It gets the server's, with its address, and raises to reject it.
    check_server: Callable[[bytes, str], None] | None = None
    ca_expires_at: float = math.inf                 # of the master's own CA, if it was valid when it arrived
    ca_path: str = ""                               # with `check_server`: the file of the CAs that `certified` trusts

    @property
    def has_outlived_ca(self) -> bool:
        """Whether the master's CA has expired since it arrived. The master may have renewed it meanwhile."""
        return time.time() >= self.ca_expires_at

    @property
    def trusted_for_token(self) -> tuple[bytes, ...]:
        """The CA certificates of the servers that may see the authentication token."""
        return self.ca_certificates + self.trusted_certificates


NOTHING_HELD: Held = Held()


class Credentials:
    """A client's tokens and trusted certificates. Thread-safe; share one object among all channels to a cluster.

    An authentication token is sent only to servers certified by the CA that came with it, or by one that the user
    trusts. A JWT is sent only to servers that the user trusts, because the master that supplied a CA may itself be
    unverified.

    Args:
        authn_token: A SignedTokenPB, as a message or serialized.
        ca_certificates: The DER-encoded CA certificates that came with the token.
        jwt: A JSON Web Token, as its issuer provided it.
        trusted_certificates: CA certificates as PEM strings. One string may contain several.
    """

    def __init__(self, *, authn_token: Any = None, ca_certificates: Iterable[bytes] = (),
                 jwt: str | bytes | None = None, trusted_certificates: Iterable[str | bytes] = ()) -> None:
        self._lock = threading.Lock()
        self._held = Held(_token_bytes(authn_token), _usable(ca_certificates), _jwt_bytes(jwt),
                          _trusted(trusted_certificates))

    @property
    def held(self) -> Held:
        """A consistent view of the credentials. Each change produces a new object."""
        return self._held

    def adopt(self, answer: Any) -> bool:
        """Store the token and CA certificates of a ConnectToMasterResponsePB, and return whether it had a token.

        A master issues no token to a client that authenticated with one; the credentials then stay unchanged. If it
        issues none to a client that had none, `forget_token()` lets connections continue without a token.
        """
        token = _token_bytes(answer.authn_token) if answer.HasField("authn_token") else b""
        certificates = _usable(answer.ca_cert_der)
        with self._lock:
            if token or not self._held.authn_token:
                self._held = self._held._replace(authn_token=token, ca_certificates=certificates,
                                                 ca_expires_at=_coming_expiry(certificates))
        return bool(token)

    def set_jwt(self, jwt: str | bytes | None) -> None:
        """Use another JWT, or none, for future connections."""
        data = _jwt_bytes(jwt)
        with self._lock:
            self._held = self._held._replace(jwt=data)

    def set_server(self, keytab: Keytab | None, certified: ssl.SSLContext | None) -> None:
        """Set the keytab and certificate with which a server authenticates to other servers."""
        with self._lock:
            self._held = self._held._replace(keytab=keytab, certified=certified)

    def set_mutual(self, certified: ssl.SSLContext, check_server: Callable[[bytes, str], None],
                   ca_path: str = "") -> None:
        """Authenticate both sides by their certificates, and by nothing else. Kudu's servers do not support this.

        `check_server` gets the server's verified certificate in DER and its address, and raises to reject it.
        `ca_path` is the file of the CAs that `certified` trusts, which errors name.
        """
        with self._lock:
            self._held = self._held._replace(certified=certified, check_server=check_server, ca_path=ca_path)

    def forget_token(self) -> None:
        """Send no authentication token until a master has issued a new one."""
        with self._lock:
            self._held = self._held._replace(authn_token=b"", ca_certificates=())

    def __repr__(self) -> str:
        held = self._held
        parts = [f"token of {token_user(held.authn_token)!r}" if held.authn_token else "no token",
                 "a JWT" if held.jwt else "no JWT",
                 f"{len(held.ca_certificates)} + {len(held.trusted_certificates)} CA certificates"]
        return f"Credentials({', '.join(parts)})"


def token_user(authn_token: bytes) -> str:
    """Return the user that an authentication token names, or "" if it cannot be parsed."""
    try:
        return str(parse(_token, parse(_signed_token, authn_token).token_data).authn.username)
    except (BadFrame, UnicodeDecodeError):
        return ""


def _token_bytes(token: Any) -> bytes:
    if token is None:
        return b""
    data = bytes(token) if isinstance(token, (bytes, bytearray, memoryview)) else token.SerializeToString()
    try:
        whole = parse(_signed_token, data)
    except BadFrame as error:
        raise InvalidArgument(f"the authentication token is not a valid SignedTokenPB: {error}") from None
    if data and not (whole.token_data and whole.signature and whole.HasField("signing_key_seq_num")):
        raise InvalidArgument("the authentication token lacks its data, signature or signing key sequence number")
    return bytes(data)


def _jwt_bytes(jwt: str | bytes | None) -> bytes:
    if jwt is not None and not isinstance(jwt, (str, bytes)):
        raise InvalidArgument(f"a JWT must be a string, not {type(jwt).__name__}")
    return (jwt.encode() if isinstance(jwt, str) else jwt or b"").strip()


def _usable(certificates: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the certificates that can be parsed. The others are never trusted."""
    return tuple(certificate for certificate in map(bytes, certificates) if is_certificate(certificate))


def _coming_expiry(certificates: tuple[bytes, ...]) -> float:
    """Return when the first certificate expires, or infinity if that is unknown or past."""
    with suppress(BadFrame):
        if certificates and (expires_at := validity_of(certificates[0]).expires_at) > time.time():
            return expires_at
    return math.inf


def _trusted(texts: Iterable[str | bytes]) -> tuple[bytes, ...]:
    if isinstance(texts, (str, bytes)):
        texts = (texts,)
    found = tuple(certificate for text in texts for certificate in certificates_of(text))
    if not all(map(is_certificate, found)):
        raise InvalidArgument("the PEM text does not contain a valid certificate")
    return found
