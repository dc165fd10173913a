"""The declarations that other extension modules cimport."""
cimport cython
from libc.stdint cimport int64_t, uint32_t, uint8_t

from kudu_storage._native.base cimport Durations
from kudu_storage._native.encoding.cursor cimport Slice

include "rpc_frames.pxd"

include "stream.pxd"
include "inbound_call.pxd"
