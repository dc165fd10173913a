"""Notices that an encrypted store has lost the file with its wrapped key, and finds that file in a copy. Read-only."""
import contextlib
import itertools
from collections.abc import Sequence
from pathlib import Path

from kudu_storage.errors import CorruptionError, KuduStorageError
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import MAGIC
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import ARCHIVED_KEYS
from kudu_storage.fs.files.server_keys import decrypts, read_wrapped_key, samples_in, unlock


def has_lost_key(directory: str | Path, kind: kinds.FileKind) -> bool:
    """`kind` is that of the directory's instance file. Raises OSError."""
    with contextlib.suppress(FileNotFoundError, CorruptionError):
        read_wrapped_key(kind.path(directory))
        return False
    for path in samples_in([Path(directory)]):
        with path.open("rb") as file:
            if file.read(len(MAGIC)) == MAGIC:
                return True
    return False


def key_file_in(sources: Sequence[str], directory: Path, provider: KeyProvider | None) -> Path | None:
    """Return an instance file of a backup or of a local archive whose key decrypts the directory's files."""
    patterns = kinds.LOG_KEY.name, kinds.INSTANCE.name, f"{ARCHIVED_KEYS}/*", f"*/{ARCHIVED_KEYS}/*"
    for source, pattern in itertools.product(sources, patterns):
        for path in sorted(Path(source).glob(pattern)):
            with contextlib.suppress(KuduStorageError):
                if (key := unlock([path], provider)) is not None and decrypts(key.server_key, [directory]):
                    return path
    return None
