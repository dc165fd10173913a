"""Locates the rest of a replica's files when the user specifies only one directory. Read-only."""
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.errors import KuduStorageError, NotFound
from kudu_storage.fs.blocks.directories import DATA, INSTANCE_FILE, open_directories
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, TabletFiles, find_tablets
from kudu_storage.fs.files.pb_container import as_text
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.reader import list_segments
lazy from kudu_storage.fs.roots import server_roots

_KINDS: Final = (WALS, CONSENSUS_META, TABLET_META)
_NAMES_SHOWN: Final = 20
_OF_REPLICAS: Final = ("specify one of them: open it with consensus.RaftReplica, or inspect its log with "
                       "`kudu-storage wal stat|verify|export` on a directory in its wals/")


def tablets_in(folder: Path, *, metadata_dir: Path | None = None) -> list[TabletFiles]:
    """Like find_tablets(), but its error lists subdirectories that hold the files. Raises NotFound, DiskError."""
    try:
        return find_tablets(folder, metadata_dir=metadata_dir)
    except NotFound as error:
        below = [path for path in _subdirectories(folder) if any(is_dir(path / kind) for kind in _KINDS)]
        if not below:
            raise
        names = ", ".join(map(str, below[:_NAMES_SHOWN])) + (", ..." if len(below) > _NAMES_SHOWN else "")
        if any(is_dir(path / TABLET_META) for path in below):
            raise NotFound(f"no tablets here, but these subdirectories have some: {names}", path=str(folder),
                           advice="name one of them") from error
        raise NotFound(f"no tablets here, only Raft replicas that have a log but no tablet: {names}",
                       path=str(folder), advice=_OF_REPLICAS) from error


def chosen_tablets(directory: Path, tablet_id: str | None, fs_data_dirs: str | Sequence[str | os.PathLike[str]],
                   fs_metadata_dir: str | os.PathLike[str]) -> list[TabletFiles]:
    """Return one or all replicas under a directory, or the log that it is. Raises NotFound, DiskError."""
    if is_file(directory / LOCK_NAME) and directory.absolute().parent.name != WALS and not list_segments(directory):
        return [TabletFiles(directory.absolute().name, directory.absolute())]       # a log without entries
    metadata_dir = None
    if fs_data_dirs or fs_metadata_dir:     # A server's metadata directory may be its first data root.
        root = server_roots(directory, fs_data_dirs, fs_metadata_dir).metadata_root
        metadata_dir = None if root == Path(os.path.abspath(directory)) else root
    found = tablets_in(directory, metadata_dir=metadata_dir)
    if tablet_id is not None:
        chosen = [files for files in found if files.tablet_id == tablet_id]
        if not chosen:
            names = ", ".join(files.tablet_id for files in found[:_NAMES_SHOWN])
            raise NotFound(f"tablet {tablet_id} was not found in this directory", path=str(directory),
                           advice=f"one of {names}" if found else None)
        return chosen
    if not found:
        raise NotFound("no tablet files were found in this directory", path=str(directory),
                       advice="the directory that holds wals/, or one tablet's directory of wal-* files")
    return found


def data_roots_in(tablets: Iterable[TabletFiles]) -> list[Path]:
    """Find these tablets' data roots among their WAL and metadata roots and the directories in them, by the
    superblocks' uuids.
    """
    wanted: set[str] = set()
    homes: dict[Path, None] = {}
    for files in tablets:
        if files.superblock_path is None:
            continue
        try:
            wanted.update(map(as_text, read_superblock(files.superblock_path).message.data_dir_group.uuids))
        except KuduStorageError:
            continue        # its replay says what is wrong
        homes[files.superblock_path.parent.parent] = None
        if files.wal_dir.parent.name == WALS:
            homes[files.wal_dir.parent.parent] = None
    found: dict[Path, tuple[str, ...]] = {}
    for home in homes:
        for root in (home, *_subdirectories(home)):
            if is_file(root / DATA / INSTANCE_FILE):
                found[root] = _uuids_at(root)
    of_server = {uuid for uuids in found.values() if wanted & {*uuids} for uuid in uuids}
    return [root for root, uuids in found.items() if uuids and uuids[0] in of_server]


def _uuids_at(root: Path) -> tuple[str, ...]:
    """Return a data directory's uuid, then those of all directories in its set. Empty if they are unreadable."""
    try:
        directories = open_directories([root], read_only=True, disk=Disk())
    except KuduStorageError:
        return ()
    try:
        directory = directories.all[0]
        return directory.uuid, *directory.all_uuids
    finally:
        directories.close()


def _subdirectories(directory: Path) -> Iterator[Path]:
    """Yield those that this user may search, and so not lost+found."""
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return
    for name in names:
        if os.path.isdir(directory / name) and os.access(directory / name, os.X_OK, effective_ids=True):
            yield directory / name
