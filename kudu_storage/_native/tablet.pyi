from asyncio import AbstractEventLoop
from collections.abc import Buffer, Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Self, final, overload

from kudu_storage._native.rows import (
    ColumnBlock,
    ColumnTests,
    KeyEncoder,
    KeyIntervals,
    Projection,
    RowBatch,
    RowLayout,
    Snapshot,
)
from kudu_storage._native.stores import (
    BlockSink,
    BloomWriter,
    CFileReader,
    CFileWriter,
    ColumnCursor,
    DeltaApplier,
    DeltaCells,
    DeltaMemStore,
    DeltaMerge,
    DeltaRun,
    MemRowSet,
    ScratchSpace,
)
from kudu_storage._native.wal import Append, BatchChunk, LogWriter, NamedStores
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.bootstrap.log.problems import ProblemFacts
from kudu_storage.tablet.replica.replicated.admission import Unfit
from kudu_storage.tablet.replica.replicated.log_retention import KeptLog
from kudu_storage.tablet.stores.rows import TabletRows

# -- scans/bloom_reader.pyx --------------------------------------------------------------------------------------------
class BloomReader:
    """A bloom file: `probe` says no only when the key is certainly not there."""

    reader: CFileReader
    def __init__(self, reader: CFileReader) -> None: ...
    def probe(self, key: bytes) -> bool: ...

# -- scans/candidates.pyx ----------------------------------------------------------------------------------------------
def skipped_rows() -> int:
    """Rows of flushed rowsets that this process's scans have passed over because they were no candidates."""

@final
class CandidateRows:
    """The zones among rows [first, end) of a rowset in which a row may pass `tests`. At first these are all.

    Add the tested columns, and then the deltas of any rows before asking for their batches.
    """

    def __new__(cls, layout: RowLayout, tests: ColumnTests, row_count: int, first: int, end: int,
                zone_rows: int) -> Self: ...
    @property
    def excludes_some(self) -> bool:
        """Whether base data has excluded a zone."""
    def add_column(self, column: int, file: CFileReader | None) -> None:
        """Exclude zones by a column's zone map, or without a file by its default. Raises CorruptionError, DiskError."""
    def add_keys(self, index: CFileReader, intervals: KeyIntervals) -> None:
        """Exclude zones by seeking in the rowset's key index, as a skip scan. Raises CorruptionError, DiskError."""
    def doubtful(self, first: int, end: int, columns: Iterable[int]) -> tuple[int, int]:
        """Return a range that covers the rows in [first, end) which only these columns exclude. It may be empty."""
    def add_run(self, run: DeltaRun, snapshot: Snapshot) -> None:
        """Take back the exclusions that a block of a delta file contradicts at the snapshot."""
    def add_memory(self, store: DeltaMemStore, snapshot: Snapshot, first: int, end: int) -> None:
        """As add_run(), for the changes of rows [first, end) in a DeltaMemStore."""
    def next_batch(self, first: int, end: int, rows_max: int) -> tuple[int, int]:
        """Return the next rows to read in [first, end), which begin and end with a candidate; or (end, end)."""

# -- scans/selection.pyx -----------------------------------------------------------------------------------------------
class ColumnSelector:
    """Selects the rows whose base data satisfies one column's predicates.

    Args:
        layout: of the scan.
        tests: on columns of it.
        column: the one whose tests these are.
        cursor: in its file, or None where the rowset lacks the column.
    """

    def __init__(self, layout: RowLayout, tests: ColumnTests, column: int, cursor: ColumnCursor | None) -> None: ...
    @property
    def column(self) -> int: ...
    @property
    def decoded_rows(self) -> int: ...

# -- scans/rowset.pyx --------------------------------------------------------------------------------------------------
class KeyFinder:
    def __init__(self, index: CFileReader, bloom: BloomReader | None, min_key: bytes, max_key: bytes) -> None: ...
    @property
    def index(self) -> CFileReader: ...
    @property
    def bloom(self) -> BloomReader | None: ...
    @property
    def min_key(self) -> bytes: ...
    @property
    def max_key(self) -> bytes: ...
    @property
    def bloom_misses(self) -> int: ...
    def find_row(self, key: bytes) -> int | None: ...
    def first_row(self, key: bytes) -> int: ...
    def first_row_at_once(self, key: bytes) -> int:
        """As first_row(), but raises BlockingIOError where that would have to read a file."""

class RowSetReader:
    def __init__(self, applier: DeltaApplier, files: Sequence[CFileReader | None], row_count: int,
                 tests: ColumnTests | None = None, kept: int | None = None) -> None: ...
    @property
    def applier(self) -> DeltaApplier: ...
    @property
    def row_count(self) -> int: ...
    @property
    def schema(self) -> Schema: ...
    @property
    def decoded_for_tests(self) -> int: ...
    @property
    def read_bytes(self) -> int: ...
    def read(self, first: int, count: int, undos: list[DeltaRun], redos: list[DeltaRun],
             memory: DeltaMemStore | None = None, flushing: DeltaMemStore | None = None,
             candidates: CandidateRows | None = None) -> ColumnBlock | None: ...

def read_delta_leaf(cursor: ColumnCursor, index: int) -> ColumnBlock: ...

# -- scans/held_memory.pyx ---------------------------------------------------------------------------------------------
def allocated_bytes(held: Iterable[ColumnBlock | DeltaRun | RowSetReader | None]) -> int:
    """Return the size of the buffers of these objects. One that is given twice counts once."""

# -- scans/row_changes.pyx ---------------------------------------------------------------------------------------------
class DeltaFinder:
    """Finds the deltas of single rows in one delta file.

    Args:
        file: a kudu_storage.tablet.stores.delta_files.DeltaFile.
    """

    def __init__(self, file: Any) -> None: ...
    def has_change_since(self, row: int, timestamp: int) -> bool:
        """Whether the file has a delta of the row at this timestamp or later. May block on the disk."""

# -- scans/point_rows.pyx ----------------------------------------------------------------------------------------------
class StoredRows:
    def __init__(self, layout: RowLayout, finder: KeyFinder, files: Iterable[CFileReader | None],
                 deltas: Iterable[DeltaFinder], memory: DeltaMemStore,
                 flushing: DeltaMemStore | None = None) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def row_count(self) -> int: ...
    def first_row_at_once(self, key: bytes) -> int:
        """As KeyFinder.first_row_at_once()."""

# -- scans/point_reader.pyx --------------------------------------------------------------------------------------------
class KeyedStores:
    def __init__(self, memory: Iterable[MemRowSet], rowsets: Iterable[Any], layout: RowLayout) -> None: ...
    @property
    def layout(self) -> RowLayout: ...

class PointReader:
    """Reads single rows by key: a value, a sequence of values, or a mapping by column name. Threads may share it.

    All raise InvalidArgument and LimitExceeded for keys that cannot be, CorruptionError's kinds and DiskError.
    """

    def __init__(self, layout: RowLayout, row_type: type[tuple[Any, ...]], *, waits: bool = True) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def keys(self) -> KeyEncoder: ...
    def get(self, stores: KeyedStores, snapshot: Snapshot, key: object) -> Any:
        """The row, or None."""
    def get_many(self, stores: KeyedStores, snapshot: Snapshot, keys: Iterable[object]) -> list[Any]:
        """A row or None for each key."""
    def contains(self, stores: KeyedStores, snapshot: Snapshot, key: object) -> bool: ...

class RowComparer(PointReader):
    """Compares the columns at `positions` of a writer's schema. Its methods raise BadFormat, or as a CellReader."""

    def __init__(self, projection: Projection, positions: Iterable[int], *, waits: bool) -> None: ...
    def doubtful(self, stores: KeyedStores, snapshot: Snapshot, rows: bytes, indirect_data: bytes,
                 pending: dict[bytes, Any]) -> dict[int, tuple[tuple[int, bytes | None], ...]]:
        """Return the operations' cells by number, except where the stored row has their bytes and is not `pending`."""

class BlockReader(PointReader):
    """Gives rows as a block of the named columns. Without `waits` it raises BlockingIOError where it needs a file."""

    def __init__(self, layout: RowLayout, names: Sequence[str], *, waits: bool) -> None: ...
    @property
    def schema(self) -> Schema: ...
    def find(self, stores: KeyedStores, snapshot: Snapshot, keys: list[bytes],
             first: int = 0) -> tuple[ColumnBlock, int]:
        """Look up some encoded keys from index `first` on. Returns their rows, and the index of the next key."""
    def read(self, rows: StoredRows, snapshot: Snapshot, first: int, end: int, limit: int) -> ColumnBlock:
        """Return the first `limit` live rows of [first, end) from the cache. With `waits`, it unpacks blocks.

        Raises BlockingIOError where a scan does better: a block is not cached, or the rows are large or mostly deleted.
        """

class CellReader(PointReader):
    """Reads raw cells, for one thread at a time. Without `waits` it raises BlockingIOError where it needs a file."""

    def __init__(self, layout: RowLayout) -> None: ...
    def read(self, stores: KeyedStores, snapshot: Snapshot, waits: bool, key: bytes, column: int) -> list[Any] | None:
        """Return None if no row has the encoded key. Otherwise the list has the cell of `column`, unless that is -1,
        and Ellipsis for all other columns.
        """

# -- scans/short_requests.pyx ------------------------------------------------------------------------------------------
@final
class ShortPlan:
    """How one tablet serves the scans with certain settings.

    Args:
        reader: A served_scan.ShortReader of their projection, which has `column_count` columns.
        range_of: Turns bounds and a limit into what the reader takes, or into None for a long range.
    """

    def __init__(self, layout: RowLayout, reader: Any,
                 range_of: Callable[[bytes | None, bytes | None, int | None], object], column_count: int, *,
                 is_columnar: bool, reads_resident: bool) -> None: ...

@final
class ShortScans:
    """Serves scans of the latest rows that select one key, or a short range of keys.

    Args:
        loop: The event loop whose clock has stamped the RPCs.
        running: Returns the running tablet with an id.
        timestamp: Reads the server's clock.
        bytes_at_once: Returns the size limit of a response, given the RPC and its batch size; 0 rejects the scan.
        settings_of: Validates the fields of a NewScanRequestPB that are not parsed natively. None rejects the scan.
        plan_of: Returns the plan for these settings and a tablet's layout, or None.
    """

    rows_returned_count: int

    def __init__(self, loop: AbstractEventLoop, running: Callable[[str], Any], timestamp: Callable[[], int],
                 bytes_at_once: Callable[[Any, int | None], int], settings_of: Callable[[bytes], Hashable | None],
                 plan_of: Callable[[Any, RowLayout], ShortPlan | None]) -> None: ...
    def serve(self, call: Any, confirmed: object = None) -> Any:
        """Return the ScanResponsePB and the sidecars for an RPC. Raises what the callbacks and reading raise.

        Returns None for any other request, and False if the rows of a short scan cannot be read at once. For a
        scan that needs a read barrier, it returns the tablet's leader gate. Pass that as `confirmed` after the barrier.
        """

# -- rewrites/base_rows.pyx --------------------------------------------------------------------------------------------
class BaseRows:
    def __init__(self, layout: RowLayout, readers: Sequence[CFileReader | None], row_count: int, *,
                 batch_bytes: int = ...) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def row_count(self) -> int: ...
    def next(self) -> ColumnBlock | None: ...

# -- rewrites/column_fold.pyx ------------------------------------------------------------------------------------------
class ColumnFold:
    def __init__(self, base: BaseRows, layout: RowLayout, redo: DeltaMerge, *, history_mark: int = 0,
                 scratch: ScratchSpace | None = None, has_reinserts: bool = True) -> None: ...
    @property
    def base(self) -> BaseRows: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def redo(self) -> DeltaMerge: ...
    def next(self, undo: DeltaCells, redo: DeltaCells) -> ColumnBlock | None: ...

# -- rewrites/memrowset_flush.pyx --------------------------------------------------------------------------------------
class FlushScan:
    def __init__(self, rows: MemRowSet, layout: RowLayout, snapshot: Snapshot, *, history_mark: int = 0,
                 scratch: ScratchSpace | None = None) -> None: ...
    @property
    def rows(self) -> MemRowSet: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def snapshot(self) -> Snapshot: ...
    def next(self, undo: DeltaCells, redo: DeltaCells, *, first_row: int,
             rows_max: int = 4096) -> tuple[ColumnBlock, ColumnBlock, int] | None: ...

class MissedChanges:
    def __init__(self, rows: MemRowSet, layout: RowLayout, flushed: Snapshot, until: Snapshot, *,
                 history_mark: int = 0) -> None: ...
    @property
    def rows(self) -> MemRowSet: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def flushed(self) -> Snapshot: ...
    @property
    def until(self) -> Snapshot: ...
    def next(self, redo: DeltaCells, row_count: int) -> int: ...

# -- rewrites/rowset_merge.pyx -----------------------------------------------------------------------------------------
class RowSetSource:
    def __init__(self, base: BaseRows, undo: DeltaMerge, redo: DeltaMerge,
                 memory: DeltaMemStore | None = None) -> None: ...
    @property
    def base(self) -> BaseRows: ...
    @property
    def undo(self) -> DeltaMerge: ...
    @property
    def redo(self) -> DeltaMerge: ...
    @property
    def memory(self) -> DeltaMemStore | None: ...
    def place_of(self, row: int) -> int | None: ...

class RowSetMerge:
    def __init__(self, sources: Iterable[RowSetSource], layout: RowLayout, snapshot: Snapshot, *,
                 history_mark: int = 0, scratch: ScratchSpace | None = None) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def snapshot(self) -> Snapshot: ...
    @property
    def sources(self) -> list[RowSetSource]: ...
    def next(self, undo: DeltaCells, redo: DeltaCells, *, first_row: int,
             rows_max: int = 4096) -> tuple[ColumnBlock, ColumnBlock, int] | None: ...

class MissedDeltas:
    def __init__(self, merge: RowSetMerge, until: Snapshot) -> None: ...
    @property
    def merge(self) -> RowSetMerge: ...
    @property
    def until(self) -> Snapshot: ...
    def next(self, redo: DeltaCells, row_count: int) -> int: ...

def as_inserted(rows: ColumnBlock, layout: RowLayout, timestamp: int, undo: DeltaCells, *,
                first_row: int) -> ColumnBlock: ...

# -- rewrites/rowset_sink.pyx ------------------------------------------------------------------------------------------
class StoreSink(BlockSink):
    def __init__(self, block: object) -> None: ...
    @property
    def block(self) -> object: ...

def append_rows(writers: list[CFileWriter], rows: ColumnBlock, bloom: BloomWriter, keys: ColumnBlock) -> None: ...
def key_at(keys: ColumnBlock, row: int) -> bytes: ...

# -- applying/judge.pyx ------------------------------------------------------------------------------------------------
OUTCOMES: dict[str, int]
KNOWLEDGE: dict[str, int]
VERDICTS: dict[int, str]

def row_verdict(op: int, outcome: str, row: str, *, changes: bool = True, sets_all: bool = False,
                sets_immutable: bool = False) -> str: ...

# -- applying/targets.pyx ----------------------------------------------------------------------------------------------
class LiveRows:
    def __init__(self, row_count: int) -> None: ...
    @property
    def row_count(self) -> int: ...
    @property
    def dead_count(self) -> int: ...
    def note_dead(self, first: int, live: bytes) -> None: ...
    def note_deletes(self, memory: DeltaMemStore) -> None: ...
    def __getitem__(self, row: int, /) -> bool: ...

class RowStore:
    def __init__(self, rowset_id: int, dms_id: int, finder: KeyFinder, memory: DeltaMemStore,
                 live: LiveRows, newest: int = 0, files: object = None) -> None: ...
    @property
    def rowset_id(self) -> int: ...
    @property
    def dms_id(self) -> int: ...
    @property
    def finder(self) -> KeyFinder: ...
    @property
    def memory(self) -> DeltaMemStore: ...
    @property
    def live(self) -> LiveRows: ...
    @property
    def newest(self) -> int: ...

class RowStores:
    def __init__(self, stores: Iterable[RowStore] = ..., inherited: Collection[int] = ...) -> None: ...
    def __len__(self) -> int: ...

# -- applying/commit_writer.pyx ----------------------------------------------------------------------------------------
class FailedRow(NamedTuple):
    number: int         # of the operation in its batch
    code: int           # kudu.AppStatusPB.ErrorCode
    reason: str
    key: bytes          # encoded; empty when it has none

class CommitWriter:
    """Builds COMMIT messages. Keeps at most `failures_max` failed rows of a write for take_failures()."""

    def __init__(self, failures_max: int) -> None: ...
    def take_failures(self) -> list[FailedRow]:
        """Rows refused since the last call, up to failures_max a write."""

def failed_row(number: int, verdict: int, key: bytes) -> FailedRow:
    """Describe a row that was rejected with a verdict of judge.pxd."""

# -- applying/keys_ahead.pyx -------------------------------------------------------------------------------------------
# Looking ahead, for other native modules; nothing is visible from Python but the class.
class KeysAhead:
    def __init__(self) -> None: ...

# -- applying/applier.pyx ----------------------------------------------------------------------------------------------
class Applier:
    """Applies writes to `rows`, whose layout is `layout`, and to the rowsets that place() names. They come to it by
    NewWrites and LoggedWrites.

    Args:
        store_id: what COMMITs name the MemRowSet by.
        failures_max: rows refused of a write that are kept for take_failures().
    """

    def __init__(self, rows: MemRowSet, layout: RowLayout, *, store_id: int = 0, failures_max: int = ...) -> None: ...
    def place(self, rows: MemRowSet, store_id: int, *, frozen: MemRowSet | None = None, frozen_id: int = -1,
              frozen_outputs: RowStores | None = None, stores: RowStores | None = None,
              outputs: RowStores | None = None) -> None:
        """From now on new rows go to `rows`.

        Args:
            frozen: a MemRowSet that is being flushed: its rows are changed there.
            frozen_outputs: the rowsets that it becomes, from its flush's second half on.
            stores: the flushed rowsets. outputs: the output rowsets of those that are being compacted.
        """
    def take_failures(self) -> list[FailedRow]:
        """Rows refused since the last call, up to failures_max a write."""
    @property
    def failed(self) -> int:
        """Rows refused of the last write."""
    @property
    def counts(self) -> dict[str, int]:
        """Rows inserted, updated, deleted, ignored, failed since the beginning."""
    @property
    def operation_counts(self) -> dict[str, int]:
        """Rows of the writes without a COMMIT, by the operation that was asked for, under the names of Kudu's metrics.
        """
    @property
    def auto_counter(self) -> int:
        """The highest id of the auto-incrementing column that any write has shown."""

# -- applying/decisions.pyx --------------------------------------------------------------------------------------------
@final
class PendingRow: ...

@final
class Decision:
    """The outcome of one write, or of one transaction so far.

    Args:
        read: CellReader.read() at a snapshot.
        pending: The rows that writes after that snapshot have changed, by encoded key.
        limits: The tablet's RowLimits.
        rejects_oversized: Rows above the limits are failures too, instead of being left to the applier.
    """

    is_sparse: bool
    """Set it before resolve() to decide only the operations that have a condition."""

    def __init__(self, projection: Projection, read: Callable[[bytes, int], list[Any] | None],
                 pending: dict[bytes, PendingRow], limits: Any, version_column_id: int | None,
                 is_atomic: bool, rejects_oversized: bool = False) -> None: ...
    @property
    def rows(self) -> bytes:
        """The plain operations to log with the write's indirect data. An aborted write has none."""
    @property
    def is_aborted(self) -> bool: ...
    @property
    def stale_count(self) -> int: ...
    @property
    def failures(self) -> list[FailedRow]:
        """The rejected rows that have a condition or lack a version. Of an atomic write, all rejected rows."""
    @property
    def values(self) -> dict[int, tuple[tuple[int, bytes | None], ...]]:
        """By row number, the current cells of a failed condition, or the sums of an increment."""
    @property
    def changed(self) -> dict[bytes, PendingRow]: ...
    def resolve(self, rows: bytes | memoryview, indirect_data: bytes | memoryview, conditions: Mapping[int, Any] | None,
                auto_counter: int) -> None:
        """Decide an entire write. Raises BadFormat, and the errors of `read`."""
    def stage(self, batch: RowBatch, op: int, cells: Sequence[Any] | RowBatch, condition: Any) -> int:
        """Add an operation to the batch, decide it as row number 0, and return the batch's size in bytes.

        `cells` may be a batch with just that operation. After an error or a failure, the batch must not be logged.
        """
    def cells_of(self, key: bytes) -> list[bytes | None] | None:
        """Return the cells of a row that stage() has changed, or None if it is deleted."""
    def withdraw(self) -> None:
        """Remove the changed rows from `pending`, except those that a later write has changed again."""

def is_number(column: ColumnSchema) -> bool:
    """Return whether the column's type can be incremented."""

def cell_value(column: ColumnSchema, cell: bytes | None) -> Any:
    """Return a raw cell as the value that a scan gives. Raises BadFormat."""

# -- applying/logged_writes.pyx ----------------------------------------------------------------------------------------
class LoggedWrites:
    """Applies logged writes through `applier`, under one schema.

    Args:
        named: of the superblock with which the tablet was opened; needed for writes that have a COMMIT.
        found_until: writes up to this index may be in a rowset although they have no COMMIT.
        cell_bytes_max, key_bytes_max: rows of writes without a COMMIT are refused above these; 0: none is.
    """

    def __init__(self, applier: Applier, named: NamedStores | None = None, *, found_until: int = 0,
                 cell_bytes_max: int = 0, key_bytes_max: int = 0) -> None: ...
    @property
    def applier(self) -> Applier: ...
    def apply_request(self, request: bytes, term: int, index: int, timestamp: int,
                      results: bytes | None = None) -> bytes | None:
        """Apply one WriteRequestPB. Returns the CommitMsg of a write that had none.

        Args:
            results: the TxResultPB of its COMMIT.
        Raises:
            BadFormat, Contradiction, Unsupported, MemoryError, and what reading a rowset's keys can raise: some rows
            may be applied then.
        """

# -- applying/write_results.pyx ----------------------------------------------------------------------------------------
STALE: Final[bytes]

def timestamp_of(response: bytes) -> int:
    """Of a WriteResponsePB that was made here."""

def request_key(request_id: bytes) -> tuple[bytes, int] | None:
    """Client and number of a RequestIdPB. None unless it has just its four fields, in order and shortest form."""

class WriteResults:
    """The result tracker of one tablet: the responses to its writes, by request id."""

    def find(self, client_id: bytes, number: int) -> bytes | None:
        """The WriteResponsePB. STALE: it is not kept any more. None: the request is new."""
    def sweep(self, now: int) -> None:
        """Forget what is too old at this hybrid time."""
    def remembered(self) -> list[tuple[bytes, int, int, dict[int, bytes]]]:
        """The arguments of remember(), for each client."""
    def remember(self, client_id: bytes, stale_below: int, heard: int, responses: dict[int, bytes]) -> None: ...

class ResultScan:
    """Rebuilds `results` from a log's COMMITs. Feed it all chunks in order; replay validates them."""

    def __init__(self, results: WriteResults) -> None: ...
    @property
    def alterations(self) -> list[tuple[int, bytes]]:
        """(index, AlterSchemaRequestPB) of the schema changes that took effect."""
    def add(self, chunk: BatchChunk) -> None: ...
    def add_batch(self, batch: bytes) -> None: ...

# -- applying/log_follower.pyx -----------------------------------------------------------------------------------------
class Applied(NamedTuple):
    last: int           # index of the last operation that was applied
    timestamp: int      # the highest of those that were applied; 0: none
    commits: bytes      # their COMMITs, a LogEntryBatchPB
    ordered: int        # the highest timestamp that no later operation can be below; 0: none
    stopped: bool       # before a schema change or a late write
    # (term, first index, a WriteResponsePB or None for each) of each row of operations of one term
    replies: list[tuple[int, int, list[bytes | None]]]

class LogFollower:
    """Applies a log's operations through `writes`, under one schema. `results` tracks the responses."""

    def __init__(self, writes: LoggedWrites, results: WriteResults | None = None) -> None: ...
    @overload
    def apply(self, entries: Buffer, first: int, last: int, newest: int = 0) -> Applied:
        """Apply the operations from `first` to `last` of a LogEntryBatchPB; COMMITs in there are passed over. Stops
        before a schema change, which is for the caller, and before a write at or below the timestamp `newest`.

        Raises as LoggedWrites.apply_request(): some operations may be applied then.
        """
    @overload
    def apply(self, entries: Buffer, first: int, last: int, newest: int, allowance_bytes: int) -> Applied | None:
        """With an allowance, it also stops before a write that would wait for the disk, or look for keys in more bytes
        of blocks than that. Returns None if that is the first operation.
        """

# -- applying/new_writes.pyx -------------------------------------------------------------------------------------------
class NewWrites:
    """Applies batches by `applier`.

    Args:
        projection: from the columns of batches (those of the layout's schema).
        cell_bytes_max, key_bytes_max: rows with a longer cell, or new ones with a longer encoded key, are refused.
    """

    def __init__(self, applier: Applier, projection: Projection, *, cell_bytes_max: int,
                 key_bytes_max: int) -> None: ...
    @property
    def applier(self) -> Applier: ...
    def apply(self, batch: RowBatch, term: int, index: int, timestamp: int,
              projection: Projection | None = None) -> bytes:
        """Returns the CommitMsg. `projection`: of a batch with other columns than those of the constructor's.

        Raises MemoryError, and what reading a rowset's keys can raise: some rows may be applied.
        """

# -- applying/proposals.pyx --------------------------------------------------------------------------------------------
@final
class Proposal:
    """An operation that is proposed to a leader."""

    request_id: bytes | None        # a RequestIdPB
    forbidden: int                  # a bit for each RowOperationsPB.Type that fails the check

    @staticmethod
    def write(message: Buffer) -> Proposal:
        """Of a WriteRequestPB, which must not change while this lives. Raises BadFormat."""
    @staticmethod
    def alteration(request: bytes) -> Proposal:
        """Of an AlterSchemaRequestPB."""
    @property
    def tablet_id(self) -> str: ...
    @property
    def schema(self) -> bytes:
        """The client's SchemaPB."""
    @property
    def conditions(self) -> bytes | None:
        """The client's WriteConditionsPB."""
    def operations(self) -> tuple[bytes, bytes]:
        """Return copies of the rows and the indirect data."""
    def rewrite(self, rows: bytes, fields: bytes) -> None:
        """Replace the rows of a checked write, and add encoded fields to the WriteRequestPB that the log gets."""
    @property
    def auto_counter(self) -> int:
        """The auto-incrementing counter before the first row of a checked write."""
    @property
    def propagated_timestamp(self) -> int: ...
    @property
    def consistency(self) -> int:
        """kudu.ExternalConsistencyMode"""
    @property
    def has_transaction(self) -> bool: ...
    @property
    def size_bytes(self) -> int:
        """In the log, about; of a write only once it has passed the check."""
    @property
    def timestamp(self) -> int:
        """0 until it is appended."""

@final
class WriteCheck:
    """Checks writes to one tablet.

    Args:
        dimensions: (columns, buckets, seed, this tablet's bucket) of each level of hashing.
        start, end: the encoded bounds of the tablet's range; empty: open.
    """

    auto_counter: int       # the last number that the auto-incrementing column was given

    def __init__(self, layout: RowLayout, dimensions: Sequence[tuple[Sequence[int], int, int, int]],
                 range_columns: Sequence[int], start: bytes, end: bytes, rows_max: int) -> None: ...
    def check(self, write: Proposal, projection: Projection, head: bytes) -> str | None:
        """The name of what is wrong with `row`. None: the write may be proposed, and its rows are numbered.

        head: the fields tablet_id and schema of the WriteRequestPB that the log gets.
        """
    @property
    def row(self) -> int: ...
    @property
    def operation(self) -> int:
        """The RowOperationsPB.Type of `row`, if that is forbidden."""

def highest_number(block: ColumnBlock) -> int:
    """In a block of an auto-incrementing column alone; 0 at least."""

def append_proposals(writer: LogWriter, proposals: list[Proposal], term: int, first: int,
                     timestamp: int) -> Append | None:
    """Queue them as one batch, with consecutive timestamps. None: `first` is not the log's next index.

    Raises as LogWriter.append_many().
    """

# -- applying/admission.pyx --------------------------------------------------------------------------------------------
class AdmissionBase:
    """The native base of Admission. The subclass sets the attributes and provides _learn() and _unfit()."""

    _check: WriteCheck
    _schemas: dict[bytes, tuple[Projection, bytes]]     # by the client's SchemaPB

    def check(self, write: Proposal) -> Unfit | None:
        """None: it may be proposed."""

# -- applying/log_applier.pyx ------------------------------------------------------------------------------------------
RESIDENT_BYTES_MAX: int

class LogApplierBase:
    """The native base of LogApplier. The subclass sets `_follower` and provides _new_follower() and _read()."""

    applied_bytes: int      # of batches, since the tablet was opened
    _kept: KeptLog
    _rows: TabletRows
    _lost_until: int
    _follower: LogFollower | None

    def __init__(self, kept: KeptLog, lost_until: int) -> None: ...
    def apply_short(self, last: int) -> Applied | None:
        """The next batch, up to `last`, if that takes microseconds: it waits for no disk and no lock. Else None."""
    def apply(self, last: int) -> list[Applied]:
        """About a MiB of the operations up to `last`. Where the last result is `stopped`, apply_alone() goes on."""
    def _next_batches(self, last: int) -> list[Buffer]: ...
    def _apply(self, part: Buffer, last: int, newest: int, allowance_bytes: int = 0) -> Applied:
        """Under rows.applying. With an allowance it may return None, as LogFollower.apply() does."""
    def _commit(self, entries: bytes) -> None:
        """Queue COMMITs, to be written with what comes next. Raises NoSpace, LogPoisoned."""

# -- replay/tally.pyx --------------------------------------------------------------------------------------------------
class LogTally:
    def __init__(self) -> None: ...
    @property
    def entries(self) -> int: ...
    @property
    def replicates(self) -> int: ...
    @property
    def commits(self) -> int: ...
    @property
    def ops_by_type(self) -> dict[int, int]:
        """REPLICATE entries by kind of operation (Kudu's numbers), replaced ones too."""
    @property
    def last_opid(self) -> tuple[int, int] | None:
        """(term, index) of the last REPLICATE, or None."""
    @property
    def committed(self) -> int:
        """The highest index with a COMMIT, or 0."""
    @property
    def first_timestamp(self) -> int:
        """Of the first REPLICATE; 0: there is none."""
    @property
    def last_timestamp(self) -> int:
        """The highest one; 0: there is none."""
    def take_index_range(self) -> tuple[int, int] | None:
        """Lowest and highest index of a REPLICATE since the last call, or None."""

# -- replay/rules.pyx --------------------------------------------------------------------------------------------------
REPLICATE_VERDICTS: dict[int, str]
COMMIT_VERDICTS: dict[int, str]

def replicate_verdict(index: int, first_pending: int, next_index: int, highest_committed: int) -> str: ...
def commit_verdict(index: int, term: int, first_index: int, first_pending: int, next_index: int, pending_term: int,
                   has_commit: bool) -> str: ...

# -- replay/window.pyx -------------------------------------------------------------------------------------------------
class PendingWindow:
    def __init__(self, bytes_max: int) -> None: ...
    @property
    def pending_count(self) -> int:
        """Operations that are pending, with or without a COMMIT that waits."""
    def places(self) -> list[tuple[int, int, int, bool, int, int]]:
        """(term, index, op_type, committed, segment, offset) of the operations that are pending, in order."""
    def operations(self) -> list[tuple[int, int, int, int, bytes | None, bytes | None]]:
        """(term, index, op_type, timestamp, request, result) of the pending operations, in order. `request` is None
        when it has none or was left in its segment, `result` when the operation has no COMMIT."""
    def check(self) -> None:
        """Derive the state of the slots and their bytes afresh. Raises InternalError."""

# -- replay/replayer.pyx -----------------------------------------------------------------------------------------------
DONE: int
CLIENT_SCHEMA: int
ALTER: int
RELOAD: int
PROBLEM: int
TRANSACTION: int
PROBLEM_NAMES: dict[int, str]

class Replayer:
    has_lost_commits: bool
    def __init__(self, rows: MemRowSet, layout: RowLayout, named: NamedStores, *,
                 stores: RowStores | None = None, pending_bytes_max: int = ..., until: int | None = None,
                 before_search: Callable[[], object] | None = None) -> None: ...
    @property
    def named(self) -> NamedStores: ...
    @property
    def tally(self) -> LogTally: ...
    @property
    def window(self) -> PendingWindow: ...
    @property
    def left_out_index(self) -> int: ...
    @property
    def left_out_timestamp(self) -> int: ...
    def feed(self, chunk: BatchChunk, segment: int) -> int: ...
    def begin_copy(self, after: tuple[int, int] | None, repeats: bool, last_index: int | None) -> None: ...
    def resume(self) -> int: ...
    def finish(self, *, include_pending: bool = False) -> int: ...
    def stop(self) -> None: ...
    def use_stores(self, rows: MemRowSet, stores: RowStores, spilled: RowStores) -> None: ...
    def add_projection(self, projection: Projection) -> None: ...
    def set_layout(self, layout: RowLayout) -> None: ...
    def use_layout(self, layout: RowLayout) -> None: ...
    def pass_operation(self) -> None: ...
    def apply_committed(self, request: bytes, results: bytes | None, index: int, timestamp: int) -> int: ...
    def fail_transaction(self, cut_timestamp: int) -> None: ...
    def reload(self, chunk: BatchChunk) -> None: ...
    def fail_schema(self) -> None: ...
    @property
    def event_bytes(self) -> bytes: ...
    @property
    def event_operation(self) -> tuple[int, int, int, bytes, bytes | None]: ...
    @property
    def event_place(self) -> tuple[int, int]: ...
    @property
    def problem(self) -> ProblemFacts | None: ...
    @property
    def marked_timestamp(self) -> int: ...
    @property
    def cut_timestamp(self) -> int | None: ...
    @property
    def counts(self) -> dict[str, int]: ...
    @property
    def applied_opid(self) -> tuple[int, int] | None: ...
    @property
    def applied_timestamp(self) -> int: ...
    @property
    def ordered_timestamp(self) -> int: ...
    @property
    def auto_counter(self) -> int: ...
    @property
    def starts_at(self) -> int | None: ...
    @property
    def orphan_to_replay(self) -> tuple[int, int] | None: ...
    @property
    def orphan_alter(self) -> tuple[int, int] | None: ...
    def note_pending_stores(self) -> None: ...

# -- guests/wire.pyx ---------------------------------------------------------------------------------------------------
def plain_pickle(value: object) -> bytes | None:
    """Pickle a value that has only None, numbers, strings and bytes, in lists and tuples. Otherwise return None."""

def is_plain_pickle(body: bytes) -> bool:
    """Return whether a pickle has only the opcodes of such values, so that loading it names no class."""

def message(kind: int, request_id: int, body: bytes = b"") -> bytes: ...

def take_messages(received: bytearray) -> list[tuple[int, int, bytes]]:
    """Remove the complete messages from the front of `received`, and return their kinds, request ids and bodies."""

def receive_messages(fd: int, received: bytearray, timeout_s: float | None) -> list[tuple[int, int, bytes]] | None:
    """Receive once, and then as take_messages(). A signal ends the wait. Returns None if the connection has ended."""

def exchange(receiver: object, request_id: int, body: bytes, timeout_s: float) -> bytes | None:
    """Send a short request on a Receiver's connection, and return its result if that is all that arrives next.

    It gives up if a lock is taken, and leaves any other message for the receiver. No signal handler runs within it.
    """

def send_some(fd: int, data: bytes) -> int:
    """Send what the socket takes now, and return the number of bytes. Raises OSError."""

def send_numbers(fd: int, kind: int, request_id: int, first: int, second: int, third: int) -> None:
    """Send a message of three numbers of 64 bits. Raises BlockingIOError if nothing was sent, or OSError."""

def shut_down(fd: int) -> None:
    """End a connection in both directions, unless it has ended. What has already arrived can still be received."""
