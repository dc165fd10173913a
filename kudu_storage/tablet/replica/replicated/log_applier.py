"""Applies the committed operations of a replica's log to its rows in order, and queues their COMMITs.

- No Python runs for a batch that is in the log cache (log_applier.pyx). Rows are applied without the GIL.
- A schema change waits for flushes and compactions, and then flushes the in-memory rows, because a follower cannot
  choose a moment at which its MemRowSet is empty.
- A late write (log_follower.pyx) waits in the same way. A flush treats everything below the newest timestamp as
  applied, and would lose it.

Not thread-safe. After an error, nothing more may be applied.
"""
import threading
from typing import Any, Final

from kudu_storage._native.tablet import Applied, LogApplierBase, LogFollower, LoggedWrites, WriteResults
from kudu_storage._native.wal import look
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import Collected
from kudu_storage.tablet.maintenance.operations import Maintenance
from kudu_storage.tablet.replica.replicated.log_retention import KeptLog
from kudu_storage.tablet.stores.metadata import SchemaChange
from kudu_storage.tablet.writes.log_messages import ALTER_SCHEMA, alter_commit, outdated_alter_commit
from kudu_storage.wal.log_batches import entry_bytes
from kudu_storage.wal.tools.entries import COMMIT

_ALL: Final = 1 << 62


class LogApplier(LogApplierBase):
    """Applies the committed operations of one replica.

    Args:
        version: The schema version after the last applied operation, according to the log. The superblock's may be
            higher.
        lost_until: The newest timestamp in the rowsets, if the log has lost the COMMITs up to it; otherwise 0.
        history_seconds: The history retention of tables that have no setting of their own.
        has_own_history: Whether this table has such a setting.
    """

    def __init__(self, kept: KeptLog, maintenance: Maintenance, results: WriteResults, *, version: int, lost_until: int,
                 history_seconds: int, has_own_history: bool) -> None:
        super().__init__(kept, lost_until)
        self._maintenance = maintenance
        self._results = results
        self._version = version
        self._history_lock = threading.Lock()       # guards the next two; never held while waiting
        self._history_seconds = history_seconds
        self._has_own_history = has_own_history
        self._follower = self._new_follower()

    def set_default_history(self, seconds: int) -> None:
        """Change how long history is kept unless the table has a setting of its own. Any thread may call it."""
        with self._history_lock:
            self._history_seconds = seconds
            if not self._has_own_history:
                self._rows.keep_history(seconds)

    def apply_alone(self, last: int) -> list[Applied]:
        """Apply the operation at which apply() stopped. This may wait for a running compaction."""
        rows = self._rows
        part = self._next_batches(last)[0]
        begin, end, _ = look(part, rows.applied_index + 1, last, 0)
        batch = pb.LogEntryBatchPB.FromString(bytes(memoryview(part)[begin:end]))
        if batch.entry[0].replicate.op_type == ALTER_SCHEMA:
            return [self._alter(batch.entry[0].replicate)]
        with self._maintenance.alone(), rows.applying:
            return [self._apply(part, last, 0)]

    def close(self) -> None:
        """Release the stores that rows were applied to."""
        self._follower = None

    def _read(self, first: int, last: int, max_bytes: int) -> list[Any]:
        """Read batches that are not in the log cache from the log. Raises Collected."""
        parts = [part for part in self._kept.log.read_batches(first, last, max_bytes) if look(part, first, last, 0)[2]]
        if not parts:
            raise Collected(f"cannot apply operation {first}: it is not in the log", path=self._kept.log.path)
        return parts

    def _alter(self, operation: Any) -> Applied:
        rows, op_id = self._rows, OpId(operation.id.term, operation.id.index)
        change = SchemaChange.of_request(operation.alter_schema_request)
        if change.version <= self._version:
            commit = outdated_alter_commit(op_id, change.version, self._version)
        else:
            commit, self._version = alter_commit(op_id), change.version
            self._kept.note_alteration(op_id.index, change.version)
            if change.version > rows.view.schema_version:       # else a crash came between superblock and COMMIT
                self._change_schema(change)
            self._kept.log.set_schema(change.schema, change.version)
        entry = entry_bytes(COMMIT, commit)
        with rows.applying:
            self._commit(entry)
            rows.note_applied(operation.timestamp, op_id.index)
        return Applied(op_id.index, operation.timestamp, entry, operation.timestamp, False, [(*op_id, [None])])

    def _change_schema(self, change: SchemaChange) -> None:
        self._maintenance.apply_alteration(change)
        self._follower = self._new_follower()
        if change.extra_config is not None:
            with self._history_lock:
                self._has_own_history = has_own = change.extra_config.HasField("history_max_age_sec")
                self._rows.keep_history(change.extra_config.history_max_age_sec if has_own else self._history_seconds)

    def _new_follower(self) -> LogFollower:
        limits = self._rows.limits
        return LogFollower(LoggedWrites(self._rows.applier, found_until=_ALL if self._lost_until else 0,
                                        cell_bytes_max=limits.cell_bytes, key_bytes_max=limits.key_bytes),
                           self._results)
