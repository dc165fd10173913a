from collections.abc import Collection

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
