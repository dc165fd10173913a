"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int64_t, uint32_t, uint64_t, uint8_t

from kudu_storage._native.base._extension cimport AesKey, Disk
from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.base.posix cimport pthread_mutex_t
from kudu_storage._native.columns._extension cimport BlockBuffers, ColumnBuffers
from kudu_storage._native.encoding.cursor cimport Cursor, Slice, cursor_left, read_slice

include "binary_block.pxd"
include "bitshuffle.pxd"
include "rle.pxd"
include "block.pxd"
include "block_cache.pxd"
include "block_sink.pxd"
include "bloom.pxd"
include "index.pxd"
include "reader.pxd"
include "cursor.pxd"
include "encode.pxd"
include "zone_map.pxd"
include "writer.pxd"
