"""Stands in for the archive of a log that remembers one, but was opened without it. Contacts no store."""
import contextlib
import time
from collections.abc import Callable
from typing import Any

from kudu_storage._native.wal import LogWriter
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError
from kudu_storage.wal.archive_port import ArchivePort
from kudu_storage.wal.archive_record import ArchiveRecord, forget_archive, read_record, recorded_facts
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.retention import ArchiveFacts
from kudu_storage.wal.way_out import reset_advice

_log = get_logger(__name__)


class OmittedArchive(ArchivePort):
    """It reads the record for each log GC, because any process may reset it. It is thread-safe."""

    def __init__(self, directory: LogDirectory) -> None:
        self._directory = directory
        self._opened_at = time.time()
        self._known = recorded_facts(directory.path)
        self.archived = 0

    @property
    def error(self) -> KuduStorageError | None:
        if (known := self._known) is None:
            return None
        return InvalidArgument(f"the log was opened without an archive, but has been archived to {known.name}",
                               path=self._directory.path,
                               advice="open it with that archive, or end archiving with "
                                      f"{reset_advice(self._directory.path)}")

    def facts(self) -> ArchiveFacts | None:
        known = self._known = self._known and recorded_facts(self._directory.path)
        self.archived = 0 if known is None else known.last_sequence
        return known and known._replace(error=str(self.error))

    def stats(self) -> dict[str, Any] | None:
        if (facts := self.facts()) is None:
            return None
        record = ArchiveRecord(facts.name)
        with contextlib.suppress(DiskError):
            record = read_record(self._directory.path) or record
        return {"path": facts.name, "timeout": None, "timeline": record.timeline or None,
                "last_archived_segment": record.sequence or None, "last_success": None, "last_error": facts.error,
                "failing_since": self._opened_at}

    def start(self) -> None:
        if (error := self.error) is not None:
            _log.warning("log GC keeps the segments that are not archived: %s", error)

    def flush(self, timeout_s: float | None, began: float, sleep: Callable[[float], object] | None) -> None:
        self.facts()
        raise self.error or InvalidArgument("the log was opened without an archive", path=self._directory.path,
                                            advice="archive=DIRECTORY")

    def catch_up(self, patience_s: float) -> KuduStorageError | None:
        return self.error

    def reset(self) -> None:
        forget_archive(self._directory.path, self._directory.disk)
        self.facts()

    def _do_nothing(self, writer: LogWriter | None = None) -> None:
        """No segment is copied, and a truncation voids the record by itself."""

    hurry = suspend = resume = finish = close = _do_nothing
