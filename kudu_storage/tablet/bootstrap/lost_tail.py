"""Whether a power loss took the end of a log whose operations had been flushed already. Reads no file.

Bootstrap decides what is flushed by the store ids in each COMMIT, and applies every operation that has no COMMIT. That
is right as long as the log holds the COMMITs of all flushed stores (docs/internals/tablet.md). This package syncs the
log before each superblock. Kudu does not by default, so a directory that Kudu wrote can break the rule.

A rowset that holds a later timestamp than the log does not prove that. Timestamps are not ordered by index: a
COMMIT_WAIT write is ahead of the writes that follow it, and its log segment may have been garbage-collected.
"""
from collections.abc import Sequence

from kudu_storage._native.tablet import Replayer
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.rowsets_on_disk import newest_flushed
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet


def has_lost_commits(replayer: Replayer, superblock: Superblock, rowsets: Sequence[DiskRowSet]) -> bool:
    """Whether the rowsets provably hold an operation that follows the last one applied from the log."""
    newest = newest_flushed(rowsets)
    if newest > replayer.applied_timestamp and _follows_collected_segments(newest, replayer, superblock, rowsets):
        return True
    flushed = {rowset.max_timestamp for rowset in rowsets}      # a timestamp identifies its operation
    pending = replayer.window.operations()
    return any(result is None and timestamp in flushed for _, _, _, timestamp, _, result in pending)


def _follows_collected_segments(timestamp: int, replayer: Replayer, superblock: Superblock,
                                rowsets: Sequence[DiskRowSet]) -> bool:
    """Whether the flushed operation with this timestamp cannot be one that precedes the log's first operation."""
    if replayer.starts_at == 1:
        return True
    # The last store that was flushed holds the operation, and the log's COMMITs name only earlier stores.
    named, last_flushed = replayer.named, max(rowsets, key=lambda rowset: rowset.id)
    if 0 <= named.highest_memrowset_id < superblock.last_durable_mrs_id and last_flushed.max_timestamp == timestamp:
        return True
    delta_store_ids = dict(named.delta_store_ids)
    for rowset in rowsets:
        if rowset.redo_files and 0 <= delta_store_ids.get(rowset.id, -1) < rowset.last_durable_dms_id:
            stats = rowset.redo_files[-1].stats
            if stats is not None and stats.max_timestamp == timestamp:
                return True
    # No write is further ahead of its successors than the largest error of a clock.
    return timestamp > replayer.tally.first_timestamp + from_micros(AHEAD_US_MAX)
