"""The declarations that other extension modules cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcmp, memcpy

from kudu_storage._native.base cimport AesKey, Arena, Disk, arena_at
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.base.posix cimport pthread_mutex_t
from kudu_storage._native.encoding.cursor cimport Cursor, Slice, cursor_left, read_slice
from kudu_storage._native.rows cimport (
    BlockBuffers, ColumnBuffers, ColumnLayout, DecodedRow, LayoutInfo, RowLayout, Snapshot, SnapshotInfo,
)
from kudu_storage._native.rows.row_cells cimport FoundCell

include "cfile/binary_block.pxd"
include "cfile/bitshuffle.pxd"
include "cfile/rle.pxd"
include "cfile/block.pxd"
include "cfile/block_cache.pxd"
include "cfile/block_sink.pxd"
include "cfile/bloom.pxd"
include "cfile/index.pxd"
include "cfile/reader.pxd"
include "cfile/cursor.pxd"
include "cfile/encode.pxd"
include "cfile/zone_map.pxd"
include "cfile/writer.pxd"

include "memrowset/memrowset.pxd"
include "memrowset/lookup.pxd"

include "deltas/change_list.pxd"
include "deltas/drained_cells.pxd"
include "deltas/memstore.pxd"
include "deltas/apply.pxd"
include "deltas/row_history.pxd"
include "deltas/scan.pxd"
