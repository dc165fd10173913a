"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.long cimport PyLong_CheckExact
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport INT64_MAX, UINT32_MAX, UINT64_MAX
from libc.stdlib cimport calloc, free, qsort
from libc.string cimport memchr, memcmp, memcpy, memset

from kudu_storage._native.base._extension cimport arena_at
from kudu_storage._native.base.atomics cimport kudu_add, kudu_load, load_acquire, load_pointer
from kudu_storage._native.base.bits cimport bit_is_set
from kudu_storage._native.base.byte_buffer cimport (
    ByteBuffer, buffer_append, buffer_append_byte, buffer_append_varint, buffer_free, buffer_reserve,
)
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.base.tuples cimport new_row_tuple
from kudu_storage._native.cfile._extension cimport (
    BLOCK_PADDING_BYTES, DICT_CODES, ENCODING_BIT_SHUFFLE, ENCODING_PREFIX, FAIL_FORMAT, ZONE_HAS_NAN, ZONE_HAS_NULL,
    ZONE_HAS_VALUE, ZONE_HIGH_IS_PREFIX, BlockDecoder, BlockPointer, BloomBits, Dictionary, FlatIndex, Zone, ZoneMap,
    bloom_may_contain, bloom_open, bloom_sift, cached_block_new, cached_block_release, cached_block_retain, city_hash64,
    column_reserve, compare_bytes, decoder_mean_bytes, decoder_read, decoder_read_codes, dictionary_offset,
    flat_at_or_before, flat_key, flat_pointer, has_codewords, read_zone, shuffled_keep_range, zone_map_open,
)
from kudu_storage._native.columns._extension cimport (
    CELL_INTEGER, KIND_BINARY, KIND_FIXED, TEST_IN, TEST_NOT_NULL, ColumnBlock, ColumnBuffers, ColumnTests,
    PhysicalKind, Test, block_append_bytes, block_init_column, block_init_unset, block_new, block_release, value_at,
)
from kudu_storage._native.deltas._extension cimport (
    CHANGE_REINSERT, CHANGE_UPDATE, DELTA_BAD_CELL, DELTA_FINE, PAGE_ROWS, CellUpdate, ChangeCell, ChangeNode, Delta,
    DeltaFault, DeltaMemStore, DeltaRun, DeltaStats, Entry, change_next, change_open, check_cell, collect_needed,
    order_entries, raise_delta_fault,
)
from kudu_storage._native.encoding.canonical_field cimport next_tag
from kudu_storage._native.encoding.cursor cimport Cursor, Field, Slice, cursor_left, cursor_of
from kudu_storage._native.memrowset._extension cimport MemRowSet, find_in_memory
from kudu_storage._native.rows._extension cimport (
    CELL_NULL, CELL_SET, CELL_UNSET, DECODE_OK, NEXT_HERE, NEXT_NOWHERE, ColumnLayout, DecodedRow, KeyIntervals,
    LayoutInfo, NextKey, Projection, RowLayout, RowScratch, Snapshot, SnapshotInfo, column_of_id, decode_row,
    snapshot_applied,
)
from kudu_storage._native.rows.row_cells cimport FoundCell
from kudu_storage._native.scans.key_ranges cimport KeyRange, ranges_end, ranges_link, ranges_reach
from kudu_storage._native.scans.sorted_keys cimport keys_end

# These imported names are C variables, which saves a lookup at each use.
cdef object thread_reads

from array import array

from kudu_storage._native.cfile.reader import thread_has_allowance, thread_reads
from kudu_storage._native.deltas.change_list import CELL_SCHEMA
from kudu_storage._native.rows.key_encoder import KeyEncoder
from kudu_storage.common.limits import DELTA_BLOCKS_HELD_MAX
from kudu_storage.errors import BadFormat, CorruptionError, InternalError, InvalidArgument
from kudu_storage.schema.keys import prefix_end
from kudu_storage.schema.schema import Schema, with_deleted_column

include "unpacked_block.pyx"
include "bloom_reader.pyx"
include "candidates.pyx"
include "selection.pyx"
include "rowset.pyx"
include "held_memory.pyx"
include "row_changes.pyx"
include "point_rows.pyx"
include "point_reader.pyx"
include "short_requests.pyx"
