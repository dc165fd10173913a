"""A server's key and certificate as TLS contexts: from the operator's files, or generated and signed by a master.

- A key that the server has generated never reaches a disk.
- Only certificates of the masters' CA identify a user. An operator's CA may sign anything, for any purpose.
- A new signed certificate is requested when half of the current one's lifetime has passed, or the CA has changed.
- An expired certificate is not presented: peers would reject it, even the master that could sign a new one.
"""
import math
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from kudu_servers.security import certificates, keys
from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.secrets import password_from, read_pem
from kudu_storage.errors import BadFormat, BadFrame, InvalidArgument
from kudu_storage.fs.files.memory_file import create_memory_file
from kudu_storage.rpc.negotiation import Identity, ServerTls
from kudu_storage.rpc.negotiation.certificates import end_point_binding
from kudu_storage.rpc.negotiation.tls import try_handshake


class OwnCertificate:
    """A server's certificate. The constructor blocks, and raises InvalidArgument or BadFormat.

    Attributes:
        tls: The TLS settings for incoming connections.
        calling: The context for outgoing connections, or None until a master has signed the certificate.
        external_chain: The certificates of --rpc_certificate_file, in DER.
        external_cas: The certificates of --rpc_ca_certificate_file, in DER.
    """

    def __init__(self, options: SecurityOptions, identity: Identity, *, is_reload: bool = False) -> None:
        self._options, self._is_reload = options, is_reload
        self.calling: ssl.SSLContext | None = None
        self.external_chain: tuple[bytes, ...] = ()
        self.external_cas: tuple[bytes, ...] = ()
        self._request, self._renew_at, self._expires_at = b"", math.inf, math.inf
        try:
            self.tls = self._of_files() if options.rpc_certificate_file else self._made(identity)
            try_handshake(self.tls.context, self.external_cas or None)
        except (ssl.SSLError, BadFrame) as error:
            raise InvalidArgument(f"no client could complete a TLS handshake with this server: {error}",
                                  advice="a valid certificate with its key and its CA, and --rpc_tls_ciphers that fit "
                                         "the key") from None

    def _made(self, identity: Identity) -> ServerTls:
        key, host = certificates.server_key(self._options.ipki_server_key_size), socket.gethostname()
        self._key_pem = key.private_bytes(keys.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        self._password = b""
        self._request, self._renew_at = certificates.signing_request(key, identity, host), 0.0
        certificate = certificates.self_signed(key, identity, host)
        self._self_signed = ServerTls(certificate.public_bytes(keys.DER), self._context([certificate]))
        return self._self_signed

    def _of_files(self) -> ServerTls:
        options = self._options
        self._key_pem = read_pem("rpc_private_key_file", options.rpc_private_key_file,
                                 private=not options.allow_world_readable_credentials)
        self._password = password_from("rpc_private_key_password_cmd", options.rpc_private_key_password_cmd)
        chain = _certificates_in("rpc_certificate_file", options.rpc_certificate_file, self._is_reload)
        self.external_chain = tuple(each.public_bytes(keys.DER) for each in chain)
        cas = _certificates_in("rpc_ca_certificate_file", options.rpc_ca_certificate_file, self._is_reload)
        self.external_cas = tuple(each.public_bytes(keys.DER) for each in cas)
        if options.keytab_file:
            # Kerberos channel bindings do not support every algorithm.
            end_point_binding(chain[0].public_bytes(keys.DER))
        return ServerTls(chain[0].public_bytes(keys.DER), self._context(chain), is_signed=True)

    @property
    def request(self) -> bytes:
        """The CSR for a master; empty while none is due."""
        return self._request if time.time() >= self._renew_at else b""

    def renew_now(self) -> None:
        self._renew_at = 0.0

    def adopt(self, signed: bytes, cas: Sequence[bytes], intermediates: Sequence[bytes] = ()) -> None:
        """Adopt the certificate that the first of `cas` signed for `request`, and trust all of them.

        Raises BadFormat, and then changes nothing.
        """
        with keys.reading("the certificate that the master has signed"):
            chain = [x509.load_der_x509_certificate(der) for der in (signed, *intermediates)]
            try:
                tls = ServerTls(signed, self._context(chain), True, self._context(chain, cas))
                calling = self._context(chain, cas, is_server=False)
                try_handshake(tls.context, tuple(cas))
            except ssl.SSLError as error:
                raise BadFormat(str(error)) from None
        self.tls, self.calling = tls, calling
        # A certificate is valid no longer than its CA.
        ca_expires_at = x509.load_der_x509_certificate(cas[0]).not_valid_after_utc
        self._expires_at = min(chain[0].not_valid_after_utc, ca_expires_at).timestamp()
        self._renew_at = (time.time() + self._expires_at) / 2

    def drop_if_expired(self) -> bool:
        """Return to the self-signed certificate if the signed one has expired. Returns whether it had."""
        if time.time() < self._expires_at:
            return False
        self.tls, self.calling, self._renew_at, self._expires_at = self._self_signed, None, 0.0, math.inf
        return True

    def _context(self, chain: Sequence[x509.Certificate], trusted: Sequence[bytes] | None = None, *,
                 is_server: bool = True) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE if trusted is None else ssl.CERT_REQUIRED
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        if is_server:
            context.num_tickets = 0
        self._options.restrict(context)
        for certificate in trusted or ():
            context.load_verify_locations(cadata=certificate)
        with _in_memory(b"".join(each.public_bytes(keys.PEM) for each in chain)) as chain_path, \
                _in_memory(self._key_pem) as key_path:
            context.load_cert_chain(chain_path, key_path, self._password)
        return context


@contextmanager
def _in_memory(data: bytes) -> Iterator[str]:
    """Yield the path of an in-memory file with these bytes, because `ssl` loads keys only from paths."""
    with open(create_memory_file("tls"), "wb") as file:
        file.write(data)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"


def _certificates_in(flag: str, path: str, is_reload: bool) -> list[x509.Certificate]:
    data = read_pem(flag, path)
    # The parser skips an incomplete certificate. The others suffice to start, but must not replace a complete file.
    if is_reload and data.count(b"-----BEGIN ") > data.count(b"-----END "):
        raise InvalidArgument(f"the file of --{flag} is truncated", path=path)
    with keys.reading(f"--{flag}={path}"):
        return x509.load_pem_x509_certificates(data)
