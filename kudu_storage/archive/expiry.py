"""Deletes the backups and the archived segments that a retention policy does not need.

- The policy counts the backups of the service and of the directories that it has succeeded, but only those that are
  intact and on their source's own history. A source that counts keeps one.
- The order is: retirements, records, packs, and each timeline's segments from the oldest on. Packs and segments are
  deleted because no record or claim needs them, so the next run finishes what a killed one has begun.
- A timeline keeps its last segment with operations, by which its log and other branches recognize it.
- A timeline is shortened only if its directory has a backup, or it was retired. One that another name still counts is
  not retired.
- It needs no space before it has freed some: a write that fails is repeated after all deletions.
"""
import contextlib
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from kudu_storage.archive.access import Age, AnyPath, Key, age_seconds, opened
from kudu_storage.archive.catalog import Catalog, open_catalog, retirement_of
from kudu_storage.archive.listing import corrupt_records
from kudu_storage.archive.retention import Retention
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import SourceDir
from kudu_storage.archive.stored.claims import read_claims
from kudu_storage.archive.stored.files import CHOICES, PACKS, RECORDS, RETIRED, Repository, entries, read
from kudu_storage.archive.stored.packs import PackChecks
from kudu_storage.archive.stored.records import Record, number_of, read_records
from kudu_storage.common import arguments
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import Contradiction, InvalidArgument, NotFound
from kudu_storage.fs.files.layout import segment_name, segment_sequence
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.wal.archive.history import Branch
from kudu_storage.wal.archive.layout import EXPIRED


@dataclass(frozen=True, slots=True)
class ExpiryReport:
    """What was deleted under one name, or what a dry run would delete.

    Attributes:
        name: The name of the backups.
        kept, deleted: The ids of the backups that the policy counts, oldest first.
        segment_count: The number of archived segments that were deleted.
        problems: Why more was kept than the policy asks for, such as a corrupt backup.
    """

    name: str
    kept: tuple[str, ...]
    deleted: tuple[str, ...]
    segment_count: int
    problems: tuple[str, ...]


def expire(location: AnyPath, name: str | None = None, *, keep: int | None = None, keep_within: Age | None = None,
           dry_run: bool = False, key: Key = None, old_keys: Sequence[bytes] = ()) -> list[ExpiryReport]:
    """Delete the backups that neither `keep` nor `keep_within` keeps, and the segments that only they need.

    It is safe beside archivers, backups and restores, and when it is killed. It reads the backups that it keeps, and a
    corrupt one does not count. The count goes on across restores and moves, but each branch of a fork has its own. The
    backups that openings have taken count only with `restore_if_missing`, or if the name has no others. Logs without
    any backup are left alone. Backups outside the repository are unknown to it, and may lose the segments that continue
    them.

    Args:
        location: The repository.
        name: The only name to expire.
        keep: The number of backups to keep.
        keep_within: Keep all that restores any time within this duration before the newest backup, such as "30d". An
            unusual pause between two backups that is longer than that does not count, as a wrong clock looks the same.
        dry_run: Change nothing, and report what would be deleted.
        key, old_keys: Without its keys, an encrypted log that has several timelines may keep more.

    Raises InvalidArgument, NotFound or DiskError.
    """
    if keep is None and keep_within is None:
        raise InvalidArgument("say what to keep, with keep, keep_within or both")
    retention = Retention(1 if keep is None else arguments.bounded(keep, "keep", 1),
                          age_seconds(keep_within, "keep_within") or 0)
    with opened(location, key, old_keys) as repository, open_catalog(repository) as catalog:
        if not (services := [service for service in catalog.select(name) if service.records or service.corrupt]):
            raise NotFound("there is no backup, so all archived segments are still needed", path=str(repository.root),
                           advice="kudu-storage archive backup")
        if name not in (None, services[0].name):
            raise InvalidArgument(f"{name!r} is backed up with its whole directory, and expires with that",
                                  advice=f"the name {services[0].name!r}")
        deletion = _Deletion(catalog, dry_run)
        reports = [deletion.run(_Plan(service, retention)) for service in services]
        deletion.finish()
        return reports


class _Plan:
    """The backups of one name that stay, and the sources of which nothing does."""

    def __init__(self, service: Service, retention: Retention) -> None:
        self.service, self._retention, self._checks = service, retention, PackChecks(service.home)
        # Clones of a volume fork its logs, and nothing expires until the user chooses one.
        self.forked = {source: fork for source in service.current if (fork := source.clone_error())}
        self.problems = [*corrupt_records(service), *(f"nothing expires: {fork}" for fork in self.forked.values())]
        oldest = {source: self._oldest_kept(source) for source in service.current}
        horizon = next(iter(oldest.values())) if len(oldest) == 1 else None
        line = {one: oldest[source] for source in oldest for one, _ in service.line_of(source)} if len(oldest) == 1 \
            else oldest
        pinned = {record.id for claim in read_claims(service.home) if not claim.is_stale for record in claim.records}
        self.kept = {record for record in service.records if record.id in pinned}
        self.retired: list[SourceDir] = []
        for source in sorted(service.sources, key=lambda source: bool(source.records)):
            if source not in oldest and horizon is not None and self._has_ended_before(source, horizon):
                self.retired.append(source)
            elif source.records:
                first = (line[source] if source in line else self._oldest_kept(source)) or source.records[0]
                self.kept.update(record for record in source.records if record.number >= first.number)
            else:       # A restored log needs a backup of its original until it has one of its own.
                self.kept.update([*filter(source.continues, service.records)][-1:])
        left = {source.directory_id for source in service.sources if source not in self.retired}
        self.outdated = list(itertools.takewhile(
            lambda name: left.isdisjoint((service.recorded[name].directory_id, *service.recorded[name].ended)),
            list(service.recorded)[:-1]))
        self.deleted = sorted([*(record.id for record in service.records if record not in self.kept),
                               *(one for one in service.corrupt if horizon and number_of(one) < horizon.number)])

    def _has_ended_before(self, source: SourceDir, horizon: Record) -> bool:
        if not self.kept.isdisjoint(source.records) or (source.records and source.records[-1].number >= horizon.number):
            return False
        return source.last_used < horizon.started or (bool(source.records) and not self.service.has_gone_on(source))

    def _oldest_kept(self, source: SourceDir) -> Record | None:
        """Return the backup with which a source fulfils the policy, or None if it does not yet."""
        if source in self.forked:
            return None
        usable = source.records[::-1]
        if [source] == self.service.current:
            for earlier, _ in list(self.service.line_of(source))[1:]:
                usable += [one for one in earlier.records[::-1] if not usable or one.number < usable[-1].number]
        usable = [record for record in usable if record in self.service.counted_records]
        while count := self._retention.kept_count([to_micros(record.started) / 1e6 for record in usable]):
            troubles = {record: trouble for record in usable[:count] if (trouble := self._trouble(record))}
            if not troubles:
                return usable[count - 1]
            self.problems += [f"backup {record.id} does not count: {trouble}" for record, trouble in troubles.items()
                              if not self.service.has_expired(record)]
            usable = [record for record in usable if record not in troubles]
        return None

    def _trouble(self, record: Record) -> str | None:
        source = self.service.source(record.directory_id)
        assert source is not None
        if source.is_outdated(record):
            return "it is of an older state of the directory than an earlier backup"
        try:
            routes = source.routes(record).values()
        except InvalidArgument as fork:
            return str(fork)
        return next((route.problem.detail for route in routes
                     if route.problem and route.problem.kind == Contradiction.kind), self._checks.trouble(record.packs))


class _Deletion:
    """Performs plans. A dry run takes the same decisions."""

    def __init__(self, catalog: Catalog, is_dry: bool) -> None:
        self._catalog, self._repository, self._is_dry = catalog, catalog.repository, is_dry
        self._deleted: set[str] = set()
        self._postponed: list[Callable[[], None]] = []

    def run(self, plan: _Plan) -> ExpiryReport:
        serving = {source.directory_id for other in self._catalog.services
                   if other.records and other is not plan.service for source in other.current}
        home = plan.service.home
        retired = [branch for source in plan.retired if source.directory_id not in serving
                   for branch in source.branches]
        self._deleted.update(plan.deleted)
        if self._is_dry:
            needed = [record for record in _still_needed(self._repository, home, is_dry=True)[0]
                      if record.id not in self._deleted]
        else:
            self._write(plan.service.record)
            backed_up = {record.directory_id for record in self._catalog.records if record.id not in self._deleted}
            for branch in retired:
                if branch.timeline.directory_id not in backed_up:
                    self._retire(home, branch)
            for path in (*(home / RECORDS / one for one in plan.deleted),
                         *(claim.path for claim in read_claims(home) if claim.is_stale)):
                self._repository.delete(path)
            needed = delete_unused_packs(self._repository, home)
        count = sum(self._shorten(branch, first) for branch, first in self._first_needed(plan, retired, needed))
        if not (self._is_dry or self._postponed):
            for path in (*(home / CHOICES / name for name in plan.outdated),
                         *(self._repository.notice_for(source.directory_id) for source in plan.retired)):
                self._repository.delete(path)
        shown = {*plan.service.corrupt, *(record.id for record in plan.service.counted_records)}
        return ExpiryReport(plan.service.name, tuple(sorted(shown & {record.id for record in plan.kept})),
                            tuple(sorted(shown & {*plan.deleted})), count, tuple(plan.problems))

    def _write(self, write: Callable[[], None]) -> None:
        """Write now, or else after all deletions. An object store at its quota has no error code of its own."""
        try:
            write()
        except OSError:
            self._postponed.append(write)

    def finish(self) -> None:
        for write in self._postponed:
            write()

    def _retire(self, home: Location, branch: Branch) -> None:
        if not self._is_dry and not self._catalog.is_retired(branch):
            # The mark is an empty file, so that a full disk can take it.
            self._write(partial(self._repository.write, home / RETIRED / retirement_of(branch), b""))

    def _first_needed(self, plan: _Plan, retired: list[Branch], needed: list[Record]) -> Iterator[tuple[Branch, int]]:
        """Yield the name's timelines that may be shortened, each with the first segment that a backup needs."""
        owners = {branch: source for source in plan.service.sources for branch in source.branches}
        earlier = {path.name for path in entries(plan.service.home / RETIRED)}
        for tablet_id, history in self._catalog.histories.items():
            if not (branches := [one for one in history.branches if one in owners or retirement_of(one) in earlier]):
                continue
            ends = [record.ends[tablet_id] for record in needed if tablet_id in record.ends]
            pieces = [piece for end in ends for route in history.routes(end)
                      if route.branch not in retired and not self._catalog.is_retired(route.branch)
                      for piece in route.pieces]
            for branch in branches:
                owner = owners[branch].directory_id if branch in owners else branch.timeline.directory_id
                records = [record for record in needed if record.directory_id == owner]
                if branch in owners and owners[branch] in plan.forked:
                    continue
                if not records and branch not in retired and retirement_of(branch) not in earlier:
                    continue
                first = min([math.inf, *(_first_for(record, tablet_id) for record in records),
                             *(piece.sequences.start for piece in pieces if piece.timeline is branch.timeline),
                             *(end.sequence for end in ends if history.lacks_key)])
                if first == math.inf and records:       # Its table was dropped before the oldest backup.
                    self._retire(plan.service.home, branch)
                yield branch, int(min(first - 1, branch.last))

    def _shorten(self, branch: Branch, first: int) -> int:
        """Delete a timeline's segments below a number, and return how many."""
        timeline = branch.timeline
        # Keep a segment with operations, by which the timeline is recognized.
        while timeline.has(first) and (outline := timeline.outline(first)) and not outline.last_index:
            first -= 1
        runs = [old for run in timeline.runs if (old := range(run.start, min(run.stop, first)))]
        if runs and not self._is_dry:
            self._write(partial(self._mark_expired, timeline.location / EXPIRED, first))
            for sequence in (sequence for run in runs for sequence in run):
                self._repository.delete(timeline.location / segment_name(sequence))
        return sum(map(len, runs))

    def _mark_expired(self, marker: Location, first: int) -> None:
        """Keep a log that still has the earlier segments from archiving them again."""
        if first > (segment_sequence((read(marker) or b"").decode("latin-1").strip()) or 0):
            self._repository.write(marker, f"{segment_name(first)}\n".encode())


def delete_unused_packs(repository: Repository, home: Location) -> list[Record]:
    """Delete those of a name's packs that no record or claim needs, and return the backups of all names that do."""
    packs = entries(home / PACKS, with_unfinished=True)     # Their writers have made their claims by now.
    repository.sync(home / RECORDS)
    needed, writers = _still_needed(repository, home, is_dry=False)
    names = {pack.name for record in needed for pack in record.packs}
    for path in packs:
        if path.name not in names and path.name.lstrip(".").partition(".")[0] not in writers:
            repository.delete(path)
    return needed


def _still_needed(repository: Repository, own: Location, *, is_dry: bool) -> tuple[list[Record], set[str]]:
    """Return the backups of all names that are left or claimed, and the ids of those whose packs are unknown."""
    needed, writers = [], set()
    for home in repository.homes():
        with contextlib.suppress(*(() if home == own else (PermissionError,))):     # It is another user's.
            # A claim that has become stale only now has not been removed, so its backup may still complete. Claims are
            # read before records, so that a new backup shows in one of them.
            claims = [claim for claim in read_claims(home) if not (is_dry and claim.is_stale)]
            records, corrupt = read_records(home)
            needed += [*(record for claim in claims for record in claim.records), *records]
            writers |= {*corrupt, *(claim.path.name for claim in claims)}
    return needed, writers


def _first_for(record: Record, tablet_id: str) -> float:
    """A table that was created after a backup needs all its segments, and one that was dropped before it none."""
    if tablet_id in record.ends:
        return record.ends[tablet_id].sequence
    return math.inf if tablet_id in record.other_logs else 0
