"""Reads what a repository has, by name. One name is read without the others, unless an earlier release wrote it."""
import contextlib
import os
from collections.abc import Callable, Iterator
from functools import cache, cached_property
from pathlib import Path
from typing import Final

from kudu_storage.common import arguments
from kudu_storage.errors import CorruptionError, InvalidArgument, NotFound
from kudu_storage.fs.files.checked_json import decode_checked
from kudu_storage.fs.files.layout import BACKUPS
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository.access import AnyPath, now
from kudu_storage.recovery.repository.migration import FormerSource, convert, infer_chain, read_former
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.files import NAMES, SEAT, TIMELINES, Repository, entries, read
from kudu_storage.recovery.repository.stored.records import Generation, Record, read_generations, read_records
from kudu_storage.recovery.repository.stored.turns import Turns
from kudu_storage.wal.archive.history import Branch, History
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.archive.log_origin import ORIGIN, Origin, parse_origin

_RECENT_BACKUPS: Final = 2     # The second stands in for a corrupt one.


class Catalog:
    """A repository at about one moment. Its methods raise NewerVersion or OSError.

    Args:
        is_recent: Read only the backups that the latest state needs, so that the others cost nothing.

    Attributes:
        unreadable: The directories of other users, which `services` has left out.
    """

    def __init__(self, repository: Repository, archive: Archive, scratch: Callable[[], Path], *,
                 is_recent: bool = False) -> None:
        self.repository, self.scratch, self._archive, self._is_recent = repository, scratch, archive, is_recent
        self.unreadable: list[str] = []
        self._histories: dict[str, History | None] = {}
        self._services: dict[str, Service] = {}
        self._origins: dict[Branch, Origin] = {}

    # -- logs ----------------------------------------------------------------------------------------------------------
    def history(self, tablet_id: str, server_uuid: str | None = None) -> History | None:
        """Return all timelines of a log, whichever names they have."""
        if self._histories.get(tablet_id) is None:
            self._histories[tablet_id] = None
            with contextlib.suppress(NotFound):
                self._histories[tablet_id] = self._archive.history(tablet_id, server_uuid)
        return self._histories[tablet_id]

    @cached_property
    def histories(self) -> dict[str, History]:
        for tablet_id in self._archive.tablet_ids():
            try:
                self.history(tablet_id)
            except PermissionError:
                self.unreadable.append(tablet_id)
        return {tablet_id: history for tablet_id, history in self._histories.items() if history is not None}

    def origin_of(self, branch: Branch) -> Origin:
        if branch not in self._origins:
            self._origins[branch] = parse_origin(read(branch.timeline.location / ORIGIN) or b"") or Origin("", "")
        return self._origins[branch]

    def table_names(self, source: Source, tablet_id: str) -> list[str]:
        """Return the names that a tablet's table is known to have had, oldest first."""
        first = source.logs[tablet_id].branches[:1] if tablet_id in source.logs else []
        return list(filter(None, [*(self.origin_of(branch).table_name for branch in first),
                                  *(record.tables.get(tablet_id) for record in source.records)]))

    # -- one name ------------------------------------------------------------------------------------------------------
    def service(self, name: str) -> Service:
        """Return what a name has, which may be nothing."""
        return self._service_in(self.repository.home_of(name), name)

    def _service_in(self, home: Location, name: str | None = None) -> Service:
        if home.name not in self._services:
            seat, turns = home, Turns(self.repository, home)
            if not turns.last and (link := decode_checked(read(home / SEAT) or b"", tuple)):
                seat, name = home.parent / link[0], link[1]
                turns = Turns(self.repository, seat)
            while (holder := turns.holder()) is None and turns.last:
                turns = turns.again()
            service = Service(self.repository, name or (holder.name if holder else ""), home, [seat], turns, holder)
            self._read_recorded(service) if turns.last else self._read_former(service)
            self._services[home.name] = service
        return self._services[home.name]

    def _read_recorded(self, service: Service) -> None:
        assert service.holder is not None
        holder, sources = service.holder, dict[str, Source]()
        service.homes += [service.seat.parent / path.name for path in entries(service.seat / NAMES)]
        if service.home not in service.homes:       # The file that names it is lost.
            service.homes.append(service.home)
        service.generations = read_generations(service.seat)
        current = next((one.directory_id for one in reversed(service.generations.values())), None)

        def is_enough(records: list[Record]) -> bool:
            return self._is_recent and sum(one.directory_id == current for one in records) >= _RECENT_BACKUPS

        records: list[Record] = []
        for home in service.homes:
            found, corrupt = read_records(home, is_enough)
            records, service.corrupt = records + found, service.corrupt + corrupt
        for record in sorted(records, key=Record.order):
            source = sources.setdefault(record.directory_id, Source(record.directory_id))
            source.host, source.path = record.host, record.path
            source.records.append(record)
        for mark in entries(service.seat / TIMELINES):
            timeline, _, directory_id = mark.name.partition("@")
            sources.setdefault(directory_id, Source(directory_id)).timelines.add(timeline)
        if holder.branch:
            source = sources.setdefault(holder.branch, Source(holder.branch))
            source.host, source.path = holder.host, holder.path
        service.sources = list(sources.values())
        if not service.generations and holder.branch:       # The first is being written, or the last is corrupt.
            since = 0 if len(sources) == 1 else min((one.started for one in source.records), default=now())
            service.generations = {"": Generation(holder.branch, {}, "", since)}
        service.name = service.name or next((record.name for record in records), service.home.name)
        for source in service.sources:
            self._add_logs(source)

    def _add_logs(self, source: Source) -> None:
        uuid = next((record.server_uuid for record in source.records[-1:]), None)
        for tablet_id in sorted({*source.tablet_ids, *self._archive.server_tablet_ids(uuid)}):
            source.add_log(tablet_id, self.history(tablet_id, uuid))
        for branch in () if source.path else source.branches[:1]:
            found = FormerSource.of_timeline(branch, self.origin_of(branch))
            source.host, source.path = found.host, found.path

    def _read_former(self, service: Service) -> None:
        records, service.corrupt = read_records(service.home)
        service.name = service.name or next((record.name for record in records), service.home.name)
        if records:
            for record in records:      # A server's logs are not listed with the others.
                self._add_logs(Source(record.directory_id, path=record.path, records=[record]))
            histories = {**self.histories, **{one: found for one, found in self._histories.items() if found}}
            read_former(service, records, histories, self.origin_of, self._named_branches)

    @cached_property
    def _named_branches(self) -> set[str]:
        found = set()
        for home in self.repository.homes():
            with contextlib.suppress(PermissionError):
                found |= {mark.name.partition("@")[2] for mark in entries(home / TIMELINES)}
                found |= {record.directory_id for record in read_records(home)[0]}
        return found

    def convert(self, service: Service) -> None:
        """Store what was inferred of a name that an earlier release has written, unless it has forked."""
        if not service.turns.last and service.current is not None:
            convert(service, self.services)

    # -- all names -----------------------------------------------------------------------------------------------------
    @cached_property
    def services(self) -> list[Service]:
        """The names that have anything, and then each other log under its tablet id."""
        found = []
        for home in self.repository.homes():
            try:
                service = self._service_in(home)
            except PermissionError:
                self.unreadable.append(f"{BACKUPS}/{home.name}")
                continue
            if service.sources or service.corrupt:
                found.append(service)
        taken = {branch for service in found for source in service.sources for branch in source.branches}
        for tablet_id, history in self.histories.items():
            if others := [branch for branch in history.branches if branch not in taken]:
                found.append(self._unnamed(tablet_id, [(tablet_id, branch) for branch in others]))
        return found

    def _unnamed(self, name: str, timelines: list[tuple[str, Branch]]) -> Service:
        home, sources = self.repository.home_of(name), dict[str, FormerSource]()
        for tablet_id, branch in timelines:
            found = FormerSource.of_timeline(branch, self.origin_of(branch))
            # A timeline of release 0.5.0 counts for the first directory that has its log.
            owner = found.directory_id or next(filter(None, (
                one.timeline.directory_id for other, one in timelines if other == tablet_id)), "")
            source = sources.setdefault(owner, found)
            source.directory_id = owner
            source.timelines.add(branch.name)
            source.add_log(tablet_id, self.histories[tablet_id])
        service = Service(self.repository, name, home, [home], Turns(self.repository, home))
        infer_chain(service, list(sources.values()), read_generations(home).values())
        return service

    def of_directory(self, name: str, tablet_ids: set[str] | None = None) -> Service | None:
        """Return the logs that an earlier release has archived from directories of this name, without a backup.

        With `tablet_ids`, only the directories that have had one of these logs count.
        """
        timelines = [(tablet_id, branch) for service in self.services if not (service.records or service.turns.last)
                     for source in service.sources for tablet_id, history in source.logs.items()
                     for branch in history.branches if os.path.basename(source.path) == name != ""]
        owners = {branch.timeline.directory_id for tablet_id, branch in timelines
                  if tablet_ids is None or tablet_id in tablet_ids}
        timelines = [one for one in timelines if one[1].timeline.directory_id in owners]
        return self._unnamed(name, timelines) if timelines else None

    def find(self, name: str) -> Service:
        """Return the service with this name, or else such a table or directory. Raises NotFound or InvalidArgument."""
        found = []
        with contextlib.suppress(PermissionError):
            found = [one for one in [self.service(arguments.text(name, "the name"))] if one.sources or one.corrupt]
        found = found or [service for service in self.services if service.name == name] or [
            service for service in self.services if not service.is_known_otherwise and any(
                name in (tablet_id, *self.table_names(source, tablet_id))
                for source in service.sources for tablet_id in source.tablet_ids)]
        found = [service for service in found if service.records] or found or [*filter(None, [self.of_directory(name)])]
        if len(found) == 1:
            if not found[0].sources:
                raise CorruptionError(f"the records of all backups of {name!r} are corrupt", path=str(found[0].home))
            return found[0]
        names = ", ".join(repr(service.name) for service in found or self.services)
        if found:
            raise InvalidArgument(f"several directories have a table {name!r}", path=str(self.repository.root),
                                  advice=f"one of the names {names}, and `archive restore --table`")
        if not (names or self.unreadable):
            raise self.repository.empty_error()
        hidden = f", but this user may not read {', '.join(self.unreadable)}" if self.unreadable else ""
        raise NotFound(f"the repository has nothing named {name!r}{hidden}", path=str(self.repository.root),
                       advice=f"one of {names}" if names else None)

    def select(self, name: str | None) -> list[Service]:
        """Return the service with this name, or all. Raises as find()."""
        if name is not None:
            return [self.find(name)]
        if not (self.services or self.unreadable):
            raise self.repository.empty_error()
        return [service for service in self.services if not service.is_known_otherwise]


@contextlib.contextmanager
def open_catalog(repository: Repository, scratch_dir: AnyPath | None = None, *, is_recent: bool = False
                 ) -> Iterator[Catalog]:
    """A repository that is missing has no names. A scratch directory is made only if something needs it."""
    with contextlib.ExitStack() as stack:
        scratch = cache(lambda: stack.enter_context(scratch_directory(scratch_dir)))
        archive = stack.enter_context(Archive(repository.root, scratch=scratch, may_be_missing=True))
        yield Catalog(repository, archive, scratch, is_recent=is_recent)
