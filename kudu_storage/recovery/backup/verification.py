"""Verifies the tablets of a new backup before it replaces the previous one."""
from collections.abc import Mapping, Sequence
from typing import Final

from kudu_storage._native.stores import BlockCache
from kudu_storage.common.limits import MIB
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock
from kudu_storage.recovery.backup.pinned_tablet import PinnedTablet
from kudu_storage.tablet.backends.view import SharedBlocks, take_rows
from kudu_storage.tablet.bootstrap.completeness import check_completeness
from kudu_storage.tablet.bootstrap.log.found import find_log
from kudu_storage.tablet.bootstrap.metadata import begin_report, load_metadata
from kudu_storage.tablet.bootstrap.read_replica import read_replica
from kudu_storage.tablet.bootstrap.rowsets_on_disk import open_rowsets
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.wal.backup.transfer import Transfer

OPENED_LOG_BYTES_MAX: Final = 64 * MIB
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


def verify_replay(roots: ServerRoots, entry_bytes: Mapping[str, int], transfer: Transfer) -> None:
    """Check that each tablet's log fits its superblock and rowsets. `entry_bytes` has the size of each tablet's log.

    A tablet is opened read-only, which holds its unflushed rows in memory. To bound that memory, a long log is replayed
    without its rows, and opened only if that finds a problem. Raises as Tablet.open().
    """
    shared = SharedBlocks(roots)
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        for tablet_id, size in entry_bytes.items():
            if size <= OPENED_LOG_BYTES_MAX or not _replays_without_rows(roots.tablet(tablet_id), blocks, transfer):
                take_rows(roots, tablet_id, BlockCache(_CACHE_BYTES), None, shared=shared)
            transfer.advance(0)


def _replays_without_rows(files: TabletFiles, blocks: BlockManager, transfer: Transfer) -> bool:
    metadata = load_metadata(files)
    if metadata.superblock is None:
        return False
    report = begin_report(files, metadata)
    with find_log(files.log_dir) as log:
        report.take_log(log.passed_over, log.problems)
        read = read_replica(log, metadata.superblock, open_rowsets(metadata.superblock, blocks), report,
                            progress=lambda *_: transfer.advance(0), until=0)
        if read is None:
            return False
        read.finish(include_pending=False)
        check_completeness(read)
    return not report.problems
