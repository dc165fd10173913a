"""Proves that a repository can be restored, by a restore into a scratch directory and by reading all else."""
import contextlib
import os
import secrets
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Final

from kudu_storage.common.hybrid_time import time_text, to_micros
from kudu_storage.common.shell import command
from kudu_storage.common.times import duration_text
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, MissingKey, NotFound, Unsupported
from kudu_storage.fs.files.layout import WALS, find_tablets
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import Age, AnyPath, Key
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.listing import corrupt_records, log_info, starts_of
from kudu_storage.recovery.repository.restored_logs import RestoreOptions
from kudu_storage.recovery.repository.restoring import find_original, restore_source
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.claims import claimed
from kudu_storage.recovery.repository.stored.packs import PackChecks
from kudu_storage.wal.archive.history import Branch
from kudu_storage.wal.archive.history.continuation import tablet_id_in
from kudu_storage.wal.archive.history.stored_timeline import StoredTimeline
from kudu_storage.wal.archive.verification import verify_segment
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.backup.manifest import LogEnd
from kudu_storage.wal.find_operation import find_operation
from kudu_storage.wal.lineage import read_truncations
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.manifest import read_log_manifest
from kudu_storage.wal.reader import list_segments, open_segment

_AHEAD_S_MAX: Final = 900       # by which the clock of a backup may have been ahead of this one


@dataclass(frozen=True, slots=True)
class CheckReport:
    """The check of one name. It has passed if there are no problems.

    Attributes:
        name: The name of the backups, or the tablet id of a log that has none.
        count: The rows or entries that were restored, or None if nothing was.
        last_time: The time of the last operation that was restored, or None.
        problems: What cannot be restored, or is too old.
        warnings: What needs attention, but fails no restore.
    """

    name: str
    count: int | None
    last_time: datetime | None
    problems: tuple[str, ...]
    warnings: tuple[str, ...]


def check(location: AnyPath, name: str | None = None, *, max_age: Age | None = None, max_lag: Age | None = None,
          latest: bool = False, branch: str | None = None, key: Key = None, old_keys: Sequence[bytes] = (),
          scratch_dir: AnyPath | None = None) -> list[CheckReport]:
    """Restore the latest state of each name from the repository alone, and verify all that earlier times need.

    It also fails while a side branch has acknowledged writes, until `choose()` settles that.

    Args:
        location: The repository.
        name: The only name to check. Without it, a log or a copy that was never backed up is only a warning.
        max_age: The age that the newest backup may have, such as "25h". A quiet log passes.
        max_lag: The age of the oldest write that the archive may lack, or for a log without an archive, the backups.
            Where the service's directory is at its path, its log shows which writes those are. Elsewhere, a log that
            is quiet for longer fails too.
        latest: Check only the latest state, and not the earlier backups and segments.
        branch: The branch to check instead of the current one. It requires `name`.
        key, old_keys: As for `restore()`.
        scratch_dir: A directory with space for a restore. It defaults to `TMPDIR`, or else /var/tmp.

    Raises:
        NotFound: The location is missing, has no backups, or lacks the name.
        InvalidArgument, DiskError: An argument is invalid, or the location cannot be listed.
    """
    max_age_s, max_lag_s = access.age_seconds(max_age, "max_age"), access.age_seconds(max_lag, "max_lag")
    if branch is not None and name is None:
        raise InvalidArgument("a branch requires its name too")
    started = access.now()
    with access.opened(location, key, old_keys) as repository, open_catalog(repository, scratch_dir) as catalog:
        services = catalog.select(name)
        if not any(service.records or service.corrupt or service.sides for service in services):
            raise NotFound("there are archived segments, but no backup that this user may read",
                           path=str(repository.root), advice="kudu-storage archive backup")
        checking = _Check(catalog, started, max_age_s, max_lag_s, latest, branch)
        unclaimed = [one for one in services if one.records and one.is_unclaimed and len(services) > 1]
        return [*(checking.pass_over(one) if one in unclaimed else checking.run(one) for one in services),
                *(CheckReport(one, None, None, (), ("it was not checked, because this user may not read it",))
                  for one in catalog.unreadable if name is None)]


@dataclass(frozen=True, slots=True)
class _Check:
    catalog: Catalog
    started: int
    max_age_s: float | None
    max_lag_s: float | None
    only_latest: bool
    branch: str | None

    def pass_over(self, service: Service) -> CheckReport:
        deleting = command("archive", "delete", self.catalog.repository.public, service.name)
        return CheckReport(service.name, None, None, (), ("it has only the backup of its first opening, and was not "
                                                          f"checked; if it was a drill, {deleting} removes it",))

    def run(self, service: Service) -> CheckReport:
        problems = [] if self.only_latest and service.records else list(corrupt_records(service))
        problems += service.side_problems() if self.branch is None else ()
        if not service.records:
            return CheckReport(service.name, None, None, tuple(problems), ("it has no backup, and was not checked",))
        out, restored = self.catalog.scratch() / secrets.token_hex(8), None
        with claimed(self.catalog.repository, service.home, out.name, service.records, is_required=False):
            if service.has_expired(*service.records):
                with open_catalog(self.catalog.repository, self.catalog.scratch()) as catalog:
                    return replace(self, catalog=catalog).run(catalog.find(service.name))
            try:
                source = service.pick(None, self.branch)
                problems += self._age_problems(service, source)
                problems += self._lag_problems(service, source)
                problems += self._file_problems(service, source)
                restored = restore_source(self.catalog, service, source, out, RestoreOptions(
                    timeline=None if self.branch == source.id else self.branch), is_claimed=True)
            except KuduStorageError as error:
                problems.append(str(error))
            finally:
                shutil.rmtree(out, ignore_errors=True)
        if restored is None:
            return CheckReport(service.name, None, None, tuple(dict.fromkeys(problems)), ())
        return CheckReport(service.name, sum(result.count for result in restored.results),
                           max(filter(None, (result.last_time for result in restored.results)), default=None),
                           tuple(dict.fromkeys(problems)), restored.warnings)

    def _age_s(self, timestamp: int) -> float:
        return to_micros(self.started - timestamp) / 1e6

    def _age_problems(self, service: Service, source: Source) -> Iterator[str]:
        if self.max_age_s is None:
            return
        own = [record for record in service.own_records if record in source.records]
        if not (records := own or source.records or list(filter(source.continues, service.records))):
            yield f"branch {source} has no backup of its own"
        elif (age_s := self._age_s(records[-1].started)) > self.max_age_s:
            yield f"the newest backup is {duration_text(age_s)} old, which is more than {duration_text(self.max_age_s)}"
        elif age_s < -_AHEAD_S_MAX:
            yield f"the newest backup is dated {time_text(records[-1].started)}, so a clock is or was wrong"

    def _lag_problems(self, service: Service, source: Source) -> Iterator[str]:
        if self.max_lag_s is None:
            return
        newest, root = source.records[-1] if source.records else None, find_original(service, source)[0]
        local = {} if root is None else {files.tablet_id: files.log_dir or files.wal_dir for files in find_tablets(root)
                                         } if is_dir(root / WALS) else {tablet_id_in(root) or "": root}
        for tablet_id in local or (source.logs if newest is None else [*newest.ends, *source.later_logs(newest)]):
            if newest and newest.manifest.kind == "log" and newest.manifest.source_id not in ("", tablet_id):
                yield f"the directory now holds another log, {tablet_id}, whose writes a restore lacks"
                continue
            branches = source.logs[tablet_id].current() if tablet_id in source.logs else []
            end = newest.ends.get(tablet_id) if newest else None
            timestamp = max((branch.end_timestamp for branch in branches), default=0)
            # A new backup says nothing about the archiver, unless that has got as far.
            if newest and end and branches and all(branch.last_index < end.last.index for branch in branches):
                timestamp = max(timestamp, newest.unarchived.get(tablet_id, newest.started))
            elif newest:
                timestamp = max(timestamp, newest.started)
            if tablet_id in local:
                end = None if branches and read_record(local[tablet_id]) else end
                timestamp = _first_unarchived(local[tablet_id], end, branches, timestamp) or self.started
            if not -_AHEAD_S_MAX <= self._age_s(timestamp) <= self.max_lag_s:
                yield (f"the {'archive' if branches else 'repository'} lacks {'the' if local else 'any'} writes to log "
                       f"{tablet_id} from {time_text(timestamp)} on, which is not within the last "
                       f"{duration_text(self.max_lag_s)}; the service must run with this archive, and its log says why "
                       "archiving fails")

    def _file_problems(self, service: Service, chosen: Source) -> Iterator[str]:
        checks = {home: PackChecks(home) for home in service.homes}
        for source in [chosen] if self.only_latest or self.branch else service.sources:
            for record in source.records[-1 if self.only_latest else 0:]:
                if trouble := checks[service.home_of(record)].trouble(record.packs):
                    yield f"backup {record.id} cannot be restored: {trouble}"
                try:
                    access.key_of(record, self.catalog.scratch())
                except MissingKey as error:
                    yield str(error)
            if not self.only_latest and (source.records or source is chosen):
                for tablet_id in source.logs:
                    if source is chosen and self.branch in (None, source.id):
                        yield from log_info(self.catalog, service, source, tablet_id).problems
                    yield from _segment_problems(service, source, tablet_id)


def _first_unarchived(log: Path, end: LogEnd | None, branches: list[Branch], if_collected: int) -> int | None:
    """Return the time of a log's first write or truncation that is neither in its backup nor in its branches."""
    ends = [(end.writer_id, end.last.index)] if end else []
    ends += [(outline.writer_id if (outline := one.outline(one.last)) else 0, one.last_index) for one in branches]
    for cut in read_truncations(str(log)):      # Later writes use the removed indexes again.
        left = [one for one in ends if not cut.has_removed(*one)]
        if left != ends:
            if not any(cut in branch.truncations for branch in branches):
                return cut.timestamp
            ends = left
    return _time_of(log, max((index for _, index in ends), default=0) + 1, if_collected)


def _time_of(log: Path, index: int, if_collected: int) -> int | None:
    """Return the time of an operation of a log that is in use, or None if it is yet to be written."""
    manifest, paths = read_log_manifest(log), [file.path for file in list_segments(log)]
    with contextlib.suppress(NotFound):     # Log GC has just removed a segment.
        if paths and (first_entries(paths[0]).min_replicate_index or 0) > index:
            return if_collected or 1
        if found := find_operation(reversed(paths), index):
            return found[1]
        if manifest is None or manifest.synced.op_index < index:        # Otherwise the log has lost it.
            return None
    return if_collected or 1


def _segment_problems(service: Service, source: Source, tablet_id: str) -> Iterator[str]:
    """Read each segment that continues a backup. A remote one is removed again at once."""
    first: dict[StoredTimeline, int] = {}
    ends = [end for _, end in starts_of(service, source, tablet_id)]
    for end in ends:
        for timeline, sequences in (piece for route in source.logs[tablet_id].routes(end) for piece in route.pieces):
            first[timeline] = min(sequences.start, first.get(timeline, sequences.start))
    for timeline, start in first.items():
        for sequence in (sequence for sequence in timeline.sequences() if sequence >= start):
            path = timeline.path_of(sequence)
            try:
                with open_segment(path) as segment:
                    verify_segment(segment, tablet_id, lambda: None)
            except MissingKey:
                # The copy of a backup's last segment may have a key that was rotated since.
                if sequence > min(end.sequence for end in ends):
                    raise
            except (CorruptionError, Unsupported) as error:
                yield f"{timeline.name_of(sequence)} is corrupt: {error.detail}"
            if not isinstance(timeline.location, Path):
                os.unlink(path)
