"""The declarations that other extension modules cimport."""
from cpython.ref cimport PyObject
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t
from libc.stdlib cimport free
from libc.string cimport memcmp

from kudu_storage._native.base cimport AesKey, Disk, DiskOps, Job, crc32c_fn
from kudu_storage._native.base.atomics cimport kudu_add
from kudu_storage._native.base.posix cimport pthread_cond_t, pthread_mutex_t
from kudu_storage._native.encoding.cursor cimport Cursor, Slice
from kudu_storage._native.wal.row_results cimport RowOutcome, StoreName, next_result

include "wal/batch.pxd"
include "wal/cache_slots.pxd"
include "wal/page.pxd"
include "wal/truncations.pxd"
include "wal/state.pxd"
include "wal/segment.pxd"
include "wal/entry.pxd"
include "wal/entries.pxd"
include "wal/writer.pxd"
include "wal/named_stores.pxd"
