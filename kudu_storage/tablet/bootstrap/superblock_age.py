"""Detects a superblock that is older than its log, and decides whether the two still give the tablet's rows.

That happens when data files are restored and later segments are kept, and when the files of a running tablet are read.

- Replay is right on top of an older superblock if the log holds every change that its stores lack.
- Each superblock has a generation, and the index from which it needs the log. The latest generation is also in a hidden
  file beside the log, which is written after the superblock, and so is never ahead of an intact replica's. The log may
  begin after that index, since log GC removes operations that changed no row. But if the superblock is known to be
  older, the missing operations may have changed rows.
- When a Kudu server starts, it marks the changes that are flushed and forgets their stores. A marked change that is
  later than all flushed ones, and too young for history GC, was flushed after this superblock, and others may be too.
  Its age does not matter if the superblock is known to be older. With an archive, only the marks in the backup's own
  log count, and the superblock is not older than those.
- No tablet is written on top of changes to a later rowset: after a flush of only some of them, the next bootstrap could
  not tell which.
"""
import time

from kudu_storage._native.wal import NamedStores
from kudu_storage.common.hybrid_time import time_text
from kudu_storage.errors import OutdatedSuperblock
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.rowsets_on_disk import age_of_history, history_of, newest_flushed
from kudu_storage.tablet.stores.superblock_extras import extras_of
from kudu_storage.wal.report import Problem
lazy from kudu_storage.tablet.bootstrap.read_replica import ReadReplica


def age_problem(read: ReadReplica) -> Problem | None:
    """Return the problem of a superblock that lacks changes which the log does not supply, or None."""
    superblock, starts_at = read.superblock, read.replayer.starts_at
    if superblock is None or starts_at is None:
        return None
    if _is_marked_but_not_flushed(read, superblock):
        return Problem(
            OutdatedSuperblock.kind, None, None,
            f"the tablet metadata is older than the log: a restart has marked the write of "
            f"{time_text(read.replayer.marked_timestamp)} as flushed, but no flushed store holds it",
            "the data files and the tablet metadata from after that restart, or the segments from before it")
    if starts_at > 1 and _is_older(read, superblock) and not _reaches_back(read, superblock, starts_at):
        return Problem(
            OutdatedSuperblock.kind, read.log.segments[0].sequence, None,
            f"the tablet metadata is older than the log, which starts at index {starts_at}: the operations between "
            "them are missing",
            "add the earlier segments, or use the data files and both metadata files that belong to this log")
    return None


def require_current_superblock(named: NamedStores, path: str) -> None:
    """Raise OutdatedSuperblock if changes were applied to rows of a later rowset."""
    if named.later_rowset_id >= 0:
        raise OutdatedSuperblock(
            f"the tablet metadata is older than the log, which changes rows in rowset {named.later_rowset_id} of a "
            "later flush or compaction", path=path, intact="the rows can be read",
            advice="kudu-storage replay DIR --rebuild NEW writes a replica that has all of these operations")


def _is_older(read: ReadReplica, superblock: Superblock) -> bool:
    named, last, term = read.replayer.named, read.replayer.tally.last_opid, read.report.current_term
    extras = extras_of(superblock.message)
    # A term is durable before its operations, so this consensus metadata is older. The superblock need not be as old.
    if last is not None and term is not None and last[0] > term >= max((s.term for s in extras.term_starts), default=0):
        return True
    if read.log.generation.is_after(superblock.message):
        return True
    # An empty MemRowSet is replaced without a flush by each ALTER, and by a flush that has not finished.
    next_memrowset_id_max = superblock.last_durable_mrs_id + 2 + superblock.schema_version
    return named.later_rowset_id >= 0 or named.lowest_active_memrowset_id > next_memrowset_id_max


def _reaches_back(read: ReadReplica, superblock: Superblock, starts_at: int) -> bool:
    extras = extras_of(superblock.message)
    if read.log.continues_backup:
        return True
    if extras.HasField("log_needed_from"):
        return starts_at <= extras.log_needed_from
    # Kudu, release 0.4 and a new tablet record no such index, so the log must begin before the last flush.
    if read.replayer.tally.first_timestamp <= newest_flushed(read.rowsets or ()):
        return True
    # Or it begins with the next MemRowSet, unless a later superblock may have let log GC remove the first part of that.
    return (not read.log.generation.number
            and read.replayer.named.lowest_active_memrowset_id == superblock.last_durable_mrs_id + 1)


def _is_marked_but_not_flushed(read: ReadReplica, superblock: Superblock) -> bool:
    """Whether the log marks a change as flushed that the superblock lacks, which shows it to be outdated."""
    marked = read.replayer.marked_timestamp
    if not marked:
        return False
    if not read.log.backup_index and _is_older(read, superblock):
        return True
    if superblock.schema_version > read.log.segments[0].header.schema_version:
        return False        # A compaction forgets the changes of a dropped column.
    return marked >= history_of(
        superblock, read.rowsets or (), read.replayer.tally.last_timestamp, age=age_of_history(superblock, None),
        until_micros=time.time_ns() // 1000, highest_rowset_id=read.replayer.named.highest_rowset_id).mark
