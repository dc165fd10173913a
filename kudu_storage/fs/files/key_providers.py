"""Key providers, which protect a server key with a key that is not in its directories. Opens nothing."""
import os
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from kudu_storage._native.base import unwrap_key, wrap_key
from kudu_storage.errors import InvalidArgument, WrongType

CLUSTER_KEY_BYTES: Final = 32
# The versions that are not those of a KMS.
DEFAULT_VERSION: Final = "encryptionkey@0"
CLUSTER_KEY_VERSION: Final = "kudu-storage:aes-key-wrap"
ROTATING_VERSION: Final = "kudu-storage:rotating"
_KEY_SOURCES: Final = "--encryption_key_file, --encryption_key_cmd or --encryption_key_provider=ranger-kms"
DEFAULT_PROVIDER_WARNING: Final = ("the default key provider protects nothing, because anyone who has the directories "
                                   f"can derive their key; try: {_KEY_SOURCES}")


class WrappedKey(NamedTuple):
    """A server key as an instance file stores it."""

    material: bytes
    iv: bytes
    version: str


class KeyProvider(Protocol):
    """The source of server keys. Its methods may block."""

    def generate(self) -> WrappedKey:
        """Return a new server key."""

    def unwrap(self, wrapped: WrappedKey) -> bytes | None:
        """Return a server key, or None if it is evidently not from this provider."""


class DefaultProvider:
    """Kudu's provider for tests, which stores each byte of the server key XORed with 42."""

    def generate(self) -> WrappedKey:
        return WrappedKey(os.urandom(16), os.urandom(16), DEFAULT_VERSION)

    def unwrap(self, wrapped: WrappedKey) -> bytes | None:
        return bytes(byte ^ 42 for byte in wrapped.material) if wrapped.version == DEFAULT_VERSION else None


class UnnamedProvider(DefaultProvider):
    """Stands for --encrypt_data_at_rest without a key source. It opens what the default provider has formatted."""

    def generate(self) -> WrappedKey:
        raise InvalidArgument("--encrypt_data_at_rest without a key source would protect nothing, because anyone who "
                              "has the directories could derive their key",
                              advice=f"{_KEY_SOURCES}; or, for tests, --encryption_key_provider=default")


@dataclass(frozen=True, slots=True)
class ClusterKey:
    """Wraps server keys with the user's own key. AES Key Wrap is authenticated, so it recognizes a wrong one."""

    secret: bytes = field(repr=False)

    def __post_init__(self) -> None:
        if not isinstance(self.secret, bytes):
            raise WrongType(f"key must be bytes, not {type(self.secret).__name__}",
                            advice="kudu_storage.keys.read_key_file(path)")
        if len(self.secret) != CLUSTER_KEY_BYTES:
            raise InvalidArgument(f"key must have {CLUSTER_KEY_BYTES} bytes, not {len(self.secret)}",
                                  advice=f"secrets.token_bytes({CLUSTER_KEY_BYTES}) for a new key")

    def generate(self) -> WrappedKey:
        return WrappedKey(wrap_key(self.secret, os.urandom(CLUSTER_KEY_BYTES)), b"", CLUSTER_KEY_VERSION)

    def unwrap(self, wrapped: WrappedKey) -> bytes | None:
        return unwrap_key(self.secret, wrapped.material) if wrapped.version == CLUSTER_KEY_VERSION else None


def provider_of(key: bytes | None) -> KeyProvider | None:
    """Return the provider for an argument `key`. Raises InvalidArgument."""
    return None if key is None else ClusterKey(key)
