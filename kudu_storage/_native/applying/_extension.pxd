"""The declarations that other packages cimport."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcpy

from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_room
from kudu_storage._native.cfile._extension cimport BlockRun
from kudu_storage._native.deltas._extension cimport DeltaMemStore
from kudu_storage._native.encoding.cursor cimport Slice
from kudu_storage._native.memrowset._extension cimport MemRowSet
from kudu_storage._native.rows._extension cimport (
    COMMIT_WAIT, ROW_DELETE, ROW_DELETE_WITH_VALUES, ROW_INSERT, ROW_INSERT_IGNORE, ROW_KEY_MISSING, ROW_NOTHING_SET,
    ROW_NULL_FORBIDDEN, ROW_UPDATE, ROW_UPDATE_IGNORE, ROW_UPSERT, ROW_UPSERT_IGNORE, ClientSchemas, DecodedRow,
    LayoutInfo, Projection, ProjectionInfo, RowFault, RowLayout, RowScratch, WriteRequest, parse_write,
)
from kudu_storage._native.scans._extension cimport KeyFinder
from kudu_storage._native.scans.key_ranges cimport KeyRange
from kudu_storage._native.wal._extension cimport OP_CHANGE_CONFIG, OP_WRITE, NamedStores
from kudu_storage._native.wal.row_results cimport (
    OUTCOME_FAILED, OUTCOME_FLUSHED, OUTCOME_MUTATED, OUTCOME_NOTHING, OUTCOME_OPEN, RowOutcome,
)

include "judge.pxd"
include "targets.pxd"
include "commit_writer.pxd"
include "keys_ahead.pxd"
include "applier.pxd"
include "logged_writes.pxd"
