"""What a tablet does with its stores: scans, flushes and compactions, writes, replay, and the messages of guests."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_READ, PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.long cimport PyLong_CheckExact
from cpython.memoryview cimport PyMemoryView_FromMemory
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeASCII, PyUnicode_DecodeUTF8
from libc.errno cimport EAGAIN, EINTR, EIO, errno
from libc.math cimport ceil, isfinite
from libc.stdint cimport INT64_MAX, INT64_MIN, UINT32_MAX, UINT64_MAX, int8_t, uint16_t
from libc.stdlib cimport calloc, free, malloc, qsort
from libc.string cimport memchr, memcmp, memmove, memset, strlen

from kudu_storage._native.base cimport arena_at
from kudu_storage._native.base.atomics cimport kudu_add, kudu_load, load_acquire, load_pointer
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport buffer_append_byte, buffer_append_varint, buffer_free, buffer_reserve
from kudu_storage._native.base.key_prefix cimport key_prefix
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.base.prefetch cimport CACHE_LINE_BYTES, prefetch
from kudu_storage._native.base.tuples cimport new_row_tuple
from kudu_storage._native.encoding.canonical_field cimport next_tag
from kudu_storage._native.encoding.cursor cimport Cursor, Field, cursor_left, cursor_of, read_field
from kudu_storage._native.encoding.protobuf_writer cimport field_size, put_bytes, put_fixed64, put_varint, varint_size
from kudu_storage._native.rows cimport (
    CELL_INTEGER, CELL_NULL, CELL_SET, CELL_UNSET, CLIENT_PROPAGATED, DECODE_BAD_INDIRECT, DECODE_BAD_TYPE, DECODE_END,
    DECODE_NO_MEMORY, DECODE_OK, KIND_BINARY, KIND_FIXED, NEXT_HERE, NEXT_NOWHERE, ROW_VALID, TEST_IN, TEST_NOT_NULL,
    ColumnBlock, ColumnBuffers, ColumnLayout, ColumnTests, DecodeStatus, KeyIntervals, NextKey, PhysicalKind, RowBatch,
    Snapshot, SnapshotInfo, Test, block_append_bytes, block_init_column, block_init_unset, block_new, block_release,
    column_of_id, decode_row, encode_key, parse_write_fields, projection_of, sets_changeable, snapshot_applied,
    value_at,
)
from kudu_storage._native.rows.partition_key cimport append_key_cell, compare_key, murmur2_64
from kudu_storage._native.rows.row_cells cimport FoundCell
from kudu_storage._native.scans.key_ranges cimport ranges_end, ranges_link, ranges_reach
from kudu_storage._native.scans.sorted_keys cimport keys_end
from kudu_storage._native.stores cimport (
    BLOCK_PADDING_BYTES, CHANGE_DELETE, CHANGE_REINSERT, CHANGE_UPDATE, DELTA_BAD_CELL, DELTA_FINE,
    DELTA_OVERHEAD_BYTES, DICT_CODES, ENCODING_BIT_SHUFFLE, ENCODING_PREFIX, FAIL_FORMAT, HISTORY_FINE, LAYOUT_GHOST,
    PAGE_ROWS, PASSED_BYTES_MAX, STATE_ABSENT, STATE_LIVE, VERSION_DELETE, VERSION_REINSERT, ZONE_HAS_NAN,
    ZONE_HAS_NULL, ZONE_HAS_VALUE, ZONE_HIGH_IS_PREFIX, BlockDecoder, BlockPointer, BlockSink, BloomBits, BloomWriter,
    CellUpdate, CFileWriter, ChangeCell, ChangeNode, Delta, DeltaCells, DeltaFault, DeltaMerge, DeltaRun, DeltaStats,
    Dictionary, Entry, FlatIndex, HistoryFault, MemoryDeltas, Position, RowCursor, RowHeader, RowHistory, RowState,
    Undo, UpdatedCell, VersionHeader, Zone, ZoneMap, bloom_may_contain, bloom_open, bloom_sift, cached_block_new,
    cached_block_release, cached_block_retain, change_next, change_of_row, change_open, change_put, change_start,
    check_cell, city_hash64, collect_needed, column_reserve, compare_bytes, cursor_at_row, decoder_mean_bytes,
    decoder_read, decoder_read_codes, dictionary_offset, drain_if_full, find_in_memory, flat_at_or_before, flat_key,
    flat_pointer, has_codewords, key_of, key_size_of, order_entries, raise_delta_fault, read_updated_cell, read_zone,
    run_release, shuffled_keep_range, spill_if_full, stored_cell, stored_row_of, zone_map_open,
)
from kudu_storage._native.wal cimport (
    ENTRY_COMMIT, ENTRY_HEADER_BYTES, ENTRY_REPLICATE, OP_ALTER_SCHEMA, OP_PARTICIPANT, ORDER_EARLIER, ORDER_LATER,
    ORDER_ROW_MISSING, Batch, BatchChunk, LogEntry, LogWriter, RowResult, RowSetOrder, batch_new, follows_backup,
    next_entry, next_row, order_of,
)
from kudu_storage._native.wal.row_results cimport next_result

# These imported names are C variables, which saves a lookup at each use.
cdef object thread_reads, set_thread_allowance

import os
from array import array
from collections import deque, namedtuple
from pickle import dumps

from kudu_storage._native.rows import KeyEncoder
from kudu_storage._native.stores import CELL_SCHEMA, set_thread_allowance, thread_has_allowance, thread_reads
from kudu_storage.common.limits import DELTA_BLOCKS_HELD_MAX, PENDING_BYTES_MAX
from kudu_storage.errors import (
    BadFormat, ConditionFailed, Contradiction, CorruptionError, InternalError, InvalidArgument, RowInvalid, Unsupported,
)
from kudu_storage.schema.cell_text import column_text, type_name
from kudu_storage.schema.keys import prefix_end
from kudu_storage.schema.schema import Schema, with_deleted_column

include "scans/unpacked_block.pyx"
include "scans/bloom_reader.pyx"
include "scans/candidates.pyx"
include "scans/selection.pyx"
include "scans/rowset.pyx"
include "scans/held_memory.pyx"
include "scans/row_changes.pyx"
include "scans/point_rows.pyx"
include "scans/point_reader.pyx"
include "scans/short_requests.pyx"

include "rewrites/base_rows.pyx"
include "rewrites/column_fold.pyx"
include "rewrites/memrowset_flush.pyx"
include "rewrites/rowset_merge.pyx"
include "rewrites/rowset_sink.pyx"

include "applying/judge.pyx"
include "applying/targets.pyx"
include "applying/commit_writer.pyx"
include "applying/key_order.pyx"
include "applying/keys_ahead.pyx"
include "applying/applier.pyx"
include "applying/decisions.pyx"
include "applying/logged_writes.pyx"
include "applying/write_results.pyx"
include "applying/log_follower.pyx"
include "applying/new_writes.pyx"
include "applying/proposals.pyx"

include "applying/admission.pyx"
include "applying/log_applier.pyx"

include "replay/tally.pyx"
include "replay/rules.pyx"
include "replay/window.pyx"
include "replay/replayer.pyx"

include "guests/wire.pyx"
