"""Certificates that expire at a given time, made without another program, so that a simulation can make them too."""
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


class Dated(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def der(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.DER)


def dated(name: str, expires_at: int, issuer: Dated | None = None, *alternatives: x509.GeneralName,
          first_year: int = 1990, curve: type[ec.EllipticCurve] = ec.SECP256R1,
          usages: tuple[x509.ObjectIdentifier, ...] = ()) -> Dated:
    """Without an issuer it is that of a CA."""
    key = ec.generate_private_key(curve())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    builder = x509.CertificateBuilder(issuer.certificate.subject if issuer else subject, subject, key.public_key(), 1,
                                      datetime(first_year, 1, 1, tzinfo=UTC), datetime.fromtimestamp(expires_at, UTC))
    if alternatives:
        builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), False)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    return Dated(builder.add_extension(x509.BasicConstraints(issuer is None, None), True).sign(
        issuer.key if issuer else key, hashes.SHA256()), key)


def rpc_flags(directory: Path, own: Dated, *authorities: Dated) -> dict[str, str]:
    """Write the files, and return the flags that name them."""
    pem = serialization.Encoding.PEM
    files = {"rpc_certificate_file": own.certificate.public_bytes(pem),
             "rpc_ca_certificate_file": b"".join(one.certificate.public_bytes(pem) for one in authorities),
             "rpc_private_key_file": own.key.private_bytes(pem, serialization.PrivateFormat.PKCS8,
                                                           serialization.NoEncryption())}
    for flag, data in files.items():
        (directory / flag).touch(0o600)
        (directory / flag).write_bytes(data)
    return {flag: str(directory / flag) for flag in files}
