"""Finds where the log of a stopped server's replica ends. Read-only; does blocking I/O."""
from kudu_storage.common.opid import OpId
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.wal.log import Log
from kudu_storage.wal.reader import list_segments


def last_logged_op_id(files: TabletFiles) -> OpId | None:
    """Return the last OpId in the replica's log, or None if it has none. Raises CorruptionError or DiskError."""
    if files.log_dir is None or not list_segments(files.log_dir):
        return None
    with Log.open(files.log_dir, read_only=True) as log:
        return log.last if log.last.index else None
