"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.buffer cimport PyBUF_READ
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.errno cimport EIO
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t
from libc.stdlib cimport calloc, free, malloc, qsort
from libc.string cimport memcpy, memset

from kudu_storage._native.base._extension cimport arena_at
from kudu_storage._native.base.atomics cimport load_acquire
from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_free
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.cfile._extension cimport (
    BlockSink, BloomWriter, CFileReader, CFileWriter, ColumnCursor, compare_bytes,
)
from kudu_storage._native.columns._extension cimport (
    KIND_BINARY, KIND_FIXED, BlockBuffers, ColumnBlock, ColumnBuffers, block_append_bytes, block_init_column, block_new,
    block_release,
)
from kudu_storage._native.deltas._extension cimport (
    CHANGE_DELETE, CHANGE_REINSERT, CHANGE_UPDATE, DELTA_BAD_CELL, DELTA_FINE, DELTA_OVERHEAD_BYTES, HISTORY_FINE,
    PASSED_BYTES_MAX, ChangeCell, Delta, DeltaCells, DeltaFault, DeltaMemStore, DeltaMerge, HistoryFault, MemoryDeltas,
    RowHistory, Undo, change_next, change_open, change_put, change_start, check_cell, drain_if_full, raise_delta_fault,
    spill_if_full,
)
from kudu_storage._native.encoding.cursor cimport Cursor, cursor_of
from kudu_storage._native.memrowset._extension cimport (
    LAYOUT_GHOST, VERSION_DELETE, VERSION_REINSERT, MemRowSet, RowCursor, RowHeader, UpdatedCell, VersionHeader,
    cursor_at_row, key_of, key_size_of, read_updated_cell, stored_cell, stored_row_of,
)
from kudu_storage._native.rows._extension cimport (
    CELL_SET, ColumnLayout, LayoutInfo, RowLayout, RowScratch, Snapshot, column_of_id, encode_key, snapshot_applied,
)

from kudu_storage._native.deltas.change_list import CELL_SCHEMA
from kudu_storage.errors import BadFormat, Contradiction, InternalError, InvalidArgument

include "base_rows.pyx"
include "column_fold.pyx"
include "memrowset_flush.pyx"
include "rowset_merge.pyx"
include "rowset_sink.pyx"
