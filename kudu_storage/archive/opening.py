"""What the opening of a log or a tablet does in its repository. wal/repository_port.py leads here.

- Only a repository that can be read and written, and lacks the name, lets a missing directory start empty.
- A directory with `restore_if_missing` has the name, and a backup of its own, before its first write.
- It takes the name only if it is the service already, or a complete copy or a restore of it. Any other is refused,
  whether or not the record of its replacement has expired.
- Any other copy or restore gets a name, and a backup that leads to it, before its first segment is archived. It has the
  service's name if it has taken the service's place, or has that name itself. Otherwise it has its own, or its path if
  another directory has or wants that name.
- A successor has each name of its predecessor, and a backup under each that leads to it.
- One process at a time does these steps for a directory. Each is done only if needed, so any opening completes them.
"""
import contextlib
import fcntl
import math
import os
import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.archive import access
from kudu_storage.archive.backing_up import store_backup
from kudu_storage.archive.catalog import Catalog, open_catalog
from kudu_storage.archive.restoring import restore
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import SourceDir, identity_of_root, logs_of, read_restored
from kudu_storage.archive.stored.claims import claimed
from kudu_storage.archive.stored.files import Repository, is_there
from kudu_storage.archive.succeeding import begin, is_here, names_of_successor, replaced_error, take_over
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.openings import Closable
from kudu_storage.common.process.sigterm import close_on_sigterm
from kudu_storage.common.shell import command
from kudu_storage.errors import (
    DirectoryLocked,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    LossNotAccepted,
    NotFound,
    WaitTimeout,
)
from kudu_storage.fs.file_system import contents
from kudu_storage.fs.files.layout import BACKUPS, WALS, segment_name
from kudu_storage.fs.files.permissions import Permissions, make_parents
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.server_keys import provider_for_open
from kudu_storage.fs.files.staged_directory import INNER_STAGING, StagedDirectory
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.wal.archive.history.continuation import tablet_id_in
from kudu_storage.wal.archive_record import read_record

_log = get_logger(__name__)
_POLL_S: Final = 0.02


def open_restored[Store: Closable](open_store: Callable[[], Store], roots: ServerRoots, location: str,
                                   key: bytes | None, timeout_s: float | None) -> Store:
    """Restore a directory if it is missing, open it, and make it the service. Raises as restore()."""
    close_on_sigterm()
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
                    _restore(repository, root, key)
                is_reachable = _take_name(repository, root, is_required=was_missing)
                has_moved, since = is_reachable and _has_archived_elsewhere(repository, root), access.now()
        except DirectoryLocked:     # Containers that mount one volume do not share its parent.
            pause()
    store = open_store()
    try:
        if is_reachable:
            with contextlib.nullcontext() if was_missing else _only_warning(repository, root), \
                    access.opened(location, key), _alone(root, pause), \
                    open_catalog(repository, may_be_empty=True) as catalog:
                if (service := _service_at(catalog, root)) is None:
                    service = Service(repository, root.name, repository.home_of(root.name), [])
                    take_over(service, root, since)
                if has_moved or not _is_backed_up(service, root):
                    _back_up(repository, root, service.name, None)
    except BaseException:
        store.close()
        raise
    return store


def introduce(log_directory: str, location: str, since: int, note_progress: Callable[[], None]) -> bool:
    """Give a copy, restore or successor its names. It was opened at the hybrid time `since`. A failure only warns.

    Returns whether this opening has seen to a backup that leads to the directory's next segments.
    """
    def pause() -> None:
        note_progress()
        time.sleep(_POLL_S)

    log = Path(log_directory)
    root, repository = log.parent.parent if log.parent.name == WALS else log, Repository(location)
    with _only_warning(repository, root), access.opened(location, None), _alone(root, pause), \
            open_catalog(repository, may_be_empty=True) as catalog:
        own = _describe(root)
        succeeded = names_of_successor(catalog, root)
        starts = [record.started for record in catalog.records if record.directory_id == own.directory_id]
        if starts and all(_has_backup(service, own) for service in succeeded):
            return max(starts) >= since
        relatives = [service for service in catalog.services if service.records and _relatives(service, own)]
        joined = succeeded or [service for service in relatives
                               if root.name in service.directory_names(own.directory_id)]
        if not (joined or relatives or own.restored_from):      # The archive may be used without a repository.
            return False
        for service in () if succeeded else joined:
            _succeed(service, own, since)
        # The backups of its original lead to a copy, unless several names have that log.
        if not own.restored_from and joined and {*relatives} == {*joined}:
            return True
        names = [service.name for service in joined if not _has_backup(service, own)] or [_own_name(catalog, own)]
        is_backed_up = False
        for name in names:
            with _only_warning(repository, root, name):
                _back_up(repository, root, name, note_progress)
                is_backed_up = True
        return is_backed_up
    return False


def _has_backup(service: Service, own: SourceDir) -> bool:
    return any(record.directory_id == own.directory_id for record in service.records)


def _own_name(catalog: Catalog, own: SourceDir) -> str:
    name = os.path.basename(own.path)
    paths = {record.path for record in catalog.records if record.name == name}
    return own.path if paths and own.path not in paths else name


def _describe(root: Path) -> SourceDir:
    return SourceDir.of(identity_of_root(root), os.uname().nodename, os.path.realpath(root), read_restored(root))


def _log_ids(root: Path) -> set[str]:
    return {files.tablet_id or tablet_id_in(root) or "" for files in logs_of(server_roots(root))}


def _relatives(service: Service, own: SourceDir) -> list[SourceDir]:
    """Return the other sources of which a directory may be a restore or a copy."""
    ids = _log_ids(Path(own.path))
    return [source for source in service.sources if source.directory_id != own.directory_id
            and (source.directory_id == own.restored_from or source.tablet_ids & ids)]


def _succeed(service: Service, own: SourceDir, since: int) -> None:
    """Record that a directory follows the service, if it has that one's path or that one has left this host."""
    relatives = _relatives(service, own)
    ended = [source for source in service.current if source.directory_id != own.directory_id and (
        (source.path == own.path and own.restored_from)
        or (source in relatives and (source.path == own.path or is_here(source) is False)))]
    if ended:
        previous = max(ended, key=lambda source: (bool(source.records), source.first_used))
        begin(service, Path(own.path),
              service.succession(own.directory_id, ended, previous.directory_id, since))


def _is_backed_up(service: Service, root: Path) -> bool:
    """Return whether a directory has a backup that leads to all its logs. Only that names an encrypted table."""
    own = service.source(identity_of_root(root))
    return any(record.key is None or not record.server_uuid or _log_ids(root) <= record.ends.keys()
               for record in (own.records[-1:] if own else ()))


def _back_up(repository: Repository, root: Path, name: str, note_progress: Callable[[], None] | None) -> None:
    roots = server_roots(root)
    store_backup(repository, roots, name, provider_for_open(logs_of(roots)[0].wal_dir), None,
                 note_progress and (lambda _: note_progress()), is_automatic=True)


# -- restore_if_missing ------------------------------------------------------------------------------------------------
def _is_missing(root: Path) -> bool:
    if is_dir(root / INNER_STAGING):
        with StagedDirectory(str(root), Disk(), is_inside=True):
            pass        # It takes back what a killed restore has moved into a mount point.
    return all(name == "lost+found" or name.startswith(".kudu") for name in contents(root))


def _service_at(catalog: Catalog, root: Path) -> Service | None:
    """Return the service with a directory's name, or else the one whose directory has its path, or else its name."""
    home, path = catalog.repository.home_of(root.name), os.path.realpath(root)
    if f"{BACKUPS}/{home.name}" in catalog.unreadable:
        raise DiskError(f"this user may not read the backups of {root.name!r}", path=str(home))
    paths = {service: [source.path for source in service.current] for service in catalog.services if service.records}
    found = [service for service in catalog.services if service.home == home] \
        or [service for service in paths if path in paths[service]] \
        or [service for service in paths if root.name in map(os.path.basename, paths[service])]
    # A directory that has ended before it archived anything has not reached all names yet.
    ended = {one.directory_id for service in found for one in service.sources if one not in service.current}
    found = [service for service in found if not {one.directory_id for one in service.current} <= ended] or found
    if len({frozenset(one.directory_id for one in service.current) for service in found}) > 1:
        raise InvalidArgument(f"the services {', '.join(repr(service.name) for service in found)} have directories "
                              "with this name", path=str(root),
                              advice="an archive of its own for each, or a directory with the name of its backups")
    return max(found, key=lambda service: [one.started for one in service.records[-1:]]) if found \
        else next(iter(catalog.of_directory(root.name)), None)


def _restore(repository: Repository, root: Path, key: bytes | None) -> None:
    if isinstance(repository.root, Path) and not is_dir(repository.root):
        raise NotFound("the archive does not exist, so it cannot show whether there is anything to restore",
                       path=str(repository.root),
                       advice="mount its disk; before the very first start, create this directory")
    with open_catalog(repository, may_be_empty=True) as catalog:
        service = _service_at(catalog, root)
    if service is not None:
        for name in set(contents(root)) - {"lost+found"}:       # `rm DIR/*` leaves the hidden files of a log.
            (root / name).unlink()
        try:
            report = restore(repository.address, service.name, root, surviving=False, key=key)
        except LossNotAccepted as error:
            restoring = command("archive", "restore", repository.public, service.name, root, "--repository-only",
                                "--take-over", "--accept-loss")
            error.advice = f"{restoring}, which restores the rest"
            raise
        for warning in report.warnings:
            _log.warning("%s: %s", root, warning)
        _log.info("%s: restored branch %s of %r from %s", root, report.branch, report.name, repository.root)
    elif not isinstance(repository.root, Path):     # A bucket that does not exist is listed as an empty one.
        with claimed(repository, repository.home_of(root.name), secrets.token_hex(8), [], is_required=True):
            pass


def _take_name(repository: Repository, root: Path, *, is_required: bool) -> bool:
    """Make a directory that exists the service for good. Returns False if the repository cannot be used."""
    if _is_missing(root):
        return True
    try:
        with open_catalog(repository, may_be_empty=True) as catalog:
            if (service := _service_at(catalog, root)) is None:
                return True
            own, last = _describe(root), list(service.recorded.values())[-1:]
            if service.successor_of(own.directory_id) or not (is_required or _stands_for(service, own)):
                raise replaced_error(service, own)
            if not any(one.is_final and one.directory_id == own.directory_id for one in last) \
                    and (is_required or len(service.current) == 1):
                take_over(service, root, access.now())
            return True
    except (NotFound, OSError) as error:
        if is_required:
            raise
        _log.warning("%s: it is opened as it is, because its repository cannot be used: %s", root, error)
        return False


def _stands_for(service: Service, own: SourceDir) -> bool:
    """Whether it is the service, its complete copy, or a restore of any time made after the service's last write."""
    if (known := service.source(own.directory_id)) is not None:
        return known in service.current
    if any(last.directory_id == own.directory_id for last in list(service.recorded.values())[-1:]):
        return True
    records = [read_record(files.wal_dir) for files in logs_of(server_roots(own.path))]
    ends = {(record.timeline, record.sequence) for record in records if record}
    is_restore = bool(own.restored_from and service.source(own.restored_from))

    def lacks_nothing_of(source: SourceDir) -> bool:
        if is_restore and source.last_written <= own.restored_at:
            return True
        if not source.logs:
            return all("" in record.ends for record in source.records)      # It is a log without entries.
        return all((history.branches[-1].name, history.branches[-1].last) in ends for history in source.logs.values())

    return all(map(lacks_nothing_of, service.current))


def _has_archived_elsewhere(repository: Repository, root: Path) -> bool:
    """Return whether a log's last archived segment is not here, so that earlier backups may not lead to the next."""
    records = [read_record(files.wal_dir) for files in logs_of(server_roots(root))] if is_dir(root) else []
    return any(record.sequence and not is_there(repository.root / record.timeline / segment_name(record.sequence))
               for record in records if record)


@contextlib.contextmanager
def _only_warning(repository: Repository, root: Path, name: str | None = None) -> Iterator[None]:
    options = () if name in (None, root.name) else ("--name", name)
    try:
        yield
    except (KuduStorageError, OSError) as error:
        _log.warning("%s: its writes may not be restorable until you run %s: %s", root,
                     command("archive", "backup", root, repository.public, *options), error)


@contextlib.contextmanager
def _alone(root: Path, pause: Callable[[], None]) -> Iterator[None]:
    """Keep other processes out of these steps. The lock is on the parent, because the directory may be missing."""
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
