"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EINTR, EIO, ENOMEM, ENOSPC, errno
from libc.math cimport INFINITY, ceil, log
from libc.stdint cimport INT64_MAX, INT64_MIN, int32_t, uint16_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memchr, memcmp, memcpy, memset

from kudu_storage._native.base._extension cimport FileCipher, apply_keystream, crc32c_extend, iovec, pool_grow
from kudu_storage._native.base.atomics cimport kudu_add, kudu_load
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport (
    buffer_append, buffer_append_byte, buffer_append_fixed32, buffer_append_varint, buffer_free, buffer_reserve,
)
from kudu_storage._native.base.key_prefix cimport key_prefix, swap_bytes
from kudu_storage._native.base.posix cimport (
    pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_unlock,
)
from kudu_storage._native.columns._extension cimport (
    CELL_BYTES, CELL_INTEGER, CELL_REAL, KIND_BINARY, KIND_FIXED, ORDER_GREATER, ORDER_LESS, CellKind, ColumnBlock,
    block_init_column, block_new, block_release, order_of,
)
from kudu_storage._native.columns.integer_bytes cimport read_integer
from kudu_storage._native.encoding._extension cimport (
    CODEC_LZ4, CODEC_NONE, CODEC_SNAPPY, CODEC_ZLIB, codec_can_expand, codec_decompress, lz4_bound, lz4_compress,
)
from kudu_storage._native.encoding.cursor cimport Field, cursor_of, read_field, read_fixed32, read_fixed64, read_varint

import os

from kudu_storage._native.encoding.codec import compress as _compress_bytes
from kudu_storage.common.limits import (
    CFILE_BLOCK_BYTES_MAX, CFILE_FOOTER_BYTES_MAX, CFILE_INDEX_DEPTH_MAX, CFILE_ROWS_MAX, ZONE_MAP_BYTES_MAX,
)
from kudu_storage.errors import (
    BadChecksum, BadFormat, DiskError, ForeignFile, InternalError, InvalidArgument, LimitExceeded, NewerVersion,
    Truncated, Unsupported,
)
from kudu_storage.schema import types as _types
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import ColumnType

include "binary_block.pyx"
include "bitshuffle.pyx"
include "rle.pyx"
include "block.pyx"
include "block_cache.pyx"
include "block_sink.pyx"
include "bloom.pyx"
include "index.pyx"
include "reader.pyx"
include "cursor.pyx"
include "encode.pyx"
include "zone_map.pyx"
include "writer.pyx"
