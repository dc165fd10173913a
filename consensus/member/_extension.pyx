# cython: boundscheck=True
"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.stdint cimport uint64_t
from libc.string cimport memmove
from posix.unistd cimport read

from consensus.raft.fast_path cimport APPEND, COMMIT_UP_TO, REPLY, SAFE_TIME, SCHEDULE, SEND, Effect, FastPath
from consensus.transport.fast_path_wire cimport FastPathEntry, FastPathWire, Response, Update
from kudu_storage._native.base._extension cimport begin_callback, follow_up, run_follow_ups
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.wal._extension cimport CachedBatch, LogWriter

# These imported names are C variables, which saves a lookup at each use.
cdef object ops_field, encode_commits, look, operations, Run

import asyncio
import logging
import random
import time
from collections import deque, namedtuple
from functools import partial

from consensus.raft.inputs import LogDurable, Propose, Sent, Tick
from consensus.raft.messages import Kind, Run
from kudu_storage._native.messages.consensus_ops import ops_field
from kudu_storage._native.wal.operations import encode_commits, look, operations
from kudu_storage.common.hybrid_clock import HybridClock
from kudu_storage.common.linux import CLOCK_BOOTTIME
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    Aborted, InternalError, InvalidArgument, KuduStorageError, LogBackpressure, NoSpace, OutOfMemory, ProposalsFull,
    Timeout,
)

include "_log_port.pyx"
include "_driver.pyx"
include "log_marks.pyx"
include "rounds.pyx"
include "_member.pyx"
include "clock.pyx"
