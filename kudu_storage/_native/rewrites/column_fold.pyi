from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.deltas.change_list import DeltaCells
from kudu_storage._native.deltas.row_history import ScratchSpace
from kudu_storage._native.deltas.scan import DeltaMerge
from kudu_storage._native.rewrites.base_rows import BaseRows
from kudu_storage._native.rows.layout import RowLayout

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
