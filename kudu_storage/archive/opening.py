"""What the opening of a log or a tablet does in its repository. wal/repository_port.py leads here.

N1  Only a repository that can be read and written, and lacks the name, lets a missing directory start empty.
N2  A directory with `restore_if_missing` has the name, and a backup that leads to its writes, before the first one.
N3  Any other copy or restore gets both before its first segment is archived. It has the service's name if it has taken
    the service's place, or has that name itself. Otherwise it has its own.
N4  One process at a time does these steps for a directory. Each is done only if needed, so any opening completes them.
"""
from __future__ import annotations

import contextlib
import fcntl
import math
import os
import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TypeVar

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.lock_file import LockFile
from kudu_storage.archive import access
from kudu_storage.archive.backing_up import store_backup
from kudu_storage.archive.catalog import Catalog, open_catalog
from kudu_storage.archive.restoring import restore
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import SourceDir, identity_of_root, logs_of
from kudu_storage.archive.stored.claims import claimed
from kudu_storage.archive.stored.files import Repository, read
from kudu_storage.archive.stored.records import Restored
from kudu_storage.archive.succeeding import begin, is_here, replaced_error, take_over
from kudu_storage.background.deferred_logging import get_logger
from kudu_storage.background.openings import Closable
from kudu_storage.errors import (
    DirectoryLocked,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    NotFound,
    WaitTimeout,
)
from kudu_storage.fs.file_system import contents
from kudu_storage.fs.files.checked_json import decode_checked
from kudu_storage.fs.files.layout import BACKUPS, WALS
from kudu_storage.fs.files.permissions import Permissions, make_parents
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.staged_directory import INNER_STAGING, StagedDirectory
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.wal.archive.history.continuation import tablet_id_in
from kudu_storage.wal.lineage import RESTORED
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.way_out import command

_log = get_logger(__name__)
_POLL_S: Final = 0.02
_Store = TypeVar("_Store", bound=Closable)


def open_restored(open_store: Callable[[], _Store], roots: ServerRoots, location: str, key: bytes | None,
                  timeout_s: float | None) -> _Store:
    """Restore a directory if it is missing, open it, and make it the service (N1, N2). Raises as restore()."""
    root, deadline, since = roots.wal_root, time.monotonic() + (math.inf if timeout_s is None else timeout_s), 0

    def pause() -> None:
        if time.monotonic() >= deadline:
            raise WaitTimeout(f"another process is still restoring the directory after {timeout_s:g} s", path=str(root),
                              advice="a longer timeout")
        time.sleep(_POLL_S)

    while not since:
        try:
            with access.opened(location, key) as repository, _alone(root, pause):
                if was_missing := _is_missing(root):
                    _restore(repository, roots, key)
                since, is_settled = access.now(), not was_missing and _is_settled(repository, root)
        except DirectoryLocked:     # Containers that mount one volume do not share its parent.
            pause()
    store = open_store()
    try:
        if not is_settled:
            with contextlib.nullcontext() if was_missing else _only_warning(repository, root), \
                    access.opened(location, key), _alone(root, pause):
                _claim(repository, roots, key, since)
    except BaseException:
        store.close()
        raise
    return store


def introduce(log_directory: str, location: str, since: int, note_progress: Callable[[], None]) -> None:
    """N3, for a directory that was opened at the hybrid time `since`. A failure is only a warning."""
    def pause() -> None:
        note_progress()
        time.sleep(_POLL_S)

    log = Path(log_directory)
    root, repository = log.parent.parent if log.parent.name == WALS else log, Repository(location)
    with _only_warning(repository, root), access.opened(location, None), _alone(root, pause), \
            open_catalog(repository, may_be_empty=True) as catalog:
        own = _describe(root)
        if any(record.directory_id == own.directory_id for record in catalog.records):
            return
        ids = {files.tablet_id or tablet_id_in(root) for files in logs_of(server_roots(root))}
        relatives = [(service, source) for service in catalog.services if service.records or service.recorded
                     for source in service.sources if source.directory_id != own.directory_id
                     and (source.directory_id == own.restored_from or source.tablet_ids & ids)]
        joined = [service for service in catalog.services if _is_named_in(service, own)] or [
            service for service, _ in relatives if root.name in _names_of(service, own)]
        for service in dict.fromkeys(joined):
            _succeed(repository, service, own, since, [source for one, source in relatives if one is service])
        # A log that several names have may have been copied from any of them.
        is_continued = _is_continued(joined, root) and len({service for service, _ in relatives}) == 1
        if not is_continued and (relatives or own.restored_from):
            store_backup(repository, server_roots(root), joined[0].name if joined else root.name, None, None,
                         lambda _: note_progress(), is_automatic=True)


def _names_of(service: Service, own: SourceDir) -> set[str]:
    """Return a service's name, and those of its other directories."""
    return {service.name, *(os.path.basename(source.path) for source in service.sources
                            if source.directory_id != own.directory_id)}


def _is_named_in(service: Service, own: SourceDir) -> bool:
    return any(one.directory_id == own.directory_id for one in service.recorded.values())


def _succeed(repository: Repository, service: Service, own: SourceDir, since: int, relatives: list[SourceDir]) -> None:
    """Record that a directory follows the service, if it has that one's path or that one has left this host."""
    others = [source for source in service.current if source.directory_id != own.directory_id]
    ended = [source for source in others if (source.path == own.path and (own.restored_from or source in relatives))
             or (source in relatives and is_here(source) is False)]
    if ended and not _is_named_in(service, own):
        previous = max(ended, key=lambda source: (bool(source.records), source.first_used))
        begin(repository, service, Path(own.path),
              service.succession(own.directory_id, ended, previous.directory_id, since))


def _is_continued(services: list[Service], root: Path) -> bool:
    """Return whether the backups of its originals lead to a directory's writes. A restored tablet has a new log."""
    return any(service.records for service in services) and not (is_dir(root / WALS) and _restore_in(root))


def _restore_in(root: Path) -> Restored | None:
    return decode_checked(read(root / RESTORED) or b"", lambda stored: Restored(*stored))


def _describe(root: Path) -> SourceDir:
    restored = _restore_in(root)
    return SourceDir(identity_of_root(root), os.uname().nodename, os.path.realpath(root),
                     restored.directory_id if restored else "")


# -- restore_if_missing ------------------------------------------------------------------------------------------------
def _is_missing(root: Path) -> bool:
    if is_dir(root / INNER_STAGING):
        with StagedDirectory(str(root), Disk(), is_inside=True):
            pass        # It takes back what a killed restore has moved into a mount point.
    return not set(contents(root)) - {"lost+found"} and not (root / MANIFEST_NAME).exists()


def _service_at(catalog: Catalog, root: Path) -> Service | None:
    """Return the service with the directory's name, or else the one that is backed up from its path as another."""
    home, path = catalog.repository.home_of(root.name), os.path.realpath(root)
    if f"{BACKUPS}/{home.name}" in catalog.unreadable:
        raise DiskError(f"this user may not read the backups of {root.name!r}", path=str(home))
    found = [service for service in catalog.services if service.home == home] or [
        service for service in catalog.services if service.records and any(one.path == path for one in service.current)]
    if len({frozenset(one.directory_id for one in service.current) for service in found}) > 1:
        raise InvalidArgument(f"the services {', '.join(repr(service.name) for service in found)} have this path",
                              path=str(root), advice="an archive of its own for each, or a directory with its name")
    return max(found, key=lambda service: [one.started for one in service.records[-1:]]) if found \
        else next(iter(catalog.of_directory(root.name)), None)


def _restore(repository: Repository, roots: ServerRoots, key: bytes | None) -> None:
    root = roots.wal_root
    if isinstance(repository.root, Path) and not is_dir(repository.root):
        raise NotFound("the archive does not exist, so it cannot show whether there is anything to restore",
                       path=str(repository.root),
                       advice="mount its disk; before the very first start, create this directory")
    with open_catalog(repository, may_be_empty=True) as catalog:
        service = _service_at(catalog, root)
    if service is not None:
        report = restore(repository.address, service.name, root, surviving=False, key=key)
        for warning in report.warnings:
            _log.warning("%s: %s", root, warning)
        _log.info("%s: restored branch %s of %r from %s", root, report.branch, report.name, repository.root)
    elif not isinstance(repository.root, Path):     # A bucket that does not exist is listed as an empty one.
        with claimed(repository, repository.home_of(root.name), secrets.token_hex(8), [], is_required=True):
            pass


def _is_settled(repository: Repository, root: Path) -> bool:
    """Return whether a directory that exists needs nothing more. Raises InvalidArgument if it has been replaced."""
    own = identity_of_root(root)
    try:
        with open_catalog(repository, may_be_empty=True) as catalog:
            service = _service_at(catalog, root)
    except (KuduStorageError, OSError) as error:
        _log.warning("%s: it is opened as it is, because its repository cannot be read: %s", root, error)
        return True
    if service is None:
        return False
    if service.successor_of(own) is not None:
        raise replaced_error(repository, service, own)
    return _has_name(service, own) and _has_backup(service, own, root)


def _has_name(service: Service, directory_id: str) -> bool:
    return any(one.directory_id == directory_id and one.is_final for one in list(service.recorded.values())[-1:])


def _has_backup(service: Service, directory_id: str, root: Path) -> bool:
    return any(record.directory_id == directory_id for record in service.records) \
        or (_restore_in(root) is not None and _is_continued([service], root))


def _claim(repository: Repository, roots: ServerRoots, key: bytes | None, since: int) -> None:
    """N2."""
    root, own = roots.wal_root, _describe(roots.wal_root)
    with open_catalog(repository, may_be_empty=True) as catalog:
        service = _service_at(catalog, root) or Service(root.name, repository.home_of(root.name), [])
        if not _has_name(service, own.directory_id):
            known = service.source(own.directory_id)
            # One that was created while the service's disk was away must not end the service (services.S5).
            if own.restored_from or service.current in ([], [known]):
                take_over(repository, service, root, since)
        if not _has_backup(service, own.directory_id, root):
            store_backup(repository, roots, service.name, access.provider_for(key), None, None, is_automatic=True)


@contextlib.contextmanager
def _only_warning(repository: Repository, root: Path) -> Iterator[None]:
    try:
        yield
    except (KuduStorageError, OSError) as error:
        _log.warning("%s: its writes may not be restorable until you run %s: %s", root,
                     command("archive", "backup", root, repository.public), error)


@contextlib.contextmanager
def _alone(root: Path, pause: Callable[[], None]) -> Iterator[None]:
    """N4. The lock is on the parent, because the directory may be missing."""
    parent = os.path.dirname(os.path.realpath(root))
    make_parents(parent, Permissions(os.geteuid(), os.getegid(), 0, 0), Disk())
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(PermissionError):      # A restore still locks its own output.
            fd = stack.enter_context(LockFile(parent, os.O_RDONLY)).fd
            while True:
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    pause()
                except OSError:
                    break       # Some network file systems cannot lock a directory.
        yield
