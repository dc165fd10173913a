"""Recovers a tablet's rows from its files and log, for a program that goes on to use them.

The effects of a crash or power loss are handled as a server handles them. Any other problem is raised.
"""
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kudu_storage._native.rows import RowLayout
from kudu_storage._native.stores import BlockCache, MemRowSet
from kudu_storage.common.opid import OpId
from kudu_storage.errors import InternalError, MissingOperations, Unsupported
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.superblock import Superblock
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.bootstrap.completeness import check_completeness
from kudu_storage.tablet.bootstrap.log.found import find_log
from kudu_storage.tablet.bootstrap.log.log_reader import Observe
from kudu_storage.tablet.bootstrap.log.operation_types import PARTICIPANT_OP
from kudu_storage.tablet.bootstrap.metadata import ReplicaMetadata, begin_report, load_metadata
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica, read_replica
from kudu_storage.tablet.bootstrap.replayed_tablet import ReplayedTablet
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.tablet.bootstrap.rowsets_on_disk import is_flushed, newest_flushed, open_rowsets
from kudu_storage.tablet.bootstrap.shown_rows import layout_at_end, shown_rows
from kudu_storage.tablet.bootstrap.superblock_age import require_current_superblock
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.wal.log_warnings import warn
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.tablet.bootstrap.log_replay import Replay
lazy from kudu_storage.tablet.bootstrap.spill import Spill

_LEFT_BY_CRASHES: Final = ("torn_tail", "lost_tail")
# Each operation that waits is needed, and its log's queue was bounded.
_PENDING_BYTES_MAX: Final = 1 << 40


class PendingOperation(NamedTuple):
    """An operation that is in the log and not applied. `result` is the TxResultPB of its COMMIT, or None if it has
    none.
    """

    term: int
    index: int      # type: ignore[assignment]      # hides tuple.index
    op_type: int
    timestamp: int
    request: bytes | None
    result: bytes | None


@dataclass(frozen=True, slots=True)
class RecoveredRows:
    """Recovered rows that will be written to.

    `rows` has the inserts that the rowsets lack. `rowsets` are in the superblock's order, with their unflushed changes
    in their `memory`. With a `spill`, which only a rebuild has, its rowsets take their place (spill.py).
    """

    rows: MemRowSet
    rowsets: tuple[DiskRowSet, ...]
    layout: RowLayout
    schema_version: int
    pending: tuple[PendingOperation, ...]
    last_timestamp: int             # of the log's last operation; 0: it has none
    applied_timestamp: int          # the highest one applied; 0: none
    applied: OpId | None            # the last operation applied in turn
    replayed_version: int           # of the schema, by the log: the superblock's may be newer
    column_id: int                  # the highest that the log's schemas have; -1: none
    # The highest ids that a COMMIT names; -1: none. (rowset, delta store) of each recorded rowset.
    memrowset_id: int
    rowset_id: int
    delta_store_ids: tuple[tuple[int, int], ...]
    report: ReplayReport
    clean_timestamp: int = 0        # no operation after `applied` is at or below it
    auto_counter: int = 0           # the highest id of the auto-incrementing column that the applied operations show
    has_lost_commits: bool = False  # operations without a COMMIT may be in the rowsets (lost_tail.py)
    # The outcomes of multi-row transactions that the log shows and the superblock lacks, by id.
    transactions: "Mapping[int, pb.TxnMetadataPB]" = field(default_factory=dict)
    # What ALTERs have set, if the log has some that the superblock lacks.
    table_name: str | None = None
    extra_config: "(pb.TableExtraConfigPB | None)" = None
    spill: "(Spill | None)" = None


class RowsToRead(NamedTuple):
    """Recovered rows that are only read. `applied` and `newest` are their last operation and its timestamp, 0 if there
    is none.
    """

    tablet: ReplayedTablet
    applied: OpId
    newest: int
    report: ReplayReport


class SettledRows(NamedTuple):
    """Rows that begin a new tablet: whatever is not applied to them never will be. `tablet` reads `rows`.

    `schema` and `schema_version` are those at the end of the replay. The superblock's may be later. `first_timestamp`
    is that of the log's first operation.
    """

    rows: RecoveredRows
    tablet: ReplayedTablet
    superblock: Superblock | None
    schema: Schema
    schema_version: int
    first_timestamp: int


def recover_rows(files: TabletFiles, blocks: BlockManager | None, cache: BlockCache,
                 observe: Observe | None = None, *, pending_bytes_max: int = _PENDING_BYTES_MAX,
                 is_rewritten: bool = False, spill: Spill | None = None) -> RecoveredRows:
    """Rebuild a tablet's rows from its rowsets and the rest of its log, so that writing can continue.

    Beyond `pending_bytes_max`, pending operations other than ALTERs come without their requests. Only rows that are
    rewritten as a whole may come from a superblock that is older than the log, or have a `spill`.

    Raises the error of the first problem that intact, unmodified files cannot have, and Unsupported if a multi-row
    transaction is unfinished.
    """
    metadata = load_metadata(files, raises_disk_errors=True)
    report = begin_report(files, metadata)
    with find_log(files.log_dir) as log:
        report.take_log(log.passed_over, log.problems)
        read = read_replica(log, metadata.superblock, _open_rowsets(metadata.superblock, blocks, cache), report,
                            pending_bytes_max=pending_bytes_max, observe=observe, spill=spill)
        if read is not None:
            check_completeness(read)
    read = _sound(read, report, files)
    _require_finished_transactions(read, files)
    if not is_rewritten:
        require_current_superblock(read.replayer.named, str(files.superblock_path))
    if (layout := layout_at_end(read)) is not read.schemas.layout:
        read.rows.add_layout(layout)
    return _recovered(read, report, layout)


def _require_finished_transactions(read: ReadReplica, files: TabletFiles) -> None:
    """Raise Unsupported unless all transactions have ended. One that has not holds the tablet's lock and may commit."""
    causes = [f"multi-row transaction {txn_id} is unfinished" for txn_id in read.driver.transactions.unfinished()]
    causes += [f"operation {OpId(term, index)} of a multi-row transaction is pending"
               for term, index, op_type, *_ in read.replayer.window.places() if op_type == PARTICIPANT_OP]
    if causes:
        raise Unsupported(f"{causes[0]}, and only Apache Kudu can finish a transaction", path=str(files.wal_dir),
                          advice="run Kudu's servers until it has committed or aborted; kudu-storage replay reads the "
                                 "rows without it")


def settled_rows(files: TabletFiles, result: Replay, read: ReadReplica | None) -> SettledRows:
    """Return all rows of a replay, which needs no metadata and omits unfinished transactions. Raises as recover_rows().
    """
    report = result.report
    read = _sound(read, report, files, excused=("missing_metadata", "flushed_rowsets"))
    # A log that starts at operation 1 determines all rows, even those that a restart has marked as flushed.
    starts_at = read.replayer.starts_at
    if read.rowsets is None and starts_at != 1 and (read.superblock is None or is_flushed(read.superblock)):
        raise MissingOperations("the log does not go back to operation 1: "
                                + (f"it starts at index {starts_at}" if starts_at else "it has no operations"),
                                path=str(files.wal_dir), advice="add the earlier segments or the data directories, or "
                                                                "export the rows that can be read with `replay --out`")
    assert result.tablet is not None        # Otherwise the report has a problem.
    rows = _recovered(read, report, result.tablet.layout)
    newest = max(read.replayer.tally.last_timestamp, newest_flushed(rows.rowsets))
    if report.at is not None:       # The superblock may be of a later time.
        rows = replace(rows, table_name=read.schemas.table_name, extra_config=read.schemas.extra_config)
    return SettledRows(replace(rows, applied_timestamp=newest if report.at is None else min(newest, report.at)),
                       result.tablet, read.superblock, read.schemas.layout.schema, read.schemas.version,
                       read.replayer.tally.first_timestamp)


def no_rows(superblock: Superblock) -> RecoveredRows:
    """Return the empty rows of a replica that has had no operation yet, and so has no log."""
    rows, layout, version = MemRowSet(), RowLayout(superblock.schema), superblock.schema_version
    rows.add_layout(layout)
    return RecoveredRows(rows, (), layout, version, (), 0, 0, None, version, -1, -1, -1, (),
                         ReplayReport(tablet_id=superblock.tablet_id))


def _recovered(read: ReadReplica, report: ReplayReport, layout: RowLayout) -> RecoveredRows:
    replayer, schemas, superblock = read.replayer, read.schemas, read.superblock
    replayer.note_pending_stores()
    is_altered = superblock is None or schemas.version > superblock.schema_version
    return RecoveredRows(
        read.rows, tuple(read.rowsets or ()), layout,
        schemas.version if superblock is None else max(schemas.version, superblock.schema_version),
        tuple(PendingOperation(*operation) for operation in replayer.window.operations()),
        replayer.tally.last_timestamp, replayer.applied_timestamp,
        OpId(*replayer.applied_opid) if replayer.applied_opid else None, schemas.version, schemas.highest_column_id,
        replayer.named.highest_memrowset_id, replayer.named.highest_rowset_id,
        tuple(replayer.named.delta_store_ids), report, read.clean_timestamp, replayer.auto_counter,
        replayer.has_lost_commits, read.driver.transactions.unrecorded(),
        schemas.table_name if is_altered else None, schemas.extra_config if is_altered else None, read.spill)


def rows_to_read(files: TabletFiles, metadata: ReplicaMetadata, blocks: BlockManager, cache: BlockCache, *,
                 include_pending: bool, history_seconds: int | None, check: Callable[[], None]) -> RowsToRead:
    """Rebuild a tablet's rows from its rowsets and the rest of its log, for reading.

    `check` raises if the files no longer match `metadata`. Otherwise this raises as recover_rows().
    """
    report = begin_report(files, metadata)
    with find_log(files.log_dir, is_strict=False) as log:
        report.take_log(log.passed_over, log.problems)
        rowsets = _open_rowsets(metadata.superblock, blocks, cache)
        check()
        read = read_replica(log, metadata.superblock, rowsets, report, with_blooms=include_pending)
        if read is not None:
            read.finish(include_pending=include_pending)
            check_completeness(read)
        check()         # the log's last segment grows while it is read
    read = _sound(read, report, files)
    tablet = shown_rows(read, files, blocks, history_seconds=history_seconds)
    _sound(read, report, files)
    tally, replayer = read.replayer.tally, read.replayer
    for text in log.survey.possible_losses(OpId(*tally.last_opid or (0, 0)).index):
        warn(f"{files.log_dir}: {text}")
    applied = tally.last_opid if include_pending else replayer.applied_opid
    newest = tally.last_timestamp if include_pending else replayer.applied_timestamp
    return RowsToRead(tablet, OpId(*applied or (0, 0)), max(newest_flushed(tablet.rowsets), newest), report)


def _open_rowsets(superblock: Superblock | None, blocks: BlockManager | None, cache: BlockCache | None
                  ) -> Sequence[DiskRowSet] | None:
    return None if superblock is None or blocks is None else open_rowsets(superblock, blocks, cache)


def _sound(read: ReadReplica | None, report: ReplayReport, files: TabletFiles, *, excused: Sequence[str] = ()
           ) -> ReadReplica:
    """Return the replica that was read. Raises the first problem that a crash alone does not explain."""
    problem = next((p for p in report.problems if p.kind not in (*_LEFT_BY_CRASHES, *excused)), None)
    if problem is not None:
        raise report.error_of(problem, files.wal_dir)
    if read is None:
        raise InternalError("log replay returned neither rows nor an error")
    return read
