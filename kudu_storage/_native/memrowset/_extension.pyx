"""This package's extension module. The files that it includes share one namespace, with these imports."""
from libc.stdint cimport INT64_MAX, UINT64_MAX
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memmove, memset

from kudu_storage._native.base._extension cimport arena_alloc, arena_free, arena_init
from kudu_storage._native.base.atomics cimport kudu_load, kudu_store, load_acquire, store_release
from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_free
from kudu_storage._native.base.key_prefix cimport key_prefix, swap_bytes
from kudu_storage._native.base.posix cimport (
    pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_unlock,
)
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.columns._extension cimport (
    KIND_BINARY, KIND_FIXED, BlockBuffers, ColumnBlock, ColumnBuffers, Gather, add, block_append_bytes,
    block_init_column, block_init_unset, block_new, block_release, block_reserve_bytes, flush,
)
from kudu_storage._native.encoding.cursor cimport Slice
from kudu_storage._native.rows._extension cimport (
    CELL_NULL, CELL_SET, CELL_UNSET, NEXT_AT_TARGET, NEXT_HERE, KeyIntervals, NextKey, RowLayout, Snapshot,
    column_of_id, snapshot_applied,
)

from kudu_storage.errors import BadFormat, InternalError, InvalidArgument, LimitExceeded
from kudu_storage.schema.schema import with_deleted_column

include "memrowset.pyx"
include "earlier_keys.pyx"
include "lookup.pyx"
include "row_scan.pyx"
