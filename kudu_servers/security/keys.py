"""RSA keys in the forms that Kudu stores and sends. Making or loading a private one takes tenths of a second."""
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from kudu_storage.errors import BadFormat

DER: Final = serialization.Encoding.DER
PEM: Final = serialization.Encoding.PEM
RSA_BITS_MIN: Final = 2048      # Kudu's own tests ask for less, which OpenSSL refuses by default


@contextmanager
def reading(what: str) -> Iterator[None]:
    """Turns all that the library raises for bad input into BadFormat."""
    try:
        yield
    except InvalidSignature:
        raise BadFormat(f"{what} has an invalid signature") from None
    except (ValueError, TypeError, KeyError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
            x509.UnsupportedGeneralNameType) as error:
        raise BadFormat(f"{what} cannot be used: {error}") from None


def new_key(bits: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, max(bits, RSA_BITS_MIN))


def private_der(key: rsa.RSAPrivateKey, password: bytes) -> bytes:
    """PKCS #1; with a password, encrypted PKCS #8."""
    if password:
        return key.private_bytes(DER, serialization.PrivateFormat.PKCS8,
                                 serialization.BestAvailableEncryption(password))
    return key.private_bytes(DER, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())


def private_key(der: bytes, password: bytes) -> rsa.RSAPrivateKey:
    """Load a private key, also one that was stored before a password was configured. Raises BadFormat."""
    with reading("a private key in the catalog (see --ipki_private_key_password_cmd, --tsk_private_key_password_cmd)"):
        try:
            key = serialization.load_der_private_key(der, None)
        except TypeError:       # it is encrypted
            key = serialization.load_der_private_key(der, password or None)
    if not isinstance(key, rsa.RSAPrivateKey):
        raise BadFormat("a private key in the catalog is not an RSA key")
    return key


def public_der(key: rsa.RSAPrivateKey) -> bytes:
    return key.public_key().public_bytes(DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def public_key(der: bytes) -> rsa.RSAPublicKey:
    """Raises BadFormat."""
    with reading("a token signing key"):
        key = serialization.load_der_public_key(der)
    if not isinstance(key, rsa.RSAPublicKey):
        raise BadFormat("a token signing key is not an RSA key")
    return key
