"""Deletes a name that is no longer in use."""
import shutil
from collections.abc import Sequence
from pathlib import Path

from kudu_storage.archive.access import AnyPath, Key, opened
from kudu_storage.archive.catalog import Catalog, open_catalog, retirement_of
from kudu_storage.archive.expiry import ExpiryReport
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import logs_of
from kudu_storage.archive.stored.claims import read_claims
from kudu_storage.archive.stored.files import RECORDS, RETIRED, Repository, entries
from kudu_storage.archive.succeeding import is_here
from kudu_storage.common.shell import command
from kudu_storage.errors import DirectoryLocked, InvalidArgument
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.fs.roots import server_roots
from kudu_storage.wal.archive.history import Branch
from kudu_storage.wal.archive_record import read_record


def delete(location: AnyPath, name: str, *, dry_run: bool = False, key: Key = None, old_keys: Sequence[bytes] = ()
           ) -> ExpiryReport:
    """Delete all backups of a name that is no longer in use, and the archived segments that no other name needs.

    It cannot be undone. If it is interrupted, call it again. A log on another host that still archives there keeps its
    segments from then on, and reports that its archive was emptied.

    Args:
        location: The repository.
        name: The name, as `list_backups()` shows it.
        dry_run: Change nothing, and report what would be deleted.
        key, old_keys: Without its keys, an encrypted log that shares its past with another name may keep more.

    Raises:
        NotFound: The location or the name is missing.
        InvalidArgument: A directory on this host still archives under the name.
        DirectoryLocked: A backup, a restore or a check of the name is running.
    """
    with opened(location, key, old_keys) as repository, open_catalog(repository) as catalog:
        service = catalog.find(name)
        if name != service.name:
            raise InvalidArgument(f"{name!r} is backed up with its whole directory",
                                  advice=f"the name {service.name!r}")
        if not all(claim.is_stale for claim in read_claims(service.home)):
            raise DirectoryLocked(f"a backup, a restore or a check of {name!r} is running", path=str(repository.root),
                                  advice="wait for it to finish")
        branches = _own_branches(catalog, service)
        _require_stopped(service, branches)
        if not dry_run:
            # The backups go last, so that the name is still there for another attempt.
            for directory in (*(branch.timeline.location for branch in branches), service.home):
                _remove_tree(repository, directory)
            for source in service.sources:
                repository.delete(repository.notice_for(source.directory_id))
        return ExpiryReport(name, (), (*(record.id for record in service.records), *service.corrupt),
                            sum(len(run) for branch in branches for run in branch.timeline.runs), ())


def _own_branches(catalog: Catalog, service: Service) -> list[Branch]:
    """Return the name's timelines that no other name has, and through which none of their backups is continued."""
    others = [(other, source) for other in catalog.services if other is not service and other.records
              for source in other.sources if source.records or not service.source(source.directory_id)]
    needed = {branch.timeline for _, source in others for branch in source.branches} | {
        piece.timeline for other, source in others for record in other.records for tablet_id, end in record.ends.items()
        if tablet_id in source.logs for route in source.logs[tablet_id].routes(end) for piece in route.pieces}
    own = {branch for source in service.sources for branch in source.branches}
    retired = {path.name for path in entries(service.home / RETIRED)}
    return [branch for history in catalog.histories.values() for branch in history.branches
            if (branch in own or retirement_of(branch) in retired) and branch.timeline not in needed]


def _require_stopped(service: Service, branches: list[Branch]) -> None:
    timelines = {branch.name for branch in branches}
    for source in filter(is_here, service.sources):
        if any((record := read_record(files.wal_dir)) and record.timeline in timelines
               for files in logs_of(server_roots(source.path))):
            raise InvalidArgument(f"the directory still archives as {service.name!r}", path=source.path,
                                  advice=f"delete it, or end that with {command('wal', 'reset_archive', source.path)}")


def _remove_tree(repository: Repository, directory: Location) -> None:
    for path in sorted(entries(directory, with_unfinished=True), key=lambda path: path.name == RECORDS):
        _remove_tree(repository, path) if is_dir(path) else repository.delete(path)
    if isinstance(directory, Path):
        shutil.rmtree(directory, ignore_errors=True)
    elif is_dir(directory.parent / directory.name):
        directory.rmtree()
