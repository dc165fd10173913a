"""The counter of an auto-incrementing column: where it is stored, and how bootstrap finds it again.

- The counter is at least every id that a row of the tablet ever had, so no id is used twice.
- Each superblock that records a flush or compaction carries the counter. The log has the ids given out since.

Kudu has no field for the counter and drops ours when it rewrites a superblock. Bootstrap therefore also reads the
column itself, including the deleted rows that are still stored.
"""
from collections.abc import Iterable

from kudu_storage._native.stores import ColumnCursor
from kudu_storage._native.tablet import highest_number
from kudu_storage.common.protos import pb
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.disk_rowset import BATCH_ROWS, DiskRowSet
from kudu_storage.tablet.stores.superblock_extras import extras_of


def stored_counter(superblock: pb.TabletSuperBlockPB) -> int:
    """The counter in a TabletSuperBlockPB, or 0 if it has none."""
    return int(extras_of(superblock).auto_incrementing_counter)


def store_counter(superblock: pb.TabletSuperBlockPB, counter: int) -> None:
    """Raise the counter in a TabletSuperBlockPB to `counter`. It never goes down."""
    extras = extras_of(superblock)
    if counter > extras.auto_incrementing_counter:
        extras.auto_incrementing_counter = counter
        superblock.ParseFromString(extras.SerializeToString())


def flushed_counter(superblock: pb.TabletSuperBlockPB, schema: Schema, rowsets: Iterable[DiskRowSet]) -> int:
    """The highest id that the superblock or a rowset knows; 0 without such a column. Does blocking I/O."""
    column = next((column for column in schema if column.auto_incrementing), None)
    if column is None:
        return 0
    counter = stored_counter(superblock)
    for rowset in rowsets:
        file = rowset.column(column.id)
        if file is not None:
            cursor = ColumnCursor(file)
            for first in range(0, rowset.row_count, BATCH_ROWS):
                block = cursor.read_block(first, min(BATCH_ROWS, rowset.row_count - first), column=column)
                counter = max(counter, highest_number(block))
    return counter
