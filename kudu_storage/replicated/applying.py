"""Committed operations of a replica's log, applied to its rows in order, and their COMMITs queued.

 P1  Python runs for a batch of the log, not for an operation. Rows are applied without the GIL.
 P2  A schema change waits for flushes and compactions, and flushes the rows in memory: a follower cannot choose the
     moment at which its MemRowSet is empty.
 P3  So waits a late write (F4 of log_follower.pxd). A flush takes all below the newest timestamp for applied, and would
     lose it.
One thread at a time. After an error nothing more may be applied.
"""
from __future__ import annotations

from typing import Any, Final

from kudu_storage._native.applying.log_follower import Applied, LogFollower
from kudu_storage._native.applying.logged_writes import LoggedWrites
from kudu_storage._native.applying.write_results import WriteResults
from kudu_storage._native.wal.operations import look
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected
from kudu_storage.protos import message_class
from kudu_storage.replicated.kept_log import KeptLog
from kudu_storage.tablet.log_messages import ALTER_SCHEMA, alter_commit, outdated_alter_commit
from kudu_storage.tablet.maintenance import Maintenance
from kudu_storage.tablet.metadata import SchemaChange
from kudu_storage.wal.entries import COMMIT
from kudu_storage.wal.log_batches import entry_bytes

# So much is applied before the thread is free for another tablet, and the answers leave.
TURN_BYTES: Final = 1 * MIB
# A batch up to this size is applied in less time than it takes to wake another thread and hear from it.
SHORT_BYTES_MAX: Final = 8 * KIB
_ALL: Final = 1 << 62


class LogApplier:
    """Args:
        version: of the schema behind the last operation applied, by the log. The superblock's may be ahead.
        lost_until: the newest timestamp in the rowsets, if the log has lost the COMMITs up to there; else 0.
        auto_counter: the highest number in the auto-incrementing column.
        history_seconds: of tables that have no setting of their own.
    """

    def __init__(self, kept: KeptLog, maintenance: Maintenance, results: WriteResults, *, version: int, lost_until: int,
                 auto_counter: int, history_seconds: int) -> None:
        self.applied_bytes = 0          # of batches, since the tablet was opened
        self._kept = kept
        self._rows = kept.rows
        self._cached = kept.log.writer.cached
        self._maintenance = maintenance
        self._results = results
        self._version = version
        self._lost_until = lost_until
        self._auto_counter = auto_counter
        self._history_seconds = history_seconds
        self._follower = self._new_follower()
        self._cached(0)                 # the cache keeps little until a reader has asked

    @property
    def auto_counter(self) -> int:
        """The last number that an operation which is applied gave to a row."""
        return max(self._auto_counter, self._rows.applier.auto_counter)

    def apply_short(self, last: int) -> Applied | None:
        """The next batch, up to `last`, if that takes microseconds: no file is read, no lock waited for. Else None."""
        rows = self._rows
        part = self._cached(rows.applied_index + 1, unwritten=True)
        if part is None or len(memoryview(part)) > SHORT_BYTES_MAX or not rows.applying.acquire(False):
            return None
        try:
            view = rows.view
            return None if view.flushed or len(view.memory) > 1 else self._apply(part, last, rows.applied_timestamp)
        finally:
            rows.applying.release()

    def apply(self, last: int) -> list[Applied]:
        """About TURN_BYTES of the operations up to `last`. Where the last result is `stopped`, apply_alone() goes on.
        """
        rows, done = self._rows, list[Applied]()
        enough = self.applied_bytes + TURN_BYTES
        while rows.applied_index < last and self.applied_bytes < enough:
            for part in self._next_batches(last):
                with rows.applying:
                    done.append(self._apply(part, last, rows.applied_timestamp))
                if done[-1].stopped:
                    return done
        return done

    def apply_alone(self, last: int) -> list[Applied]:
        """What apply() stopped before. It may wait as long as a compaction takes."""
        rows = self._rows
        part = self._next_batches(last)[0]
        begin, end, _ = look(part, rows.applied_index + 1, last, 0)
        batch: Any = message_class("kudu.log.LogEntryBatchPB").FromString(bytes(memoryview(part)[begin:end]))
        if batch.entry[0].replicate.op_type == ALTER_SCHEMA:
            return [self._alter(batch.entry[0].replicate)]
        with self._maintenance.alone(), rows.applying:
            return [self._apply(part, last, 0)]

    def close(self) -> None:
        """Let go of the stores that rows were applied to."""
        del self._follower

    def _next_batches(self, last: int) -> list[Any]:
        first = self._rows.applied_index + 1
        part = self._cached(first, unwritten=True)
        if part is not None:
            return [part]
        parts = [part for part in self._kept.log.read_batches(first, last, TURN_BYTES) if look(part, first, last, 0)[2]]
        if not parts:
            raise Collected(f"operation {first} is to be applied and not in the log", path=self._kept.log.path)
        return parts

    def _apply(self, part: Any, last: int, newest: int) -> Applied:
        """Under rows.applying."""
        rows = self._rows
        rows.require_usable()
        try:
            applied = self._follower.apply(part, rows.applied_index + 1, last, newest)
            if applied.commits:
                self._kept.commit(applied.commits)
        except Exception as error:
            self._kept.note_failure(error)      # a flush that runs must not record rows that have no COMMIT
            raise
        rows.note_applied(applied.timestamp, applied.last)
        self.applied_bytes += len(memoryview(part))
        if 0 < self._lost_until <= applied.ordered:
            self._lost_until = 0
            self._follower = self._new_follower()
        return applied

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
            self._kept.commit(entry)
            rows.note_applied(operation.timestamp, op_id.index)
        return Applied(op_id.index, operation.timestamp, entry, operation.timestamp, False, [(*op_id, [None])])

    def _change_schema(self, change: SchemaChange) -> None:
        self._auto_counter = self.auto_counter      # the rows get another applier
        self._maintenance.apply_alteration(change)
        self._follower = self._new_follower()
        if change.extra_config is not None:
            has_own = change.extra_config.HasField("history_max_age_sec")
            self._rows.keep_history(change.extra_config.history_max_age_sec if has_own else self._history_seconds)

    def _new_follower(self) -> LogFollower:
        limits = self._rows.limits
        return LogFollower(LoggedWrites(self._rows.applier, found_until=_ALL if self._lost_until else 0,
                                        cell_bytes_max=limits.cell_bytes, key_bytes_max=limits.key_bytes),
                           self._results)
