"""A name, and which of its branches is the service now or was at an earlier time.

The name's generations are a chain, and the last one has the current branch. Any other branch that has archived more
than the chain records is a side branch: it has acknowledged writes that the service lacks.
"""
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from kudu_storage.common.hybrid_time import time_text
from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, MissingOperations, NotFound
from kudu_storage.fs.files.checked_json import encode_checked
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.files import NAMES, RECORDS, SEAT, Repository, is_there
from kudu_storage.recovery.repository.stored.records import Generation, Record
from kudu_storage.recovery.repository.stored.turns import Holder, Turns

_EARLIER_BRANCHES_MAX: Final = 16


@dataclass(eq=False)
class Service:
    """All that a repository has under one name.

    Attributes:
        home: The directory of this name's backups.
        homes: That of the name which has the chain and the turns, and then those of its further names.
        generations: By id, oldest first. In a fork from an earlier release, none has a branch until one is chosen.
        corrupt: The ids of the backups whose records cannot be read.
    """

    repository: Repository
    name: str
    home: Location
    homes: list[Location]
    turns: Turns
    holder: Holder | None = None
    sources: list[Source] = field(default_factory=list)
    generations: dict[str, Generation] = field(default_factory=dict)
    corrupt: list[str] = field(default_factory=list)

    @property
    def seat(self) -> Location:
        return self.homes[0]

    @property
    def records(self) -> list[Record]:
        """The backups under all its names, oldest first."""
        return sorted((record for source in self.sources for record in source.records), key=Record.order)

    @property
    def own_records(self) -> list[Record]:
        """The backups that were given this name, and the automatic ones."""
        return [record for record in self.records if record.is_automatic or self.home_of(record) == self.home]

    @cached_property
    def counted_records(self) -> list[Record]:
        """The backups that a retention policy counts. The automatic ones displace none of a further name."""
        counts_all = self.holder is not None and self.holder.hands_over and len(self.homes) == 1
        return [record for record in self.own_records if counts_all or not record.is_automatic] or self.own_records

    @property
    def is_unclaimed(self) -> bool:
        """Whether no backup and no `restore_if_missing` has asked for the name, as for a drill that archives."""
        return all(record.is_automatic for record in self.records) and not (self.holder and self.holder.hands_over)

    @property
    def is_known_otherwise(self) -> bool:
        """Whether it is only the name of a directory whose backups are given other names."""
        return len(self.homes) > 1 and self.home == self.seat and all(one.is_automatic for one in self.own_records)

    def home_of(self, record: Record) -> Location:
        return self.repository.home_of(record.name)

    def has_expired(self, *records: Record) -> bool:
        """Return whether one of these backups was deleted after the catalog was read (claims.py). Raises OSError."""
        return not all(is_there(self.home_of(record) / RECORDS / record.id) for record in records)

    def source(self, directory_id: str) -> Source | None:
        return next((source for source in self.sources if source.directory_id == directory_id), None)

    def branch(self, name: str) -> Source | None:
        """Return the source with this id, or with a timeline of this name."""
        return next((source for source in self.sources
                     if name == source.id or any(name == branch.name for branch in source.branches)), None)

    # -- the chain -----------------------------------------------------------------------------------------------------
    @property
    def line(self) -> list[Source]:
        """The branches that have been the service and have not expired, in that order."""
        return list(filter(None, (self.source(one.directory_id) for one in self.generations.values())))

    @property
    def current(self) -> Source | None:
        return next(reversed(self.line), None)

    def branches_before(self, branch: str) -> tuple[str, ...]:
        """Return the last branches that this one has succeeded, or will if it becomes the service."""
        return tuple(one.directory_id for one in self.generations.values()
                     if one.directory_id != branch)[-_EARLIER_BRANCHES_MAX:]

    @property
    def sides(self) -> list[Source]:
        """The side branches, or at a fork all that may be the service."""
        ends = {ended: progress for one in self.generations.values() for ended, progress in one.ended.items()}
        if (current := self.current) is None:
            return [source for source in self.sources if source.directory_id not in ends]
        return [one for one in self.sources if one is not current and one.has_passed(ends.get(one.directory_id, {}))]

    def pick(self, at: int | None, branch: str | None) -> Source:
        """Return the source to restore. Raises NotFound, MissingOperations, or InvalidArgument at a fork."""
        if branch is not None:
            if (named := self.branch(branch)) is None:
                raise NotFound(f"{self.name!r} has no branch {branch!r}",
                               advice="one of " + ", ".join(map(str, self.sources)))
            return named
        if (current := self.current) is None:
            raise self.fork_error()
        for one in reversed(self.generations.values()) if at is not None else ():
            if (source := self.source(one.directory_id)) is not None:
                if not one.since or one.since < (at or 0):
                    return source
                if (previous := self.source(one.previous)) is None:
                    raise MissingOperations(
                        f"{self.name!r} was restored or replaced at {time_text(one.since)}, and what it had before "
                        "then has expired or has another name",
                        advice=f"a later time, or --branch {source.id} for that branch's own past")
                current = previous
        return current

    def fork_error(self) -> InvalidArgument:
        return InvalidArgument(f"{self.name!r} has forked into the branches {', '.join(map(str, self.sides))}",
                               advice=f"name the real service with {' or '.join(map(self._choosing, self.sides))}, or "
                                      "use `archive restore --branch`")

    def side_problems(self) -> Iterator[str]:
        """Say which side branches have writes, how to get these, and how to settle that."""
        if (current := self.current) is None:
            return
        for side in self.sides:
            restoring = command("archive", "restore", self.repository.public, self.name, f"restored-{side.id}",
                                "--branch", side.id)
            yield (f"branch {side} has acknowledged writes that the service lacks; {restoring} restores it, and "
                   f"{self._choosing(current)} then gives them up")

    def _choosing(self, source: Source) -> str:
        return command("archive", "choose", self.repository.public, source.id)

    def begin_generation(self, directory_id: str, ended: list[Source], since: int | None = None) -> None:
        """Make a branch the current one from a hybrid time or from now on, and end others. Raises OSError."""
        current, now = self.current, access.now()
        Generation(directory_id, {one.directory_id: one.progress for one in ended if one.directory_id != directory_id},
                   "" if current is None else current.directory_id, 0 if current is None else since or now
                   ).write(self.repository, self.seat, now)

    def add_name(self, name: str) -> None:
        """Let another name, whose directory exists, stand for the service too. Raises OSError."""
        home = self.repository.home_of(name)
        self.repository.write(self.seat / NAMES / home.name, b"")
        self.repository.write(home / SEAT, encode_checked([self.seat.name, name]))
