"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_ITEM
from cpython.long cimport PyLong_CheckExact
from cpython.pycapsule cimport PyCapsule_GetPointer
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM
from libc.stdint cimport INT64_MAX, int16_t, int8_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcpy, memset

from kudu_storage._native.base._extension cimport StepLock
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport (
    buffer_append, buffer_append_byte, buffer_append_varint, buffer_free, buffer_room,
)
from kudu_storage._native.base.key_prefix cimport key_prefix, swap_bytes
from kudu_storage._native.base.tuples cimport new_row_tuple
from kudu_storage._native.columns._extension cimport (
    FAULT_FRACTION, FAULT_INDEX, FAULT_INEXACT, FAULT_MEMORY, FAULT_NAN, FAULT_NONE, FAULT_NULL, FAULT_RANGE,
    FAULT_TOO_LARGE, FAULT_TOO_LONG, FAULT_UNREADABLE, KIND_BINARY, KIND_FIXED, ColumnBlock, ColumnBuffers, Conversion,
    Fault, WireBuffer, convert, field_of, plan_conversion, stored_bytes, stored_float, stored_integer, value_at,
)
from kudu_storage._native.columns.arrow_abi cimport ArrowArray, ArrowArrayStream, ArrowSchema
from kudu_storage._native.encoding.canonical_field cimport next_tag
from kudu_storage._native.encoding.cursor cimport Field, cursor_left, cursor_of, read_field, read_fixed64, read_slice
from kudu_storage._native.encoding.protobuf_writer cimport field_size, put_bytes, put_fixed64, put_varint, varint_size
from kudu_storage._native.encoding.utf8 cimport characters_of, is_utf8
from kudu_storage._native.rows.partition_key cimport append_key_cell, compare_key, murmur2_64
from kudu_storage._native.wal._extension cimport Append, Batch, LogWriter, batch_release

from collections.abc import Mapping
from datetime import date, datetime
from decimal import Decimal

from kudu_storage.common.limits import CLIENT_CELL_BYTES_MAX
from kudu_storage.errors import BadFormat, InternalError, InvalidArgument, LimitExceeded
from kudu_storage.schema.arrow_types import (
    BINARIES, PER_SECOND, REALS, SIGNED, TEXTS, UNSIGNED, UTC_NAMES, cell_words, decimal_of, is_time,
)
from kudu_storage.schema.cell_rules import (
    DAYS, MICROS, NOT_UTF8, PYTHON_TYPES, fitting_value, storable_value, warn_of_unreadable,
)
from kudu_storage.schema.frames import exported, is_nameless_index
from kudu_storage.schema.plain_values import NO_ZONE, OUTSIDE_CALENDAR, is_local_time_utc
from kudu_storage.schema.records import key_by_name
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET

include "request.pyx"
include "arrow_cells.pyx"
include "arrow_plans.pyx"
include "arrow_rows.pyx"
include "layout.pyx"
include "client_schemas.pyx"
include "containers.pyx"
include "decoded_row.pyx"
include "gatherer.pyx"
include "key_encoder.pyx"
include "key_intervals.pyx"
include "mvcc.pyx"
include "router.pyx"
include "wanted_keys.pyx"
include "write_request.pyx"
