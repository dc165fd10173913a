from collections.abc import Buffer, Sequence
from typing import final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.rows.layout import Projection, RowLayout
from kudu_storage._native.wal.writer import Append, LogWriter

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
