"""Where a tablet keeps rows: column files (cfile/), memory (memrowset/), and changes to flushed rows (deltas/)."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EINTR, EIO, ENOMEM, ENOSPC, errno
from libc.math cimport INFINITY, ceil, log
from libc.stdint cimport INT64_MAX, INT64_MIN, SIZE_MAX, UINT64_MAX
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memchr, memmove, memset

from kudu_storage._native.base cimport (
    CODEC_LZ4, CODEC_NONE, CODEC_SNAPPY, CODEC_ZLIB, FileCipher, apply_keystream, arena_alloc, arena_free, arena_init,
    codec_can_expand, codec_decompress, crc32c_extend, iovec, lz4_bound, lz4_compress, pool_grow,
)
from kudu_storage._native.base.atomics cimport (
    kudu_add, kudu_load, kudu_store, load_acquire, load_pointer, store_pointer, store_release,
)
from kudu_storage._native.base.byte_buffer cimport (
    buffer_append, buffer_append_byte, buffer_append_fixed32, buffer_append_varint, buffer_free, buffer_reserve,
    buffer_room,
)
from kudu_storage._native.base.key_prefix cimport key_prefix, swap_bytes
from kudu_storage._native.base.posix cimport (
    pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_unlock,
)
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.columns.integer_bytes cimport read_integer
from kudu_storage._native.encoding.cursor cimport Field, cursor_of, read_field, read_fixed32, read_fixed64, read_varint
from kudu_storage._native.rows cimport (
    CELL_BYTES, CELL_INTEGER, CELL_NULL, CELL_REAL, CELL_SET, CELL_UNSET, KIND_BINARY, KIND_FIXED, NEXT_AT_TARGET,
    NEXT_HERE, ORDER_GREATER, ORDER_LESS, CellKind, ColumnBlock, Gather, KeyIntervals, NextKey, add, block_append_bytes,
    block_init_column, block_init_unset, block_new, block_release, block_reserve_bytes, block_retain, column_of_id,
    flush, order_of, snapshot_applied,
)

import os

from kudu_storage._native.base import compress as _compress_bytes
from kudu_storage.common.limits import (
    CFILE_BLOCK_BYTES_MAX, CFILE_FOOTER_BYTES_MAX, CFILE_INDEX_DEPTH_MAX, CFILE_ROWS_MAX, ZONE_MAP_BYTES_MAX,
)
from kudu_storage.errors import (
    BadChecksum, BadFormat, DiskError, ForeignFile, InternalError, InvalidArgument, LimitExceeded, NewerVersion,
    Truncated, Unsupported,
)
from kudu_storage.schema import types, types as _types
from kudu_storage.schema.schema import ColumnSchema, Schema, with_deleted_column
from kudu_storage.schema.types import ColumnType

include "cfile/binary_block.pyx"
include "cfile/bitshuffle.pyx"
include "cfile/rle.pyx"
include "cfile/block.pyx"
include "cfile/block_cache.pyx"
include "cfile/block_sink.pyx"
include "cfile/bloom.pyx"
include "cfile/index.pyx"
include "cfile/reader.pyx"
include "cfile/cursor.pyx"
include "cfile/encode.pyx"
include "cfile/zone_map.pyx"
include "cfile/writer.pyx"

include "memrowset/memrowset.pyx"
include "memrowset/earlier_keys.pyx"
include "memrowset/lookup.pyx"
include "memrowset/row_scan.pyx"

include "deltas/change_list.pyx"
include "deltas/drained_cells.pyx"
include "deltas/memstore.pyx"
include "deltas/apply.pyx"
include "deltas/changed_rows.pyx"
include "deltas/row_history.pyx"
include "deltas/scan.pyx"
