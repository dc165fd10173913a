"""Restores a directory from a repository: picks the backup, unpacks it, and rebuilds it with the archived segments.

- The latest state of the current branch continues that branch's logs. Any other result begins a branch.
- The output has all tables of the backup and those that were created after it, except deleted ones, or none.
- A backup that is corrupt gives way to an earlier one, but only if the archive then leads at least as far.
- A log that ends before the requested time is accepted if a later backup, a later footer or the log itself shows that
  it was quiet.
"""
import contextlib
import glob
import itertools
import os
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common import arguments
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, hybrid_time_of, time_text
from kudu_storage.errors import (
    Contradiction,
    CorruptionError,
    InvalidArgument,
    MissingKey,
    MissingOperations,
    NotFound,
)
from kudu_storage.fs.files.layout import TABLET_META, WALS, find_tablets
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.server_keys import not_encrypted
from kudu_storage.fs.object_stores.paths import without_secrets
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions, open_output
from kudu_storage.recovery.rebuilds.rebuilding import Rebuilding, RebuildProgress, RebuildResult
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import AnyPath, Key
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.continuing import Directory
from kudu_storage.recovery.repository.restored_logs import RestoredLogs, RestoreOptions
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.claims import claimed
from kudu_storage.recovery.repository.stored.files import Repository
from kudu_storage.recovery.repository.stored.packs import Packs
from kudu_storage.recovery.repository.stored.records import Record, number_of
from kudu_storage.tablet.bootstrap.log_replay import ReplayOptions
from kudu_storage.wal.archive.history.continuation import tablet_id_in
from kudu_storage.wal.archive.history.routes import Fit, route_of
from kudu_storage.wal.archive_record import ArchiveRecord, write_record
from kudu_storage.wal.manifest import MANIFEST_NAME, read_log_manifest
from kudu_storage.wal.reader import is_segment_name
from kudu_storage.wal.standing import Standing, new_branch

_ATTEMPTS: Final = 4


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """A directory that was restored and verified.

    Attributes:
        name, branch: What was restored.
        backup_id: The backup that was used, or None if the archived segments were enough.
        surviving: The directory whose newer segments were used too, or None.
        results: One for each tablet, or one for a log.
        warnings: What needs attention, such as a corrupt backup that was passed over.
        losses: The warnings that tell of acknowledged writes which the result may lack.
    """

    name: str
    branch: str
    backup_id: str | None
    surviving: str | None
    results: tuple[RebuildResult, ...]
    warnings: tuple[str, ...]
    losses: tuple[str, ...] = ()


def restore(location: AnyPath, name: str, out: AnyPath, *, at: int | datetime | None = None,
            tables: Iterable[str] | None = None, branch: str | None = None, surviving: AnyPath | bool = True,
            take_over: bool = False, allow_short_log: bool = False, key: Key = None, old_keys: Sequence[bytes] = (),
            progress: Callable[[RebuildProgress], None] | None = None, accept_loss: bool = False) -> RestoreReport:
    """Restore a log or the tables of a directory as of any time, and verify them.

    The disk of `out` needs space for the backup and the later segments as well. A table that was created after the
    backup begins with the configuration that it had when it was first archived. If it is encrypted, only a surviving
    directory has its name. One that `local_replica delete` has removed since is left out unless it is named, if that
    command could tell the archive.

    Args:
        location: The repository.
        name: The name of the backups. A table's name or a tablet id restores only that.
        out: A directory that is empty or does not exist. Tables can also be added to one that has others.
        at: A datetime with a time zone, or a hybrid time. Only earlier operations are included.
        tables: The only tables to restore, by their names in any backup, or by tablet id.
        branch: The branch to restore instead of the current one.
        surviving: The directory that was backed up, for the segments that it has not archived. With True, it is used if
            it is still at its path, and was the last to write. If what is left at that path cannot be used, that is a
            warning or an error. False uses the repository alone.
        take_over: Let `out` become the service with its first write or backup. That is implied if it has the service's
            path.
        allow_short_log: Accept a log that ends before `at` although nothing shows that it was quiet, an archive
            whose end is missing, and less than a corrupt backup had.
        key, old_keys, progress: As for `rebuild()`. The step "fetching" first counts the files of the backup.
        accept_loss: Restore although acknowledged writes may be missing, and list that in `losses`. `allow_short_log`
            implies it.

    Raises:
        NotFound: The location, the name or a table is missing.
        InvalidArgument: There is a fork, whose branches the error lists, or `out` holds other files or a broken table.
        LossNotAccepted: The result may lack acknowledged writes, which the error lists. `out` is then unchanged.
        CorruptionError: The rows or entries of that time cannot be determined. `out` is then unchanged.
        MissingKey, WrongKey, NoSpace, DiskError: As for `rebuild()`.
    """
    target = Path(arguments.directory(out, "out must be a string or a path"))
    timestamp = None if at is None else hybrid_time_of(at)
    if not 0 <= (timestamp or 0) <= TIMESTAMP_MAX:
        raise InvalidArgument("at is outside the range of hybrid time (1970 to 2112)")
    names = None if tables is None else [arguments.text(table, "a table's name")
                                         for table in arguments.items(tables, "tables", "a list of table names")]
    if names == []:
        raise InvalidArgument("the list of tables is empty", advice="None for all tables")

    options = RestoreOptions(timestamp, names, allow_short_log=allow_short_log, progress=progress or (lambda _: None),
                             new_keys=access.provider_for(key) if old_keys else None, takes_over=take_over,
                             accept_loss=accept_loss)
    with access.opened(location, key, old_keys) as repository:
        return _attempts(repository, lambda catalog: _attempt(catalog, name, target, branch, surviving, key, options))


def restore_latest(repository: Repository, name: str, out: Path, key: Key) -> RestoreReport:
    """Restore a service at its start, at a cost that does not grow with its older backups. Raises as restore()."""
    options = RestoreOptions(takes_over=True, is_start=True)
    return _attempts(repository, lambda catalog: _attempt(catalog, name, out, None, False, key, options),
                     is_recent=True)


def _attempts(repository: Repository, attempt: Callable[[Catalog], RestoreReport], *, is_recent: bool = False
              ) -> RestoreReport:
    for _ in range(_ATTEMPTS):
        try:
            with open_catalog(repository, is_recent=is_recent) as catalog:
                return attempt(catalog)
        except _Overtaken as overtaken:
            (error,) = overtaken.args
    raise error


def _attempt(catalog: Catalog, name: str, out: Path, branch: str | None, surviving: AnyPath | bool, key: Key,
             options: RestoreOptions) -> RestoreReport:
    service = catalog.find(name)
    source = service.pick(options.at, branch)
    if key is not None and service.records and not any(record.key for record in source.records or service.records):
        raise not_encrypted(source.path)
    if options.takes_over and not service.records and service.name in source.logs:
        raise InvalidArgument(f"{name!r} has no backups whose name could be taken over")
    if isinstance(surviving, bool):
        original, loss = find_original(service, source) if surviving else (None, None)
    else:
        original, loss = _named_directory(surviving), None
    options = replace(options, tables=options.tables or (None if name == service.name else [name]),
                      timeline=None if branch == source.id else branch, surviving=original, surviving_loss=loss)
    with _noticing_removals(service, original):
        report = restore_source(catalog, service, source, out, options)
    return replace(report, warnings=(*report.warnings, *(service.side_problems() if branch is None else ())))


class _Overtaken(Exception):
    """Wraps the error of an attempt during which a running service or `expire` has removed files."""


@contextlib.contextmanager
def _noticing_removals(service: Service, surviving: Path | None) -> Iterator[None]:
    before = _segments_in(surviving)
    try:
        yield
    except (NotFound, CorruptionError, FileNotFoundError) as error:
        # A recovery may have removed a segment, and reused its name since.
        was_listed = type(error) is FileNotFoundError
        if was_listed or before - _segments_in(surviving) or service.has_expired(*service.records):
            raise _Overtaken(error) from error
        raise


def _segments_in(root: Path | None) -> set[str]:
    return {name for pattern in ("wal-*", f"{WALS}/*/wal-*") if root for name in glob.glob(pattern, root_dir=root)}


def find_original(service: Service, source: Source) -> tuple[Path | None, str | None]:
    """Return the directory at the source's path if it has last written that, or else why what is there is not used."""
    try:
        if not source.path or not _may_have_had_writes(root := Path(source.path)):
            return None, None
        found, directory = _logs_in(root), Directory(server_roots(root), service.name, is_named=True)
        own = service.source(directory.standing.branch) or next((one for one in service.sources if not (
            directory.timelines.isdisjoint(branch.name for branch in one.branches))), None)
    except OSError as error:
        return None, f"{source.path} cannot be read ({error})"
    if directory.standing.origin or own not in (None, source) \
            or (own is service.current and not directory.has_turn_in(service)):
        return None, None       # It has none of the source's writes that the repository lacks.
    if not found:
        return None, f"{root} has lost its log segments"
    return (root, None) if found & (source.tablet_ids or found) else (None, f"{root} holds other logs now")


def _may_have_had_writes(root: Path) -> bool:
    """Return False if a path has nothing of a log or a table, or only an empty log. Raises OSError."""
    names = os.listdir(root) if is_dir(root) else []
    if any(name in (WALS, TABLET_META) or is_segment_name(name) for name in names):
        return True
    manifest = read_log_manifest(root)
    return MANIFEST_NAME in names if manifest is None else manifest.acknowledged.op_index > 0


def _named_directory(given: AnyPath) -> Path:
    root = Path(arguments.directory(given, "surviving must be a string, a path or a bool"))
    with contextlib.suppress(OSError):      # The restore reports that.
        _logs_in(root)
    return root


def _logs_in(root: Path) -> set[str]:
    """Return the tablet ids of a surviving directory's logs. Raises MissingKey or OSError."""
    try:
        return set(os.listdir(root / WALS) if is_dir(root / WALS) else filter(None, [tablet_id_in(root)]))
    except MissingKey as error:
        error.advice = f"{error.advice}; `archive restore --repository-only` leaves this directory out"
        raise


def restore_source(catalog: Catalog, service: Service, source: Source, out: Path, options: RestoreOptions, *,
                   is_claimed: bool = False) -> RestoreReport:
    """Restore one branch, and claim its backups unless the caller has. Raises as restore()."""
    if options.timeline is None and (fork := source.clone_error(options.at)):
        raise fork
    records, private = _candidates(service, source, options), Permissions(0, -1, 0, 0)
    if records:
        _require_past(source, records[0], options)
    rebuilding = Rebuilding(out, ReplayOptions(), new_identity=True, new_keys=options.new_keys,
                            progress=options.progress)
    with contextlib.ExitStack() as stack:
        output = rebuilding.output = stack.enter_context(
            open_output(out, records[0].permissions if records else SourcePermissions(private, private)))
        if output.is_in_place:
            _require_no_broken_original(output.root, source)
        used, warnings = None, []
        for record in records:
            if not is_claimed:
                stack.enter_context(claimed(catalog.repository, service.home_of(record), secrets.token_hex(8), [record],
                                            is_required=False))
                if service.has_expired(record):
                    raise NotFound(f"backup {record.id} has just expired", path=str(service.home))
            try:
                Packs(catalog.repository, service.home_of(record), access.key_of(record, output.scratch)).unpack(
                    record.packs, output.scratch / record.id,
                    lambda *counts: options.progress(RebuildProgress("fetching", *counts)))
            except CorruptionError as error:
                if record is records[-1]:
                    raise
                warnings.append(f"backup {record.id} was passed over: {error}")
            else:
                used = record
                break
        if used is not None and used is not records[0] and not options.allow_short_log:
            # The archive must lead at least as far as the corrupt backup did.
            options = replace(options, passed_over=records[0])
        logs = RestoredLogs(catalog, source, used, rebuilding, options,
                            may_continue=source is service.current and not output.is_in_place)
        try:
            results = logs.rebuild()
            if service.name not in source.logs and (logs.are_all or options.takes_over) and not output.is_in_place:
                branch = source.directory_id if logs.continues else new_branch()
                Standing(service.name if options.takes_over else "", branch, (), service.name, not logs.continues,
                         options.takes_over, seen=source.state if options.is_start else "",
                         earlier_branches=service.branches_before(branch)).write(output.root)
            if source.logs and (options.takes_over or os.path.realpath(out) == source.path):
                _record_archive(catalog.repository, output.root, results)
        except BaseException as error:
            rebuilding.undo()       # The output has all tables or none.
            if isinstance(error, CorruptionError) and (error.path or "").startswith(str(output.scratch)):
                error.path = os.path.relpath(str(error.path), output.scratch)       # It begins with the backup's id.
            raise
        output.publish()
    return RestoreReport(service.name, source.id, used.id if used else None,
                         str(options.surviving) if options.surviving else None, tuple(results),
                         (*warnings, *logs.warnings), tuple(logs.losses))


def _require_no_broken_original(root: Path, source: Source) -> None:
    """Only its metadata shows that a table's name is taken. Without that, it would block each opening or backup."""
    for files in find_tablets(root):
        with contextlib.suppress(CorruptionError):
            if files.tablet_id not in source.tablet_ids \
                    or (files.superblock_path is not None and read_superblock(files.superblock_path)):
                continue
        raise InvalidArgument(f"the directory still holds tablet {files.tablet_id}, whose metadata is corrupt or "
                              "missing", path=str(root),
                              advice="move the directory away, and name it in `archive restore --surviving`")


def _record_archive(repository: Repository, root: Path, results: Sequence[RebuildResult]) -> None:
    """Let the new logs keep their segments if they are opened without the archive, as the originals did."""
    place = os.path.abspath(repository.root) if isinstance(repository.root, Path) \
        else without_secrets(repository.address)
    for result in results:
        write_record(str(root / WALS / result.tablet_id if result.tablet_id else root), ArchiveRecord(place), Disk())


def _candidates(service: Service, source: Source, options: RestoreOptions) -> list[Record]:
    """Return the backups that lead to the requested time, the best first."""
    at, own = options.at, [record for record in source.records if _is_on_branch(source, record, options.timeline)]
    borrowed = list(filter(source.continues, itertools.takewhile(
        lambda record: record not in source.records, service.records)))
    records = [*borrowed, *(record for record in own if not source.is_outdated(record))]
    if service.records and not records and (source.records or source not in service.line[:1]):
        others = " or ".join(str(other) for other in service.sources if other.records)
        raise MissingOperations(f"branch {source} of {service.name!r} has no backup",
                                advice=f"back it up; if it is lost, `archive restore --branch` with {others}")
    lost = [one for one in service.corrupt if records and number_of(one) > records[-1].number]
    if lost and at is None and not options.allow_short_log:
        raise CorruptionError(f"the record of the newest backup, {lost[-1]}, is corrupt", path=str(service.home),
                              advice="`archive restore --allow-short-log` continues the backup before it")
    if options.tables is not None:      # A dropped table is only in earlier backups.
        for table in options.tables:
            while records and not _may_have(source, records[-1], table) \
                    and any(_may_have(source, record, table) for record in records):
                records.pop()
    if at is not None:
        records = [record for before, record in zip([None, *records], records, strict=False)
                   if record.last_timestamp < at and (record.started <= at or _only_grew(source, before, record, at))
                   ] or records[:1]
    return records[::-1]


def _require_past(source: Source, record: Record, options: RestoreOptions) -> None:
    """Refuse a time before the oldest backup if a truncation or a drop may have removed something in between."""
    if (at := options.at) is None or at >= record.started or record not in source.records[:1]:
        return
    later = f"a time from {time_text(record.started)} on"
    for branch in source.branches:
        for cut in branch.truncations:
            if at <= cut.timestamp <= record.started and not any(
                    (outline := one.outline(cut.sequence)) and cut.has_removed(outline.writer_id, outline.last_index)
                    for one in source.branches):
                raise MissingOperations(f"the log was truncated after entry {cut.kept_index} between that time and the "
                                        "oldest backup, and the repository lacks the removed entries", advice=later)
    for tablet_id in record.other_logs if options.tables is None else ():
        if tablet_id in source.later_logs(None):
            raise MissingOperations(f"tablet {tablet_id} may have existed at that time, but was dropped before the "
                                    "oldest backup", advice=f"{later}, or `archive restore --table` for the others")


def _may_have(source: Source, record: Record, table: str) -> bool:
    """Return False if a table is known to have been dropped before a backup, and no other was created since."""
    ids = {tablet_id for one in source.records for tablet_id in one.ends
           if table in (tablet_id, one.tables.get(tablet_id))}
    return not ids or not ids.isdisjoint(record.ends) or any(
        tablet_id not in (*record.ends, *record.other_logs) for tablet_id in source.logs)


def _only_grew(source: Source, before: Record | None, record: Record, at: int) -> bool:
    """Return whether a backup from after a time lacks nothing of that time, as after a drop or a truncation."""
    if before is not None and record.manifest.kind == "log":        # Log GC and consumers may have gone on since.
        with contextlib.suppress(InvalidArgument):
            if any(route.problem is None and route.branch.last_index >= record.ends[tablet_id].last.index
                   for tablet_id, route in source.routes(before).items() if tablet_id in record.ends):
                return False
    return not any(cut.timestamp >= at for branch in source.branches for cut in branch.truncations) and all(
        tablet_id in record.ends and record.ends[tablet_id].last.index >= end.last.index
        for tablet_id, end in (before.ends.items() if before else ()) if tablet_id) and not (
        before and source.logs.keys() & set(record.other_logs) - set(before.other_logs))


def _is_on_branch(source: Source, record: Record, timeline: str | None) -> bool:
    """Return False for the backup of a clone with the same directory, against which the user has decided."""
    for tablet_id, history in source.logs.items():
        if (end := record.ends.get(tablet_id)) is None:
            continue
        if named := [branch for branch in history.branches if branch.name == timeline]:
            if route_of(named[0], end, None).fit != Fit.CONTINUES and history.routes(end):
                return False
        elif any(branch.timeline.choice for branch in history.branches) and history.routes(end):
            with contextlib.suppress(InvalidArgument):
                if (problem := history.route(end).problem) is not None and problem.kind == Contradiction.kind:
                    return False
    return True
