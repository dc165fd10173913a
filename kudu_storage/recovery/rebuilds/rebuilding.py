"""Decides how each replica or log is rebuilt, for `rebuild()` and `replay --rebuild`, and says what was done."""
import contextlib
import os
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Final, Literal, NamedTuple

from kudu_storage.common.hybrid_time import time_text, to_datetime
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    InternalError,
    InvalidArgument,
    KuduStorageError,
    MissingOperations,
    NotFound,
    ViewOutdated,
    WrongKey,
)
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.files.server_keys import instance_file_of, key_for_reading, not_encrypted, unlock
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.continued_log import ContinuedLog, can_be_continued
from kudu_storage.recovery.rebuilds.new_log import NewLog, is_plain_log, rebuild_log, write_empty_log
from kudu_storage.recovery.rebuilds.new_tablet import replay_for_new_tablet, with_config, write_new_tablet
from kudu_storage.recovery.rebuilds.output_directory import OutputDirectory, SourcePermissions, open_output
from kudu_storage.recovery.rebuilds.point_in_time import MAYBE_TRUNCATED, LeftOut, left_out_notes
from kudu_storage.recovery.rebuilds.rebuild import Writing, digest_of, rebuild_checked, remove_rebuilt
from kudu_storage.tablet.bootstrap.files_version import Attempts, FilesVersion, end_of_log
from kudu_storage.tablet.bootstrap.log_replay import Replay, ReplayOptions, run_replay
from kudu_storage.tablet.bootstrap.metadata import load_metadata
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica
from kudu_storage.tablet.bootstrap.recovered_rows import settled_rows
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE
from kudu_storage.tablet.bootstrap.spill import ScratchSpace
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.consumer_positions import consumer_names
from kudu_storage.wal.lineage import read_truncations
from kudu_storage.wal.reader import SegmentFile, list_segments
from kudu_storage.wal.report import operations_text

_IDS_SHOWN: Final = 10
_BACK_UP_AGAIN: Final = "back it up to a new path now: the old backup and its archive will not have its later writes"


class RebuildProgress(NamedTuple):
    """How far one step of a rebuild is. `total` is 0 if it is not known.

    "fetching" counts archived segments, "replaying" bytes of the log, and "writing" rowsets or segments.
    """

    step: Literal["fetching", "replaying", "writing"]
    done: int
    total: int


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """A tablet or log that was rebuilt and verified.

    Attributes:
        path: The directory to open.
        tablet_id: The id of the rebuilt tablet, or None for a log.
        table_name: The name of its table, or None for a log.
        count: The number of rows of a tablet, or of entries of a log.
        last_time: The time of the last operation that was read, or None if there is none. Later ones are lost.
        notes: The sentences that `kudu-storage replay --rebuild` prints.
    """

    path: str
    tablet_id: str | None
    table_name: str | None
    count: int
    last_time: datetime | None
    notes: tuple[str, ...]


@dataclass(slots=True)
class Rebuilding:
    """Rebuilds the replicas of one directory in `out`. `new_keys` gives the output its key, instead of the source."""

    out: Path
    options: ReplayOptions
    has_archive: bool = False
    uuid: str | None = None
    new_identity: bool = False
    table_name: str | None = None
    new_keys: KeyProvider | None = None
    progress: Callable[[RebuildProgress], None] = lambda _: None
    default_name: str | None = None                                 # of a table whose files record none
    default_config: "pb.TableExtraConfigPB | None" = None             # likewise
    _table_ids: dict[str, str] = field(default_factory=dict)        # the new id of each old table
    _tablet_ids: list[str] = field(default_factory=list)            # of the tablets that were written
    _has_log: bool = False
    output: OutputDirectory = field(init=False)                     # within writing()

    @contextlib.contextmanager
    def writing(self, allowed: SourcePermissions) -> Iterator[None]:
        """Lock `out`, which at the end of the block gets what was rebuilt and not undone. Raises as open_output()."""
        with open_output(self.out, allowed) as self.output:
            try:
                yield
            except KuduStorageError:
                if self._tablet_ids:
                    self.output.publish()
                raise
            if self._tablet_ids or self._has_log:
                self.output.publish()

    def check(self, tablets: Sequence[TabletFiles]) -> None:
        """Raise InvalidArgument if the options do not fit these replicas."""
        if self.uuid is not None and any(map(self._is_new, tablets)):
            raise InvalidArgument("--uuid does not apply to a tablet that gets a new identity")
        if (self.options.include_pending or self.options.exclude_pending) and not all(map(self._is_new, tablets)):
            raise InvalidArgument("a replica that keeps its identity keeps its pending operations in its log, so "
                                  "--include-pending and --exclude-pending require --new-identity")
        if self.table_name is not None and len(set(map(_table_of, tablets))) > 1:
            raise InvalidArgument(f"--table-name names one table, but these {len(tablets)} tablets are not known to "
                                  "be of one table: name one TABLET")

    def _is_new(self, files: TabletFiles) -> bool:
        return self.new_identity or self.has_archive or self.options.at is not None or self.table_name is not None \
            or (files.superblock_path is None and files.cmeta_path is None)

    def one(self, files: TabletFiles, blocks: BlockManager | None, options: ReplayOptions,
            on_replay: Callable[[Replay], None] = lambda _: None, *, positions: Mapping[str, int] | None = None,
            continues: bool = False, archived_sequence: int = 0) -> RebuildResult:
        """Rebuild a replica or a log. `on_replay` gets a replica's replay, whether or not that could be written.

        `positions` are those of its consumers, if later ones are known than its own. With `continues`, the result goes
        on in the source's log if it can, and a tablet then keeps its id and the segments from `archived_sequence` on.

        Raises CorruptionError if its history is incomplete or does not reach the requested time, ViewOutdated if a
        writer keeps changing it, and the errors of writing.
        """
        if (log := self._as_log(files, options, positions, continues)) is not None:
            self._has_log = True
            return log
        tries, writing = Attempts(files.wal_dir), self._writing(files, options)
        while True:
            before = FilesVersion.of(files), end_of_log(files)
            with writing.scratch() as scratch:
                own = replace(options, exclude_pending=True) if continues else options
                result, read = self._replay(files, blocks, replace(own, scratch=scratch))
                if continues and not can_be_continued(settled_rows(files, result, read).rows):
                    continues = False
                    continue
                try:
                    done = self._write(files, result, read, own, writing, scratch, ContinuedLog(
                        _segments_of(files, own), archived_sequence, positions or {}) if continues else None)
                except (*UNREADABLE, InternalError, ViewOutdated):
                    if continues and options.continuation and options.continuation.surviving:
                        continues = False       # The original is running, and its log has gone on since the replay.
                    elif result.report.problems or before == (FilesVersion.of(files), end_of_log(files)):
                        on_replay(result)
                        raise
                else:
                    self._tablet_ids.append(done.tablet_id or "")
                    on_replay(result)
                    return done
            del result, read        # A compaction has deleted blocks, or the second reading has found more writes.
            tries.pause()

    def empty_log(self, files: TabletFiles, options: ReplayOptions) -> RebuildResult:
        """Write a log without entries in the place of one that `truncate_after(0)` has emptied."""
        assert options.continuation is not None
        write_empty_log(files.wal_dir, self.output, self._writing(files, options).key, options.continuation.surviving)
        note = f"restored in {self.output.path} as a log without entries"
        return RebuildResult(self.output.path, None, None, 0, None, (note,))

    def undo(self) -> None:
        """Remove the tablets that one() has written, so that no program starts with only some of its tables."""
        for tablet_id in self._tablet_ids:
            remove_rebuilt(self.output.root, tablet_id)
        self._tablet_ids.clear()

    def _as_log(self, files: TabletFiles, options: ReplayOptions, positions: Mapping[str, int] | None,
                continues: bool) -> RebuildResult | None:
        """Rebuild a log of plain entries, or return None for the log of a tablet. Raises as one()."""
        archived = options.continuation
        segments, cut = _segments_of(files, options), archived.route.truncation if archived else None
        if not _has_plain_entries(files, options):
            if archived is not None and (not segments or (cut is not None and not cut.kept_index)):
                _require_no_problem(ReplayReport(files.tablet_id, problems=options.archive_problems(0)), files)
                since = f" since its truncation at {time_text(cut.timestamp)}" if cut else ""
                raise MissingOperations(f"the log has no entries{since}", path=str(files.wal_dir))
            return None
        if self.table_name is not None or options.include_pending or options.exclude_pending:
            raise InvalidArgument("a log of plain entries has no table name and no pending operations")
        report = ReplayReport(files.tablet_id, at=options.at)

        def check_end(timestamp: int) -> None:
            report.last_timestamp = timestamp
            report.problems += options.archive_problems(timestamp)
            _require_no_problem(report, files)
            self._require_time(report, files)

        new = rebuild_log(files.wal_dir, segments, self.output, at=options.at, check_end=check_end,
                          key=self._writing(files, options).key, kept_index=archived.kept_index if archived else None,
                          surviving=archived.surviving if archived else None, positions=positions,
                          truncations=archived.route.branch.truncations if archived and continues else (),
                          on_segment=lambda done, total: self.progress(RebuildProgress("writing", done, total)))
        return _result(report, new.path, None, None, len(new.indexes), [
            f"rebuilt in {new.path} as a log with the entries {new.indexes[0]} to {new.indexes[-1]}",
            *_end_notes(report, files, options, new.left_out), *_truncation_notes(files, options, new),
            *(f"the consumer {name} continues at entry {position}" for name, position in new.consumers.items())])

    def _replay(self, files: TabletFiles, blocks: BlockManager | None, options: ReplayOptions
                ) -> tuple[Replay, ReadReplica | None]:
        if not self._is_new(files):
            return run_replay(files, blocks, options)[0], None
        try:
            return replay_for_new_tablet(files, blocks, options)
        except InvalidArgument as error:
            raise MissingOperations(error.detail, path=str(files.wal_dir),
                                    advice="a later time, or an earlier backup with its archive") from error

    def _write(self, files: TabletFiles, result: Replay, read: ReadReplica | None, options: ReplayOptions,
               writing: Writing, scratch: ScratchSpace, log: ContinuedLog | None) -> RebuildResult:
        report, consumer_notes = result.report, _consumer_notes(files, options)
        if not self._is_new(files):
            return self._as_itself(files, result, writing, scratch, consumer_notes)
        found = settled_rows(files, result, read)
        self._require_time(report, files)
        if options.continuation is None and (doubt := options.doubt_about(report)):
            raise doubt
        if found.superblock is None and found.rows.extra_config is None and self.default_config is not None:
            found = with_config(found, self.default_config)
        is_named = self.table_name is not None or found.rows.table_name or report.table
        new = write_new_tablet(files, found, self.output.root, options, writing, log=log,
                               table_name=self.table_name if is_named else self.default_name,
                               table_id=self._table_ids.setdefault(_table_of(files), secrets.token_hex(16)))
        done = replace(new.rebuilt, path=self.output.path)
        if log is not None:
            return _result(report, done.path, done.tablet_id, new.table_name, new.rows, [
                f"restored in {done.path} as tablet {done.tablet_id} of table {new.table_name}: {new.rows} rows, "
                f"{done.rowsets} rowsets, {done.bytes} bytes", *_end_notes(report, files, options, None),
                *(f"the consumer {name} continues at entry {position}" for name, position in log.positions.items())])
        return _result(report, done.path, done.tablet_id, new.table_name, new.rows, [
            f"rebuilt in {done.path} (server {done.server_uuid}) as the new tablet {done.tablet_id} of table "
            f"{new.table_name}: {new.rows} rows, {done.rowsets} rowsets, {done.bytes} bytes",
            *_end_notes(report, files, options, _left_out_of(read)),
            "it is its own only voter, and cannot join the old tablet's peers",
            *new.unknown, *consumer_notes, *([_BACK_UP_AGAIN] if self.has_archive else [])])

    def _writing(self, files: TabletFiles, options: ReplayOptions) -> Writing:
        key = Writing.like(files).key
        if key is None and options.continuation and options.continuation.files:     # The backup may have no file yet.
            archived = key_for_reading(os.path.dirname(options.continuation.files[-1].path))
            key = archived and archived.wrapped
        return Writing(self.new_keys.generate() if self.new_keys and key else key,
                       lambda number: self.progress(RebuildProgress("writing", number, 0)), self.output.note_tablet,
                       self.output.scratch)

    def _require_time(self, report: ReplayReport, files: TabletFiles) -> None:
        outside = report.time_note()
        if outside and not (report.ends_before_at and self.options.allow_short_log):
            advice = "if no segment is missing, --allow-short-log rebuilds it as of its last operation"
            raise MissingOperations(outside, path=str(files.wal_dir), advice=advice if report.ends_before_at else None)

    def _as_itself(self, files: TabletFiles, result: Replay, writing: Writing, scratch: ScratchSpace,
                   notes: Sequence[str]) -> RebuildResult:
        report = result.report
        _require_no_problem(report, files)
        assert result.tablet is not None
        expected = digest_of(result)
        blocks, result.tablet = result.tablet.block_manager, None       # Its memory goes before the second replay.
        scratch.close()
        done = rebuild_checked(files, self.output.root, expected, blocks=blocks, uuid=self.uuid, writing=writing)
        done = replace(done, path=self.output.path)
        after = f" and {done.pending} pending operations" if done.pending else ""
        return _result(report, done.path, done.tablet_id, report.table, report.rows, [
            f"rebuilt in {done.path} (server {done.server_uuid}): {done.rowsets} rowsets, {done.bytes} bytes; "
            f"its log begins with operation {done.first}{after}; rows and checksum are the same", *notes])


def other_logs_note(archive: Archive, tablets: Sequence[TabletFiles]) -> str | None:
    """Say which logs the archive has besides those of a backup's tablets. Nothing records whose they are."""
    if tablets[0].superblock_path is None:
        return None
    others = archive.other_logs({files.tablet_id for files in tablets}, load_metadata(tablets[0]).uuid)
    if not others:
        return None
    return (f"the archive also has logs that were not rebuilt, because the backup lacks them: "
            f"{', '.join(others[:_IDS_SHOWN])}{', ...' if len(others) > _IDS_SHOWN else ''}; if one is that of a table "
            "which was created after the backup, rebuild that directory into the same output, with --table-name")


def require_keys(files: TabletFiles, provider: KeyProvider | None) -> None:
    """Raise unless the keys that are offered open the source. `provider` is the one that must open the output.

    A key that this process has unwrapped before does not count.
    """
    directory = files.log_dir or files.wal_dir
    try:
        unlock([instance_file_of(directory)], None)
    except WrongKey as error:
        error.advice = ("the key that it had; if that was rotated since, it goes into --old_encryption_key_file or the "
                        "argument old_keys")
        raise
    if key_for_reading(directory) is None and provider is not None:
        raise not_encrypted(str(directory))     # The output would not be encrypted either.


def _require_no_problem(report: ReplayReport, files: TabletFiles) -> None:
    """Raise the report's first problem, unless it is a torn tail."""
    for problem in report.problems:
        if problem.kind == "missing_metadata":
            problem = replace(problem,
                              advice="--new-identity rebuilds the rows as a new tablet, which needs no metadata")
        if problem.kind != "torn_tail":
            raise report.error_of(problem, files.wal_dir)


def _segments_of(files: TabletFiles, options: ReplayOptions) -> list[SegmentFile]:
    if options.continuation is not None:
        return options.continuation.files
    return [] if files.log_dir is None else list_segments(files.log_dir)


def _has_plain_entries(files: TabletFiles, options: ReplayOptions) -> bool:
    tries = Attempts(files.wal_dir)
    while True:
        segments = _segments_of(files, options)
        try:
            return is_plain_log(files, segments)
        except NotFound:
            if segments == _segments_of(files, options):
                raise
            tries.pause()       # Log GC or a truncation has removed a segment since the listing.


def _left_out_of(read: ReadReplica | None) -> LeftOut | None:
    if read is None or not read.replayer.left_out_index or (last := read.replayer.tally.last_opid) is None:
        return None
    return LeftOut(read.replayer.left_out_index, read.replayer.left_out_timestamp, last[1])


def _truncation_notes(files: TabletFiles, options: ReplayOptions, new: NewLog) -> Iterator[str]:
    """Say so if the entry after the last one was truncated, and nothing shows that it was appended after the time."""
    archived, last_index = options.continuation, new.indexes[-1]
    if (at := options.at) is None:
        return
    cuts = {*read_truncations(str(files.wal_dir)), *(archived.truncations if archived else ())}
    cut = min((cut for cut in cuts if at <= cut.timestamp and cut.kept_index <= last_index), default=None)
    known_until = new.left_out.timestamp if new.left_out else archived.route.end_timestamp if archived else 0
    if cut is not None and last_index < cut.last_index and not at <= known_until < cut.timestamp:
        yield (f"it lacks {operations_text(last_index + 1, cut.last_index)}, {MAYBE_TRUNCATED}, and which a truncation "
               f"removed at {time_text(cut.timestamp)}")


def _consumer_notes(files: TabletFiles, options: ReplayOptions) -> list[str]:
    """A rebuilt tablet has its rows in rowsets, so its log has none of the entries that a consumer has yet to read."""
    logs = files.log_dir, options.continuation.surviving if options.continuation else None
    return [f"its log is new, so it lacks the consumer {name} and any entries that this consumer had not committed"
            for name in sorted({name for log in logs if log is not None for name in consumer_names(str(log))})]


def _end_notes(report: ReplayReport, files: TabletFiles, options: ReplayOptions, left_out: LeftOut | None
               ) -> Iterator[str]:
    if left_out is not None:
        yield from left_out_notes(left_out, _segments_of(files, options), options.continuation)
    if outside := report.time_note():
        yield outside
    elif report.at is None and report.last_timestamp:
        yield f"the last operation in the log is at {time_text(report.last_timestamp)}"
    if options.continuation is not None and (others := options.continuation.other_timelines):
        yield f"the archive also has other histories of this log, which were not followed: {', '.join(others)}"


def _result(report: ReplayReport, path: str, tablet_id: str | None, table_name: str | None, count: int,
            notes: Sequence[str]) -> RebuildResult:
    last_time = to_datetime(report.last_timestamp) if report.last_timestamp else None
    return RebuildResult(path, tablet_id, table_name, count, last_time, tuple(notes))


def _table_of(files: TabletFiles) -> str:
    """Return the id of a replica's table. A replica without a readable superblock counts as a table of its own."""
    if files.superblock_path is not None:
        with contextlib.suppress(KuduStorageError):
            return read_superblock(files.superblock_path).table_id
    return files.tablet_id
