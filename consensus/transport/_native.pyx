"""The usual forms of Raft's messages on the wire."""
cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.tuple cimport PyTuple_Check, PyTuple_GET_ITEM, PyTuple_GET_SIZE
from libc.stddef cimport size_t
from libc.stdint cimport UINT32_MAX, uint32_t, uint8_t
from libc.stdlib cimport free, realloc

from kudu_storage._native.encoding.canonical_field cimport read_usual_field
from kudu_storage._native.encoding.cursor cimport Cursor, Field, Slice, cursor_left, cursor_of, read_field
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_fixed64, put_varint, varint_size
from kudu_storage._native.wal cimport (
    ENTRY_HEADER_BYTES, ENTRY_REPLICATE, OP_CHANGE_CONFIG, OP_NO_OP, BatchChunk, BatchRef, CachedBatch, LogEntry,
    next_entry,
)

# These imported names are C variables, which saves a lookup at each use.
cdef object Reply, LATER

from consensus.transport.extras import PEER_TIMESTAMP_MAX
from kudu_storage.errors import BadFormat, BadFrame, FrameTooLarge, InvalidArgument, RpcError
from kudu_storage.rpc.connection import Reply, State
from kudu_storage.rpc.core.framing import COPY_BYTES_MAX
from kudu_storage.rpc.services import LATER

include "consensus_fields.pyx"
include "consensus_ops.pyx"

include "fast_path_wire.pyx"
