"""A tablet's maintenance operations: flushes, delta compactions, rowset compactions and history GC.

Each operation (a "step") runs in the calling thread, concurrently with readers and writers. Several may run at once, as
these locks allow:
 - `_flushing` admits one MemRowSet flush at a time, and `_merging` one merge compaction.
 - Each rowset has a lock, held by the thread that rewrites its files. A schema change holds all locks.

They are taken in this order, rowsets by id. TabletRows swaps the view between two write operations.

- When a step fails, the view is unchanged, its new blocks are deleted, and its inputs stay in use. One effect remains:
  a MemRowSet or DeltaMemStore that was swapped out accepts no more rows, stays readable, and is written first by the
  next flush.
- If it is unknown which superblock a power loss would leave, the tablet fails. Otherwise changes would go to stores
  that the other superblock records as flushed.
- Replaced blocks are deleted once no scan holds a view that includes them: at the end of the step, or later by
  `collect_blocks`.
- A tablet with blocks in a failed data directory fails entirely. A tablet without any continues in the other
  directories. The superblock that lists new blocks also lists all directories that they may be in.
- Each step is one `uninterrupted` block. A signal handler's exception is raised from a wait for a lock, or between two
  chunks of output that no superblock lists yet. The view is then unchanged, as after any error. Recording is atomic.
- A reentrant call from within a step of the same thread raises CalledWithin instead of waiting for that step.
- A step adds nothing to the block cache. It reads its inputs once, and would evict what others need.

May not touch: the log, except through its LogOwner.
"""
import contextlib
import copy
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from kudu_storage._native.base import StepCondition, StepLock, uninterrupted
from kudu_storage._native.rows import RowLayout
from kudu_storage._native.stores import BlockCache, MemRowSet, set_thread_caching
from kudu_storage._native.tablet import MissedChanges
from kudu_storage.common.limits import KIB, SEGMENT_HEADER_BYTES_MAX
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    CalledWithin,
    DirectoryFailed,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    NoSpace,
    TabletClosed,
    Unsupported,
)
from kudu_storage.fs.blocks import BlockManager, BlockTransaction
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import altered_config
from kudu_storage.tablet.maintenance import cancellation, delta_policy
from kudu_storage.tablet.maintenance.compaction import (
    MergeInput,
    RowSetCompaction,
    RowSetFiles,
    compact_columns,
    compact_redos,
    drop_rowsets,
    drop_undos,
    flush_delta_store,
)
from kudu_storage.tablet.maintenance.compaction_policy import CompactionPolicy, pick_rowsets
from kudu_storage.tablet.maintenance.op_scores import Kind
from kudu_storage.tablet.maintenance.orphans import OrphanedBlocks
from kudu_storage.tablet.maintenance.policies import FLUSH_BATCH_BYTES_MAX, FLUSH_BATCH_STORES_MAX
from kudu_storage.tablet.maintenance.rowset_facts import RowSetSizes
from kudu_storage.tablet.maintenance.rowset_rewrite import NewBlocks, Rewrite
from kudu_storage.tablet.maintenance.rowset_writer import TARGET_ROWSET_BYTES, flush_mem_rowset, write_missed
from kudu_storage.tablet.maintenance.scratch import Scratch
from kudu_storage.tablet.maintenance.work_sizes import WorkSizes, work_sizes
from kudu_storage.tablet.stores.flushed import with_files, with_new_memory
from kudu_storage.tablet.stores.metadata import RowSetEdit, SchemaChange, SuperblockChange, TabletMetadata, apply_change
from kudu_storage.tablet.stores.ports import LogOwner
from kudu_storage.tablet.stores.superblock_extras import extras_of
from kudu_storage.tablet.stores.view import FlushedRowSet, MemStore, OutputRowSets, View
from kudu_storage.tablet.writes.sole_leader import Alteration, SoleLeader

MERGES_MAX: Final = 100     # in one call; each lowers what the next can gain
_SCHEMA_BYTES_MAX: Final = SEGMENT_HEADER_BYTES_MAX - 4 * KIB       # Each segment's header holds the schema.


@dataclass(frozen=True, slots=True)
class Done:
    """A completed operation. `target` names its store or rowsets as anchors do; `rowset_ids` are its output rowsets."""

    kind: Kind
    target: str
    rowset_ids: tuple[int, ...] = ()


class Maintenance:
    """The maintenance operations of one open tablet. `work_bytes` bounds their memory (work_sizes.py), unless it is 0.
    """

    def __init__(self, leader: LogOwner, metadata: TabletMetadata, blocks: BlockManager, cache: BlockCache, *,
                 target_rowset_bytes: int = TARGET_ROWSET_BYTES) -> None:
        self._leader = leader
        self._rows = leader.rows
        self._metadata = metadata
        self._blocks = blocks
        self._cache = cache
        self._target_bytes = target_rowset_bytes
        self.work_bytes = 0
        self._sized: tuple[Schema, int, WorkSizes] | None = None
        self._flushing = StepLock("a flush of the tablet", held_long=True)
        self._merging = StepLock("a compaction of the tablet", held_long=True)
        self._rowset_locks: dict[int, StepLock] = {}
        self._idle = StepCondition()
        self._running: list[int] = []           # threads, once for each step; under _idle
        self._closed = False                    # under _idle
        # Since opening; written under _idle. The first is the size of the rowsets of flushes and merge compactions.
        self.written_rowset_bytes = self.dropped_undo_bytes = 0
        self.orphans = OrphanedBlocks(metadata)
        self.sizes = RowSetSizes(blocks, metadata)

    def close(self, *, at_once: bool = False) -> None:
        """Wait for running operations and reject new ones. Raises CalledWithin.

        Args:
            at_once: Cancel the running operations instead, unless a superblock already records them.
        """
        with uninterrupted:
            self.require_outside()
            with self._idle:
                self._closed = True
                cancelled = list(self._running) if at_once else []
                cancellation.cancel(cancelled)
                try:
                    self._idle.wait_for(lambda: not self._running)
                finally:
                    cancellation.withdraw_cancel(cancelled)
            if self._metadata.failed is None:
                self.delete_orphans()

    def require_outside(self) -> None:
        """Raise CalledWithin if this thread is inside a maintenance operation."""
        if threading.get_ident() in self._running:
            raise CalledWithin("this call is not allowed while the same thread is running a flush or compaction",
                               advice="make this call afterwards or from another thread; a signal handler may raise "
                                      "an exception instead")
        self._blocks.check_outside()

    def cache_stats(self) -> dict[str, int]:
        """Return the statistics of the block cache that all rowsets are read through."""
        return self._cache.stats()

    # -- flushes -------------------------------------------------------------------------------------------------------
    def flush_memory(self, *, releases_log: bool = False) -> Done | None:
        """Flush all in-memory rows to disk, without blocking writes. Returns None if there were none.

        With `releases_log`, a tablet that has never had a row is flushed too, so that log GC can begin.
        Raises NoSpace, DirectoryFailed, DiskError, LogPoisoned or TabletFailed. A failure leaves the view unchanged.
        """
        with self._step(), self._flushing:
            found = self._flush_all_memory()
            if releases_log and self._rows.needs_whole_log:
                self._freeze()
                found = self._flush_oldest()
        self.clean_up()
        return found

    def _flush_all_memory(self) -> Done | None:
        found = self._flush_oldest() if len(self._rows.view.memory) > 1 else None     # one that failed before
        if self._rows.view.memory[-1].rows.row_count:
            self._freeze()
            found = self._flush_oldest()
        return found

    def _freeze(self) -> None:
        view = self._rows.view
        rows = MemRowSet()
        rows.add_layout(RowLayout(view.schema))         # a layout of its own: it is numbered by its MemRowSet
        rows.share()
        new = MemStore(rows, self._metadata.take_mem_rowset_id())
        self._rows.swap(lambda view: replace(view, memory=(*view.memory, new)))

    def _flush_oldest(self) -> Done:
        view = self._rows.view
        frozen, layout = view.memory[0], view.layout
        mark = self._rows.move_history_mark()
        snapshot = self._rows.latest()         # includes every insert into `frozen`
        with self._new_blocks(lambda outputs: outputs._replace(of_memory=None)) as new_blocks, \
                contextlib.closing(Scratch(self._blocks, self._metadata.data_dirs)) as scratch:
            rewrite = self._begin(new_blocks, lambda transaction: flush_mem_rowset(
                frozen.rows, layout, snapshot, transaction, self._metadata.take_rowset_id, history_mark=mark,
                target_bytes=self._target_bytes, sizes=self.work_sizes(), scratch=scratch))
            duplicated_from = self._rows.swap(
                lambda view: replace(view, outputs=view.outputs._replace(of_memory=rewrite.outputs)))
            missed = MissedChanges(frozen.rows, layout, snapshot, duplicated_from, history_mark=mark)
            rewrite.finish(lambda transaction: write_missed(missed, rewrite.written, transaction))
            added = tuple(rowset.message for rowset in rewrite.written)
            self._record(SuperblockChange(add=added, durable_mrs_id=frozen.id), new_blocks, sync_log=True)
        self._install(lambda view: replace(
            view.with_rowsets(rewrite.rowsets()), memory=view.memory[1:],
            outputs=view.outputs._replace(of_memory=None)))
        self._rows.note_flushed()
        self._count_written(rewrite)
        return Done("flush_memrowset", f"memrowset {frozen.id}", tuple(rowset.id for rowset in rewrite.written))

    def flush_deltas(self, rowset_id: int, *other_ids: int) -> Done | None:
        """Flush the DeltaMemStores of rowsets to disk, without blocking writes. Returns None if all were empty.

        They share their syncs and one superblock. Raises as flush_memory().
        """
        rowset_ids = sorted({rowset_id, *other_ids})
        with self._step(), self._locked(rowset_ids):
            failed_before = self._settle(rowset_ids)
            self._swap_delta_stores(rowset_ids)
            done = self._settle(rowset_ids) or failed_before
        self.clean_up()
        return done

    def flush_all_deltas(self) -> None:
        """Flush every DeltaMemStore, the small ones together (policies.py). Raises as flush_memory()."""
        for rowset_ids in _flush_batches(self._rows.view.flushed):
            try:
                self.flush_deltas(*rowset_ids)
            except NoSpace:
                if len(rowset_ids) == 1:
                    raise
                for rowset_id in rowset_ids:        # The disk may still have room for some of them.
                    self.flush_deltas(rowset_id)

    def _swap_delta_stores(self, rowset_ids: Sequence[int]) -> None:
        changed = [flushed for flushed in map(self._rows.view.rowset, rowset_ids)
                   if flushed is not None and flushed.disk.memory.change_count]
        if changed:
            renewed = tuple(with_new_memory(flushed, self._metadata.take_delta_store_id(flushed.id))
                            for flushed in changed)
            self.orphans.protect(changed)
            self._rows.swap(lambda view: view.with_rowsets(renewed))

    def _settle(self, rowset_ids: Sequence[int]) -> Done | None:
        """Write the delta stores that were swapped out, if there are any."""
        def write(flushed: FlushedRowSet, transaction: BlockTransaction) -> RowSetEdit:
            assert flushed.disk.flushing is not None and flushed.flushing_dms_id is not None
            return flush_delta_store(flushed.disk.flushing, flushed.flushing_dms_id, transaction)[0]

        pending = [flushed for flushed in map(self._rows.view.rowset, rowset_ids)
                   if flushed is not None and flushed.flushing_dms_id is not None]
        if not pending:
            return None
        self._edit(pending, write, flushed_memory=True)
        return Done("flush_deltas", ", ".join(f"store {flushed.id}/{flushed.flushing_dms_id}" for flushed in pending),
                    tuple(flushed.id for flushed in pending))

    # -- schema changes ------------------------------------------------------------------------------------------------
    def alter(self, alterer: SchemaAlterer, *, timeout: float | None = None) -> Schema:
        """Change the schema as a tablet server does for its master (tablet.cc, AlterSchema), and return the new schema.

        In-memory rows are flushed first, without blocking writes. Then writers wait until the rest is flushed and the
        change is in the log and the superblock. Nothing else rewrites files meanwhile.

        Args:
            timeout: Seconds to wait for operations in flight, before anything is changed.

        Raises:
            InvalidArgument: The change is invalid for this schema.
            WaitTimeout, NoSpace: Nothing was changed. The same holds for the other errors of flush_memory().
            TabletFailed: The change is in the log, and reopening the tablet completes it.
        """
        self._alter(lambda: self._change_of(alterer), timeout)
        return self._rows.schema

    def set_history_seconds(self, seconds: int, *, timeout: float | None = None) -> None:
        """Change the table's history retention. As in Kudu, that is an alteration, and it raises as alter()."""
        self._alter(lambda: self._history_change(seconds), timeout)

    def _history_change(self, seconds: int) -> SchemaChange | None:
        view, config = self._rows.view, copy.deepcopy(self.extra_config)
        config.history_max_age_sec = seconds
        return None if config == self.extra_config else SchemaChange(view.schema, view.schema_version + 1, None, config)

    def _alter(self, make_change: Callable[[], SchemaChange | None], timeout: float | None) -> None:
        if not isinstance(self._leader, SoleLeader):
            raise Unsupported("the schema of a replicated tablet can only be changed through Raft")
        with self.alone():
            self._leader.require_writable()
            change = make_change()
            if change is not None:
                self._flush_all_memory()
                with self._leader.quiesced(timeout):
                    self._flush_all_memory()
                    self._metadata.note_column_ids(column.id or 0 for column in change.schema)
                    self._leader.alter(Alteration(change, self._record_schema, self._metadata.take_mem_rowset_id))
        self.clean_up()

    def apply_alteration(self, change: SchemaChange) -> None:
        """Apply a schema change that Raft has committed. Call it from the applying thread, so no write runs meanwhile.

        Raises as flush_memory().
        """
        rows = self._rows
        with self.alone():
            has_other_columns = change.schema != rows.schema
            if has_other_columns:
                self._flush_all_memory()
            self._metadata.note_column_ids(column.id or 0 for column in change.schema)
            self._record_schema(change)
            with rows.applying:
                rows.use(rows.altered(change, self._metadata.take_mem_rowset_id()) if has_other_columns
                         else replace(rows.view, schema_version=change.version))
        self.clean_up()

    @contextlib.contextmanager
    def alone(self) -> Iterator[None]:
        """Exclude flushes and compactions for the duration of the block. Raises TabletClosed, TabletFailed."""
        with self._step(), self._flushing, self._merging, \
                self._locked([flushed.id for flushed in self._rows.view.flushed]):
            yield

    def _change_of(self, alterer: SchemaAlterer) -> SchemaChange | None:
        """Return the alterer's schema change, or None if it changes nothing. Raises InvalidArgument."""
        view = self._rows.view
        schema = alterer.schema(view.schema, self._metadata.next_column_id)
        schema.to_pb(message := pb.SchemaPB())
        if (size_bytes := message.ByteSize()) > _SCHEMA_BYTES_MAX:
            raise InvalidArgument(f"the schema would have {size_bytes} bytes, but the limit is {_SCHEMA_BYTES_MAX}",
                                  advice="smaller defaults")
        name = alterer.table_name if alterer.table_name != self._metadata.table_name else None
        config = altered_config(self.extra_config, schema, alterer._settings)
        if schema == view.schema and name is None and config is None:
            return None
        return SchemaChange(schema, view.schema_version + 1, name, config)

    def _record_schema(self, change: SchemaChange) -> None:
        self._metadata.commit(SuperblockChange(schema=change), sync_log=self._leader.sync_log)

    @property
    def expiry_clock(self) -> pb.ExpiryClockPB:
        """The stored reading, which is empty unless the table has had a ttl."""
        return extras_of(self._metadata.message).expiry_clock

    def store_expiry_clock(self, reading: pb.ExpiryClockPB) -> None:
        with self._step():
            self._metadata.commit(SuperblockChange(expiry_clock=reading))

    @property
    def table_name(self) -> str:
        """The table's name in the superblock."""
        return self._metadata.table_name

    @property
    def table_id(self) -> str:
        """The table's ID in the superblock."""
        return self._metadata.message.table_id.decode("latin-1")

    @property
    def extra_config(self) -> Any:
        """The superblock's TableExtraConfigPB."""
        return self._metadata.message.extra_config

    # -- compactions of deltas -----------------------------------------------------------------------------------------
    def compact_redos(self, rowset_id: int, block_ids: Sequence[int] | None = None) -> Done | None:
        """Run a minor delta compaction of adjacent REDO files, by default the policy's choice. Returns None if there
        are none.
        """
        with self._step(), self._locked([rowset_id]):
            flushed = self._ready(rowset_id)
            if flushed is None:
                return None
            if block_ids is None:
                chosen = delta_policy.minor_compaction(self.deltas_of(flushed))
                block_ids = () if chosen is None else chosen.block_ids
            if not block_ids:
                return None
            ids = tuple(block_ids)
            self._edit([flushed], lambda rowset, transaction: compact_redos(self._files(rowset), ids, transaction))
            del flushed
        self.clean_up()
        return Done("minor_delta", f"rowset {rowset_id}", (rowset_id,))

    def compact_columns(self, rowset_id: int, column_ids: Sequence[int] | None = None) -> Done | None:
        """Run a major delta compaction, which folds some columns' REDOs into base data. By default the policy picks
        them.
        """
        with self._step(), self._locked([rowset_id]):
            flushed = self._ready(rowset_id)
            if flushed is None:
                return None
            if column_ids is None:
                chosen = delta_policy.major_compaction(self.deltas_of(flushed))
                column_ids = () if chosen is None else chosen.column_ids
            known = {column.id for column in self._rows.schema if not column.is_key}
            ids = [column for column in column_ids if column in known]
            if not ids or not flushed.disk.redo_files:
                return None
            layout, mark = self._rows.view.layout, self._rows.move_history_mark()
            with contextlib.closing(Scratch(self._blocks, self._metadata.data_dirs)) as scratch:
                self._edit([flushed], lambda rowset, transaction: compact_columns(
                    self._files(rowset), layout, ids, transaction, history_mark=mark, sizes=self.work_sizes(),
                    scratch=scratch))
            del flushed
        self.clean_up()
        return Done("major_delta", f"rowset {rowset_id}", (rowset_id,))

    # -- merges --------------------------------------------------------------------------------------------------------
    def merge(self, rowset_ids: Sequence[int] | None = None, policy: CompactionPolicy | None = None) -> Done | None:
        """Merge rowsets into non-overlapping output rowsets, without blocking writes.

        By default the policy picks them, within its budget, from those that nothing else is rewriting. Returns None if
        it picks none. Raises as flush_memory().
        """
        with self._step(), self._merging:
            if rowset_ids is not None:
                with self._locked(rowset_ids):
                    done = self._merge(rowset_ids)
            else:
                with self._picked(policy) as picked:
                    done = self._merge(picked) if picked else None
        self.clean_up()
        return done

    @contextlib.contextmanager
    def _picked(self, policy: CompactionPolicy | None) -> Iterator[Sequence[int]]:
        held: dict[int, StepLock] = {}
        try:
            for flushed in self._rows.view.flushed:
                lock = self._lock_of(flushed.id)
                if not lock.is_mine and lock.acquire(blocking=False):
                    held[flushed.id] = lock
            facts = [self.sizes.facts(flushed) for flushed in self._rows.view.flushed
                     if flushed.id in held and flushed.disk.row_count]
            compaction = pick_rowsets(facts, policy)
            picked = () if compaction is None else compaction.rowset_ids
            for rowset_id in held.keys() - set(picked):
                held.pop(rowset_id).release()
            yield picked
        finally:
            for lock in held.values():
                lock.release()

    def _merge(self, rowset_ids: Sequence[int]) -> Done | None:
        inputs = [flushed for flushed in map(self._ready, sorted(set(rowset_ids))) if flushed is not None]
        if not inputs:
            return None
        ids = frozenset(flushed.id for flushed in inputs)
        layout = self._rows.view.layout
        mark = self._rows.move_history_mark()
        snapshot = self._rows.latest()         # includes all changes in the inputs' files
        scratch = Scratch(self._blocks, self._metadata.data_dirs)
        compaction = RowSetCompaction([MergeInput(self._files(flushed), flushed.disk.memory) for flushed in inputs],
                                      layout, snapshot, history_mark=mark, scratch=scratch)
        no_outputs = OutputRowSets()
        self.orphans.protect(inputs)
        with self._new_blocks(lambda outputs: no_outputs._replace(of_memory=outputs.of_memory)) as new_blocks, \
                contextlib.closing(scratch):
            rewrite = self._begin(new_blocks, lambda transaction: compaction.write(
                transaction, self._metadata.take_rowset_id, target_bytes=self._target_bytes, sizes=self.work_sizes()))
            duplicated_from = self._rows.swap(
                lambda view: replace(view, outputs=OutputRowSets(view.outputs.of_memory, rewrite.outputs, ids)))
            rewrite.finish(lambda transaction: compaction.write_missed(duplicated_from, transaction))
            self._record(compaction.change(), new_blocks, sync_log=True)
        self._install(lambda view: replace(view.with_rowsets(rewrite.rowsets(), ids),
                                           outputs=OutputRowSets(view.outputs.of_memory)))
        for rowset_id in ids:
            self._rowset_locks.pop(rowset_id, None)
        self._count_written(rewrite)
        return Done("merge", "rowsets " + ", ".join(map(str, sorted(ids))),
                    tuple(rowset.id for rowset in rewrite.written))

    # -- forgetting ----------------------------------------------------------------------------------------------------
    def delete_ancient_undos(self, rowset_id: int) -> Done | None:
        """Drop the UNDO files that only snapshots below the history mark need. Returns None if there are none."""
        with self._step(), self._locked([rowset_id]):
            flushed = self._rows.view.rowset(rowset_id)
            if flushed is None:
                return None
            mark = self._rows.move_history_mark()
            ancient = delta_policy.ancient_undos(self.deltas_of(flushed), mark)
            if not ancient:
                return None
            self._edit([flushed], lambda *_: drop_undos(ancient))
            with self._idle:
                self.dropped_undo_bytes += sum(file.file_bytes for file in ancient)
            del flushed
        self.clean_up()
        return Done("undo_gc", f"rowset {rowset_id}", (rowset_id,))

    def forget_rowset(self, rowset_id: int) -> Done | None:
        """Drop a rowset if all its rows were deleted before the history mark. Otherwise returns None."""
        with self._step(), self._locked([rowset_id]):
            flushed = self._ready(rowset_id)
            mark = self._rows.move_history_mark()
            if flushed is None or not delta_policy.is_dead_and_ancient(
                    self.deltas_of(flushed), mark):
                return None
            self.orphans.protect([flushed])
            del flushed     # or it would protect its blocks from the clean-up below
            with self._new_blocks(lambda outputs: outputs) as new_blocks:
                self._record(drop_rowsets([rowset_id]), new_blocks, sync_log=True)
            self._install(lambda view: view.with_rowsets((), frozenset([rowset_id])))
            self._rowset_locks.pop(rowset_id, None)
        self.clean_up()
        return Done("rowset_gc", f"rowset {rowset_id}")

    def drop_garbage(self, rowset_id: int) -> Done | None:
        """Rewrite a rowset without the base data that can no longer be read. Returns None if too little would be freed.
        """
        with self._step(), self._merging, self._locked([rowset_id]):
            done = self._merge([rowset_id]) if self._garbage_bytes(rowset_id) else None
        self.clean_up()
        return done

    def _garbage_bytes(self, rowset_id: int) -> int:
        view = self._rows.view
        flushed = view.rowset(rowset_id)
        return 0 if flushed is None else delta_policy.garbage_bytes(
            self.deltas_of(flushed), self._rows.coming_history_mark, view.column_ids)

    def collect_blocks(self) -> Done | None:
        """Delete the blocks that earlier steps left for open scans or failed to delete. Returns None if there are none.

        Raises NoSpace, DirectoryFailed, DiskError.
        """
        with self._step():
            return Done("block_gc", "orphaned blocks") if self.orphans.delete_unused() else None

    # -- several at once -----------------------------------------------------------------------------------------------
    def compact(self, policy: CompactionPolicy | None = None) -> list[Done]:
        """Run all compactions that the policies find worthwhile: merges, each within the budget, then delta
        compactions.
        """
        done: list[Done] = []
        while len(done) < MERGES_MAX and (merged := self.merge(policy=policy)) is not None:
            done.append(merged)
        for rowset_id in [flushed.id for flushed in self._rows.view.flushed]:
            found = self.forget_rowset(rowset_id)
            if found is None:
                found = self.compact_columns(rowset_id) or self.compact_redos(rowset_id)
            steps = (found, self.delete_ancient_undos(rowset_id), self.drop_garbage(rowset_id))
            done += [step for step in steps if step is not None]
        return done

    def clean_up(self) -> None:
        """After a step, move the log anchors to what is still in memory, and delete the replaced blocks."""
        with uninterrupted:
            self._leader.move_anchors()
            self.delete_orphans()

    def delete_orphans(self) -> tuple[int, ...]:
        """Delete the replaced blocks that no scan reads. Those that cannot be deleted now are left for later."""
        try:
            return self.orphans.delete_unused()
        except KuduStorageError:
            return ()

    # -- what there is -------------------------------------------------------------------------------------------------
    def layout(self) -> list[dict[str, Any]]:
        """Describe the rowsets by id, with their key ranges and sizes (None where that cannot be read now)."""
        return [self._describe(flushed) for flushed in self._rows.view.flushed]

    def data_dirs(self) -> list[dict[str, Any]]:
        """Describe the data directories of the tablet's blocks, and which of them have failed."""
        return self._blocks.describe_directories(self._metadata.data_dirs)

    def _describe(self, flushed: FlushedRowSet) -> dict[str, Any]:
        disk, live = flushed.disk, flushed.store.live
        facts = None
        with contextlib.suppress(KuduStorageError):     # its directory failed, or is not held any more
            facts = self.sizes.facts(flushed)
        return {
            "id": flushed.id, "rows": disk.row_count, "live_rows": disk.row_count - live.dead_count,
            "min_key": disk.min_key.hex(), "max_key": disk.max_key.hex(),
            "data_bytes": facts and facts.data_bytes,
            "disk_bytes": facts and facts.disk_bytes,
            "redo_files": len(disk.redo_files), "undo_files": len(disk.undo_files),
            "delta_store": {"id": flushed.store.dms_id, "changes": disk.memory.change_count,
                            "memory_bytes": disk.memory.memory_bytes},
        }

    def work_sizes(self) -> WorkSizes:
        """Return the sizes that keep an operation within `work_bytes`."""
        schema, work_bytes, sized = self._rows.schema, self.work_bytes, self._sized
        if sized is None or sized[0] is not schema or sized[1] != work_bytes:
            sized = self._sized = schema, work_bytes, work_sizes(schema, work_bytes)
        return sized[2]

    def deltas_of(self, flushed: FlushedRowSet) -> delta_policy.RowSetDeltas:
        """Return the statistics of a rowset's delta files. Raises the errors of opening blocks."""
        return self.sizes.deltas(flushed, self._files)

    # -- pieces --------------------------------------------------------------------------------------------------------
    @contextlib.contextmanager
    def _step(self) -> Iterator[None]:
        self._blocks.check_outside()
        with uninterrupted, cancellation.step() as me:
            with self._idle:
                if self._closed:
                    raise TabletClosed("the tablet is closed", advice="Tablet.open()")
                self._running.append(me)
            try:
                self.require_usable()
                set_thread_caching(False)       # A step reads its inputs once, and would evict what others need.
                yield
            finally:
                set_thread_caching(True)
                with self._idle:
                    self._running.remove(me)
                    self._idle.notify_all()

    def require_usable(self) -> None:
        """Raise TabletClosed or TabletFailed if the tablet is unusable, including after a data directory failed."""
        self._rows.require_usable()
        try:
            self._metadata.check_directories()
        except DirectoryFailed as error:
            self._rows.fail(f"the tablet's blocks are lost or cannot be written: {error.detail}", path=error.path,
                            advice=error.advice)
            self._rows.require_usable()

    def _count_written(self, rewrite: Rewrite) -> None:
        with self._idle:
            self.written_rowset_bytes += sum(rowset.file_bytes for rowset in rewrite.written)

    def _lock_of(self, rowset_id: int) -> StepLock:
        return self._rowset_locks.setdefault(rowset_id, StepLock("a flush or compaction of a rowset", held_long=True))

    @contextlib.contextmanager
    def _locked(self, rowset_ids: Sequence[int]) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for rowset_id in sorted(set(rowset_ids)):
                stack.enter_context(self._lock_of(rowset_id))
            yield

    def _ready(self, rowset_id: int) -> FlushedRowSet | None:
        """Finish any pending delta flush of a rowset, and return the rowset, or None if it no longer exists."""
        self._settle([rowset_id])
        return self._rows.view.rowset(rowset_id)

    def _files(self, flushed: FlushedRowSet) -> RowSetFiles:
        return RowSetFiles(self._blocks, flushed.disk.message, cache=self._cache)

    def _begin(self, new_blocks: NewBlocks, write: Callable[[BlockTransaction], Any]) -> Rewrite:
        return Rewrite.begin(write, new_blocks, self._blocks, self._rows.schema, self._cache,
                             self._metadata.take_delta_store_id)

    @contextlib.contextmanager
    def _new_blocks(self, without: Callable[[OutputRowSets], OutputRowSets]) -> Iterator[NewBlocks]:
        """Yield the blocks to record. On failure they are deleted, and `without` detaches the output rowsets."""
        new_blocks = NewBlocks(self._blocks, self._blocks.renewed_group(self._metadata.data_dirs))
        try:
            yield new_blocks
        except BaseException as error:
            failure = self._metadata.failed
            if failure is not None:             # A power loss could leave either superblock.
                self._rows.fail(f"writing the superblock failed, so it is unknown which version is on disk: {failure}")
                raise
            self._rows.swap(lambda view: replace(view, outputs=without(view.outputs)))
            new_blocks.drop()
            if isinstance(error, InvalidArgument):      # of a policy or a change that does not fit: ours
                raise InternalError("a maintenance operation made an invalid change to the "
                                    f"superblock: {error}") from error
            raise

    def _record(self, change: SuperblockChange, new_blocks: NewBlocks, *, sync_log: bool) -> None:
        change = replace(change, data_dirs=tuple(new_blocks.group), auto_counter=self._rows.auto_counter)
        self._metadata.commit(change, sync_log=self._leader.sync_log if sync_log else None)
        new_blocks.keep()

    def _install(self, make: Callable[[View], View]) -> None:
        """Switch to the view that matches the superblock just written. An error fails the tablet."""
        try:
            self._rows.swap(make)
        except BaseException as error:
            self._rows.fail(f"cannot use the stores that were just recorded in the superblock: {error}")
            raise

    def _edit(self, rowsets: Sequence[FlushedRowSet], make: Callable[[FlushedRowSet, BlockTransaction], RowSetEdit], *,
              flushed_memory: bool = False) -> None:
        """Replace some files of each rowset. The caller holds their locks, and `rowsets` keeps the old files alive."""
        self.orphans.protect(rowsets)
        with self._new_blocks(lambda outputs: outputs) as new_blocks:
            change = SuperblockChange(edit={flushed.id: make(flushed, new_blocks.transaction) for flushed in rowsets})
            new_blocks.commit()
            messages = {message.id: message for message in apply_change(self._metadata.message, change).rowsets}
            # A part of a message would keep all of it in memory.
            edited = tuple(with_files(flushed, copy.deepcopy(messages[flushed.id]), flushed_memory=flushed_memory)
                           for flushed in rowsets)
            self._record(change, new_blocks, sync_log=flushed_memory)
        self._install(lambda view: view.with_rowsets(edited))


def _flush_batches(rowsets: Sequence[FlushedRowSet]) -> list[list[int]]:
    """Divide the rowsets with unflushed deltas into batches by the size of those, and return their ids."""
    batches: list[list[int]] = []
    room_bytes = -1
    for flushed in rowsets:
        if flushed.flushing_dms_id is None and not flushed.disk.memory.change_count:
            continue
        stores = (flushed.disk.flushing, flushed.disk.memory)
        size_bytes = sum(store.memory_bytes for store in stores if store is not None and store.change_count)
        if size_bytes > room_bytes or len(batches[-1]) == FLUSH_BATCH_STORES_MAX:
            batches.append([])
            room_bytes = FLUSH_BATCH_BYTES_MAX
        batches[-1].append(flushed.id)
        room_bytes -= size_bytes
    return batches
