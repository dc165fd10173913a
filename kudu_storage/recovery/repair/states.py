"""Finds the states of the metadata files in a file system's roots, for the verdict. Read-only."""
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from kudu_storage.common.disk_errors import is_loss
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.blocks.directories import read_directory_instance
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import all_roots
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import FileKind
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.files.verdict import FileState, State, Verdict, judge
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.wal.missing_log import has_segments

_READERS: Final[dict[FileKind, Callable[[Path], Any]]] = {
    kinds.INSTANCE: read_instance, kinds.DATA_INSTANCE: read_directory_instance,
    kinds.CONSENSUS_METADATA: read_consensus_metadata, kinds.SUPERBLOCK: read_superblock}


def _read[T](read: Callable[[Path], T], path: str | Path | None) -> tuple[State, T | None]:
    try:
        return (State.MISSING, None) if path is None else (State.INTACT, read(Path(path)))
    except (KuduStorageError, OSError) as error:
        if not is_loss(error):
            raise
        return State.MISSING if isinstance(error, FileNotFoundError) else State.CORRUPT, None


def readable[T](read: Callable[[Path], T], path: str | Path | None) -> T | None:
    """Return a file's content, or None if it is lost. Raises for a file that only this process cannot read."""
    return _read(read, path)[1]


def root_verdict(roots: ServerRoots, tablets: Iterable[TabletFiles] = ()) -> Verdict:
    """Judge the instance files, and the metadata of these tablets. Raises as readable()."""
    paths = [*((kinds.INSTANCE, kinds.INSTANCE.path(root)) for root in all_roots(roots)),
             *((kinds.DATA_INSTANCE, kinds.DATA_INSTANCE.path(root)) for root in roots.data_roots)]
    logs = []
    for files in tablets:
        paths += [(kind, kind.path(roots.metadata_root, files.tablet_id))
                  for kind in (kinds.CONSENSUS_METADATA, kinds.SUPERBLOCK)]
        logs.append(FileState(kinds.SEGMENT, str(files.wal_dir),
                              State.INTACT if has_segments(files.log_dir) else State.MISSING))
    return judge([*(FileState(kind, path, _read(_READERS[kind], path)[0]) for kind, path in paths), *logs])
