"""System calls, memory, locks, checksums, ciphers, codecs and clocks, which all other native code uses."""
cimport cython
from cpython.buffer cimport (
    PyBUF_FULL_RO, PyBUF_READ, PyBUF_SIMPLE, PyBUF_WRITE, PyBuffer_IsContiguous, PyBuffer_Release, PyObject_CheckBuffer,
    PyObject_GetBuffer,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.list cimport PyList_GET_ITEM
from cpython.memoryview cimport PyMemoryView_FromMemory
from cpython.object cimport PyCallable_Check
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from cpython.unicode cimport PyUnicode_Check
from libc.errno cimport EBADMSG, EEXIST, EINTR, EIO, EMFILE, ENFILE, ENOMEM, ENOSPC, errno
from libc.math cimport INFINITY, ceil
from libc.stdint cimport INT64_MAX, uintptr_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcmp, memcpy, memset, strchr
from posix.dlfcn cimport RTLD_LOCAL, RTLD_NOW, dlopen, dlsym
from posix.fcntl cimport O_CREAT, O_EXCL
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, PROT_READ, PROT_WRITE, mmap, munmap
from posix.stat cimport fchmod
from posix.unistd cimport fchown, geteuid

from kudu_storage._native.base.atomics cimport kudu_add, kudu_exchange, kudu_load, kudu_store, store_pointer
from kudu_storage._native.base.loop_time cimport loop_time
from kudu_storage._native.base.posix cimport (
    CLOCK_MONOTONIC, SIG_SETMASK, clock_gettime, monotonic_us, pthread_atfork, pthread_cond_init, pthread_cond_signal,
    pthread_cond_t, pthread_cond_timedwait, pthread_cond_wait, pthread_condattr_init, pthread_condattr_setclock,
    pthread_condattr_t, pthread_create, pthread_detach, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_t,
    pthread_mutex_unlock, pthread_sigmask, pthread_t, sigfillset, sigset_t, timespec, timespec_of,
)
from kudu_storage._native.encoding.cursor cimport Cursor, cursor_of, read_varint
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_varint, varint_size

import _signal
import _thread
import functools
import logging
import os
import sys
import threading
import time
import zlib as _zlib
from collections.abc import Mapping
from os import fsencode as _fsencode

from cramjam import snappy as _snappy
from lz4.block._block import __file__ as _lz4_path

from kudu_storage.common.hybrid_time import AHEAD_US_MAX, LOGICAL_BITS
from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX as _BATCH_BYTES_MAX
from kudu_storage.errors import (
    BadFormat, CalledWithin, DiskError, InternalError, InvalidArgument, LimitExceeded, Unsupported, WrongType,
)
from kudu_storage.common.process.event_waiter import EventWaiter

include "base/arena.pyx"
include "base/awaited.pyx"
include "base/buffer_pool.pyx"
include "base/build_info.pyx"
include "base/cipher.pyx"
include "base/crc32c.pyx"
include "base/disk.pyx"
include "base/follow_ups.pyx"
include "base/guarded_block.pyx"
include "base/heap.pyx"
include "base/in_place.pyx"
include "base/inheriting_disk.pyx"
include "base/lock_file.pyx"
include "base/payload.pyx"
include "base/uninterrupted.pyx"
include "base/step_lock.pyx"
include "base/thread_pool.pyx"
include "base/timer_wheel.pyx"

include "encoding/lz4.pyx"
include "encoding/codec.pyx"
include "encoding/fields.pyx"
include "encoding/numbers.pyx"
include "encoding/reals.pyx"

include "base/durations.pyx"

include "base/hybrid_clock.pyx"
