"""Decodes PEM certificates, and reads their names, validity and TLS channel bindings (RFC 5929). Pure."""
import binascii
import hashlib
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

lazy from cryptography import x509
lazy from cryptography.exceptions import UnsupportedAlgorithm

from kudu_storage.errors import BadFrame, InvalidArgument

_PEM: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----(.*?)-----END ", re.DOTALL)


class Validity(NamedTuple):
    """A certificate's names in DER, and the Unix times between which it is valid."""

    issuer: bytes
    subject: bytes
    expires_at: int
    starts_at: int


def certificates_of(pem: str | bytes) -> tuple[bytes, ...]:
    """Return all certificates in a PEM text, in DER. Raises InvalidArgument if there is none, or one is truncated."""
    if not isinstance(pem, (str, bytes)):
        raise InvalidArgument(f"a certificate must be a PEM string, not {type(pem).__name__}")
    data = pem.encode("utf-8", "replace") if isinstance(pem, str) else pem
    bodies = _PEM.findall(data)
    if not bodies or data.count(b"-----BEGIN ") != data.count(b"-----END "):
        raise InvalidArgument("the text contains no complete PEM certificate", advice="pass the certificate's text, "
                              "not the name of its file; it begins with -----BEGIN CERTIFICATE-----")
    try:
        return tuple(binascii.a2b_base64(b"".join(body.split()), strict_mode=True) for body in bodies)
    except binascii.Error as error:
        raise InvalidArgument(f"the PEM certificate is not valid base64: {error}") from None


def end_point_binding(certificate: bytes) -> bytes:
    """Return the channel binding by which Kerberos authenticates a certificate (tls-server-end-point, RFC 5929)."""
    with _parsed(certificate) as parsed:
        algorithm = parsed.signature_hash_algorithm
    if algorithm is None:
        raise BadFrame("cannot compute TLS channel bindings: the certificate's signature algorithm has no hash")
    return hashlib.new("sha256" if algorithm.name in ("md5", "sha1") else algorithm.name, certificate).digest()


def validity_of(certificate: bytes) -> Validity:
    """Read a DER certificate. Raises BadFrame."""
    with _parsed(certificate) as parsed:
        return Validity(parsed.issuer.public_bytes(), parsed.subject.public_bytes(),
                        int(parsed.not_valid_after_utc.timestamp()), int(parsed.not_valid_before_utc.timestamp()))


def issuers_of(chain: Sequence[bytes], authorities: Sequence[bytes]) -> list[bytes]:
    """Return the CAs on which a chain depends. A bundle may also hold unrelated ones, and older copies of these."""
    latest: dict[bytes, tuple[Validity, bytes]] = {}
    for validity, der in sorted(((validity_of(der), der) for der in authorities), key=lambda one: one[0].expires_at):
        latest[validity.subject] = validity, der
    found, wanted = [], [validity_of(der).issuer for der in chain]
    while wanted:
        if (issuer := latest.pop(wanted.pop(), None)) is not None:
            found.append(issuer[1])
            wanted.append(issuer[0].issuer)
    return found


def names_of(certificate: bytes) -> tuple[str, ...]:
    """Return a DER certificate's common names, and the DNS names and URIs among its alternative names. Raises BadFrame.
    """
    with _parsed(certificate) as parsed:
        names = [str(one.value) for one in parsed.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
        names += [name.value for one in parsed.extensions if isinstance(one.value, x509.SubjectAlternativeName)
                  for name in one.value if isinstance(name, (x509.DNSName, x509.UniformResourceIdentifier))]
    return tuple(dict.fromkeys(names))


@contextmanager
def _parsed(certificate: bytes) -> Iterator[x509.Certificate]:
    """The library decodes a field when it is read, so the block's errors are the certificate's too."""
    try:
        yield x509.load_der_x509_certificate(certificate)
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
            x509.UnsupportedGeneralNameType) as error:
        raise BadFrame(f"the certificate cannot be read: {error}") from None
