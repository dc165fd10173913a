"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_DecodeASCII
from libc.math cimport isfinite
from libc.stdint cimport INT64_MAX, INT64_MIN, int8_t
from libc.stdlib cimport calloc, free, malloc, qsort
from libc.string cimport memmove, memset, strlen

from kudu_storage._native.base.byte_buffer cimport buffer_append_byte, buffer_append_varint, buffer_free
from kudu_storage._native.base.key_prefix cimport key_prefix
from kudu_storage._native.cfile._extension cimport city_hash64, compare_bytes, run_release
from kudu_storage._native.columns._extension cimport KIND_BINARY, KIND_FIXED, ColumnBlock, ColumnBuffers, value_at
from kudu_storage._native.deltas._extension cimport CHANGE_DELETE, change_of_row, change_start
from kudu_storage._native.encoding.cursor cimport Cursor, Field, cursor_left, cursor_of, read_field
from kudu_storage._native.encoding.protobuf_writer cimport field_size, put_bytes, put_fixed64, put_varint, varint_size
from kudu_storage._native.memrowset._extension cimport STATE_ABSENT, STATE_LIVE, Position, RowState
from kudu_storage._native.rows._extension cimport (
    CELL_NULL, CELL_SET, CELL_UNSET, CLIENT_PROPAGATED, DECODE_BAD_INDIRECT, DECODE_BAD_TYPE, DECODE_END,
    DECODE_NO_MEMORY, DECODE_OK, ROW_VALID, ColumnLayout, DecodeStatus, RowBatch, column_of_id, decode_row,
    parse_write_fields, projection_of, sets_changeable,
)
from kudu_storage._native.rows.partition_key cimport append_key_cell, compare_key, murmur2_64
from kudu_storage._native.scans.key_ranges cimport ranges_end, ranges_link, ranges_reach
from kudu_storage._native.scans.sorted_keys cimport SortedKeys, keys_end
from kudu_storage._native.wal._extension cimport (
    ENTRY_COMMIT, ENTRY_HEADER_BYTES, ENTRY_REPLICATE, OP_ALTER_SCHEMA, OP_PARTICIPANT, ORDER_EARLIER, ORDER_LATER,
    ORDER_ROW_MISSING, Batch, BatchChunk, LogEntry, LogWriter, RowResult, RowSetOrder, batch_new, follows_backup,
    next_entry, next_row, order_of,
)
from kudu_storage._native.wal.row_results cimport next_result

# These imported names are C variables, which saves a lookup at each use.
cdef object set_thread_allowance

from array import array
from collections import namedtuple

from kudu_storage._native.cfile.reader import set_thread_allowance
from kudu_storage.errors import (
    BadFormat, ConditionFailed, Contradiction, InternalError, InvalidArgument, RowInvalid, Unsupported,
)
from kudu_storage.schema.cell_text import column_text, type_name
from kudu_storage.schema.schema import Schema

include "judge.pyx"
include "targets.pyx"
include "commit_writer.pyx"
include "key_order.pyx"
include "keys_ahead.pyx"
include "applier.pyx"
include "decisions.pyx"
include "logged_writes.pyx"
include "write_results.pyx"
include "log_follower.pyx"
include "new_writes.pyx"
include "proposals.pyx"
