"""The parts of table/result.py's Row that run for each row or cell, so that it costs about as much as a tuple."""
cimport cython
from cpython.object cimport PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM

from kudu_storage.errors import InternalError

cdef extern from "Python.h":
    object PyType_GenericAlloc(PyTypeObject* type, Py_ssize_t items)
    void PyObject_GC_UnTrack(object tracked)
    object tuple_subscript "PyTuple_Type.tp_as_mapping->mp_subscript" (object row, object key)


def named_rows(block, type row_type not None):
    cdef list rows = block.to_tuples()
    cdef tuple values
    cdef Py_ssize_t row, i
    if not issubclass(row_type, tuple):
        raise InternalError("the type of rows must be a subclass of tuple")
    for row in range(len(rows)):
        values = rows[row]
        made = PyType_GenericAlloc(<PyTypeObject*> row_type, len(values))
        PyObject_GC_UnTrack(made)       # No value refers to anything, so the collector need not look at rows.
        for i in range(len(values)):
            value = values[i]
            Py_INCREF(value)
            PyTuple_SET_ITEM(made, i, value)
        rows[row] = made
    return rows


@cython.binding(True)
def row_item(self, key):
    if not isinstance(self, tuple):
        raise InternalError("a row must be a tuple")
    return tuple_subscript(self, self._names[key] if isinstance(key, str) else key)
