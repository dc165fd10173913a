"""Sets a closed replica's files aside before they are deleted. Does blocking I/O.

Its blocks share containers with other tablets, and its log may be on another disk. So it is copied, into a file system
of its own with the server's UUID and key, below a data root (fs/set_aside.py).

- The replica itself is not changed, and the copy gets its number only once it is complete and durable.
- Nothing is validated, and what cannot be read is left out.
- A copy takes at most half of the space that its disk has above the reserve.
"""
import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import KuduStorageError, NoSpace
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.options import BlockOptions
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS
from kudu_storage.fs.files.presence import is_file
from kudu_storage.fs.files.space import disk_space
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.set_aside import TAIL_SUFFIX, copies_set_aside, copy_file, new_copy, remove_surplus_copies
from kudu_storage.fs.superblock import write_superblock
from kudu_storage.tablet.replica.copy.log_end import LogEnd, write_log_end
from kudu_storage.tablet.replica.copy.rules import final_superblock

_FIRST_MISSING_ID: Final = 1 << 62      # No block of a copy has such an id.


def salvage(roots: ServerRoots, blocks: BlockManager, tablet_id: str, superblock: pb.TabletSuperBlockPB | None,
            disk: Disk, end: LogEnd | None = None) -> str:
    """Return the directory of the copy. `superblock` is None if it is unreadable. Raises NoSpace or OSError."""
    files = roots.tablet(tablet_id)
    sources = {Path(WALS, tablet_id, path.name): path
               for path in (sorted(files.log_dir.iterdir()) if files.log_dir else ()) if is_file(path)}
    for kind, path in (TABLET_META, files.superblock_path), (CONSENSUS_META, files.cmeta_path):
        if path is not None:
            sources[Path(kind, tablet_id)] = path
    return _copy(roots, blocks, tablet_id, sources, superblock, disk, end)


def salvage_tail(roots: ServerRoots, blocks: BlockManager, tablet_id: str, segments: Iterable[Path], disk: Disk) -> str:
    """Like salvage(), for segments that are about to be truncated. Such copies never displace that of a replica."""
    sources = {Path(WALS, tablet_id, segment.name): segment for segment in segments}
    return _copy(roots, blocks, tablet_id + TAIL_SUFFIX, sources, None, disk)


def _copy(roots: ServerRoots, blocks: BlockManager, name: str, sources: dict[Path, Path],
          superblock: pb.TabletSuperBlockPB | None, disk: Disk, end: LogEnd | None = None) -> str:
    instance, tablet_id = server_instance(roots), name.removesuffix(TAIL_SUFFIX)
    size_bytes = sum(path.stat().st_blocks * 512 for path in sources.values())
    if superblock is not None:
        lengths = blocks.live_blocks()
        size_bytes += sum(lengths.get(reference.block_id, 0) for reference in live_references(superblock))
    root = _root_with_space(roots, blocks, name, size_bytes)
    with new_copy(root, name, disk) as copy:
        format_file_system(server_roots(copy), uuid=instance.uuid, key=instance.key, disk=disk)
        if any(target.is_relative_to(WALS) for target in sources):
            disk.make_dir(os.path.join(copy, WALS, tablet_id))
        for target, path in sources.items():
            copy_file(path, os.path.join(copy, target), disk)
        for directory in sorted({Path(WALS), *(target.parent for target in sources)}):
            disk.sync_dir(os.path.join(copy, directory))
        if superblock is not None:
            write_superblock(Path(copy, TABLET_META, tablet_id), _copy_blocks(blocks, superblock, copy, disk),
                             disk=disk)
        if end is not None:
            write_log_end(copy, end, disk)
    remove_surplus_copies(root, name, disk)
    return copies_set_aside(root, name)[-1]


def _root_with_space(roots: ServerRoots, blocks: BlockManager, tablet_id: str, size_bytes: int) -> str:
    """Return the data root with the most space, or the one with earlier copies, so that their number is bounded."""
    free: dict[str, float] = {}
    for directory in blocks.directories.healthy():
        space = disk_space(directory.path)
        free[str(directory.path.parent)] = space.usable_bytes(directory.reserved_bytes) \
            if space.capacity_bytes else float("inf")
    root = max(free, key=lambda root: (bool(copies_set_aside(root, tablet_id)), free[root]), default=None)
    if root is None or 2 * size_bytes > free[root]:
        deleting = command("local_replica", "delete", tablet_id.removesuffix(TAIL_SUFFIX), *roots.flags())
        raise NoSpace("the replica may have the only copy of some rows, and setting its files aside needs "
                      f"{2 * size_bytes / MIB:.1f} MiB of free space", path=root,
                      advice=f"free some space, or stop the server and give those rows up with {deleting}")
    return root


def _copy_blocks(blocks: BlockManager, superblock: pb.TabletSuperBlockPB, copy: str,
                 disk: Disk) -> pb.TabletSuperBlockPB:
    """Return the superblock that names the new blocks."""
    ids = {one.block_id: number for number, one in enumerate(live_references(superblock), _FIRST_MISSING_ID)}
    with contextlib.closing(open_block_manager([copy], options=BlockOptions(preallocate_bytes=0), disk=disk)) as own, \
            own.transaction() as transaction:
        for block_id in ids:
            block = None
            for chunk in _readable_chunks(blocks, block_id):
                block = block or transaction.create_block()
                block.append(chunk)
            if block is not None:
                block.finish()
                ids[block_id] = block.id
        transaction.commit()
        return final_superblock(superblock, ids, own.create_group(), ())


def _readable_chunks(blocks: BlockManager, block_id: int) -> Iterator[bytes]:
    try:
        with blocks.open_block(block_id) as block:
            for offset in range(0, block.length, MIB):
                yield block.read(offset, min(MIB, block.length - offset))
    except KuduStorageError as error:
        if is_shortage(error):
            raise
