"""Checks that a tablet can be opened: its metadata, its data state and its data directories."""
from collections.abc import Sequence
from pathlib import Path

from kudu_storage.errors import BadFormat, InvalidArgument, Unsupported
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.files.pb_container import as_text
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock


def check_ready(superblock: Superblock, path: Path) -> None:
    """Raise Unsupported if the replica's data state is not READY."""
    if not superblock.is_ready:
        raise Unsupported(f"the replica's state is {superblock.tablet_data_state}", path=str(path),
                          advice="another replica; this one was deleted or is an incomplete tablet copy")


def check_superblock(superblock: Superblock, tablet_id: str, path: Path) -> None:
    """Raise BadFormat if the metadata belongs to another tablet, and then call check_ready()."""
    if superblock.tablet_id != tablet_id:
        raise BadFormat(f"the metadata belongs to another tablet, {superblock.tablet_id}", path=str(path))
    check_ready(superblock, path)


def check_group(superblock: Superblock, directories: Sequence[DataDirectory], roots: ServerRoots) -> None:
    """Raise InvalidArgument if blocks may be in data directories that were not given, here or when the store was
    opened.
    """
    known = {directory.uuid for directory in directories}
    missing = [uuid for uuid in map(as_text, superblock.message.data_dir_group.uuids) if uuid not in known]
    if missing:
        raise InvalidArgument(f"the tablet uses data directory {', '.join(missing)}, which is not among "
                              f"{', '.join(str(directory.path.parent) for directory in directories)}",
                              path=str(roots.wal_root),
                              advice="list all data directories of the file system in fs_data_dirs, including failed "
                                     "ones, for every tablet that you open")
