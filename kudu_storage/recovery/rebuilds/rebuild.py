"""Rebuilds a replica from another one's files: superblock, consensus metadata, rowsets and a new log.

It serves a replica that has lost its data blocks but whose log goes back to the first operation, and one that should
shed orphaned blocks, a long log or many small rowsets.

- Only a complete history is written. The first problem that intact, unmodified files cannot have is raised instead; a
  torn tail, which a crash leaves, is dropped. No file of the replica is written until everything has been read.
- Every version of every row is kept, so snapshots show the same rows in both replicas.
- The new log begins with a NO_OP that has the id of the last applied operation, because peers compare ids. Operations
  without a COMMIT follow unchanged, since only a leader can decide them. A COMMIT that waits for an earlier operation's
  refers to the old replica's stores and cannot be carried over, so it is an error.
- The new stores' ids exceed all those in the old files, or an old COMMIT would be mistaken for one into a new store.
- A server finds a tablet by its superblock, which is written last, so an earlier crash leaves no tablet.
- The output is read back and compared with a replay of the source, by a hash of the rows. If the log goes back to
  operation 1, it is also compared with a replay of the log alone, which assumes nothing about what was flushed.
- Each replay keeps to the memory budget, however long the log is (spill.py).
"""
import contextlib
import itertools
import os
import secrets
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kudu_storage._native.base import Disk
from kudu_storage._native.rows import Snapshot
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    Contradiction,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    MissingOperations,
    NotFound,
    OutdatedSuperblock,
    Unsupported,
)
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.consensus_metadata import ConsensusMetadata, write_consensus_metadata
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, TabletFiles, find_tablet
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import key_for_reading
from kudu_storage.fs.named_blocks import required_blocks
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import READY, Superblock, read_superblock, set_schema, write_superblock
from kudu_storage.table.row_digest import RowDigest
from kudu_storage.tablet.bootstrap.log_replay import Replay, ReplayOptions, run_replay
from kudu_storage.tablet.bootstrap.metadata import load_metadata
from kudu_storage.tablet.bootstrap.recovered_rows import PendingOperation, RecoveredRows, recover_rows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE
from kudu_storage.tablet.bootstrap.spill import ScratchSpace
from kudu_storage.tablet.maintenance.compaction import MergeInput, RowSetCompaction, RowSetFiles
from kudu_storage.tablet.maintenance.rowset_writer import RowFeed, WrittenRowSet, flush_mem_rowset, write_rows
from kudu_storage.tablet.maintenance.scratch import Scratch
from kudu_storage.tablet.stores.auto_increment import store_counter
from kudu_storage.tablet.stores.metadata import record_transactions
from kudu_storage.tablet.writes.log_messages import no_op, no_op_commit
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.reader import list_segments
lazy from kudu_storage.recovery.rebuilds.continued_log import ContinuedLog
lazy from kudu_storage.wal.archive.history.continuation import Continuation

_NO_OP, _WRITE_OP = 1, 3


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """What was written. `bytes` is the size of the rowsets' files."""

    tablet_id: str
    path: str
    server_uuid: str
    rowsets: int
    rows: int                   # dead ones that history keeps too
    bytes: int
    first: OpId                 # with which the new log begins
    pending: int                # operations that follow it


@dataclass(frozen=True, slots=True)
class Writing:
    """How the output is written.

    Attributes:
        key: The server key of a new file system, or None for no encryption. An existing one must then be encrypted.
        on_rowset: Called with the number of each rowset that is begun.
        on_tablet: Called with the tablet's id before its first file is written.
        scratch_parent: The directory for temporary files. Defaults to that of scratch_directory().
    """

    key: WrappedKey | None
    on_rowset: Callable[[int], None] = lambda _: None
    on_tablet: Callable[[str], None] = lambda _: None
    scratch_parent: Path | None = None

    def scratch(self) -> contextlib.AbstractContextManager[ScratchSpace]:
        """Return the space for a replay's rows, which is freed at the end of the block."""
        return contextlib.closing(ScratchSpace(self.scratch_parent, self.key))

    @classmethod
    def like(cls, files: TabletFiles) -> Writing:
        """Return the way to write with the source's key."""
        key = key_for_reading(files.wal_dir)
        return cls(key and key.wrapped)


def rebuild(files: TabletFiles, out: str | os.PathLike[str], *, blocks: BlockManager | None = None,
            uuid: str | None = None, disk: Disk | None = None, writing: Writing | None = None) -> Rebuilt:
    """Durably write the given replica into a file system in `out`.

    Args:
        files: The source's files, which are only read.
        out: The new WAL root and data root: a directory that is empty, does not exist, or holds a file system of the
            same server without this tablet.
        blocks: The source's block manager. With None, rows come from the log alone, which must then go back to the
            first operation.
        uuid: The source server's uuid, which is one of the tablet's peers. Required if there is no instance file.

    Raises:
        CorruptionError, NotFound: The history is incomplete. The error says what is missing.
        InvalidArgument: `out` holds something else.
        Unsupported: Only a server can decide the outcome of some operation.
        NoSpace, DiskError: No usable replica is left in `out`.
    """
    source, writing = _Source.open(files, uuid), writing or Writing.like(files)
    with writing.scratch() as scratch:
        recovered = recover_rows(files, blocks, scratch.cache, is_rewritten=True, spill=scratch.spill(blocks))
        source.check(recovered)
        return write_replica(source.superblock, source.consensus_for(recovered), source.uuid, recovered, out,
                             disk=disk, writing=writing)


def write_replica(superblock: Superblock, consensus: pb.ConsensusMetadataPB, uuid: str, recovered: RecoveredRows,
                  out: str | os.PathLike[str], *, disk: Disk | None, writing: Writing, snapshot: RowFeed | None = None,
                  log: ContinuedLog | None = None) -> Rebuilt:
    """Write rows that were recovered with a spill as a replica of server `uuid`.

    With `snapshot`, its rows are written instead of those of `recovered`. Without `log`, a new one is begun.
    """
    disk, tablet_id = Disk() if disk is None else disk, superblock.tablet_id
    roots = _roots(out, tablet_id, uuid, writing.key, disk)
    writing.on_tablet(tablet_id)
    with contextlib.closing(_writable_blocks(roots, disk)) as new_blocks, _undone_on_failure(roots, tablet_id):
        if log is not None:     # A repair would take another restore's block with the same id for a copy.
            new_blocks.notify_block_id(secrets.randbits(48))
        rowsets, rowset_blocks = _write_rowsets(superblock, recovered, new_blocks, writing, snapshot)
        write_consensus_metadata(roots.metadata_root / CONSENSUS_META / tablet_id, consensus, disk=disk)
        disk.make_dir(str(directory := roots.wal_root / WALS / tablet_id))
        disk.sync_dir(str(directory.parent))
        first = (_begin_log if log is None else log.write)(directory, tablet_id, recovered, disk)
        try:
            _write_superblock(roots, superblock, recovered, rowsets, new_blocks, disk)
        except BaseException:
            # It may have its name already, and be the one that a power cut leaves: it goes before what it names.
            _remove_superblock(roots, tablet_id)
            new_blocks.delete_blocks(rowset_blocks)
            raise
    return Rebuilt(tablet_id, str(roots.wal_root), uuid, len(rowsets), sum(r.row_count for r in rowsets),
                   sum(r.file_bytes for r in rowsets), first, len(recovered.pending))


def digest_of(replay: Replay) -> RowDigest:
    """Read all rows of a replay. Raises CorruptionError, DiskError or ViewOutdated."""
    return RowDigest.of(() if replay.tablet is None else replay.tablet.scan())


def rebuild_checked(files: TabletFiles, out: str | os.PathLike[str], expected: RowDigest, *,
                    blocks: BlockManager | None = None, uuid: str | None = None,
                    writing: Writing | None = None) -> Rebuilt:
    """Run rebuild(), then verify that the output has the rows of the source's replay."""
    writing = writing or Writing.like(files)
    if blocks is not None:
        check_against_log(files, expected, ReplayOptions(), writing)
    done = rebuild(files, out, blocks=blocks, uuid=uuid, writing=writing)
    verify_rebuilt(done, expected, writing)
    return done


def check_against_log(files: TabletFiles, expected: RowDigest, options: ReplayOptions, writing: Writing) -> None:
    """Raise Contradiction if the log has all operations, and gives other rows by itself."""
    if not starts_at_first_operation(files, options.continuation):
        return
    with writing.scratch() as scratch:
        alone = run_replay(files, None, replace(options, with_checksum=False, scratch=scratch))[0]
        found = digest_of(alone) if all(p.kind == "flushed_rowsets" for p in alone.report.problems) else expected
    if found != expected:
        raise Contradiction(f"the flushed stores and the log give {expected}, but the log alone gives {found}",
                            path=str(files.wal_dir),
                            advice="--log-only, since the log goes back to operation 1; if the tablet is in use, "
                                   "`replay` on a backup of it")


def starts_at_first_operation(files: TabletFiles, continuation: Continuation | None) -> bool:
    """Return whether the log's first segment is readable and begins with operation 1."""
    with contextlib.suppress(KuduStorageError):
        for file in continuation.files if continuation else list_segments(files.log_dir or files.wal_dir):
            return first_entries(file.path).min_replicate_index == 1
    return False


def verify_rebuilt(done: Rebuilt, expected: RowDigest, writing: Writing, *, exclude_pending: bool = False) -> None:
    """Read a new replica back. If it is corrupt or has other rows, remove it and raise InternalError."""
    if (trouble := _trouble_with(done, expected, writing, exclude_pending)) is not None:
        remove_rebuilt(done.path, done.tablet_id)
        raise InternalError(f"the rebuilt replica {trouble}", path=done.path)


def _trouble_with(done: Rebuilt, expected: RowDigest, writing: Writing, exclude_pending: bool) -> str | None:
    with contextlib.closing(open_block_manager([done.path], read_only=True)) as blocks, writing.scratch() as scratch:
        there = run_replay(find_tablet(Path(done.path), done.tablet_id), blocks,
                           ReplayOptions(exclude_pending=exclude_pending, with_checksum=False, scratch=scratch))[0]
        if there.report.problems:
            return f"cannot be read back: {there.report.problems[0]}"
        try:
            found = digest_of(there)
        except UNREADABLE as error:
            return f"cannot be read back: {error}"
    return None if found == expected else f"has {found}, but the original has {expected}"


def count_rows(done: Rebuilt, writing: Writing) -> int:
    """Return the number of rows that a new replica has once it is opened."""
    with contextlib.closing(open_block_manager([done.path], read_only=True)) as blocks, writing.scratch() as scratch:
        files = find_tablet(Path(done.path), done.tablet_id)
        return run_replay(files, blocks, ReplayOptions(scratch=scratch))[0].report.rows


def remove_rebuilt(out: str | os.PathLike[str], tablet_id: str) -> None:
    """Remove a replica that was just written, as far as the disk allows. Its superblock goes first."""
    roots = server_roots(out)
    block_ids = []
    with contextlib.suppress(KuduStorageError):
        superblock = read_superblock(roots.metadata_root / TABLET_META / tablet_id)
        block_ids = [reference.block_id for reference in live_references(superblock.message)]
    _remove_superblock(roots, tablet_id)
    _remove_log_and_vote(roots, tablet_id)
    with contextlib.suppress(KuduStorageError), contextlib.closing(_writable_blocks(roots)) as blocks:
        blocks.delete_blocks(block_ids)


def _writable_blocks(roots: ServerRoots, disk: Disk | None = None) -> BlockManager:
    return open_block_manager(roots.data_roots, disk=disk, needed=lambda: required_blocks(roots))


# -- what there is -----------------------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True)
class _Source:
    """The metadata of the source replica, which a log cannot replace."""

    files: TabletFiles
    superblock: Superblock
    consensus: ConsensusMetadata
    uuid: str

    @classmethod
    def open(cls, files: TabletFiles, uuid: str | None) -> _Source:
        found = load_metadata(files)
        if found.superblock is None:
            raise NotFound("without tablet metadata the table, its partition and its schema are unknown",
                           path=str(files.superblock_path or files.wal_dir), advice=_copy("tablet-meta"))
        if found.consensus is None:
            raise NotFound("without consensus metadata the replica's term, vote and peers are unknown",
                           path=str(files.cmeta_path or files.wal_dir), advice=_copy("consensus-meta"))
        return cls(files, found.superblock, found.consensus, _server_of(files, found.consensus, found.uuid, uuid))

    def consensus_for(self, recovered: RecoveredRows) -> pb.ConsensusMetadataPB:
        """Return the consensus metadata. If it is older than the log, only a sole voter can tell what it lacks."""
        last = recovered.pending[-1] if recovered.pending else recovered.applied
        if last is None or (last.term <= self.consensus.current_term and not recovered.report.has_older_superblock):
            return self.consensus.message
        if [peer.uuid for peer in self.consensus.voters] != [self.uuid] \
                or "CHANGE_CONFIG_OP" in recovered.report.ops_by_type:
            raise OutdatedSuperblock("the replica's metadata is older than its log, so it may have forgotten a vote",
                                     path=str(self.files.cmeta_path),
                                     advice="--new-identity rebuilds the rows as a new tablet")
        message = pb.ConsensusMetadataPB()
        message.CopyFrom(self.consensus.message)
        message.current_term, message.voted_for = max(last.term, message.current_term), self.uuid
        return message

    def check(self, recovered: RecoveredRows) -> None:
        """Raise if the new log could not represent the source's state."""
        path, advice = str(self.files.wal_dir), "start a server on the replica once"
        lost = next((problem for problem in recovered.report.problems if problem.kind == "lost_tail"), None)
        if lost is not None:
            raise MissingOperations(lost.detail, path=path, advice=lost.advice)
        for operation in recovered.pending:
            op_id = OpId(operation.term, operation.index)
            if operation.op_type not in (_NO_OP, _WRITE_OP) or (operation.op_type == _WRITE_OP
                                                                and operation.request is None):
                raise Unsupported(f"operation {op_id} (type {operation.op_type}) has no COMMIT", path=path,
                                  advice=advice)
            if operation.result is not None:
                raise Unsupported(f"operation {op_id} has a COMMIT, but an earlier operation has none", path=path,
                                  advice=advice)
        if recovered.applied is None and recovered.pending:
            raise MissingOperations("no operation of the log has a COMMIT", path=path, advice=advice)


def _server_of(files: TabletFiles, consensus: ConsensusMetadata, found: str | None, named: str | None) -> str:
    if found is not None and named not in (None, found):
        raise InvalidArgument(f"the replica belongs to server {found}, not to {named}", path=str(files.instance_path))
    peers = [peer.uuid for peer in consensus.peers]
    uuid = found or named or (peers[0] if len(peers) == 1 else None)
    if uuid is None:
        raise NotFound(f"there is no instance file, and any of {', '.join(peers)} may be the replica's server",
                       path=str(files.instance_path or files.wal_dir), advice="name it with --uuid")
    if named is not None and named not in peers:
        raise InvalidArgument(f"{named} is not a peer of the tablet", path=str(files.cmeta_path),
                              advice=f"one of {', '.join(peers)}")
    return uuid


def _copy(directory: str) -> str:
    return (f"restore the replica's file in {directory} from a backup, "
            "or copy another replica's file and change its uuid; --new-identity rebuilds the rows as a new tablet")


# -- where it goes -----------------------------------------------------------------------------------------------------
def _roots(out: str | os.PathLike[str], tablet_id: str, uuid: str, key: WrappedKey | None,
           disk: Disk) -> ServerRoots:
    roots = server_roots(out)
    try:
        there = server_instance(roots).uuid
    except NotFound:
        if not is_dir(roots.wal_root.parent):
            raise NotFound("no such directory", path=str(roots.wal_root.parent)) from None
        format_file_system(roots, uuid=uuid, disk=disk, key=key)
        return roots
    if key is not None and server_instance(roots).key is None:
        raise InvalidArgument("the replica is encrypted, but this file system is not", path=str(roots.wal_root),
                              advice="an empty directory")
    if there != uuid:
        raise InvalidArgument(f"the file system belongs to server {there}, but the replica belongs to {uuid}",
                              path=str(roots.wal_root), advice="an empty directory")
    for directory in (roots.metadata_root / TABLET_META, roots.metadata_root / CONSENSUS_META, roots.wal_root / WALS):
        if exists(directory / tablet_id):
            raise InvalidArgument("the directory already holds files of this tablet", path=str(directory / tablet_id),
                                  advice="an empty directory")
    return roots


@contextlib.contextmanager
def _undone_on_failure(roots: ServerRoots, tablet_id: str) -> Iterator[None]:
    """On failure, remove the tablet's files, so that another attempt finds the directory as this one did."""
    try:
        yield
    except BaseException:
        _remove_log_and_vote(roots, tablet_id)
        raise


def _remove_log_and_vote(roots: ServerRoots, tablet_id: str) -> None:
    shutil.rmtree(roots.wal_root / WALS / tablet_id, ignore_errors=True)
    with contextlib.suppress(OSError):
        os.unlink(roots.metadata_root / CONSENSUS_META / tablet_id)


def _remove_superblock(roots: ServerRoots, tablet_id: str) -> None:
    directory = roots.metadata_root / TABLET_META
    with contextlib.suppress(OSError):
        os.unlink(directory / tablet_id)
    with contextlib.suppress(KuduStorageError):
        Disk().sync_dir(str(directory))


# -- writing -----------------------------------------------------------------------------------------------------------
def _write_rowsets(source: Superblock, recovered: RecoveredRows, new: BlockManager, writing: Writing,
                   snapshot: RowFeed | None) -> tuple[list[WrittenRowSet], tuple[int, ...]]:
    """Rewrite each rowset with the deltas from its files and the log, then write the in-memory rows."""
    first_id, counts = _first_rowset_id(source, recovered), itertools.count()

    def take_id() -> int:
        writing.on_rowset((count := next(counts)) + 1)
        return first_id + count

    written: list[WrittenRowSet] = []
    with new.transaction() as transaction, contextlib.closing(Scratch(new, new.create_group())) as scratch:
        if snapshot is not None:
            return write_rows(snapshot, recovered.layout.schema, transaction, take_id), transaction.commit()
        assert recovered.spill is not None
        for rowset in recovered.spill.rowsets:
            with contextlib.closing(RowSetFiles(recovered.spill.blocks, rowset.message)) as files:
                compaction = RowSetCompaction([MergeInput(files, rowset.memory)], recovered.layout,
                                              Snapshot.everything(), scratch=scratch)
                written += compaction.write(transaction, take_id)
        recovered.rows.freeze()
        written += flush_mem_rowset(recovered.rows, recovered.layout, Snapshot.everything(), transaction, take_id,
                                    scratch=scratch)
        return written, transaction.commit()


def _first_rowset_id(source: Superblock, recovered: RecoveredRows) -> int:
    return max(recovered.rowset_id, *(r.id for r in source.rowsets), -1) + 1 \
        if source.rowsets else recovered.rowset_id + 1


def _begin_log(directory: Path, tablet_id: str, recovered: RecoveredRows, disk: Disk) -> OpId:
    """Create the new replica's log, which is empty if nothing was applied. Returns the last applied OpId."""
    first = recovered.applied
    begin = None if first is None else OpId(0, first.index - 1)
    with open_log(directory, create=True, tablet_id=tablet_id, schema=recovered.layout.schema,
                  schema_version=recovered.schema_version, begin=begin, disk=disk) as log:
        if first is None:
            return OpId(0, 0)
        log.term = first.term
        # A NO_OP promises that no later operation has an earlier timestamp. A COMMIT_WAIT write did not.
        timestamp = min([recovered.applied_timestamp, *(max(op.timestamp - 1, 0) for op in recovered.pending)])
        log.append_replicate(no_op(first, timestamp))
        log.append_commit(no_op_commit(first))
        for operation in recovered.pending:
            log.append_replicate(_replicate(operation)).wait()
        log.flush()
    return first


def _replicate(operation: PendingOperation) -> bytes:
    """The ReplicateMsg of an operation that is a NO_OP or a write."""
    op_id = OpId(operation.term, operation.index)
    if operation.op_type == _NO_OP:
        return no_op(op_id, operation.timestamp)
    message = pb.ReplicateMsg(timestamp=operation.timestamp, op_type=_WRITE_OP)
    message.id.term, message.id.index = op_id
    assert operation.request is not None
    message.write_request.MergeFromString(operation.request)
    return bytes(message.SerializeToString())


def _write_superblock(roots: ServerRoots, source: Superblock, recovered: RecoveredRows,
                      rowsets: Sequence[WrittenRowSet], blocks: BlockManager, disk: Disk) -> None:
    message: Any = type(source.message)()
    message.CopyFrom(source.message)
    states = message.DESCRIPTOR.fields_by_name["tablet_data_state"].enum_type
    message.tablet_data_state = states.values_by_name[READY].number
    set_schema(message, recovered.layout.schema, recovered.schema_version)
    if recovered.table_name is not None:
        message.table_name = recovered.table_name
    if recovered.extra_config is not None:
        message.extra_config.CopyFrom(recovered.extra_config)
    message.last_durable_mrs_id = max(source.last_durable_mrs_id, recovered.memrowset_id, 0)
    store_counter(message, recovered.auto_counter)
    record_transactions(message, recovered.transactions, is_flushed=True)
    del message.rowsets[:], message.orphaned_blocks[:]
    message.rowsets.extend(rowset.message for rowset in rowsets)
    if not message.supports_live_row_count:
        for rowset in message.rowsets:
            rowset.ClearField("live_row_count")
    message.ClearField("tombstone_last_logged_opid")
    message.data_dir_group.Clear()
    message.data_dir_group.uuids.extend(uuid.encode() for uuid in blocks.create_group(1))
    write_superblock(roots.metadata_root / TABLET_META / source.tablet_id, message, disk=disk)
