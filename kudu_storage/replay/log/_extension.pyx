"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stddef cimport size_t
from libc.stdint cimport INT64_MAX, UINT64_MAX, int32_t, int64_t, uint64_t, uint8_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset

from kudu_storage._native.applying._extension cimport (
    APPLIED, APPLY_CONTRADICTION, APPLY_INVALID, APPLY_MEMORY, APPLY_NEEDS_SCHEMA, APPLY_RESULT_COUNT,
    APPLY_TRANSACTION, ROW_DEAD, ROW_UNKNOWN, Applier, Counts, LoggedWrites, RowStores, WriteOperation,
    is_in_timestamp_order,
)
from kudu_storage._native.encoding.cursor cimport Cursor, Field, Slice, cursor_left, cursor_of, read_field
from kudu_storage._native.memrowset._extension cimport MemRowSet
from kudu_storage._native.rows._extension cimport Projection, RowLayout
from kudu_storage._native.wal._extension cimport (
    ENTRY_REPLICATE, OP_ALTER_SCHEMA, OP_PARTICIPANT, OP_WRITE, BatchChunk, LogEntry, NamedStores, RowResult,
    next_entry, next_row,
)
from kudu_storage._native.wal.row_results cimport OUTCOME_FAILED, OUTCOME_MUTATED

from kudu_storage.common.limits import PENDING_BYTES_MAX
from kudu_storage.errors import InternalError

include "_tally.pyx"
include "rules.pyx"
include "_window.pyx"
include "_replayer.pyx"
