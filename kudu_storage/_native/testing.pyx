"""Fault injection for the tests, which must be compiled. No product code imports this module."""
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport ENOSPC
from libc.stdint cimport int64_t, uint8_t
from libc.stdio cimport sprintf
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memset, strlen

from kudu_storage._native.base cimport Disk, DiskOps, iovec
from kudu_storage._native.base.posix cimport (
    pthread_cond_broadcast, pthread_cond_destroy, pthread_cond_init, pthread_cond_t, pthread_cond_wait,
    pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock, pthread_mutex_t, pthread_mutex_unlock,
)

import os

include "testing/line_interrupts.pyx"
include "testing/recording_disk.pyx"
