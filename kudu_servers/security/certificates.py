"""Certificates as Kudu makes them: a server's user is the subject's UID, its principal an extension. Opens nothing.

- The CA signs a request only for the user and the principal as which its sender has authenticated.
- Only the key and the host names are copied from a request, so no server can ask to be a CA.
"""
import datetime
from collections.abc import Sequence
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kudu_servers.security import keys
from kudu_storage.common.limits import KIB
from kudu_storage.errors import AuthenticationRefused, BadFormat
from kudu_storage.rpc.negotiation import Identity

type Key = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
type _Extensions = list[tuple[x509.ExtensionType, bool]]      # and whether it is critical
REQUEST_BYTES_MAX: Final = 16 * KIB
CA_NAME: Final = "kudu-ipki-ca"
LIFE_S_MAX: Final = 5000 * 365 * 86_400     # the dates of X.509 end with the year 9999
_PRINCIPAL: Final = x509.ObjectIdentifier("2.25.243346677289068076843480765133256509912")
_UTF8_STRING: Final = b"\x0c"
_SELF_SIGNED_S: Final = 10 * 365 * 86_400
# The issuer's clock may be ahead. A CA made at such a time would otherwise be useless until that time.
_VALID_FROM: Final = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)


def server_key(rsa_bits: int = 0) -> Key:
    """Generate a P-256 key, which takes under a millisecond, or an RSA key if a size that OpenSSL accepts is given."""
    return keys.new_key(rsa_bits) if rsa_bits >= keys.RSA_BITS_MIN else ec.generate_private_key(ec.SECP256R1())


def signing_request(key: Key, identity: Identity, host: str) -> bytes:
    """Return a certificate signing request (CSR) in DER format."""
    builder = x509.CertificateSigningRequestBuilder(_subject(identity))
    for extension, critical in _of_server(identity, [host]):
        builder = builder.add_extension(extension, critical)
    return builder.sign(key, SHA256()).public_bytes(keys.DER)


def self_signed(key: Key, identity: Identity, host: str) -> x509.Certificate:
    """Return the self-signed certificate that a server presents until a master has signed its request."""
    name = _subject(identity)
    return _issue(name, key.public_key(), name, key, _SELF_SIGNED_S, _of_server(identity, [host]))


def identity_in(der: bytes) -> Identity:
    """Return the identity in a verified certificate. Raises AuthenticationRefused."""
    try:
        with keys.reading("the client's certificate"):
            return _identity(x509.load_der_x509_certificate(der))
    except BadFormat as error:
        raise AuthenticationRefused(error.detail) from None


class CertificateAuthority:
    """The cluster's CA, loaded from the two fields of a SysCertAuthorityEntryPB, which is slow. Raises BadFormat."""

    def __init__(self, private_key: bytes, certificate: bytes, password: bytes = b"") -> None:
        self.private_key, self.certificate = private_key, certificate
        self._key = keys.private_key(private_key, password)
        with keys.reading("the CA's certificate"):
            parsed = x509.load_der_x509_certificate(certificate)
            self._name, self.expires_at = parsed.subject, parsed.not_valid_after_utc

    @classmethod
    def new(cls, life_s: int, bits: int = keys.RSA_BITS_MIN, password: bytes = b"", common_name: str = CA_NAME
            ) -> CertificateAuthority:
        key, name = keys.new_key(bits), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
        certificate = _issue(name, key.public_key(), name, key, life_s, _of_role(is_ca=True))
        return cls(keys.private_der(key, password), certificate.public_bytes(keys.DER), password)

    def sign_authority(self, subject: CertificateAuthority, life_s: int) -> bytes:
        """Return a CA certificate in DER for the name and key of `subject`, which may be this CA."""
        return _issue(subject._name, subject._key.public_key(), self._name, self._key, life_s,
                      _of_role(is_ca=True)).public_bytes(keys.DER)

    def sign(self, request_der: bytes, sender: Identity, life_s: int) -> bytes:
        """Sign a CSR, and return the certificate in DER. Raises BadFormat or AuthenticationRefused."""
        if len(request_der) > REQUEST_BYTES_MAX:
            raise BadFormat(f"the CSR is larger than the limit of {REQUEST_BYTES_MAX} bytes")
        with keys.reading("the CSR"):
            request = x509.load_der_x509_csr(request_der)
            if not request.is_signature_valid:
                raise ValueError("it is not signed by its own key")
            asked = _identity(request)
            if (asked.user, asked.principal) != (sender.user, sender.principal):
                raise AuthenticationRefused(f"the CSR names user {asked.user!r} and principal {asked.principal!r}, but "
                                            f"comes from {sender.user!r} and {sender.principal!r}")
            hosts = [host for each in request.extensions if isinstance(each.value, x509.SubjectAlternativeName)
                     for host in each.value.get_values_for_type(x509.DNSName)]
            return _issue(_subject(sender), request.public_key(), self._name, self._key, life_s,
                          _of_server(sender, hosts)).public_bytes(keys.DER)


def _issue(subject: x509.Name, public: Any, issuer: x509.Name, key: Key, life_s: int, extensions: _Extensions
           ) -> x509.Certificate:
    now, life_s = datetime.datetime.now(datetime.UTC), min(life_s, LIFE_S_MAX)
    builder = x509.CertificateBuilder().subject_name(subject).public_key(public).issuer_name(issuer) \
        .serial_number(x509.random_serial_number()) \
        .not_valid_before(min(now, _VALID_FROM)).not_valid_after(now + datetime.timedelta(seconds=life_s))
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical)
    return builder.sign(key, SHA256())


def _subject(identity: Identity) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.USER_ID, identity.user)])


def _of_role(*, is_ca: bool) -> _Extensions:
    usage = x509.KeyUsage(digital_signature=not is_ca, key_encipherment=not is_ca, key_cert_sign=is_ca, crl_sign=False,
                          content_commitment=False, data_encipherment=False, key_agreement=False, encipher_only=False,
                          decipher_only=False)
    return [(usage, True), (x509.BasicConstraints(is_ca, None), True)]


def _of_server(identity: Identity, hosts: Sequence[str]) -> _Extensions:
    extensions = _of_role(is_ca=False)
    extensions.append((x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), True))
    if names := [x509.DNSName(host) for host in hosts if host and host.isascii()]:
        extensions.append((x509.SubjectAlternativeName(names), False))
    if identity.principal:
        extensions.append((x509.UnrecognizedExtension(_PRINCIPAL, _utf8_string(identity.principal.encode())), False))
    return extensions


def _identity(signed: x509.Certificate | x509.CertificateSigningRequest) -> Identity:
    """Return the user and principal of a certificate or CSR. Raises ValueError."""
    users = signed.subject.get_attributes_for_oid(NameOID.USER_ID)
    if len(users) != 1:
        raise ValueError("its subject must have exactly one userId")
    der = next((each.value.value for each in signed.extensions if each.oid == _PRINCIPAL), _utf8_string(b""))
    for head_bytes in (2, 3, 4):
        if _utf8_string(der[head_bytes:]) == der:
            return Identity(str(users[0].value), "certificate", der[head_bytes:].decode())
    raise ValueError("its principal is not a UTF8String")


def _utf8_string(text: bytes) -> bytes:
    """Encode a UTF8String in DER."""
    length = len(text).to_bytes(max(1, (len(text).bit_length() + 7) // 8), "big")
    return _UTF8_STRING + (length if len(text) < 0x80 else bytes((0x80 | len(length),)) + length) + text
