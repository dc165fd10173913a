"""Parsers that turn CSV and JSON into blocks of typed columns."""
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.math cimport INFINITY, NAN
from libc.stddef cimport size_t
from libc.stdint cimport INT64_MAX, int32_t, int64_t, int8_t, uint32_t, uint64_t, uint8_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, realloc, strtod, strtof
from libc.string cimport memchr, memcmp, memcpy, memmove, memset

from kudu_storage._native.base cimport nearest_double, nearest_float
from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_free, buffer_reserve
from kudu_storage._native.encoding.utf8 cimport ascii_run, characters_of, is_utf8, utf8_step
from kudu_storage._native.rows cimport (
    KIND_BINARY, KIND_FIXED, BlockBuffers, ColumnBlock, ColumnBuffers, block_init_unset, block_new, block_release,
    block_reserve_bytes, kudu_i128, kudu_u128,
)

from kudu_storage.errors import InternalError
from kudu_storage.schema.cell_rules import DAYS

include "row_files/fields.pxd"
include "row_files/moments.pyx"
include "row_files/numerals.pyx"
include "row_files/strings.pyx"
include "row_files/cells.pyx"
include "row_files/marks.pxd"
include "row_files/text_rows.pyx"
include "row_files/csv_rows.pyx"
include "row_files/json_rows.pyx"
