"""Lists the replicas on some servers, and opens the best replica of a tablet. Read-only.

- The best replica is the one whose log is known to be committed furthest.
- An operation is known to be committed if it has a COMMIT, or if a majority of the voters received it from the leader
  that created it. A cluster that was killed has acknowledged writes of the second kind.
- A replica that cannot be opened gives way to the next best.
- Rows that may lack an acknowledged write are refused, unless the caller allows that.
"""
import contextlib
import logging
import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_storage._native.stores import BlockCache
from kudu_storage.common.majority import is_majority
from kudu_storage.common.opid import OpId
from kudu_storage.common.shortages import is_shortage
from kudu_storage.embedded.directories.servers import Server
from kudu_storage.errors import BlankSegment, KuduStorageError, NotFound
from kudu_storage.fs.consensus_metadata import ConsensusMetadata, read_consensus_metadata
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, superblocks_in
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.backends.view import FixedRows, SharedBlocks, take_rows
from kudu_storage.wal.log_scan import LogScan
from kudu_storage.wal.reader import list_segments, open_segment

_log = logging.getLogger(__name__)
OR_ALLOW_MISSING: Final = "or read what is there with --allow_missing (allow_missing=True)"
_MTIME_RESOLUTION_NS: Final = 20_000_000     # two ticks of the slowest kernel clock


@dataclass(frozen=True, slots=True, eq=False)
class ReplicaOnDisk:
    """A replica on a server. It may be a tombstone or an incomplete copy."""

    server: Server
    superblock: Superblock
    blocks: SharedBlocks

    def consensus(self) -> ConsensusMetadata:
        """Read its consensus metadata."""
        return read_consensus_metadata(self.server.roots.metadata_root / CONSENSUS_META / self.superblock.tablet_id)

    def voters(self) -> frozenset[str]:
        """Return the voters of its committed configuration, or none if that cannot be read."""
        try:
            return frozenset(peer.uuid for peer in self.consensus().voters)
        except KuduStorageError:
            return frozenset()


@dataclass(frozen=True, slots=True)
class ReplaySettings:
    """What all replicas are opened with. `history_seconds` is the servers' history retention, if it is known."""

    cache: BlockCache
    history_seconds: int | None
    allow_missing: bool


@dataclass(frozen=True, slots=True)
class LogEnd:
    """How far a replica's log goes.

    Attributes:
        last: Its last operation.
        commit_index: The highest index that has a COMMIT.
        current_term: The term in its consensus metadata.
        voters: The uuids of the voters, or none while the configuration is changing.
    """

    uuid: str | None
    last: OpId
    commit_index: int
    current_term: int
    voters: frozenset[str]


def find_replicas(servers: Mapping[Server, SharedBlocks]) -> Iterator[ReplicaOnDisk]:
    """Yield the replicas on these servers. One whose superblock cannot be read is left out with a warning."""
    for server, blocks in servers.items():
        for path in superblocks_in(server.roots.metadata_root):
            try:
                yield ReplicaOnDisk(server, read_superblock(path), blocks)
            except NotFound:
                continue        # its running server has just deleted it
            except KuduStorageError as error:
                if is_shortage(error):
                    raise
                _log.warning("ignoring a replica: %s", error)


def metadata_stamp(servers: Iterable[Server]) -> object:
    """Return a value that changes when a superblock is added, replaced or removed."""
    return [_stamp(server.roots.metadata_root / TABLET_META) for server in servers]


def replica_stamp(replicas: Iterable[ReplicaOnDisk]) -> object:
    """Return a value that changes when one of these replicas' logs or superblocks is written."""
    stamps = []
    for replica in replicas:
        roots, tablet_id = replica.server.roots, replica.superblock.tablet_id
        directory = roots.wal_root / WALS / tablet_id
        stamps.append(_stamp(roots.metadata_root / TABLET_META / tablet_id))
        with contextlib.suppress(KuduStorageError):
            stamps += [_stamp(file.path) for file in list_segments(directory)[-2:]]     # the last may still be blank
    return stamps


def _stamp(path: str | Path) -> object:
    try:
        found = os.stat(path)
    except OSError:
        return None
    if abs(time.time_ns() - found.st_mtime_ns) < _MTIME_RESOLUTION_NS:
        return object()         # equals nothing, because the next write may get the same modification time
    return found.st_ino, found.st_size, found.st_mtime_ns


def committed_index(end: LogEnd, ends: Iterable[LogEnd]) -> int:
    """Return the index up to which a log is known to be committed, given the ends of all replicas' logs. Pure."""
    holders = {other.uuid for other in ends if other.uuid in end.voters and other.last.index >= end.last.index
               and other.last.term == other.current_term == end.last.term}
    return end.last.index if is_majority(len(holders), len(end.voters)) else end.commit_index


def open_best(replicas: Sequence[ReplicaOnDisk], settings: ReplaySettings) -> FixedRows:
    """Replay the best of a tablet's ready replicas. Raises NotFound, or the first replica's error."""
    failures: dict[ReplicaOnDisk, KuduStorageError] = {}
    ends: dict[ReplicaOnDisk, LogEnd] = {}
    for replica in replicas if len(replicas) > 1 else ():
        with _noting_failure(replica, failures):
            ends[replica] = _log_end(replica)
    indexes = {replica: committed_index(end, ends.values()) for replica, end in ends.items()}
    ranked = sorted(replicas, key=lambda replica: indexes.get(replica, -1), reverse=True)
    voters, tablet_id = ranked[0].voters(), ranked[0].superblock.tablet_id
    lacks = f"table {ranked[0].superblock.table_name!r} may lack its latest writes"
    voter_count = sum(end.uuid in voters or end.uuid is None for end in ends.values()) if len(replicas) > 1 else 1
    if voters and not is_majority(voter_count, len(voters)):
        _doubt(f"{lacks}: these directories have no majority of readable replicas of a tablet"
               + "".join(f"; {failure}" for failure in failures.values()), settings)
    for replica in ranked:
        roots, end, rows = replica.server.roots, ends.get(replica), None
        committed = end.last if end is not None and indexes[replica] > end.commit_index else None
        with _noting_failure(replica, failures):
            rows = take_rows(roots, tablet_id, settings.cache, settings.history_seconds, shared=replica.blocks,
                             committed=committed)
        if rows is None:
            continue
        place = f"tablet {tablet_id} in {roots.wal_root}"
        for other, failure in failures.items():
            _log.warning("%s is read instead of a replica that cannot be: %s", place, failure)
            if indexes.get(other, -1) > indexes.get(replica, -1):
                _doubt(f"{lacks}: {place} is behind a replica that cannot be read", settings)
        # With the logs of all voters, every acknowledged write is found on a majority.
        if voter_count < len(voters) and ((rows.report.pending and not rows.report.pending_applied) or any(
                other.last.index > rows.applied_index for other in ends.values())):
            _doubt(f"{lacks}: {place} omits pending operations, which may have been acknowledged", settings)
        if rows.report.unfinished_transactions:
            _log.warning("%s: %s", place, rows.report.transactions_note())
        return rows
    raise next(iter(failures.values()))


def _doubt(text: str, settings: ReplaySettings) -> None:
    """Raise NotFound, or warn."""
    if not settings.allow_missing:
        raise NotFound(text, advice=f"add the directories of the other tablet servers, {OR_ALLOW_MISSING}")
    _log.warning("%s", text)


@contextlib.contextmanager
def _noting_failure(replica: ReplicaOnDisk, failures: dict[ReplicaOnDisk, KuduStorageError]) -> Iterator[None]:
    try:
        yield
    except KuduStorageError as error:
        if is_shortage(error):
            raise
        failures[replica] = error


def _log_end(replica: ReplicaOnDisk) -> LogEnd:
    """Read the last segments of a replica's log, back to an operation that has a COMMIT."""
    files = replica.server.roots.tablet(replica.superblock.tablet_id)
    consensus = replica.consensus()
    segments = list_segments(files.log_dir or files.wal_dir)
    scan = LogScan()
    for first in reversed(range(len(segments))):
        scan = LogScan()
        for file in segments[first:]:
            with contextlib.suppress(BlankSegment, NotFound), open_segment(file.path) as segment:
                for chunk in segment.scan():
                    scan.add(chunk)
        if 0 < scan.first_index <= scan.commit_index:
            break
    is_changing = any(index > consensus.opid_index for index, _ in scan.configs)
    return LogEnd(replica.server.uuid, OpId(scan.spans[-1][0] if scan.spans else 0, scan.last_index), scan.commit_index,
                  consensus.current_term, frozenset(() if is_changing else (peer.uuid for peer in consensus.voters)))
