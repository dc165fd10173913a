# cython: boundscheck=True, nonecheck=True, wraparound=True
"""The parts of a replicated tablet that run for each write."""
cimport cython
from libc.stdint cimport int64_t

from consensus.member._native cimport Call, MemberBase, new_call
from kudu_storage._native.base cimport Durations, follow_up
from kudu_storage._native.base.loop_time cimport loop_time, own_time
from kudu_storage.rpc.core._native cimport Request

# These imported names are C variables, which saves a lookup at each use.
cdef object Proposal, append_proposals, request_key, LATER

from collections import deque
from functools import partial

from consensus.transport.codes import TabletRefusal
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica.memory_gate import LARGE_WRITE_BYTES
from kudu_storage.errors import BadFormat, KuduStorageError, ProposalsFull
from kudu_storage.tablet.replica.replicated import STALE, Proposal, append_proposals, request_key
from kudu_storage.rpc.services import LATER, CallRefused

include "_clean_time.pyx"
include "_machine.pyx"
include "_proposer.pyx"
