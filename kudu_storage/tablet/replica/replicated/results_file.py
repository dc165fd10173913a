"""Persists the result tracker (the responses to recent writes) beside the log. Does blocking I/O.

The file is written before log GC, which would lose the request ids, and by a tablet copy. It is hidden, so Kudu's
servers do not take it for a segment.
"""
import errno
import logging
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.tablet import WriteResults
from kudu_storage.common.protos import pb
from kudu_storage.errors import LimitExceeded, NotFound
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.pb_container import container_bytes, read_single
from kudu_storage.fs.files.replacement import replace_file

_TYPE: Final = "kudu_storage.WriteResultsPB"
_log = logging.getLogger(__name__)


def read_results(log_directory: str) -> WriteResults:
    """Load the result tracker from its file. Raises CorruptionError, DiskError."""
    results = WriteResults()
    try:
        message = read_single(kinds.WRITE_RESULTS.path(log_directory), pb.WriteResultsPB)
    except NotFound:
        return results
    for client in message.clients:
        results.remember(client.client_id, client.stale_below, client.heard, dict(client.responses))
    return results


def results_bytes(results: WriteResults) -> bytes | None:
    """Return the file's contents, or None if there are no responses or too many for one record."""
    message = pb.WriteResultsPB()
    for client_id, stale_below, heard, responses in results.remembered():
        message.clients.add(client_id=client_id, stale_below=stale_below, heard=heard, responses=responses)
    try:
        return container_bytes(_TYPE, [message.SerializeToString()]) if message.clients else None
    except LimitExceeded as error:
        _log.warning("the result tracker's state is too large to save and is kept in memory only: %s", error)
        return None


def write_results(log_directory: str, data: bytes | None, disk: Disk | None) -> None:
    """Durably write the file, unless the disk is full, which must not prevent log GC. Raises DiskError."""
    if data is None:
        return
    try:
        replace_file(kinds.WRITE_RESULTS.path(log_directory), data, disk=disk)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        _log.warning("the result tracker failed to save request ids, so a restart may lose them: %s", error)
