"""Tablet bootstrap: rebuilds a replica's in-memory rows in one pass over its log. Does blocking I/O.

- An operation is applied if it or a later one has a COMMIT. The rest stay pending until Raft commits or aborts them.
- A replica that has voted but has no log is corrupt, not new: it may have acknowledged operations.
"""
import contextlib
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.stores import BlockCache
from kudu_storage._native.tablet import ResultScan, WriteResults
from kudu_storage._native.wal import BatchChunk, look
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import DiskError, InternalError, MissingSegment, NoSpace
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.consensus_metadata import ConsensusMetadata
from kudu_storage.fs.files.layout import RECOVERY_SUFFIX, TEMPORARY_INFIX, TabletFiles
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.verdict import ReplicaFiles, State, Way, judge_replica
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.bootstrap.recovered_rows import PendingOperation, no_rows, recover_rows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import is_flushed, newest_flushed
from kudu_storage.tablet.replica.lifecycle.recovery import (
    CHANGE_CONFIG_OP,
    WRITE_OP,
    apply_pending,
    lacks_alteration,
    log_lost_alteration,
    rows_of,
)
from kudu_storage.tablet.replica.replicated.log_retention import finish_collection
from kudu_storage.tablet.replica.replicated.results_file import read_results
from kudu_storage.tablet.stores.auto_increment import stored_counter
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.metadata import SchemaChange, SuperblockChange, TabletMetadata
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_batches import entry_bytes
from kudu_storage.wal.log_scan import LogScan
from kudu_storage.wal.reader import list_segments
from kudu_storage.wal.tools.entries import COMMIT

# A follower that was short of memory may have logged far more operations than it has applied.
PENDING_BYTES_MAX: Final = 4 * MIB


@dataclass(frozen=True, slots=True)
class RecoveredReplica:
    """The result of bootstrap. `scan` has the terms and configurations; the rest is for KeptLog and LogApplier."""

    rows: TabletRows
    scan: LogScan
    results: WriteResults
    alterations: list[tuple[int, int]]
    version: int
    lost_until: int
    clean_time: int     # no later operation has a lower timestamp


def prepare_log_directory(files: TabletFiles, superblock: Superblock, consensus: ConsensusMetadata, disk: Disk) -> None:
    """Ensure that the tablet's log directory exists and holds its complete log. Raises MissingSegment, DiskError."""
    directory = files.wal_dir
    recovery = directory.with_name(directory.name + RECOVERY_SUFFIX)
    if is_dir(recovery):       # a Kudu server was stopped while it copied the log from there
        try:
            if exists(directory):
                shutil.rmtree(directory)
        except OSError as error:
            raise DiskError(f"cannot remove an incomplete copy of the log: {error.strerror}",
                            path=str(directory)) from error
        disk.rename(str(recovery), str(directory))
        disk.sync_dir(str(directory.parent))
    is_there = is_dir(directory)
    if is_there and list_segments(directory):
        finish_collection(str(directory), disk)
        return
    log = State.MISSING if not is_there else State.CORRUPT if any(directory.glob("index.*")) else State.EMPTY
    found = ReplicaFiles(log, State.INTACT if is_flushed(superblock) else State.MISSING, term=consensus.current_term,
                         config_index=consensus.message.committed_config.opid_index)
    if judge_replica(found).way is not Way.START:
        raise MissingSegment("tablet bootstrap failed: the replica has taken part in consensus, but its WAL is "
                             "missing", path=str(directory),
                             advice="replace this replica with a tablet copy from a healthy one")
    if not is_there:
        disk.make_dir(str(directory))
        disk.sync_dir(str(directory.parent))


def recover_replica(files: TabletFiles, superblock: Superblock, metadata: TabletMetadata, log: BaseLog,
                    blocks: BlockManager, cache: BlockCache, *, history_seconds: int, limits: RowLimits,
                    clock: Callable[[], int], is_alone: bool = False) -> RecoveredReplica:
    """Replay the log into the replica's rows. Raises CorruptionError, Unsupported, DiskError, NoSuchBlock, NoSpace."""
    _remove_temporary_files(files)
    results = read_results(log.path)
    scan, result_scan = LogScan(), ResultScan(results)

    def observe(chunk: BatchChunk) -> None:
        scan.add(chunk)
        result_scan.add(chunk)

    def log_commit(message: bytes) -> None:
        commits.append(entry_bytes(COMMIT, message))
        result_scan.add_batch(commits[-1])

    is_new = not log.last.index and not is_flushed(superblock)
    recovered = no_rows(superblock) if is_new else recover_rows(files, blocks, cache, observe,
                                                                pending_bytes_max=PENDING_BYTES_MAX)
    if is_alone and all(one.op_type != CHANGE_CONFIG_OP for one in recovered.pending) \
            and lacks_alteration(superblock, recovered):
        log_lost_alteration(superblock, recovered, log, log.last.term)
        return recover_replica(files, superblock, metadata, log, blocks, cache, history_seconds=history_seconds,
                               limits=limits, clock=clock)
    rows = rows_of(superblock, recovered, metadata, log, history_seconds=history_seconds, limits=limits,
                   is_numbered=True, clock=clock)
    lost_until = newest_flushed(recovered.rowsets) if recovered.has_lost_commits else 0
    commits: list[bytes] = []
    committed = [_with_request(pending, log) for pending in recovered.pending if pending.index <= scan.commit_index]
    version = apply_pending(
        rows, committed, recovered.replayed_version, superblock, metadata, log_commit,
        found_until=scan.commit_index if lost_until else 0, cell_bytes_max=limits.cell_bytes,
        key_bytes_max=limits.key_bytes)
    log.set_schema(rows.schema, rows.view.schema_version)
    for entry in commits:
        log.append_entries(entry).wait()
    recovered.rows.share()
    if rows.auto_counter and is_flushed(superblock) and not stored_counter(metadata.message):
        # Kudu or an earlier version flushed the tablet. The log may be the last trace of rows that were deleted.
        with contextlib.suppress(NoSpace):
            metadata.commit(SuperblockChange(auto_counter=rows.auto_counter))
    clean_time = recovered.clean_timestamp + 1 if recovered.clean_timestamp else 0
    return RecoveredReplica(rows, scan, results, _alterations(result_scan, metadata), version, lost_until, clean_time)


def _remove_temporary_files(files: TabletFiles) -> None:
    """Delete what a crash has left while one of the hidden files beside the log was replaced."""
    with contextlib.suppress(OSError):      # It only wastes space.
        for path in files.wal_dir.glob(f".kudu-storage.*{TEMPORARY_INFIX}.*"):
            path.unlink()


def _with_request(operation: PendingOperation, log: BaseLog) -> PendingOperation:
    """Return the operation with its request, which is read again if replay did not keep it."""
    index = operation.index
    if operation.request is not None or operation.op_type != WRITE_OP:
        return operation
    for part in log.read_batches(index, index, 1):
        begin, end, _ = look(part, index, index, 0)
        for entry in pb.LogEntryBatchPB.FromString(bytes(memoryview(part)[begin:end])).entry:
            if (found := entry.replicate).id.index == index:
                return operation._replace(request=found.write_request.SerializeToString())
    raise InternalError(f"operation {index} was replayed, but is not in the log")


def _alterations(result_scan: ResultScan, metadata: TabletMetadata) -> list[tuple[int, int]]:
    """Return the (index, schema version) of each schema change in the log, and apply those that the superblock lacks.

    After a tablet copy, the superblock may be older than the log.
    """
    found = []
    for index, data in sorted(result_scan.alterations):
        request = pb.AlterSchemaRequestPB.FromString(data)
        if request.schema_version > metadata.message.schema_version:
            metadata.commit(SuperblockChange(schema=SchemaChange.of_request(request)))
        found.append((index, request.schema_version))
    return found
