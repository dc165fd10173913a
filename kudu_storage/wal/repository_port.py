"""What an opening needs of its repository. That package is above logs and tablets, so it is reached by name."""
import importlib
from collections.abc import Callable
from typing import Protocol, cast

from kudu_storage.errors import InvalidArgument
from kudu_storage.wal.options import check_types
lazy from kudu_storage.common.background.openings import Closable
lazy from kudu_storage.fs.roots import ServerRoots


class RepositoryPort(Protocol):
    """archive/opening.py implements and documents it."""

    def open_restored[Store: Closable](self, open_store: Callable[[], Store], roots: ServerRoots, location: str,
                                       key: bytes | None, timeout_s: float | None) -> Store: ...

    def introduce(self, log_directory: str, location: str, since: int, note_progress: Callable[[], None]) -> bool: ...


def repository() -> RepositoryPort:
    return cast("RepositoryPort", importlib.import_module("kudu_storage.archive.opening"))


def check_restoring(restore_if_missing: object, archive: object) -> None:
    """Raise WrongType or InvalidArgument unless the option can take effect."""
    check_types(restore_if_missing=(restore_if_missing, bool))
    if restore_if_missing and archive is None:
        raise InvalidArgument("restore_if_missing has no effect without archive", advice="archive=DIRECTORY or a URL")
