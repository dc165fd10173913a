"""The declarations that other packages cimport."""
cimport cython
from libc.stddef cimport size_t
from libc.stdint cimport int64_t, uint32_t, uint64_t, uint8_t

from kudu_storage._native.base.atomics cimport load_pointer

include "arena.pxd"
include "awaited.pxd"
include "buffer_pool.pxd"
include "cipher.pxd"
include "crc32c.pxd"
include "disk.pxd"
include "follow_ups.pxd"
include "payload.pxd"
include "step_lock.pxd"
include "thread_pool.pxd"
include "timer_wheel.pxd"
