"""Finds and deletes the rows whose deletion was lost with the end of a tablet's log.

A MemRowSet is flushed apart from the deltas. So a row that was inserted again can be in a rowset, while the deletion
of its predecessor is lost with the log. The tablet would then have two live rows with one key.
"""
import heapq
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from kudu_storage._native.rows import BlockMerge, RowLayout, Snapshot
from kudu_storage.errors import Contradiction
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.maintenance.operations import Maintenance
from kudu_storage.tablet.stores.disk_rowset import BATCH_ROWS, DiskRowSet
from kudu_storage.tablet.stores.view import View

_DELETE: Final = b"\x02"        # as a RowChangeList


def has_repeated_keys(schema: Schema, rowsets: Sequence[DiskRowSet]) -> bool:
    """Return whether a key is live in two of the rowsets. Reads all their keys."""
    layout = RowLayout(schema.project(schema.primary_keys()))
    scans = [rowset.scan(layout, Snapshot.everything()) for rowset in rowsets]
    try:
        deque(BlockMerge(scans, layout.schema, range(len(layout.schema)), BATCH_ROWS), maxlen=0)
    except Contradiction:
        return True
    return False


def delete_earlier_rows(view: View, maintenance: Maintenance) -> None:
    """Durably delete all live rows of each key but the one in the newest rowset."""
    rowsets = sorted(view.flushed, key=lambda flushed: flushed.id)
    if not has_repeated_keys(view.schema, [one.disk for one in rowsets]):       # It is native, and stops at the first.
        return
    ends = {one.id: max(one.disk.max_timestamp or 0, one.disk.memory.max_timestamp or 0) for one in rowsets}
    for key in _repeated_keys(view.schema, [one.disk for one in rowsets]):
        live = [(flushed, row) for flushed in rowsets
                if (row := flushed.disk.find_row(key)) is not None and flushed.store.live[row]]
        for flushed, row in live[:-1]:      # All that such a rowset has precedes the lost deletion.
            flushed.disk.memory.add(row, ends[flushed.id] + 1, _DELETE)
    for flushed in rowsets:
        flushed.store.live.note_deletes(flushed.disk.memory)
    maintenance.flush_all_deltas()


def _repeated_keys(schema: Schema, rowsets: Sequence[DiskRowSet]) -> list[bytes]:
    layout = RowLayout(schema.project(schema.primary_keys()))

    def keys_of(rowset: DiskRowSet) -> Iterator[bytes]:
        for block in rowset.scan(layout, Snapshot.everything()):
            for row in range(len(block)):
                yield encode_key(schema, [cell or b"" for cell in block.cells(row)], bytes_max=None)

    return sorted({key for key, following in pairwise(heapq.merge(*map(keys_of, rowsets))) if key == following})
