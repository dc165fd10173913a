"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t

from kudu_storage._native.base._extension cimport Arena
from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.base.posix cimport pthread_mutex_t
from kudu_storage._native.cfile._extension cimport ColumnCursor
from kudu_storage._native.columns._extension cimport BlockBuffers, ColumnBuffers
from kudu_storage._native.encoding.cursor cimport Cursor, Slice
from kudu_storage._native.rows._extension cimport DecodedRow, LayoutInfo, RowLayout, Snapshot

include "change_list.pxd"
include "drained_cells.pxd"
include "memstore.pxd"
include "apply.pxd"
include "row_history.pxd"
include "scan.pxd"
