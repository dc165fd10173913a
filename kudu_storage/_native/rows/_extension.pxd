"""The declarations that other packages cimport."""
cimport cython
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcmp

from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.encoding.cursor cimport Cursor, Slice

include "request.pxd"
include "layout.pxd"
include "client_schemas.pxd"
include "decoded_row.pxd"
include "key_intervals.pxd"
include "mvcc.pxd"
include "write_request.pxd"
