"""Reads the row operations of a tablet's log by key, also those that follow a gap. Read-only.

Replay stops at a gap, and needs the keys of the rowsets. This needs neither, and holds the operations in memory.
"""
from collections import defaultdict
from collections.abc import Callable, Iterator

from kudu_storage._native.tablet import cell_value
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, Unsupported
from kudu_storage.fs.superblock import Superblock
from kudu_storage.recovery.repair.salvage.rows import Cells, Write
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import RowOp, RowOperation
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.fill.histories import OpHistory
from kudu_storage.wal.fill.plan import FillPlan
from kudu_storage.wal.fill.runs import UNLIMITED, Run, batches
from kudu_storage.wal.tools.entries import (
    ALTER_SCHEMA_OP,
    COMMIT,
    REPLICATE,
    WRITE_OP,
    SchemaCache,
    alter_failed,
    decode_write_of,
    parse_entry_batch,
    schema_of_alter,
)


class LogWrites:
    """The writes that the rowsets lack, and the flushed ones to the keys that `is_corrupt` selects.

    Attributes:
        by_key: The writes to each encoded key, in order.
        unusable: The indexes of the operations whose rows cannot be decoded.
        timestamp, auto_counter, memrowset_id, rowset_id: The highest of each that the operations have.
        delta_store_ids: Likewise, for each rowset.
    """

    def __init__(self, plan: FillPlan, superblock: Superblock, is_corrupt: Callable[[bytes], bool], *,
                 include_pending: bool, is_outdated: bool) -> None:
        self.by_key: defaultdict[bytes, list[Write]] = defaultdict(list)
        self.unusable: list[int] = []
        self.timestamp = self.auto_counter = 0
        self.memrowset_id = self.rowset_id = -1
        self.delta_store_ids: defaultdict[int, int] = defaultdict(int)
        self._superblock, self._is_corrupt, self._clients = superblock, is_corrupt, SchemaCache()
        self._durable = {rowset.id: rowset.last_durable_dms_id for rowset in superblock.rowsets}
        self._memrowsets: dict[bytes, int] = {}     # the one that each key was last written to
        # The log has all writes to the MemRowSets after this one.
        self._begun_after = UNLIMITED if is_outdated else superblock.last_durable_mrs_id
        commits = {(entry.commit.commited_op_id.term, entry.commit.commited_op_id.index):
                   entry.commit.SerializeToString() for run in plan.readable_runs
                   for entry in _entries(run, run.start, run.summary.end) if entry.type == COMMIT}
        for stored in commits.values():
            self._note_stores(pb.CommitMsg.FromString(stored))
        schema, last = superblock.schema, None
        for run, message in _operations(plan.readable):
            if last != message.id.index - 1:        # The missing operations may have changed the schema.
                schema = Schema.from_pb(run.file.header.schema)
            last, found = message.id.index, commits.get((message.id.term, message.id.index))
            if found is None and not include_pending:
                continue
            commit, self.timestamp = pb.CommitMsg.FromString(found or b""), max(self.timestamp, message.timestamp)
            if message.op_type == ALTER_SCHEMA_OP and not alter_failed(commit):
                schema = schema_of_alter(message)
            elif message.op_type == WRITE_OP:
                try:
                    self._add_write(message.write_request, commit, schema)
                except (CorruptionError, Unsupported):
                    self.unusable.append(last)

    def _note_stores(self, commit: pb.CommitMsg) -> None:
        for store in (store for result in commit.result.ops for store in result.mutated_stores):
            if store.HasField("rs_id"):
                self.rowset_id = max(self.rowset_id, store.rs_id)
                self.delta_store_ids[store.rs_id] = max(self.delta_store_ids[store.rs_id], store.dms_id)
            else:
                self.memrowset_id = max(self.memrowset_id, store.mrs_id)
                self._begun_after = min(self._begun_after, store.mrs_id + 1)    # The next may begin during its flush.

    def _add_write(self, request: pb.WriteRequestPB, commit: pb.CommitMsg, schema: Schema) -> None:
        if request.HasField("txn_id"):
            raise Unsupported("the write belongs to a multi-row transaction")
        operations, schema = decode_write_of(request, [schema, self._superblock.schema], self._clients)
        if request.HasField("auto_incrementing_column"):
            self.auto_counter = max(self.auto_counter, request.auto_incrementing_column.auto_incrementing_counter
                                    + sum(operation.op.is_insert for operation in operations))
        for operation, result in zip(operations, commit.result.ops or [None] * len(operations), strict=False):
            if operation.failure is None if result is None else result.skip_on_replay or result.mutated_stores:
                self._add_row(operation, result, schema)

    def _add_row(self, operation: RowOperation, result: pb.OperationResultPB | None, schema: Schema) -> None:
        if result is not None and result.HasField("failed_status"):
            return
        op, stores, key_count = operation.op, [] if result is None else result.mutated_stores, schema.key_column_count
        key = encode_key(schema, [operation.cells[position] or b"" for position in range(key_count)], bytes_max=None)
        is_flushed = result is not None and all(map(self._is_flushed, stores))
        if is_flushed and key not in self.by_key and not self._is_corrupt(key):
            return
        memrowset_id = next((store.mrs_id for store in stores if not store.HasField("rs_id")), -1)
        if op.is_upsert and memrowset_id > max(self._begun_after, self._memrowsets.get(key, -1)):
            op = RowOp.INSERT       # The first write to a MemRowSet has made the row.
        self._memrowsets[key] = memrowset_id
        final = {column.id: column for column in self._superblock.schema}
        defaults = {column.id: cell_value(column, column.read_default) for column in final.values() if op.is_insert}
        given: Cells = {}
        for position, cell in operation.cells.items():
            if (column := final.get(schema.columns[position].id)) is not None:
                cells = given if position < key_count or position in operation.isset else defaults
                cells[column.id] = cell_value(column, cell)
        # A COMMIT that a Kudu server has rewritten does not tell an ignored operation from a flushed one.
        has_succeeded = bool(stores) or (result is not None and op < RowOp.INSERT_IGNORE)
        self.by_key[key].append(Write(op, given, defaults, has_succeeded, is_flushed))

    def _is_flushed(self, store: pb.MemStoreTargetPB) -> bool:
        if store.HasField("rs_id"):     # A rowset that is not listed was compacted, unless it is later than them all.
            return store.dms_id <= self._durable[store.rs_id] if store.rs_id in self._durable \
                else store.rs_id < max(self._durable, default=0)
        return store.mrs_id <= self._superblock.last_durable_mrs_id


def last_schema(history: OpHistory) -> tuple[Schema, int]:
    """Return the schema at the end of a log, and its version. Raises CorruptionError."""
    found = [(one.run.file.header.schema_version, one.run.file.header.schema) for one in history.ranges[-1:]]
    altering = OpHistory(one for one in history.ranges if one.alters_schema())
    found += [(request.schema_version, request.schema) for _, message in _operations(altering)
              if (request := message.alter_schema_request).HasField("schema")]
    version, schema = max(reversed(found), key=lambda pair: pair[0])
    return Schema.from_pb(schema), version


def _operations(history: OpHistory) -> Iterator[tuple[Run, pb.ReplicateMsg]]:
    for one in history.ranges:
        for entry in _entries(one.run, one.span.start, one.span.end):
            opid = entry.replicate.id
            if entry.type == REPLICATE and opid.term == one.term and one.first <= opid.index <= one.last:
                yield one.run, entry.replicate


def _entries(run: Run, start: int, end: int) -> Iterator[pb.LogEntryPB]:
    for _, data in batches(run.file, start, end):
        if (batch := parse_entry_batch(data)) is not None:
            yield from batch.entry
