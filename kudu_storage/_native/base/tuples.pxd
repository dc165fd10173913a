# Instances of a subclass of tuple, made without a temporary tuple.

cdef extern from *:
    """
    static inline PyObject *ks_new_row(PyObject *type, Py_ssize_t count) {
        PyObject *row = PyType_GenericAlloc((PyTypeObject *) type, count);
        if (row == NULL)
            return NULL;
        ((PyTupleObject *) row)->ob_hash = -1;      /* A tuple caches its hash, and zero would pass for one. */
        PyObject_GC_UnTrack(row);
        return row;
    }
    """
    # The caller sets the items with PyTuple_SET_ITEM. The collector ignores the row, so no item may refer to it.
    object new_row_tuple "ks_new_row"(object row_type, Py_ssize_t count)
