"""Tells the repairs what a tablet has flushed: `fs check` reads no log, and `wal repair` no rowset. Read-only."""
import os
import time
from collections.abc import Iterator
from pathlib import Path

from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.bootstrap.rowsets_on_disk import (
    age_of_history,
    history_of,
    is_flushed,
    newest_flushed,
    open_rowsets,
)


def outdated_superblocks(roots: ServerRoots) -> Iterator[str]:
    """Describe each superblock that is older than its log (superblock_age.py), or of which that cannot be found out."""
    for files in roots.tablets():
        if files.superblock_path is not None and files.log_dir is not None:
            try:
                if _is_outdated(read_superblock(files.superblock_path), files.log_dir):
                    yield f"the superblock of tablet {files.tablet_id} is older than its log"
            except (KuduStorageError, OSError) as error:
                yield f"cannot compare the superblock of tablet {files.tablet_id} with its log: {error}"


def flushed_until(log_directory: str | os.PathLike[str], data_dirs: str = "", metadata_dir: str = "") -> int | None:
    """Return a timestamp after which no write of a log's tablet is flushed, or None if its files do not tell."""
    directory = Path(os.path.abspath(log_directory))
    if directory.parent.name != WALS:
        return None
    try:
        roots = server_roots(directory.parent.parent, data_dirs, metadata_dir)
        path = roots.tablet(directory.name).superblock_path
        if path is None or _is_outdated(superblock := read_superblock(path), directory):
            return None
        if not is_flushed(superblock):
            return 0
        with open_block_manager(roots.data_roots, read_only=True) as blocks:
            rowsets, now_us = open_rowsets(superblock, blocks), time.time_ns() // 1000
            # History GC leaves no trace of the writes before its mark.
            history = history_of(superblock, rowsets, from_micros(now_us), age=age_of_history(superblock, None),
                                 until_micros=now_us)
            return max(newest_flushed(rowsets), history.mark)
    except (KuduStorageError, OSError):
        return None


def _is_outdated(superblock: Superblock, log_directory: Path) -> bool:
    return superblock.is_ready and Generation.of_file(generation_file(log_directory)).is_after(superblock.message)
