"""What all operations on a repository share: their keys, their clock, their errors and some arguments."""
import contextlib
import os
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import cast

from kudu_storage._native.base import Disk
from kudu_storage.common import arguments
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.common.hybrid_time import now as now
from kudu_storage.common.times import AGE_MAX_S, DURATION_EXAMPLES, duration_seconds
from kudu_storage.errors import InvalidArgument, KuduStorageError, MissingKey, WrongType
from kudu_storage.fs.files.key_providers import ClusterKey, KeyProvider, provider_of
from kudu_storage.fs.files.layout import LOG_INSTANCE
from kudu_storage.fs.files.server_keys import DirectoryKey, offered, unlock
from kudu_storage.recovery.repository.stored.files import Repository
from kudu_storage.recovery.repository.stored.records import Record
from kudu_storage.wal.log_key import store_log_key

type AnyPath = str | os.PathLike[str]
type Age = float | str | timedelta
type Key = bytes | KeyProvider | None     # The commands pass a provider, which may be a KMS.


def age_seconds(age: Age | None, what: str) -> float | None:
    if age is None:
        return None
    if (seconds := duration_seconds(age)) is None or not 0 < seconds <= AGE_MAX_S:
        raise InvalidArgument(f"{what} must be a positive duration such as {DURATION_EXAMPLES}, not {age!r:.80}")
    return seconds


def provider_for(key: Key) -> KeyProvider | None:
    return cast("KeyProvider", key) if hasattr(key, "unwrap") else provider_of(key)


@contextlib.contextmanager
def opened(location: AnyPath | Repository, key: Key, old_keys: Sequence[bytes] = ()) -> Iterator[Repository]:
    """Offer the keys for the block, in which any OSError becomes a DiskError."""
    if isinstance(old_keys, bytes):
        raise WrongType("old_keys must be a list of keys, not one key")
    old_keys = arguments.items(old_keys, "old_keys", "a list of keys")
    if old_keys and key is None:
        raise InvalidArgument("old keys require the current key too")
    with contextlib.ExitStack() as stack:
        for provider in (provider_for(key), *map(ClusterKey, old_keys)):
            stack.enter_context(offered(provider))
        repository = location if isinstance(location, Repository) else Repository(location)
        try:
            yield repository
        except OSError as error:
            if isinstance(error, KuduStorageError) or error.errno is None:
                raise
            raise disk_error("cannot access a file", error, error.filename) from error


def key_directory(record: Record, scratch: Path) -> Path:
    """Return where key_of() stores a backup's key. Its encrypted segments can be read there."""
    return scratch / f"key-{record.id}"


def key_of(record: Record, scratch: Path) -> DirectoryKey | None:
    """Unwrap a backup's server key with those that are offered. Raises MissingKey or WrongKey."""
    if record.key is None:
        return None
    (directory := key_directory(record, scratch)).mkdir(exist_ok=True)
    store_log_key(str(directory), record.key, Disk())
    try:
        return unlock([directory / LOG_INSTANCE], None)
    except MissingKey as error:
        raise type(error)(f"backup {record.id} of {record.name!r} is encrypted with a key that was not given",
                          advice="--encryption_key_file or the argument key; a key that was rotated since goes into "
                                 "--old_encryption_key_file or old_keys") from None
