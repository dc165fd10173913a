# cython: boundscheck=True, nonecheck=True, wraparound=True, embedsignature=False
"""The parts of a RaftReplica that run for each proposal."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.math cimport INFINITY
from libc.stdint cimport INT64_MAX, uint64_t
from libc.string cimport memcmp

from consensus.member._native cimport Call, MemberBase, new_call
from kudu_storage._native.base cimport begin_callback, follow_up, run_follow_ups
from kudu_storage._native.base.loop_time cimport loop_time, own_time

import asyncio
import struct
from collections import OrderedDict, namedtuple
from collections.abc import Coroutine

from consensus.member._native import Failure
from consensus.member.timeouts import seconds_of
from consensus.replica.arguments import payload_of, payloads_of
from consensus.replica.status import Life
from consensus.transport.client_wire import (
    CHECK_REQUEST, REQUEST_HEADER, REQUEST_PREFIX, STALE, encode_response, error_outcome, result_outcome,
)
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat, InvalidArgument, ResultUnavailable, WithinStateMachine

include "_state_machine.pyx"
include "request_table.pyx"

include "_calls.pyx"
