"""Looks up one row of a MemRowSet by key at a snapshot, with RowScan's result but without the cost of a scan."""

# Fills a cell for each column of the layout, which point into the MemRowSet; False: no such row at the snapshot. `rows` is
# shared or frozen. A column that the row was stored without has its read default, or is NULL.
cdef bint find_in_memory(MemRowSet rows, const LayoutInfo* layout, const SnapshotInfo* snapshot, bytes key,
                         FoundCell* cells) except -1
