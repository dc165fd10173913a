"""Column blocks with their conversions (columns/), and single rows, keys and write requests (rows/)."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_FillInfo, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_ITEM
from cpython.long cimport PyLong_CheckExact
from cpython.pycapsule cimport PyCapsule_GetPointer, PyCapsule_New
from cpython.ref cimport Py_DECREF, Py_INCREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.errno cimport EINVAL, EIO, ENOMEM
from libc.math cimport fabs, isnan, ldexp, signbit
from libc.stdint cimport INT64_MAX, INT64_MIN, UINT64_MAX, int16_t, int8_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, malloc, qsort, realloc, strtod, strtof
from libc.string cimport memset

from kudu_storage._native.base cimport (
    NUMBER_TEXT_BYTES_MAX, StepLock, nearest_double, nearest_float, pool_give, pool_grow, pool_take, pool_take_zeroed,
    shortest_digits, write_decimal, write_double, write_float, write_int64,
)
from kudu_storage._native.base.atomics cimport kudu_add, kudu_load
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport (
    buffer_append, buffer_append_byte, buffer_append_varint, buffer_free, buffer_reserve, buffer_room,
)
from kudu_storage._native.base.key_prefix cimport key_prefix, swap_bytes
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.base.tuples cimport new_row_tuple
from kudu_storage._native.columns.arrow_abi cimport ARROW_FLAG_NULLABLE, ArrowArray, ArrowArrayStream
from kudu_storage._native.columns.integer_bytes cimport read_integer
from kudu_storage._native.encoding.canonical_field cimport next_tag
from kudu_storage._native.encoding.cursor cimport Field, cursor_left, cursor_of, read_field, read_fixed64, read_slice
from kudu_storage._native.encoding.protobuf_writer cimport field_size, put_bytes, put_fixed64, put_varint, varint_size
from kudu_storage._native.encoding.utf8 cimport characters_of, is_ascii, is_utf8, utf8_step
from kudu_storage._native.rows.partition_key cimport append_key_cell, compare_key, murmur2_64
from kudu_storage._native.wal cimport Append, Batch, LogWriter, batch_release

import datetime
import decimal
import json
import math
from collections.abc import Mapping
from decimal import Decimal

from kudu_storage.common.limits import CLIENT_CELL_BYTES_MAX
from kudu_storage.errors import BadFormat, Contradiction, InternalError, InvalidArgument, LimitExceeded
from kudu_storage.schema.arrow_types import (
    BINARIES, PER_SECOND, REALS, SIGNED, TEXTS, UNSIGNED, UTC_NAMES, ArrowField, cell_words, decimal_of, is_time,
)
from kudu_storage.schema.cell_rules import (
    DAYS, MICROS, NOT_UTF8, PYTHON_TYPES, fitting_value, refusal, storable_value, warn_of_unreadable,
)
from kudu_storage.schema.cell_text import type_name
from kudu_storage.schema.frames import exported, is_nameless_index
from kudu_storage.schema.plain_values import NO_ZONE, OUTSIDE_CALENDAR, is_local_time_utc
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.records import key_by_name
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET
from kudu_storage.schema.schema import Schema

include "columns/block.pyx"
include "columns/arrow.pyx"
include "columns/arrow_fields.pyx"
include "columns/arrow_numbers.pyx"
include "columns/picked_rows.pyx"
include "columns/best_rows.pyx"
include "columns/block_bloom.pxd"
include "columns/equal_rows.pyx"
include "columns/predicates.pyx"
include "columns/filter.pyx"
include "columns/generated.pyx"
include "columns/integer_cells.pxd"
include "columns/kudu_buffer.pyx"
include "columns/kudu_columnar.pyx"
include "columns/kudu_rowwise.pyx"
include "columns/text_forms.pxd"
include "columns/kudu_text.pyx"
include "columns/merge.pyx"
include "columns/row_checksum.pyx"
include "columns/row_hash.pyx"
include "columns/text.pyx"

include "rows/request.pyx"
include "rows/arrow_cells.pyx"
include "rows/arrow_plans.pyx"
include "rows/arrow_rows.pyx"
include "rows/layout.pyx"
include "rows/client_schemas.pyx"
include "rows/containers.pyx"
include "rows/decoded_row.pyx"
include "rows/gatherer.pyx"
include "rows/key_encoder.pyx"
include "rows/key_intervals.pyx"
include "rows/mvcc.pyx"
include "rows/router.pyx"
include "rows/wanted_keys.pyx"
include "rows/write_request.pyx"
