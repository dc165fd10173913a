"""Validation of payloads. NumPy and ctypes scalars are buffers too, but are rejected: 5 would be stored as eight bytes."""


cdef bint _is_number(payload, const Py_buffer* view) except *:
    """One item without a shape, and no structure."""
    return (view.ndim == 0 or getattr(payload, "ndim", 1) == 0) and (view.format == NULL or view.format[0] != c"T")


cdef bint _has_objects(const Py_buffer* view) noexcept:
    """Whether its items are pointers to Python objects, as in a NumPy array of dtype object."""
    return view.format != NULL and view.format[0] == c"O"


cpdef bytes payload_bytes(object payload):
    cdef Py_buffer view
    if PyBytes_Check(payload):
        if type(payload) is bytes:
            return payload
        return PyBytes_FromStringAndSize(PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload))
    if PyUnicode_Check(payload):
        raise WrongType(f"a payload must be bytes, not {type(payload).__name__}", advice="text.encode()")
    if not PyObject_CheckBuffer(payload):
        raise WrongType(f"a payload must be bytes or another buffer, not {type(payload).__name__}")
    try:
        PyObject_GetBuffer(payload, &view, PyBUF_FULL_RO)
    except (TypeError, ValueError, BufferError) as error:
        raise WrongType(f"a payload must be bytes or another buffer, but this {type(payload).__name__} cannot export one: "
                        f"{error}") from None
    try:
        if _is_number(payload, &view):
            raise WrongType(f"a payload must be bytes, not a number ({type(payload).__name__})")
        if _has_objects(&view):
            raise WrongType(f"a payload must be bytes, but this {type(payload).__name__} holds Python objects")
        if not PyBuffer_IsContiguous(&view, c"C"):
            return memoryview(payload).tobytes()        # a view with gaps, or in another order
        return PyBytes_FromStringAndSize(<const char*> view.buf, view.len)
    finally:
        PyBuffer_Release(&view)


cdef bint _is_one_payload(payloads) except *:
    """Bytes in a row: its items would be single bytes."""
    cdef Py_buffer view
    cdef bint is_row
    if isinstance(payloads, (str, bytes, bytearray, memoryview)):
        return True
    if not PyObject_CheckBuffer(payloads):
        return False
    try:
        PyObject_GetBuffer(payloads, &view, PyBUF_FULL_RO)
    except (TypeError, ValueError, BufferError):
        return False
    # "1s" are byte strings of numpy, which happen to have one byte each.
    is_row = view.ndim <= 1 and view.itemsize == 1 and (view.format == NULL or strchr(view.format, c"s") == NULL)
    PyBuffer_Release(&view)
    return is_row


cdef bint get_rows(object payloads, Py_buffer* view) except -1:
    if not PyObject_CheckBuffer(payloads):
        return False
    try:
        PyObject_GetBuffer(payloads, view, PyBUF_FULL_RO)
    except (TypeError, ValueError, BufferError):
        return False
    if view.ndim == 2 and view.len and PyBuffer_IsContiguous(view, c"C") and not _has_objects(view):
        return True
    PyBuffer_Release(view)
    return False


cpdef list payload_list(object payloads):
    cdef Py_buffer view
    cdef Py_ssize_t size, row
    if type(payloads) is list:
        return payloads
    if get_rows(payloads, &view):
        try:
            size = view.len // view.shape[0]
            return [PyBytes_FromStringAndSize(<const char*> view.buf + row * size, size) for row in range(view.shape[0])]
        finally:
            PyBuffer_Release(&view)
    if _is_one_payload(payloads):
        raise WrongType(f"a batch must be a list of payloads, not {type(payloads).__name__}", advice="append() takes one payload")
    if isinstance(payloads, Mapping):       # not all that have keys(): a series of pandas gives its values
        raise WrongType(f"a batch must be a list of payloads, not {type(payloads).__name__}", advice="pass its values() or items")
    try:
        items = iter(payloads)
    except TypeError:
        raise WrongType(f"a batch must be a list of payloads, not {type(payloads).__name__}",
                        advice="append() takes one payload") from None
    # A generator may fill one buffer again for each item.
    return [payload_bytes(item) for item in items]
