"""Syncs an open log whose writer does not sync each group, and tells its manifest. Does blocking I/O."""
import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kudu_storage._native.base import Disk
from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import DiskError, KuduStorageError
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.wal.log_recovery import may_be_unsynced, sync_file
from kudu_storage.wal.manifest import Position, read_log_manifest, record_failed_sync, record_sync
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.segment_writers import writer_id_of


def sync_log(directory: str, writer: LogWriter, disk: Disk) -> None:
    """Sync the unsynced segments of an open log. Raises DiskError, and poisons the log if a sync has failed (W2)."""
    manifest = read_log_manifest(directory)
    is_current = not writer.awaits_recovery     # Otherwise the writer's end may be of an earlier epoch.
    end = Position(*writer.written_end)
    writer.note_sync()
    with syncing_segments(directory, writer, disk):
        for file in list_segments(directory):
            try:
                if may_be_unsynced(file.sequence or 0, manifest):
                    sync_file(file.path, disk)
            except DiskError as error:
                if error.errno != errno.ENOENT:     # Another process of a shared log may have removed it.
                    raise
        disk.sync_dir(directory)
    if is_current and not writer.awaits_recovery:
        with suppress(KuduStorageError), open_segment(os.path.join(directory, segment_name(end.sequence))) as last:
            end = end._replace(writer_id=writer_id_of(last.header),     # A closed segment is synced to its end.
                               offset=end.offset or (last.end_offset if last.closed else 0))
        record_sync(directory, manifest, end, disk)


@contextmanager
def syncing_segments(directory: str, writer: LogWriter, disk: Disk) -> Iterator[None]:
    """Poison the log and raise if a sync has failed, in this block or earlier (W2).

    Linux reports a failed writeback to no descriptor that is opened after the first report. So a later sync proves
    nothing, and the process that gets that report records it in the manifest, even if it only makes a backup.
    """
    try:
        yield
    except DiskError as error:
        if error.errno == errno.EIO:
            record_failed_sync(directory, disk)
            writer.poison(errno.EIO)
        raise
    if (manifest := read_log_manifest(directory)) is not None and manifest.has_failed_sync:
        writer.poison(errno.EIO)
    if writer.is_poisoned:
        raise writer.poisoned()
