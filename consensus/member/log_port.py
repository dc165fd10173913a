"""Implements ports.Log over kudu_storage.Log: appends, reads and durability notices. Runs in one event loop.

User operations are REPLICATE entries with an opaque payload (docs/log.md). The leader encodes them once, natively, and
followers append the bytes that they receive. The per-batch code is in _log_port.pyx.

- Appends are reported durable in order, by the number of the newest batch in a group commit.
- The loop's thread never reads, syncs or renames. Appends are queued for the log's native threads, which signal an
  eventfd, and an executor reads what the cache lacks (`fetch`). The exception is a short write with durability "os",
  which costs less than waking a thread: the loop makes it after sending its messages.
- Truncation is logical and writes nothing. The next operation with a lower index voids those above it. After a crash
  before that, the truncated operations reappear, which Raft allows.
- When the disk is full, all queued appends fail in order, which is reported once (`Events.dropped`).
- Until the core learns of that (`cut_dropped`), later appends fail with them. The writer decides this under its mutex,
  not by the index: after a dropped replacement, the next index fits behind an operation that was to be replaced.
"""
import os
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from consensus.member._native import REQUEST_BYTES_MAX, Applicable, LogMarks, Pending, ReplicaLogBase, applicable_in
from consensus.member.ports import Slice
from consensus.raft.configuration import Config
from consensus.raft.messages import Kind, Run
from consensus.transport._native import prepare_ops
from consensus.transport.payloads import LogBatches, PreparedOperations
from kudu_storage._native.wal import Append, look
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_batches import RUN_BYTES, RUN_LAST, NativeRun, entry_bytes, payload_count_max

_KINDS: Final = {int(kind): kind for kind in Kind}
# The OperationType of a leader's own operations.
_OP_TYPES: Final = {Kind.NO_OP: 1, Kind.CONFIG: 5}
_QUEUED_COUNT: Final = 1 << 27      # more operations than wait to be appended
_replicate_pb = pb.ReplicateMsg


class Events(NamedTuple):
    """The log's callbacks. They are called from the loop, never during an append."""

    durable: Callable[[int], None]
    dropped: Callable[[], None]
    failed: Callable[[KuduStorageError], None]


class ReplicaLog(ReplicaLogBase):
    """A replica's log. `encode_config` and `decode_config` convert a config to and from a ChangeConfigRecordPB."""

    def __init__(self, log: BaseLog, loop: AbstractEventLoop, marks: LogMarks,
                 encode_config: Callable[[Config], bytes], decode_config: Callable[[bytes, int], Config]) -> None:
        super().__init__(log, loop, marks)
        log.writer.follows_tokens = True    # the core learns of each loss through Events.dropped
        self._has_reported_drop = False
        self._encode_config = encode_config
        self._decode_config = decode_config
        self._found: tuple[tuple[int, int, int], Slice] | None = None       # the last arguments and result of read()
        self._fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._writer.set_async(self._fd, None)
        loop.add_reader(self._fd, self._on_event)

    def close(self) -> None:
        if self._fd >= 0:
            if self._commit_timer is not None:
                self._commit_timer.cancel()
            if not self._loop.is_closed():
                self._loop.remove_reader(self._fd)
            self._writer.set_async(-1, None)
            os.close(self._fd)
            self._fd = -1

    # -- appending -----------------------------------------------------------------------------------------------------
    def require_fit(self, count: int, size_bytes: int, term: int) -> None:
        """Raise InvalidArgument unless one batch holds so many payloads, even behind other proposals."""
        if count > (limit := payload_count_max(size_bytes, term, self._writer.next_index + _QUEUED_COUNT)):
            raise InvalidArgument(f"the proposal has {count} operations; the limit is {limit}")

    def _append_own(self, run: Run, timestamp: int) -> Append:
        """Append this leader's own NO_OP or CONFIG operation."""
        message = _replicate_pb(timestamp=timestamp, op_type=_OP_TYPES[run.kind])
        message.id.term, message.id.index = run.term, run.first
        if run.kind is Kind.CONFIG:
            assert run.config is not None
            message.change_config_record.ParseFromString(self._encode_config(run.config))
        else:
            message.noop_request.SetInParent()
        return self.append_entries(run.first, entry_bytes(1, message.SerializeToString()))

    def truncate(self, batch: int, after: int) -> None:
        self._found = None
        self._marks.cut(after)
        self._wait_for(Pending(batch, after + 1, None))

    def _write_commits(self) -> None:
        self._commit_timer = None
        self._found = None      # an idle leader would keep its last batch, however large
        if self._fd >= 0:
            self._writer.hurry()

    def _report_drop(self) -> None:
        self._wake_capacity_waiters()
        if not self._has_reported_drop:
            self._has_reported_drop = True
            self.events.dropped()

    def cut_dropped(self) -> int:
        after = min(p.first for p in self._pending) - 1
        self._pending.clear()
        self._found, self._has_reported_drop = None, False
        self._marks.cut(after)
        return after

    # -- reading -------------------------------------------------------------------------------------------------------
    @property
    def appended_bytes(self) -> int:
        return self._marks.total_bytes

    def read(self, first: int, last: int, max_bytes: int = REQUEST_BYTES_MAX) -> Slice | None:
        """Read operations from the log cache, durable or not, or return None if they must be fetched. The last result
        is reused, because peers that have caught up ask for the same range."""
        wanted = (first, last, max_bytes)
        if self._found is not None and self._found[0] == wanted:
            return self._found[1]
        found = self._read(first, last, max_bytes)
        self._found = None if found is None else (wanted, found)
        if found is not None:
            self.commits_queued()   # its timer releases `_found`, even if a peer catches up while nothing commits
        return found

    def _read(self, first: int, last: int, max_bytes: int) -> Slice | None:
        parts: list[Any] = []
        runs: list[NativeRun] = []
        size = 0
        cached = self._writer.cached
        while first <= last and size < max_bytes:
            part = cached(first, unwritten=True)
            if part is None:
                break
            _, _, found = look(part, first, last, max_bytes - size)
            if not found:
                break
            if parts and size + found[0][RUN_BYTES] > max_bytes:
                break
            parts.append(part)
            size += sum([run[RUN_BYTES] for run in found])
            first = found[-1][RUN_LAST] + 1
            runs += found
        return Slice(self._runs(runs), LogBatches(parts), size) if runs else None

    def _runs(self, native: list[NativeRun]) -> tuple[Run, ...]:
        runs: list[Run] = []
        for term, first, last, kind, size, record in native:
            before = runs[-1] if runs else None
            if kind == 0 and before is not None and before.kind is Kind.DATA and before.term == term:
                runs[-1] = Run(term, before.first, last, Kind.DATA, before.size_bytes + size)
            else:
                config = None if record is None else self._decode_config(record, first)
                runs.append(Run(term, first, last, _KINDS[kind], size, config))
        return tuple(runs)

    def fetch(self, first: int, last: int, max_bytes: int = REQUEST_BYTES_MAX) -> Future[Slice]:
        """Like read(), but from disk and only as far as the log is written: beyond that, the disk may hold operations
        that are about to be replaced. The future may fail with Collected, CorruptionError or DiskError."""
        unwritten = min([p.first for p in self._pending if p.token is not None], default=last + 1)
        return in_thread(self._fetch, first, min(last, unwritten - 1), max_bytes, loop=self._loop)

    def _fetch(self, first: int, last: int, max_bytes: int) -> Slice:
        found = self.log.prepare_batches(first, last, max_bytes, prepare_ops)
        runs = [run for _, part in found for run in part]
        payload = PreparedOperations(tuple([ops for ops, _ in found]))
        return Slice(self._runs(runs), payload, sum([run[RUN_BYTES] for run in runs]))

    def fetch_applicable(self, first: int, last: int) -> Future[list[Applicable]]:
        """Like applicable(), but read about 1 MiB from disk."""
        return in_thread(self._fetch_applicable, first, last, loop=self._loop)

    def _fetch_applicable(self, first: int, last: int) -> list[Applicable]:
        found = []
        for part in self.log.read_batches(first, last, REQUEST_BYTES_MAX):
            piece = applicable_in(part, first, last)
            if piece is not None:
                found.append(piece)
                first = piece.runs[-1][RUN_LAST] + 1
        return found
