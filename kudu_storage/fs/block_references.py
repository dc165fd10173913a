"""Lists the blocks that a superblock references, in the order of Kudu's tools. Pure."""
from collections.abc import Iterator
from typing import Any, NamedTuple

from kudu_storage.fs.blocks.block_ids import NO_BLOCK

COLUMN, REDO, UNDO, BLOOM, ADHOC_INDEX = "column", "redo", "undo", "bloom", "adhoc-index"


class BlockReference(NamedTuple):
    """One block of a rowset, and its role."""

    rowset_id: int
    block_id: int
    kind: str                       # one of the names above
    column_id: int | None = None    # of a column's block


def rowset_blocks(rowset: Any) -> Iterator[BlockReference]:
    """The blocks of a kudu.tablet.RowSetDataPB: columns by id, then REDO, UNDO, bloom filter, key index."""
    for column in sorted(rowset.columns, key=lambda column: column.column_id):
        yield BlockReference(rowset.id, column.block.id, COLUMN, column.column_id)
    for delta in rowset.redo_deltas:
        yield BlockReference(rowset.id, delta.block.id, REDO)
    for delta in rowset.undo_deltas:
        yield BlockReference(rowset.id, delta.block.id, UNDO)
    if rowset.HasField("bloom_block") and rowset.bloom_block.id != NO_BLOCK:
        yield BlockReference(rowset.id, rowset.bloom_block.id, BLOOM)
    if rowset.HasField("adhoc_index_block") and rowset.adhoc_index_block.id != NO_BLOCK:
        yield BlockReference(rowset.id, rowset.adhoc_index_block.id, ADHOC_INDEX)


def live_references(superblock: Any) -> Iterator[BlockReference]:
    """Yield all blocks that a kudu.tablet.TabletSuperBlockPB needs, which excludes orphaned ones."""
    for rowset in superblock.rowsets:
        yield from rowset_blocks(rowset)


def named_block_ids(superblock: Any) -> Iterator[int]:
    """Yield all referenced ids, including orphaned ones, for BlockManager.notify_block_id (blocks/manager.py)."""
    for reference in live_references(superblock):
        yield reference.block_id
    for block in superblock.orphaned_blocks:
        yield block.id
