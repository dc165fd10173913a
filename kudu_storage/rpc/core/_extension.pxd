"""The declarations that other packages cimport."""
cimport cython

from kudu_storage._native.messages.rpc_frames cimport FrameReader
from kudu_storage.common.durations cimport Durations

include "stream.pxd"
include "inbound_call.pxd"
