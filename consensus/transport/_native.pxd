"""The declarations that other extension modules cimport."""
cimport cython
from libc.stdint cimport int64_t, uint64_t

from consensus.raft.fast_path cimport Effect

include "fast_path_wire.pxd"
