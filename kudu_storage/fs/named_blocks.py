"""Collects the blocks that a metadata root's superblocks reference, and the signs that other blocks may still be
needed.

Does blocking I/O, and writes nothing.
"""
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import CorruptionError, KuduStorageError
from kudu_storage.fs.block_references import live_references, named_block_ids
from kudu_storage.fs.files.layout import TABLET_META, TabletFiles, superblocks_in
from kudu_storage.fs.files.pb_container import read_single
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import COPYING, STATES

_EXAMPLES_MAX = 3


@dataclass(slots=True)
class NamedBlocks:
    """The blocks that all superblocks of a directory reference."""

    tablet_of: dict[int, str] = field(default_factory=dict)     # of each block that a tablet needs
    of_copies: set[int] = field(default_factory=set)    # that a copy which was cut short has, as orphaned ones
    named: set[int] = field(default_factory=set)        # all that any names, those to be deleted among them
    troubles: list[KuduStorageError] = field(default_factory=list)      # superblocks that do not tell

    @property
    def needed(self) -> set[int]:
        return self.tablet_of.keys() | self.of_copies


def read_named_blocks(metadata_root: Path) -> NamedBlocks:
    """Read all superblocks. Raises NotFound or DiskError for the directory; errors of single files go to `troubles`."""
    found = NamedBlocks()
    for path in superblocks_in(metadata_root):
        try:
            message = read_single(path, pb.TabletSuperBlockPB)
        except KuduStorageError as error:
            found.troubles.append(error)
            continue
        named = set(named_block_ids(message))
        found.named |= named
        if enum_name(STATES, message.tablet_data_state) == COPYING:
            found.of_copies |= named
        for reference in live_references(message):
            other = found.tablet_of.setdefault(reference.block_id, path.name)
            if other != path.name:
                found.troubles.append(CorruptionError(f"block {reference.block_id} also belongs to tablet {other}",
                                                      path=str(path)))
    return found


def named_elsewhere(roots: ServerRoots) -> dict[Path, NamedBlocks]:
    """Read the superblocks in the other roots, which may be newer than the specified root's. Errors go to `troubles`.
    """
    found = {}
    for other in dict.fromkeys((roots.wal_root, *roots.data_roots)):
        try:
            if other != roots.metadata_root and is_dir(other / TABLET_META):
                found[other] = read_named_blocks(other)
        except KuduStorageError as error:
            found[other] = NamedBlocks(troubles=[error])
    return found


def required_blocks(roots: ServerRoots, named: NamedBlocks | None = None) -> set[int] | None:
    """Return the blocks that must exist before space without a record is freed, or None if unknown.

    `named` is the result of read_named_blocks(), if the caller has it.
    """
    try:
        named = named or read_named_blocks(roots.metadata_root)
        # An interrupted creation leaves a log without segments.
        if named.troubles or any(any(files.wal_dir.glob("wal-*")) for files in _without_superblock(roots)):
            return None
    except (KuduStorageError, OSError):
        return None
    id_max = max(named.named, default=0)        # An outdated copy of the metadata names blocks that are rightly gone.
    return {*named.tablet_of, *(block_id for other in named_elsewhere(roots).values() for block_id in other.tablet_of
                                if block_id > id_max)}


def _without_superblock(roots: ServerRoots) -> list[TabletFiles]:
    return [files for files in roots.tablets() if files.superblock_path is None and files.log_dir is not None]


def doubts(roots: ServerRoots, named: NamedBlocks, missing: int, unnamed: Collection[int]) -> list[str]:
    """List the signs that this metadata root does not match the blocks: it may be outdated, of another time, or
    partial.

    `missing` counts the needed blocks that do not exist, and `unnamed` lists the existing blocks that are not needed.
    """
    elsewhere = named_elsewhere(roots)
    troubles = [error for one in (named, *elsewhere.values()) for error in one.troubles]
    signs = [f"cannot determine which blocks a superblock references: {error}" for error in troubles[:_EXAMPLES_MAX]]
    logs = [files.tablet_id for files in _without_superblock(roots)]
    if logs:
        signs.append(f"{len(logs)} tablets have a log and no superblock in {roots.metadata_root}, such as {logs[0]}")
    if missing:
        signs.append(f"superblocks in {roots.metadata_root} reference {missing} missing blocks, so they may "
                     "be outdated")
    for other, there in elsewhere.items():
        count = len(there.needed & set(unnamed))
        if count:
            signs.append(f"superblocks in {other} reference {count} of them")
    return signs
