from collections.abc import Iterator, Sequence

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.memrowset.memrowset import MemRowSet
from kudu_storage._native.rows.key_intervals import KeyIntervals
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.rows.mvcc import Snapshot

class RowScan(Iterator[ColumnBlock]):
    def __init__(self, rows: list[MemRowSet], layout: RowLayout, timestamps: Sequence[int | Snapshot | None],
                 batch_rows: int, *, lower: bytes | None = None, upper: bytes | None = None,
                 since: Snapshot | None = None, deleted_column: str | None = None,
                 skips_max: int | None = None, intervals: KeyIntervals | None = None) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    def __iter__(self) -> RowScan: ...
    def __next__(self) -> ColumnBlock: ...
    def checksum(self) -> tuple[int, int]: ...
