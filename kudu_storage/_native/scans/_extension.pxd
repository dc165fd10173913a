"""The declarations that other packages cimport."""
from cpython.ref cimport PyObject
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t

from kudu_storage._native.cfile._extension cimport BlockRun, CachedBlock, CFileReader, ColumnCursor
from kudu_storage._native.columns._extension cimport BlockBuffers
from kudu_storage._native.deltas._extension cimport DeltaApplier
from kudu_storage._native.scans.sorted_keys cimport SortedKeys

include "bloom_reader.pxd"
include "rowset.pxd"
