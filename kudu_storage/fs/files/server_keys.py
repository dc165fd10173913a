"""The server keys that this process has unwrapped, and which of them applies to a directory.

- A directory is encrypted if its instance file holds a key. Code that opens directories calls unlock(), and from then
  on the readers and writers of their files find the key by path.
- unlock() asks for the key each time, so that a wrong or missing one fails whatever the process has opened before.
- An unlocked directory stays encrypted, under each of its names, while its instance file is missing or unreadable.
- A process that has unlocked nothing does no I/O to learn that a new file is not encrypted.

Keys are kept until the process ends, and a forked child inherits them. Thread-safe. Does blocking I/O.
"""
import contextlib
import itertools
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import HEADER_BYTES, ServerKey
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    BadFormat,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    MissingKey,
    Unsupported,
    WrongKey,
)
from kudu_storage.fs.files.key_providers import (
    CLUSTER_KEY_VERSION,
    DEFAULT_VERSION,
    ROTATING_VERSION,
    ClusterKey,
    DefaultProvider,
    KeyProvider,
    WrappedKey,
)
from kudu_storage.fs.files.layout import ARCHIVED_KEYS, CONSENSUS_META, INSTANCE, LOG_INSTANCE, TABLET_META, WALS
from kudu_storage.fs.files.pb_records import RecordReader, as_text, parse_message
from kudu_storage.fs.files.presence import is_file

# The directories of a root that hold encrypted files.
ENCRYPTED_DIRECTORIES: Final = (WALS, TABLET_META, CONSENSUS_META, "data", "snapshots")
# The content of these files begins with "kudu", which shows whether a key decrypts them.
_SAMPLES: Final = (f"{TABLET_META}/*", f"{CONSENSUS_META}/*", "data/*.metadata", f"{WALS}/*/wal-*", "wal-*")
_SAMPLES_MAX: Final = 16
_INSTANCE_BYTES_MAX: Final = 1 * MIB


class DirectoryKey(NamedTuple):
    """A directory's server key, as it is stored and unwrapped."""

    wrapped: WrappedKey
    server_key: ServerKey


class _KnownKey(KeyProvider):
    """Provides one server key again."""

    def __init__(self, wrapped: WrappedKey) -> None:
        self._wrapped = wrapped

    def generate(self) -> WrappedKey:
        return self._wrapped

    def unwrap(self, wrapped: WrappedKey) -> bytes | None:
        return _secrets[wrapped] if wrapped == self._wrapped else None


class _Offer(NamedTuple):
    provider: KeyProvider | None
    instance_file: str | None


_unwrapped: Final[dict[WrappedKey, DirectoryKey]] = {}
_secrets: Final[dict[WrappedKey, bytes]] = {}
_unlocked: Final[dict[str, DirectoryKey]] = {}      # by _resolved() of the instance file
_offers: Final[list[_Offer]] = []


@contextlib.contextmanager
def offered(provider: KeyProvider | None, instance_file: str | None = None) -> Iterator[None]:
    """Within the block, all threads try `provider` on encrypted directories for which they were given no key.

    `instance_file` holds the server key of files that were taken out of their directories.
    """
    _offers.append(offer := _Offer(provider, instance_file))
    try:
        yield
    finally:
        _offers.remove(offer)


def unlock(instance_files: Iterable[str | os.PathLike[str]], provider: KeyProvider | None, *,
           file_key_bytes: int = 0) -> DirectoryKey | None:
    """Unwrap the key of one server's roots, or of one log. Returns None if they are not encrypted, or not formatted.

    Raises:
        MissingKey, WrongKey: The directories are encrypted, and `provider` does not have their key.
        InvalidArgument: There is a provider, but the directories are not encrypted.
        BadFormat: The instance files have different keys.
    """
    paths = [os.path.abspath(path) for path in instance_files]
    stored: dict[str, WrappedKey | None] = {}
    unreadable: KuduStorageError | None = None
    for path in paths:
        try:
            stored[path] = read_wrapped_key(path)
        except FileNotFoundError:
            continue
        except Unsupported:
            raise
        except KuduStorageError as error:
            unreadable = error
    if unreadable is not None and not stored:
        if provider is not None:
            raise unreadable
        return None
    wrapped = _common_key(stored)
    if wrapped is None:
        if stored and provider is not None:
            raise not_encrypted(os.path.dirname(next(iter(stored))))
        for path in paths:
            _unlocked.pop(_resolved(path), None)
        return None
    key = _unwrap(wrapped, provider, list(stored), file_key_bytes)
    _unlocked.update(dict.fromkeys(map(_resolved, paths), key))
    return key


def find_key(directory: str | os.PathLike[str]) -> DirectoryKey | None:
    """Return the key of a directory's files, or None if they are not encrypted. Raises MissingKey or WrongKey."""
    return _key_in(instance_file_of(directory))


def provider_for_open(directory: str | os.PathLike[str]) -> KeyProvider | None:
    """Return what unlocks a directory again that this process has open, or None if it is not encrypted."""
    return None if (key := key_for_writing(directory)) is None else _KnownKey(key.wrapped)


def key_for_reading(directory: str | os.PathLike[str]) -> DirectoryKey | None:
    """Like find_key(), but falls back on the instance file that was offered, and on the keys of an archive."""
    return next(keys_for_reading(directory), None)


def keys_for_reading(directory: str | os.PathLike[str]) -> Iterator[DirectoryKey]:
    """Yield the keys that a directory's files may have. Only an archive has several, one for each key rotation.

    Raises MissingKey or WrongKey at the end, if a further key cannot be unwrapped.
    """
    named = (_key_in(offer.instance_file) for offer in tuple(_offers) if offer.instance_file)
    if key := find_key(directory) or next(named, None):
        yield key
        return
    locked: MissingKey | None = None
    for path in sorted(Path(directory, ARCHIVED_KEYS).glob("[0-9a-f]" * 64)):
        try:
            yield from filter(None, [_key_in(str(path))])
        except MissingKey as error:
            locked = error
    if locked is not None:
        raise type(locked)("the archived segments need a key that was not given", path=os.fspath(directory),
                           advice="each key that the log has had since the backup; the earlier ones go into "
                                  "--old_encryption_key_file of `replay`, --from_encryption_key_file of `wal repair`, "
                                  "or the argument old_keys")


def key_for_writing(directory: str | os.PathLike[str]) -> DirectoryKey | None:
    """Like find_key(), for a directory that was opened before."""
    return find_key(directory) if _unlocked else None


def instance_file_of(directory: str | os.PathLike[str]) -> str:
    """Return the path of the instance file that applies to a directory. It need not exist."""
    path = os.path.abspath(directory)
    parent, name = os.path.split(path)
    own = os.path.join(path, LOG_INSTANCE)
    of_root = [os.path.join(parent, INSTANCE)] if name in ENCRYPTED_DIRECTORIES and not os.path.exists(own) else []
    if os.path.basename(parent) == WALS:        # A root may be named "wals", and a log may be named "data".
        files = [*of_root, os.path.join(os.path.dirname(parent), INSTANCE)]
        return next((file for file in files if os.path.isfile(file) or _resolved(file) in _unlocked), own)
    return of_root[0] if of_root else own


def read_wrapped_key(instance_file: str) -> WrappedKey | None:
    """Return the key in an instance file. Raises FileNotFoundError, DiskError, CorruptionError or Unsupported."""
    try:
        with open(instance_file, "rb") as file:
            reader = RecordReader(file.read(_INSTANCE_BYTES_MAX), instance_file)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise DiskError(f"cannot read the file: {error.strerror}", path=instance_file) from error
    reader.record()     # the description of the type
    return wrapped_key_in(parse_message(pb.InstanceMetadataPB, reader.record(), instance_file), instance_file)


def wrapped_key_in(instance: pb.InstanceMetadataPB, path: str) -> WrappedKey | None:
    """Return the key in the message of the instance file `path`. Raises BadFormat or Unsupported."""
    if instance.tenants:
        raise Unsupported("the server's files are encrypted with the keys of tenants (--enable_multi_tenancy)",
                          path=path, advice="Apache Kudu's own kudu tool")
    if not (instance.server_key or instance.server_key_iv or instance.server_key_version):
        return None
    try:
        return WrappedKey(bytes.fromhex(as_text(instance.server_key)), bytes.fromhex(as_text(instance.server_key_iv)),
                          as_text(instance.server_key_version))
    except ValueError:
        raise BadFormat("the server key or its IV is not hexadecimal", path=path) from None


def not_encrypted(directory: str) -> InvalidArgument:
    return InvalidArgument("encryption was requested, but this directory was created without it", path=directory,
                           advice="a new directory; existing files cannot be encrypted in place")


def _resolved(instance_file: str) -> str:
    """Resolve the symbolic links in a file's directory. That needs neither the file nor a descriptor."""
    directory, name = os.path.split(instance_file)
    return os.path.join(os.path.realpath(directory), name)


def _key_in(instance_file: str) -> DirectoryKey | None:
    resolved = _resolved(instance_file)
    try:
        wrapped = _common_key({instance_file: read_wrapped_key(instance_file)})
    except (Unsupported, MissingKey):
        raise
    except (FileNotFoundError, KuduStorageError):
        return _unlocked.get(resolved)     # An unlocked directory stays encrypted.
    if wrapped is None:
        _unlocked.pop(resolved, None)
        return None
    try:
        key = _unlocked[resolved] = _unwrapped.get(wrapped) or _unwrap(wrapped, None, [instance_file], 0)
    except MissingKey as error:
        if resolved not in _unlocked:
            raise
        raise type(error)("the directory's key was rotated or replaced since this process opened it",
                          path=error.path, advice="open it again with its current key") from error
    return key


def _common_key(stored: dict[str, WrappedKey | None]) -> WrappedKey | None:
    for path, wrapped in stored.items():
        if wrapped is not None and wrapped.version == ROTATING_VERSION:
            raise MissingKey("a rotation of this directory's key has not finished", path=os.path.dirname(path),
                             advice="run kudu-storage fs rotate_key again if it was interrupted")
    for (first, one), (second, other) in itertools.pairwise(stored.items()):
        if one != other:
            raise BadFormat(f"the instance file does not have the same encryption key as {first}", path=second,
                            advice="directories that all belong to one server")
    return next(iter(stored.values()), None)


def _unwrap(wrapped: WrappedKey, provider: KeyProvider | None, instance_files: Sequence[str],
            file_key_bytes: int) -> DirectoryKey:
    roots = [Path(path).parent for path in instance_files]
    providers = [provider] if provider is not None else \
        [*(offer.provider for offer in tuple(_offers) if offer.provider is not None), DefaultProvider()]
    for candidate in providers:
        secret = candidate.unwrap(wrapped)
        if secret is not None and len(secret) in (16, 24, 32):
            key = DirectoryKey(wrapped, ServerKey(secret, file_key_bytes))
            # A KMS responds with other bytes, and no error, if it has another cluster key of that name.
            if wrapped.version in (DEFAULT_VERSION, CLUSTER_KEY_VERSION) or decrypts(key.server_key, roots):
                if file_key_bytes or wrapped not in _unwrapped:
                    _secrets[wrapped], _unwrapped[wrapped] = secret, key
                return key
    advice = {
        DEFAULT_VERSION: "no key, since it uses the default key provider; kudu-storage fs rotate_key changes that",
        CLUSTER_KEY_VERSION: "its key, in --encryption_key_file, --encryption_key_cmd or the argument key",
    }.get(wrapped.version, f"--encryption_key_provider=ranger-kms with the KMS that has {wrapped.version!r:.100}")
    if all(isinstance(candidate, DefaultProvider) for candidate in providers):
        raise MissingKey("the directory is encrypted, and no key was given", path=str(roots[0]), advice=advice)
    raise WrongKey("the directory was encrypted with another key than the given one", path=str(roots[0]), advice=advice)


def samples_in(roots: Sequence[Path]) -> Iterator[Path]:
    """Yield a few of the files that are encrypted if the roots are."""
    paths = (path for pattern in _SAMPLES for root in roots for path in root.glob(pattern))
    return itertools.islice(filter(is_file, paths), _SAMPLES_MAX)


def decrypts(key: ServerKey, roots: Sequence[Path]) -> bool:
    """Return whether the key decrypts one of the first few files, or there is none to try."""
    is_refuted = False
    for path in samples_in(roots):
        with contextlib.suppress(OSError, BadFormat), open(path, "rb") as file:
            cipher, start = key.cipher_of(file.read(HEADER_BYTES)), file.read(4)
            if cipher.apply(start, HEADER_BYTES) == b"kudu":
                return True
            is_refuted = is_refuted or any(start)
    return not is_refuted


def readable_with(key: bytes) -> contextlib.AbstractContextManager[None]:
    """Within a `with` block, let functions without a `key` argument, such as `replay()`, read encrypted directories.

    It applies to all threads, and it does not encrypt new directories. A server key that was unlocked stays in the
    memory of the process until that ends.
    """
    return offered(ClusterKey(key))
