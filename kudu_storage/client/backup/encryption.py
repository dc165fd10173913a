"""Encrypts the files of a backup as a server encrypts its own (docs/formats/encryption.md).

- Each backup has a key of its own, in the role of a server key. The provider wraps it, and the manifest holds it.
- The manifest has a checksum that needs no key, and an HMAC that does. So a corrupt one is told from a wrong key, which
  a KMS does not report.
"""
import base64
import hmac
import io
import json
from dataclasses import dataclass, field
from typing import Any, BinaryIO, Final

from kudu_storage._native.base import HEADER_BYTES, FileCipher, ServerKey
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.backup.manifest import checksum_of
from kudu_storage.client.backup.snapshots import Snapshot
from kudu_storage.errors import BadChecksum, BadFormat, ClusterError, InvalidArgument, MissingKey, WrongKey
from kudu_storage.fs.files.key_providers import CLUSTER_KEY_VERSION, KeyProvider, WrappedKey

_VERSION: Final = 2     # of the manifest, so that earlier releases refuse it as a newer one
_KEY_BYTES: Final = (16, 24, 32)
KEY_SOURCES: Final = "--encryption_key_file, --encryption_key_cmd or the argument key"


@dataclass(frozen=True, slots=True)
class BackupKey:
    """The key of one backup."""

    wrapped: WrappedKey
    secret: bytes = field(repr=False)

    def new_file(self) -> tuple[bytes, FileCipher]:
        """Return the header and the cipher of a new file."""
        return ServerKey(self.secret).new_file()

    def encrypt(self, contents: bytes) -> bytes:
        header, cipher = self.new_file()
        return header + cipher.apply(contents, HEADER_BYTES)

    def decrypt(self, stored: bytes) -> bytes:
        """Return the contents of a file. Raises BadFormat."""
        return ServerKey(self.secret).cipher_of(stored).apply(memoryview(stored)[HEADER_BYTES:], HEADER_BYTES)

    def decrypting(self, file: BinaryIO, path: str) -> io.RawIOBase:
        """Return the contents of an open file, as a file. Raises BadFormat or OSError."""
        return _Decrypted(file, ServerKey(self.secret).cipher_of(file.read(HEADER_BYTES), path))

    def seal(self, manifest: bytes) -> bytes:
        """Return the file that holds a manifest and this key."""
        stored = self.encrypt(manifest)
        fields = {"key": self.wrapped.material.hex(), "key_iv": self.wrapped.iv.hex(),
                  "key_version": self.wrapped.version, "contents": base64.b64encode(stored).decode(),
                  "hmac": self.signature(stored)}
        return json.dumps({"version": _VERSION, "crc32c": checksum_of(fields), "manifest": fields}, indent=2).encode()

    def signature(self, stored: bytes) -> str:
        return hmac.new(hmac.digest(self.secret, b"manifest", "sha256"), stored, "sha256").hexdigest()


class Keys:
    """The keys of backups under one provider, or under none. Its methods may block."""

    def __init__(self, provider: KeyProvider | None = None) -> None:
        self._provider = provider
        self._unwrapped: dict[WrappedKey, BackupKey] = {}

    @property
    def are_given(self) -> bool:
        return self._provider is not None

    def new_key(self) -> BackupKey | None:
        """Return the key for a new backup, or None if it is not to be encrypted. Raises MissingKey."""
        return None if self._provider is None else self._unwrap(self._provider.generate())

    def unseal(self, contents: bytes) -> tuple[bytes, BackupKey | None]:
        """Return the manifest in a file, and its backup's key if it has one. Raises CorruptionError or MissingKey."""
        try:
            found = json.loads(contents)
            if found["version"] != _VERSION:
                return contents, None
            fields = found["manifest"]
            is_intact = found["crc32c"] == checksum_of(fields)
            wrapped = WrappedKey(bytes.fromhex(fields["key"]), bytes.fromhex(fields["key_iv"]),
                                 str(fields["key_version"]))
            stored, signature = base64.b64decode(fields["contents"]), fields["hmac"]
        except (ValueError, LookupError, TypeError, RecursionError) as error:
            raise BadFormat(f"this is not the manifest of a backup: {type(error).__name__}: {error}") from None
        if not is_intact:
            raise BadChecksum("the manifest does not match its checksum")
        key = self._unwrapped.get(wrapped) or self._unwrap(wrapped)
        if key.signature(stored) != signature:      # The checksum has matched, so the key is wrong.
            raise _wrong_key(wrapped)
        self._unwrapped[wrapped] = key
        return key.decrypt(stored), key

    def _unwrap(self, wrapped: WrappedKey) -> BackupKey:
        if self._provider is None:
            raise MissingKey("the backup is encrypted, and no key was given", advice=_source_of(wrapped))
        if (secret := self._provider.unwrap(wrapped)) is None or len(secret) not in _KEY_BYTES:
            raise _wrong_key(wrapped)
        return BackupKey(wrapped, secret)


NO_KEYS: Final = Keys()


def _wrong_key(wrapped: WrappedKey) -> WrongKey:
    return WrongKey("the backup was encrypted with another key than the given one", advice=_source_of(wrapped))


def _source_of(wrapped: WrappedKey) -> str:
    if wrapped.version == CLUSTER_KEY_VERSION:
        return f"its key, in {KEY_SOURCES}"
    return f"--encryption_key_provider=ranger-kms with the KMS that has {wrapped.version!r:.100}"


class _Decrypted(io.RawIOBase):
    """The contents of an encrypted file, whose header has been read."""

    def __init__(self, file: BinaryIO, cipher: FileCipher) -> None:
        self._file, self._cipher = file, cipher

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        return self._file.seek(offset + HEADER_BYTES * (whence == io.SEEK_SET), whence) - HEADER_BYTES

    def readinto(self, buffer: Any) -> int:
        offset = self._file.tell()
        data = self._cipher.apply(self._file.read(len(buffer)), offset)
        buffer[:len(data)] = data
        return len(data)


# -- refusing plaintext ------------------------------------------------------------------------------------------------
# Keeps a backup from taking rows out of their encryption unasked.
_FLAG_TIMEOUT_S: Final = 2.0


async def has_encryption_flag(snapshot: Snapshot) -> bool:
    """Return whether a server of the table is known to encrypt its files. Only superusers see its flags."""
    for server in [server for tablet in snapshot.tablets[:1] for server in tablet.replicas]:
        try:
            flags = await SingleServer(snapshot.cluster.servers, server.address, _FLAG_TIMEOUT_S).flags(
                names=["encrypt_data_at_rest"])
        except ClusterError:
            return False
        if any(flag.value == "true" for flag in flags):
            return True
    return False


def plaintext_refusal(why: str) -> InvalidArgument:
    return InvalidArgument(f"the backup would not be encrypted, but {why}", advice=(
        f"a key in {KEY_SOURCES}, with --full to begin a chain; or --allow_plaintext, or allow_plaintext=True"))
