"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.buffer cimport (
    PyBUF_FULL_RO, PyBUF_SIMPLE, PyBuffer_IsContiguous, PyBuffer_Release, PyObject_CheckBuffer, PyObject_GetBuffer,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.list cimport PyList_GET_ITEM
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

import _signal
import _thread
import functools
import os
import sys
import threading
from collections.abc import Mapping

from kudu_storage.errors import (
    BadFormat, CalledWithin, DiskError, InternalError, InvalidArgument, Unsupported, WrongType,
)
from kudu_storage.process.event_waiter import EventWaiter

include "arena.pyx"
include "awaited.pyx"
include "buffer_pool.pyx"
include "build_info.pyx"
include "cipher.pyx"
include "crc32c.pyx"
include "disk.pyx"
include "follow_ups.pyx"
include "guarded_block.pyx"
include "heap.pyx"
include "in_place.pyx"
include "inheriting_disk.pyx"
include "lock_file.pyx"
include "payload.pyx"
include "uninterrupted.pyx"
include "step_lock.pyx"
include "thread_pool.pyx"
include "timer_wheel.pyx"
