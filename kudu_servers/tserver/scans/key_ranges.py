"""SplitKeyRange: divides a tablet's keys into ranges of about the same number of bytes, for parallel scans.

Ranges end at rowset boundaries, and rows in memory are not counted. The measure is that of Kudu's rowset_info.cc.
"""
from collections.abc import Iterator, Sequence

from consensus.transport.codes import TabletError
from kudu_servers.tserver.scans.projections import asked_columns
from kudu_servers.tserver.scans.refusals import invalid
from kudu_servers.tserver.scans.selections import key_bound
from kudu_storage.common.protos import pb
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.maintenance.rowset_layout import RowSetFacts, stretches
from kudu_storage.tablet.stores.rows import TabletRows


def split_key_range(request: pb.SplitKeyRangeRequestPB, rows: TabletRows, response: pb.SplitKeyRangeResponsePB) -> None:
    """Fill the response. Does blocking I/O. Raises TabletRefusal, or the error from opening a block."""
    view = rows.view
    start = key_bound(request, "start_primary_key", view.schema, TabletError.UNKNOWN_ERROR)
    stop = key_bound(request, "stop_primary_key", view.schema, TabletError.UNKNOWN_ERROR)
    if start is not None and stop is not None and start > stop:
        raise invalid(TabletError.UNKNOWN_ERROR, "start_primary_key must not be greater than stop_primary_key")
    column_ids = [_column_id(view.schema, column.name) for column in asked_columns(request.columns).messages]
    if not request.target_chunk_size_bytes:
        raise invalid(TabletError.UNKNOWN_ERROR, "target_chunk_size_bytes must be greater than 0")
    rowsets = [RowSetFacts(rowset.id, rowset.min_key, rowset.max_key, rowset.data_bytes(column_ids or None), 0)
               for rowset in view.rowsets if rowset.row_count]
    for first, end, size_bytes in _chunks(rowsets, start or b"", stop or b"", request.target_chunk_size_bytes):
        response.ranges.add(start_primary_key=first or None, stop_primary_key=end or None,
                            size_bytes_estimates=size_bytes)


def _column_id(schema: Schema, name: str) -> int | None:
    place = schema.find(name)
    if place is None:
        raise invalid(TabletError.INVALID_SCHEMA, f"the table has no column named {name!r:.300}")
    return schema.columns[place].id


def _chunks(rowsets: Sequence[RowSetFacts], start: bytes, stop: bytes, target_bytes: int
            ) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield the start key, end key and size in bytes of each chunk. An empty key means unbounded."""
    first, size_bytes = start, 0
    greatest = max((rowset.max_key for rowset in rowsets), default=b"")
    for low, high, width, _ in stretches(rowsets, (min(start, greatest), min(stop, greatest))):
        if low < start or (stop and high > stop):
            continue
        if size_bytes and size_bytes + int(width) // 2 >= target_bytes:     # nearer to the target without this stretch
            yield first, low, size_bytes
            first, size_bytes = low, 0
        size_bytes += int(width)
    if not stop or first < stop:
        yield first, stop, size_bytes
