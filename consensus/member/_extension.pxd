"""The declarations that other packages cimport."""
cimport cython
from libc.stdint cimport int64_t

from kudu_storage._native.base._extension cimport TimerWheel

include "log_marks.pxd"
include "rounds.pxd"
include "_member.pxd"
