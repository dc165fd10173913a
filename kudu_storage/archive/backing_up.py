"""Adds a backup to a repository. It is taken and verified in a scratch directory, and then packed."""
import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kudu_storage.archive import access, automatic_backups
from kudu_storage.archive.access import AnyPath, Key
from kudu_storage.archive.catalog import open_catalog
from kudu_storage.archive.listing import BackupInfo, backup_info
from kudu_storage.archive.sources import logs_of, permissions_for_home, read_restored
from kudu_storage.archive.stored.claims import claimed
from kudu_storage.archive.stored.files import RECORDS, Repository, entries, is_there, read
from kudu_storage.archive.stored.packs import Packs
from kudu_storage.archive.stored.records import (
    Record,
    Succession,
    is_unclaimed,
    next_id,
    read_records,
    read_successions,
)
from kudu_storage.archive.succeeding import settle
from kudu_storage.common import arguments
from kudu_storage.common.backup_results import BackupProgress, Progress
from kudu_storage.embedded.backup.directory import back_up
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
from kudu_storage.replay.output_directory import SourcePermissions
from kudu_storage.wal.archive.layout import parse_timeline
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.backup.manifest import read_manifest
from kudu_storage.wal.lineage import read_truncations
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.reader import list_segments
from kudu_storage.wal.way_out import reset_advice


@dataclass(frozen=True, slots=True)
class BackupReport:
    """A backup that is stored and verified.

    Attributes:
        name: The name under which it is restored.
        backup: Its id, time and sizes.
        warnings: What needs attention, such as a fork, or a log that archives elsewhere.
    """

    name: str
    backup: BackupInfo
    warnings: tuple[str, ...]


def backup(source: AnyPath, location: AnyPath, *, name: str | None = None, key: Key = None,
           fs_data_dirs: str | Sequence[AnyPath] = "", fs_metadata_dir: AnyPath = "",
           scratch_dir: AnyPath | None = None, progress: Progress | None = None) -> BackupReport:
    """Add a dated backup of a log, or of all tablets in a directory, while other processes write them.

    It stores only the blocks and segments that the previous backup lacks. It reads back all that it needs, so what
    has become corrupt in the repository is stored again.

    Args:
        source: The directory of a log, or the WAL root of tablets.
        location: The directory or URL that the option `archive` names.
        name: The name in the repository. It defaults to the last part of `source`.
        key: The key of an encrypted source. The backup is encrypted too, but its name, host and path are not.
        fs_data_dirs, fs_metadata_dir: As for `Tablet.open()`.
        scratch_dir: A directory with space for a copy of the source. It defaults to `TMPDIR`, or else /var/tmp.
        progress: A function that is called with a `BackupProgress`. An exception from it cancels the backup.

    Raises:
        InvalidArgument: The name belongs to another directory or a newer state, or the location is in the source.
        NotFound: The source is missing, or the location lacks what the log has archived there.
        CorruptionError, MissingKey, DiskError: As for `backup_directory()`. Earlier backups are unchanged.
    """
    roots = server_roots(source, fs_data_dirs, fs_metadata_dir)
    name = roots.wal_root.name if name is None else arguments.text(name, "name")
    if not name:
        raise InvalidArgument("the name of the backup is empty")
    with access.opened(location, key) as repository:
        return store_backup(repository, roots, name, access.provider_for(key), scratch_dir, progress)


def store_backup(repository: Repository, roots: ServerRoots, name: str, provider: KeyProvider | None,
                 scratch_dir: AnyPath | None, progress: Progress | None, *, is_automatic: bool = False) -> BackupReport:
    """Raises as backup(), but also OSError."""
    with scratch_directory(scratch_dir) as scratch:
        archived = _archived_logs(repository, roots)
        warnings = list(dict.fromkeys(_check_location(repository, roots)))
        home, started, copy = repository.home_of(name), access.now(), scratch / "backup"
        backup_id, (earlier, _) = next_id(home / RECORDS, started), read_records(home)
        newest = list({record.directory_id: record for record in earlier}.values())
        with contextlib.ExitStack() as stack:
            if earlier:     # The claim also keeps the segments that will continue this backup.
                claim = stack.enter_context(claimed(repository, home, backup_id, newest, is_required=True))
            back_up(roots, copy, None, provider, progress)
            record, server_key = _describe(roots, copy, backup_id, name, started, archived)
            successions = read_successions(home).values()
            if _may_have_name(record, earlier, successions):
                _require_same_data(record, earlier)
            elif not is_automatic and name != earlier[-1].path and is_unclaimed(earlier, successions):
                automatic_backups.vacate(repository, home, earlier)
                newest = []
            else:
                raise InvalidArgument(f"the name {name!r} belongs to {earlier[-1].host}:{earlier[-1].path}",
                                      path=str(repository.root),
                                      advice="another name, with --name or the argument name")
            _require_newer(record, newest)
            repository.create_home(home, permissions_for_home(roots, home))
            if not earlier:
                claim = stack.enter_context(claimed(repository, home, backup_id, [], is_required=True))
            # Look again after claiming, since the backup may have expired before the claim.
            base = next((one.packs for one in newest if (one.directory_id, one.key) == (record.directory_id, record.key)
                         and is_there(home / RECORDS / one.id)), [])
            record = replace(record, is_automatic=is_automatic, packs=Packs(repository, home, server_key).store(
                copy, backup_id, base, lambda *counts: progress and progress(BackupProgress("copying", *counts))))
            _write_record(repository, home, record, claim)
        if not is_automatic:
            warnings += automatic_backups.withdraw(repository, record.directory_id, home)
        if any(one.directory_id != record.directory_id for one in newest) \
                or is_there(repository.notice_for(record.directory_id)):
            with open_catalog(repository, scratch) as catalog:
                warnings += map(str, settle(catalog.find(name), record.directory_id))
        return BackupReport(name, backup_info(record), tuple(warnings))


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


def _archived_logs(repository: Repository, roots: ServerRoots) -> set[str]:
    """Return the ids of the archived logs. Raises InvalidArgument for a location that cannot be a repository."""
    root = repository.root
    if isinstance(root, Path) and root.resolve().is_relative_to(roots.wal_root.resolve()):
        raise InvalidArgument(f"a backup cannot be in its source, {roots.wal_root}", path=str(root),
                              advice="a location outside it, preferably on another disk")
    names = [path.name for path in entries(root)]
    if WALS in names or any(map(segment_sequence, names)):
        raise InvalidArgument("the location holds a log or tablets, so it is not a repository", path=str(root),
                              advice="the directory or URL that the option archive names")
    return {timeline[0] for timeline in map(parse_timeline, names) if timeline}


def _check_location(repository: Repository, roots: ServerRoots) -> Iterator[str]:
    """Yield a warning for each log that archives elsewhere. Raises NotFound if the archive's disk is not mounted."""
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
        if not is_here and own not in (place, os.path.dirname(place)):      # A server has a subdirectory.
            yield (f"the log archives to {remembered.location}, so a restore from this location will lack the writes "
                   "after its last backup")


def _describe(roots: ServerRoots, copy: Path, backup_id: str, name: str, started: int, archived: set[str]
              ) -> tuple[Record, DirectoryKey | None]:
    """Return the record of a backup without its packs, and its key."""
    manifest = read_manifest(str(copy))
    assert manifest is not None
    log, end = next(iter(manifest.logs.items()))
    key = find_key(copy / log)
    tables = {files.tablet_id: read_superblock(files.superblock_path).table_name
              for files in logs_of(server_roots(copy)) if key is None and files.superblock_path is not None}
    record = Record(backup_id, name, started, end.directory_id, os.uname().nodename, os.path.realpath(roots.wal_root),
                    read_restored(roots.wal_root), manifest, tables, [], [],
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


def _require_newer(record: Record, newest: Sequence[Record]) -> None:
    """Refuse an old snapshot of the directory's volume, whose backups would make the newer ones expire."""
    for one in newest:
        shared = [(end, one.ends[tablet_id]) for tablet_id, end in record.ends.items() if tablet_id in one.ends]
        if one.directory_id == record.directory_id and record.last_timestamp < one.last_timestamp \
                and any(end.last.index < other.last.index for end, other in shared) \
                and not any(cut.has_removed(other.writer_id, other.last.index)
                            for cut in read_truncations(record.path) for _, other in shared):
            raise InvalidArgument(f"the directory is older than its backup {one.id}, as a snapshot of its volume is",
                                  path=record.path, advice="restore that backup, or use another --name; if you have "
                                                           "rolled it back on purpose, back up after its next write")


def _is_related(record: Record, earlier: Sequence[Record]) -> bool:
    """Return whether a backup is of one of the directories that have its name, or of a copy or a restore of one."""
    ids = {record.manifest.source_id, record.restored and record.restored.source_id} - {""}
    return bool(record.restored and record.restored.name == record.name) or any(
        one.directory_id == record.directory_id or one.manifest.source_id in ids
        # The backup of an empty log has no id.
        or (not one.manifest.source_id and record.manifest.source_id in {*record.archived_logs} - {*one.other_logs})
        for one in earlier)


def _may_have_name(record: Record, earlier: Sequence[Record], successions: Iterable[Succession]) -> bool:
    """Return False for a directory that has nothing in common with those that have the name."""
    return not earlier or _is_related(record, earlier) or any(one.path == record.path for one in earlier) \
        or any(one.directory_id == record.directory_id for one in successions)


def _require_same_data(record: Record, earlier: Sequence[Record]) -> None:
    """Refuse a directory that was emptied."""
    if any(one.directory_id == record.directory_id and one.manifest.source_id not in ("", record.manifest.source_id)
           for one in earlier) and not any(cut.kept_index == 0 for cut in read_truncations(record.path)):
        raise InvalidArgument(f"the directory no longer holds the data that is backed up as {record.name!r}",
                              path=record.path, advice="restore that, or back up the new data with another --name")
