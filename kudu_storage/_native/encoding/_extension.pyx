"""This package's extension module. The files that it includes share one namespace, with these imports."""
from cpython.buffer cimport PyBUF_READ, PyBUF_SIMPLE, PyBUF_WRITE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.string cimport memcmp, memcpy, memset
from posix.dlfcn cimport RTLD_LOCAL, RTLD_NOW, dlopen, dlsym

from kudu_storage._native.encoding.cursor cimport Cursor, cursor_of, read_varint
from kudu_storage._native.encoding.protobuf_writer cimport put_bytes, put_varint, varint_size

import zlib as _zlib
from os import fsencode as _fsencode

from cramjam import snappy as _snappy
from lz4.block._block import __file__ as _lz4_path

from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX as _BATCH_BYTES_MAX
from kudu_storage.errors import BadFormat, InvalidArgument, LimitExceeded, Unsupported

include "lz4.pyx"
include "codec.pyx"
include "fields.pyx"
include "numbers.pyx"
include "reals.pyx"
