"""The keys of a lookup on a cluster, and the rows that were found for them. Not thread-safe.

A key is a tuple of raw cells here: predicates carry those, and so do the blocks of a response.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.object cimport PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM
from libc.stdint cimport int32_t, int64_t, uint8_t

from kudu_storage._native.base.byte_buffer cimport buffer_append
from kudu_storage._native.columns.block cimport KIND_FIXED, ColumnBlock, ColumnBuffers, value_at
from kudu_storage._native.rows.request cimport RowBatch

from kudu_storage.schema.row_codec import RowOp
from kudu_storage.errors import InternalError

cdef extern from "Python.h":
    object PyType_GenericAlloc(PyTypeObject* type, Py_ssize_t items)
    void PyObject_GC_UnTrack(object tracked)


cdef class WantedKeys:
    cdef list asked                 # in the caller's order, with duplicates
    cdef dict found                 # a row or None by key
    cdef readonly list distinct
    cdef readonly RowBatch batch
    cdef readonly Py_ssize_t key_bytes_max

    def __cinit__(self, encoder not None, RowBatch empty not None, list keys not None):
        cells_of = encoder.cells_of
        self.asked = [cells_of(key) for key in keys]
        self.found = dict.fromkeys(self.asked)
        self.distinct = list(self.found)
        self.batch = empty.empty_copy()
        cdef int32_t op = RowOp.DELETE
        for key in self.distinct:
            self._add_operation(op, key)

    cdef int _add_operation(self, int32_t op, tuple key) except -1:
        cdef RowBatch batch = self.batch
        cdef Py_ssize_t i, size, key_bytes = 0
        cdef const uint8_t* cell
        cdef uint8_t* head
        if len(key) != batch.column_count:
            raise InternalError(f"got a key of {len(key)} cells for {batch.column_count} columns")
        head = batch.begin(op)
        if head == NULL:
            raise MemoryError()
        for i in range(len(key)):
            head[1 + (i >> 3)] |= <uint8_t> (1 << (i & 7))
        for i in range(len(key)):
            cell, size = <const uint8_t*> PyBytes_AS_STRING(<bytes?> key[i]), PyBytes_GET_SIZE(key[i])
            if not batch.columns[i].width:
                batch.put_indirect(cell, <size_t> size)
            elif size == batch.columns[i].width:
                buffer_append(&batch.rows, cell, <size_t> size)
            else:
                raise InternalError(f"key column {i} has a cell of the wrong size: {size} bytes")
            key_bytes += size
        if batch.rows.failed or batch.indirect.failed:
            raise MemoryError()
        batch.count += 1
        self.key_bytes_max = max(self.key_bytes_max, key_bytes)
        return 0

    def take(self, ColumnBlock block not None, type row_type not None):
        cdef tuple described = tuple(block.schema.columns)
        cdef list kinds = [column.type.name for column in described]
        cdef int64_t row
        if len(described) < self.batch.column_count or not issubclass(row_type, tuple):
            raise InternalError("the block lacks key columns, or its rows are not to be tuples")
        for row in range(block.buffers.row_count):
            key = _key_at(block.buffers.columns, self.batch.column_count, row)
            if key in self.found:
                self.found[key] = _row_at(block.buffers.columns, row, described, kinds, row_type)

    def rows(self):
        return [self.found[key] for key in self.asked]


cdef tuple _key_at(const ColumnBuffers* columns, int32_t count, int64_t row):
    cdef tuple key = PyTuple_New(count)
    cdef const ColumnBuffers* column
    cdef int32_t i
    for i in range(count):
        column = &columns[i]
        if column.kind == KIND_FIXED:
            cell = PyBytes_FromStringAndSize(<const char*> column.values + row * column.width, column.width)
        else:
            cell = PyBytes_FromStringAndSize(<const char*> column.data + column.offsets[row],
                                             column.offsets[row + 1] - column.offsets[row])
        Py_INCREF(cell)
        PyTuple_SET_ITEM(key, i, cell)
    return key


cdef object _row_at(const ColumnBuffers* columns, int64_t row, tuple described, list kinds, type row_type):
    cdef object made = PyType_GenericAlloc(<PyTypeObject*> row_type, len(described))
    cdef const ColumnBuffers* column
    cdef Py_ssize_t i
    PyObject_GC_UnTrack(made)       # no value refers to anything: the collector need not look at rows
    for i in range(len(described)):
        column = &columns[i]
        if column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1:
            value = None
        else:
            value = value_at(column, row, kinds[i], described[i])
        Py_INCREF(value)
        PyTuple_SET_ITEM(made, i, value)
    return made
