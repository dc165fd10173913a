"""Decides whether a directory may write under a name. Read-only.

It may if it continues exactly the end of the name's current branch, or was told to take the name over. Only the logs,
the directory's standing and its path count.
"""
import contextlib
import enum
import os
import secrets
from functools import cached_property, partial
from pathlib import Path

from kudu_storage.common.shell import command
from kudu_storage.errors import DirectoryOutdated
from kudu_storage.fs.file_system import contents
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import find_key
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.recovery.repository.catalog import Catalog
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source, logs_of
from kudu_storage.recovery.repository.stored.files import is_there
from kudu_storage.wal.archive.history import Branch
from kudu_storage.wal.archive.history.continuation import tablet_id_in
from kudu_storage.wal.archive.history.stored_timeline import UNREADABLE
from kudu_storage.wal.archive.layout import DELETED
from kudu_storage.wal.archive.outline import Outline
from kudu_storage.wal.archive.unarchived import has_unarchived_writes, last_write
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.backup.manifest import LogEnd
from kudu_storage.wal.consumer_positions import consumer_files
from kudu_storage.wal.find_operation import find_operation
from kudu_storage.wal.lineage import read_truncations
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.standing import Standing, new_branch


class Role(enum.Enum):
    """A directory's standing is that in its own repository. A further one only gets its backups, and leaves it so."""

    OWN = enum.auto()
    FURTHER = enum.auto()
    FURTHER_TAKEN_OVER = enum.auto()


class Directory:
    """A log or a root of tablets, which may be missing or in use. Its methods raise OSError or MissingKey.

    Args:
        name: The name that a program or a command gives, or else the last part of its path.
        is_named: Whether it was given. The directory may then have any path.
        role: What the repository is to it.
    """

    def __init__(self, roots: ServerRoots, name: str, *, is_named: bool, role: Role = Role.OWN) -> None:
        self.roots, self.root, self.is_named = roots, roots.wal_root, is_named
        self.path, self.standing = os.path.realpath(roots.wal_root), Standing.read(roots.wal_root)
        self._role = role
        if role is not Role.OWN:
            self.standing = self.standing._replace(origin="", is_new_branch=False, takes_over=False)
        self.name = name if is_named else self.standing.name or name

    @cached_property
    def logs(self) -> dict[str, Path]:
        """The directory of each log by its id. A plain log has none before its first entry."""
        found = logs_of(self.roots) if is_dir(self.root) else []
        return {tablet_id: files.log_dir or files.wal_dir for files in found
                if (tablet_id := files.tablet_id or tablet_id_in(self.root))}

    @cached_property
    def timelines(self) -> set[str]:
        """Those to which its logs have last archived."""
        return {record.timeline for log in self.logs.values() if (record := read_record(log)) and record.sequence}

    def service_in(self, catalog: Catalog) -> Service:
        """Return what its name has. What an earlier release has archived may have another name or none."""
        service = catalog.service(self.name)
        if service.sources or service.corrupt or self.standing.branch or self.is_named:
            return service
        for other in catalog.services:
            if (other.records or other.turns.last) and (current := other.current) is not None and (
                    current.path == self.path if not self.logs else os.path.basename(current.path) == self.name
                    and not self.timelines.isdisjoint(branch.name for branch in current.branches)):
                return other
        return catalog.of_directory(self.name, set(self.logs) or None) or service

    def has_turn_in(self, service: Service) -> bool:
        """Return whether the name's last turn is its own, even if that has ended."""
        return service.turns.last in self.standing.turns or (service.turns.is_anonymous and not self.standing.origin)

    def branch_in(self, service: Service) -> str:
        """Return the branch on which it may write, which need not be the current one. Raises DirectoryOutdated.

        Raises InvalidArgument at a fork.
        """
        standing, holder = self.standing, service.holder
        if not any(source.tablet_ids or source.records for source in service.sources) and holder is None:
            is_copy = standing.origin or any(is_dir(service.repository.root / one) for one in self.timelines)
            return standing.branch if standing.branch and not is_copy else new_branch()
        current = service.pick(None, None)
        if self._role is Role.FURTHER_TAKEN_OVER and (standing.branch != current.directory_id
                                                      or self.continues(service)):
            return standing.branch
        self.require_home(service)
        if self._is_restore_of(service) and standing.is_new_branch and (standing.takes_over or self._is_home(service)):
            if standing.seen not in ("", current.state) and current.directory_id != standing.branch:
                raise self._refusal(service, f"{service.name!r} has gone on since the directory was restored")
            return standing.branch
        if self._role is Role.FURTHER and current.directory_id in standing.earlier_branches \
                and all(standing.branch != one.directory_id for one in service.generations.values()):
            return standing.branch      # It has replaced that branch in its own repository.
        if (lack := self._lack_of(service, current)) is not None:
            raise self._refusal(service, f"the directory does not continue {service.name!r}, because {lack}")
        return current.directory_id

    def continues(self, service: Service) -> bool:
        """Return whether it has all of the current branch, whatever its path."""
        return service.current is not None and self._lack_of(service, service.current) is None

    def require_home(self, service: Service) -> None:
        """Raise DirectoryOutdated if another service may have a directory of the same name."""
        if service.holder is not None and not (self.is_named or self._is_home(service)
                                               or (self._is_restore_of(service) and self.standing.takes_over)):
            raise self._refusal(service, f"the name {service.name!r} belongs to {service.holder.path}",
                                f"if this is that service, archive_name={service.name!r}, or --name for a backup")

    def _is_home(self, service: Service) -> bool:
        """Earlier releases let a directory move, so one that they have archived keeps its name anywhere."""
        holder = service.holder
        return holder is None or not holder.is_bound or holder.path == self.path or (
            service.turns.is_anonymous and bool(self.timelines) and not self.standing.branch)

    def _is_restore_of(self, service: Service) -> bool:
        return self.standing.origin != "" and service.repository.home_of(self.standing.origin) in service.homes

    def _refusal(self, service: Service, detail: str, advice: str = "") -> DirectoryOutdated:
        place, name = service.repository.public, service.name
        if self.logs:
            own, backing_up = f"{name}-{secrets.token_hex(3)}", partial(command, "archive", "backup", self.root, place)
            ways = [advice or "to go on from the repository, move the directory away and restore it",
                    f"{backing_up('--name', own)} gives the directory a name of its own"
                    + (f", which then is its archive_name, {own!r}" if self.is_named else ""),
                    f"{backing_up('--name', name, '--take-over')} makes it the service, and gives up what it lacks",
                    "an encrypted directory needs --encryption_key_file for these" * self._is_encrypted()]
        else:
            restoring = command("archive", "restore", place, name, self.root, "--take-over")
            ways = [advice, "for another service, an archive_name of its own",
                    f"{restoring} restores that one here" + ", once you have removed all files, also the hidden ones"
                    * bool(contents(self.root))]
        return DirectoryOutdated(detail, path=str(self.root), advice="; ".join(filter(None, ways)))

    def _is_encrypted(self) -> bool:
        return any(find_key(log) is not None for log in self.logs.values())

    def _lack_of(self, service: Service, current: Source) -> str | None:
        """Say what the current branch has and the directory lacks. The holder of the turn may have dropped tables."""
        is_holder, own = self.has_turn_in(service), self.standing.branch
        others = [source for source in service.sources if source is not current]
        if any(own == source.directory_id or (not own and not self.timelines.isdisjoint(
                branch.name for branch in source.branches)) for source in others) \
                or (own not in ("", current.directory_id) and not service.turns.is_anonymous):
            return f"it is not on the service's branch {current}"
        newest = current.records[-1] if current.records else None
        wanted = {*(newest.ends if newest else ()), *current.later_logs(newest)} - {""}
        if wanted and wanted.isdisjoint(self.logs) and current.tablet_ids.isdisjoint(self.logs):
            return "it does not have that service's data"
        for tablet_id in sorted(wanted):
            log, history = self.logs.get(tablet_id), current.logs.get(tablet_id)
            last = None if history is None else history.current()[-1]
            if log is None:
                if not (is_holder or (last is not None and is_there(last.timeline.location / DELETED))):
                    return f"it lacks tablet {tablet_id}"
            elif last is not None and not _reaches(log, last, is_holder=is_holder):
                return f"it lacks what was archived in {last.timeline.name_of(last.last)}"
            elif last is not None and not is_holder and _has_earlier_positions(log, last):
                return "its consumers are behind the archived ones"
            elif newest and (end := newest.ends.get(tablet_id)) and (last is None or last.last < end.sequence) \
                    and not _has_end(log, end, is_holder=is_holder):
                return f"it is older than backup {newest.id}"
        return None

    def is_stored_in(self, service: Service) -> bool:
        """Return whether the repository has all its writes, so that a restore may replace it."""
        return bool(self.standing.branch) and all(_is_stored(log, tablet_id, service)
                                                  for tablet_id, log in self.logs.items())


def _reaches(log: Path, last: Branch, *, is_holder: bool) -> bool:
    """Return whether a log has had the last archived segment. A holder may have gone on without the archive."""
    record = read_record(log)
    if (record is not None and record.timeline == last.name and record.sequence >= last.last) or not last.last:
        return True
    if (archived := last.outline(last.last)) is not None:
        if any(cut.has_removed(archived.writer_id, last.last_index) for cut in read_truncations(str(log))):
            return True
        with contextlib.suppress(*UNREADABLE), open_segment(log / segment_name(last.last)) as segment:
            if Outline.of(segment)[:4] == archived[:4] or (is_holder and not archived.is_closed):
                return True
        if _begins_after(log, last, archived) or (is_holder and _has_operations(log, last)):
            return True
    files = list_segments(log)
    record = read_record(log)       # The archiver may have gone on, and log GC with it.
    return (record is not None and record.timeline == last.name and record.sequence >= last.last) \
        or (is_holder and bool(files) and (archived is None or (files[0].sequence or 0) > last.last))


def _begins_after(log: Path, last: Branch, archived: Outline) -> bool:
    """Return whether a log's first segment follows the archived one, as after a restore of a later backup."""
    with contextlib.suppress(*UNREADABLE), open_segment(log / segment_name(last.last + 1)) as segment:
        own = Outline.of(segment)
        return not exists(log / segment_name(last.last)) and own.first_index in (0, last.last_index + 1) \
            and own.writer is not None and archived.writer_id in (own.writer.id, own.writer.previous_id)
    return False


def _has_operations(log: Path, last: Branch) -> bool:
    """Return whether a log has had the last archived operation, although a Kudu server has rewritten its segments."""
    paths = [file.path for file in list_segments(log)]
    with contextlib.suppress(*UNREADABLE):
        return bool(paths) and ((first_entries(paths[0]).min_replicate_index or 0) > last.last_index
                                or _has_same(last, paths, last.last_index))
    return False


def _has_earlier_positions(log: Path, last: Branch) -> bool:
    own = consumer_files(str(log))
    return any(name not in own or own[name].number < min(position, last.last_index + 1)
               for name, position in (last.timeline.positions or {}).items())


def _has_end(log: Path, end: LogEnd, *, is_holder: bool) -> bool:
    """Return whether a log has had a backup's last operation. A holder may have replaced it."""
    if not end.last.index or any(cut.has_removed(end.writer_id, end.last.index) for cut in read_truncations(str(log))):
        return True
    paths = [file.path for file in list_segments(log)]
    with contextlib.suppress(*UNREADABLE):      # Log GC has just removed a segment, or the opening reports it.
        if (found := find_operation(reversed(paths), end.last.index)) is not None:
            if is_holder or found == (end.last.term, end.timestamp):
                return True
            with open_segment(log / segment_name(end.sequence)) as segment:      # Timestamps need not rise.
                return found[0] == end.last.term and Outline.of(segment).writer_id == end.writer_id != 0
        return is_holder and bool(paths) and (first_entries(paths[0]).min_replicate_index or 0) > end.last.index
    return is_holder


def _is_stored(log: Path, tablet_id: str, service: Service) -> bool:
    branches = [branch for source in service.line if tablet_id in source.logs
                for branch in source.logs[tablet_id].branches]
    record, files = read_record(log), list_segments(log)
    paths = [file.path for file in files]
    with contextlib.suppress(*UNREADABLE):
        if record and record.sequence and paths and (files[0].sequence or 0) <= record.sequence + 1 \
                and record.timeline in (branch.name for branch in branches) and not has_unarchived_writes(log):
            return True
        if not (index := last_write(log)):      # Only a table that was never written has no more than that.
            return not paths or (first_entries(paths[0]).min_replicate_index or 0) <= 1 \
                or any(_has_same(branch, paths, first_entries(paths[0]).min_replicate_index) for branch in branches)
        return any(_has_same(branch, paths, index) for branch in branches) or any(
            (end := one.ends.get(tablet_id)) and end.last.index == index and _has_end(log, end, is_holder=False)
            for source in service.line for one in source.records)
    return False


def _has_same(branch: Branch, paths: list[str], index: int | None) -> bool:
    found = branch.find(index or 0)
    return found is not None and (found.id.term, found.timestamp) == find_operation(reversed(paths), found.id.index)
