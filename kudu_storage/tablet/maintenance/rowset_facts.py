"""Reads the key ranges and sizes of flushed rowsets for the maintenance policies. Does blocking I/O."""
from collections.abc import Callable, Iterable
from weakref import WeakKeyDictionary

from kudu_storage.errors import NoSuchBlock
from kudu_storage.fs.block_references import COLUMN, REDO, UNDO, named_block_ids, rowset_blocks
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.tablet.maintenance.compaction import RowSetFiles
from kudu_storage.tablet.maintenance.delta_policy import DeltaFileFacts, RowSetDeltas
from kudu_storage.tablet.maintenance.rowset_layout import RowSetFacts
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.tablet.stores.view import FlushedRowSet

_SLACK_COUNT = 32       # so that a small tablet does not prune its cache after every flush


class RowSetSizes:
    """A cache of block sizes, which never change, and of the statistics of delta files and rowsets. Thread-safe.

    The maintenance manager asks for all rowsets several times a second, and few of them change in between.
    """

    def __init__(self, blocks: BlockManager, metadata: TabletMetadata) -> None:
        self._blocks, self._metadata = blocks, metadata
        self._bytes: dict[int, int] = {}                # by block id
        self._deltas: dict[int, DeltaFileFacts] = {}    # likewise
        self._prune_at = _SLACK_COUNT
        self._rowset_facts: WeakKeyDictionary[DiskRowSet, RowSetFacts] = WeakKeyDictionary()
        self._rowset_deltas: WeakKeyDictionary[DiskRowSet, RowSetDeltas] = WeakKeyDictionary()

    def __len__(self) -> int:
        """Return the number of cached entries."""
        return len(self._bytes) + len(self._deltas)

    def _prune(self) -> None:
        """Forget deleted blocks whenever the cache has doubled. An entry that a race loses is only read again."""
        if len(self) >= self._prune_at:
            named = set(named_block_ids(self._metadata.message))
            self._bytes = {block_id: size for block_id, size in self._bytes.copy().items() if block_id in named}
            self._deltas = {block_id: facts for block_id, facts in self._deltas.copy().items() if block_id in named}
            self._prune_at = 2 * len(self) + _SLACK_COUNT

    def block_bytes(self, block_id: int) -> int:
        found = self._bytes.get(block_id)
        if found is None:
            self._prune()
            with self._blocks.open_block(block_id) as block:
                found = self._bytes[block_id] = block.length
        return found

    def orphan_bytes(self, block_ids: Iterable[int]) -> int:
        """Return the blocks' size. A missing block counts as one byte, so that it is still removed from the
        superblock's list.
        """
        total = 0
        for block_id in block_ids:
            try:
                total += max(1, self.block_bytes(block_id))
            except NoSuchBlock:
                total += 1
        return total

    def facts(self, flushed: FlushedRowSet) -> RowSetFacts:
        """Return the statistics for the merge compaction policy. Raises the errors of opening blocks."""
        disk = flushed.disk
        found = self._rowset_facts.get(disk)
        if found is None:
            sizes = [(self.block_bytes(r.block_id), r.kind) for r in rowset_blocks(disk.message)]
            found = self._rowset_facts[disk] = RowSetFacts(
                disk.id, disk.min_key, disk.max_key, sum(size for size, kind in sizes if kind in (COLUMN, REDO, UNDO)),
                sum(size for size, _ in sizes))
        return found

    def deltas(self, flushed: FlushedRowSet, files_of: Callable[[FlushedRowSet], RowSetFiles]) -> RowSetDeltas:
        """Return the statistics for the delta policy. Raises the errors of opening blocks, or BadFormat if a file has
        none.
        """
        disk, live = flushed.disk, flushed.store.live
        live_count, latest = live.row_count - live.dead_count, disk.memory.max_timestamp
        found = self._rowset_deltas.get(disk)
        if found is None or found.live_row_count != live_count or found.memory_max_timestamp != latest:
            files = files_of(flushed)
            found = self._rowset_deltas[disk] = RowSetDeltas(
                disk.id, {c.column_id: self.block_bytes(c.block.id) for c in disk.message.columns},
                tuple(self._facts(files, block_id) for block_id in files.redo_ids),
                tuple(self._facts(files, block_id) for block_id in files.undo_ids),
                live_row_count=live_count, memory_max_timestamp=latest, row_count=disk.row_count)
        return found

    def _facts(self, files: RowSetFiles, block_id: int) -> DeltaFileFacts:
        found = self._deltas.get(block_id)
        if found is None:
            self._prune()
            found = self._deltas[block_id] = files.facts(block_id)
        return found
