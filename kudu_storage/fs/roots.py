"""Resolves a server's directories from its flags. Read-only.

    --fs_wal_dir       logs, and metadata unless that is elsewhere
    --fs_data_dirs     data blocks, comma-separated; by default the WAL root
    --fs_metadata_dir  consensus-meta and tablet-meta; by default the first data root if that has a
                       tablet-meta directory (servers before 1.6 kept it there), otherwise the WAL root
"""
import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from kudu_storage.common.arguments import items, path
from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import INSTANCE, TABLET_META, TabletFiles, find_tablet, find_tablets
from kudu_storage.fs.files.presence import exists, is_file
from kudu_storage.fs.files.server_keys import DirectoryKey, unlock
from kudu_storage.fs.instance import read_instance


@dataclass(frozen=True, slots=True)
class ServerRoots:
    """The directories of one server. `single` is set if one directory of any known kind stands for all of them."""

    wal_root: Path
    data_roots: tuple[Path, ...]
    metadata_root: Path
    single: bool = False

    def flags(self) -> list[str]:
        """Return the flags that name these directories to a command."""
        flags = [f"--fs_wal_dir={self.wal_root}"]
        if self.data_roots != (self.wal_root,):
            flags.append(f"--fs_data_dirs={','.join(map(str, self.data_roots))}")
        return flags + [f"--fs_metadata_dir={self.metadata_root}"] * (self.metadata_root != self.wal_root)

    def tablets(self) -> list[TabletFiles]:
        """The replicas here, by tablet id. Raises NotFound or DiskError."""
        return find_tablets(self.wal_root, metadata_dir=None if self.single else self.metadata_root)

    def tablet(self, tablet_id: str) -> TabletFiles:
        """Return the replica with that id. Raises NotFound, listing the existing ones."""
        return find_tablet(self.wal_root, tablet_id, metadata_dir=None if self.single else self.metadata_root)

    def unlock(self, provider: KeyProvider | None, *, file_key_bytes: int = 0) -> DirectoryKey | None:
        """Make the server key known to this process, if the roots are encrypted. Raises as server_keys.unlock()."""
        roots = dict.fromkeys((self.wal_root, self.metadata_root, *self.data_roots))
        return unlock((root / INSTANCE for root in roots), provider, file_key_bytes=file_key_bytes)

    def check_instances(self) -> list[CorruptionError]:
        """Return the errors of the existing instance files. Missing files are not an error.

        Raises Unsupported for a server with multi-tenancy, whose other files could not be read.
        """
        found: list[CorruptionError] = []
        for root in dict.fromkeys((self.wal_root, self.metadata_root, *self.data_roots)):
            instance = root / INSTANCE
            if not is_file(instance):
                continue
            try:
                read_instance(instance)
            except CorruptionError as error:
                found.append(error)
        return found


def server_roots(wal_dir: str | os.PathLike[str], data_dirs: str | Iterable[str | os.PathLike[str]] = "",
                 metadata_dir: str | os.PathLike[str] = "") -> ServerRoots:
    """Resolve the values of Kudu's flags to roots. Data directories may be a comma-separated string or a sequence.

    Raises InvalidArgument for an empty WAL root, WrongType for a value that is not a path.
    """
    if not path(wal_dir):
        raise InvalidArgument("no WAL directory was specified", advice="the server's directory, as in --fs_wal_dir=DIR")
    wal_root = _absolute(wal_dir)
    names = data_dirs.split(",") if isinstance(data_dirs, str) else items(data_dirs, "data directories")
    data_roots = tuple(dict.fromkeys(_absolute(name) for name in names if path(name))) or (wal_root,)
    metadata_root = _absolute(metadata_dir) if path(metadata_dir) else _default_metadata_root(wal_root, data_roots[0])
    return ServerRoots(wal_root, data_roots, metadata_root)


def _default_metadata_root(wal_root: Path, first_data_root: Path) -> Path:
    try:
        return first_data_root if exists(first_data_root / TABLET_META) else wal_root
    except DiskError as error:      # What the WAL root has could be an outdated copy.
        error.advice = "fs_metadata_dir, if the tablet metadata is not in this data directory"
        raise


def single_root(folder: str | os.PathLike[str]) -> ServerRoots:
    """Return roots in which one directory, as find_tablets() accepts it, stands for all."""
    root = _absolute(folder)
    return ServerRoots(root, (root,), root, single=True)


def _absolute(name: str | os.PathLike[str]) -> Path:
    return Path(os.path.abspath(path(name)))
