"""Deletes the blocks that a tablet's superblock no longer references, once no scan can read them.

- A rowset is protected before the superblock orphans any of its blocks, and for as long as a view holds it.
- The orphans are listed before the protected rowsets are. A step that commits in between therefore adds nothing to what
  is deleted.

Thread-safe. Does blocking I/O. May not touch: the log.
"""
from collections.abc import Iterable

from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.fs.block_references import rowset_blocks
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.tablet.stores.view import FlushedRowSet


class OrphanedBlocks:
    """The orphaned blocks of one open tablet."""

    def __init__(self, metadata: TabletMetadata) -> None:
        self._metadata = metadata
        self._protected: WeakMembers[DiskRowSet] = WeakMembers()

    def protect(self, rowsets: Iterable[FlushedRowSet]) -> None:
        """Call this for rowsets that are about to leave the tablet's view."""
        for flushed in rowsets:
            self._protected.add(flushed.disk)

    def unused(self) -> set[int]:
        """Ids of the orphaned blocks that can be deleted now."""
        orphans = {block.id for block in self._metadata.message.orphaned_blocks}
        if orphans:
            orphans -= {found.block_id for rowset in self._protected for found in rowset_blocks(rowset.message)}
        return orphans

    def delete_unused(self) -> tuple[int, ...]:
        """Returns the ids of the blocks that existed. Raises as TabletMetadata.delete_orphans() does."""
        unused = self.unused()
        return self._metadata.delete_orphans(only=unused) if unused else ()
