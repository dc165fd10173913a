"""The declarations that other extension modules cimport."""
cimport cython
from libc.stdint cimport int64_t

from kudu_storage._native.base cimport TimerWheel

include "log_marks.pxd"
include "rounds.pxd"
include "_member.pxd"
