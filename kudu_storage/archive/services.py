"""Says which of the directories that have used a name is the service, and which one was at an earlier time.

- Only a succession ends a directory. An opening, a restore or `choose` records it, and whom it follows since when.
- A directory that backs up or archives again after its end counts again. After a final succession, it must outlast its
  successor by ten minutes for that, as when a deploy has failed.
- Several directories that count are a fork. Nothing is then restored without a choice, and each keeps its backups.
- Clones of a volume are one directory, whose logs fork. Nothing is then restored or expired without a choice.
- A copy or a restore at the path of the service succeeds it. A directory that was created empty there does not, since
  the service may only have started without its disk. The next backup or expiry records what this rule has found, which
  converts a repository of release 0.6.0.
"""
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from kudu_storage.archive import access
from kudu_storage.archive.sources import SourceDir
from kudu_storage.archive.stored.files import RECORDS, Repository, is_there
from kudu_storage.archive.stored.records import Record, Succession, is_unclaimed
from kudu_storage.common.hybrid_time import from_micros, time_text
from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, MissingOperations, NotFound
from kudu_storage.fs.object_stores.paths import Location

_HANDOVER: Final = from_micros(600_000_000)     # how long a former owner may go on after its successor, in a deploy


@dataclass(eq=False)
class Service:
    """All that a repository has under one name.

    Attributes:
        recorded: The stored successions by id, oldest first.
        corrupt: The ids of the backups whose records cannot be read.
    """

    repository: Repository
    name: str
    home: Location
    sources: list[SourceDir]
    recorded: dict[str, Succession] = field(default_factory=dict)
    corrupt: list[str] = field(default_factory=list)

    @property
    def records(self) -> list[Record]:
        return sorted((record for source in self.sources for record in source.records), key=lambda one: one.number)

    @property
    def is_unclaimed(self) -> bool:
        return is_unclaimed(self.records, self.recorded.values())

    @cached_property
    def counted_records(self) -> list[Record]:
        """The backups that a retention policy counts. The automatic ones must not displace those that were asked for.
        """
        has_option = any(one.is_final for one in self.recorded.values())
        return [record for record in self.records if has_option or not record.is_automatic] or self.records

    def has_expired(self, *records: Record) -> bool:
        """Return whether one of these backups was deleted after the catalog was read (claims.py). Raises OSError."""
        return not all(is_there(self.home / RECORDS / record.id) for record in records)

    def source(self, directory_id: str) -> SourceDir | None:
        return next((source for source in self.sources if source.directory_id == directory_id), None)

    def names(self, directory_id: str) -> bool:
        """Return whether a recorded succession has made a directory the service."""
        return any(one.directory_id == directory_id for one in self.recorded.values())

    def directory_names(self, but: str) -> set[str]:
        """Return its own name, and those of all its directories but the one with this id."""
        return {self.name, *(os.path.basename(source.path) for source in self.sources if source.directory_id != but)}

    def branch(self, name: str) -> SourceDir | None:
        """Return the source with this id, or with a timeline of this name."""
        return next((source for source in self.sources
                     if name == source.id or any(name == branch.name for branch in source.branches)), None)

    # -- the present ---------------------------------------------------------------------------------------------------
    @cached_property
    def _endings(self) -> dict[str, Succession]:
        """The succession that has last ended each directory. One takes effect once its directory has stored anything.
        """
        endings: dict[str, Succession] = {}
        for one in (*self.recorded.values(), *self._implied):
            if self.source(one.directory_id) is not None:
                endings.pop(one.directory_id, None)
                endings |= {ended: one for ended in one.ended if not (ended in endings and endings[ended].is_final)}
        return endings

    @cached_property
    def current(self) -> list[SourceDir]:
        """The sources that count."""
        left = [source for source in self.sources if (ending := self._endings.get(source.directory_id)) is None
                or (not ending.is_final and self.has_gone_on(source))]
        return [source for source in self.sources if source in left or (self.has_gone_on(source) and all(
            source.last_archived > other.last_used + _HANDOVER for other in left))] or self.sources

    def has_gone_on(self, source: SourceDir) -> bool:
        """Return whether a source has stored more after it was first ended."""
        ending = self._endings.get(source.directory_id)
        return ending is not None and source.has_passed(ending.ended[source.directory_id])

    def successor_of(self, directory_id: str) -> Succession | None:
        """Return the final succession that has replaced a directory, unless that has been chosen since."""
        for one in reversed(self.recorded.values()):
            if one.directory_id == directory_id:
                break
            if one.is_final and directory_id in one.ended:
                return one
        return None

    # -- the past ------------------------------------------------------------------------------------------------------
    def beginning_of(self, source: SourceDir) -> tuple[str, int]:
        """Return the directory that a source has followed, or "", and the hybrid time of that."""
        for one in self.recorded.values():
            if one.directory_id == source.directory_id and one.since:
                return one.previous, one.since
        originals = self._originals_of(source)
        replaced = [older for older in self._replaced_by(source) if older.records or self._originals_of(older)]
        if not (replaced or originals):
            return "", source.restored_at
        # Its own original shares the most operations with it. Other copies of that one are younger.
        previous = max(replaced, key=lambda older: older.first_used) if replaced \
            else max(originals, key=lambda other: (source.differs_from(other), -other.first_used))
        # It may have been written for some time before it first archived.
        written = max(source.differs_from(previous) or source.first_used, previous.last_used if replaced else 0)
        return previous.directory_id, int(min(source.first_used, written))

    def line_of(self, source: SourceDir) -> Iterator[tuple[SourceDir, int]]:
        """Yield a source and those before it that have not expired, each with the hybrid time at which it began."""
        seen: set[SourceDir] = set()
        found: SourceDir | None = source
        while found is not None and found not in seen:
            seen.add(found)
            previous, since = self.beginning_of(found)
            yield found, since
            found = self.source(previous) if previous else None

    def _at(self, source: SourceDir, timestamp: int) -> tuple[SourceDir, int]:
        """Return the source that was in this one's place at a hybrid time, or the oldest one, and when that began."""
        (found, since), *earlier = self.line_of(source)
        for previous, previous_since in earlier:
            # Nothing is written between the last use of a directory and the first one of a complete copy.
            if timestamp > since or (timestamp > previous.last_used and found.has_all_of(previous)):
                return found, 0
            found, since = previous, previous_since
        return found, since

    def pick(self, at: int | None, branch: str | None) -> SourceDir:
        """Return the source to restore. Raises NotFound, MissingOperations, or InvalidArgument at a fork."""
        if branch is not None:
            if (named := self.branch(branch)) is None:
                raise NotFound(f"{self.name!r} has no branch {branch!r}",
                               advice="one of " + ", ".join(map(str, self.sources)))
            return named
        if at is None:
            found = dict.fromkeys(self.current, 0)
        else:
            found = dict(self._at(source, at) for source in self.current)
            first = min(found, key=lambda source: source.first_used)
            if first.last_used >= at:       # A directory that was created empty later was not the service then.
                found = {source: since for source, since in found.items()
                         if source is first or since or source.first_used < at}
        if len(found) > 1:
            raise self.fork_error(list(found))
        [(source, since)] = found.items()
        if at is not None and at < since:
            raise MissingOperations(f"{self.name!r} was restored or replaced at {time_text(since)}, and what it had "
                                    "before then has expired or has another name",
                                    advice=f"a later time, or --branch {source.id} for that copy's own past")
        return source

    def fork_error(self, sources: list[SourceDir]) -> InvalidArgument:
        choices = " or ".join(command("archive", "choose", self.repository.public, source.id) for source in sources)
        return InvalidArgument(f"{self.name!r} has forked into the branches {', '.join(map(str, sources))}",
                               advice=f"name the real service with {choices}, or use `archive restore --branch`; a "
                                      "copy that stays in use needs `archive backup --name`")

    # -- recording -----------------------------------------------------------------------------------------------------
    def record(self, *successions: Succession) -> None:
        """Store these, after all that are only implied so far. Raises OSError."""
        for one in (*self._implied, *successions):
            one.write(self.repository, self.home, access.now())

    def succession(self, directory_id: str, ended: list[SourceDir], previous: str, since: int) -> Succession:
        return Succession(directory_id, {source.directory_id: source.progress for source in ended
                                         if source.directory_id != directory_id}, previous, since)

    @cached_property
    def _implied(self) -> list[Succession]:
        """The successions that no record names: those of a copy or a restore at the service's path."""
        named = {name for one in self.recorded.values() for name in (one.directory_id, *one.ended)}
        return [self.succession(source.directory_id, replaced, *self.beginning_of(source))
                for source in sorted(self.sources, key=lambda source: source.first_used)
                if source.directory_id not in named and (replaced := self._replaced_by(source))]

    def _replaced_by(self, newer: SourceDir) -> list[SourceDir]:
        """Return the sources at whose path it lies or lay. A stray directory is one that has only archived."""
        paths, originals = {newer.path, *(record.path for record in newer.records)} - {""}, self._originals_of(newer)
        return [older for older in self.sources if older is not newer and older.path in paths and newer.follows(older)
                and (newer.restored_from or older in originals or set(self._originals_of(older)) & set(originals)
                     or (self.records and not (older.records or self._originals_of(older))))]

    def _originals_of(self, source: SourceDir) -> list[SourceDir]:
        """Return the sources of which one may be a copy."""
        return [other for other in self.sources if other.directory_id == source.restored_from != ""
                or (other.first_used < source.first_used and other.tablet_ids & source.tablet_ids
                    and not source.restored_from)]
