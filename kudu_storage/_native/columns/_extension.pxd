"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint8_t
from libc.string cimport memcpy

from kudu_storage._native.base._extension cimport crc32c_extend
from kudu_storage._native.columns.arrow_abi cimport ArrowSchema
from kudu_storage._native.encoding.cursor cimport Slice

include "block.pxd"
include "arrow_fields.pxd"
include "arrow_numbers.pxd"
include "predicates.pxd"
include "kudu_buffer.pxd"
include "row_checksum.pxd"
