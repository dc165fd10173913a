"""The declarations that other extension modules cimport."""
cimport cython
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t

from kudu_storage._native.base.atomics cimport load_pointer

include "base/arena.pxd"
include "base/awaited.pxd"
include "base/buffer_pool.pxd"
include "base/cipher.pxd"
include "base/crc32c.pxd"
include "base/disk.pxd"
include "base/follow_ups.pxd"
include "base/payload.pxd"
include "base/step_lock.pxd"
include "base/thread_pool.pxd"
include "base/timer_wheel.pxd"

include "encoding/lz4.pxd"
include "encoding/codec.pxd"
include "encoding/numbers.pxd"
include "encoding/reals.pxd"

include "base/durations.pxd"
