"""The declarations that other packages cimport."""
from libc.stdint cimport int64_t

include "_state_machine.pxd"
