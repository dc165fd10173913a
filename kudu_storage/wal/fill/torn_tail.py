"""Examines what recovery is about to drop from a replica's log as a torn tail. Does blocking I/O.

After a power loss the manifest may be stale, so a hole above its synced end can be corruption too. A replica logs a
COMMIT only once the operation is durable in its own log (R14). So with fsync, the COMMIT of a dropped operation proves
that the hole had been synced. A group commit that a power loss has torn never has one.
"""
import contextlib
import logging
from collections.abc import Callable
from typing import NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import CorruptionError, KuduStorageError, MissingOperations, NoSpace, Unsupported
from kudu_storage.wal.fill.acknowledged import evidence_of
from kudu_storage.wal.log_inspection import surveyed
from kudu_storage.wal.loss_record import read_losses, record_losses
from kudu_storage.wal.manifest import WAY_OUT, read_log_manifest
from kudu_storage.wal.reader import list_segments, open_segment


class TornTail(NamedTuple):
    """Recovery will end the log with `last` instead of `end`, and truncate or remove `segments`."""

    last: OpId
    end: OpId
    segments: list[str]
    was_acknowledged: bool      # Its writer did not wait for syncs.

    def __str__(self) -> str:
        return f"the log has lost unsynced operations, and ends with {self.last} instead of {self.end}"


class UnsyncedLoss(NamedTuple):
    """`end` is the last operation that the log has had, and `copy` the directory with those that followed a hole."""

    end: OpId = MINIMUM_OPID
    copy: str | None = None
    vote_floor: OpId = MINIMUM_OPID


def keep_torn_tail(directory: str, disk: Disk, set_aside: Callable[[list[str]], str], log: logging.Logger, *,
                   was_synced: bool) -> UnsyncedLoss:
    """Keep the evidence of operations that recovery is about to drop. Raises as torn_tail().

    Without fsync they were acknowledged, so the replica votes by them (R17). It must open on a full disk too.
    """
    if (tail := torn_tail(directory, was_synced=was_synced)) is None:
        return UnsyncedLoss()
    if tail.was_acknowledged:
        with contextlib.suppress(NoSpace):
            record_losses(directory, disk, reached=tail.end, is_unsynced=True)
    try:
        copy = set_aside(tail.segments) if tail.segments else None
    except OSError as error:
        copy = None
        log.warning("%s: cannot set the tail of the log aside: %s", directory, getattr(error, "detail", error))
    log.warning("%s: %s%s", directory, tail, f"; its tail was set aside in {copy}" if copy else "")
    return UnsyncedLoss(tail.end, copy, tail.end if tail.was_acknowledged else MINIMUM_OPID)


def torn_tail(directory: str, *, was_synced: bool) -> TornTail | None:
    """Return None unless recovery would drop operations. Raises MissingOperations if they were synced, or DiskError."""
    with disk_errors("cannot read the log", directory):
        return _torn_tail(directory, was_synced and not read_losses(directory).is_unsynced)


def _torn_tail(directory: str, was_synced: bool) -> TornTail | None:
    if _is_closed_and_synced(directory):
        return None
    try:
        with surveyed(directory, None) as found:
            # A segment whose first entry is lost counts as empty.
            torn = [one.segment for one in found.unclosed if one.is_lossy] + found.empty
            last, _ = found.last_operation()
            is_cut = bool(found.survey.lost_since_closing(last.index))
    except (CorruptionError, Unsupported):      # Opening the log reports it.
        return None
    if not (torn or is_cut) or (evidence := evidence_of(directory)).highest <= last:
        return None
    if was_synced and torn and evidence.committed > last:
        raise MissingOperations(f"the log has a hole after operation {last}, although it had synced and committed "
                                f"operation {evidence.committed}", path=torn[0].path, segment=torn[0].sequence,
                                advice=WAY_OUT)
    return TornTail(last, evidence.highest, [one.path for one in torn], is_cut or not was_synced)


def _is_closed_and_synced(directory: str) -> bool:
    """Spare most starts a scan. The manifest alone could date from an earlier closing."""
    manifest = read_log_manifest(directory)
    if manifest is not None and manifest.acknowledged == manifest.synced:
        for file in list_segments(directory)[-1:]:
            with contextlib.suppress(KuduStorageError), open_segment(file.path) as segment:
                return segment.closed
    return False
