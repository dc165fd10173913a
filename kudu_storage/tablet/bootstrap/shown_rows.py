"""Decides which rows of a replayed replica can be shown, and as of when, and returns them as a readable tablet.

- Rows are shown only as far as the log alone proves them (judge.pxd, schema_evidence.py).
- If rowsets may hold later operations, rows are shown as of the last operation before a problem.
"""
import time
from collections.abc import Sequence

from kudu_storage._native.rows import RowLayout
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.completeness import lacks_an_alter
from kudu_storage.tablet.bootstrap.files_version import FilesVersion
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica
from kudu_storage.tablet.bootstrap.replayed_tablet import ReplayedTablet
from kudu_storage.tablet.bootstrap.rowsets_on_disk import age_of_history, history_of
from kudu_storage.wal.report import Problem
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet


def shown_rows(read: ReadReplica, files: TabletFiles, blocks: BlockManager | None, *, at: int | None = None,
               history_seconds: int | None = None, version: FilesVersion | None = None) -> ReplayedTablet:
    """Return the tablet, once `read` is finished. Arguments are as for replay(). Raises InvalidArgument if `at` is too
    old. `version` is that of the files when they were read, if another process may be writing them.
    """
    read.rows.freeze()
    visible_below = read.replayer.cut_timestamp
    unproved = read.schemas.doubts()
    if unproved:
        read.report.problems.append(Problem(
            "schema_untrusted", read.log.segments[0].sequence, None,
            "these parts of the schema are known only from a WAL segment header, which has no checksum: "
            + ", ".join(unproved),
            "put the replica's tablet-meta file beside the log; no rows are shown without it"))
        visible_below = 0
    if lacks_an_alter(read):
        visible_below = 0
    if read.rowsets is None or read.superblock is None:
        return ReplayedTablet(files.tablet_id, read.rows, read.schemas.layout, at=at, visible_below=visible_below,
                              rowsets=read.rowsets_to_scan)
    if read.replayer.problem is not None:           # The rowsets may hold operations from after the problem.
        bound = read.replayer.applied_timestamp + 1 if read.replayer.applied_timestamp else 0
        visible_below = bound if visible_below is None else min(bound, visible_below)
    return _with_rowsets(read, read.superblock, read.rowsets, files, blocks, at, visible_below, history_seconds,
                         version)


def layout_at_end(read: ReadReplica) -> RowLayout:
    """Return the tablet's final layout. It is the superblock's if the last ALTER was flushed and is older than the log.
    """
    if read.superblock is not None and read.superblock.schema_version > read.schemas.version:
        return RowLayout(read.superblock.schema)
    return read.schemas.layout


def _with_rowsets(read: ReadReplica, superblock: Superblock, rowsets: Sequence[DiskRowSet], files: TabletFiles,
                  blocks: BlockManager | None, at: int | None, visible_below: int | None, history_seconds: int | None,
                  version: FilesVersion | None) -> ReplayedTablet:
    tally = read.replayer.tally
    read.report.history = history_of(
        superblock, rowsets, read.log.backup_timestamp or tally.last_timestamp,
        age=age_of_history(superblock, history_seconds),
        until_micros=_last_collected_micros(files, tally.first_timestamp),
        highest_rowset_id=read.replayer.named.highest_rowset_id)
    return ReplayedTablet(files.tablet_id, read.rows, layout_at_end(read), at=at, visible_below=visible_below,
                          rowsets=read.rowsets_to_scan, blocks=blocks, history=read.report.history, version=version)


def _last_collected_micros(files: TabletFiles, first_timestamp: int) -> int:
    """Return the latest time at which a server can have dropped history: the superblock's modification time.

    Copying may have lost that time. If it precedes the log's first operation, the current time is used.
    """
    assert files.superblock_path is not None        # there is a superblock
    written = files.superblock_path.stat().st_mtime_ns // 1000
    return written if written >= to_micros(first_timestamp) > 0 else time.time_ns() // 1000
