# cython: boundscheck=True, nonecheck=True, wraparound=True, embedsignature=False
"""This package's extension module. The files that it includes share one namespace, with these imports."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, uint64_t
from libc.string cimport memcmp

from kudu_storage._native.base._extension cimport begin_callback, follow_up, run_follow_ups
from kudu_storage._native.base.loop_time cimport loop_time, own_time

import asyncio
import struct
from collections import OrderedDict, namedtuple
from collections.abc import Coroutine

from consensus.member.rounds import Failure
from consensus.transport.client_wire import (
    CHECK_REQUEST, REQUEST_HEADER, REQUEST_PREFIX, STALE, encode_response, error_outcome, result_outcome,
)
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat, ResultUnavailable

include "_state_machine.pyx"
include "request_table.pyx"
