"""Kudu's signed tokens, and the rotation of their signing keys. Times are in Unix seconds. Opens nothing.

    key 1   | published | signs     | its tokens live on ... |
    key 2               | published | signs     | its tokens live on ... |

- A key is published one rotation before it signs, so that all servers know it by then. Only the first cannot be.
- A key outlives each token that it signs.
- The contents of a token are parsed only after its signature has been verified.
"""
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from google.protobuf.message import DecodeError

from kudu_servers.security import keys
from kudu_storage.common.protos import pb
from kudu_storage.errors import AuthenticationRefused
from kudu_storage.rpc.core.codes import RpcCode

_VERIFIED_KEPT: Final = 4096    # a client shows the same token with each write
_token = pb.TokenPB
_signed = pb.SignedTokenPB
_public = pb.TokenSigningPublicKeyPB
_private = pb.TokenSigningPrivateKeyPB


class TokenVerifier:
    """The public keys that a server knows. One thread at a time."""

    def __init__(self, now: Callable[[], float] = time.time) -> None:
        self._now = now
        self._keys: dict[int, tuple[RSAPublicKey, int]] = {}        # and when it expires
        self._contents = lru_cache(_VERIFIED_KEPT)(self._verify)    # what raises is not kept

    @property
    def latest(self) -> int:
        """The highest sequence number of a key, or -1 if there is none."""
        return max(self._keys, default=-1)

    def add(self, published: Iterable[pb.TokenSigningPublicKeyPB]) -> None:
        """Add TokenSigningPublicKeyPBs. A known sequence number keeps its key. Raises BadFormat."""
        self._keys.update({key.key_seq_num: (keys.public_key(key.rsa_key_der), key.expire_unix_epoch_seconds)
                           for key in published if key.key_seq_num not in self._keys})

    def read(self, signed: pb.SignedTokenPB, renew: RpcCode) -> pb.TokenPB:
        """The TokenPB of a SignedTokenPB, not to be changed.

        Raises AuthenticationRefused. Its code is `renew` where a new token would help.
        """
        if not (signed.token_data and signed.signature and signed.HasField("signing_key_seq_num")):
            raise AuthenticationRefused("invalid token", code=renew)
        number, now = signed.signing_key_seq_num, int(self._now())
        if number > self.latest:    # the next heartbeat may bring it
            raise AuthenticationRefused("token signed with unknown key", code=RpcCode.ERROR_UNAVAILABLE)
        if number not in self._keys or self._keys[number][1] < now:
            raise AuthenticationRefused("token signing key expired", code=renew)
        try:
            token: pb.TokenPB = self._contents(number, signed.token_data, signed.signature)
        except InvalidSignature:
            raise AuthenticationRefused("invalid token signature", code=renew) from None
        except DecodeError:
            raise AuthenticationRefused("invalid token", code=renew) from None
        if token.expire_unix_epoch_seconds < now:
            raise AuthenticationRefused("token expired", code=renew)
        if token.incompatible_features:
            raise AuthenticationRefused("token uses incompatible feature", code=RpcCode.FATAL_UNAUTHORIZED)
        return token

    def user_of(self, signed: pb.SignedTokenPB) -> str:
        """Return the user of an authentication token. Raises AuthenticationRefused."""
        token = self.read(signed, RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN)
        if not token.HasField("authn"):
            raise AuthenticationRefused("non-authentication token presented for authentication")
        return str(token.authn.username)

    def _verify(self, number: int, data: bytes, signature: bytes) -> Any:
        self._keys[number][0].verify(signature, data, PKCS1v15(), SHA256())
        return _token.FromString(data)


class SigningKey:
    """A token signing key (TSK), loaded from a TokenSigningPrivateKeyPB, which is slow. Raises BadFormat."""

    def __init__(self, stored: pb.TokenSigningPrivateKeyPB, password: bytes = b"") -> None:
        self.stored = stored
        self.number: int = stored.key_seq_num
        self.expires: int = stored.expire_unix_epoch_seconds
        self._key = keys.private_key(stored.rsa_key_der, password)
        self.published = _public(key_seq_num=self.number, expire_unix_epoch_seconds=self.expires,
                                 rsa_key_der=keys.public_der(self._key))

    @classmethod
    def new(cls, number: int, expires: int, bits: int = keys.RSA_BITS_MIN, password: bytes = b"") -> SigningKey:
        return cls(_private(key_seq_num=number, expire_unix_epoch_seconds=expires,
                            rsa_key_der=keys.private_der(keys.new_key(bits), password)), password)

    def sign(self, expires: int, **fields: Any) -> pb.SignedTokenPB:
        """Return a SignedTokenPB whose TokenPB has these fields."""
        data = _token(expire_unix_epoch_seconds=min(expires, self.expires), **fields).SerializeToString()
        return _signed(token_data=data, signature=self._key.sign(data, PKCS1v15(), SHA256()),
                       signing_key_seq_num=self.number)


@dataclass(frozen=True, slots=True)
class Rotation:
    """Kudu's key rotation schedule. Pure.

    It depends only on `expiries`, the keys' expiry times by sequence number, so every leader computes the same.
    `token_s` is the longest lifetime of a token.
    """

    rotation_s: int
    token_s: int

    def expiry_of_new(self, now: int) -> int:
        return now + 2 * self.rotation_s + self.token_s

    def needs_key(self, expiries: Mapping[int, int], now: int) -> bool:
        return not expiries or expiries[max(expiries)] - self.token_s - self.rotation_s <= now

    def signer(self, expiries: Mapping[int, int], now: int) -> int | None:
        """Return the key that signs now: the older of the last two until its period ends. None if all have expired."""
        last = sorted(number for number, expires in expiries.items() if expires > now)[-2:]
        if not last:
            return None
        return last[0] if now + self.token_s < expiries[last[0]] else last[-1]
