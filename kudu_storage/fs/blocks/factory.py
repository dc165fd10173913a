"""Opens a server's block manager, of the kind that its instance files specify."""
import os
from collections.abc import Callable, Iterable
from pathlib import Path

from kudu_storage._native.base import Disk
from kudu_storage.fs.blocks.directories import LOG, open_directories
from kudu_storage.fs.blocks.options import BlockOptions
from kudu_storage.fs.files.server_keys import find_key
lazy from kudu_storage.fs.blocks.file_manager import FileBlockManager
lazy from kudu_storage.fs.blocks.log_manager import LogBlockManager
lazy from kudu_storage.fs.files.migration import has_only_plaintext

__all__ = ["BlockOptions", "open_block_manager"]


def open_block_manager(data_roots: Iterable[str | os.PathLike[str]], *, read_only: bool = False,
                       options: BlockOptions | None = None, disk: Disk | None = None,
                       needed: Callable[[], Iterable[int] | None] = tuple) -> LogBlockManager | FileBlockManager:
    """Open the data directories in these roots (the values of --fs_data_dirs).

    Args:
        read_only: Write nothing and take no lock, which also works while a server is running there.
        options: The settings of the log block manager.
        disk: The Disk that all writes go through.
        needed: Returns the ids of the blocks that tablets need, or None if that is unknown (log_manager.py). It is
            called once the directories are locked. Where there can be tablets, a writer passes required_blocks().

    Corrupt records lose only their own blocks, and are listed in the manager's report. Raises NotFound, DirectoryFailed
    if all directories failed, DirectoryLocked, Unsupported, CorruptionError (an instance file), DiskError,
    InvalidArgument, MissingKey.
    """
    directories = open_directories(data_roots, read_only=read_only, disk=Disk() if disk is None else disk)
    try:
        # All directories have the same key, also one whose root has lost its instance file.
        key = next(filter(None, (find_key(directory.path) for directory in directories.healthy())), None)
        if key is not None and any(has_only_plaintext(Path(directory.path)) for directory in directories.healthy()):
            key = None
        for directory in directories.all:
            directory.key = key
        if not read_only:
            directories.remove_temporaries()
        if directories.dir_type == LOG:
            return LogBlockManager.open(directories, options or BlockOptions(), needed())
        return FileBlockManager.open(directories)
    except BaseException:
        directories.close()
        raise
