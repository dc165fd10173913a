"""Stores a backup of a branch. It is taken and verified in a scratch directory, and then packed."""
import contextlib
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from kudu_storage.common.backup_results import BackupProgress, Progress
from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument, NotFound, WaitTimeout
from kudu_storage.fs.files.checked_json import encode_checked
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import WALS, segment_name, segment_sequence
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.files.server_keys import DirectoryKey, find_key
from kudu_storage.fs.object_stores.paths import Location, without_secrets
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.backup.directory import back_up
from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import AnyPath
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source, logs_of, permissions_for_home
from kudu_storage.recovery.repository.stored.claims import claimed
from kudu_storage.recovery.repository.stored.files import RECORDS, Repository, entries, is_there, read
from kudu_storage.recovery.repository.stored.packs import Packs
from kudu_storage.recovery.repository.stored.records import Record, next_id
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.backup.manifest import read_manifest
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.reader import list_segments
from kudu_storage.wal.way_out import reset_advice


def store_backup(service: Service, roots: ServerRoots, branch: str, provider: KeyProvider | None,
                 scratch_dir: AnyPath | None, progress: Progress | None, *, is_automatic: bool = False) -> Record:
    """Add a backup of a directory that may write on this branch. Raises as `archive.backup()`, but also OSError."""
    repository, home, source = service.repository, service.home, service.source(branch) or Source(branch)
    with scratch_directory(scratch_dir) as scratch:
        started, copy = access.now(), scratch / "backup"
        backup_id = next_id([one / RECORDS for one in (*service.homes, home)], started)
        newest = [record for record in source.records if service.home_of(record) == home][-1:]
        repository.create_home(home, permissions_for_home(roots, home))
        # The claim also keeps the segments that will continue this backup.
        with claimed(repository, home, backup_id, source.records[-1:] + newest, is_required=True) as claim:
            back_up(roots, copy, None, provider, progress)
            record, server_key = _describe(roots, copy, source, backup_id, service.name, started)
            # Look again after claiming, since the backup may have expired before the claim.
            base = next((one.packs for one in newest if one.key == record.key and not service.has_expired(one)), [])
            record = replace(record, is_automatic=is_automatic, packs=Packs(repository, home, server_key).store(
                copy, backup_id, base, lambda *counts: progress and progress(BackupProgress("copying", *counts))))
            _write_record(repository, home, record, claim)
    return record


def _write_record(repository: Repository, home: Location, record: Record, claim: Location) -> None:
    path, data = home / RECORDS / record.id, encode_checked(record.to_json())
    if is_there(claim):
        repository.write(path, data)
    if not is_there(claim):     # Without its claim, the packs of this backup may have been deleted.
        repository.delete(path)
        raise WaitTimeout("`archive expire` has taken this backup for abandoned, because it ran for a day",
                          path=str(home), advice="check the clocks, and back up again")
    if read(path) != data:
        raise DiskError("the repository does not return what was written", path=str(path))


def require_repository(repository: Repository, roots: ServerRoots) -> None:
    """Raise InvalidArgument for a location that cannot be the repository of this directory."""
    root = repository.root
    if isinstance(root, Path) and root.resolve().is_relative_to(roots.wal_root.resolve()):
        raise InvalidArgument(f"a backup cannot be in its source, {roots.wal_root}", path=str(root),
                              advice="a location outside it, preferably on another disk")
    names = [path.name for path in entries(root)]
    if WALS in names or any(map(segment_sequence, names)):
        raise InvalidArgument("the location holds a log or tablets, so it is not a repository", path=str(root),
                              advice="the directory or URL that the option archive names")


def other_archives(repository: Repository, roots: ServerRoots) -> Iterator[str | None]:
    """Yield where each log with an archive has that, or None for this one. Raises NotFound if it is not mounted."""
    root = repository.root
    for files in logs_of(roots):
        if (remembered := read_record(files.wal_dir)) is None:
            continue
        place, own = (os.path.realpath(remembered.location), os.path.realpath(root)) if isinstance(root, Path) \
            else (remembered.location, without_secrets(repository.address))
        is_here = bool(remembered.sequence) and is_there(root / remembered.timeline / segment_name(remembered.sequence))
        if place == own and remembered.sequence and not is_dir(root / remembered.timeline):
            raise NotFound("the location lacks the segments that the log has archived there", path=str(root),
                           advice="mount its disk; if the archive is lost, begin a new one with "
                                  f"{reset_advice(files.wal_dir)}")
        # A server has a subdirectory.
        yield None if is_here or own in (place, os.path.dirname(place)) else remembered.location


def _describe(roots: ServerRoots, copy: Path, source: Source, backup_id: str, name: str, started: int
              ) -> tuple[Record, DirectoryKey | None]:
    """Return the record of a backup without its packs, and its key."""
    manifest = read_manifest(str(copy))
    assert manifest is not None
    key, archived = find_key(copy / next(iter(manifest.logs))), set(source.later_logs(None))
    tables = {files.tablet_id: read_superblock(files.superblock_path).table_name
              for files in logs_of(server_roots(copy)) if key is None and files.superblock_path is not None}
    record = Record(backup_id, name, started, source.directory_id, os.uname().nodename,
                    os.path.realpath(roots.wal_root), None, manifest, tables, [], [],
                    SourcePermissions.of(logs_of(roots), os.sep), key and key.wrapped, [], {}, False)
    archiving = {files.tablet_id or manifest.source_id: _first_write_after(files.wal_dir, remembered.sequence)
                 for files in logs_of(roots) if (remembered := read_record(files.wal_dir)) and remembered.sequence}
    return replace(record, archived_logs=sorted(archived & archiving.keys()),
                   unarchived={tablet_id: timestamp for tablet_id, timestamp in archiving.items() if timestamp},
                   other_logs=sorted(archived - record.ends.keys())), key


def _first_write_after(log: Path, sequence: int) -> int:
    """Return the hybrid time of a log's first operation after a segment, or 0 if it has none."""
    for file in list_segments(log):
        with contextlib.suppress(NotFound, CorruptionError):        # It is being removed, or being begun.
            if (file.sequence or 0) > sequence and (timestamp := first_entries(file.path).min_timestamp):
                return int(timestamp)
    return 0
