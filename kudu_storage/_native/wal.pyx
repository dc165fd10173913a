"""The log: entries, segments, group commit, the cache and the index."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_FillInfo, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE
from cpython.number cimport PyNumber_Index
from cpython.ref cimport _Py_REFCNT
from libc.errno cimport (
    EACCES, EAGAIN, EDQUOT, EFAULT, EILSEQ, EINTR, EIO, EMFILE, ENAMETOOLONG, ENFILE, ENOENT, ENOMEM, ENOSPC, ESTALE,
    errno,
)
from libc.limits cimport INT_MAX
from libc.stdint cimport INT64_MAX, UINT64_MAX
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, llabs, malloc, realloc
from libc.string cimport memcpy, memmove, memset, strdup
from posix.fcntl cimport O_CLOEXEC, O_CREAT, O_EXCL, O_NONBLOCK, O_RDONLY, O_RDWR, open as open_file, open as c_open
from posix.mman cimport (
    MADV_DONTNEED, MADV_HUGEPAGE, MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, MAP_SHARED, PROT_READ, PROT_WRITE, madvise,
    mmap, munmap,
)
from posix.resource cimport RLIMIT_NOFILE, getrlimit, rlimit
from posix.stat cimport fstat, stat, struct_stat
from posix.types cimport off_t
from posix.unistd cimport close, pread, usleep

from kudu_storage._native.base cimport (
    CODEC_NONE, CODEC_SNAPPY, CODEC_ZLIB, ENCRYPTION_HEADER_BYTES, FileCipher, ServerKey, apply_keystream,
    codec_can_expand, codec_decompress, crc32c_by, crc32c_extend, crc32c_function, fork_generation, get_rows, iovec,
    lz4_bound, lz4_compress, new_file_key, note_awaited, payload_bytes, payload_list, pool_is_wanted, pool_run,
    pool_run_aside, pool_run_at, read_file_key,
)
from kudu_storage._native.base.atomics cimport kudu_load, kudu_store, load_acquire, store_release
from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_free
from kudu_storage._native.base.posix cimport (
    CLOCK_MONOTONIC, c_write, monotonic_us, pthread_atfork, pthread_cond_broadcast, pthread_cond_destroy,
    pthread_cond_init, pthread_cond_signal, pthread_cond_timedwait, pthread_cond_wait, pthread_condattr_init,
    pthread_condattr_setclock, pthread_condattr_t, pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock,
    pthread_mutex_unlock, realtime_us, timespec, timespec_of,
)
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.encoding.cursor cimport Field, cursor_left, cursor_of, read_field, read_varint
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_fixed32, put_fixed64, put_varint, varint_size
from kudu_storage._native.wal.row_results cimport OUTCOME_MUTATED, next_store, outcome_of

import os
import sys
import time
from collections import deque, namedtuple
from contextvars import copy_context

from kudu_storage._native.base import compress, is_on_btrfs, may_yield
from kudu_storage.common import arguments as _arguments
from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX as _BATCH_BYTES_MAX, ENTRY_BATCH_BYTES_MAX
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    BadChecksum, BadFormat, Collected, CorruptionError, DiskError, InvalidArgument, KuduStorageError, LimitExceeded,
    LogBackpressure, LogClosed, LogPoisoned, NoSpace, NotYetWritten, OutOfMemory, RequestWithdrawn, Truncated,
    Unsupported, WaitTimeout, WrongType,
)
from kudu_storage.common.process.event_loop import current_loop
from kudu_storage.common.process.event_waiter import EventWaiter
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.process_state import SILENT_S, STOPPED_S, is_stopped

include "wal/huge_pages.pyx"
include "wal/batch.pyx"
include "wal/cache_slots.pyx"
include "wal/eviction.pyx"
include "wal/cache.pyx"
include "wal/page.pyx"
include "wal/truncations.pyx"
include "wal/segment_files.pyx"
include "wal/ahead.pyx"
include "wal/segment.pyx"
include "wal/entry.pyx"
include "wal/index_writer.pyx"
include "wal/manifest.pyx"
include "wal/groups.pyx"
include "wal/entries.pyx"
include "wal/envelope.pxd"
include "wal/sharing.pyx"
include "wal/sleepers.pxd"
include "wal/core.pyx"
include "wal/extent.pyx"
include "wal/writer.pyx"
include "wal/futures.pyx"
include "wal/log_caches.pyx"
include "wal/lookup.pyx"
include "wal/named_stores.pyx"
include "wal/operations.pyx"
include "wal/replaced.pyx"
include "wal/shared_writer.pyx"
include "wal/store_anchors.pyx"
include "wal/summary.pyx"
