"""Decodes PEM certificates, and reads their names, validity and TLS channel bindings (RFC 5929). Pure."""
import binascii
import hashlib
import re
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from kudu_storage.errors import BadFrame, InvalidArgument

_PEM: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----(.*?)-----END ", re.DOTALL)
_SEQUENCE: Final = 0x30
_OBJECT_ID: Final = 0x06
_INTEGER, _VERSION, _UTC_TIME, _GENERALIZED_TIME = 0x02, 0xA0, 0x17, 0x18
_EXTENSIONS, _DNS_NAME, _URI = 0xA3, 0x82, 0x86
_COMMON_NAME: Final = bytes.fromhex("550403")        # 2.5.4.3
_ALTERNATIVE_NAMES: Final = bytes.fromhex("551d11")  # 2.5.29.17
_RSA: Final = bytes.fromhex("2a864886f70d0101")      # 1.2.840.113549.1.1
_ECDSA: Final = bytes.fromhex("2a8648ce3d04")        # 1.2.840.10045.4
# The hash of a certificate's signature, by its algorithm. For MD5 and SHA-1 RFC 5929 wants SHA-256.
_HASHES: Final = {
    _RSA + b"\x04": "sha256", _RSA + b"\x05": "sha256",
    _RSA + b"\x0b": "sha256", _RSA + b"\x0c": "sha384", _RSA + b"\x0d": "sha512", _RSA + b"\x0e": "sha224",
    _ECDSA + b"\x01": "sha256",
    _ECDSA + b"\x03\x01": "sha224", _ECDSA + b"\x03\x02": "sha256",
    _ECDSA + b"\x03\x03": "sha384", _ECDSA + b"\x03\x04": "sha512",
}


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
    start, end = _element(certificate, 0, len(certificate), _SEQUENCE)
    _, tbs_end = _element(certificate, start, end, _SEQUENCE)
    algorithm, algorithm_end = _element(certificate, tbs_end, end, _SEQUENCE)
    first, last = _element(certificate, algorithm, algorithm_end, _OBJECT_ID)
    name = _HASHES.get(certificate[first:last])
    if name is None:
        raise BadFrame("cannot compute TLS channel bindings: the certificate's signature algorithm "
                       f"{certificate[first:last].hex()} is not supported")
    return hashlib.new(name, certificate).digest()


def validity_of(certificate: bytes) -> Validity:
    """Read the leading fields of a DER certificate (RFC 5280, section 4.1). Raises BadFrame."""
    at, end = _element(certificate, *_element(certificate, 0, len(certificate), _SEQUENCE), _SEQUENCE)
    fields = []
    for tag in (_VERSION, _INTEGER, *[_SEQUENCE] * 4):
        if tag != _VERSION or certificate[at:at + 1] == bytes([_VERSION]):      # version 1 has no such field
            start, at = _element(certificate, at, end, tag)
            fields.append(certificate[start:at])
    issuer, period, subject = fields[-3:]
    at, not_before = _time(period, 0)
    _, not_after = _time(period, at)
    return Validity(issuer, subject, not_after, not_before)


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
    names = [value for _, group in _elements(validity_of(certificate).subject) for _, attribute in _elements(group)
             for value in _value_of(attribute, _COMMON_NAME)]
    first, end = _element(certificate, *_element(certificate, 0, len(certificate), _SEQUENCE), _SEQUENCE)
    for _, extensions in _elements(dict(_elements(certificate[first:end])).get(_EXTENSIONS, b"")):
        for _, extension in _elements(extensions):
            names += [name for value in _value_of(extension, _ALTERNATIVE_NAMES) for _, sequence in _elements(value)
                      for tag, name in _elements(sequence) if tag in (_DNS_NAME, _URI)]
    return tuple(dict.fromkeys(name.decode(errors="replace") for name in names))


def _value_of(data: bytes, object_id: bytes) -> list[bytes]:
    """Return the contents of the last element if the first is this object id, and otherwise nothing."""
    elements = list(_elements(data))
    return [elements[-1][1]] if elements[:1] == [(_OBJECT_ID, object_id)] else []


def _elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the contents of each DER element in `data`."""
    at = 0
    while at < len(data):
        tag = data[at]
        start, at = _element(data, at, len(data), tag)
        yield tag, data[start:at]


def _time(data: bytes, at: int) -> tuple[int, int]:
    """Return the end of the DER time at `at`, and its value as a Unix time."""
    has_century = data[at:at + 1] == bytes([_GENERALIZED_TIME])
    start, end = _element(data, at, len(data), _GENERALIZED_TIME if has_century else _UTC_TIME)
    century = b"" if has_century else b"19" if data[start:start + 1] >= b"5" else b"20"
    try:
        text = (century + data[start:end]).decode("ascii")
        return end, int(datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp())
    except (ValueError, OverflowError):
        raise BadFrame("the certificate's period of validity is malformed") from None


def _element(data: bytes, at: int, end: int, tag: int) -> tuple[int, int]:
    """Return the start and end of the contents of the DER element at `at`. Raises BadFrame if it is invalid."""
    if at + 2 <= end and data[at] == tag:
        size, at = data[at + 1], at + 2
        if size & 0x80:
            length_end = at + (size & 0x7F)
            size = int.from_bytes(data[at:length_end], "big") if at < length_end <= min(end, at + 4) else end
            at = length_end
        if size <= end - at:
            return at, at + size
    raise BadFrame("the certificate is not valid DER")
