"""The declarations that other extension modules cimport."""
cimport cython
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcmp, memcpy

from kudu_storage._native.base cimport crc32c_extend
from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.columns.arrow_abi cimport ArrowSchema
from kudu_storage._native.encoding.cursor cimport Cursor, Slice

include "columns/block.pxd"
include "columns/arrow_fields.pxd"
include "columns/arrow_numbers.pxd"
include "columns/predicates.pxd"
include "columns/kudu_buffer.pxd"
include "columns/row_checksum.pxd"

include "rows/request.pxd"
include "rows/layout.pxd"
include "rows/client_schemas.pxd"
include "rows/decoded_row.pxd"
include "rows/key_intervals.pxd"
include "rows/mvcc.pxd"
include "rows/write_request.pxd"
