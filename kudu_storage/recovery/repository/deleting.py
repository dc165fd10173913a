"""Deletes a name that is no longer in use."""
from collections.abc import Sequence

from kudu_storage.common.shell import command
from kudu_storage.errors import DirectoryLocked, InvalidArgument
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.repository.access import AnyPath, Key, opened
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.continuing import Directory
from kudu_storage.recovery.repository.expiry import ExpiryReport, delete_unused_packs
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.stored.claims import read_claims
from kudu_storage.recovery.repository.stored.files import NAMES, RECORDS
from kudu_storage.wal.archive.history import Branch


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
        InvalidArgument: The directory at the service's path still archives under the name.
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
        own = [record for record in service.records if service.home_of(record) == service.home]
        is_last = all(record.is_automatic for record in service.records if record not in own) and not (
            service.home != service.seat
            and (len(service.homes) > 2 or bool(service.holder and service.holder.hands_over)))
        branches = _own_branches(catalog, service) if is_last else []
        _require_stopped(service, branches)
        if not dry_run:
            for branch in branches:
                repository.delete_timeline(branch.timeline.location)
            if not is_last and service.home == service.seat:        # Its further names need its turns and its chain.
                for backup_id in (*(record.id for record in own), *service.corrupt):
                    repository.delete(service.home / RECORDS / backup_id)
                delete_unused_packs(repository, service.home)
            else:
                for home in reversed(service.homes) if is_last else [service.home]:
                    repository.delete_tree(home)
                repository.delete(service.seat / NAMES / service.home.name)
        return ExpiryReport(name, (), (*(record.id for record in own), *service.corrupt),
                            sum(len(run) for branch in branches for run in branch.timeline.runs), ())


def _own_branches(catalog: Catalog, service: Service) -> list[Branch]:
    """Return the name's timelines that no other name has, and through which none of their backups is continued."""
    others = [(other, source) for other in catalog.services if other.seat != service.seat and other.records
              for source in other.sources]
    needed = {branch.timeline for _, source in others for branch in source.branches} | {
        piece.timeline for other, source in others for record in other.records for tablet_id, end in record.ends.items()
        if tablet_id in source.logs for route in source.logs[tablet_id].routes(end) for piece in route.pieces}
    return [branch for source in service.sources for branch in source.branches if branch.timeline not in needed]


def _require_stopped(service: Service, branches: list[Branch]) -> None:
    for path in {source.path for source in service.sources} - {""}:
        if Directory(server_roots(path), service.name, is_named=True).timelines & {one.name for one in branches}:
            raise InvalidArgument(f"the directory still archives as {service.name!r}", path=path,
                                  advice=f"delete it, or end that with {command('wal', 'reset_archive', path)}")
