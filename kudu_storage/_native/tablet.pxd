"""The declarations that other extension modules cimport."""
from cpython.ref cimport PyObject
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcpy

from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_room
from kudu_storage._native.encoding.cursor cimport Slice
from kudu_storage._native.rows cimport (
    COMMIT_WAIT, ROW_DELETE, ROW_DELETE_WITH_VALUES, ROW_INSERT, ROW_INSERT_IGNORE, ROW_KEY_MISSING, ROW_NOTHING_SET,
    ROW_NULL_FORBIDDEN, ROW_UPDATE, ROW_UPDATE_IGNORE, ROW_UPSERT, ROW_UPSERT_IGNORE, BlockBuffers, ClientSchemas,
    DecodedRow, LayoutInfo, Projection, ProjectionInfo, RowFault, RowLayout, RowScratch, WriteRequest, parse_write,
)
from kudu_storage._native.scans.key_ranges cimport KeyRange
from kudu_storage._native.scans.sorted_keys cimport SortedKeys
from kudu_storage._native.stores cimport (
    BlockRun, CachedBlock, CFileReader, ColumnCursor, DeltaApplier, DeltaMemStore, MemRowSet,
)
from kudu_storage._native.wal cimport OP_CHANGE_CONFIG, OP_WRITE, NamedStores
from kudu_storage._native.wal.row_results cimport (
    OUTCOME_FAILED, OUTCOME_FLUSHED, OUTCOME_MUTATED, OUTCOME_NOTHING, OUTCOME_OPEN, RowOutcome,
)

include "scans/bloom_reader.pxd"
include "scans/rowset.pxd"

include "applying/judge.pxd"
include "applying/targets.pxd"
include "applying/commit_writer.pxd"
include "applying/keys_ahead.pxd"
include "applying/applier.pxd"
include "applying/logged_writes.pxd"
