"""This package's extension module. The files that it includes share one namespace, with these imports."""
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
from posix.fcntl cimport O_CLOEXEC, O_CREAT, O_EXCL, O_NONBLOCK, O_RDONLY, O_RDWR, open as c_open, open as open_file
from posix.mman cimport (
    MADV_DONTNEED, MADV_HUGEPAGE, MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, MAP_SHARED, PROT_READ, PROT_WRITE, madvise, mmap,
    munmap,
)
from posix.resource cimport RLIMIT_NOFILE, getrlimit, rlimit
from posix.stat cimport fstat, stat, struct_stat
from posix.types cimport off_t
from posix.unistd cimport close, pread, usleep

from kudu_storage._native.base._extension cimport (
    ENCRYPTION_HEADER_BYTES, FileCipher, ServerKey, apply_keystream, crc32c_by, crc32c_extend, crc32c_function,
    fork_generation, get_rows, iovec, new_file_key, note_awaited, payload_bytes, payload_list, pool_is_wanted, pool_run,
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
from kudu_storage._native.encoding._extension cimport (
    CODEC_NONE, CODEC_SNAPPY, CODEC_ZLIB, codec_can_expand, codec_decompress, lz4_bound, lz4_compress,
)
from kudu_storage._native.encoding.cursor cimport Field, cursor_left, cursor_of, read_field, read_varint
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_fixed32, put_fixed64, put_varint, varint_size
from kudu_storage._native.wal.row_results cimport OUTCOME_MUTATED, next_store, outcome_of

import os
import sys
import time
from collections import deque, namedtuple
from contextvars import copy_context

from kudu_storage._native.base.in_place import is_on_btrfs
from kudu_storage._native.base.step_lock import may_yield
from kudu_storage._native.encoding import codec as _codec
from kudu_storage.common import arguments as _arguments
from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX, ENTRY_BATCH_BYTES_MAX as _BATCH_BYTES_MAX
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    BadChecksum, BadFormat, Collected, CorruptionError, DiskError, InvalidArgument, KuduStorageError, LimitExceeded,
    LogBackpressure, LogClosed, LogPoisoned, NoSpace, NotYetWritten, OutOfMemory, RequestWithdrawn, Truncated,
    Unsupported, WaitTimeout, WrongType,
)
from kudu_storage.process.event_loop import current_loop
from kudu_storage.process.event_waiter import EventWaiter
from kudu_storage.process.forks import after_fork_in_child
from kudu_storage.process.process_state import SILENT_S, STOPPED_S, is_stopped

include "huge_pages.pyx"
include "batch.pyx"
include "cache_slots.pyx"
include "eviction.pyx"
include "cache.pyx"
include "page.pyx"
include "truncations.pyx"
include "segment_files.pyx"
include "ahead.pyx"
include "segment.pyx"
include "entry.pyx"
include "index_writer.pyx"
include "manifest.pyx"
include "groups.pyx"
include "entries.pyx"
include "envelope.pxd"
include "sharing.pyx"
include "sleepers.pxd"
include "core.pyx"
include "extent.pyx"
include "writer.pyx"
include "futures.pyx"
include "log_caches.pyx"
include "lookup.pyx"
include "named_stores.pyx"
include "operations.pyx"
include "replaced.pyx"
include "shared_writer.pyx"
include "store_anchors.pyx"
include "summary.pyx"
