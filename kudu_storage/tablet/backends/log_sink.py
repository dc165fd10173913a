"""Adapts a Log to an embedded tablet's port (tablet/stores/ports.py): it begins terms and appends their operations.

- A term, with this server's vote for itself, is durable before its first operation is queued.
- The server leads without asking a peer only if it is the configuration's only voter.
- A COMMIT gets no sync of its own while writes go on. In a log that syncs each group, it is written with the next
  operation, by a flush, or after COMMIT_DELAY_S. A crash before that loses nothing: opening commits the operation, and
  the segment's header tells a replay without metadata that it is committed.
"""
import contextlib
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, Protocol, cast

from kudu_storage._native.base import Disk, StepLock, uninterrupted
from kudu_storage._native.rows import RowBatch
from kudu_storage.common.background.threads import IdleTimer
from kudu_storage.errors import BadFormat, KuduStorageError, LogBackpressure, LogPoisoned, NoSpace, Unsupported
from kudu_storage.fs.consensus_metadata import ConsensusMetadata, read_consensus_metadata, write_consensus_metadata
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.replica.lifecycle.read_times import ReadTimes
from kudu_storage.tablet.stores.ports import LogToken
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.local import LocalBackend
from kudu_storage.wal.log_batches import entry_bytes
from kudu_storage.wal.options import FSYNC

COMMIT_DELAY_S: Final = 0.2
_COMMIT: Final = 2      # in kudu.log.LogEntryTypePB


class Closable(Protocol):
    def close(self) -> None: ...


class WalSink:
    """Implements tablet.ports.LogSink over a Log. It also owns `lock`."""

    def __init__(self, log: BaseLog, cmeta_path: Path, server_uuid: str, lock: Closable | None = None,
                 disk: Disk | None = None) -> None:
        self.log = log
        log.writer.follows_tokens = True        # a write's sender is notified by the write's own token
        self._cmeta_path = cmeta_path
        self._uuid = server_uuid
        self._lock = lock
        self._disk = disk
        self._read_times = ReadTimes(log.path, disk)
        self._anchors: dict[str, Anchor] = {}
        # COMMITs that may not be in the log yet, oldest first; None: there was no place for it. Under the lock.
        self._commits: deque[tuple[LogToken | None, bytes]] = deque()
        self._commits_lock = StepLock("appending a COMMIT to the log")
        self._is_lazy = log._backend.writable().options.durability == FSYNC       # Delay COMMITs only to save a sync.
        self._timer = IdleTimer(COMMIT_DELAY_S)

    def lead(self) -> int:
        metadata = read_consensus_metadata(self._cmeta_path)
        check_one_voter(metadata, self._uuid, str(self._cmeta_path))
        term = max(metadata.current_term, self.log.term, self.log.last.term) + 1
        message = metadata.message
        message.current_term, message.voted_for = term, self._uuid
        write_consensus_metadata(self._cmeta_path, message, disk=self._disk)
        self.log.term = term
        cast(LocalBackend, self.log._backend).note_sole_voter()     # A replay then needs no COMMIT.
        return term

    def next_index(self) -> int:
        return self.log._writer.next_index

    def replicate(self, message: bytes) -> LogToken | None:
        before = self.log.last
        try:
            return self.log.append_replicate(message)
        except BadFormat:
            if self.log.last == before:
                raise
            return None             # a failure for want of space took indexes back meanwhile

    def replicate_write(self, batch: RowBatch, tablet_id: bytes, schema: bytes, term: int, index: int,
                        timestamp: int, after: Any = None) -> LogToken | None:
        """Like replicate(), for a write request that is encoded in the log's memory. `schema` is the client's,
        serialised.
        """
        return batch.append_to(self.log._writer, tablet_id, schema, term, index, timestamp, after)

    def commit(self, message: bytes) -> None:
        # A write error surfaces at the next operation, and at sync(). Until then the message is kept.
        with self._commits_lock:
            self._forget_written()
            self._commits.append((self._append(message, self._is_lazy), message))
            if self._is_lazy and not self._timer.restart(self._hurry_commits):
                self.log.writer.hurry()

    def _hurry_commits(self) -> None:
        """Have the log write the COMMITs that wait, and those that were lost with an operation that did not fit."""
        with contextlib.suppress(KuduStorageError):
            if any(_is_lost(token) for token, _ in tuple(self._commits)):
                with self._commits_lock:
                    self._append_lost()
            self.log.writer.hurry()

    def sync(self) -> None:
        with uninterrupted, self._commits_lock:
            self._append_lost()
            waited_for = [token for token, _ in self._commits]
        self.log.flush()
        for token in waited_for:
            if token is None:
                raise NoSpace("a COMMIT could not be written to the log", path=self.log.path)
            token.wait()
        self.log.sync()

    def set_schema(self, schema: Schema, version: int) -> None:
        self.log.set_schema(schema, version)

    def _append(self, message: bytes, is_lazy: bool = False) -> LogToken | None:
        writer, entry = self.log._writer, entry_bytes(_COMMIT, message)
        try:
            try:
                return writer.append_entries(entry, lazy=is_lazy)
            except LogBackpressure:
                self.log.flush()
                return writer.append_entries(entry, lazy=is_lazy)
        except (NoSpace, LogPoisoned):
            return None

    def _append_lost(self) -> None:
        """Append again the COMMITs that found no space, or took no place in the queue."""
        self._commits = deque((self._append(message) if _is_lost(token) else token, message)
                              for token, message in self._commits)

    def _forget_written(self) -> None:
        """Forget the COMMITs that are written. Append a lost one again, at most one in each call."""
        commits = self._commits
        try:
            while commits and (token := commits[0][0]) is not None and token.done:
                commits.popleft()
        except (NoSpace, LogPoisoned):
            pass        # Waiting for it says so.
        if commits and _is_lost(commits[0][0]):
            _, message = commits.popleft()
            commits.append((self._append(message), message))

    def anchor(self, index: int, owner: str) -> None:
        held = self._anchors.get(owner)
        if held is None:
            self._anchors[owner] = self.log.anchors.register(index, owner, kind="store")
        else:
            held.move_to(index)

    def release(self, owner: str) -> None:
        held = self._anchors.pop(owner, None)
        if held is not None:
            held.release()

    def bytes_from(self, indexes: Sequence[int]) -> list[int]:
        return self.log.bytes_from(indexes)

    def collect(self) -> int:
        return self.log.gc().bytes

    def flush(self, timeout: float | None = None) -> None:
        self.log.flush(timeout)

    @property
    def read_bound(self) -> int:
        return self._read_times.bound

    def promise(self, time: int) -> None:
        self._read_times.promise(time)

    def close(self) -> None:
        with uninterrupted:
            try:
                self._timer.cancel()
                with contextlib.suppress(KuduStorageError), self._commits_lock:     # A lost COMMIT is no error.
                    self._append_lost()
                    self.log.writer.flush()
                with contextlib.suppress(KuduStorageError):     # A stale bound of the read times is only too high.
                    self._read_times.close()
                self.log.close()
            finally:
                if self._lock is not None:
                    self._lock.close()


def _is_lost(token: LogToken | None) -> bool:
    """Whether the append failed for lack of space, and will never be written."""
    if token is None:
        return True
    try:
        _ = token.done
    except (NoSpace, LogPoisoned) as error:
        return isinstance(error, NoSpace)
    return False


def check_one_voter(metadata: ConsensusMetadata, server_uuid: str, path: str) -> None:
    """Raises Unsupported unless the server is the only voter."""
    voters = [peer.uuid for peer in metadata.voters]
    if voters != [server_uuid]:
        raise Unsupported(f"the replica's configuration has the voters {', '.join(voters) or 'none'}; this server is "
                          f"{server_uuid}", path=path,
                          advice="kudu-storage replay to read it; only a replica that is its own sole voter can be "
                                 "opened for writing")
