"""The paths at which a Kudu server keeps a tablet's files.

Read-only: it lists directories and opens no file.

    ROOT/instance                           uuid of the server
    ROOT/wals/TABLET/wal-000000001          segments, numbered from 1, nine digits at least
    ROOT/wals/TABLET/index.000000000        index chunks
    ROOT/wals/TABLET.recovery/              the old log while a starting server rewrites it
    ROOT/consensus-meta/TABLET              term, vote, configuration
    ROOT/tablet-meta/TABLET                 superblock

Names that contain `.kudutmp` are files that were being written at a crash. Hidden names and all others that do not fit,
such as copies called `TABLET.recovery-something`, belong to no tablet and are ignored.
"""
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage.errors import DiskError, NotFound
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.presence import is_dir, is_file

WALS: Final = "wals"
CONSENSUS_META: Final = "consensus-meta"
TABLET_META: Final = "tablet-meta"
INSTANCE: Final = kinds.INSTANCE.name
LOG_INSTANCE: Final = kinds.LOG_KEY.name       # holds the key of an encrypted log that belongs to no root
ARCHIVE_RECORD: Final = kinds.ARCHIVE.name        # in a log's directory (wal/archive_record.py)
ARCHIVE_GAP: Final = kinds.ARCHIVE_GAP.name
ARCHIVED_KEYS: Final = "keys"        # beside archived segments: an instance file for each key that they have
BACKUPS: Final = "kudu-storage.backups"     # No release takes this for the name of a timeline.
NODE_MASTER: Final = "master"       # A node's directory has the roots of its two servers under these names.
NODE_TSERVER: Final = "tserver"
RECOVERY_SUFFIX: Final = ".recovery"
TEMPORARY_INFIX: Final = ".kudutmp"
# In a directory that was opened with shared=True, while it is open or after a crash. They hold no data.
OWNER_LOCK_NAME: Final = kinds.OWNER_LOCK.name
OWNER_SOCKET_NAME: Final = kinds.OWNER_SOCKET.name
CATALOG_TABLET: Final = "0" * 32       # the id of the masters' only tablet
_NAMES_SHOWN: Final = 20        # a server may hold thousands of tablets
_TABLET_ID: Final = re.compile(r"[0-9a-f]{32}\Z")
_SEGMENT: Final = re.compile(r"wal-([0-9]+)\Z")


class TabletFiles(NamedTuple):
    """The files of one replica. A missing one is None, except that `wal_dir` is always set."""

    tablet_id: str
    wal_dir: Path
    recovery_dir: Path | None = None
    cmeta_path: Path | None = None
    superblock_path: Path | None = None
    instance_path: Path | None = None

    @property
    def log_dir(self) -> Path | None:
        """The directory with the valid segments, or None if there is none.

        While TABLET.recovery exists it holds the complete log, and the new directory beside it is a partial copy.
        """
        if self.recovery_dir is not None:
            return self.recovery_dir
        return self.wal_dir if is_dir(self.wal_dir) else None


def segment_name(sequence: int) -> str:
    """The file name of a segment."""
    return f"wal-{sequence:09d}"


def segment_sequence(name: str) -> int | None:
    """The sequence number in a segment's file name, or None for any other name."""
    match = _SEGMENT.match(name)
    return int(match[1]) if match else None


def is_tablet_id(name: str) -> bool:
    """Kudu's form of a tablet id: 32 lowercase hexadecimal digits."""
    return _TABLET_ID.match(name) is not None


def tablet_id_by_path(directory: str) -> bytes | None:
    """Return the id of the tablet or group whose log belongs in this directory, or None for any other directory."""
    parent, name = os.path.split(os.path.abspath(directory))
    return name.encode() if os.path.basename(parent) == WALS and is_tablet_id(name) else None


def superblocks_in(metadata_root: Path) -> list[Path]:
    """All superblocks, by tablet id. Raises NotFound, DiskError."""
    directory = metadata_root / TABLET_META
    try:
        return [directory / name for name in sorted(os.listdir(directory)) if is_tablet_id(name)]
    except FileNotFoundError:
        raise NotFound("no such directory", path=str(directory),
                       advice="name the directory that the server has as its --fs_metadata_dir") from None
    except OSError as error:
        raise DiskError(f"cannot list the directory: {error.strerror}", path=str(directory)) from error


def find_tablets(folder: str | os.PathLike[str], *, metadata_dir: str | os.PathLike[str] | None = None
                 ) -> list[TabletFiles]:
    """Return the replicas found from a directory, by tablet id.

    Args:
        folder: A server's WAL root, any directory that holds `wals`, `consensus-meta` or `tablet-meta`, the `wals`
            directory itself, or one tablet's log directory. In the last case, metadata is sought beside an enclosing
            `wals`.
        metadata_dir: The root of `consensus-meta` and `tablet-meta`, if it differs from that of `wals`.

    Raises NotFound if the directory is none of these, DiskError if it cannot be listed.
    """
    base = Path(os.path.abspath(folder))
    names = set(_names(base))
    metadata_root = None if metadata_dir is None else Path(os.path.abspath(metadata_dir))
    if names & {WALS, CONSENSUS_META, TABLET_META}:
        return list(_tablets_of(base, metadata_root or base))
    if base.name == WALS:
        return list(_tablets_of(base.parent, metadata_root or base.parent))
    if base.parent.name == WALS or any(segment_sequence(name) is not None for name in names):
        return [_tablet_of(base, metadata_root)]
    raise NotFound("no tablets here", path=str(base),
                   advice=f"a directory that holds {WALS}, {CONSENSUS_META} or {TABLET_META}, or one tablet's segments")


def find_tablet(folder: str | os.PathLike[str], tablet_id: str, *,
                metadata_dir: str | os.PathLike[str] | None = None) -> TabletFiles:
    """Return the replica with that id. Raises NotFound, listing the existing ones."""
    base = Path(os.path.abspath(folder))
    if is_tablet_id(tablet_id) and os.path.isdir(base / WALS / tablet_id):      # without listing thousands of others
        metadata_root = base if metadata_dir is None else Path(os.path.abspath(metadata_dir))
        return _files(tablet_id, base / WALS / tablet_id, metadata_root, base)
    tablets = find_tablets(folder, metadata_dir=metadata_dir)
    for tablet in tablets:
        if tablet.tablet_id == tablet_id:
            return tablet
    raise NotFound(f"no tablet {tablet_id} here", path=os.fspath(folder),
                   advice=f"one of {_some(t.tablet_id for t in tablets)}" if tablets else None)


def _some(names: Iterable[str]) -> str:
    """Join the first few names for an error message."""
    known = list(names)
    return ", ".join(known[:_NAMES_SHOWN]) + (", ..." if len(known) > _NAMES_SHOWN else "")


def _tablets_of(wal_root: Path, metadata_root: Path) -> Iterator[TabletFiles]:
    wals = wal_root / WALS
    ids = {name.removesuffix(RECOVERY_SUFFIX) for name in _names_if_there(wals)}
    for kind in (TABLET_META, CONSENSUS_META):
        ids.update(_names_if_there(metadata_root / kind))
    for tablet_id in sorted(filter(is_tablet_id, ids)):
        yield _files(tablet_id, wals / tablet_id, metadata_root, wal_root)


def _tablet_of(directory: Path, metadata_root: Path | None) -> TabletFiles:
    """Find a tablet by its log directory, which may also be a recovery directory or a copy of one."""
    tablet_id = directory.name.partition(RECOVERY_SUFFIX)[0]
    root = directory.parent.parent if directory.parent.name == WALS else None
    found = _files(tablet_id, directory, metadata_root or root, root)
    if directory.name == tablet_id:
        return found
    # Named on purpose, so it is the log to read, whatever stands beside it.
    return TabletFiles(tablet_id, directory, None, found.cmeta_path, found.superblock_path, found.instance_path)


def _files(tablet_id: str, wal_dir: Path, metadata_root: Path | None, wal_root: Path | None) -> TabletFiles:
    recovery = wal_dir.with_name(tablet_id + RECOVERY_SUFFIX)
    roots = [root for root in (wal_root, metadata_root) if root is not None]
    return TabletFiles(
        tablet_id=tablet_id,
        wal_dir=wal_dir,
        recovery_dir=recovery if is_dir(recovery) else None,
        cmeta_path=_if_file(metadata_root and metadata_root / CONSENSUS_META / tablet_id),
        superblock_path=_if_file(metadata_root and metadata_root / TABLET_META / tablet_id),
        instance_path=next(filter(None, (_if_file(root / INSTANCE) for root in roots)), None),
    )


def _if_file(path: Path | None) -> Path | None:
    return path if path is not None and is_file(path) else None


def _names_if_there(directory: Path) -> list[str]:
    return _names(directory) if is_dir(directory) else []


def _names(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        raise NotFound("no such directory", path=str(directory)) from None
    except NotADirectoryError:
        raise NotFound("not a directory", path=str(directory),
                       advice="the directory that holds it, or `wal dump` for one segment file") from None
    except OSError as error:
        raise DiskError(f"cannot list the directory: {error.strerror}", path=str(directory)) from error
