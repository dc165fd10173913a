"""Backs up a directory from outside: tells a log from tablets, and selects the tablets."""
import os
from collections.abc import Iterable, Sequence

from kudu_storage.common import arguments
from kudu_storage.common.backup_results import BackupResult, Progress
from kudu_storage.errors import InvalidArgument, NotFound, Unsupported
from kudu_storage.fs.files.key_providers import KeyProvider, provider_of
from kudu_storage.fs.files.layout import TABLET_META, WALS
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.backup.file_system import back_up_tablets
from kudu_storage.tablet.backends.which_tablet import has_operations
from kudu_storage.wal.backup.plain_log import back_up_log
from kudu_storage.wal.log_key import unlock_log
from kudu_storage.wal.missing_log import is_log

_Path = str | os.PathLike[str]
_NAMES_SHOWN = 20


def backup_directory(source: _Path, path: _Path, *, tables: Iterable[str] | None = None, key: bytes | None = None,
                     fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
                     progress: Progress | None = None) -> BackupResult:
    """Back up a log, or the tablets of a directory, without opening them. Other processes may be writing them.

    It works as `Log.backup()` and `Tablet.backup()` do, and raises the same errors. Several tablets replace their
    previous backup together, and each has every write that was acknowledged before the call. Their logs are cut one
    right after the other, so of two writes to different tablets during the call, either may be there without the other.

    Args:
        source: The directory of a log, or the WAL root of embedded tablets or of a tablet server.
        path: The backup's directory.
        tables: The names of the tables to back up. By default all tablets are backed up, and those that the source no
            longer has leave the backup; the result lists them.
        key: The key of an encrypted source.
        fs_data_dirs, fs_metadata_dir: As for `Tablet.open()`. The backup has all files in one root.
        progress: A function that is called with a `BackupProgress`. An exception from it cancels the backup.
    """
    return back_up(server_roots(source, fs_data_dirs, fs_metadata_dir), path, tables, provider_of(key), progress)


def back_up(roots: ServerRoots, path: _Path, tables: Iterable[str] | None, provider: KeyProvider | None,
            progress: Progress | None) -> BackupResult:
    """Like backup_directory(), with any key provider."""
    names = None if tables is None else [arguments.text(name, "a table's name") for name in
                                         arguments.items(tables, "tables", "a list of table names")]
    source = roots.wal_root
    require_source(roots, provider)
    if is_dir(source / WALS):
        return back_up_tablets(roots, _select(roots, names), path, progress, are_all=names is None)
    if names is not None or (*roots.data_roots, roots.metadata_root) != (source, source):
        raise InvalidArgument("the directory holds a log, which has no tables, data directories or metadata directory",
                              path=str(source), advice="leave out those arguments")
    return back_up_log(str(source), path, progress)


def require_source(roots: ServerRoots, provider: KeyProvider | None) -> None:
    """Raise unless the directory holds a log or tablets that may be backed up, and unlock it."""
    source = roots.wal_root
    if not is_dir(source):
        raise NotFound("no such directory", path=str(source))
    if not is_dir(source / WALS) and is_log(source):
        unlock_log(str(source), provider)
        return
    if not is_dir(source / WALS):
        raise NotFound("the directory holds neither a log nor tablets", path=str(source),
                       advice="the directory that you pass to Log.open() or Tablet.open(), or a server's --fs_wal_dir")
    if is_dir(source / "snapshots") and not is_dir(roots.metadata_root / TABLET_META):
        raise Unsupported("the directory belongs to a RaftReplica, whose older copy would forget its votes",
                          path=str(source), advice="add a member to its group, or back up your state machine's data")
    roots.unlock(provider)


def _select(roots: ServerRoots, names: list[str] | None) -> list[str]:
    """Return the ids of these tables' tablets, or of all. Deleted and partly copied replicas are left out."""
    if names == []:
        raise InvalidArgument("the list of tables is empty", advice="None for all tables")
    table_of = {}
    for files in roots.tablets():
        if files.superblock_path is not None:
            if (superblock := read_superblock(files.superblock_path)).is_ready:
                table_of[files.tablet_id] = superblock.table_name
        elif names is None and has_operations(files) and roots.tablet(files.tablet_id).superblock_path is None:
            raise NotFound("the replica has a log with operations, but its tablet metadata is missing",
                           path=str(files.wal_dir),
                           advice="fs_metadata_dir if the metadata is elsewhere; otherwise name the tables to back up")
    if not table_of:
        raise NotFound("no tablet in this directory", path=str(roots.wal_root),
                       advice="fs_metadata_dir if the metadata is elsewhere")
    for name in names or ():
        if name not in table_of.values():
            raise NotFound(f"no table {name!r} in this directory", path=str(roots.wal_root),
                           advice="one of " + ", ".join(sorted(set(table_of.values()))[:_NAMES_SHOWN]))
    return [tablet_id for tablet_id, table in table_of.items() if names is None or table in names]
