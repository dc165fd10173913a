# cython: boundscheck=True
"""The parts of a member that run for each proposal."""
cimport cython
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.stdint cimport uint64_t
from libc.string cimport memmove
from posix.unistd cimport read

from consensus.raft.fast_path cimport APPEND, COMMIT_UP_TO, REPLY, SAFE_TIME, SCHEDULE, SEND, Effect, FastPath
from consensus.transport._native cimport FastPathEntry, FastPathWire, Response, Update
from kudu_storage._native.base cimport begin_callback, follow_up, run_follow_ups
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage._native.wal cimport CachedBatch, LogWriter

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
from consensus.transport._native import ops_field
from kudu_storage._native.base import HybridClock
from kudu_storage._native.wal import encode_commits, look, operations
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
