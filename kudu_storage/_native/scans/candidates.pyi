from collections.abc import Iterable
from typing import Self, final

from kudu_storage._native.cfile.reader import CFileReader
from kudu_storage._native.columns.predicates import ColumnTests
from kudu_storage._native.deltas.change_list import DeltaRun
from kudu_storage._native.deltas.memstore import DeltaMemStore
from kudu_storage._native.rows.key_intervals import KeyIntervals
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.rows.mvcc import Snapshot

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
