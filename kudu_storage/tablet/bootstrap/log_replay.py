"""Rebuilds a tablet's rows from its log segments and, if the data directories are available, its flushed rowsets.

Everything is opened read-only. Anything wrong with the files becomes a Problem in the report. An exception means an
impossible request, or a bug in this package.

    load_metadata -> find_log -> read_replica -> finish -> check_completeness -> shown_rows
"""
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kudu_storage.errors import InvalidArgument, MissingOperations, NoSuchBlock, NotFound, ViewOutdated
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.files.layout import TabletFiles, find_tablets
from kudu_storage.tablet.bootstrap.completeness import check_completeness
from kudu_storage.tablet.bootstrap.files_version import Attempts, FilesVersion, end_of_log
from kudu_storage.tablet.bootstrap.log.found import FoundLog, find_log
from kudu_storage.tablet.bootstrap.log.log_reader import Progress
from kudu_storage.tablet.bootstrap.metadata import ReplicaMetadata, begin_report, load_metadata
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica, read_replica
from kudu_storage.tablet.bootstrap.replayed_tablet import ReplayedTablet
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE, open_rowsets, store_problem
from kudu_storage.tablet.bootstrap.shown_rows import shown_rows
from kudu_storage.wal.report import Problem
lazy from kudu_storage._native.stores import BlockCache
lazy from kudu_storage.tablet.bootstrap.spill import ScratchSpace
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
lazy from kudu_storage.wal.archive.history.continuation import Archive, Continuation


@dataclass(slots=True)
class Replay:
    """A finished replay: the rows and the report. `tablet` is None if not even a schema could be found."""

    tablet: ReplayedTablet | None
    report: ReplayReport


def replay(directory: str | Path, tablet_id: str | None = None, *, at: int | None = None, include_pending: bool = False,
           progress: Progress | None = None, data_dirs: Sequence[str | os.PathLike[str]] | None = None,
           metadata_dir: str | os.PathLike[str] | None = None, history_seconds: int | None = None,
           exclude_pending: bool = False) -> Replay:
    """Rebuild one tablet's rows from its files, read-only.

    Args:
        directory: A server's WAL root, a directory that holds wals/, consensus-meta/ and tablet-meta/, or one tablet's
            log directory.
        tablet_id: Required if the directory holds several tablets.
        at: A hybrid time; only operations below it are shown.
        include_pending: Also apply operations without a COMMIT, as a server would once they commit. Those of a
            replica that is its tablet's only voter are committed already, and are applied without this.
        progress: See Progress.
        data_dirs: The server's data roots (the values of --fs_data_dirs). If given, flushed rows are read too.
        metadata_dir: The root of consensus-meta and tablet-meta, if it differs from `directory`.
        history_seconds: The server's --tablet_history_max_age_sec, which no file records; -1 means forever. A table's
            own setting takes precedence. Without either, `at` may go back as far as the files prove complete.
        exclude_pending: Apply no operation without a COMMIT, even if the replica is the only voter.

    Raises:
        NotFound: The directory or tablet does not exist.
        InvalidArgument: The tablet is ambiguous, or the replica's history at `at` is no longer complete.
        CorruptionError, DirectoryFailed, Unsupported: The data directories cannot be opened.
    """
    found = find_tablets(Path(directory), metadata_dir=metadata_dir)
    if tablet_id is not None:
        found = [f for f in found if f.tablet_id == tablet_id]
    if not found:
        raise NotFound(f"tablet {tablet_id} was not found in the directory" if tablet_id else "no tablet files were "
                                                                                              "found in the directory",
                       path=str(directory),
                       advice="the directory that holds wals/, or one tablet's directory of wal-* files")
    if len(found) > 1:
        raise InvalidArgument(f"the directory holds {len(found)} tablets", path=str(directory),
                              advice="name one of: " + ", ".join(f.tablet_id for f in found[:20]))
    blocks = None if data_dirs is None else open_block_manager(data_dirs, read_only=True)
    return replay_files(found[0], at=at, include_pending=include_pending, progress=progress, blocks=blocks,
                        history_seconds=history_seconds, exclude_pending=exclude_pending)


def replay_files(files: TabletFiles, *, at: int | None = None, include_pending: bool = False,
                 progress: Progress | None = None, blocks: BlockManager | None = None,
                 history_seconds: int | None = None, with_checksum: bool = True,
                 exclude_pending: bool = False) -> Replay:
    """Rebuild the tablet whose files were found by kudu_storage.fs.files.layout. Arguments are as for replay().

    `blocks` is the server's block manager, if flushed rows are to be read too; it must stay open as long as the tablet.
    `with_checksum` reads all rows once for the report's row count and checksum, which are otherwise 0.
    """
    return run_replay(files, blocks, ReplayOptions(at, include_pending, exclude_pending, progress, history_seconds,
                                                   with_checksum))[0]


@dataclass(frozen=True, slots=True)
class ReplayOptions:
    """The arguments of replay_files(), and those that a rebuild adds.

    Attributes:
        continuation: The log to read in place of the replica's own, which is a backup.
        allow_short_log: Accept that the end of its archive is missing.
        stops_at: Leave out the writes and schema changes from `at` on, instead of hiding their rows.
        scratch: Takes the rows that outgrow the memory budget. They can be read until it is closed.
    """

    at: int | None = None
    include_pending: bool = False
    exclude_pending: bool = False
    progress: Progress | None = None
    history_seconds: int | None = None
    with_checksum: bool = True
    continuation: "(Continuation | None)" = None
    allow_short_log: bool = False
    stops_at: bool = False
    scratch: "(ScratchSpace | None)" = None

    def __post_init__(self) -> None:
        if self.include_pending and self.exclude_pending:
            raise InvalidArgument("specify either include_pending or exclude_pending, not both")

    def continued(self, files: TabletFiles, archive: Archive | None) -> ReplayOptions:
        """Return the options for a backup whose log the archive continues. Raises as Archive.continuing()."""
        if archive is None:
            return self
        return replace(self, continuation=archive.continuing(files.log_dir or files.wal_dir, until=self.at,
                                                             server_uuid=load_metadata(files).uuid))

    def doubt_about(self, report: ReplayReport) -> MissingOperations | None:
        """Return the error for rows that may lack acknowledged writes, unless these options accept that."""
        if report.omits_pending and not self.exclude_pending:
            return MissingOperations(
                f"tablet {report.tablet_id}: the rows omit pending operations, which may have been acknowledged",
                advice="kudu-storage replay with --include-pending or --exclude-pending")
        if report.ends_before_at and not self.allow_short_log:
            return MissingOperations(f"tablet {report.tablet_id}: {report.time_note()}",
                                     advice="kudu-storage replay with --allow-short-log, if no segment is missing")
        return None

    def archive_problems(self, clean_timestamp: int) -> list[Problem]:
        """Return the problem that ends the continuation, unless all operations before `at` precede it.

        No operation that follows the continuation is at or below `clean_timestamp`.
        """
        archived = self.continuation
        if archived is None or archived.problem is None or (archived.is_cut and self.allow_short_log):
            return []
        is_later = self.at is not None and self.at <= clean_timestamp + 1 and archived.is_of_one_history
        return [] if is_later else [archived.problem]


def run_replay(files: TabletFiles, blocks: BlockManager | None, options: ReplayOptions
               ) -> tuple[Replay, ReadReplica | None]:
    """Replay a replica, and return also what was read. Raises as replay().

    Another process may be writing the replica. Its superblock is then one that was current after the segments were
    opened, so they reach back far enough. A problem counts only if the files are unchanged, or it is found again.
    """
    tries, earlier, is_retry = Attempts(files.wal_dir), None, False
    while True:
        version, end = FilesVersion.of(files), end_of_log(files)
        try:
            result, read = _replay_once(version, blocks, options, reopens_blocks=is_retry)
            problems = result.report.problems
            # A block manager does not know the blocks that were written after it was opened.
            if is_retry or all(problem.kind != NoSuchBlock.kind for problem in problems):
                if not problems or problems == earlier or (version.is_current and end == end_of_log(files)):
                    return result, read
                earlier = problems
            del result, read
        except ViewOutdated:
            pass
        tries.pause()
        is_retry = True


def _replay_once(version: FilesVersion, blocks: BlockManager | None, options: ReplayOptions, *, reopens_blocks: bool
                 ) -> tuple[Replay, ReadReplica | None]:
    started, files = time.perf_counter(), version.files
    metadata = load_metadata(files)
    report = begin_report(files, metadata)
    report.at = options.at
    with find_log(files.log_dir, options.continuation) as log:
        if not version.is_current:
            raise ViewOutdated("the tablet's files were rewritten while they were opened")
        if reopens_blocks and blocks is not None and blocks.read_only:
            blocks = open_block_manager([directory.path.parent for directory in blocks.directories.all], read_only=True)
        read = _read(log, metadata, report, blocks, options)
    tablet = None if read is None else shown_rows(read, files, blocks, at=options.at,
                                                  history_seconds=options.history_seconds, version=version)
    if tablet is not None and options.with_checksum:
        try:
            report.rows, report.checksum = tablet.count_and_checksum()
        except UNREADABLE as error:
            report.problems.append(store_problem(error))
            tablet = None
    report.seconds = time.perf_counter() - started
    return Replay(tablet, report), read


def _read(log: FoundLog, metadata: ReplicaMetadata, report: ReplayReport, blocks: BlockManager | None,
          options: ReplayOptions) -> ReadReplica | None:
    report.take_log(log.passed_over, log.problems)
    rowsets, scratch = None, options.scratch
    if blocks is not None:
        rowsets = _open_rowsets(metadata, blocks, report, scratch.cache if scratch else None)
        if rowsets is None:
            return None
    try:
        read = read_replica(log, metadata.superblock, rowsets, report, progress=options.progress,
                            with_blooms=options.include_pending or log.continues_backup,
                            until=options.at if options.stops_at else None,
                            spill=scratch.spill(blocks) if scratch else None)
        if read is None:
            return None
        read.finish(include_pending=options.include_pending
                    or (not options.exclude_pending and read.is_all_committed(metadata)))
    except UNREADABLE as error:
        report.problems.append(store_problem(error))
        return None
    check_completeness(read)
    if options.continuation is not None:        # The backup and the ALTERs tell the schemas of archived segments.
        last = options.continuation.route.start.sequence
        report.problems[:] = [problem for problem in report.problems
                              if problem.kind != "bad_header" or (problem.segment or 0) <= last]
    report.problems += options.archive_problems(read.clean_timestamp)
    return read


def _open_rowsets(metadata: ReplicaMetadata, blocks: BlockManager, report: ReplayReport, cache: BlockCache | None
                  ) -> list[DiskRowSet] | None:
    """Open the flushed rowsets. Returns None if they cannot be read, and the report then says why."""
    if metadata.superblock is None:
        if metadata.lacks_superblock_unreported:
            report.problems.append(Problem("missing_metadata", None, None,
                                           "without tablet metadata the flushed rows are unknown",
                                           "name the directory that holds tablet-meta, the server's --fs_metadata_dir"))
        return None
    try:
        return open_rowsets(metadata.superblock, blocks, cache)
    except UNREADABLE as error:
        report.problems.append(store_problem(error))
        return None
