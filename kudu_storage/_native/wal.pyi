from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Buffer, Callable, Collection, Generator, Iterable, Iterator
from contextvars import Context
from typing import Any, Final, Literal, NamedTuple, NoReturn, TypedDict, TypeGuard, disjoint_base, final

from kudu_storage._native.base import Disk, FileCipher, ServerKey
from kudu_storage.common.opid import OpId
from kudu_storage.common.times import Duration
from kudu_storage.errors import LogPoisoned

# -- wal/huge_pages.pyx ------------------------------------------------------------------------------------------------
def set_fast_time(seconds: float) -> None: ...
def mapped_bytes() -> int: ...

# -- wal/batch.pyx -----------------------------------------------------------------------------------------------------
def kept_batch_bytes() -> int: ...
def drop_kept_batches() -> None: ...

# -- wal/cache.pyx -----------------------------------------------------------------------------------------------------
class LogCache:
    """An in-memory cache of log messages by index, limited to `bytes_max` bytes.

    Args:
        bytes_max: The size limit.
        eviction: `"oldest"` evicts the oldest message first. `"readers"` follows the positions of sequential readers,
            and evicts the message that will be read last. Each message then takes about 200 bytes more.
    """

    def __init__(self, bytes_max: int, *, eviction: Literal["oldest", "readers"] = "oldest") -> None: ...
    def put(self, index: int, message: Buffer) -> None:
        """Store a copy of `message` at `index`, replacing all messages at and above that index."""
    def put_many(self, first_index: int, messages: Iterable[Buffer]) -> None:
        """Store messages at consecutive indexes from `first_index`, as `put()` does."""
    def pin_from(self, index: int) -> None:
        """Keep the messages at and above `index` even if the cache exceeds its size limit."""
    def evict(self, index: int) -> None:
        """Drop the messages up to and including `index`."""
    def read(self, from_index: int, max_bytes: int = ...) -> list[tuple[int, bytes]]:
        """Return `(index, message)` pairs from `from_index` up to the first gap or about `max_bytes` bytes."""
    def note_read(self, first_index: int, last_index: int) -> None:
        """Record that a reader got these messages from the log, after a miss. It needs `eviction="readers"`."""
    def stats(self) -> dict[str, Any]:
        """Return the cache's counters and sizes by name."""
    def check(self) -> None:
        """Verify the cache's internal invariants, and raise `AssertionError` if one is violated."""
    def __len__(self) -> int: ...

# -- wal/page.pyx ------------------------------------------------------------------------------------------------------
PAGE_BYTES: Final[int]

class SharedPage:
    """A mapping of a shared log's lock file (page.pxd), which must have at least `PAGE_BYTES`. It is thread-safe.

    A mapping keeps its descriptor's locks alive, also in a forked child, so `fd` must hold none. Creating it,
    `store()` and `try_lock()` raise NoSpace if the file system has no space for a store.
    """

    def __init__(self, fd: int, size_bytes: int) -> None: ...
    def reset(self) -> None:
        """Forget all that earlier processes have left, and begin a rewrite. The caller holds the tail's lock."""
    def leave(self) -> None:
        """Make `store()` do nothing from now on, as it does in a forked child."""
    def load(self, offset: int) -> int:
        """Read a 64-bit cell after the page. Its space must be allocated."""
    def store(self, offset: int, value: int) -> None:
        """Write a cell. Other processes see it before this one reads anything else."""
    def try_lock(self, fd: int, waited_s: float) -> bool:
        """Wait for the tail's lock for a few milliseconds. Raises OSError."""
    def unlock(self, fd: int) -> None: ...
    @property
    def tail(self) -> dict[str, int]: ...
    @property
    def published(self) -> int:
        """It rises with each tail, and is not used again after a reset."""
    @property
    def history(self) -> int: ...
    @property
    def synced(self) -> int: ...
    @property
    def failures(self) -> tuple[int, int]:
        """The number of failed syncs, and the errno of the last one."""
    @property
    def needs_recovery(self) -> bool:
        """Unless the caller holds the tail's lock, this is also true while another process writes."""
    def note_failure(self, error: int) -> None: ...
    def publish(self, tail: dict[str, int]) -> None:
        """This and the next two methods need the tail's lock."""
    def begin_rewrite(self, stayed: int | None = None) -> None:
        """Make readers wait, and tell them if the entries above `stayed` are about to be removed."""
    def end_rewrite(self, tail: dict[str, int]) -> None:
        """Publish a tail that is that of the files, and is durable."""

def holder_pid_in(start: bytes) -> int:
    """Return the last holder of the tail's lock, by the first bytes of a lock file, or 0 if it has released that."""

# -- wal/truncations.pyx -----------------------------------------------------------------------------------------------
class Truncations:
    """The truncations and replacements of a log since it was opened. Thread-safe."""

    def __init__(self, page: SharedPage | None = None) -> None:
        """With the page of a shared log, it has those of all processes."""
    @property
    def count(self) -> int:
        """How many cuts and replacements there were."""
    def add(self, stayed: int) -> None:
        """Operations above `stayed` are cut off."""
    def since(self, count: int) -> tuple[int, int]:
        """(how many there were, the lowest index that stayed in those after the first `count`, 2**63 - 1: none)."""

# -- wal/segment.pyx ---------------------------------------------------------------------------------------------------
_Outcome = Literal["end", "zero_tail", "torn_tail", "corrupt"]

@disjoint_base
class BatchChunk:
    def __len__(self) -> int: ...
    def __getitem__(self, position: int, /) -> bytes: ...
    def __iter__(self) -> Iterator[bytes]: ...
    def refs(self) -> list[tuple[int, int, int]]: ...

@disjoint_base
class SegmentScanner:
    """The entries of one segment, in chunks.

    outcome: None before next_chunk() returned None, then
        "end"        all bytes up to end_offset were entries
        "zero_tail"  an unclosed segment whose rest is zeros (preallocated space)
        "torn_tail"  an unclosed segment with an incomplete or corrupt last entry and nothing valid after it
        "corrupt"    anything else
    offset: first byte that no returned batch covers; detail: what is wrong there; error_kind: `kind` of the class in
    kudu_storage.errors that stands for it, None for "end" and "zero_tail".
    """

    def __new__(cls, fd: int, *, first_offset: int, end_offset: int, file_size: int, codec: int = 1,
                v1: bool = False, closed: bool = False, cipher: FileCipher | None = None) -> SegmentScanner: ...
    @property
    def fd(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def end_offset(self) -> int: ...
    @property
    def file_size(self) -> int: ...
    @property
    def codec(self) -> int: ...
    @property
    def v1(self) -> bool: ...
    @property
    def closed(self) -> bool: ...
    @property
    def outcome(self) -> _Outcome | None: ...
    @property
    def detail(self) -> str | None: ...
    @property
    def error_kind(self) -> str | None: ...
    def next_chunk(self, target_bytes: int = 1048576) -> BatchChunk | None: ...

def read_batch_at(fd: int, offset: int, *, file_size: int, codec: int = 1, v1: bool = False,
                  cipher: FileCipher | None = None) -> BatchChunk: ...
def find_entry_header(fd: int, first: int, file_size: int, v1: bool = False,
                      cipher: FileCipher | None = None) -> int | None: ...

# -- wal/entry.pyx -----------------------------------------------------------------------------------------------------
OP_NAMES: dict[int, str]

class _ParsedEntry(TypedDict):
    type: str
    op_type: str
    id: OpId
    timestamp: int
    message: bytes | None
    request: bytes | None
    result: bytes | None

@disjoint_base
class EntryTally:
    """Counts of the entries in a sequence of batches.

    first_replicate, last_replicate: in file order. jumps: up to 100 of (index before, index after, file offset of the
    batch) where a REPLICATE's index is more than one above the REPLICATE before it, one a batch. backward_jumps
    counts the REPLICATEs that replace older ones. batch_sizes: largest size of the bucket
    (2**n - 1 bytes after decompression) to number of batches.
    """

    def add(self, chunk: BatchChunk) -> None: ...
    @property
    def malformed_offset(self) -> int | None: ...
    @property
    def entries(self) -> int: ...
    @property
    def replicates(self) -> int: ...
    @property
    def commits(self) -> int: ...
    @property
    def batches(self) -> int: ...
    @property
    def single_entry_batches(self) -> int: ...
    @property
    def mixed_batches(self) -> int: ...
    @property
    def stored_bytes(self) -> int: ...
    @property
    def data_bytes(self) -> int: ...
    @property
    def largest_batch_bytes(self) -> int: ...
    @property
    def batch_sizes(self) -> dict[int, int]: ...
    @property
    def ops_by_type(self) -> dict[str, int]: ...
    @property
    def min_replicate_index(self) -> int | None: ...
    @property
    def max_replicate_index(self) -> int | None: ...
    @property
    def max_commit_index(self) -> int | None: ...
    @property
    def first_replicate(self) -> OpId | None: ...
    @property
    def last_replicate(self) -> OpId | None: ...
    @property
    def max_term(self) -> int | None: ...
    @property
    def min_timestamp(self) -> int | None: ...
    @property
    def max_timestamp(self) -> int | None: ...
    @property
    def backward_jumps(self) -> int: ...
    @property
    def jumps(self) -> tuple[tuple[int, int, int], ...]: ...

def parse_batch(data: bytes) -> list[_ParsedEntry]: ...

# -- wal/manifest.pyx --------------------------------------------------------------------------------------------------
MANIFEST_NAME: str

# -- wal/entries.pyx ---------------------------------------------------------------------------------------------------
@disjoint_base
class CachedBatch:
    """A batch held by a reader. A buffer: its LogEntryBatchPB, without a copy."""

    def __buffer__(self, flags: int, /) -> memoryview: ...
    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def term(self) -> int: ...

@disjoint_base
class Entry:
    """One operation (a REPLICATE message) of a log. `memoryview(entry)` is its payload."""

    @property
    def index(self) -> int:
        """The entry's index in the log."""
    @property
    def term(self) -> int:
        """The Raft term in which the entry was appended."""
    @property
    def timestamp(self) -> int:
        """The entry's hybrid timestamp."""
    @property
    def op_type(self) -> int:
        """The number of the entry's operation type, as in Kudu's `OperationType`."""
    @property
    def is_user(self) -> bool:
        """Whether the entry holds a program's own payload, as opposed to one of Kudu's operations."""
    @property
    def op_id(self) -> OpId:
        """The entry's term and index."""
    @property
    def payload(self) -> memoryview:
        """A view of a user entry's payload, or of a Kudu operation's request. `bytes()` copies it."""
    def __bytes__(self) -> bytes: ...
    def __len__(self) -> int: ...
    def __buffer__(self, flags: int, /) -> memoryview: ...

@final
class EntryIterator[T]:
    """Entries from `index` to `end`, about max_bytes of them (at least one); as_bytes: their payloads as bytes.

    The source is called as a lookup.Source is. If it has `truncations`, and the `truncation_count` up to which it knows
    them, it is asked again at a gap, and before the next entry when something was truncated or replaced.
    """

    def __init__(self, source: Callable[[int, int, int], tuple[CachedBatch | BatchChunk, int]], index: int,
                 end: int, max_bytes: int | None = None, *, as_bytes: bool = False) -> None: ...
    def __iter__(self) -> EntryIterator[T]: ...
    def __next__(self) -> T: ...

@final
class PayloadBlock:
    """The payloads of consecutive entries in one buffer. `len()` is their number."""

    def __new__(cls, first_index: int, data: bytes, packed_offsets: bytes) -> PayloadBlock: ...
    @property
    def first_index(self) -> int:
        """The index of the first entry."""
    @property
    def data(self) -> bytes:
        """The payloads, with nothing between them."""
    @property
    def offsets(self) -> memoryview:
        """64-bit positions as in Arrow's `large_binary`: payload `i` is `data[offsets[i]:offsets[i + 1]]`."""
    def __len__(self) -> int: ...

def payload_blocks(entries: Iterator[Entry]) -> Iterator[PayloadBlock]: ...

# -- wal/extent.pyx ----------------------------------------------------------------------------------------------------
@final
class SegmentDescriptor: ...

@final
class ExtentChunk(BatchChunk): ...

@final
class Extent:
    """The operations `first` to `last` of a segment, none of which replaces another.

    Args:
        segment: An open wal.reader.Segment, whose descriptor it takes over.
        first_offset, skipped_bytes: The batch with which the extent begins, and the position in that batch.
        is_active: The log's writer may append to it.
        keeps_descriptor: Otherwise each reader opens the file again, and checks that it is the same.
        fingerprint: For that check, the bytes before the segment's `end_offset`, as they are stored.
    """

    def __new__(cls, segment: Any, first: int, last: int, first_offset: int, skipped_bytes: int, *, is_active: bool,
                keeps_descriptor: bool, fingerprint: bytes) -> Extent: ...
    @property
    def segment(self) -> Any: ...
    @property
    def first(self) -> int: ...
    @property
    def last(self) -> int: ...
    @property
    def end_offset(self) -> int: ...
    @property
    def is_active(self) -> bool: ...

# -- wal/writer.pyx ----------------------------------------------------------------------------------------------------
@final
class Append:
    """The token that `append()` returns. Call `wait()` or await it to know when the entries are durable."""

    @property
    def first_index(self) -> int:
        """The index of the first appended entry."""
    @property
    def last_index(self) -> int:
        """The index of the last appended entry."""
    @property
    def term(self) -> int:
        """The Raft term of the appended entries."""
    @property
    def first(self) -> OpId:
        """The OpId of the first appended entry."""
    @property
    def last(self) -> OpId:
        """The OpId of the last appended entry."""
    @property
    def done(self) -> bool:
        """Whether the entries are as durable as the log's `durability` requires. Raises if the append failed."""
    def add_done_callback(self, callback: object, *, context: object = None) -> NoReturn:
        """Raises WrongType. `asyncio.wait()` calls it, and needs `asyncio.ensure_future(token)` instead."""
    def wait(self, timeout: Duration | None = None) -> Append:
        """Block until the entries are acknowledged, and return this token.

        Raises `WaitTimeout` after `timeout` seconds. If no other thread is writing, this one writes and syncs the
        entries itself, and neither the timeout nor a signal ends that. `await` never blocks on the disk.
        """
    def __await__(self) -> Generator[Any, None, Append]:
        """A token is no future, so `asyncio.wait()` needs `asyncio.ensure_future(token)`."""

def seconds_of(timeout: Duration | None) -> float | None: ...

class LogAppender:
    """The native base class of `Log`, which implements appending."""

    _writer: LogWriter
    _waits_for_room: bool
    _joined: Any
    def _append_without_writer(self, payloads: list[Any]) -> Append: ...
    def append(self, payload: Buffer, *, timeout: Duration | None = None) -> Append:
        """Queue one entry and return its token at once, without waiting for the disk.

        Args:
            timeout: Seconds to wait if the queue is full, whatever `when_full` says. Then it raises RequestWithdrawn,
                which is a WaitTimeout, and has appended nothing.
        """
    def append_many(self, payloads: Iterable[Buffer] | Buffer, *, timeout: Duration | None = None) -> Append:
        """Queue several entries as one batch, which is acknowledged as a unit. `timeout` is as for `append()`.

        `payloads` may also be a two-dimensional buffer, such as a NumPy array, with an entry in each row.
        """

class LogWriter:
    """The single writer of a log directory."""

    admit: Callable[[], None] | None
    is_admitted: bool
    directory_lock: object
    follows_tokens: bool
    waiter_factory: Callable[[LogWriter], None] | None
    @property
    def waiters(self) -> Any: ...
    @property
    def truncations(self) -> Truncations: ...
    def __init__(self, path: str, *, header_before: bytes, header_after: bytes, codec: int = 1, durability: int = 0,
                 interval_s: float = 0.05, segment_bytes: int = ..., queued_bytes_max: int = ...,
                 cache_bytes_max: int = ..., sequence: int = 0, term: int = 1, last_term: int = 0, next_index: int = 1,
                 last_timestamp: int = 0, idle_s: float = 5.0, zero_ahead: bool = True, has_spare_core: bool = False,
                 lock: tuple[int, int] = (0, 0), truncations: Truncations | None = None,
                 disk: Disk = ..., key: ServerKey | None = None,
                 writer_id: int = 0) -> None: ...
    @property
    def path(self) -> str: ...
    @property
    def state(self) -> dict[str, Any]: ...
    def wrote_plain(self, sequence: int) -> bool: ...
    def durations(self, *, of_syncs: bool) -> tuple[list[int], float]: ...
    @property
    def next_index(self) -> int: ...
    @property
    def last(self) -> OpId: ...
    @property
    def durable(self) -> OpId: ...
    @property
    def written_end(self) -> tuple[int, int, int, int]: ...
    @property
    def durable_index(self) -> int: ...
    @property
    def written_index(self) -> int: ...
    @property
    def last_timestamp(self) -> int: ...
    term: int
    def append_many(self, payloads: list[bytes], timestamp: int = 0) -> Append: ...
    def append_entries(self, body: bytes, *, replace: bool = False, lazy: bool = False) -> Append: ...
    def poison(self, error: int) -> None: ...
    @property
    def is_poisoned(self) -> bool: ...
    @property
    def awaits_recovery(self) -> bool: ...
    def poisoned(self) -> LogPoisoned: ...
    def set_async(self, event_fd: int, waiters: object) -> None: ...
    def arm(self, token: Append) -> bool: ...
    def hurry(self) -> None: ...
    def leave_alone(self) -> bool: ...
    def write_here(self) -> bool: ...
    def write_by_hand(self) -> None: ...
    def pump(self) -> None: ...
    def prepare(self) -> bool: ...
    def note_sync(self) -> None: ...
    def roll(self, sequence: int) -> bool: ...
    @property
    def segment_progress(self) -> tuple[int, float | None]: ...
    def set_header(self, header_after: bytes) -> None: ...
    def flush(self, timeout: Duration | None = None) -> None: ...
    def raise_if_lost(self) -> None: ...
    def wait_written(self, index: int, timeout: Duration | None = None) -> None: ...
    def notify_written(self, event_fd: int, index: int) -> bool: ...
    def forget(self, event_fd: int) -> None: ...
    def close(self, *, seal: bool = True) -> None: ...
    def evict(self, index: int) -> None: ...
    def cached_to(self, index: int, max_bytes: int) -> int: ...
    def cached(self, index: int, *, unwritten: bool = False) -> CachedBatch | None: ...

# -- wal/futures.pyx ---------------------------------------------------------------------------------------------------
@final
class TokenFuture:
    """The future that a token yields to the one task that awaits it."""

    def get_loop(self) -> AbstractEventLoop: ...
    def done(self) -> bool: ...
    def cancelled(self) -> bool: ...
    def result(self) -> None: ...
    def add_done_callback(self, callback: Callable[[TokenFuture], object], *,
                          context: Context | None = None) -> None: ...
    def cancel(self, msg: object = None) -> bool: ...

class FutureQueue:
    """The futures that wait in one event loop, in the order in which they were awaited."""

    def __init__(self, loop: AbstractEventLoop) -> None: ...
    @property
    def loop(self) -> AbstractEventLoop: ...
    @property
    def futures(self) -> deque[TokenFuture]: ...
    def take_settled(self) -> list[TokenFuture]: ...

class Waiters:
    """The native base class of LoopWaiters, which supplies `_lock` and `_bind()`."""

    def future_of(self, token: Append) -> TokenFuture | None: ...
    def hurry(self, queue: FutureQueue) -> None: ...
    def wake(self, queue: FutureQueue) -> None: ...

def resolve(futures: Iterable[TokenFuture]) -> None: ...

# -- wal/log_caches.pyx ------------------------------------------------------------------------------------------------
@final
class LogCaches:
    """Enforces a global limit on the caches of unshared logs."""

    bytes_max: int
    def __init__(self, bytes_max: int) -> None: ...
    @property
    def used_bytes(self) -> int:
        """The sum of the caches' sizes, as of each one's last eviction."""
    def evict(self, log: LogAppender, index: int) -> None:
        """Evict the log's operations up to `index`. Then evict from any log until the global limit holds."""
    def empty(self, log: LogAppender) -> None:
        """Evict all operations that are written. Also call this before closing the log."""

# -- wal/lookup.pyx ----------------------------------------------------------------------------------------------------
@disjoint_base
class LogLookup:
    """The extents that a log's readers share. It is thread-safe.

    Its subclass LogReading has what it calls: locate(), slots(), check_follows(), gone() and failure().

    Args:
        writer: None for a read-only log.
        first_sequence_offset: The cell of a shared log's page that has the number of the first retained segment.
    """

    writer: LogWriter | Any
    def __init__(self, writer: LogWriter | None, first_sequence_offset: int | None = None) -> None: ...
    @property
    def truncations(self) -> Truncations: ...
    def collected(self, first_sequence: int) -> None:
        """Close the segments below this one, which log GC removes."""
    def truncated(self) -> None:
        """Close all segments, because they were truncated or are about to be recovered."""
    def close(self) -> None: ...
    def source(self, view: Callable[[], Any], truncation_count: int | None = None, *,
               uses_cache: bool = True, is_sequential: bool = True) -> Source:
        """A tailing reader passes its `truncation_count`, so that it never continues in another history.

        The cache keeps entries only for a reader that `is_sequential`.
        """
    def is_known(self, index: object, last: int) -> TypeGuard[int]:
        """Whether this is an index up to `last` in the active segment or a kept extent, and so is valid."""
    def find(self, index: int) -> Entry | None:
        """Return an operation of a kept extent. After None, a Source finds it or says what is wrong."""

@final
class Source:
    """Supplies one reader with the parts of a log, all of one history. It is not thread-safe.

    Its calls raise Collected, NotYetWritten, CorruptionError, DiskError and LogClosed.
    """

    @property
    def truncations(self) -> Truncations: ...
    @property
    def truncation_count(self) -> int: ...
    def __call__(self, index: int, last: int, max_bytes: int) -> tuple[CachedBatch | BatchChunk, int]:
        """Return a part that holds `index`, and the last index that counts in it. The limits size the read."""
    def batches(self, first: int, last: int, max_bytes: int) -> list[CachedBatch | bytes]:
        """Return batches with exactly the operations `first` to `last`, or `max_bytes` of them, but at least one."""
    def prepared(self, first: int, last: int, max_bytes: int,
                 maker: Callable[[Any, int, int, int], tuple[bytes, list[Any], bool]]) -> list[tuple[bytes, list[Any]]]:
        """Like batches(), but return the bytes and the runs that `maker` gives for each part (wal/log_batches.py)."""

# -- wal/named_stores.pyx ----------------------------------------------------------------------------------------------
class NamedStores:
    """The stores that a log's COMMITs name, and which of them are flushed.

    Args:
        last_durable_mrs_id: of the superblock; None: there is none, and nothing is known to be flushed.
        rowsets: (id, last durable delta store id) of its rowsets.
        closed_transactions: the ids of the transactions that it records as aborted, or as committed and flushed.
    """

    backup_index: int
    """The last operation that a backup's stores can hold. The rows of later writes are found by key."""

    flushed_until: int
    """The rows of writes above this timestamp are looked at even if a restart has marked them as flushed."""

    def __init__(self, last_durable_mrs_id: int | None = None, rowsets: Collection[tuple[int, int]] = ...,
                 closed_transactions: Collection[int] = ...) -> None: ...
    @property
    def knows_flushed(self) -> bool: ...
    @property
    def rowset_count(self) -> int: ...
    def is_flushed(self, memrowset_id: int | None, rowset_id: int | None, dms_id: int | None) -> bool:
        """Whether a store's rows or changes are on disk: of a MemRowSet, or else of a rowset's delta store."""
    @property
    def highest_memrowset_id(self) -> int:
        """The highest id of a MemRowSet that a COMMIT named so far, or -1."""
    @property
    def lowest_active_memrowset_id(self) -> int:
        """The lowest id of an unflushed MemRowSet that a COMMIT named so far, or -1."""
    @property
    def later_rowset_id(self) -> int:
        """The first rowset that a COMMIT named and that was written after the superblock, or -1."""
    @property
    def highest_rowset_id(self) -> int:
        """The highest id of a rowset that a COMMIT named so far, or -1."""
    @property
    def delta_store_ids(self) -> list[tuple[int, int]]:
        """(rowset, highest delta store that a COMMIT named so far) of the superblock's rowsets."""

# -- wal/operations.pyx ------------------------------------------------------------------------------------------------
# (term, first index, last index, kind, bytes, request of a configuration)
_Run = tuple[int, int, int, int, int, bytes | None]

@disjoint_base
class Operation:
    """One operation, for its state machine. `payload` is None for those that are not the state machine's."""

    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def timestamp(self) -> int: ...
    @property
    def kind(self) -> int: ...
    @property
    def payload(self) -> bytes | None: ...
    def _after(self, size_bytes: int) -> Operation: ...

@disjoint_base
class LogScan:
    """Collects what a replica needs to know about its log at startup."""

    def __init__(self) -> None: ...
    @property
    def spans(self) -> list[tuple[int, int]]: ...
    @property
    def configs(self) -> list[tuple[int, bytes]]: ...
    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def commit_index(self) -> int: ...
    @property
    def timestamp(self) -> int: ...
    def add(self, chunk: BatchChunk) -> None: ...
    def add_batch(self, batch: Buffer) -> None: ...

def look(batch: Buffer, first: int, last: int, max_bytes: int) -> tuple[int, int, list[_Run]]: ...
def operations(batch: Buffer, first: int, last: int) -> list[Operation]: ...
def encode_commits(runs: list[_Run]) -> bytes: ...

# -- wal/replaced.pyx --------------------------------------------------------------------------------------------------
@disjoint_base
class CutFinder:
    """Finds where a segment replaces its own operations. Feed it all chunks in order."""

    @property
    def cuts(self) -> list[tuple[int, int, int]]:
        """The index, its batch's offset and the position in that batch, for each cut that is not itself replaced."""
    def add(self, chunk: BatchChunk) -> None:
        """Raises BadFormat."""

# -- wal/shared_writer.pyx ---------------------------------------------------------------------------------------------
class SharedWriter(LogWriter):
    """The writer of one process of a shared log. Call `share()` first, and then `serve()` in a thread.

    Only a replaced directory poisons it. Any other failure fails the batches in its queue, and later ones are written
    once the log is recovered.
    """

    def share(self, page: SharedPage, lock_fd: int, participant_count_offset: int, participant_number: int,
              admitted_offset: int) -> None:
        """Append at the page's tail. `lock_fd` is a descriptor of the lock file that nothing else uses."""
    def adopt(self, generation: int, header_after: bytes, codec: int, segment_bytes: int, writer_id: int) -> None:
        """Take over the settings of a generation of the tail, and go on writing."""
    def serve(self, timeout_s: float) -> bool:
        """Write what no thread waits for, and tell readers of the entries of other processes.

        Returns True if the log may need recovery. Nothing is written then until `adopt()` or `fail_queue()`.
        """
    def fail_queue(self, error: int) -> None:
        """Fail the queued batches with this errno, because the log could not be recovered. 0 stands for memory."""
    def release_closed_segment(self) -> None:
        """Close the segment that this process wrote last, if the log has left it. Log GC can then free its space."""
    def request_sync(self) -> None:
        """Queue a sync of what any process has written, if there is something to sync."""
    def wait_for_queue(self, timeout_s: float | None = None, *, refuses_more: bool = False) -> bool:
        """Return whether what is queued now has succeeded or failed in time. `flush()` raises a failure later."""
    def token_of_queue(self) -> Append:
        """Return a token that is settled with the last batch that is queued now."""
    def wait_for_last(self) -> None:
        """Like `wait_for_queue()`, but it raises as `wait_for_ids()`, unless the queued entries were given up."""
    def is_holder_stopped(self) -> bool:
        """Return whether repeated calls have seen the queue wait for a stopped process."""
    def wait_for_ids(self, token: Append) -> None:
        """In an event loop, wait until the token is settled, or raise WaitTimeout if the lock's holder is stopped."""
    def note_given_up(self, token: Append) -> None:
        """Record that a task was cancelled while it awaited the token."""
    @property
    def is_queue_given_up(self) -> bool:
        """Whether that is so for all batches in the queue."""
    @property
    def is_held_up(self) -> bool:
        """Whether the queue waits for another process or for a recovery, and not for its own write."""
    @property
    def is_closed(self) -> bool: ...
    @property
    def blocked_s(self) -> float:
        """For how long queued batches have waited for another process to release the tail."""

# -- wal/store_anchors.pyx ---------------------------------------------------------------------------------------------
class StoreUse(NamedTuple):
    memrowset_id: int | None
    rowset_id: int | None
    dms_id: int | None
    first_index: int
    first_timestamp: int | None
    last_index: int
    operations: int
    rows: int
    bytes: int

class InFlight(NamedTuple):
    first_index: int
    first_timestamp: int
    operations: int

@disjoint_base
class StoreAnchors:
    """For each store that a log's COMMITs refer to, the operations that it received and their contents.

    A store whose first operation is older than the log has first_timestamp None. rows: row operations that changed
    something in the store. bytes: of the requests, a row operation's share being its request's size by their number.
    """

    def add(self, chunk: BatchChunk) -> None:
        """All entries of a chunk, in the log's order. Raises BadFormat at a malformed batch, with its offset; what
        was before it counts."""
    @property
    def stores(self) -> list[StoreUse]:
        """By first index."""
    @property
    def in_flight(self) -> InFlight | None:
        """Operations at the log's end that have no COMMIT."""

# -- wal/summary.pyx ---------------------------------------------------------------------------------------------------
@disjoint_base
class Span:
    """The indexes `first` to `last` of one term, in the batches from offset `start` to offset `end`.

    `digests` has two u64 for each operation: its timestamp, and the size and checksum of its request.
    """

    @property
    def term(self) -> int: ...
    @property
    def first(self) -> int: ...
    @property
    def last(self) -> int: ...
    @property
    def start(self) -> int: ...
    @property
    def end(self) -> int: ...
    @property
    def digests(self) -> bytearray: ...

@disjoint_base
class Summary:
    """The entries of consecutive batches up to offset `end`, in file order.

    `alterations` has the indexes of schema changes. `has_rows` says that an entry is one that only a tablet logs.
    """

    def __new__(cls, start: int, header_bytes: int) -> Summary: ...
    @property
    def operations(self) -> list[Span]: ...
    @property
    def commits(self) -> list[Span]: ...
    @property
    def alterations(self) -> list[int]: ...
    @property
    def end(self) -> int: ...
    @property
    def entries(self) -> int: ...
    @property
    def has_rows(self) -> bool: ...
    def add(self, chunk: BatchChunk, until: int) -> bool:
        """Returns False at a batch that is malformed, skips an index, or does not begin before offset `until`."""

def select_entries(batch: bytes, term: int, first: int, last: int, last_commit: int) -> bytes:
    """Return a batch of these operations, of any term if `term` is negative, and of the COMMITs up to `last_commit`."""
