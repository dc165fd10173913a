"""The file `deleted` of a timeline, which says when its tablet was deleted on purpose. Does blocking I/O."""
import os

from kudu_storage._native.base import Disk
from kudu_storage.common.hybrid_time import now
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.wal.archive.layout import DELETED, temporary_name
from kudu_storage.wal.archive.owner import Claim
from kudu_storage.wal.archive.stores import DirectoryStore
from kudu_storage.wal.archive_record import ArchiveRecord
from kudu_storage.wal.standing import Standing, root_of_log


def record_deletion(log_directory: str, record: ArchiveRecord) -> bool:
    """Tell the archive that a log has just been deleted. Raises OSError.

    Returns False for a copy of the directory that has archived it, and for a URL, whose credentials no file records.
    """
    if not (record.timeline and os.path.isabs(record.location)):
        return False
    store = DirectoryStore(record.location, Disk(), os.path.join(record.location, record.timeline))
    standing = Standing.read(root := root_of_log(log_directory))
    claim = Claim(store, log_directory, standing.branch, 0)
    if not (claim.owns(record.timeline) and (standing.path == os.path.realpath(root) if standing.branch
                                             else claim.has_begun(record.timeline))):
        return False
    store.replace(record.timeline, DELETED, temporary_name(DELETED, b""), encode_checked(now()))
    store.prepare(record.timeline)
    return True


def parse_deletion(data: bytes) -> int:
    """Return the hybrid time of the deletion, or 0 if the file is corrupt."""
    return decode_checked(data, int) or 0
