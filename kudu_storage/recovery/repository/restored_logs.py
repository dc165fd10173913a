"""Rebuilds each log of an unpacked backup, and the tables that were created after it."""
import contextlib
import itertools
import shutil
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros, time_text, to_datetime
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    CorruptionError,
    InvalidArgument,
    LossNotAccepted,
    MissingOperations,
    MissingSegment,
    NotFound,
)
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import WALS, TabletFiles, find_tablets
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.replacement import sync_path
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.new_log import read_positions
from kudu_storage.recovery.rebuilds.point_in_time import CLOCK_RAN_AHEAD, MAYBE_TRUNCATED
from kudu_storage.recovery.rebuilds.rebuilding import Rebuilding, RebuildProgress, RebuildResult
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.catalog import Catalog
from kudu_storage.recovery.repository.listing import first_timestamp, rebuilt_at
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.files import read
from kudu_storage.recovery.repository.stored.records import Record
from kudu_storage.tablet.bootstrap.log_replay import ReplayOptions
from kudu_storage.wal.archive.deletion import parse_deletion
from kudu_storage.wal.archive.history import History, Route
from kudu_storage.wal.archive.history.continuation import Archive, Continuation, tablet_id_in
from kudu_storage.wal.archive.history.routes import Fit, route_of
from kudu_storage.wal.archive.layout import DELETED, parse_timeline, timeline_name
from kudu_storage.wal.backup.manifest import MANIFEST
from kudu_storage.wal.reader import list_segments


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The arguments of restore().

    The result must reach the end of `passed_over`, which is a corrupt backup.
    `surviving_loss` says why what is left of the original is not used. With `is_start`, the result takes the name over
    only if that has not gone on.
    """

    at: int | None = None
    tables: list[str] | None = None
    timeline: str | None = None
    surviving: Path | None = None
    allow_short_log: bool = False
    new_keys: KeyProvider | None = None
    progress: Callable[[RebuildProgress], None] = lambda _: None
    passed_over: Record | None = None
    takes_over: bool = False
    is_start: bool = False
    accept_loss: bool = False
    surviving_loss: str | None = None


class _SourceArchive(Archive):
    """The archive without the timelines of other branches. It lists each log again, after the backup was claimed."""

    def __init__(self, root: Location, source: Source, record: Record | None, options: RestoreOptions, scratch: Path
                 ) -> None:
        super().__init__(root, branches=filter(None, [options.timeline]),
                         surviving=filter(None, [options.surviving]), scratch=lambda: scratch,
                         on_download=lambda *counts: options.progress(RebuildProgress("fetching", *counts)))
        self._source, self._record, self._at = source, record, options.at
        self._histories: dict[str, History] = {}

    def history(self, tablet_id: str, server_uuid: str | None = None) -> History:
        if tablet_id not in self._histories:
            whole = super().history(tablet_id, self._record.server_uuid if self._record else None)
            self._histories[tablet_id] = self._source.part_of(whole)
        return self._histories[tablet_id]

    def has(self, tablet_id: str) -> bool:
        try:
            return bool(tablet_id and self.history(tablet_id).branches)
        except NotFound:
            if tablet_id in self._source.logs:
                raise
            return False

    def continuation(self, files: TabletFiles) -> Continuation:
        """Continue a log of the backup, or an empty directory, with the segments of that tablet id."""
        return self.continuing(files.wal_dir, server_uuid=None, until=self._at, tablet_id=files.tablet_id)


class RestoredLogs:
    """One restore from `record`, which is unpacked under its id in the output's scratch directory.

    Attributes:
        are_all: After rebuild(), whether no table was left out on request.
        continues: After rebuild(), whether the result has exactly the end of the source's logs.
        losses: The warnings that tell of acknowledged writes which the result may lack.
    """

    def __init__(self, catalog: Catalog, source: Source, record: Record | None, rebuilding: Rebuilding,
                 options: RestoreOptions, *, may_continue: bool) -> None:
        self._catalog, self._source, self._record = catalog, source, record
        self._rebuilding, self._options, self._scratch = rebuilding, options, rebuilding.output.scratch
        self._started = access.now()
        self._archive = _SourceArchive(catalog.repository.root, source, record, options, self._scratch)
        self._surviving = {files.tablet_id: files for files in find_tablets(options.surviving)} \
            if options.surviving is not None and is_dir(options.surviving / WALS) else {}
        self.warnings: list[str] = []
        self.losses: list[str] = []
        self.are_all = True
        # A server's tablets must not be able to join their groups, and no backup of others opens with an older key.
        is_archived = any(one.is_automatic for one in source.records) or any(
            branch.timeline.location.parent == catalog.repository.root for branch in source.branches)
        self.continues = may_continue and is_archived and (options.at, options.tables, options.timeline,
                                                           options.new_keys) == (None, None, None, None)

    def rebuild(self) -> list[RebuildResult]:
        """Raises LossNotAccepted before any replay, unless only the replay shows the loss."""
        if (loss := self._options.surviving_loss) is not None:
            self._warn_of_tail(f"{loss}, so any writes that were not archived are missing")
        self._require_timelines()
        results = self._rebuild()
        self._require_accepted()
        return results

    def _require_timelines(self) -> None:
        """Refuse a log whose newest timeline is recorded, and missing."""
        newest = dict(sorted(filter(None, map(parse_timeline, self._source.timelines))))
        for tablet_id, number in newest.items():
            branches = self._source.logs[tablet_id].branches if tablet_id in self._source.logs else []
            if not any(branch.timeline.number >= number for branch in branches) and tablet_id not in self._surviving \
                    and not (self._record and tablet_id in self._record.other_logs):
                self.continues = False
                if not self._options.allow_short_log and tablet_id in (self._options.tables or [tablet_id]):
                    raise MissingSegment(f"all archived segments of {timeline_name(tablet_id, number)} are missing",
                                         advice="`archive restore --allow-short-log` restores the rest")

    def _warn_of_loss(self, text: str) -> None:
        self.warnings.append(text)
        self.losses.append(text)

    def _warn_of_tail(self, text: str) -> None:
        """The writes after the archive's end are no loss to a time that the log is known to reach."""
        is_later = self._options.at is not None and not self._options.allow_short_log
        (self.warnings.append if is_later else self._warn_of_loss)(text)

    def _require_accepted(self) -> None:
        if self.losses and not (self._options.accept_loss or self._options.allow_short_log):
            raise LossNotAccepted(f"the restore may lack acknowledged writes: {'; and '.join(self.losses)}",
                                  losses=self.losses, advice="accept_loss=True restores the rest")

    def _rebuild(self) -> list[RebuildResult]:
        record = self._record
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._archive)
            if record is None:
                return [self._from_start(one) for one in self._select(dict.fromkeys(self._source.logs))]
            root = self._scratch / record.id
            if record.manifest.kind == "log":
                return [self._plain_log(record, root)]
            own = {files.tablet_id: files for files in find_tablets(root)}
            self._archive.check_arguments([files.wal_dir for files in own.values()], self._source.later_logs(record))
            wanted = self._select({**{one: self._surviving.get(one) for one in self._later_tablets(record)}, **own})
            if self._options.tables is None:
                wanted = self._without_deleted(wanted, record)
            self._compare_with_surviving(wanted)
            blocks = stack.enter_context(contextlib.closing(open_block_manager([root], read_only=True)))
            try:
                results = [self._one(own[one], blocks) if one in own else self._from_start(one) for one in wanted]
            except InvalidArgument:     # Only the replay shows whether a table was renamed in time.
                self._require_distinct_names(wanted, own)
                raise
            found = {*wanted, *(result.table_name for result in results)}
            self.warnings += [f"no restored table is named {name!r}: the one that had this name was renamed, and any "
                              "that has replaced it is left out" for name in self._options.tables or ()
                              if name not in found]
            return results

    def _compare_with_surviving(self, wanted: list[str]) -> None:
        root = self._options.surviving
        for tablet_id in wanted:
            if self._surviving and tablet_id not in self._surviving:
                self.warnings.append(f"tablet {tablet_id} is restored, but {root} has dropped or lost it")
        for tablet_id, files in self._surviving.items():
            if tablet_id in wanted:
                if not _has_log(files):
                    self._warn_of_tail(f"{root} has lost the log of tablet {tablet_id}, so any writes that were not "
                                       "archived are missing")
            elif self._options.tables is None and _may_be_live(files) and not _has_log(files):
                self._warn_of_loss(f"tablet {tablet_id} is left out: it is not in the backup, and {root} has lost its "
                                   "log")

    def _without_deleted(self, tablet_ids: list[str], record: Record) -> list[str]:
        """Leave out the tablets that were deleted between the backup and the requested time, and not used again."""
        left, at = [], self._options.at
        for tablet_id in tablet_ids:
            branches = self._archive.history(tablet_id).branches if self._archive.has(tablet_id) else []
            deleted = parse_deletion(read(branches[-1].timeline.location / DELETED) or b"") if branches else 0
            if deleted > record.started and deleted > branches[-1].end_timestamp and (at is None or at > deleted) \
                    and self._options.timeline is None:
                self.warnings.append(f"tablet {tablet_id} is left out: it was deleted at {time_text(deleted)}")
            else:
                left.append(tablet_id)
        if not left:
            raise NotFound("all tables of the directory were deleted",
                           advice=f"an earlier time, or `archive restore --table` with {', '.join(tablet_ids)}")
        return left

    def _later_tablets(self, record: Record) -> list[str]:
        """Return the tablets that were created between the backup and the requested time, the newest first."""
        at, passed_over = self._options.at, self._options.passed_over
        ids = {*self._source.later_logs(record), *(passed_over.ends if passed_over else ()),
               *(one for one, files in self._surviving.items() if files.log_dir and list_segments(files.log_dir))}
        following = [one for one in self._source.records if one.number > record.number][:1]
        warn = self._warn_of_loss if self._options.tables is None else self.warnings.append
        for tablet_id in sorted({tablet_id for one in following for tablet_id in one.ends} - ids - record.ends.keys()):
            warn(f"tablet {tablet_id} is left out: it is not archived, and is newer than backup {record.id}")
        created = {one: self._creation_of(one) for one in sorted(ids - record.ends.keys())}
        return sorted((one for one in created if at is None or created[one] < at), key=lambda one: -created[one])

    def _creation_of(self, tablet_id: str) -> int:
        """Return the hybrid time at which a tablet was created, or 0 if it is unknown."""
        if not self._archive.has(tablet_id):
            return 0
        history = self._archive.history(tablet_id)
        return first_timestamp(history) or rebuilt_at(history) or 0

    def _names_of(self, tablet_id: str, files: TabletFiles | None) -> list[str]:
        names = self._catalog.table_names(self._source, tablet_id)
        if files is not None and files.superblock_path is not None:
            with contextlib.suppress(CorruptionError):
                names.append(read_superblock(files.superblock_path).table_name)
        return names

    def _select(self, tablets: dict[str, TabletFiles | None]) -> list[str]:
        if self._options.tables is None:
            return list(tablets)
        names = {tablet_id: [tablet_id, *self._names_of(tablet_id, files)] for tablet_id, files in tablets.items()}
        for table in self._options.tables:
            if not any(table in known for known in names.values()):
                raise NotFound(f"the directory had no table {table!r} at that time",
                               advice="another time, or one of " + ", ".join(known[-1] for known in names.values()))
        wanted = [tablet_id for tablet_id, known in names.items() if set(known) & set(self._options.tables)]
        self.are_all = len(wanted) == len(tablets)
        return wanted

    def _require_distinct_names(self, wanted: list[str], own: dict[str, TabletFiles]) -> None:
        names = {one: self._names_of(one, own.get(one) or self._surviving.get(one))[-1:] for one in wanted}
        for newer, older in itertools.combinations(wanted, 2):
            if newer not in own and names[newer] == names[older] != []:
                raise InvalidArgument(f"tablet {newer} was created after the backup with the name {names[newer][0]!r}, "
                                      f"which tablet {older} has too", advice="`archive restore --table` with an id")

    def _plain_log(self, record: Record, root: Path) -> RebuildResult:
        """A log gets its id with its first entry, so the backup may not have one."""
        surviving, output = self._options.surviving, self._rebuilding.output
        tablet_id = record.manifest.source_id or next(iter(self._source.later_logs(record)), None) \
            or (surviving and tablet_id_in(surviving)) or ""
        self._select({tablet_id: None})
        self.warnings += [f"the directory has since held another log, {other}, which is not restored"
                          for other in self._source.later_logs(record) if other != tablet_id]
        self._archive.check_arguments([root])
        if record.last_timestamp or self._archive.has(tablet_id):
            return self._one(TabletFiles(tablet_id, root), None)
        if output.is_in_place:
            raise InvalidArgument("a log can be restored only in an empty or new directory", path=output.path)
        is_later = (self._options.at or 0) > record.started
        if self._options.passed_over or (is_later and not self._options.allow_short_log):
            raise MissingOperations(f"the log was empty at {time_text(record.started)}, and is not archived",
                                    advice="`archive restore --allow-short-log` restores it without entries")
        for path in root.iterdir():
            if path.name != MANIFEST:
                sync_path(shutil.move(path, output.root))
        return RebuildResult(output.path, None, None, 0, None, (f"restored in {output.path} as a log without entries",))

    def _from_start(self, tablet_id: str) -> RebuildResult:
        if not self._archive.has(tablet_id):
            raise MissingOperations(f"tablet {tablet_id} is neither in an intact backup nor in the archive",
                                    advice="`archive restore --allow-short-log` restores the others")
        (directory := self._scratch / tablet_id).mkdir()
        names = self._names_of(tablet_id, self._surviving.get(tablet_id))
        self._rebuilding.default_name = names[0] if names else None
        config = self._rebuilding.default_config = self._config_of(tablet_id)
        try:
            result = self._one(TabletFiles(tablet_id, directory), None)
        except CorruptionError as error:
            if self._record is not None:
                others = f"`archive restore --table` for the others, as no earlier backup has tablet {tablet_id}"
                error.advice = f"{error.advice}; or {others}" if error.advice else others
            raise
        lacking = [] if names else ["name"]
        if config is None or self._options.at is not None:      # It may have been recorded after that time.
            lacking.append("configuration of that time, such as a version column")
        if result.table_name is not None and lacking:
            self.warnings.append(f"table {result.table_name!r} is in no earlier backup, so it may lack its "
                                 + " and its ".join(lacking))
        return result

    def _config_of(self, tablet_id: str) -> pb.TableExtraConfigPB | None:
        """Return a table's earliest known configuration. Its log has only the later alterations."""
        config = self._catalog.origin_of(self._archive.history(tablet_id).branches[0]).table_config()
        if config is None and (files := self._surviving.get(tablet_id)) and files.superblock_path is not None:
            with contextlib.suppress(CorruptionError):
                config = read_superblock(files.superblock_path).message.extra_config
        return config

    def _one(self, files: TabletFiles, blocks: BlockManager | None) -> RebuildResult:
        self._require_accepted()
        tablet_id, options = files.tablet_id, self._options
        if self._record and tablet_id in self._record.archived_logs \
                and not (options.allow_short_log or self._archive.has(tablet_id)):
            raise MissingSegment(f"all archived segments of log {tablet_id} are missing",
                                 advice="`archive restore --allow-short-log` restores the backup alone")
        continuation = self._archive.continuation(files) if self._archive.has(tablet_id) else None
        if continuation is None:
            self.warnings.append(f"the repository has no archived segments of log {tablet_id}, so any writes after the "
                                 "backup are missing")
        else:
            self.warnings += [f"{name} is corrupt, so the surviving directory's segment was used"
                              for name in continuation.replaced]
            if options.at is None and _was_emptied(continuation, options.passed_over or self._record):
                self.continues = False
                return self._rebuilding.empty_log(files, ReplayOptions(continuation=continuation))
        allows_short = options.allow_short_log or self._was_quiet(tablet_id, continuation)
        if self._record and tablet_id in self._record.ends and continuation is not None:
            allows_short |= _limit_gap(continuation, self._record, options.at)
        self._rebuilding.options = ReplayOptions(
            options.at, allow_short_log=allows_short,
            progress=lambda done, total, _: options.progress(RebuildProgress("replaying", done, total)))
        self.continues &= options.passed_over is None and (continuation is None or (
            continuation.problem is None and [part.last_index for part in continuation.parts] == [None]))
        stored = self._source.logs.get(tablet_id)
        result = self._rebuilding.one(files, blocks, replace(self._rebuilding.options, continuation=continuation),
                                      positions=self._positions(files, continuation), continues=self.continues,
                                      archived_sequence=0 if stored is None else stored.current()[-1].last)
        self.continues &= result.tablet_id in (None, tablet_id)
        # An earlier backup stands in for a corrupt one only if it leads as far.
        if options.passed_over and (end := options.passed_over.ends.get(tablet_id)) \
                and (result.last_time or to_datetime(0)) < to_datetime(end.timestamp):
            raise MissingOperations(f"backup {options.passed_over.id} is corrupt, and the archive ends before its last "
                                    f"operation, at {time_text(end.timestamp)}",
                                    advice="`archive restore --allow-short-log` restores what is left")
        if (lack := next((note for note in result.notes if MAYBE_TRUNCATED in note), None)) \
                and not options.allow_short_log:
            raise MissingOperations(f"the log cannot be restored exactly: {lack}",
                                    advice="`archive restore --allow-short-log` restores it without them")
        for note in result.notes:
            if note.startswith(CLOCK_RAN_AHEAD):
                self._warn_of_loss(note)
        return result

    def _positions(self, files: TabletFiles, continuation: Continuation | None) -> dict[str, int] | None:
        """Return the latest positions of a log's consumers, or None if the result is of an earlier time."""
        if self._options.at is not None or (continuation is not None and continuation.problem is not None):
            return None
        history, end = self._source.logs.get(files.tablet_id), self._record and self._record.ends.get(files.tablet_id)
        last = None if history is None or self._options.timeline else history.current()[-1]
        found = read_positions(files.wal_dir, None if continuation is None else continuation.kept_index)
        if last is not None and (archived := last.timeline.positions) is not None:
            found = archived if not end or end.sequence <= last.last else {
                name: max(found.get(name, 0), archived.get(name, 0)) for name in found | archived}
        if continuation is not None and continuation.surviving is not None:
            found = {name: position or found.get(name, 0)
                     for name, position in read_positions(continuation.surviving).items()}
        return found

    def _was_quiet(self, tablet_id: str, continuation: Continuation | None) -> bool:
        """Return whether the log is known to have no further operation before the time."""
        at, own = self._options.at, self._record.ends.get(tablet_id) if self._record else None
        if at is None or (continuation is not None and continuation.problem is not None):
            return False
        last_index = own.last.index if own else 0
        if continuation is not None:
            route = continuation.route
            last_index = max(last_index, route.branch.last_index)
            has_survived = any(one.timeline.is_surviving for one in self._archive.history(tablet_id).branches)
            has_footer = all(timeline.outline(sequences[-1]) for timeline, sequences in route.pieces[-1:])
            if at <= (self._started if has_survived else _unless_ahead(route.end_timestamp) if has_footer else 0):
                return True
        return any(at <= _unless_ahead(record.started) and (end := record.ends.get(tablet_id))
                   and end.last.index == last_index and end.timestamp < at
                   and (own is None or end[:2] == own[:2] if continuation is None
                        else route_of(continuation.route.branch, end, at).fit != Fit.DIVERGES)
                   for record in self._source.records)


def _was_emptied(continuation: Continuation, record: Record | None) -> bool:
    """Return whether a log is known to have had no entry since `truncate_after(0)`. Only its backup may have one."""
    branch, backed_up = continuation.route.branch, record.last_timestamp if record else 0
    outlines = (branch.outline(sequence) for sequence in range(branch.first, branch.last + 1))
    return continuation.problem is None \
        and any(not cut.kept_index and backed_up <= cut.timestamp for cut in branch.truncations) \
        and all(outline is not None and not outline.last_index for outline in outlines)


def _has_log(files: TabletFiles) -> bool:
    return bool(files.log_dir and tablet_id_in(files.log_dir))


def _may_be_live(files: TabletFiles) -> bool:
    """Return False for a tombstone, and for a tablet whose creation was not completed."""
    with contextlib.suppress(CorruptionError):
        return files.superblock_path is not None and read_superblock(files.superblock_path).is_ready
    return True


def _unless_ahead(timestamp: int, *later: int) -> int:
    """Return a hybrid time, or 0 if the present or the times of later events show that its clock was ahead."""
    return timestamp if timestamp <= min([access.now(), *later]) + from_micros(AHEAD_US_MAX) else 0


def _times_after_backup(route: Route) -> list[int]:
    """Return the times of the first operations after a backup, and after each gap."""
    branch, start = route.branch, route.start
    sequences = {start.sequence + 1, start.sequence + 2, *(gap.stop for gap in branch.gaps)}
    return [found.timestamp for index in {start.last.index + 1, *map(branch.index_from, sequences)}
            if index > start.last.index and (found := branch.find(index))]


def _limit_gap(continuation: Continuation, record: Record, at: int | None) -> bool:
    """Keep a gap after a backup from blocking that backup's own time. Returns whether it has all that `at` needs."""
    problem = continuation.problem
    if problem is None or not continuation.is_of_one_history or continuation.route.truncation is not None:
        return False
    started = _unless_ahead(record.started, *_times_after_backup(continuation.route))
    end = max(started, record.last_timestamp + from_micros(1))
    if at is not None and at <= end:
        continuation.is_cut = True
        return at <= started
    way_out = f"`archive restore --at {time_text(end)} --allow-short-log` restores the backup without later writes"
    continuation.problem = replace(problem, advice="; ".join(filter(None, [problem.advice, way_out])))
    return False
