"""Recognizes that a replica has lost data, which its peers must then supply. Does blocking I/O."""
import contextlib
import logging
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, KuduStorageError, MissingSegment, NoSpace, NoSuchBlock, NotFound
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.files.layout import WALS, segment_sequence
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.tablet.replica.copy.salvage import salvage_tail
from kudu_storage.wal.fill.torn_tail import UnsyncedLoss, keep_torn_tail
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.loss_record import read_losses, record_losses

_log = logging.getLogger(__name__)


LOSSES: Final = (CorruptionError, NotFound, NoSuchBlock)
_REPLACE: Final = ("leave the files as they are, since the replica can be copied from its peers; `kudu-storage cluster "
                   "doctor` says what to do if that does not happen by itself")


def has_peers(consensus: pb.ConsensusMetadataPB | None) -> bool:
    return consensus is not None and len(consensus.committed_config.peers) > 1


def is_log_corrupt(error: BaseException) -> bool:
    """Whether a segment is corrupt or missing. A log that only contradicts other files may be an outdated one."""
    return isinstance(error, CorruptionError) and (
        isinstance(error, MissingSegment) or error.segment is not None
        or segment_sequence(os.path.basename(error.path or "")) is not None)


@dataclass(slots=True)
class Adviser:
    """Replaces advice that is meant for a log without peers: a replica would vote with the log that it shortens."""

    has_peers: bool

    def __call__(self, error: BaseException) -> None:
        if self.has_peers and isinstance(error, KuduStorageError) \
                and (isinstance(error, CorruptionError) or error.segment is not None):
            error.detail, error.advice = error.detail.partition("; try: ")[0], _REPLACE


def record_unsynced_loss(roots: ServerRoots, blocks: BlockManager, tablet_id: str, disk: Disk, *,
                         was_synced: bool) -> UnsyncedLoss:
    return keep_torn_tail(str(roots.wal_root / WALS / tablet_id), disk,
                          lambda segments: salvage_tail(roots, blocks, tablet_id, map(Path, segments), disk), _log,
                          was_synced=was_synced)


# Remembers across restarts that a replica's log may have lost its tail to a power cut. The log itself shows this only
# at the first restart, because recovery closes its segments.
class LostTail:
    """Whether the log may have lost its tail (`is_possible`). The owner clears that once the replica has caught up."""

    def __init__(self, log: BaseLog, disk: Disk, *, is_synced: bool) -> None:
        self._directory, self._disk = log.path, disk
        self.is_possible = log.last.index > 0 and (log.may_have_lost_tail or read_losses(log.path).may_lack_tail)
        with contextlib.suppress(NoSpace):      # A replica must open on a full disk too.
            record_losses(log.path, disk, may_lack_tail=self.is_possible, is_unsynced=not is_synced)

    def close(self) -> None:
        with contextlib.suppress(KuduStorageError):
            record_losses(self._directory, self._disk, may_lack_tail=self.is_possible)
