"""Reads what a repository has, and sorts its backups and timelines by name and by directory. Read-only."""
import contextlib
import copy
import os
from collections.abc import Iterator
from pathlib import Path

from kudu_storage.archive.access import AnyPath
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import SourceDir
from kudu_storage.archive.stored.files import RETIRED, Repository, entries, read
from kudu_storage.archive.stored.records import Record, read_records, read_successions
from kudu_storage.common import arguments
from kudu_storage.errors import CorruptionError, InvalidArgument, NotFound
from kudu_storage.fs.files.layout import BACKUPS, WALS
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.wal.archive.history import Branch, History
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.archive.log_origin import ORIGIN, Origin, parse_origin


class Catalog:
    """A repository at about one moment. Raises NewerVersion or OSError.

    Attributes:
        histories: All branches of each archived log, by tablet id.
        services: The names that have backups, and then each other log under its tablet id.
        unreadable: The directories of other users, which are left out.
    """

    def __init__(self, repository: Repository, archive: Archive, scratch: Path) -> None:
        self.repository, self.scratch = repository, scratch
        self.unreadable: list[str] = []
        self.histories: dict[str, History] = {}
        self._origins: dict[Branch, Origin] = {}
        self.services = list(self._backed_up())
        self.records = [record for service in self.services for record in service.records]
        self._read_histories(archive)
        self._retired = {path.name for service in self.services for path in entries(service.home / RETIRED)}
        for service in self.services:
            self._add_logs(service)
        self.services += list(self._only_archived())

    def _backed_up(self) -> Iterator[Service]:
        for home in self.repository.homes():
            try:
                records, corrupt = read_records(home)
            except PermissionError:
                self.unreadable.append(f"{BACKUPS}/{home.name}")
                continue
            sources = {one.directory_id: SourceDir.of(one.directory_id, one.host, one.path, one.restored)
                       for one in records}
            for record in records:
                sources[record.directory_id].records.append(record)
            if records or corrupt:
                yield Service(self.repository, records[0].name if records else home.name, home, list(sources.values()),
                              read_successions(home), corrupt)

    def _read_histories(self, archive: Archive) -> None:
        uuids: dict[str, str | None] = dict.fromkeys(archive.tablet_ids())
        for uuid in uuids.keys() & {record.server_uuid for record in self.records}:     # A server has a subdirectory.
            uuids |= dict.fromkeys(set(archive.tablet_ids(uuid)) - uuids.keys(), uuid)
        for tablet_id, server_uuid in uuids.items():
            try:
                with contextlib.suppress(NotFound):
                    self.histories[tablet_id] = archive.history(tablet_id, server_uuid)
            except PermissionError:
                if any(tablet_id in record.ends for record in self.records):
                    raise
                self.unreadable.append(tablet_id)

    def _add_logs(self, service: Service) -> None:
        """Give the sources their branches, and add the directories that have archived as the service without a backup.
        """
        own_ids = {source.directory_id for source in service.sources}
        known = {"", *(record.directory_id for record in self.records),
                 *(one.directory_id for other in self.services if other is not service and other.records
                   for one in other.recorded.values())}
        known -= {one.directory_id for one in service.recorded.values()} - own_ids      # Successors have both names.
        ids = {tablet_id for source in service.sources for tablet_id in source.tablet_ids}
        paths = {source.path for source in service.sources}
        chosen = {name for one in service.recorded.values() for name in (one.directory_id, one.previous)}
        earlier = {tablet_id for record in service.records[:1] for tablet_id in record.other_logs}
        for tablet_id, history in self.histories.items():
            for branch in history.branches:
                if branch.timeline.directory_id not in known and not self.is_retired(branch):
                    source = self._source_of(branch)
                    if (tablet_id in ids and not _is_original(branch, source, service)) \
                            or source.directory_id in chosen or source.restored_from in own_ids \
                            or (source.path in paths and tablet_id not in earlier):
                        known.add(source.directory_id)
                        service.sources.append(source)
        for source in service.sources:
            for tablet_id, history in self.histories.items():
                if not all(map(self.is_retired, (own := source.part_of(history, tablet_id)).branches)):
                    source.logs[tablet_id] = own

    def _only_archived(self) -> Iterator[Service]:
        sources = [source for service in self.services for source in service.sources]
        known = {"", *(source.directory_id for source in sources)}
        for tablet_id, history in self.histories.items():
            if any(tablet_id in source.tablet_ids for source in sources):
                history = copy.copy(history)
                history.branches = [one for one in history.branches if one.timeline.directory_id not in known]
            if not all(map(self.is_retired, history.branches)):
                source = self._source_of(history.branches[0])
                source.logs[tablet_id] = history
                yield Service(self.repository, tablet_id, self.repository.home_of(tablet_id), [source])

    def _source_of(self, branch: Branch) -> SourceDir:
        origin = self.origin_of(branch)
        root, wals = os.path.split(os.path.dirname(origin.path))
        return SourceDir(branch.timeline.directory_id, origin.host, root if wals == WALS else origin.path,
                         origin.restored_from, origin.restored_at)

    def is_retired(self, branch: Branch) -> bool:
        """Return whether `expire` has found that nothing needs a timeline, which has not grown since."""
        return retirement_of(branch) in self._retired

    def origin_of(self, branch: Branch) -> Origin:
        if branch not in self._origins:
            self._origins[branch] = parse_origin(read(branch.timeline.location / ORIGIN) or b"") or Origin("", "")
        return self._origins[branch]

    def table_names(self, source: SourceDir, tablet_id: str) -> list[str]:
        """Return the names that a tablet's table is known to have had, oldest first."""
        first = source.logs[tablet_id].branches[:1] if tablet_id in source.logs else []
        return list(filter(None, [*(self.origin_of(branch).table_name for branch in first),
                                  *(record.tables.get(tablet_id) for record in source.records)]))

    def tablets_named(self, source: SourceDir, name: str) -> set[str]:
        return {tablet_id for tablet_id in source.tablet_ids
                if name == tablet_id or name in self.table_names(source, tablet_id)}

    def find(self, name: str) -> Service:
        """Return the service with this name, or else such a table or directory. Raises NotFound or InvalidArgument."""
        home = self.repository.home_of(arguments.text(name, "the name"))
        found = [service for service in self.services if service.home == home or service.name == name] or [
            service for service in self.services if any(self.tablets_named(one, name) for one in service.sources)]
        found = [service for service in found if service.records] or found or self.of_directory(name)
        names = ", ".join(repr(service.name) for service in found or self.services)
        if len(found) > 1:
            raise InvalidArgument(f"several directories have a table {name!r}", path=str(self.repository.root),
                                  advice=f"one of the names {names}, and `archive restore --table`")
        if not found:
            hidden = f", but this user may not read {', '.join(self.unreadable)}" if self.unreadable else ""
            raise NotFound(f"the repository has nothing named {name!r}{hidden}", path=str(self.repository.root),
                           advice=f"one of {names}" if names else None)
        if not found[0].sources:
            raise CorruptionError(f"the records of all backups of {name!r} are corrupt", path=str(found[0].home))
        return found[0]

    def of_directory(self, name: str) -> list[Service]:
        """Return the logs without a backup in the directories that have this name, as one service, if there are any."""
        sources: dict[str, SourceDir] = {}
        for source in (source for service in self.services if not service.records for source in service.sources):
            for tablet_id, history in source.logs.items():
                for branch in history.branches:
                    if os.path.basename((found := self._source_of(branch)).path) == name != "":
                        own = sources.setdefault(found.directory_id, found)
                        own.logs[tablet_id] = own.part_of(history, tablet_id)
        home = self.repository.home_of(name)
        return [Service(self.repository, name, home, list(sources.values()), read_successions(home))] if sources else []

    def select(self, name: str | None) -> list[Service]:
        return self.services if name is None else [self.find(name)]


def _is_original(branch: Branch, source: SourceDir, service: Service) -> bool:
    """Return whether a timeline is of a directory with another name, and older than the whole service."""
    owner = branch.timeline.owner
    return owner is not None and source.path != "" and not source.restored_from \
        and all(owner.since < record.started for record in service.records) \
        and os.path.basename(source.path) not in service.directory_names(source.directory_id)


def retirement_of(branch: Branch) -> str:
    """Return the name of the file that retires a timeline."""
    return f"{branch.name}-{branch.last}"


def later_logs(source: SourceDir, record: Record) -> list[str]:
    """Return the archived logs that a backup lacks, because their tables were created after it."""
    return [tablet_id for tablet_id in source.logs if tablet_id not in (*record.ends, *record.other_logs)]


@contextlib.contextmanager
def open_catalog(repository: Repository, scratch_dir: AnyPath | None = None, *, may_be_empty: bool = False
                 ) -> Iterator[Catalog]:
    """Raises NotFound if the repository is missing or empty. An empty one in an object store has no directory."""
    is_missing = not is_dir(repository.root)
    if is_missing and (isinstance(repository.root, Path) or not may_be_empty):
        raise repository.empty_error()
    with scratch_directory(scratch_dir) as scratch, \
            Archive(scratch if is_missing else repository.address, scratch_parent=scratch) as archive:
        catalog = Catalog(repository, archive, scratch)
        if not (catalog.services or catalog.unreadable or may_be_empty):
            raise repository.empty_error()
        yield catalog
