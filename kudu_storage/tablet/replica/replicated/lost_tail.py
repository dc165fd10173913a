"""Remembers across restarts that a replica's log may have lost its tail to a power cut. Does blocking I/O.

The log itself shows this only at the first restart, because recovery closes its segments.
"""
import contextlib

from kudu_storage._native.base import Disk
from kudu_storage.errors import KuduStorageError, NoSpace
from kudu_storage.wal.log import Log
from kudu_storage.wal.loss_record import read_losses, record_losses


class LostTail:
    """Whether the log may have lost its tail (`is_possible`). The owner clears that once the replica has caught up."""

    def __init__(self, log: Log, disk: Disk, *, is_synced: bool) -> None:
        self._directory, self._disk = log.path, disk
        self.is_possible = log.last.index > 0 and (log.may_have_lost_tail or read_losses(log.path).may_lack_tail)
        with contextlib.suppress(NoSpace):      # A replica must open on a full disk too.
            record_losses(log.path, disk, may_lack_tail=self.is_possible, is_unsynced=not is_synced)

    def close(self) -> None:
        with contextlib.suppress(KuduStorageError):
            record_losses(self._directory, self._disk, may_lack_tail=self.is_possible)
