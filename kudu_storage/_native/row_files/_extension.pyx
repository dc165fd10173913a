"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.math cimport INFINITY, NAN
from libc.stddef cimport size_t
from libc.stdint cimport INT64_MAX, int32_t, int64_t, int8_t, uint32_t, uint64_t, uint8_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, realloc, strtod, strtof
from libc.string cimport memchr, memcmp, memcpy, memmove, memset

from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_free, buffer_reserve
from kudu_storage._native.columns._extension cimport (
    KIND_BINARY, KIND_FIXED, BlockBuffers, ColumnBlock, ColumnBuffers, block_init_unset, block_new, block_release,
    block_reserve_bytes, kudu_i128, kudu_u128,
)
from kudu_storage._native.encoding._extension cimport nearest_double, nearest_float
from kudu_storage._native.encoding.utf8 cimport ascii_run, characters_of, is_utf8, utf8_step

from kudu_storage.errors import InternalError
from kudu_storage.schema.cell_rules import DAYS

include "fields.pxd"
include "moments.pyx"
include "numerals.pyx"
include "strings.pyx"
include "cells.pyx"
include "marks.pxd"
include "text_rows.pyx"
include "csv_rows.pyx"
include "json_rows.pyx"
