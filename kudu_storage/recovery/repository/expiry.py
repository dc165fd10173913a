"""Deletes the backups and the archived segments that a retention policy does not need.

- The policy counts the backups of the service and of the branches that it has succeeded, but only those that are intact
  and on their branch's own history. The current branch keeps one, and a side branch all.
- The order is: records, packs, each timeline's segments from the oldest on, and then what names a deleted one.
  Each is deleted because no record or claim needs it, so the next run finishes what a killed one began.
- A timeline that a backup still needs keeps its last segment with operations, by which its log recognizes it.
- A timeline is shortened only if its branch has a backup, or ended before the oldest one.
- It needs no space before it has freed some: a write that fails is repeated after all deletions.
"""
import contextlib
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from kudu_storage.common import arguments
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import Contradiction, InvalidArgument, NotFound
from kudu_storage.fs.files.layout import segment_name, segment_sequence
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository.access import Age, AnyPath, Key, age_seconds, opened
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.listing import corrupt_records
from kudu_storage.recovery.repository.retention import Retention
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.claims import read_claims
from kudu_storage.recovery.repository.stored.files import (
    GENERATIONS,
    PACKS,
    RECORDS,
    Repository,
    entries,
    is_there,
    read,
    timeline_mark,
)
from kudu_storage.recovery.repository.stored.packs import PackChecks
from kudu_storage.recovery.repository.stored.records import Record, number_of, read_records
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
    corrupt one does not count. The count goes on across restores and moves, and a side branch keeps all. The backups
    that a service has taken by itself count only with `restore_if_missing`, or if the name has no others. Logs without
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
        catalog.scratch()       # It removes those of killed backups.
        deletion = _Deletion(catalog, dry_run)
        reports = [deletion.run(_Plan(service, retention)) for service in services]
        deletion.finish()
        return reports


class _Plan:
    """The backups of one name that stay, and the branches of which nothing does."""

    def __init__(self, service: Service, retention: Retention) -> None:
        self.service, self._retention = service, retention
        self._checks = {home: PackChecks(home) for home in service.homes}
        current, records = service.current, service.records
        fork = service.fork_error() if current is None else current.clone_error()
        self.is_forked = fork is not None
        self.problems = [*corrupt_records(service), *([f"nothing expires: {fork}"] if fork else [])]
        horizon = None if fork else self._oldest_kept()
        pinned = {record.id for home in service.homes for claim in read_claims(home) if not claim.is_stale
                  for record in claim.records}
        self.kept = {record for record in records if horizon is None or record.order() >= horizon.order()
                     or record.id in pinned or record not in service.own_records}
        self.ended: list[Source] = []
        for source in service.sources:
            if source is current or source in service.sides:
                self.kept.update(source.records[-1:] if source is current else source.records)
            elif horizon is not None and self.kept.isdisjoint(source.records) \
                    and (source.records or source.last_used < horizon.started):
                self.ended.append(source)
            if not source.records and source not in self.ended:     # It needs a backup of the branch that it has left.
                self.kept.update([*filter(source.continues, records)][-1:])
        left = {source.directory_id for source in service.sources if source not in self.ended}
        self.outdated = list(itertools.takewhile(
            lambda name: left.isdisjoint((service.generations[name].directory_id, *service.generations[name].ended)),
            list(service.generations)[:-1]))
        self.deleted = {record.id: service.home_of(record) for record in records if record not in self.kept} | {
            one: home for one in service.corrupt if horizon and number_of(one) < horizon.number
            for home in service.homes if is_there(home / RECORDS / one)}

    def _oldest_kept(self) -> Record | None:
        """Return the backup with which the service fulfils the policy, or None if it does not yet."""
        line = {source.directory_id for source in self.service.line}
        usable = [record for record in self.service.counted_records[::-1] if record.directory_id in line]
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
                     if route.problem and route.problem.kind == Contradiction.kind),
                    self._checks[self.service.home_of(record)].trouble(record.packs))


class _Deletion:
    """Performs plans. A dry run takes the same decisions."""

    def __init__(self, catalog: Catalog, is_dry: bool) -> None:
        self._catalog, self._repository, self._is_dry = catalog, catalog.repository, is_dry
        self._deleted: set[str] = set()
        self._postponed: list[Callable[[], None]] = []

    def run(self, plan: _Plan) -> ExpiryReport:
        service, homes = plan.service, {plan.service.home, *plan.deleted.values()}
        self._deleted.update(plan.deleted)
        if self._is_dry:
            needed = [record for record in _still_needed(self._repository, service.home, is_dry=True)[0]
                      if record.id not in self._deleted]
        else:
            self._write(partial(self._catalog.convert, service))
            for path in (*(home / RECORDS / one for one, home in sorted(plan.deleted.items())),
                         *(claim.path for home in homes for claim in read_claims(home) if claim.is_stale)):
                self._repository.delete(path)
            needed = [delete_unused_packs(self._repository, home) for home in homes][-1]
        count = sum(self._shorten(*found) for found in _first_needed(self._catalog, plan, needed))
        if not (self._is_dry or self._postponed):
            for source in plan.ended:
                for timeline in source.timelines:       # The mark of a dropped table stays, and tells of it.
                    self._repository.delete(timeline_mark(service.seat, timeline, source.directory_id))
            for name in plan.outdated if service.turns.last else ():
                self._repository.delete(service.seat / GENERATIONS / name)
        shown = {*service.corrupt, *(record.id for record in service.counted_records)}
        return ExpiryReport(service.name, tuple(sorted(shown & {record.id for record in plan.kept})),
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

    def _shorten(self, branch: Branch, needed: float) -> int:
        """Delete the segments of a timeline that precede the first needed one, and return how many."""
        timeline, first = branch.timeline, int(min(needed - 1, branch.last))
        if needed == math.inf:
            if not self._is_dry:
                self._repository.delete_timeline(timeline.location)
            return sum(map(len, timeline.runs))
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


def _first_needed(catalog: Catalog, plan: _Plan, needed: list[Record]) -> Iterator[tuple[Branch, float]]:
    """Yield the name's timelines that may be shortened, each with the first segment that any backup needs."""
    ended = {branch for source in plan.ended for branch in source.branches}
    for source in () if plan.is_forked else plan.service.sources:
        records = [record for record in needed if record.directory_id == source.directory_id]
        for tablet_id, own in source.logs.items() if records or source in plan.ended else ():
            history = catalog.history(tablet_id) or own
            ends = [record.ends[tablet_id] for record in needed if tablet_id in record.ends]
            pieces = [piece for end in ends for route in history.routes(end) if route.branch not in ended
                      for piece in route.pieces]
            for branch in own.branches:
                yield branch, min([
                    math.inf, *(_first_for(record, tablet_id) for record in records),
                    *(piece.sequences.start for piece in pieces if piece.timeline is branch.timeline),
                    *(end.sequence for end in ends if history.lacks_key)])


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
