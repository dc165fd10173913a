"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t

include "lz4.pxd"
include "codec.pxd"
include "numbers.pxd"
include "reals.pxd"
