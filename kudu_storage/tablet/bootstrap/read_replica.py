"""Replays a replica's log, alone or on top of its rowsets. The completeness check and the shown rows build on the
result.

- What is applied is a prefix of the log. After the first untrusted entry, entries are only counted.
- With the data directories, the rows are the flushed ones plus the log's later changes. If the log cannot be trusted to
  its end, they are shown as of the last operation before the problem, so no row is newer than the others. If a flushed
  store is corrupt, no row is shown.
- A log that merely ends early, as after a power loss, is trusted. The rows are those that a starting server has.
"""
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from kudu_storage._native.stores import MemRowSet
from kudu_storage._native.tablet import LiveRows, Replayer, RowStores
from kudu_storage._native.wal import BatchChunk
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros
from kudu_storage.common.limits import PENDING_BYTES_MAX
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import enum_name
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.log.driver import ReplayDriver
from kudu_storage.tablet.bootstrap.log.found import FoundLog
from kudu_storage.tablet.bootstrap.log.log_reader import Observe, Progress, SegmentOps, read_log
from kudu_storage.tablet.bootstrap.log.operation_types import CHANGE_CONFIG_OP
from kudu_storage.tablet.bootstrap.log.schemas import LogSchemas, begin_schemas
from kudu_storage.tablet.bootstrap.log.transactions import Transactions
from kudu_storage.tablet.bootstrap.lost_tail import has_lost_commits
from kudu_storage.tablet.bootstrap.metadata import ReplicaMetadata
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.tablet.bootstrap.rowsets_on_disk import named_stores, newest_flushed
from kudu_storage.tablet.stores.history import moment_text
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.segment_writers import is_of_sole_voter
lazy from kudu_storage.tablet.bootstrap.spill import Spill
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
lazy from kudu_storage.tablet.stores.flushed import note_deaths, store_to_replay


class ReadReplica(NamedTuple):
    """A replica after its log was read. Operations with a COMMIT are applied in order; the others wait.

    `rowsets` are the flushed rowsets in the superblock's order, or None if the rows come from the log alone. `live`
    tells which of their rows are live. With a `spill`, their changes are in its copies of them (spill.py).
    """

    superblock: Superblock | None
    log: FoundLog
    driver: ReplayDriver
    rows: MemRowSet
    rowsets: "Sequence[DiskRowSet] | None"
    live: Sequence[LiveRows]
    report: ReplayReport
    spill: "(Spill | None)"

    @property
    def rowsets_to_scan(self) -> Sequence[DiskRowSet] | None:
        """The rowsets that hold all rows and changes that `rows` lacks."""
        return (self.spill and self.spill.rowsets) or self.rowsets

    @property
    def replayer(self) -> Replayer:
        return self.driver.replayer

    @property
    def schemas(self) -> LogSchemas:
        return self.driver.schemas

    @property
    def clean_timestamp(self) -> int:
        """A hybrid time below all operations that are not applied yet, or 0 if none is applied.

        A COMMIT_WAIT write is ahead of the operations that follow it by at most the error of its leader's clock. A
        transaction that is committing may get any commit timestamp from that of its BEGIN_COMMIT on.
        """
        clean = max(self.replayer.ordered_timestamp, self.replayer.applied_timestamp - from_micros(AHEAD_US_MAX))
        return min([clean, *(began - 1 for began in self.driver.transactions.unfinished().values() if began)])

    def is_all_committed(self, metadata: ReplicaMetadata) -> bool:
        """Return whether the files prove that the operations without a COMMIT are committed.

        The metadata names the voters at the log's end, so the whole log must be intact, and they must not be changing.
        Without it, the last segment may say that a sole voter has written it.
        """
        is_sole_voter = metadata.is_sole_voter if metadata.consensus is not None \
            else any(is_of_sole_voter(segment.header) for segment in self.log.segments[-1:])
        return is_sole_voter and self.replayer.problem is None and not self.log.goes_on_unread \
            and all(op_type != CHANGE_CONFIG_OP for _, _, op_type, *_ in self.replayer.window.places())

    def finish(self, *, include_pending: bool) -> None:
        """Apply the waiting operations that have a COMMIT, or all of them, and complete the report. The log must still
        be open.
        """
        if include_pending and self.replayer.window.pending_count:
            _note_deaths(self.rowsets or (), self.live)       # no COMMIT tells where the rows are
        self.driver.finish(include_pending=include_pending)
        replayer, tally, report = self.replayer, self.replayer.tally, self.report
        counts = replayer.counts
        report.last_opid = str(OpId(*tally.last_opid)) if tally.last_opid else None
        report.applied_opid = str(OpId(*replayer.applied_opid)) if replayer.applied_opid else None
        report.applied_timestamp = replayer.applied_timestamp
        report.last_timestamp = tally.last_timestamp
        report.origin_timestamp = tally.first_timestamp if replayer.starts_at == 1 else 0
        report.clean_timestamp = self.clean_timestamp
        report.committed_index = tally.committed
        report.ops_by_type = {enum_name("kudu.consensus.OperationType", t): n for t, n in tally.ops_by_type.items()}
        report.pending = [str(OpId(term, index)) for term, index, _, committed, _, _ in replayer.window.places()
                          if not committed]
        # After a problem, the rows are those of the last operation that had a COMMIT.
        report.pending_applied = include_pending and bool(report.pending) and replayer.problem is None
        report.unfinished_transactions = {txn_id: "COMMIT_IN_PROGRESS" if began else "OPEN"
                                          for txn_id, began in self.driver.transactions.unfinished().items()}
        report.has_older_superblock = replayer.named.later_rowset_id >= 0
        report.replaced = counts["replaced"]
        report.row_operations = {n[5:]: counts[n] for n in counts if n.startswith("rows_")}
        report.memory_bytes = self.rows.memory_bytes + sum(r.memory.memory_bytes for r in self.rowsets_to_scan or ())
        report.content_bytes = self.rows.content_bytes
        report.segments, report.segment_ops = _by_sequence(report.segments, report.segment_ops)
        if self.superblock is None:
            report.table = self.schemas.table_name or report.table


def read_replica(log: FoundLog, superblock: Superblock | None, rowsets: Sequence[DiskRowSet] | None,
                 report: ReplayReport, *, with_blooms: bool = False, progress: Progress | None = None,
                 pending_bytes_max: int = PENDING_BYTES_MAX, observe: Observe | None = None,
                 until: int | None = None, spill: Spill | None = None) -> ReadReplica | None:
    """Read a log to its end. Returns None if there is not even an initial schema. Problems go to the report.

    Args:
        with_blooms: Whether operations without a COMMIT will be applied. Only those need bloom filters, because a
            COMMIT identifies the rowset that has the key.
        pending_bytes_max: The memory limit for waiting operations. Beyond it, they are read again from their segment.
        until: A hybrid time from which writes and schema changes are left out. The rowsets may hold later ones.
        spill: Takes the stores that outgrow the memory budget. Without it, they all stay in memory.
    """
    schemas = begin_schemas(log.segments, superblock, report.problems)
    if schemas is None:
        return None
    rows = MemRowSet()      # A spill has its own, which nothing else may keep in memory after a flush.
    (spill.rows if spill else rows).add_layout(schemas.layout)
    stores = []
    if rowsets:
        stores = [store_to_replay(rowset, with_bloom=with_blooms) for rowset in rowsets]
    live = [store.live for store in stores]
    replayer = Replayer(spill.rows if spill else rows, schemas.layout, named_stores(superblock),
                        pending_bytes_max=pending_bytes_max, until=until,
                        stores=None if rowsets is None else spill.take_over(rowsets, stores) if spill
                        else RowStores(stores), before_search=partial(_note_deaths, rowsets or (), live))
    if rowsets is not None:
        # A later change that is marked as flushed shows that the superblock is stale.
        replayer.named.flushed_until = newest_flushed(rowsets)
        if log.backup_index:
            replayer.named.backup_index = log.backup_index
    transactions = Transactions({} if superblock is None else superblock.message.txn_metadata,
                                has_rowsets=rowsets is not None, until=until)
    driver = ReplayDriver(replayer, schemas, transactions, log, report.problems)

    def after_chunk(chunk: BatchChunk) -> None:
        if observe is not None:
            observe(chunk)
        # A log that lacks its beginning must remember the rows that it knows to be deleted.
        if spill is not None and (rowsets is not None or replayer.starts_at == 1):
            spill.keep_budget(replayer, schemas.layout)

    if log.begins_unread and rowsets is not None:
        replayer.stop()         # Changes after a gap would make some rows newer than the others.
    for segment in read_log(driver, log, progress, after_chunk):
        report.segments.append(segment.report)
        report.segment_ops.append(segment.ops)
    read = ReadReplica(superblock, log, driver, spill.rows if spill else rows, rowsets, live, report, spill)
    if rowsets is not None:
        if log.goes_on_unread:
            replayer.stop()     # The rows are shown as of the last operation that was read.
        replayer.has_lost_commits = superblock is not None and has_lost_commits(replayer, superblock, rowsets)
        if replayer.has_lost_commits:
            _check_reaches_rowsets(read, newest_flushed(rowsets))
    return read


def _note_deaths(rowsets: Sequence[DiskRowSet], live: Sequence[LiveRows]) -> None:
    """Mark the rows that are deleted in the rowsets' files, which only a search in all stores needs to know."""
    for rowset, rows in zip(rowsets, live, strict=True):
        note_deaths(rowset, rows)


def _check_reaches_rowsets(read: ReadReplica, flushed: int) -> None:
    """Report a problem if the log ends before the newest flushed operation.

    A server writes the log up to a store's last operation before it records the store as flushed, but syncs it only if
    configured to. So a power loss can cut the log's end and keep what was flushed from it. The rows are then those that
    a restarted server would serve. If segments are unreadable or untrustworthy, the rows stay as they were.
    """
    last = read.replayer.tally.last_timestamp
    if 0 < last < flushed:
        kind = "missing_operations" if read.replayer.problem else "lost_tail"
        read.report.problems.append(Problem(
            kind, read.log.segments[-1].sequence, None,
            f"the log ends at timestamp {last}{moment_text(last)}, but a flushed store holds an operation of "
            f"{flushed}{moment_text(flushed)}: later operations that were not flushed are lost",
            "restore the log's last segment, or use another replica of the tablet"))


def _by_sequence(segments: list[SegmentReport], ops: list[SegmentOps | None]) \
        -> tuple[list[SegmentReport], list[SegmentOps | None]]:
    order = sorted(range(len(segments)), key=lambda i: (segments[i].sequence is None, segments[i].sequence or 0))
    return [segments[i] for i in order], [ops[i] for i in order]
