# cython: boundscheck=True, nonecheck=True
"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.buffer cimport (
    PyBUF_WRITABLE, PyBuffer_IsContiguous, PyBuffer_Release, PyObject_CheckBuffer, PyObject_GetBuffer,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.contextvars cimport PyContext_CopyCurrent, PyContext_Enter, PyContext_Exit
from cpython.exc cimport PyErr_CheckSignals, PyErr_SetFromErrno
from cpython.memoryview cimport PyMemoryView_FromObject, PyMemoryView_GET_BUFFER
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.pythread cimport PyThread_get_thread_ident
from libc.errno cimport EAGAIN, EINTR, errno
from libc.math cimport INFINITY, ceil, isnan
from libc.stdint cimport UINT32_MAX, int64_t, uint32_t
from libc.string cimport memset
from posix.uio cimport iovec

from kudu_storage._native.base._extension cimport (
    TimerWheel, begin_callback, follow_up, follow_up_first, is_following_up, run_follow_ups,
)
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.messages.rpc_frames cimport encode_responses, request_buffers, response_buffers, size_bytes

# These imported names are C variables, which saves a lookup at each use.
cdef object AsyncioHandle, asyncio_events, get_asyncgen_hooks, set_asyncgen_hooks

import os
from asyncio import Handle as AsyncioHandle, events as asyncio_events
from collections import deque
from sys import get_asyncgen_hooks, set_asyncgen_hooks

from kudu_storage.common.limits import RPC_NEGOTIATION_FRAME_BYTES_MAX
from kudu_storage.errors import BadFrame, InternalError, InvalidArgument, RpcError
from kudu_storage.protos import message_class
from kudu_storage.rpc.core import values
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.values import ClientState, Reply

include "stream.pyx"
include "inbound_call.pyx"
include "loop_base.pyx"
include "outbound_call.pyx"
