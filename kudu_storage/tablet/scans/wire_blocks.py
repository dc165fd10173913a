"""Encodes scan results in the two layouts of Kudu's wire protocol, as the sidecars of a ScanResponsePB.

    batches = RowwiseResponses(scan, pad_unixtime=True)          # or ColumnarResponses(scan)
    batch = batches.next(request.batch_size_bytes)
    batch.describe(response.data)                              # or response.columnar_data
    sidecars, response.has_more_results = batch.sidecars, batches.has_more()

- A response ends between two rows, and the next one continues there. wire_rows and wire_columns define its contents.
- Rows are copied from block buffers into sidecars at most once, natively, without the GIL.

Not thread-safe. Messages are filled only through their attributes. May not touch: sockets, or files except through the
scan.
"""
import math
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from kudu_storage._native.rows import BlockFilter, ColumnarEncoder, ColumnBlock, RowwiseEncoder, checksum
from kudu_storage.schema.schema import Schema

# --scanner_default_batch_size_bytes
BATCH_BYTES = 1 << 20
_COLUMN_PARTS = ("data_sidecar", "varlen_data_sidecar", "non_null_bitmap_sidecar")
type Sidecar = memoryview | list[memoryview]


@dataclass(frozen=True, slots=True)
class RowwiseResponse:
    """A RowwiseRowBlockPB: fixed-width rows and their indirect data."""

    row_count: int
    rows: memoryview
    indirect: memoryview | None

    @property
    def sidecars(self) -> list[memoryview]:
        """The sidecars, in the order that Kudu's servers use."""
        return [self.rows] if self.indirect is None else [self.rows, self.indirect]

    @property
    def size_bytes(self) -> int:
        return sum(len(sidecar) for sidecar in self.sidecars)

    def describe(self, message: Any, first_sidecar: int = 0) -> None:
        """Fill an empty kudu.RowwiseRowBlockPB. `first_sidecar` is the index of its first sidecar in the RPC."""
        message.num_rows, message.rows_sidecar = self.row_count, first_sidecar
        if self.indirect is not None:
            message.indirect_data_sidecar = first_sidecar + 1


@dataclass(frozen=True, slots=True)
class ColumnarResponse:
    """A ColumnarRowBlockPB: for each column, its values or offsets, variable-length data and non-null bitmap."""

    row_count: int
    columns: Sequence[tuple[Sidecar, Sidecar | None, memoryview | None]]

    @property
    def sidecars(self) -> list[Sidecar]:
        """The sidecars, in the order that Kudu's servers use."""
        return [part for column in self.columns for part in column if part is not None]

    @property
    def size_bytes(self) -> int:
        return sum([sum(map(len, part)) if isinstance(part, list) else len(part) for part in self.sidecars])

    def describe(self, message: Any, first_sidecar: int = 0) -> None:
        """Fill an empty kudu.ColumnarRowBlockPB. `first_sidecar` is the index of its first sidecar in the RPC."""
        message.num_rows = self.row_count
        number = first_sidecar
        for column in self.columns:
            described = message.columns.add()
            for name, part in zip(_COLUMN_PARTS, column, strict=True):
                if part is not None:
                    setattr(described, name, number)
                    number += 1


class Blocks(Protocol):
    """A source of blocks: a TabletScan, or an opened Scanner."""

    @property
    def schema(self) -> Schema:
        """The schema of the blocks."""

    def blocks(self) -> Iterable[ColumnBlock]:
        """Return the rows, which can be iterated once."""


class _Encoder(Protocol):
    @property
    def row_count(self) -> int: ...

    def add(self, block: ColumnBlock, first: int, bytes_max: int, rows_max: int | None = None) -> int: ...


class BlockCursor:
    """A scan's position between two responses. Deadlines use time.monotonic(), and are checked between blocks."""

    def __init__(self, scan: Blocks) -> None:
        self._blocks = iter(scan.blocks())
        self._block: ColumnBlock | None = None      # begun; rows before _row went out
        self._row = 0

    @property
    def blocks_held(self) -> list[ColumnBlock | None]:
        """The blocks that it keeps in memory."""
        return [self._block]

    def has_more(self, deadline: float = math.inf) -> bool:
        """Read ahead, and return whether rows are left. After the deadline it returns True if some may be."""
        while self._block is None or self._row == len(self._block):
            self._block, self._row = next(self._blocks, None), 0
            if self._block is None:
                return False
            if time.monotonic() >= deadline:
                break
        return True


class Checksums(BlockCursor):
    """Computes the checksums of a scan that `kudu cluster ksck` compares. `places` are the columns to include, in
    order.
    """

    def __init__(self, scan: Blocks, places: Sequence[int]) -> None:
        super().__init__(scan)
        names = scan.schema.names
        self._counted = BlockFilter(scan.schema, scan.schema.project([names[place] for place in places]), (), places)

    def next(self, deadline: float) -> tuple[int, int]:
        """Return the count and the summed checksums of the next rows, covering at least one block."""
        count = total = 0
        while self.has_more(deadline):
            block, self._block = self._block, None
            if block:
                count += len(block)
                total += checksum(self._counted.apply(block))
            if time.monotonic() >= deadline:
                break
        return count, total % 2**64


class _Responses[Response: (RowwiseResponse, ColumnarResponse)](BlockCursor):
    """The base of both encoders. `last_row` is the block and index of the latest response's last row, or None if it had
    none.
    """

    def __init__(self, scan: Blocks, encoder: _Encoder) -> None:
        super().__init__(scan)
        self._encoder = encoder
        self.last_row: tuple[ColumnBlock, int] | None = None

    @property
    def blocks_held(self) -> list[ColumnBlock | None]:
        return [self._block, self.last_row[0] if self.last_row else None]

    def next(self, batch_size_bytes: int = BATCH_BYTES, *, rows_max: int | None = None, rows_min: int = 1,
             deadline: float = math.inf) -> Response:
        """Return the next response: as many rows as fit and are found in time, up to rows_max. It is empty at the end.

        Up to `rows_min` rows may exceed the size, within BATCH_BYTES, and one row is sent whatever its size. Raises
        InvalidArgument for a size below 0 or above 2**31 - 1, and the errors of the scan.
        """
        self.last_row = None
        self._gather(batch_size_bytes, rows_max, deadline)
        if batch_size_bytes < BATCH_BYTES:
            self._gather(BATCH_BYTES, rows_min if rows_max is None else min(rows_min, rows_max), deadline)
        return self._taken()

    def _gather(self, bytes_max: int, rows_max: int | None, deadline: float) -> None:
        encoder = self._encoder
        while (rows_max is None or encoder.row_count < rows_max) and self.has_more(deadline) and self._block:
            left = None if rows_max is None else rows_max - encoder.row_count
            if taken := encoder.add(self._block, self._row, bytes_max, left):
                self._row += taken
                self.last_row = self._block, self._row - 1
            if self._row < len(self._block) or time.monotonic() >= deadline:
                break

    def _taken(self) -> Response:
        raise NotImplementedError

    def all(self, batch_size_bytes: int = BATCH_BYTES) -> Iterator[Response]:
        """Yield responses for all remaining rows."""
        while self.has_more():
            yield self.next(batch_size_bytes)


class RowwiseResponses(_Responses[RowwiseResponse]):
    """Encodes a scan's rows as row-wise responses.

    Args:
        scan: The source of the blocks.
        pad_unixtime: PAD_UNIXTIME_MICROS_TO_16_BYTES, which Impala requests.
        places: The indexes of the scan's columns to send, in order. Defaults to all.
        group_rows: See RowwiseEncoder.
    """

    def __init__(self, scan: Blocks, *, pad_unixtime: bool = False, places: Sequence[int] | None = None,
                 group_rows: int = 128) -> None:
        self._rows = RowwiseEncoder(scan.schema, places=places, pad_unixtime=pad_unixtime, group_rows=group_rows)
        super().__init__(scan, self._rows)

    def _taken(self) -> RowwiseResponse:
        return RowwiseResponse(*self._rows.take())


class ColumnarResponses(_Responses[ColumnarResponse]):
    """Encodes a scan's rows as columnar responses. Kudu has no padding in this layout.

    Args:
        scan: The source of the blocks.
        places: The indexes of the scan's columns to send, in order. Defaults to all.
        shares: Whether a sidecar may be a list of buffers that point into the scan's blocks, which saves a copy.
    """

    def __init__(self, scan: Blocks, *, places: Sequence[int] | None = None, shares: bool = False) -> None:
        self._columns = ColumnarEncoder(scan.schema, places=places, shares=shares)
        super().__init__(scan, self._columns)

    def _taken(self) -> ColumnarResponse:
        return ColumnarResponse(*self._columns.take())
