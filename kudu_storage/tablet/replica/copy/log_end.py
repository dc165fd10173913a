"""Finds where the log of a stopped replica ends, or of one whose files may be set aside. Does blocking I/O."""
from typing import Any, Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.opid import OpId
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.wal.fill.acknowledged import evidence_of, last_acknowledged
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_read_only
from kudu_storage.wal.reader import list_segments

Operation = tuple[int, int, int]        # term, index and timestamp
_ANY_TIME: Final = (1 << 64) - 1        # Such an operation is compared by its term and index alone.


class LogEnd(NamedTuple):
    applied: Operation
    last: Operation


def end_of_closed_log(directory: str) -> LogEnd | None:
    """Return None if the log is missing, or so corrupt that its end is unknown. Raises OSError."""
    # A log that was written without syncs is marked, which overrides `was_synced`.
    if (last := last_acknowledged(directory, was_synced=True)) is None:
        return None
    committed = evidence_of(directory).committed
    return LogEnd((*(committed if committed.index else last), _ANY_TIME), (*last, _ANY_TIME))


def write_log_end(copy: str, end: LogEnd, disk: Disk) -> None:
    replace_record(kinds.LOG_END, kinds.LOG_END.path(copy), end._asdict(), disk)


def read_log_end(copy: str) -> LogEnd | None:
    """Return None for a copy without the record. Raises CorruptionError or DiskError."""
    return load_record(kinds.LOG_END, kinds.LOG_END.path(copy), _parsed)


def _parsed(value: Any) -> LogEnd:
    return LogEnd(*((int(term), int(index), int(at)) for term, index, at in (value["applied"], value["last"])))


def last_logged_op_id(files: TabletFiles) -> OpId | None:
    """Return the last OpId in the replica's log, or None if it has none. Raises CorruptionError or DiskError."""
    if files.log_dir is None or not list_segments(files.log_dir):
        return None
    with open_read_only(BaseLog, files.log_dir) as log:
        return log.last if log.last.index else None
