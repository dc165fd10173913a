"""What a log needs of its archive, and that of its directory's turn. Only a log that has them imports them."""
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.retention import ArchiveFacts
lazy from kudu_storage.fs.roots import ServerRoots
lazy from kudu_storage.wal.archive_options import ArchiveOptions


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


class TurnMember(Protocol):
    """An open log of the directory."""

    @property
    def responds(self) -> bool:
        """Whether it is admitted, and this process is the one that archives it."""

    def bar(self) -> None:
        """Have its next write take the turn first."""

    def archive_all(self) -> bool:
        """Archive its entries and its consumers' positions, and return whether that has succeeded."""


class TurnPort(Protocol):
    """The right of a directory to write under its name. recovery/repository/turn.py implements and documents it."""

    roots: ServerRoots
    is_gated: bool
    has_begun_backup: bool
    taken_count: int

    @property
    def next_response_by(self) -> float: ...

    def join(self, member: TurnMember, options: ArchiveOptions) -> None: ...

    def admit(self, open_gate: Callable[[], None]) -> None: ...

    def branch_to_archive(self, log: Path, *, verifies: bool) -> tuple[str | None, KuduStorageError | None]: ...

    def may_archive(self) -> bool: ...

    def note_timeline(self, timeline: str, branch: str) -> None: ...

    def finish(self, *, ends: bool) -> None: ...

    def leave(self, member: TurnMember, *, has_rest: bool, ends: bool) -> None: ...


type TurnOf = Callable[[Path, ArchiveOptions], TurnPort]
