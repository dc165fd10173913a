from collections.abc import Iterable

from kudu_storage._native.cfile.reader import CFileReader
from kudu_storage._native.deltas.memstore import DeltaMemStore
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.scans.row_changes import DeltaFinder
from kudu_storage._native.scans.rowset import KeyFinder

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
