from kudu_storage._native.applying.commit_writer import FailedRow
from kudu_storage._native.applying.targets import RowStores
from kudu_storage._native.memrowset.memrowset import MemRowSet
from kudu_storage._native.rows.layout import RowLayout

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
            frozen_outputs: the rowsets that it becomes, from its flush's second half on (A5).
            stores: the flushed rowsets. outputs: the output rowsets of those that are being compacted (A5).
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
