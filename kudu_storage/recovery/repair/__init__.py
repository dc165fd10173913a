"""`kudu-storage repair` and `kudu_storage.repair()`, which fix a stopped log or stopped tablets in place."""
import contextlib
from collections.abc import Iterator

from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import (
    CorruptionError,
    DiskError,
    InvalidArgument,
    MissingKey,
    NewerVersion,
    NoSuchBlock,
    NotFound,
)
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.roots import ServerRoots
lazy from kudu_storage.recovery.repair.roots import advise_tablets


@contextlib.contextmanager
def advising(roots: ServerRoots, table_name: str | None, provider: KeyProvider | None) -> Iterator[None]:
    """Let an error that stops the opening of a tablet name its way out."""
    try:
        yield
    except (CorruptionError, NoSuchBlock, NotFound, InvalidArgument, MissingKey, DiskError) as error:
        if not is_shortage(error) and not isinstance(error, NewerVersion):
            advise_tablets(error, roots, table_name, provider)
        raise
