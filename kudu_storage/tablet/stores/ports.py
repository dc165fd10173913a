"""The protocols through which a tablet uses its log, its readers' clock and its maintenance scheduler.

`tablet` and `wal` do not import each other; `Tablet` connects them.

- Tokens are acknowledged in append order. If one fails for lack of space, all later ones fail too, and their indexes
  are reused.
- replicate() never waits for the disk. commit() may, for space in the queue.
"""
from collections.abc import Generator, Sequence
from typing import Any, Protocol

from kudu_storage._native.rows import RowBatch, Snapshot
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.rows import TabletRows


class LogToken(Protocol):
    """Tracks the append of one operation to the log."""

    @property
    def done(self) -> bool:
        """Whether the append is acknowledged, as the log's durability mode defines it. Raises what wait() would."""

    def wait(self, timeout: float | None = None) -> Any:
        """Wait until acknowledged. Raises WaitTimeout, NoSpace (it is not in the log), LogPoisoned (it may be)."""

    def __await__(self) -> Generator[Any, None, Any]: ...


class ReadClock(Protocol):
    """Supplies hybrid times for reading a tablet. Later operations always get later timestamps (sole_leader.py)."""

    def now(self) -> int:
        """Return a time after all operations so far and before all later ones. Raises DiskError."""

    def snapshot_at(self, timestamp: int, timeout: float | None = None) -> Snapshot:
        """Return a snapshot of everything below `timestamp`, after waiting for earlier operations in flight.

        Raises InvalidArgument for a time in the future, or WaitTimeout.
        """

    @property
    def is_idle(self) -> bool:
        """Whether no operation is between its append and its COMMIT."""


class LogSink(Protocol):
    """The log that a tablet appends to. replicate() is called by one thread at a time, in OpId order."""

    def lead(self) -> int:
        """Durably become the leader of a new term, and return it. Called once, before the first operation."""

    def next_index(self) -> int: ...

    def replicate(self, message: bytes) -> LogToken | None:
        """Queue a ReplicateMsg. Returns None if its index is no longer the next one, because earlier appends failed.

        Raises LogBackpressure (nothing was queued), LogPoisoned, LogClosed.
        """

    def replicate_write(self, batch: RowBatch, tablet_id: bytes, schema: bytes, term: int, index: int,
                        timestamp: int, after: LogToken | None = None) -> LogToken | None:
        """Like replicate(), for a write request with these operations. `schema` is the client's, serialised.

        Raises NoSpace if the earlier operation `after` was lost, so that nothing is queued after the gap.
        """

    def commit(self, message: bytes) -> None:
        """Queue a CommitMsg, which no caller waits for. Call it inside an `uninterrupted` block."""

    def sync(self) -> None:
        """Wait until all queued COMMITs survive a power loss, whatever the log's durability mode.

        Raises NoSpace, LogPoisoned, LogClosed or DiskError if some may not.
        """

    def set_schema(self, schema: Schema, version: int) -> None:
        """Set the schema for the headers of future log segments."""

    def anchor(self, index: int, owner: str) -> None:
        """Anchor the log at `index` for `owner`, replacing its previous anchor."""

    def release(self, owner: str) -> None:
        """Release the anchor of `owner`."""

    def bytes_from(self, indexes: Sequence[int]) -> list[int]:
        """For each index, return the bytes that an anchor there retains: its segment and all later ones."""

    def collect(self) -> int:
        """Run log GC, and return the bytes freed."""

    def flush(self, timeout: float | None = None) -> None:
        """Wait until everything queued is acknowledged. Raises WaitTimeout, NoSpace, LogPoisoned, LogClosed."""

    @property
    def read_bound(self) -> int:
        """A bound at or above all promised hybrid times, including those from before a restart."""

    def promise(self, time: int) -> None:
        """Durably promise that later operations are above this hybrid time. Syncs at most once a second. Raises
        DiskError.
        """

    def close(self) -> None: ...


class LogOwner(Protocol):
    """Maintenance's interface to a tablet's rows and log: a SoleLeader, or a replica's KeptLog."""

    rows: TabletRows

    def sync_log(self) -> None:
        """As LogSink.sync()."""

    def move_anchors(self) -> object:
        """Anchor the log where the stores need it now."""

    def log_bytes_from(self, indexes: Sequence[int]) -> list[int]:
        """As LogSink.bytes_from()."""

    def collect_log(self) -> int:
        """As LogSink.collect(), after move_anchors()."""


class WriteBudget(Protocol):
    """The memory budget, as a tablet's writers see it. Called without any of the tablet's locks."""

    def report_usage(self, memory_bytes: int, log_bytes: int) -> None:
        """Report the size of the in-memory stores and of the log. Must be fast: it runs about once for each MiB
        written.
        """

    @property
    def has_room(self) -> bool:
        """Whether memory is below the budget. Must be fast: it is read for each operation."""

    def wait_for_room(self, timeout: float | None) -> None:
        """Wait until memory is below the budget. Raises MemoryBackpressure on timeout, or if flushing fails."""
