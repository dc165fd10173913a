"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from libc.stdint cimport INT64_MAX, SIZE_MAX
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcpy, memset

from kudu_storage._native.base._extension cimport arena_alloc, arena_at, arena_free, arena_init, pool_grow
from kudu_storage._native.base.atomics cimport load_acquire, load_pointer, store_pointer, store_release
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport buffer_append, buffer_append_fixed32, buffer_free, buffer_room
from kudu_storage._native.base.posix cimport (
    pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_unlock,
)
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.cfile._extension cimport CFileReader, column_reserve
from kudu_storage._native.columns._extension cimport (
    KIND_BINARY, KIND_FIXED, ColumnBlock, block_append_bytes, block_init_column, block_new, block_release, block_retain,
)
from kudu_storage._native.encoding.cursor cimport cursor_left, cursor_of, read_slice, read_varint
from kudu_storage._native.rows._extension cimport (
    CELL_SET, CELL_UNSET, ColumnLayout, SnapshotInfo, column_of_id, snapshot_applied,
)

from kudu_storage.errors import BadFormat, InternalError, InvalidArgument
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema, with_deleted_column

include "change_list.pyx"
include "drained_cells.pyx"
include "memstore.pyx"
include "apply.pyx"
include "changed_rows.pyx"
include "row_history.pyx"
include "scan.pyx"
