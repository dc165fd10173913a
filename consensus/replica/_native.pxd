"""The declarations that other extension modules cimport."""
from libc.stdint cimport int64_t

include "_state_machine.pxd"
