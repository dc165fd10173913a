"""Adds a backup to a repository, once its directory has the name."""
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from kudu_storage.common import arguments
from kudu_storage.common.backup_results import Progress
from kudu_storage.errors import DirectoryOutdated, InvalidArgument
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.backup.directory import require_source
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import AnyPath, Key
from kudu_storage.recovery.repository.continuing import Role
from kudu_storage.recovery.repository.listing import BackupInfo, backup_info
from kudu_storage.recovery.repository.sources import permissions_for_home
from kudu_storage.recovery.repository.storing import other_archives, require_repository, store_backup
from kudu_storage.recovery.repository.turn import Turn
from kudu_storage.wal.archive_options import ArchiveOptions
from kudu_storage.wal.standing import Standing, new_branch


@dataclass(frozen=True, slots=True)
class BackupReport:
    """A backup that is stored and verified.

    Attributes:
        name: The name under which it is restored.
        backup: Its id, time and sizes.
        warnings: What needs attention, such as a side branch, or a log that archives elsewhere.
    """

    name: str
    backup: BackupInfo
    warnings: tuple[str, ...]


def backup(source: AnyPath, location: AnyPath, *, name: str | None = None, key: Key = None,
           fs_data_dirs: str | Sequence[AnyPath] = "", fs_metadata_dir: AnyPath = "",
           scratch_dir: AnyPath | None = None, progress: Progress | None = None, take_over: bool = False
           ) -> BackupReport:
    """Add a dated backup of a log, or of all tablets in a directory, while other processes write them.

    It stores only the blocks and segments that the previous backup lacks. It reads back all that it needs, so what
    has become corrupt in the repository is stored again.

    Args:
        source: The directory of a log, or the WAL root of tablets.
        location: The directory or URL that the option `archive` names.
        name: The name in the repository. It defaults to the one that the directory was given, or else the last
            part of `source`. A new one stands for the same service, unless the directory may not use its own.
        key: The key of an encrypted source. The backup is encrypted too, but its name, host and path are not.
        fs_data_dirs, fs_metadata_dir: As for `Tablet.open()`.
        scratch_dir: A directory with space for a copy of the source. It defaults to `TMPDIR`, or else /var/tmp.
        progress: A function that is called with a `BackupProgress`. An exception from it cancels the backup.
        take_over: Make the directory the service, although it does not continue the name. That begins a branch.

    Raises:
        DirectoryOutdated: The name belongs to another directory or a newer state.
        InvalidArgument: The location is in the source.
        NotFound: The source is missing, or the location lacks what the log has archived there.
        CorruptionError, MissingKey, DiskError: As for `backup_directory()`. Earlier backups are unchanged.
    """
    roots = server_roots(source, fs_data_dirs, fs_metadata_dir)
    if name is not None and not arguments.text(name, "name"):
        raise InvalidArgument("the name of the backup is empty")
    with access.opened(location, key) as repository:
        require_repository(repository, roots)
        require_source(roots, access.provider_for(key))
        elsewhere = list(other_archives(repository, roots))
        options, is_archiving = ArchiveOptions.of(repository.address, None), None in elsewhere
        role = Role.OWN if is_archiving or not (elsewhere and Standing.read(roots.wal_root).branch) \
            else Role.FURTHER_TAKEN_OVER if take_over else Role.FURTHER
        turn = Turn(roots, options.of_service(roots.wal_root, name, hands_over=False), role)
        if name is not None:
            own = Turn(roots, options.of_service(roots.wal_root, None, hands_over=False),
                       Role.OWN if role is Role.OWN else Role.FURTHER)
            _begin_name(turn, own, is_archiving=is_archiving, may_rename=role is Role.OWN)
        if take_over and role is Role.OWN:
            _tell_to_take_over(turn)
        with turn.looking(to_write=True) as (directory, service):
            branch = directory.branch_in(service)
            # The pointer must not lead to a branch without a backup.
            is_first = service.current is not None and service.source(branch) is None
            # A container and its host may know the directory by different paths.
            has_turn = service.turns.last in directory.standing.turns and branch == directory.standing.branch \
                and not (take_over or directory.standing.origin)
        if not (is_first or has_turn):
            branch = turn.take_for_backup(is_archiving=is_archiving)
        with turn.looking() as (_, service):
            record = store_backup(service, roots, branch, access.provider_for(key), scratch_dir, progress)
            warnings = [*service.side_problems(), *(
                f"the log archives to {place}, so a restore from this location will lack the writes after its last "
                "backup" for place in dict.fromkeys(filter(None, elsewhere)))]
        if is_first:
            turn.take_for_backup(is_archiving=is_archiving)
        return BackupReport(service.name, backup_info(record), tuple(warnings))


def _begin_name(turn: Turn, own: Turn, *, is_archiving: bool, may_rename: bool) -> None:
    """Let a new name stand for the directory's service, or else become the directory's own."""
    with turn.looking() as (directory, service):
        if service.sources or service.corrupt:
            return
    try:
        own.take_for_backup(is_archiving=is_archiving)
    except InvalidArgument:
        if may_rename:
            with contextlib.suppress(PermissionError):      # Then it needs the name each time.
                directory.standing._replace(name=directory.name).write(directory.root)
        return
    with own.looking() as (_, named):
        if named.home != service.home:
            named.repository.create_home(service.home, permissions_for_home(directory.roots, service.home))
            named.add_name(directory.name)


def _tell_to_take_over(turn: Turn) -> None:
    """Give a directory that its name refuses the standing of a restore with `take_over`."""
    with turn.looking() as (directory, service):
        standing = directory.standing
        try:
            directory.branch_in(service)
        except DirectoryOutdated:
            if not directory.continues(service):
                standing = standing._replace(branch=new_branch(), is_new_branch=True)
            standing._replace(origin=service.name, takes_over=True, seen="").write(directory.root)
