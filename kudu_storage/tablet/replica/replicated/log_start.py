"""Makes log GC atomic when the deleted segments contain a schema change. Does blocking I/O.

Segments are removed one by one. A crash in between could leave a log that begins after the change but has the old
columns in its first header, and cannot be replayed. So a hidden file first records where the log is to begin, and the
next start finishes the GC. The file stays valid as long as the directory exists.
"""
from kudu_storage._native.base import Disk
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.kinds import LOG_START
from kudu_storage.wal.manifest import record_start
from kudu_storage.wal.reader import list_segments


def write_log_start(log_directory: str, sequence: int, disk: Disk) -> None:
    """Durably record the first segment to retain. Raises DiskError or a subclass."""
    replace_record(LOG_START, LOG_START.path(log_directory), sequence, disk)


def finish_collection(log_directory: str, disk: Disk) -> None:
    """Finish an interrupted log GC, before the log is opened. Raises CorruptionError, DiskError."""
    if (start := load_record(LOG_START, LOG_START.path(log_directory), int, "the record of the log's start")) is None:
        return
    paths = {segment.sequence: segment.path for segment in list_segments(log_directory) if segment.sequence is not None}
    # Otherwise it was finished long ago, or the log is corrupt and must stay as it is.
    if start in paths and start > min(paths):
        record_start(log_directory, start, 0, disk)
        for sequence in sorted(paths):
            if sequence < start:
                disk.sync_dir(log_directory)    # the file and each removal are durable before the next
                disk.unlink(paths[sequence])
