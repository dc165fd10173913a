"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcmp, memcpy

from kudu_storage._native.base._extension cimport Arena, arena_at
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.posix cimport pthread_mutex_t
from kudu_storage._native.rows._extension cimport ColumnLayout, DecodedRow, LayoutInfo, SnapshotInfo
from kudu_storage._native.rows.row_cells cimport FoundCell

include "memrowset.pxd"
include "lookup.pxd"
