"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.buffer cimport PyBuffer_FillInfo
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.pycapsule cimport PyCapsule_GetPointer, PyCapsule_New
from cpython.ref cimport Py_DECREF, Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.errno cimport EINVAL, EIO, ENOMEM
from libc.math cimport fabs, isnan, ldexp, signbit
from libc.stdint cimport UINT64_MAX, int16_t, int8_t, uint16_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, malloc, qsort, realloc, strtod, strtof
from libc.string cimport memcmp, memset

from kudu_storage._native.base._extension cimport pool_give, pool_grow, pool_take, pool_take_zeroed
from kudu_storage._native.base.atomics cimport kudu_add, kudu_load
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_free, buffer_reserve, buffer_room
from kudu_storage._native.base.key_prefix cimport key_prefix
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.base.tuples cimport new_row_tuple
from kudu_storage._native.columns.arrow_abi cimport ARROW_FLAG_NULLABLE, ArrowArray, ArrowArrayStream
from kudu_storage._native.columns.integer_bytes cimport read_integer
from kudu_storage._native.encoding._extension cimport (
    NUMBER_TEXT_BYTES_MAX, nearest_double, nearest_float, shortest_digits, write_decimal, write_double, write_float,
    write_int64,
)
from kudu_storage._native.encoding.utf8 cimport is_ascii, is_utf8, utf8_step

import datetime
import decimal
import json
import math

from kudu_storage.errors import BadFormat, Contradiction, InternalError, InvalidArgument, LimitExceeded
from kudu_storage.schema.arrow_types import REALS, SIGNED, UNSIGNED, ArrowField, decimal_of
from kudu_storage.schema.cell_rules import PYTHON_TYPES, refusal
from kudu_storage.schema.cell_text import type_name
from kudu_storage.schema.frames import exported
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.schema import Schema

include "block.pyx"
include "arrow.pyx"
include "arrow_fields.pyx"
include "arrow_numbers.pyx"
include "picked_rows.pyx"
include "best_rows.pyx"
include "block_bloom.pxd"
include "equal_rows.pyx"
include "predicates.pyx"
include "filter.pyx"
include "generated.pyx"
include "integer_cells.pxd"
include "kudu_buffer.pyx"
include "kudu_columnar.pyx"
include "kudu_rowwise.pyx"
include "text_forms.pxd"
include "kudu_text.pyx"
include "merge.pyx"
include "row_checksum.pyx"
include "row_hash.pyx"
include "text.pyx"
