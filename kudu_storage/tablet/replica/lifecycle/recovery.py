"""Tablet bootstrap after log replay: build the tablet's stores and apply the operations that have no COMMIT."""
import contextlib
import os
from collections.abc import Callable, Iterator, Sequence

from kudu_storage._native.base import Disk, system_us
from kudu_storage._native.tablet import LoggedWrites
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import Unsupported
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.bootstrap.recovered_rows import PendingOperation, RecoveredRows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import (
    age_of_history,
    history_of,
    is_flushed,
    named_stores,
    newest_flushed,
)
from kudu_storage.tablet.bootstrap.superblock_age import require_current_superblock
from kudu_storage.tablet.stores.auto_increment import flushed_counter
from kudu_storage.tablet.stores.flushed import with_store
from kudu_storage.tablet.stores.history import HistoryAge, KeptHistory, mark_by_age
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.lineage import Lineage
from kudu_storage.tablet.stores.metadata import SchemaChange, SuperblockChange, TabletMetadata
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.superblock_extras import stored_history_mark, stored_term_starts
from kudu_storage.tablet.stores.view import MemStore, View
from kudu_storage.tablet.writes.log_messages import alter_commit, alter_schema, no_op_commit, outdated_alter_commit
from kudu_storage.wal.log import BaseLog

_log = get_logger(__name__)


# Ties an open tablet's superblocks to its log, so that replay can tell an older one (superblock_age.py).
class TabletLogLink:
    """Implements metadata.LogLink. `superblock` is the one on which bootstrap has succeeded. Raises DiskError."""

    def __init__(self, rows: TabletRows, superblock: pb.TabletSuperBlockPB, log_directory: str, disk: Disk) -> None:
        self._rows, self._disk = rows, disk
        self._file = generation_file(log_directory)
        logged, own = Generation.of_file(self._file), Generation.of_superblock(superblock)
        if logged.number > own.number or logged.is_after(superblock):
            self._file.write(own.number, disk, details=own.stores)      # The log had all that this superblock lacks.
        elif own.number and logged != own:
            self.note_durable(superblock)

    def needed_from(self, superblock: pb.TabletSuperBlockPB) -> int:
        end = self._rows.applied_index + 1      # First, so that the view's stores have all operations below it.
        return min([end, *filter(None, _first_unflushed_indexes(self._rows.view, superblock))])

    def note_durable(self, superblock: pb.TabletSuperBlockPB) -> None:
        generation = Generation.of_superblock(superblock)
        with contextlib.suppress(OSError):      # An earlier generation is harmless.
            self._file.write(generation.number, self._disk, sync=False, details=generation.stores)


def _first_unflushed_indexes(view: View, superblock: pb.TabletSuperBlockPB) -> Iterator[int | None]:
    """Yield the lowest index in each store of the view that the superblock does not record as flushed."""
    durable = {rowset.id: rowset.last_durable_dms_id for rowset in superblock.rowsets}
    for memory in view.memory:
        if memory.id > superblock.last_durable_mrs_id:
            yield memory.rows.min_log_index
    for flushed in view.flushed:
        for changes, dms_id in ((flushed.disk.flushing, flushed.flushing_dms_id),
                                (flushed.disk.memory, flushed.store.dms_id)):
            if changes is not None and dms_id is not None and dms_id > durable.get(flushed.id, dms_id):
                yield changes.min_log_index
    for store in (*(view.outputs.of_memory or ()), *view.outputs.of_rowsets):
        yield store.memory.min_log_index


NO_OP, WRITE_OP, ALTER_SCHEMA_OP, CHANGE_CONFIG_OP = 1, 3, 4, 5


def rows_of(superblock: Superblock, recovered: RecoveredRows, metadata: TabletMetadata, log: BaseLog, *,
            history_seconds: int | None, limits: RowLimits | None, is_numbered: bool = False,
            clock: Callable[[], int] = system_us) -> TabletRows:
    """Build the tablet's rows from the replayed state. Operations without a COMMIT are not applied yet.

    The MemRowSet is not shared yet, so no other thread may read it. `history_seconds` is the value given when the
    tablet was opened.
    """
    first_index = log.first_index
    dms_ids = list(recovered.delta_store_ids)
    if recovered.rowset_id >= 0 and all(rowset != recovered.rowset_id for rowset, _ in dms_ids):
        dms_ids.append((recovered.rowset_id, 0))
    for problem in (p for p in recovered.report.problems if p.kind == "lost_tail"):
        _log.warning("tablet %s: %s", superblock.tablet_id, problem)
    metadata.note_log_ids(mrs_ids=[recovered.memrowset_id], dms_ids=dms_ids)
    metadata.note_column_ids([recovered.column_id])
    metadata.note_column_ids(       # The deltas of dropped columns stay until a merge.
        column_id for rowset in recovered.rowsets for file in (*rowset.undo_files, *rowset.redo_files)
        if file.stats is not None for column_id in file.stats.update_counts)
    flushed = [with_store(rowset, metadata.take_delta_store_id(rowset.id)) for rowset in recovered.rowsets]
    view = View(recovered.layout, recovered.schema_version,
                (MemStore(recovered.rows, metadata.take_mem_rowset_id()),)).with_rowsets(tuple(flushed))
    newest = newest_flushed(recovered.rowsets)    # The clock must not fall behind a flushed row.
    applied = max(recovered.applied_timestamp, newest)
    flushed_before = is_flushed(superblock)
    history = _history_of(superblock, recovered, applied, age_of_history(superblock, history_seconds), metadata.path,
                          clock())
    rows = TabletRows(
        superblock.tablet_id, view, applied=applied,
        applied_index=max(recovered.applied.index if recovered.applied else 0, first_index - 1, 0),
        needs_log_from=None if flushed_before else max(first_index, 1), limits=limits, history=history,
        history_seconds=history.age.to_drop_by, is_numbered=is_numbered, clock=clock,
        lineage=Lineage(stored_term_starts(superblock.message), log),
        auto_counter=max(recovered.auto_counter,
                         flushed_counter(superblock.message, superblock.schema, recovered.rowsets)))
    metadata.history_source = rows.history_to_store
    metadata.log_link = TabletLogLink(rows, metadata.message, log.path, metadata.disk)
    if recovered.transactions:      # before a flush or log GC can remove the only record of an outcome
        metadata.commit(SuperblockChange(transactions=recovered.transactions))
    return rows


def _history_of(superblock: Superblock, recovered: RecoveredRows, applied: int, age: HistoryAge, path: str,
                now_us: int) -> KeptHistory:
    """Return the history mark: now minus the history age, as on a server, or what the files imply without an age.

    The clock may have gone back since history was dropped. So "now" is at least the time of the newest operation, and
    the superblock's modification time. The age may have been raised too, which only the recorded mark shows.
    """
    now = max(now_us, os.stat(path).st_mtime_ns // 1000, to_micros(applied))
    if age.seconds is None:
        found = history_of(superblock, recovered.rowsets, max(applied, recovered.last_timestamp), age=age,
                           until_micros=now, highest_rowset_id=recovered.rowset_id)
    else:
        found = KeptHistory(mark_by_age(age.seconds, now) if is_flushed(superblock) else 0, age).at_least(
            stored_history_mark(superblock.message))
    return found._replace(mark=min(found.mark, applied + 1))


# -- operations without COMMIT -----------------------------------------------------------------------------------------
def lacks_alteration(superblock: Superblock, recovered: RecoveredRows) -> bool:
    """Return whether the superblock has a schema that the log does not reach, because the log has lost its end."""
    version = superblock.schema_version
    return version > recovered.replayed_version and not any(
        (change := schema_change_of(one)) is not None and change.version >= version for one in recovered.pending)


def log_lost_alteration(superblock: Superblock, recovered: RecoveredRows, log: BaseLog, term: int) -> None:
    """Append the superblock's schema as a pending ALTER, or new writes would be replayed with the old columns.

    Only a replica without peers may do so, and it must then replay its log again.
    """
    timestamp = max(recovered.last_timestamp, newest_flushed(recovered.rowsets)) + 1
    log.append_replicate(alter_schema(superblock.tablet_id, SchemaChange(superblock.schema, superblock.schema_version),
                                      OpId(term, log.last.index + 1), timestamp)).wait()


def apply_pending(rows: TabletRows, pending: Sequence[PendingOperation], version: int, superblock: Superblock,
                  metadata: TabletMetadata, log_commit: Callable[[bytes], object], **how: int) -> int:
    """Apply operations that are known to be committed, before the rows are shared. Returns the resulting schema
    version.

    `version` is the schema version before them, according to the log. `how` is passed to LoggedWrites.
    """
    writes: LoggedWrites | None = None      # to the columns as they are
    named = named_stores(superblock)
    for operation in pending:
        op_id = OpId(operation.term, operation.index)
        change = schema_change_of(operation)
        commit: bytes | None = None
        if change is not None:
            commit = _alter_pending(rows, op_id, change, version, metadata)
            version = max(version, change.version)
            writes = None
        elif operation.op_type == WRITE_OP:
            if writes is None:
                writes = LoggedWrites(rows.applier, named, **how)
            commit = writes.apply_request(operation.request or b"", *op_id, operation.timestamp, operation.result)
            require_current_superblock(named, metadata.path)
        elif operation.op_type in (NO_OP, CHANGE_CONFIG_OP):
            commit = no_op_commit(op_id, operation.op_type)
        elif operation.op_type != ALTER_SCHEMA_OP:
            raise Unsupported(f"operation {op_id} has type {operation.op_type} and belongs to a multi-row transaction, "
                              "which is not supported")
        if operation.result is None and commit is not None:
            log_commit(commit)
        rows.note_applied(operation.timestamp, operation.index)
    return version


def schema_change_of(operation: PendingOperation) -> SchemaChange | None:
    """Return the operation's schema change, or None if it is not one or it failed. Raises BadFormat, Unsupported."""
    if operation.op_type != ALTER_SCHEMA_OP:
        return None
    if operation.result:
        result = pb.TxResultPB.FromString(operation.result)
        if any(row.HasField("failed_status") for row in result.ops):
            return None
    request = pb.AlterSchemaRequestPB.FromString(operation.request or b"")
    return SchemaChange.of_request(request)


def _alter_pending(rows: TabletRows, op_id: OpId, change: SchemaChange, version: int,
                   metadata: TabletMetadata) -> bytes:
    """`version`: of the schema at its place in the log, which the superblock's may be ahead of (tablet.cc)."""
    if change.version <= version:
        return outdated_alter_commit(op_id, change.version, version)
    metadata.note_column_ids(column.id or 0 for column in change.schema)
    if change.version > rows.view.schema_version:
        if change.version > metadata.message.schema_version:
            metadata.commit(SuperblockChange(schema=change))
        rows.apply_logged_alteration(change)
    return alter_commit(op_id)
