"""Verifies the tablets of a new backup before it replaces the previous one."""
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kudu_storage._native.cfile.block_cache import BlockCache
from kudu_storage.cfile.block_source import BlockSource, open_column_file
from kudu_storage.common.limits import MIB
from kudu_storage.embedded_backup.logs.transfer import Transfer
from kudu_storage.embedded_backup.tablets.pinned_tablet import PinnedTablet
from kudu_storage.embedded_tablet.view import SharedBlocks, take_rows
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock

_CACHE_BYTES: Final = 16 * MIB


def block_ids(superblock: Superblock) -> list[int]:
    """Return the blocks that a tablet needs."""
    return [reference.block_id for reference in live_references(superblock.message)]


def verify_blocks(roots: ServerRoots, tablets: Sequence[PinnedTablet], transfer: Transfer) -> None:
    """Check all checksums of all column files. Raises CorruptionError, which names the block and its tablet."""
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        for tablet in tablets:
            for block_id in block_ids(tablet.superblock):
                with blocks.open_block(block_id) as block:
                    name = f"block {block_name(block_id)} of tablet {tablet.superblock.tablet_id}"
                    open_column_file(BlockSource.of(block, name)).verify()
                transfer.advance(block.length)


def verify_rows(roots: ServerRoots, tablets: Sequence[PinnedTablet], transfer: Transfer) -> None:
    """Open each tablet read-only, one at a time. That replays its unflushed rows into memory."""
    shared, rows = SharedBlocks(roots), None
    try:
        for tablet in tablets:
            rows = None
            rows = take_rows(roots, tablet.superblock.tablet_id, BlockCache(_CACHE_BYTES), None, shared=shared)
            transfer.advance(0)
    finally:
        if rows is not None:
            rows.close()
