# cython: boundscheck=True, nonecheck=True
"""The frames of Kudu's RPC protocol, and the classes that run for each RPC."""
cimport cython
from cpython.buffer cimport (
    PyBUF_SIMPLE, PyBUF_WRITABLE, PyBuffer_FillInfo, PyBuffer_IsContiguous, PyBuffer_Release, PyObject_CheckBuffer,
    PyObject_GetBuffer,
)
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.contextvars cimport PyContext_CopyCurrent, PyContext_Enter, PyContext_Exit
from cpython.exc cimport PyErr_CheckSignals, PyErr_SetFromErrno
from cpython.memoryview cimport PyMemoryView_FromObject, PyMemoryView_GET_BUFFER
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.pythread cimport PyThread_get_thread_ident
from libc.errno cimport EAGAIN, EINTR, errno
from libc.math cimport INFINITY, ceil, isnan
from libc.stddef cimport size_t
from libc.stdint cimport INT32_MAX, UINT32_MAX, uint64_t
from libc.string cimport memcmp, memcpy, memset
from posix.uio cimport iovec

from kudu_storage._native.base cimport (
    TimerWheel, begin_callback, follow_up, follow_up_first, is_following_up, pool_give, pool_take, run_follow_ups,
)
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.encoding.canonical_field cimport next_tag
from kudu_storage._native.encoding.cursor cimport Cursor, Field, cursor_left, cursor_of, read_slice, read_varint
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_varint, varint_size

# These imported names are C variables, which saves a lookup at each use.
cdef object AsyncioHandle, asyncio_events, get_asyncgen_hooks, set_asyncgen_hooks

import os
from asyncio import Handle as AsyncioHandle, events as asyncio_events
from collections import deque, namedtuple
from sys import get_asyncgen_hooks, set_asyncgen_hooks

from kudu_storage.common.limits import (
    RPC_FRAME_BYTES_MAX, RPC_HEADER_BYTES_MAX, RPC_NEGOTIATION_FRAME_BYTES_MAX, RPC_RECEIVE_STEP_BYTES,
    RPC_SIDECARS_MAX,
)
from kudu_storage.errors import BadFrame, FrameTooLarge, InternalError, InvalidArgument, RpcError
from kudu_storage.common.protos import message_class
from kudu_storage.rpc.core import values
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.values import ClientState, Reply

include "rpc_frames.pyx"

include "stream.pyx"
include "inbound_call.pyx"
include "loop_base.pyx"
include "outbound_call.pyx"
