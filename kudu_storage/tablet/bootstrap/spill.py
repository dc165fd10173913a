"""Keeps the replay of a rebuild within the memory budget, by flushing its stores to temporary blocks between chunks.

- The source's rowsets stay as its superblock lists them, because they tell what was flushed. Their copies here get the
  log's changes, first in memory and then as further REDO files.
- A full MemRowSet becomes a rowset that no COMMIT knows (applier.pyx). Every version of every row is kept.
- Files and overlapping rowsets are merged in tiers. So the number that a scan or a lookup reads together, and the times
  that a row is written, both grow only with the logarithm of the log's length.
- Nothing is synced, and no superblock lists these blocks. They are encrypted if the source is.

Does blocking I/O. Not thread-safe.
"""
import contextlib
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import BlockCache, DeltaMemStore, MemRowSet
from kudu_storage._native.tablet import Replayer, RowStore, RowStores
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.fs.block_references import rowset_blocks
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.manager import ReadableBlock
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.maintenance.compaction import (
    MergeInput,
    RowSetCompaction,
    RowSetFiles,
    compact_redos,
    flush_delta_store,
)
from kudu_storage.tablet.maintenance.rowset_writer import WrittenRowSet, flush_mem_rowset
from kudu_storage.tablet.maintenance.scratch import Scratch
from kudu_storage.tablet.scheduler import process_scheduler
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.flushed import open_flushed

_MEMORY_BYTES_MAX: Final = 64 * MIB
# A rebuild has up to two replays at a time, a block cache, and the buffers of a flush.
_BUDGET_SHARES: Final = 4
_TIER_WIDTH: Final = 8
_MERGE_BYTES_PER_ROW: Final = 4     # A merge records the new place of each row.
_UNLIMITED_BYTES: Final = 1 << 62


class ScratchSpace:
    """Where the replays of a rebuild may spill, and how much memory each may hold. It is free until used.

    Args:
        parent: The directory for the temporary files. Defaults to that of scratch_directory().
        key: Their server key, or None for no encryption.
    """

    def __init__(self, parent: Path | None, key: WrappedKey | None) -> None:
        self._parent, self._key = parent, key
        self.memory_bytes = max(1, min(_MEMORY_BYTES_MAX, process_scheduler().memory_budget_bytes // _BUDGET_SHARES))
        self.cache = BlockCache(self.memory_bytes)
        self._stack = contextlib.ExitStack()

    def new_blocks(self) -> BlockManager:
        """Create an empty block store. Raises NoSpace or DiskError."""
        # Formatting locks the parent of its roots, which the lock of the scratch directory itself would block.
        (parent := self._stack.enter_context(scratch_directory(self._parent)) / "spill").mkdir()
        roots = server_roots(parent / "root")
        format_file_system(roots, disk=(disk := _UnsyncedDisk()), key=self._key)
        return self._stack.enter_context(contextlib.closing(open_block_manager(roots.data_roots, disk=disk)))

    def close(self) -> None:
        """Delete all that was spilled so far."""
        self._stack.close()

    def spill(self, source: BlockManager | None) -> Spill:
        """Begin a replay whose rowsets are in `source`."""
        return Spill(self, source)


class _UnsyncedDisk(Disk):
    def sync(self, fd: int, path: str | None = None) -> None:
        pass

    def sync_dir(self, path: str) -> None:
        pass


class _Blocks:
    """The source's blocks and the temporary ones, whose ids are higher."""

    def __init__(self, space: ScratchSpace, source: BlockManager | None) -> None:
        self._space, self._source = space, source
        self._temporary: BlockManager | None = None
        self.source_id_max = 0

    @property
    def temporary(self) -> BlockManager:
        if self._temporary is None:
            self._temporary = self._space.new_blocks()
            self._temporary.notify_block_id(self.source_id_max)
        return self._temporary

    def open_block(self, block_id: int) -> ReadableBlock:
        blocks = self._source if self._source is not None and block_id <= self.source_id_max else self.temporary
        return blocks.open_block(block_id)


@dataclass(slots=True, eq=False)
class _Held:
    """A rowset with the store that takes its changes. A tier counts the merges that have made a rowset or a file."""

    rowset: DiskRowSet
    store: RowStore
    original: DiskRowSet | None = None      # the source's
    tier: int = 0
    redo_tiers: list[int] = field(default_factory=list)     # of its last REDO files, which are temporary

    def renew(self, message: pb.RowSetDataPB, blocks: _Blocks) -> None:
        """Continue with these files and an empty DeltaMemStore."""
        rowset = self.rowset = self.rowset.successor(message, memory=DeltaMemStore(self.rowset.row_count),
                                                     blocks=blocks)
        self.store = RowStore(rowset.id, 0, self.store.finder, rowset.memory, self.store.live, self.store.newest,
                              self.original or rowset)


class Spill:
    """The stores of one replay. `rows` is its current MemRowSet, and `blocks` opens the files of `rowsets`."""

    def __init__(self, space: ScratchSpace, source: BlockManager | None) -> None:
        self._space = space
        self.blocks = _Blocks(space, source)
        self.rows = MemRowSet()
        self._flushed: list[_Held] = []
        self._spilled: list[_Held] = []
        self._rowset_ids = itertools.count()

    @property
    def rowsets(self) -> list[DiskRowSet]:
        """The source's rowsets and the spilled ones, each with all changes that were applied to it."""
        return [held.rowset for held in (*self._flushed, *self._spilled)]

    def take_over(self, rowsets: Sequence[DiskRowSet], stores: Sequence[RowStore]) -> RowStores:
        """Return the stores that get the changes of the source's rowsets in place of these."""
        self._flushed = [_Held(rowset, store, rowset) for rowset, store in zip(rowsets, stores, strict=True)]
        self.blocks.source_id_max = max((reference.block_id for rowset in rowsets
                                         for reference in rowset_blocks(rowset.message)), default=0)
        self._rowset_ids = itertools.count(max((rowset.id for rowset in rowsets), default=-1) + 1)
        for held in self._flushed:
            held.renew(held.rowset.message, self.blocks)
        return RowStores([held.store for held in self._flushed])

    def keep_budget(self, replayer: Replayer, layout: RowLayout) -> None:
        """Between chunks, if the stores are full, flush the largest until half of the memory is free.

        Raises NoSpace or DiskError.
        """
        sizes = [(held.rowset.memory.memory_bytes, held) for held in (*self._flushed, *self._spilled)
                 if held.rowset.memory.change_count]
        rows_bytes = self.rows.memory_bytes if self.rows.row_count else 0
        used_bytes = rows_bytes + sum(size for size, _ in sizes)
        if used_bytes <= self._space.memory_bytes:
            return
        for size, held in sorted([*sizes, (rows_bytes, None)], key=lambda pair: -pair[0]):
            if used_bytes <= self._space.memory_bytes // 2:
                break
            used_bytes -= size
            if held is None:
                self._flush_rows(layout)
            else:
                self._flush_deltas(held)
        self._hand_to(replayer)     # That frees the flushed stores before a merge needs memory.
        while inputs := self._to_merge():
            self._merge(inputs, layout)
            self._hand_to(replayer)

    def _hand_to(self, replayer: Replayer) -> None:
        # A queue leaves many rowsets without a live row, which no lookup needs.
        spilled = [held.store for held in self._spilled if held.store.live.dead_count < held.rowset.row_count]
        replayer.use_stores(self.rows, RowStores([held.store for held in self._flushed]), RowStores(spilled))

    def _flush_rows(self, layout: RowLayout) -> None:
        self.rows.freeze()
        with self.blocks.temporary.transaction() as transaction, self._history_scratch() as scratch:
            written = flush_mem_rowset(self.rows, layout, Snapshot.everything(), transaction,
                                       self._rowset_ids.__next__, target_bytes=_UNLIMITED_BYTES, scratch=scratch)
            transaction.commit()
        self._add(written, layout, tier=0)
        self.rows = MemRowSet()
        self.rows.add_layout(layout)

    def _flush_deltas(self, held: _Held) -> None:
        message, blocks, tiers = pb.RowSetDataPB(), self.blocks.temporary, held.redo_tiers
        message.CopyFrom(held.rowset.message)
        with blocks.transaction() as transaction:
            edit, _ = flush_delta_store(held.rowset.memory, 0, transaction)
            transaction.commit()
        message.redo_deltas.add().block.id, = edit.add_redos
        tiers.append(0)
        while tiers[-_TIER_WIDTH:] == tiers[-1:] * _TIER_WIDTH:
            with blocks.transaction() as transaction, contextlib.closing(RowSetFiles(self.blocks, message)) as files:
                edit = compact_redos(files, files.redo_ids[-_TIER_WIDTH:], transaction)
                transaction.commit()
            del message.redo_deltas[-_TIER_WIDTH:]
            message.redo_deltas.add().block.id, = edit.add_redos
            tiers[-_TIER_WIDTH:] = [tiers[-1] + 1]
            blocks.delete_blocks(edit.remove_redos)
        held.renew(message, self.blocks)

    def _to_merge(self) -> list[_Held]:
        """Return the newest rowset and those of its tier that overlap it, if they are enough for a merge."""
        if not self._spilled:
            return []
        newest = self._spilled[-1]
        inputs = [held for held in self._spilled if held.tier == newest.tier
                  and held.rowset.min_key <= newest.rowset.max_key and newest.rowset.min_key <= held.rowset.max_key
                  ][-_TIER_WIDTH:]
        fits = sum(held.rowset.row_count for held in inputs) * _MERGE_BYTES_PER_ROW <= self._space.memory_bytes
        return inputs if len(inputs) == _TIER_WIDTH and fits else []

    def _merge(self, inputs: list[_Held], layout: RowLayout) -> None:
        with self.blocks.temporary.transaction() as transaction, self._history_scratch() as scratch:
            written = RowSetCompaction(
                [MergeInput(RowSetFiles(self.blocks, held.rowset.message), held.rowset.memory) for held in inputs],
                layout, Snapshot.everything(), scratch=scratch,
            ).write(transaction, self._rowset_ids.__next__, target_bytes=_UNLIMITED_BYTES)
            transaction.commit()
        self._spilled = [held for held in self._spilled if held not in inputs]
        self._add(written, layout, tier=inputs[0].tier + 1)
        self.blocks.temporary.delete_blocks(reference.block_id for held in inputs
                                            for reference in rowset_blocks(held.rowset.message))

    def _add(self, written: Sequence[WrittenRowSet], layout: RowLayout, *, tier: int) -> None:
        for one in written:
            opened = open_flushed(one.message, self.blocks.temporary, layout.schema, self._space.cache, 0)
            self._spilled.append(_Held(opened.disk, opened.store, tier=tier))

    def _history_scratch(self) -> contextlib.closing[Scratch]:
        return contextlib.closing(Scratch(self.blocks.temporary, self.blocks.temporary.create_group()))
