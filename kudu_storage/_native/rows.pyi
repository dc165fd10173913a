from collections.abc import Buffer, Container, Iterable, Iterator, Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Self, final

from kudu_storage._native.wal import Append, LogWriter
from kudu_storage.schema.arrow_types import ArrowField
from kudu_storage.schema.schema import Schema

# -- columns/block.pyx -------------------------------------------------------------------------------------------------
Value = int | float | bool | str | bytes | Decimal | date | datetime | None

class ColumnBlock:
    """A batch of rows, column by column. Immutable; safe to read from any thread."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        """Raises TypeError: blocks come from scans and from_tuples()."""
    @property
    def schema(self) -> Schema: ...
    @property
    def row_count(self) -> int: ...
    @property
    def cell_bytes(self) -> int:
        """Of all cells, without offsets and validity."""
    @property
    def references(self) -> int:
        """Holders of the buffers: this handle and every Arrow array not yet released."""
    def __len__(self) -> int: ...
    @classmethod
    def from_tuples(cls, schema: Schema, rows: Iterable[Sequence[Value]]) -> ColumnBlock:
        """A block of the given rows, values as in to_tuples().

        Other values are converted by schema/cell_rules.py. Raises InvalidArgument, naming column and row.
        """
    def to_tuples(self) -> list[tuple[Value, ...]]:
        """The rows as Python values.

        int; float; bool; str for STRING and VARCHAR (bytes that are not UTF-8 become lone surrogates, Python's
        "surrogateescape", and from_tuples turns them back); bytes for BINARY; Decimal with the column's scale; date;
        aware datetime in UTC; None. A DATE or UNIXTIME_MICROS outside the years 1 to 9999 is an int.
        """
    def to_rows(self, row_type: type[Any]) -> list[Any]:
        """Like to_tuples(), as instances of a subclass of tuple that has no state of its own."""
    def cells(self, row: int) -> list[bytes | None]:
        """The raw cells of one row, as they lie in memory."""

def restored(schema: Schema, row_count: int, columns: Sequence[tuple[bytes | None, bytes, bytes]]) -> ColumnBlock:
    """The block that ColumnBlock.__reduce__ took apart. Raises BadFormat where the parts do not fit each other."""

# -- columns/arrow.pyx -------------------------------------------------------------------------------------------------
class ArrowStream:
    """Blocks as an Arrow C stream: any library with `from_stream`, `table` or the like takes it. Exported once.

    Args:
        schema: of every block; a block with another one is refused when its turn comes.
        blocks: taken one at a time, on the consumer's thread, as it asks for batches.
        strings_as_binary: STRING and VARCHAR as Arrow binary, with no look at their bytes. Without it a cell that is
            not UTF-8 is a BadFormat naming column and row.
        narrow_decimals: DECIMAL32 and DECIMAL64 as Arrow's decimals of that width, which saves a copy. Not every
            consumer knows these types.

    Raises BadFormat for a schema that Arrow cannot express (a decimal's precision or scale).
    """

    def __init__(self, schema: Schema, blocks: Iterable[ColumnBlock], *, strings_as_binary: bool = False,
                 narrow_decimals: bool = False) -> None: ...
    @property
    def schema(self) -> Schema: ...
    @property
    def error(self) -> BaseException | None:
        """What stopped the stream: the consumer itself gets only a number and a text."""
    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """The "arrow_array_stream" capsule. Raises InvalidArgument the second time. No casts: requested_schema is left
        to the consumer."""
    def __arrow_c_schema__(self) -> object:
        """An "arrow_schema" capsule, as often as wanted."""

# -- columns/arrow_fields.pyx ------------------------------------------------------------------------------------------
def arrow_fields(data: object) -> list[ArrowField]:
    """The columns of an Arrow schema, table, frame or stream. A reader that can be read once stays unread.

    Raises InvalidArgument: no such object, or one without columns.
    """

# -- columns/arrow_numbers.pyx -----------------------------------------------------------------------------------------
OUT_OF_RANGE: int

def converted(format: str, number: bytes, column: object) -> bytes | None:
    """One number of an Arrow format as the column's cell; None: it would change. What tests call."""

def converted_cells(format: str, numbers: bytes, column: object) -> tuple[bytes, bytes]:
    """Convert numbers of an Arrow format to cells, of 16 bytes for a decimal. The second result has a byte for each
    number, which is OUT_OF_RANGE, or else not zero if it would change.
    Both may have spare bytes at their end.
    """

# -- columns/picked_rows.pyx -------------------------------------------------------------------------------------------
def reversed_rows(block: ColumnBlock) -> ColumnBlock:
    """Return a block with the same rows, the last one first."""

def repeated_row(block: ColumnBlock, count: int) -> ColumnBlock:
    """Return a block with so many copies of the first row."""

def extended_rows(block: ColumnBlock, first: int, count: int, row: ColumnBlock, schema: Schema) -> ColumnBlock:
    """Return some rows of a block, each followed by the cells of `row`. `schema` has the columns of both."""

def rows_except[Key](block: ColumnBlock, keys: list[Key], excluded: Container[Key]) -> ColumnBlock:
    """Return the rows whose keys are not excluded. `keys` has one for each row."""

# -- columns/best_rows.pyx ---------------------------------------------------------------------------------------------
class BestRows:
    """Finds the first `limit` rows in a sort order. It serves one thread at a time.

    Args:
        schema: The columns of the blocks that are added.
        kept: The columns that are returned, which are the first of `schema`.
        order: For each column to sort by, its position in `schema` and whether it descends. NULL comes last.
    """

    def __init__(self, schema: Schema, kept: Schema, order: Sequence[tuple[int, bool]], limit: int) -> None: ...
    @property
    def held_rows(self) -> ColumnBlock | None:
        """The sort columns of the first rows so far."""
    def last_cells(self) -> list[bytes | None] | None:
        """Return the sort columns of the row that a further one must precede, or None while there are too few rows."""
    def add(self, block: ColumnBlock) -> ColumnBlock:
        """Return the block's rows that are among the first so far, in any order."""

# -- columns/equal_rows.pyx --------------------------------------------------------------------------------------------
def equal_rows(left: ColumnBlock, left_row: int, right: ColumnBlock, right_row: int) -> int:
    """How many rows from these on are the same in both blocks, cell by cell, up to the end of either.

    Raises InternalError for blocks of other columns, or for a row that is not there.
    """

# -- columns/predicates.pyx --------------------------------------------------------------------------------------------
class ColumnTests:
    """The compiled predicates that rows must satisfy.

    Args:
        schema: whose columns are tested.
        tests: (column, kind, cells): kind is one of "eq", "lt", "le", "gt", "ge" with one cell, "in" with any number,
            "null", "not_null", "bloom" with filters as in block_bloom.pxd. A NULL passes "null" alone; a NaN no
            comparison.
    """

    def __init__(self, schema: Schema, tests: Sequence[tuple[int, str, Sequence[bytes]]]) -> None: ...
    @property
    def schema(self) -> Schema: ...
    def __len__(self) -> int: ...
    def columns(self) -> list[int]:
        """The columns tested, each once, those first whose tests cost least and pass least."""

# -- columns/filter.pyx ------------------------------------------------------------------------------------------------
class BlockFilter:
    """Picks rows of blocks: those that pass every test.

    Args:
        schema: of the blocks.
        kept: of what comes out: the first columns of `schema`, or those at `places` in it.
        tests: (column, kind, cells): kind is one of "eq", "lt", "le", "gt", "ge" with one cell, "in" with any number,
            "null", "not_null". A NULL passes "null" alone; a NaN no comparison.
    """

    def __init__(self, schema: Schema, kept: Schema, tests: ColumnTests | Sequence[tuple[int, str, Sequence[bytes]]],
                 places: Sequence[int] | None = None) -> None: ...
    def apply(self, block: ColumnBlock, limit: int | None = None) -> ColumnBlock:
        """The rows that pass, at most `limit`; the block itself when that is all of it."""

# -- columns/generated.pyx ---------------------------------------------------------------------------------------------
def generated_block(schema: Schema, first_row: int, row_count: int, *, seed: int = 0, random_keys: bool = False,
                    random_values: bool = False, text_bytes: int = 32, text: bytes = b"") -> ColumnBlock:
    """Rows first_row and following of an endless table that the seed stands for.

    Raises InvalidArgument for less than no rows or bytes, MemoryError.

    Args:
        seed: number of the first cell; those of the key count on row by row, and so do those of all other columns.
        random_keys, random_values: scatter the numbers over all 64 bits; no two meet but where a type has fewer.
        text_bytes: of cells of text, which are `7.xxxx` for number 7.
        text: what all of them are in place of that. Then they take no numbers.
    """

# -- columns/kudu_buffer.pyx -------------------------------------------------------------------------------------------
class WireBuffer:
    """Bytes of a sidecar; memoryview() reads them."""

    def __len__(self) -> int: ...
    def __buffer__(self, flags: int, /) -> memoryview: ...

class WireColumns:
    def __init__(self, schema: Schema, places: Sequence[int] | None = None) -> None: ...
    @property
    def schema(self) -> Schema: ...

# -- columns/kudu_columnar.pyx -----------------------------------------------------------------------------------------
class BlockBytes:
    """A read-only buffer over cells of a block."""

class ColumnSidecars:
    """The sidecars of one column while they are being filled."""

class ColumnarEncoder:
    """Encodes column blocks as the ColumnarRowBlockPB sidecars of successive responses. Not thread-safe.

    Args:
        schema: of the blocks.
        places: which of their columns go out, in this order; default: all.
        shares: Whether long runs of cells stay in their blocks. Their sidecar is then a list of buffers.
    """

    def __init__(self, schema: Schema, *, places: Sequence[int] | None = None, shares: bool = False) -> None: ...
    @property
    def row_count(self) -> int:
        """Of the response being gathered."""
    @property
    def size_bytes(self) -> int:
        """Of its sidecars."""
    def add(self, block: ColumnBlock, first: int, bytes_max: int, rows_max: int | None = None) -> int:
        """Take rows from `first` on while the response stays within bytes_max (2**31 - 1 at most), at most rows_max.

        Returns how many. A response without rows takes one whatever its size. Large columns are copied without the GIL.
        Raises InvalidArgument; InternalError: a block of another schema; MemoryError: the response is empty again.
        """
    def take(self) -> tuple[int, list[tuple[Any, Any, memoryview | None]]]:
        """End the response. Returns its row count, and the data, varlen data and non-null bitmap of each column.

        Each is a memoryview, or None if the column has no such sidecar. With `shares`, it may be a list of memoryviews.
        """

def decode_columnar(schema: Schema, row_count: int,
                    columns: Iterable[tuple[Buffer, Buffer | None, Buffer | None]]) -> ColumnBlock:
    """The rows of a response. The bytes are copied, and trusted in nothing; the GIL is released.

    Raises BadFormat, naming column and row: sizes that do not fit, offsets that go back or past the end, a NULL with
    bytes, a BOOL that cannot be. LimitExceeded: more than a block holds.
    """

# -- columns/kudu_rowwise.pyx ------------------------------------------------------------------------------------------
class RowwiseEncoder:
    """Encodes column blocks as the RowwiseRowBlockPB sidecars of successive responses. Not thread-safe.

    Args:
        schema: of the blocks.
        places: which of their columns go out, in this order; default: all.
        pad_unixtime: PAD_UNIXTIME_MICROS_TO_16_BYTES.
        group_rows: in the indirect data the cells of so many rows, fewer where a block ends, lie column after column.
            Readers do not care.
    """

    def __init__(self, schema: Schema, *, places: Sequence[int] | None = None, pad_unixtime: bool = False,
                 group_rows: int = 128) -> None: ...
    @property
    def row_count(self) -> int:
        """Of the response being gathered."""
    @property
    def size_bytes(self) -> int:
        """Of its sidecars."""
    def add(self, block: ColumnBlock, first: int, bytes_max: int, rows_max: int | None = None) -> int:
        """Take rows from `first` on while the response stays within bytes_max (2**31 - 1 at most), at most rows_max.

        Returns how many. A response without rows takes one whatever its size. Without the GIL.
        Raises InvalidArgument; InternalError: a block of another schema; MemoryError: the response is empty again.
        """
    def take(self) -> tuple[int, memoryview, memoryview | None]:
        """The response: its row count, its rows and its indirect data, None if there are none. The next one begins."""

def decode_rowwise(schema: Schema, row_count: int, rows: Buffer, indirect: Buffer | None = None, *,
                   pad_unixtime: bool = False) -> ColumnBlock:
    """The rows of a response. The bytes are copied, and trusted in nothing; the GIL is released.

    Raises BadFormat, naming column and row: sizes that do not fit, cells outside the data or sharing bytes of it, a
    NULL or a BOOL that cannot be. LimitExceeded: more than a block holds.
    """

# -- columns/kudu_text.pyx ---------------------------------------------------------------------------------------------
def kudu_text_pieces(block: ColumnBlock, piece_bytes: int) -> Iterator[bytes]:
    """The rows as text, a line each, in pieces of about that size.

    Each line is what common.cell_text.row_text() gives. Raises InvalidArgument for pieces without bytes.
    """

# -- columns/merge.pyx -------------------------------------------------------------------------------------------------
class BlockMerge(Iterator[ColumnBlock]):
    def __init__(self, sources: Sequence[Iterable[ColumnBlock]], schema: Schema, key_columns: Sequence[int],
                 batch_rows: int, *, columns: int | None = None, lower_keys: Sequence[bytes | None] | None = None,
                 deleted_column: bool = False, pulses: bool = False, descending: bool = False) -> None: ...
    @property
    def schema(self) -> Schema: ...
    def __iter__(self) -> BlockMerge: ...
    def __next__(self) -> ColumnBlock: ...

def encoded_keys(block: ColumnBlock, key_columns: Sequence[int]) -> list[bytes]: ...

# -- columns/row_checksum.pyx ------------------------------------------------------------------------------------------
def checksum(block: ColumnBlock) -> int:
    """The sum of the rows' checksums modulo 2**64.

    Sums of blocks add up (modulo 2**64) to the number that `kudu cluster ksck --checksum_scan` shows for a replica.
    """

# -- columns/row_hash.pyx ----------------------------------------------------------------------------------------------
def row_hash(block: ColumnBlock) -> int:
    """The sum of the rows' 128-bit hashes modulo 2**128. `table/row_digest.py` adds up those of several blocks."""

# -- columns/text.pyx --------------------------------------------------------------------------------------------------
def jsonl(block: ColumnBlock) -> bytes:
    """All rows, one JSON object a line. Raises BadFormat for text that is not UTF-8, or an impossible scale."""

def jsonl_pieces(block: ColumnBlock, piece_bytes: int, strings_as_binary: bool = False) -> Iterator[bytes]:
    """The same in pieces that end with the first row to reach piece_bytes. `strings_as_binary` writes base64."""

def csv_text(block: ColumnBlock, header: bool = False, raw_text: bool = False) -> bytes:
    """All rows as CSV, after the line of column names if `header`.

    Text that a spreadsheet would take for a formula begins with an apostrophe, unless `raw_text`.
    """

def csv_pieces(block: ColumnBlock, piece_bytes: int, raw_text: bool = False,
               strings_as_binary: bool = False) -> Iterator[bytes]:
    """The rows in pieces that end with the first row to reach piece_bytes; no header."""

def csv_header(schema: Schema, raw_text: bool = False) -> bytes:
    """The line of column names."""

# -- rows/request.pyx --------------------------------------------------------------------------------------------------
class RowBatch:
    """Operations of one write request.

    Args:
        schema: the tablet's columns without ids.
        cell_bytes_max: a longer cell is refused here. The default is the client's, far above what servers take.
    """

    conditions: dict[int, Any] | None
    def __init__(self, schema: Schema, *, cell_bytes_max: int = ...) -> None: ...
    @property
    def cell_bytes_max(self) -> int: ...
    def empty_copy(self) -> RowBatch:
        """A new batch for the same columns, without the cost of describing them again."""
    @property
    def client_schema(self) -> Schema: ...
    @property
    def count(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    def __len__(self) -> int: ...
    def add(self, op: int, cells: Sequence[object]) -> None:
        """One operation. `cells`: a value, None for NULL or UNSET, by column; as many as wanted, the rest is unset.

        Raises InvalidArgument naming the column; then nothing was added.
        """
    def add_plain(self, op: int, record: object, following: Iterator[object], schema: Schema, kinds: list[int],
                  count_max: int, size_bytes_max: int) -> tuple[object, ...]:
        """Add an operation for a record and for those that follow it, and append `op` to `kinds` for each.

        This stops at a record for which plain_cells() has no cells, when the batch has reached one of the limits, or
        after 16 KiB. Returns the record at which it stopped, or nothing if it has added all. Raises as add().
        """
    def encoded(self) -> tuple[int, bytes, bytes]:
        """Return the number of operations, and the two byte strings of their RowOperationsPB."""
    def restored(self, count: int, rows: bytes, indirect_data: bytes) -> RowBatch:
        """Return a new batch with what encoded() gave for a batch of the same columns."""
    def unfit_rows(self, cell_bytes_max: int, key_bytes_max: int, required_column: int = -1) -> list[int]:
        """Return the positions of the operations that have a larger cell, that may insert a longer encoded key, or in
        which the required column is unset or NULL. Raises BadFormat.
        """
    def replicate(self, tablet_id: bytes, schema: bytes, term: int, index: int, timestamp: int) -> bytes:
        """A kudu.consensus.ReplicateMsg with all operations. `schema`: the client's SchemaPB, serialised."""
    def append_to(self, log: LogWriter, tablet_id: bytes, schema: bytes, term: int, index: int,
                  timestamp: int, after: Append | None = None) -> Append | None:
        """Queue what replicate() would give as a batch of the log, encoded in the log's own memory: copied once.

        None: `index` is not the log's next one, or not any more. Raises as LogWriter.append_many(), and NoSpace if
        `after` was lost for want of space: nothing may stand behind its gap.
        """
    def truncate(self, mark: tuple[int, int, int]) -> None:
        """Take back what was added since mark()."""
    def mark(self) -> tuple[int, int, int]: ...

def may_have_members(record: object) -> bool:
    """Return False for a tuple or a dict in which no value can be the member of an enum."""

def plain_cells(record: object, schema: Schema) -> Sequence[Any] | None:
    """Return the values of a tuple or a dict in column order, for RowBatch.add().

    Returns None for a record that needs a WriteOperation: another type, a tuple that is too long, a dict with a NaN or
    with a key that names no column, or a record with the member of an enum or without its whole primary key.
    """

UNSET: object

# -- rows/arrow_rows.pyx -----------------------------------------------------------------------------------------------
class ArrowRows:
    """The rows of an Arrow stream, to be put into batches of one tablet.

    Args:
        data: an object with __arrow_c_stream__: of pyarrow, polars, DuckDB, pandas and others.
        batch: one of the tablet's batches: its columns are found by name.
        op: what every row is: a RowOp.
    Raises InvalidArgument: no such object; a column that the tablet lacks, twice, or of a type that does not fit; a
    column that the operation needs and that is not there.
    """

    def __init__(self, data: object, batch: RowBatch, op: int) -> None: ...
    def stop(self) -> None:
        """Ask the source for no further array. Any thread may call it."""
    def fill(self, batch: RowBatch, bytes_max: int, rows_max: int = ...) -> bool:
        """Put rows into the batch until it holds about `bytes_max` or `rows_max`. Return False at the stream's end.

        Raises InvalidArgument naming column and row, for a value that does not fit; rows before it are in the batch.
        """
    @property
    def rows(self) -> int:
        """Rows put into batches so far."""

# -- rows/layout.pyx ---------------------------------------------------------------------------------------------------
class RowLayout:
    def __init__(self, schema: Schema) -> None: ...
    @property
    def schema(self) -> Schema: ...
    @property
    def defaults_used(self) -> list[str]: ...

class Projection:
    def __init__(self, client_schema: Schema, layout: RowLayout) -> None: ...
    @property
    def layout(self) -> RowLayout: ...

# -- rows/client_schemas.pyx -------------------------------------------------------------------------------------------
# Client schemas, for other native modules; nothing is visible from Python but the class.
class ClientSchemas:
    def __init__(self) -> None: ...

# -- rows/containers.pyx -----------------------------------------------------------------------------------------------
def copied_containers(value: Any) -> Any:
    """Copy built-in lists, dicts, tuples, sets and buffers, also nested ones. Any other object is shared."""

# -- rows/decoded_row.pyx ----------------------------------------------------------------------------------------------
class RowScratch:
    def __init__(self) -> None: ...

# -- rows/gatherer.pyx -------------------------------------------------------------------------------------------------
@final
class Gatherer:
    def begin(self, schema: Schema, batch: RowBatch) -> None: ...
    def add(self, schema: Schema, kind: int, values: list[Any], condition: object = None) -> bool: ...
    def take(self) -> tuple[RowBatch, list[int]] | None: ...
    @property
    def count(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...

# -- rows/key_encoder.pyx ----------------------------------------------------------------------------------------------
class KeyEncoder:
    """Encodes primary keys of one layout from Python values. Threads may share it."""

    def __init__(self, layout: RowLayout) -> None: ...
    def encode(self, key: object) -> bytes:
        """Return the encoded form of a key: a value, a tuple or list of values, or a mapping by column name.

        Raises InvalidArgument for another number of values or one that its column cannot hold.
        """
    def cells_of(self, key: object) -> tuple[bytes, ...]:
        """Return the raw cells of a key. It takes and raises the same as encode()."""
    def encode_cells(self, cells: tuple[bytes, ...]) -> bytes:
        """Return the encoded key of one raw cell for each key column. Raises InvalidArgument."""

# -- rows/key_intervals.pyx --------------------------------------------------------------------------------------------
@final
class KeyIntervals:
    """The values that a scan wants in the first columns of the key.

    Args:
        columns: For each of them its width, or 0 for a byte string, and ascending, disjoint intervals [lower, upper) of
            the encoded key's bytes from that column on. An upper end of None is open.
    """

    def __new__(cls, columns: list[tuple[int, list[tuple[bytes, bytes | None]]]]) -> Self: ...

# -- rows/mvcc.pyx -----------------------------------------------------------------------------------------------------
TIMESTAMP_END: int

class Snapshot:
    def __init__(self, all_before: int) -> None: ...
    @staticmethod
    def everything() -> Snapshot: ...
    @staticmethod
    def nothing() -> Snapshot: ...
    @property
    def all_before(self) -> int: ...
    def includes(self, timestamp: int) -> bool: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

# -- rows/router.pyx ---------------------------------------------------------------------------------------------------
_Level = tuple[Sequence[int], int, int]

class RoutedRows:
    """Operations of one tablet, as a WriteRequestPB carries them."""

    @property
    def tablet(self) -> int:
        """Its number in the router."""
    @property
    def count(self) -> int: ...
    def __len__(self) -> int: ...
    @property
    def rows_data(self) -> memoryview:
        """RowOperationsPB.rows"""
    @property
    def indirect_data(self) -> memoryview:
        """RowOperationsPB.indirect_data"""
    @property
    def size_bytes(self) -> int: ...
    def positions_in_batch(self) -> memoryview:
        """Of each operation in the batch that was split, as a view of 64-bit integers."""

class Router:
    """Which tablet each row operation of a table belongs to.

    Args:
        key_count: columns of the key that each operation must give.
        range_columns: places of those by whose values ranges are told apart.
        ranges: (start, end, dimensions, tablets) by start; bounds are encoded, an empty end is open. dimensions are
            (columns, buckets, seed); tablets: their numbers by bucket, the last dimension's changing fastest, -1 for
            what is not known.
    """

    def __init__(self, key_count: int, range_columns: Sequence[int],
                 ranges: Iterable[tuple[bytes, bytes, Sequence[_Level], Sequence[int]]]) -> None: ...
    def split(self, batch: RowBatch, only: memoryview | None = None) -> tuple[list[RoutedRows], list[int]]:
        """(operations by tablet, positions of those that no tablet has). Without the GIL.

        Args:
            only: positions in the batch, ascending, as a view of 64-bit integers; default: all operations.
        Raises InvalidArgument for an operation without a whole key.
        """

# -- rows/wanted_keys.pyx ----------------------------------------------------------------------------------------------
class WantedKeys:
    """The keys of one lookup. `empty` is a batch of the key columns alone. Raises as KeyEncoder.cells_of()."""

    def __init__(self, encoder: KeyEncoder, empty: RowBatch, keys: Iterable[Any]) -> None: ...
    @property
    def distinct(self) -> list[tuple[bytes, ...]]:
        """The raw cells of each key, without duplicates."""
    @property
    def batch(self) -> RowBatch:
        """One operation for each of `distinct`, for a Router."""
    @property
    def key_bytes_max(self) -> int:
        """The size of the largest key's cells."""
    def take(self, block: ColumnBlock, row_type: type[tuple[Any, ...]]) -> None:
        """Keep the rows whose keys are wanted. The key columns come first. Raises as ColumnBlock.to_tuples()."""
    def __len__(self) -> int:
        """Return the number of keys that were given, with duplicates."""
    def rows(self) -> list[Any]:
        """Return a row or None for each key that was given."""

class RowLookup:
    """Encodes the Scan RPC for one key of a table, and decodes its usual response. It is immutable.

    Args:
        settings: Serialized fields of each NewScanRequestPB, which project all columns of `schema`.
    """

    def __init__(self, schema: Schema, row_type: type[tuple[Any, ...]], settings: bytes, batch_bytes: int) -> None: ...
    def request(self, tablet_id: str, key: tuple[bytes, ...], propagated: int, token: bytes) -> bytes:
        """Return a ScanRequestPB. It has no propagated timestamp for 0, and no authorization token for b""."""
    def parse(self, message: Buffer, sidecars: Sequence[Buffer]) -> tuple[int, Any] | None:
        """Return the server's timestamp or 0, and the row or None. Raises as ColumnBlock.to_tuples().

        Returns None for an error, a scan that goes on, and anything else that protobuf must parse.
        """
