"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.buffer cimport Py_buffer, PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int64_t

from collections import deque

include "_admission.pyx"
include "_log_applier.pyx"
