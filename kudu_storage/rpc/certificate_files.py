"""Tls: the certificate files of a member or a client, as the terms of Kudu RPC's negotiation. Reads files.

- Every connection is encrypted, also on the loopback, and both sides show a certificate of the CA.
- A certificate belongs to a member only if one of its names matches `members`. A caller accepts only such a server, and
  only such a caller may use the services of servers. The rule does not depend on the Raft config, because a follower
  that lags must accept a leader which it does not know yet.
- Files that cannot be used, as in the middle of a renewal, leave the earlier ones in use. So does a member's
  certificate that its CA file does not verify, if the earlier one is verified and has not expired.
"""
import json
import logging
import os
import ssl
import threading
import time
from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Final, NamedTuple

from kudu_storage.common.certificate_expiry import WARNING_S
from kudu_storage.common.limits import CREDENTIALS_BYTES_MAX
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.errors import BadFrame, InvalidArgument, ServerNotTrusted, WrongType
from kudu_storage.rpc.negotiation import Credentials, EncryptionPolicy, Identity, ServerTerms, ServerTls
from kudu_storage.rpc.negotiation.certificates import certificates_of, issuers_of, names_of, validity_of
from kudu_storage.rpc.negotiation.tls import try_handshake_between
from kudu_storage.rpc.options import ConnectionOptions, ServerOptions

MEMBER: Final = "member"
_log = logging.getLogger(__name__)


class Loaded(NamedTuple):
    """One version of the files: the certificates in DER, and the contexts for incoming and outgoing connections."""

    chain: tuple[bytes, ...]
    trusted: tuple[bytes, ...]
    serving: ssl.SSLContext
    calling: ssl.SSLContext

    @property
    def server_tls(self) -> ServerTls:
        return ServerTls(self.chain[0], self.serving, is_signed=True, mutual_context=self.serving)


class Tls:
    """The certificates for mutual TLS, for the `tls=` of a `RaftReplica`, a cluster's client and `consensus.connect()`.

    To renew a certificate, replace its files. New connections use them without a restart: a member reads them every
    five seconds, a cluster's client before it connects, and a group's client when it is refused. Files that cannot be
    used are logged, and the earlier ones stay in use. That includes a member's certificate that its own `ca` file does
    not verify. A member warns before its certificate or that of its CA expires.

    Its pickle has the paths and the members' names, and never the key.
    """

    def __init__(self, *, certificate: str | os.PathLike[str], key: str | os.PathLike[str],
                 ca: str | os.PathLike[str], members: str | Iterable[str]) -> None:
        """Read the files, which are in PEM format.

        Args:
            certificate: The file with this process's certificate, followed by those of any intermediate CAs.
            key: The file with its private key, which must not be encrypted.
            ca: The file with the certificates of the trusted CAs. No other CA is trusted.
            members: The names in the members' certificates, which may have wildcards, as in `"db-*.example.com"`. They
                are compared with the common name and with the DNS names and URIs among the alternative names. Any
                other certificate of the CA belongs to a client.

        Raises:
            InvalidArgument: A file cannot be read or used, or the certificate has expired.
        """
        try:
            self._paths = tuple(os.path.abspath(os.fsdecode(path)) for path in (certificate, key, ca))
            self._members = (members,) if isinstance(members, str) else tuple(members)
        except TypeError:
            raise WrongType("certificate, key and ca must be the paths of files, and members a list of names") from None
        if not self._members or not all(isinstance(name, str) and name for name in self._members):
            raise InvalidArgument(f"members must have the names in the members' certificates, not {members!r:.80}")
        self._credentials = Credentials()
        self._terms = ServerTerms(require_authentication=True, require_encryption=True, encrypt_loopback=True,
                                  check_certificate=self._identity_of)
        self.server_options = ServerOptions(terms=self._terms)
        self._lock = PerProcess(threading.Lock)
        self._is_members = self._is_verified = False
        self.warning = ""       # that was logged last
        self._use(self._read())

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments of an equal object, which can be written as JSON."""
        certificate, key, ca = self._paths
        return {"certificate": certificate, "key": key, "ca": ca, "members": list(self._members)}

    def calling(self, options: ConnectionOptions) -> ConnectionOptions:
        """Adapt `options` for connections that present this certificate, and accept only members."""
        return replace(options, credentials=self._credentials, require_authentication=True,
                       encryption_policy=EncryptionPolicy.REQUIRED)

    def check_member(self) -> None:
        """Raise InvalidArgument unless the certificate is a member's. Its renewals must then be too."""
        self._require_member(self.loaded.chain[0])
        self._is_members = True

    def refresh(self) -> None:
        """Read the files now, use them if they have changed and are valid, and log a warning about a near expiry."""
        with self._lock.get():
            warning = ""
            try:
                if (contents := self._read()) != self._contents:
                    self._use(contents)
                    _log.info("the TLS files of %s have changed, and new connections use them", self._paths[0])
            except InvalidArgument as error:
                warning = f"the earlier TLS files stay in use: {error}. "
            if time.time() >= self._warn_at:
                verb = "expires" if time.time() < self._expires_at else "has expired"
                warning += f"{self._expiring} {verb} at {_date(self._expires_at)}; replace its files"
            if warning and warning != self.warning:
                _log.warning("%s", warning.removesuffix(". "))
            self.warning = warning

    # -- the files -----------------------------------------------------------------------------------------------------
    def _read(self) -> list[bytes]:
        contents = []
        for path in self._paths:
            try:
                with open(path, "rb") as file:
                    contents.append(file.read(CREDENTIALS_BYTES_MAX + 1))
            except OSError as error:
                raise InvalidArgument(f"cannot read this file for TLS: {error.strerror}", path=path) from None
            if len(contents[-1]) > CREDENTIALS_BYTES_MAX:
                raise InvalidArgument(f"this file for TLS is larger than the limit of {CREDENTIALS_BYTES_MAX} bytes",
                                      path=path)
        return contents

    def _use(self, contents: list[bytes]) -> None:
        chain, trusted = _certificates_in(contents[0], self._paths[0]), _certificates_in(contents[2], self._paths[2])
        expires_at = min(validity_of(certificate).expires_at for certificate in chain)
        if expires_at <= time.time():
            raise InvalidArgument(f"the certificate has expired at {_date(expires_at)}", path=self._paths[0],
                                  advice="replace this file with a renewed certificate")
        if self._is_members:
            self._require_member(chain[0])
        serving = self._context(ssl.PROTOCOL_TLS_SERVER, trusted)
        calling = self._context(ssl.PROTOCOL_TLS_CLIENT, trusted)
        serving.num_tickets = 0
        self._verify(calling, serving)
        self.loaded = Loaded(chain, trusted, serving, calling)
        self._terms.tls, self._contents = self.loaded.server_tls, contents
        self._credentials.set_mutual(calling, self.check_server, self._paths[2])
        first = min(map(validity_of, [*chain, *issuers_of(chain, trusted)]), key=lambda one: one.expires_at)
        self._expiring = (f"the certificate {self._paths[0]}" if first.expires_at == expires_at
                          else f"the certificate of a CA in {self._paths[2]}")
        self._expires_at: int = first.expires_at
        self._warn_at = first.expires_at - min(WARNING_S, (first.expires_at - first.starts_at) / 4)

    def _verify(self, calling: ssl.SSLContext, serving: ssl.SSLContext) -> None:
        """Check both uses of the certificate, as a peer with this CA file would. A client may have its own CA."""
        try:
            try_handshake_between(calling, serving)
        except ssl.SSLError as error:
            if self._is_members and self._is_verified and time.time() < self._expires_at:
                raise InvalidArgument(f"no peer with the CAs in {self._paths[2]} would accept this certificate: "
                                      f"{getattr(error, 'verify_message', error)}", path=self._paths[0],
                                      advice="a certificate of one of them for serverAuth and clientAuth, followed by "
                                             "its intermediate CAs") from None
            self._is_verified = False
        else:
            self._is_verified = True

    def _context(self, protocol: ssl._SSLMethod, trusted: tuple[bytes, ...]) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        try:
            context.load_verify_locations(cadata=b"".join(trusted))
            # With a password, OpenSSL does not ask the terminal for one.
            context.load_cert_chain(self._paths[0], self._paths[1], password="")
        except OSError as error:
            raise InvalidArgument(f"cannot use the certificate with the key {self._paths[1]}: {error}",
                                  path=self._paths[0], advice="give the certificate's own key, unencrypted") from None
        return context

    # -- members and clients -------------------------------------------------------------------------------------------
    def is_member(self, certificate: bytes) -> bool:
        """Return whether a name in a verified certificate, in DER, matches one of the members."""
        return any(fnmatchcase(name, pattern) for name in names_of(certificate) for pattern in self._members)

    def _why_no_member(self, certificate: bytes) -> str:
        return f"its names {list(names_of(certificate))!r:.300} do not match the members {list(self._members)}"

    def _require_member(self, certificate: bytes) -> None:
        if not self.is_member(certificate):
            raise InvalidArgument(f"this is not a member's certificate: {self._why_no_member(certificate)}",
                                  path=self._paths[0])

    def check_server(self, certificate: bytes, peer_text: str) -> None:
        """Raise ServerNotTrusted unless a server's verified certificate is a member's."""
        if not self.is_member(certificate):
            raise ServerNotTrusted(f"{peer_text} has no member's certificate: {self._why_no_member(certificate)}",
                                   advice="if that server belongs to the group, add one of its names to the members")

    def _identity_of(self, certificate: bytes) -> Identity:
        """The principal lists the certificate's names, as JSON."""
        names = list(names_of(certificate))
        return Identity(MEMBER if self.is_member(certificate) else f"client {names!r:.200}", "certificate",
                        json.dumps(names))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Tls) and self.arguments == other.arguments

    def __hash__(self) -> int:
        return hash((self._paths, self._members))

    def __reduce__(self) -> tuple[Any, ...]:
        return partial(type(self), **self.arguments), ()

    def __repr__(self) -> str:
        return f"<Tls with the certificate {self._paths[0]}>"


def server_options(tls: Tls | None, insecure: bool) -> ServerOptions:
    """Return the options for these two arguments of a replica or a node. Raises WrongType."""
    return replace(ServerOptions() if tls is None else tls.server_options, insecure=insecure)


def check_tls(tls: object) -> None:
    if tls is not None and not isinstance(tls, Tls):
        raise WrongType(f"tls must be a kudu_storage.Tls, not {type(tls).__name__}")


def _certificates_in(pem: bytes, path: str) -> tuple[bytes, ...]:
    try:
        certificates = certificates_of(pem)
        for certificate in certificates:
            validity_of(certificate)
            names_of(certificate)
    except (InvalidArgument, BadFrame) as error:
        raise InvalidArgument(f"cannot use this file for TLS: {error.detail}", path=path) from None
    return certificates


def _date(unix_time: int) -> str:
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%d %H:%M} UTC"
