"""What a log needs of its archive. Only a log that has one imports the package `archive`."""
from collections.abc import Callable
from typing import Any, Protocol

from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.retention import ArchiveFacts


class ArchivePort(Protocol):
    """archive/log_archive.py implements and documents it."""

    archived: int
    advise: Callable[[KuduStorageError], None] | None = None        # Corrects an error before it is reported.

    @property
    def error(self) -> KuduStorageError | None: ...

    def facts(self) -> ArchiveFacts | None:
        """Return None once archiving has been ended, as stats() does."""

    def stats(self) -> dict[str, Any] | None: ...

    def start(self) -> None: ...

    def hurry(self) -> None: ...

    def flush(self, timeout_s: float | None, began: float, sleep: Callable[[float], object] | None) -> None: ...

    def catch_up(self, patience_s: float) -> KuduStorageError | None: ...

    def suspend(self) -> None: ...

    def resume(self, writer: LogWriter) -> None: ...

    def reset(self) -> None: ...

    def leave(self) -> bool:
        """Begin to close a shared log. Returns whether the active segment must be closed, for close() to archive it."""
        return False

    def finish(self) -> None: ...

    def close(self) -> None: ...
